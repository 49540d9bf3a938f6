//! Fetches chunks of lazy layers into the cache. Concurrent callers share the transfer of each chunk.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::{Arc, LazyLock},
    time::Duration,
};

use boss_base::metric_definitions::node::IMAGE_FETCHED_BYTES;
use boss_chunks::Key;
use boss_imagefs::{Chunk, Device};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::watch;

use super::lock;
use crate::{Error, Images, index::Record, indexed::Remote, layers::LazyLayer};

/// A read may have to wait for the whole batch that has its chunk.
const BATCH_BYTES: u64 = 2 << 20;
const BATCH_CHUNKS_MAX: usize = 128;
const CONCURRENT_BATCHES: usize = 4;
/// A read waits a minute for the eviction of a pod that has filled the disk.
const DISK_FULL_RETRIES: u32 = 60;
const DISK_FULL_INTERVAL: Duration = Duration::from_secs(1);
/// The ids of an image's chunks do not depend on the secret.
static IMAGE_KEY: LazyLock<Key> = LazyLock::new(|| Key::for_images(&[]));

/// The chunks that are being fetched. A transfer sends its error, or closes the channel.
pub(super) type InFlight = HashMap<Chunk, watch::Receiver<Option<Error>>>;

/// The reason for a fetch.
#[derive(Clone, Copy)]
pub(super) enum Cause<'a> {
    /// The first attempt for a read, which asks the sources of one image once.
    Read,
    /// The second attempt, which waits for a source of any of these layers. All have the chunks.
    Retry(&'a [Arc<LazyLayer>]),
    Prefetch,
    Completion,
}

/// Keeps others from fetching these chunks until it is dropped.
struct Claim<'a> {
    store: &'a Images,
    chunks: Vec<Chunk>,
    error: watch::Sender<Option<Error>>,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut fetching = lock(&self.store.lazy().fetching);
        self.chunks.iter().for_each(|chunk| drop(fetching.remove(chunk)));
    }
}

impl Images {
    /// Fetches those of the chunks that are not cached, roughly in order. They may be evicted again
    /// at any time.
    pub(super) async fn fetch_chunks(
        &self,
        layer: &LazyLayer,
        device: &Arc<Device>,
        chunks: Vec<usize>,
        cause: Cause<'_>,
    ) -> Result<(), Error> {
        let mut chunks = chunks.into_iter();
        let batches = std::iter::from_fn(move || {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while bytes < BATCH_BYTES
                && batch.len() < BATCH_CHUNKS_MAX
                && let Some(at) = chunks.next()
            {
                bytes += device.chunk(at).len;
                batch.push(at);
            }
            (!batch.is_empty()).then(|| Box::pin(self.fetch_batch(layer, device, batch, cause)))
        });
        stream::iter(batches).buffer_unordered(CONCURRENT_BATCHES).try_collect().await
    }

    async fn fetch_batch(
        &self,
        layer: &LazyLayer,
        device: &Arc<Device>,
        mut chunks: Vec<usize>,
        cause: Cause<'_>,
    ) -> Result<(), Error> {
        let mut claim = Claim { store: self, chunks: Vec::new(), error: watch::Sender::new(None) };
        let mut others = Vec::new();
        chunks.sort_unstable();
        chunks.retain(|at| match lock(&self.lazy().fetching).entry(device.chunk(*at)) {
            Entry::Occupied(other) => {
                others.push(other.get().clone());
                false
            }
            Entry::Vacant(entry) => {
                claim.chunks.push(*entry.key());
                entry.insert(claim.error.subscribe());
                true
            }
        });
        if let Err(error) = self.transfer_chunks(layer, device, chunks, cause).await {
            // After any other failure, a read that has waited for this one tries by itself.
            let is_final = match cause {
                Cause::Read => matches!(error, Error::DiskFull(_)),
                Cause::Retry(_) => true,
                Cause::Prefetch | Cause::Completion => false,
            };
            claim.error.send_replace(is_final.then(|| error.clone()));
            return Err(error);
        }
        drop(claim);
        for mut other in others {
            let _ = other.changed().await;
            other.borrow().clone().map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    async fn transfer_chunks(
        &self,
        layer: &LazyLayer,
        device: &Arc<Device>,
        chunks: Vec<usize>,
        cause: Cause<'_>,
    ) -> Result<(), Error> {
        let (store, shared) = (self.clone(), Arc::clone(device));
        let find = move || store.lazy().cache.missing(&shared, &chunks, &IMAGE_KEY);
        let missing =
            boss_base::tasks::spawn_blocking(find).await.map_err(|_| Error::ShuttingDown)?;
        if missing.is_empty() {
            return Ok(());
        }
        let bytes: u64 = missing.iter().map(|at| device.chunk(*at).len).sum();
        let data = self.read_chunks(layer, device, &missing, cause).await?;
        let is_read = matches!(cause, Cause::Read | Cause::Retry(_));
        let label = match cause {
            Cause::Read | Cause::Retry(_) => "read",
            Cause::Prefetch => "prefetch",
            Cause::Completion => "completion",
        };
        metrics::counter!(IMAGE_FETCHED_BYTES, "cause" => label).increment(bytes);
        let fetched = Arc::new((missing, data));
        let mut retries = if is_read { DISK_FULL_RETRIES } else { 0 };
        loop {
            let room = self.make_cache_room(bytes).await;
            // A running sandbox may use the disk's reserve, as it does when it writes a file.
            let _reservation = if is_read { room.unwrap_or_default() } else { room? };
            let (store, device, fetched) = (self.clone(), Arc::clone(device), Arc::clone(&fetched));
            let write = move || store.lazy().cache.store(&device, &fetched.0, &fetched.1);
            let written =
                boss_base::tasks::spawn_blocking(write).await.map_err(|_| Error::ShuttingDown)?;
            match written.map_err(Error::io("write", self.lazy().cache.dir())) {
                Err(Error::DiskFull(_)) if retries > 0 => retries -= 1,
                result => return result,
            }
            if retries + 1 == DISK_FULL_RETRIES {
                tracing::warn!("a read of a lazily loaded image waits for disk space");
            }
            tokio::time::sleep(DISK_FULL_INTERVAL).await;
        }
    }

    /// Reads chunks from an unpacked layer of this node, or else through the images that are in use.
    async fn read_chunks(
        &self,
        layer: &LazyLayer,
        device: &Device,
        chunks: &[usize],
        cause: Cause<'_>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let layers = match cause {
            Cause::Retry(layers) => layers.iter().map(|layer| &**layer).collect(),
            _ => vec![layer],
        };
        let mut remotes: Vec<Arc<Remote>> = Vec::new();
        for layer in layers {
            if let Some(data) = self.read_unpacked(layer, device, chunks).await {
                return Ok(data);
            }
            remotes.extend(self.remotes_of(layer));
        }
        remotes.sort_by_cached_key(|remote| remote.is_failing());
        let hashes: Vec<[u8; 32]> = chunks.iter().map(|at| device.chunk(*at).hash).collect();
        match (cause, remotes.first()) {
            (Cause::Read, Some(remote)) => remote.fetch_once(&hashes).await,
            _ => Remote::fetch(&remotes, &hashes).await,
        }
    }

    /// Reads chunks from this node's own copy of the layer, if it has an intact one.
    async fn read_unpacked(
        &self,
        layer: &LazyLayer,
        device: &Device,
        chunks: &[usize],
    ) -> Option<Vec<Vec<u8>>> {
        let root = std::fs::File::open(self.layers().layer_dir(&layer.name).join("fs")).ok()?;
        let layer = self.layers().lazy.get(&layer.name)?;
        let chunks: Vec<Chunk> = chunks.iter().map(|at| device.chunk(*at)).collect();
        let read = move |chunk: &Chunk| {
            layer.read_unpacked(&root, chunk).filter(|data| IMAGE_KEY.chunk_id(data) == chunk.hash)
        };
        let read_all = move || chunks.iter().map(read).collect::<Option<Vec<_>>>();
        boss_base::tasks::spawn_blocking(read_all).await.ok()?
    }

    /// Returns the images through which to fetch a layer, newest first. Access is granted by image, not by hash.
    fn remotes_of(&self, layer: &LazyLayer) -> Vec<Arc<Remote>> {
        let mut remotes = lock(&layer.state).remotes.clone();
        remotes.retain(|(image, _)| self.uses().is_in_use(image));
        if remotes.is_empty() {
            // Only a snapshot uses the layer.
            let has_layer =
                |record: &&Record| record.lazy.is_some() && record.layers.contains(&layer.name);
            let latest = self
                .index()
                .all()
                .filter(has_layer)
                .max_by_key(|record| record.last_used_s)
                .and_then(|record| record.lazy.clone());
            remotes
                .push((layer.name.clone(), self.remote(latest.as_ref().unwrap_or(&layer.subject))));
            lock(&layer.state).remotes.extend(remotes.clone());
        }
        remotes.into_iter().rev().map(|(_, remote)| remote).collect()
    }
}
