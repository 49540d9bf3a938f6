//! The node's image store. Images are pulled or imported, verified, unpacked once, shared by all
//! containers, and kept while in use. Containers mount the directories in [`Image::layers`].
//!
//! The store must not know providers, pod networks or the engine.

// Proving that the futures of image builds are `Send` exceeds the default limit.
#![recursion_limit = "256"]
#![warn(missing_docs)]

mod abandoned;
mod blobs;
pub mod build;
mod capture;
mod copies;
mod decompress;
mod digest;
mod documents;
mod error;
mod guarded;
mod import;
mod index;
mod indexed;
mod inventory;
mod layers;
mod layout;
mod lazy;
mod oci_config;
mod orphans;
mod pinned;
mod platform;
mod preload;
mod progress;
mod pull;
mod push;
pub mod redirect;
mod registries;
mod registry;
mod removal;
mod signatures;
mod snapshots;
mod transfer;
mod unpack;
mod uses;

use std::{
    collections::BTreeMap,
    fmt,
    ops::Deref,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak},
};

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_guest::pack;
use boss_node_host::disk::Ledger;
use boss_proto::{image::Login, image_indexes::PEER_PORT, quantity::Bytes, v1::NodeImage};
use hyper_util::client::proxy::matcher::Matcher;
use tokio::sync::{Semaphore, SemaphorePermit, broadcast, oneshot, watch};

pub use boss_dockerfile::StoredConfig as ImageConfig;
pub use boss_proto::image::{Credentials, Digest, Reference};

pub use self::{
    capture::{Capture, Origin},
    copies::PulledImage,
    digest::compute as snapshot_digest,
    error::Error,
    indexed::{ClusterDeps, Copies, Originals},
    inventory::REVIEW_UIDS_MAX,
    lazy::ReadFailure,
    progress::{Progress, ProgressSnapshot},
    pull::PullPolicy,
    registries::{Registries, Registry},
    removal::{Removed, Watermarks},
    snapshots::SavedState,
    transfer::{Incoming, Peers, check_architecture, host_architecture},
    uses::UseGuard,
};
use self::{
    digest::Hashing,
    index::{Access, Index, Record},
    layers::Layers,
    pull::Downloads,
    registry::Clients,
    uses::Uses,
};

/// A subscriber that lags further behind garbage collection misses the oldest removals.
const UNREPORTED_REMOVALS_MAX: usize = 256;

/// An unpacked image on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// The digest of the manifest, or of the image configuration for legacy Docker archives, which
    /// have no manifest.
    pub digest: Digest,
    /// All fully qualified names: `docker.io/library/debian:12`,
    /// `docker.io/library/debian@sha256:...`.
    pub names: Vec<String>,
    /// The image's defaults for its containers.
    pub config: ImageConfig,
    /// The directories to stack with overlayfs, lowest first. They belong to the store and must
    /// never be written. A non-root agent must mount them with `userxattr`.
    pub layers: Vec<PathBuf>,
    /// The unpacked size.
    pub size_bytes: u64,
    /// Whether the image came from an archive, and so may not exist in any registry.
    pub is_imported: bool,
    /// The files that a snapshot has in addition to its layers, if any.
    pub saved: Option<SavedState>,
}

impl Image {
    /// Describes the image as the API lists it.
    #[must_use]
    pub fn to_proto(&self) -> NodeImage {
        NodeImage {
            names: self.names.clone(),
            digest: self.digest.to_string(),
            size: Bytes(self.size_bytes).to_string(),
            imported: self.is_imported,
        }
    }
}

/// The store's options from the node configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// The maximum unpacked size of one layer or one imported archive.
    pub unpacked_bytes_max: u64,
    /// The total size of pulled images above which unused ones are removed.
    pub cache_bytes_max: Option<u64>,
    /// Whether indexed images are loaded on demand.
    pub lazy: bool,
    /// The disk usage thresholds for garbage collection.
    pub watermarks: Watermarks,
    /// The settings for connecting to registries.
    pub registries: Registries,
    /// The unpacked size from which an image is indexed at its first use. Without one, only prepared
    /// images are loaded lazily, because some system calls can tell them from unpacked ones.
    pub index_bytes_min: Option<u64>,
    /// The port on which other nodes fetch image content; 0 for any, and `None` for no listener.
    pub peer_port: Option<u16>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            // A larger layer is more likely a decompression bomb than a real image.
            unpacked_bytes_max: 64 * 1024 * 1024 * 1024,
            cache_bytes_max: None,
            lazy: true,
            watermarks: Watermarks::default(),
            registries: Registries::default(),
            index_bytes_min: None,
            peer_port: Some(PEER_PORT),
        }
    }
}

/// The settings of the store.
#[derive(Clone)]
pub struct Settings {
    /// The store's directory, which is created if it is missing.
    pub dir: PathBuf,
    /// The options from the node configuration.
    pub options: Options,
    /// Runs blocking work.
    pub tasks: Tasks,
    /// Provides the times of last use.
    pub clock: Arc<dyn Clock>,
    /// Grants disk space, and removes unused images when that is short.
    pub ledger: Ledger,
}

/// The image store. Clones share the state.
#[derive(Clone)]
pub struct Images(Arc<Store>);

struct Store {
    settings: Settings,
    uses: Uses,
    layers: Layers,
    lazy: lazy::Lazy,
    index: Mutex<Index>,
    /// Limits concurrent unpacking. It is bound by CPU and disk, so more would not be faster.
    unpacking: Semaphore,
    clients: Clients,
    downloads: Mutex<Downloads>,
    /// The layers that unfinished pulls have downloaded, each with the access to its image.
    downloaded: Mutex<BTreeMap<Digest, Access>>,
    /// One lock for each image and blob that is being transferred from another node.
    transfers: Mutex<BTreeMap<Digest, Weak<tokio::sync::Mutex<()>>>>,
    changed: watch::Sender<()>,
    collected: broadcast::Sender<Removed>,
    /// Asks the servers what is still needed. Set once all adopted sandboxes hold their images.
    client: OnceLock<boss_client::Client>,
    cluster: OnceLock<Arc<indexed::Cluster>>,
    /// The size of the cache mounts, by namespace.
    cache_mounts: Mutex<BTreeMap<String, u64>>,
    /// The number of the servers' build requests in progress, and when the last one ended.
    build_calls: Mutex<(usize, u64)>,
}

/// A guard that keeps an image from being removed. Hold one for each container until it is deleted.
#[derive(Debug)]
pub struct ImageGuard {
    image: Image,
    lazy_layers: Vec<Digest>,
    /// Keeps all content of the lazy layers in the cache.
    pinned: Option<UseGuard>,
    _used: UseGuard,
}

impl Deref for ImageGuard {
    type Target = Image;

    fn deref(&self) -> &Image {
        &self.image
    }
}

impl Images {
    /// Opens the store, and removes the incomplete work of a killed agent or a crashed machine.
    /// Blocks. Only one store may be open per directory.
    pub fn open(settings: Settings) -> Result<Self, Error> {
        Self::open_with_proxies(settings, Matcher::from_env())
    }

    fn open_with_proxies(settings: Settings, proxies: Matcher) -> Result<Self, Error> {
        let dir = &settings.dir;
        boss_base::files::create_private_directory(dir).map_err(Error::io("create", dir))?;
        let uses = Uses::default();
        // Check the format first, so that a newer agent's store is left untouched.
        let mut index = Index::open(dir)?;
        let layers = Layers::open(&settings, uses.clone())?;
        index.retain(|record| record.layers.iter().all(|layer| layers.size_bytes(layer).is_some()));
        let Settings { options, clock, tasks, .. } = &settings;
        let clients = Clients::new(&options.registries, &Arc::new(proxies), clock, tasks)?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let unpacking = Semaphore::new(cores.clamp(3, 8));
        Ok(Self(Arc::new(Store {
            settings,
            uses,
            lazy: lazy::Lazy::new(&layers.lazy),
            layers,
            index: Mutex::new(index),
            unpacking,
            clients,
            downloads: Mutex::default(),
            downloaded: Mutex::default(),
            transfers: Mutex::default(),
            changed: watch::Sender::default(),
            collected: broadcast::Sender::new(UNREPORTED_REMOVALS_MAX),
            client: OnceLock::new(),
            cluster: OnceLock::new(),
            cache_mounts: Mutex::default(),
            build_calls: Mutex::default(),
        })))
    }

    /// Lists all images except snapshots, most recently used first.
    #[must_use]
    pub fn list(&self) -> Vec<Image> {
        let index = self.index();
        let mut records: Vec<_> = index.all().filter(|record| record.snapshot.is_none()).collect();
        records.sort_by_key(|record| std::cmp::Reverse(record.last_used_s));
        records.into_iter().map(|record| self.image(record)).collect()
    }

    /// Returns a receiver that is notified when images or names change.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    /// Finds the image with this name, if it was imported, pulled anonymously, or pulled with one
    /// of these credentials.
    fn find_authorized(&self, name: &Reference, credentials: &[Credentials]) -> Option<ImageGuard> {
        let index = self.index();
        let record = index.find(name).filter(|record| self.is_allowed(record))?;
        let logins = credentials.iter().filter_map(|credentials| credentials.find(name));
        let mut logins = logins.map(|login| Access::for_login(index.fingerprint(login)));
        let is_public = record.access.includes(&Access::Public);
        if !is_public && !logins.any(|login| record.access.includes(&login)) {
            return None;
        }
        let digest = record.digest.clone();
        self.hold_locked(index, &digest)
    }

    /// Whether an image with this name exists, regardless of who may use it.
    #[must_use]
    pub fn has(&self, name: &Reference) -> bool {
        self.index().find(name).is_some_and(|record| self.is_allowed(record))
    }

    /// Lists the images that are loaded on demand.
    #[must_use]
    pub fn list_lazy(&self) -> Vec<Digest> {
        let index = self.index();
        let lazy = index.all().filter(|record| record.lazy.is_some());
        lazy.map(|record| record.digest.clone()).collect()
    }

    /// Finds the image with this name, regardless of who may use it.
    fn find_any(&self, name: &Reference) -> Option<(Record, ImageGuard)> {
        let index = self.index();
        let record = index.find(name).filter(|record| self.is_allowed(record))?.clone();
        let guard = self.hold_locked(index, &record.digest)?;
        Some((record, guard))
    }

    /// Protects an image by its digest, for containers that a previous agent started.
    #[must_use]
    pub fn hold(&self, digest: &Digest) -> Option<ImageGuard> {
        self.hold_locked(self.index(), digest)
    }

    /// Protects unpacked layers by their directories, as in [`Image::layers`].
    pub fn hold_layers(&self, dirs: &[PathBuf]) -> UseGuard {
        let name = |dir: &PathBuf| digest::from_file_name(dir.parent()?.file_name()?.to_str()?);
        self.uses().acquire(dirs.iter().filter_map(name))
    }

    /// Protects all layers that the node has now.
    pub fn hold_all_layers(&self) -> UseGuard {
        self.uses().acquire(self.layers().names())
    }

    fn hold_locked(&self, mut index: MutexGuard<'_, Index>, digest: &Digest) -> Option<ImageGuard> {
        index.touch(digest, self.now_s());
        let record = index.get(digest)?;
        // Taken under the index lock, so that no removal can intervene.
        let used = self.0.uses.acquire(record.layers.iter().chain([digest]).cloned());
        let is_lazy = |layer: &&Digest| self.layers().lazy.get(layer).is_some();
        let lazy_layers: Vec<Digest> = record.layers.iter().filter(is_lazy).cloned().collect();
        let image = if lazy_layers.is_empty() {
            self.image(record)
        } else {
            let record = record.clone();
            drop(index);
            let warn = |error: &Error| {
                tracing::warn!(image = %digest, %error, "cannot mount an image; it will be pulled again");
            };
            self.mount_image(&record).inspect_err(warn).ok()?
        };
        Some(ImageGuard { image, lazy_layers, pinned: None, _used: used })
    }

    /// Unpacks a layer unless it exists. `compressed_digest` is the digest of the compressed layer, and `open`
    /// yields its bytes.
    async fn add_layer<R: std::io::Read>(
        &self,
        layer: Digest,
        compressed_digest: Option<Digest>,
        open: impl FnOnce() -> Result<R, Error> + Send + 'static,
    ) -> Result<(), Error> {
        if self.layers().size_bytes(&layer).is_some() {
            return Ok(());
        }
        let _permit = self.unpacking().await?;
        let store = self.clone();
        let add = move || store.add_layer_blocking(&layer, compressed_digest.as_ref(), open()?);
        self.run_blocking("image-unpack", add).await
    }

    fn add_layer_blocking(
        &self,
        layer: &Digest,
        compressed_digest: Option<&Digest>,
        source: impl std::io::Read,
    ) -> Result<(), Error> {
        let Some(compressed_digest) =
            compressed_digest.filter(|compressed_digest| *compressed_digest != layer)
        else {
            return self.layers().add(layer, source);
        };
        let mut source = Hashing::new(source, compressed_digest);
        let added = self.layers().add(layer, &mut source);
        if !matches!(added, Ok(()) | Err(Error::Malformed { .. } | Error::DigestMismatch { .. })) {
            return added;
        }
        // Corruption in transit usually shows up as a malformed archive; report the digest mismatch
        // instead.
        let subject = format!("the compressed layer {layer}");
        let actual =
            source.finish(compressed_digest).map_err(|error| Error::malformed(&subject, error))?;
        if actual == *compressed_digest {
            return added;
        }
        Err(Error::DigestMismatch {
            component: subject,
            expected: compressed_digest.clone(),
            found: actual,
        })
    }

    /// Returns the full layer stack, including derived layers, of an image whose own layers are
    /// present.
    async fn with_derived_layers(
        &self,
        layers: Vec<Digest>,
    ) -> Result<(Vec<Digest>, Vec<UseGuard>), Error> {
        let store = self.clone();
        self.run_blocking("image-links", move || store.layers().with_derived_layers(&layers)).await
    }

    /// Records an image whose layers are all present, then syncs them in the background.
    async fn put(&self, record: Record) -> Result<Image, Error> {
        if record.is_imported() {
            self.unpack_lazy_layers(&record.layers).await?;
        }
        let store = self.clone();
        let put = move || {
            let mut index = store.index();
            let digest = record.digest.clone();
            index.put(record);
            store.save(&index)?;
            let stored = index.get(&digest).map(|record| store.image(record));
            stored.ok_or_else(|| Error::NotFound(digest.to_string()))
        };
        let image = self.run_blocking("image-put", put).await?;
        self.spawn_sync();
        Ok(image)
    }

    fn save(&self, index: &Index) -> Result<(), Error> {
        index.save()?;
        self.0.changed.send_replace(());
        Ok(())
    }

    fn spawn_sync(&self) {
        let store = self.clone();
        let sync = move || {
            if let Err(error) = store.layers().sync() {
                tracing::warn!(%error, "failed to sync new layers; they will be pulled again if the machine crashes");
            }
        };
        if let Err(error) = self.0.settings.tasks.spawn_thread("image-sync", OnExit::Log, sync) {
            tracing::warn!(%error, "cannot start a thread that syncs new layers");
        }
    }

    /// Runs blocking work on a dedicated thread: a layer takes seconds, and the shared pool has
    /// other work.
    async fn run_blocking<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, result) = oneshot::channel();
        // The caller may be gone; the work completes or rolls back either way.
        let run = move || drop(sender.send(work()));
        let spawned = self.0.settings.tasks.spawn_thread(name, OnExit::Log, run);
        spawned.map_err(Error::io("start a thread for", &self.0.settings.dir))?;
        result.await.unwrap_or(Err(Error::ShuttingDown))
    }

    fn image(&self, record: &Record) -> Image {
        // Images repeat layers, especially the empty one, and overlayfs rejects a directory that
        // appears twice. The highest occurrence hides the lower ones.
        let stacked = record.rootfs_layers();
        let is_highest = |(index, layer): &(usize, &Digest)| !stacked[index + 1..].contains(layer);
        let layers = stacked.iter().enumerate().filter(is_highest);
        Image {
            digest: record.digest.clone(),
            names: record.names.iter().cloned().collect(),
            config: record.config.clone(),
            layers: layers.map(|(_, layer)| self.layers().fs_dir(layer)).collect(),
            size_bytes: record.size_bytes,
            is_imported: record.is_imported(),
            saved: self.saved_state(record),
        }
    }

    fn index(&self) -> MutexGuard<'_, Index> {
        self.0.index.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn downloads(&self) -> MutexGuard<'_, Downloads> {
        self.0.downloads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn unpacking(&self) -> Result<SemaphorePermit<'_>, Error> {
        self.0.unpacking.acquire().await.map_err(|_| Error::ShuttingDown)
    }

    fn clients(&self) -> &Clients {
        &self.0.clients
    }

    fn layers(&self) -> &Layers {
        &self.0.layers
    }

    fn uses(&self) -> &Uses {
        &self.0.uses
    }

    /// The ledger that the store asks for room.
    pub fn ledger(&self) -> &Ledger {
        &self.0.settings.ledger
    }

    fn settings(&self) -> &Settings {
        &self.0.settings
    }

    fn options(&self) -> &Options {
        &self.0.settings.options
    }

    /// The current time by the store's clock, for readiness timestamps.
    pub fn now_us(&self) -> u64 {
        self.0.settings.clock.unix_millis() * 1_000
    }

    /// The clock by which the store records uses.
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.0.settings.clock)
    }

    fn now_s(&self) -> u64 {
        self.0.settings.clock.unix_seconds()
    }
}

impl fmt::Debug for Images {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Images").field("dir", &self.0.settings.dir).finish_non_exhaustive()
    }
}

/// The names that an image gets once `name` has resolved to `digest`.
fn resolved_names(name: &Reference, digest: &Digest) -> [String; 2] {
    [name.to_string(), name.at(digest.clone()).to_string()]
}

#[cfg(test)]
mod tests;
