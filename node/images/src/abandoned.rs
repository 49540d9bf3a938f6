//! Removes the layers that belong to no image: those of a failed transfer, those that were in use
//! when their snapshot was deleted, and those that a killed agent has left.

use std::{collections::BTreeSet, sync::PoisonError, time::Duration};

use super::{Digest, Error, Images};

/// A layer is kept for at least this long, so that the retry of a transfer finds it.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

impl Images {
    /// Periodically removes the layers that were already abandoned at the previous sweep.
    pub(super) async fn sweep_abandoned_layers(self) {
        let mut abandoned = BTreeSet::new();
        loop {
            let store = self.clone();
            let sweep = move || store.remove_if_still_abandoned(&abandoned);
            abandoned = self.run_blocking("layer-sweep", sweep).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot remove abandoned layers");
                BTreeSet::new()
            });
            tokio::time::sleep(SWEEP_INTERVAL).await;
        }
    }

    /// Returns the layers that have been abandoned since the `previous` ones. Blocks.
    fn remove_if_still_abandoned(
        &self,
        previous: &BTreeSet<Digest>,
    ) -> Result<BTreeSet<Digest>, Error> {
        let mut abandoned = BTreeSet::from_iter(self.layers().names());
        // An interrupted pull may continue at any time.
        let downloaded = self.0.downloaded.lock().unwrap_or_else(PoisonError::into_inner);
        abandoned.retain(|layer| !downloaded.contains_key(layer));
        drop(downloaded);
        let index = self.index();
        for layer in index.all().flat_map(|record| &record.layers) {
            abandoned.remove(layer);
        }
        abandoned.retain(|layer| !self.uses().is_in_use(layer));
        let detached = self.layers().detach(abandoned.intersection(previous));
        drop(index);
        let to_error = Error::io("remove layers in", &self.settings().dir);
        detached.and_then(|old| self.layers().remove(old)).map_err(to_error)?;
        Ok(&abandoned - previous)
    }
}
