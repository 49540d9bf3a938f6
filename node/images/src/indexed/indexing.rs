//! Indexes an image, layer by layer, or copies its index from another node, and publishes the result.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_chunks::{BlobId, BlobSet, Index, Indexer, Key, Manifest, Source};
use boss_node_host::volumes::snapshots::SnapshotStore;
use boss_proto::{
    image_indexes::{self, Origin},
    quantity::Bytes,
    v1::{self, image_index_request::Action},
};

use super::{Cluster, Subject, failure, lease::Lease, lock, original::Original, packs, request};
use crate::{Credentials, Digest, Error, Images, digest};

/// A catalog with more chunks starts again from the most recently used images. Each takes about 100
/// bytes of memory.
const CHUNKS_MAX: usize = 2_000_000;
/// The most images that a new catalog reads.
const RECENT_IMAGES_MAX: usize = 200;
/// The nice value of indexing. Other nodes may be waiting for it, so it is not the lowest priority.
const NICE: i32 = 10;

/// The catalog of each scope, by its secret.
pub(super) type Catalogs = HashMap<bytes::Bytes, Catalog>;

/// The layers and chunks that the node stores in one scope.
pub(super) struct Catalog {
    indexer: Indexer,
    layers: HashMap<String, v1::IndexedLayer>,
    /// The blobs that are known to be intact.
    verified: HashSet<BlobId>,
    pub(super) last_used_s: u64,
}

/// The directory of the image that is being indexed.
struct Directory<'a> {
    packs: &'a SnapshotStore,
    path: &'a Path,
    verified: &'a mut HashSet<BlobId>,
}

/// Ends a scan when its caller is gone.
struct CancelOnDrop(Arc<Source>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl BlobSet for Directory<'_> {
    fn link(&mut self, id: BlobId) -> bool {
        let is_intact = self.packs.link(self.path, id)
            && (self.verified.contains(&id)
                || matches!(self.packs.read(self.path, id), Ok(Some(_))));
        self.verified.extend(is_intact.then_some(id));
        is_intact
    }

    fn put(&mut self, id: BlobId, blob: Vec<u8>) -> io::Result<()> {
        self.verified.insert(id);
        self.packs.put(self.path, id, &blob)
    }
}

impl Catalog {
    fn load(packs: &SnapshotStore, scope: &str, key: &Key) -> Self {
        let mut directories = packs.snapshot_directories().unwrap_or_default();
        directories.sort_by_cached_key(|dir| Reverse(packs::last_used_s(dir)));
        let specs = directories.iter().filter_map(|dir| packs::read_spec(dir));
        let specs = specs.filter(|spec| spec.scope == scope).take(RECENT_IMAGES_MAX);
        let (mut indexer, mut layers) = (Indexer::new(key.clone()), HashMap::new());
        for layer in specs.flat_map(|spec| spec.layers) {
            let load = |id| Manifest::load(&packs.blobs(), key, id);
            if indexer.chunk_count() < CHUNKS_MAX / 2
                && !layers.contains_key(&layer.digest)
                && let Ok(manifest) = layer.index.parse().and_then(load)
            {
                indexer.remember(manifest);
                layers.insert(layer.digest.clone(), layer);
            }
        }
        Self { indexer, layers, verified: HashSet::new(), last_used_s: 0 }
    }

    /// Adds a layer that another image has too, if all its blobs are intact.
    fn link(
        &mut self,
        packs: &SnapshotStore,
        path: &Path,
        digest: &str,
    ) -> Option<v1::IndexedLayer> {
        let layer = self.layers.get(digest)?;
        let id = layer.index.parse().ok()?;
        let mut dir = Directory { packs, path, verified: &mut self.verified };
        let is_linked = dir.link(id) && Index::load(path, id).ok()?.blobs().all(|id| dir.link(id));
        is_linked.then(|| layer.clone())
    }
}

impl Images {
    /// Serves a move, or one of the two steps of `bossctl image prepare`, and returns the resolved image.
    pub async fn prepare(&self, call: v1::PrepareCall) -> Result<v1::IndexedImage, Error> {
        let image = call.image.unwrap_or_default();
        let credentials = match &call.request.unwrap_or_default().docker_config[..] {
            [] => Vec::new(),
            text => vec![Credentials::parse(text)?],
        };
        let is_pulled = Origin::of(&image) == Some(Origin::Registry);
        if image.id.is_empty() {
            let name = image.name.parse()?;
            let subject = match self.find_imported(&name) {
                Ok((record, _)) => Subject::Imported { name: image.name, digest: record.digest },
                Err(error) if !is_pulled => return Err(error),
                Err(_) => self.registry_original(&name, &credentials).await?.0,
            };
            return Ok(subject.to_proto());
        }
        let lease = self.acquire_lease(&image, Vec::new()).await?.ok_or(Error::BeingIndexed)?;
        if call.is_move {
            return self.copy_index(&lease).await.map(|()| image);
        }
        let original = match self.local_original(&image).await {
            // The record could be that of the same manifest in another tenant's repository.
            Ok(original) if !is_pulled || self.has(&image.name.parse()?) => original,
            Err(error) if !is_pulled => return Err(error),
            _ => self.registry_original(&image.name.parse()?, &credentials).await?.1,
        };
        self.index_if_room(&lease, original).await?;
        Ok(image)
    }

    /// Indexes an image, unless that would evict other data, such as the images prepared before it.
    pub(super) async fn index_if_room(
        &self,
        lease: &Lease,
        original: Original,
    ) -> Result<(), Error> {
        let dir = &self.settings().dir;
        if !self.ledger().has_room(dir, original.needed_bytes(self)) {
            return Err(Error::DiskFull(dir.clone()));
        }
        self.index_image(lease, original).await
    }

    pub(super) async fn index_image(&self, lease: &Lease, original: Original) -> Result<(), Error> {
        let started = self.monotonic();
        let dir = self.create_index_dir(lease)?;
        let (mut layers, mut bytes) = (Vec::new(), 0);
        for position in 0..original.layers.len() {
            let (layer, new_bytes) = self.index_layer(lease, &dir, &original, position).await?;
            layers.push(layer);
            bytes += new_bytes;
        }
        self.publish(lease, dir, layers, bytes).await?;
        let duration = self.monotonic().saturating_sub(started);
        tracing::info!(image = lease.image.name, bytes, ?duration, "indexed an image");
        Ok(())
    }

    /// Becomes the source of a pulled image, without its registry.
    async fn copy_index(&self, lease: &Lease) -> Result<(), Error> {
        let v1::IndexedImage { name, private, .. } = &lease.image;
        let remote = self.remote(&Subject::Pulled { name: name.clone(), is_private: *private });
        let (index, dir) = (remote.refresh().await?, self.create_index_dir(lease)?);
        let mut bytes = 0;
        for layer in remote.layers().await? {
            let blobs =
                Index::decode(&remote.read_blob(&index, layer.id).await?).map_err(failure)?;
            for id in [blobs.packs, blobs.manifest, vec![layer.id]].concat() {
                let path = dir.clone();
                let link = move |Cluster { packs, .. }: &Cluster| {
                    Directory { packs, path: &path, verified: &mut HashSet::new() }.link(id)
                };
                if !self.run_pooled(link).await? {
                    let (blob, path) = (remote.read_blob(&index, id).await?, dir.clone());
                    bytes += blob.len() as u64;
                    let put = self.run_pooled(move |cluster| cluster.packs.put(&path, id, &blob));
                    put.await?.map_err(self.store_error())?;
                }
            }
        }
        self.publish(lease, dir, index.spec.layers.clone(), bytes).await
    }

    fn create_index_dir(&self, lease: &Lease) -> Result<PathBuf, Error> {
        let dir = self.cluster()?.packs.directory(&image_indexes::name(&lease.image));
        let dir = dir.map_err(self.store_error())?;
        boss_base::files::create_private_directory(&dir).map_err(self.store_error())?;
        Ok(dir)
    }

    fn store_error(&self) -> impl FnOnce(io::Error) -> Error {
        Error::io("store an index in", &self.settings().dir)
    }

    /// Completes the directory, and makes this node the source of the image.
    async fn publish(
        &self,
        lease: &Lease,
        dir: PathBuf,
        layers: Vec<v1::IndexedLayer>,
        bytes: u64,
    ) -> Result<(), Error> {
        let publish =
            v1::ImageIndexRequest { layers, bytes, ..request(Action::Publish, &lease.image) };
        let spec = v1::ImageIndexSpec {
            image: Some(lease.image.clone()),
            layers: publish.layers.clone(),
            scope: lease.scope.clone(),
            ..Default::default()
        };
        let completed =
            self.run_pooled(move |cluster| packs::complete(&cluster.packs, &dir, &spec));
        completed.await?.map_err(self.store_error())?;
        if self.call_index(publish.clone()).await?.spec.unwrap_or_default().layers != publish.layers
        {
            return Err(failure("the lease for indexing the image has expired: try again"));
        }
        Ok(())
    }

    /// Returns the layer's index, and the size of its new blobs.
    async fn index_layer(
        &self,
        lease: &Lease,
        dir: &Path,
        original: &Original,
        position: usize,
    ) -> Result<(v1::IndexedLayer, u64), Error> {
        let layer: &Digest = &original.layers[position];
        // Images that are prepared together download a common base once.
        let lock_name = digest::compute(format!("index {} {layer}", lease.scope).as_bytes());
        let _guard = self.transfer_lock(&lock_name).lock_owned().await;
        let (path, digest) = (dir.to_owned(), layer.to_string());
        let linked = self
            .with_catalog(lease, (), move |catalog, packs| Ok(catalog.link(packs, &path, &digest)));
        if let Some(layer) = linked.await? {
            return Ok((layer, 0));
        }
        let (files, staged) = original.open(self, position).await?;
        let source = Arc::new(Indexer::source(&files));
        let _cancel = CancelOnDrop(Arc::clone(&source));
        let (path, digest) = (dir.to_owned(), layer.to_string());
        let is_background = staged.is_none();
        let indexed = self.with_catalog(lease, staged, move |catalog, packs| {
            if is_background {
                // On Linux this affects only the calling thread, which ends with the work.
                let _ = rustix::process::nice(NICE);
            }
            let mut dir = Directory { packs, path: &path, verified: &mut catalog.verified };
            let summary = catalog.indexer.index(&source, &mut dir).map_err(|error| {
                if error.is_disk_full() { Error::DiskFull(packs.blobs()) } else { failure(error) }
            })?;
            let (index, size) = (summary.digest.to_string(), Bytes(summary.bytes).to_string());
            let layer = v1::IndexedLayer { digest: digest.clone(), index, size };
            catalog.layers.insert(digest, layer.clone());
            Ok((layer, summary.new_bytes))
        });
        indexed.await
    }

    /// Runs blocking work with the catalog of the lease's scope. `input` is dropped afterwards, on the
    /// same thread.
    async fn with_catalog<T: Send + 'static>(
        &self,
        lease: &Lease,
        input: impl Send + 'static,
        work: impl FnOnce(&mut Catalog, &SnapshotStore) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (cluster, now_s) = (self.cluster()?.clone(), self.now_s());
        let (scope, secret) = (lease.scope.clone(), lease.secret.clone());
        let run = move || {
            let _input = input;
            let mut catalogs = lock(&cluster.catalogs);
            if catalogs.values().map(|catalog| catalog.indexer.chunk_count()).sum::<usize>()
                > CHUNKS_MAX
            {
                catalogs.clear();
            }
            let load = |secret: &bytes::Bytes| {
                Catalog::load(&cluster.packs, &scope, &Key::for_images(secret))
            };
            let catalog = catalogs.entry(secret).or_insert_with_key(load);
            catalog.last_used_s = now_s;
            work(catalog, &cluster.packs)
        };
        self.run_blocking("image-index", run).await
    }
}
