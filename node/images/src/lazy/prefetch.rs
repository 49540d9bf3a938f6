//! Fetches content before it is read: what an image's first start has read, and all content of the
//! images of workloads.
//!
//! A prefetch list is a format byte, followed by the first eight bytes of each chunk's hash, in the
//! order of the reads.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use boss_imagefs::Device;
use futures_util::future::join_all;

use super::{fetch::Cause, lock};
use crate::{
    Digest, Error, ImageGuard, Images, digest, index::Record, indexed::Remote, layers::LazyLayer,
};

const FORMAT: u8 = 1;
/// The reads are listed after each of these periods, or once the image is unused. A sandbox may get
/// its first command long after its start.
const RECORDING_POLLS: [u32; 3] = [40, 200, 960];
const RECORDING_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The agent itself reads this many chunks of each layer, also if no sandbox starts.
const METADATA_CHUNKS: usize = 3;
const LIST_CHUNKS_MAX: usize = 32_768;
const LIST_BYTES_MAX: u64 = 256 << 20;
/// The node forgets all reads when it has recorded this many.
const READS_MAX: usize = 200_000;
/// Completion waits for one to two intervals, so that it does not slow down the start.
const COMPLETION_INTERVAL: Duration = Duration::from_secs(5);

impl Images {
    /// Fetches the chunks in the image's prefetch list, and replaces it if twice as many are read.
    pub(super) fn start_prefetch(&self, record: &Record, remote: Arc<Remote>) {
        let (store, image) = (self.clone(), record.digest.clone());
        let layers = self.lazy_layers(&record.layers);
        // Reads of unpacked layers cannot be recorded.
        let can_record = layers.len() == record.layers.len();
        self.spawn("image-prefetch", async move {
            let ranks = match remote.prefetch_list().await.as_deref() {
                Some([FORMAT, list @ ..]) => parse(list),
                Some(_) => return,
                None => HashMap::new(),
            };
            let mut fetches = Vec::new();
            for layer in &layers {
                fetches.push(Box::pin(store.prefetch(layer, &ranks)));
            }
            join_all(fetches).await;
            let mut stored = ranks.len().max(layers.len() * METADATA_CHUNKS);
            for polls in RECORDING_POLLS.into_iter().filter(|_| can_record) {
                for _ in (0..polls).take_while(|_| store.uses().is_in_use(&image)) {
                    tokio::time::sleep(RECORDING_POLL_INTERVAL).await;
                }
                let list = store.list_reads(&layers);
                let count = list.len() / size_of::<u64>();
                if count >= 2 * stored {
                    stored = count;
                    remote.store_prefetch_list(list).await;
                }
            }
        });
    }

    async fn prefetch(&self, layer: &LazyLayer, ranks: &HashMap<u64, usize>) {
        let Some(device) = layer.device() else { return };
        let mut ranked = device.select(ranks);
        ranked.sort_unstable();
        let mut budget = Some(self.background_bytes_max().min(LIST_BYTES_MAX));
        let mut chunks: Vec<usize> = ranked.into_iter().map(|(_, at)| at).collect();
        chunks.retain(|at| {
            budget = budget.and_then(|left| left.checked_sub(device.chunk(*at).len));
            budget.is_some()
        });
        // Another image with the same files will have no misses for them.
        self.record_reads(&device, chunks.iter().copied());
        if let Err(error) = self.fetch_chunks(layer, &device, chunks, Cause::Prefetch).await {
            tracing::debug!(%error, "cannot prefetch an image");
        }
    }

    pub(super) fn record_reads(&self, device: &Device, chunks: impl Iterator<Item = usize>) {
        let mut reads = lock(&self.lazy().reads);
        if reads.len() >= READS_MAX {
            reads.clear();
        }
        for at in chunks {
            let rank = reads.len();
            reads.entry(device.chunk(at).short_hash()).or_insert(rank);
        }
    }

    fn list_reads(&self, layers: &[Arc<LazyLayer>]) -> Vec<u8> {
        let mut ranked = BTreeSet::new();
        for device in layers.iter().filter_map(|layer| layer.device()) {
            let read = device.select(&lock(&self.lazy().reads));
            ranked.extend(read.into_iter().map(|(rank, at)| (rank, device.chunk(at).short_hash())));
        }
        let hashes =
            ranked.into_iter().take(LIST_CHUNKS_MAX).flat_map(|(_, hash)| hash.to_le_bytes());
        [FORMAT].into_iter().chain(hashes).collect()
    }

    /// Fetches all content of the image in the background, and keeps it while the guard lives.
    pub fn pin_content(&self, image: &mut ImageGuard) {
        image
            .pinned
            .get_or_insert_with(|| self.uses().acquire(image.lazy_layers.iter().map(pin_name)));
    }

    pub(super) fn is_pinned(&self, layer: &LazyLayer) -> bool {
        self.uses().is_in_use(&pin_name(&layer.name))
    }

    /// Completes the pinned layers, one at a time.
    pub(super) async fn complete_pinned(self) {
        let mut seen = BTreeSet::new();
        loop {
            tokio::time::sleep(COMPLETION_INTERVAL).await;
            let pinned = self.pinned_layers();
            for layer in self.lazy_layers(&Vec::from_iter(&pinned & &seen)) {
                let was_complete = std::mem::replace(&mut lock(&layer.state).is_complete, true);
                if !was_complete && let Err(error) = self.complete_layer(&layer).await {
                    lock(&layer.state).is_complete = false;
                    tracing::debug!(%error, "cannot complete a workload's image");
                }
            }
            seen = pinned;
        }
    }

    /// Fetches all content of an image, for a provider that reads all of it or cannot wait for it.
    pub async fn complete_image(&self, image: &ImageGuard) -> Result<(), Error> {
        for layer in self.lazy_layers(&image.lazy_layers) {
            self.complete_layer(&layer).await?;
        }
        Ok(())
    }

    /// Starts to fetch a layer whose archive is about to be read, which is not in the order of paths.
    pub(crate) fn start_completion(&self, name: &Digest) {
        if let Some(layer) = self.layers().lazy.get(name) {
            let store = self.clone();
            self.spawn("image-completion", async move { drop(store.complete_layer(&layer).await) });
        }
    }

    /// Fetches all content of a layer, unless it is unpacked too or exceeds the cache.
    pub(super) async fn complete_layer(&self, layer: &LazyLayer) -> Result<(), Error> {
        let device = layer.device().filter(|device| device.size() <= self.background_bytes_max());
        let Some(device) = device.filter(|_| self.layers().is_lazy(&layer.name)) else {
            return Ok(());
        };
        let chunks = (0..device.chunk_count()).collect();
        self.fetch_chunks(layer, &device, chunks, Cause::Completion).await
    }
}

impl ImageGuard {
    /// Undoes [`Images::pin_content`].
    pub fn unpin_content(&mut self) {
        self.pinned = None;
    }
}

/// Returns the position of each short hash in a list.
fn parse(list: &[u8]) -> HashMap<u64, usize> {
    list.as_chunks().0.iter().map(|hash| u64::from_le_bytes(*hash)).zip(0..).collect()
}

/// The name under which the pins of a layer are counted.
fn pin_name(layer: &Digest) -> Digest {
    digest::compute(format!("pin {layer}").as_bytes())
}
