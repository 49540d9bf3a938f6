//! Lists this node's volumes and pod records for the leader, which looks for the newest copies
//! after a cluster restore.

use std::{io, time::Duration};

use boss_node_host::volumes::{Volumes, snapshots::State};
use boss_proto::{
    recovery::{InventoryItem, PodRecord, Upload, VolumeRecord},
    streams::Inventory,
};

use super::NodeClaims;
use crate::streams::channels::{Closed, Output};

/// The interval between removals of expired pod records.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);

/// The reason why an inventory is incomplete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InventoryError {
    #[error("cannot read the node's state directory: {0}")]
    Disk(#[from] io::Error),
    #[error(transparent)]
    Closed(#[from] Closed),
}

impl NodeClaims {
    /// Sends the inventory to a server.
    pub(crate) async fn serve_inventory(
        self,
        output: Output<Inventory>,
    ) -> Result<(), InventoryError> {
        let volumes = self.volumes.clone();
        for item in self.with_store(move |_| list(&volumes)).await? {
            output.send(&item).await?;
        }
        Ok(())
    }

    /// Periodically removes the expired records of pods.
    pub(super) async fn expire_pod_records(&self) {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            let volumes = self.volumes.clone();
            let removed = self.with_store(move |_| volumes.pod_records().remove_expired()).await;
            if let Err(error) = removed {
                tracing::warn!(%error, "cannot remove the records of deleted pods");
            }
        }
    }
}

fn list(volumes: &Volumes) -> io::Result<Vec<InventoryItem>> {
    let claims = volumes.claims().entries()?.into_iter().map(|entry| {
        let volume = VolumeRecord {
            id: entry.id.to_string(),
            created_ms: volumes.claims().created_ms(&entry.id, entry.is_trashed),
            is_released: entry.is_trashed || entry.record.released_at.is_some(),
            namespace: entry.record.namespace,
            namespace_uid: entry.record.namespace_uid,
            name: entry.record.name,
            is_trashed: entry.is_trashed,
        };
        InventoryItem { volume: Some(volume), ..InventoryItem::default() }
    });
    let directories = volumes.snapshots().snapshot_directories()?;
    let mut states: Vec<_> =
        directories.iter().filter_map(|dir| volumes.snapshots().state(dir).ok()).collect();
    states.sort_by_key(|state| state.captured.as_ref().map(|captured| captured.captured_at_ms));
    let describe = |state: &State| Upload {
        snapshot_uid: state.snapshot_uid.clone(),
        captured: state.captured.clone(),
        claim_uid: state.uploaded_claim.clone(),
    };
    let pods = volumes.pod_records().list()?.into_iter().map(|record| {
        let upload = states.iter().rfind(|state| state.uploaded_pod == record.uid).map(describe);
        InventoryItem { pod: Some(PodRecord { upload, ..record }), ..InventoryItem::default() }
    });
    let uploads = states.iter().filter(|state| !state.uploaded_claim.is_empty()).map(describe);
    let uploads =
        uploads.map(|upload| InventoryItem { upload: Some(upload), ..InventoryItem::default() });
    Ok(claims.chain(pods).chain(uploads).collect())
}
