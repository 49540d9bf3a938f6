//! Lazy loading: adds an image from its index, and mounts its layers before their content is on the
//! node. A mounted lazy layer looks like an unpacked one, so providers need not tell them apart.

mod copies;
mod eviction;
mod fetch;
mod misses;
mod prefetch;

use std::{
    collections::{BTreeMap, HashMap},
    io,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

use boss_base::tasks::OnExit;
use boss_chunks::Manifest;
use boss_imagefs::{Cache, Device, Session, Tree};
use futures_util::future::{try_join, try_join_all};
use tokio::{runtime::Handle, sync::mpsc};

pub use self::misses::ReadFailure;
pub(super) use self::misses::Readahead;
use super::{
    Digest, Error, Image, ImageGuard, Images,
    index::Record,
    indexed::{IndexedLayer, Remote, Subject},
    layers::{LazyLayer, LazyLayers},
};

type ActiveLayer = (Arc<LazyLayer>, Arc<Device>);

/// The state of lazy loading in one store.
pub(super) struct Lazy {
    cache: Cache,
    session: Mutex<Option<Arc<Session>>>,
    /// The layers that have a device.
    active: Mutex<BTreeMap<Digest, ActiveLayer>>,
    support: OnceLock<Result<(), String>>,
    /// The error of the last mount, if it failed.
    mount_error: Mutex<Option<String>>,
    /// Whether the file server ended while no agent ran, which breaks the mounts of its sandboxes.
    is_session_lost: bool,
    fetching: Mutex<fetch::InFlight>,
    evicting: tokio::sync::Mutex<()>,
    /// Held while the disk of a microVM is copied.
    copying: Mutex<()>,
    /// The order in which sandboxes have recently read chunks, by short hash.
    reads: Mutex<HashMap<u64, usize>>,
    failures: OnceLock<mpsc::UnboundedSender<ReadFailure>>,
    runtime: Option<Handle>,
}

impl Lazy {
    pub(super) fn new(layers: &LazyLayers) -> Self {
        Self {
            cache: Cache::new(&layers.dir),
            session: Mutex::default(),
            active: Mutex::default(),
            support: OnceLock::new(),
            mount_error: Mutex::default(),
            is_session_lost: Session::exists(&layers.mounts) && !Session::is_alive(&layers.mounts),
            fetching: Mutex::default(),
            copying: Mutex::default(),
            evicting: tokio::sync::Mutex::default(),
            reads: Mutex::default(),
            failures: OnceLock::new(),
            runtime: Handle::try_current().ok(),
        }
    }

    fn active(&self) -> Vec<ActiveLayer> {
        lock(&self.active).values().cloned().collect()
    }

    fn activate(&self, layer: &Arc<LazyLayer>, device: Device) -> Arc<Device> {
        let device = Arc::new(device);
        lock(&layer.state).is_complete = false;
        lock(&layer.state).device = Some(Arc::clone(&device));
        lock(&self.active).insert(layer.name.clone(), (Arc::clone(layer), Arc::clone(&device)));
        device
    }
}

impl Images {
    /// Whether this node is configured and able to load images on demand.
    pub(crate) fn can_load_lazily(&self) -> bool {
        let check = || boss_imagefs::check_support(&self.staging_path());
        self.options().lazy && self.lazy().support.get_or_init(check).is_ok()
    }

    /// Whether a new sandbox may use the record. With `images.lazy = false`, what was loaded earlier
    /// serves only the sandboxes that have it.
    pub(super) fn is_allowed(&self, record: &Record) -> bool {
        let is_cache = record.lazy.is_some() || record.is_collectable();
        self.options().lazy || !is_cache || self.lazy_layers(&record.layers).is_empty()
    }

    /// The reason why this node pulls whole layers, unless it is configured to.
    pub fn lazy_loading_problem(&self) -> Option<String> {
        if self.can_load_lazily() {
            return lock(&self.lazy().mount_error).clone();
        }
        self.lazy().support.get()?.clone().err()
    }

    /// Records an image, and mounts the layers that the node lacks from their indexes.
    pub(super) async fn put_lazy(
        &self,
        mut record: Record,
        remote: Arc<Remote>,
    ) -> Result<ImageGuard, Error> {
        let image = record.digest.clone();
        let mut used = vec![self.uses().acquire([image.clone()])];
        let existing = self.hold(&image).and_then(|_| self.index().get(&image).cloned());
        if let Some(existing) = existing.filter(|old| old.lazy.is_none() && old.snapshot.is_none())
        {
            record.layers = existing.layers;
        } else {
            let subject = remote.subject().clone();
            let is_pulled = matches!(subject, Subject::Pulled { .. });
            let indexed = remote.layers().await?;
            let (mut mounts, mut commits) = (Vec::new(), Vec::new());
            used.push(self.uses().acquire(std::mem::take(&mut record.layers)));
            // An unpacked base is not used: only lazy layers at the bottom can be merged.
            let is_present =
                is_pulled && indexed.iter().all(|layer| self.layers().is_unpacked(&layer.name));
            for layer in &indexed {
                let name = self.layers().lazy.name(layer.id);
                used.push(self.uses().acquire([name.clone()]));
                if is_present {
                    record.layers.push(layer.name.clone());
                    continue;
                }
                if self.layers().lazy.get(&name).is_some() || !self.layers().is_unpacked(&name) {
                    let lazy = self.layers().lazy.entry(&name, &subject);
                    lock(&lazy.state).remotes.push((image.clone(), Arc::clone(&remote)));
                    commits.push(Box::pin(
                        self.commit_lazy_layer(Arc::clone(&lazy), layer.size_bytes),
                    ));
                    mounts.push(Box::pin(self.add_lazy_layer(lazy, layer, &remote)));
                }
                record.layers.push(name);
            }
            if !try_join_all(mounts).await?.is_empty() {
                self.start_prefetch(&record, remote);
            }
            let (store, copy) = (self.clone(), record.clone());
            let held = self.uses().acquire(record.layers.clone());
            let merge = move || store.with_merged_layers(&copy).map(|_| drop(held));
            try_join(try_join_all(commits), Box::pin(self.run_blocking("image-merge", merge)))
                .await?;
            if is_pulled {
                let (layers, derived) = self.with_derived_layers(record.layers).await?;
                record.layers = layers;
                used.extend(derived);
            }
            record.lazy = Some(subject);
        }
        self.put(record).await?;
        self.hold(&image).ok_or_else(|| Error::NotFound(image.to_string()))
    }

    async fn add_lazy_layer(
        &self,
        layer: Arc<LazyLayer>,
        indexed: &IndexedLayer,
        remote: &Arc<Remote>,
    ) -> Result<(), Error> {
        let writing = if layer.is_stored() {
            None
        } else {
            Some(Arc::clone(&layer.writing).lock_owned().await)
        };
        let manifest = if layer.is_stored() || layer.device().is_some() {
            None
        } else {
            Some(remote.manifest(indexed).await?)
        };
        let used = self.uses().acquire([layer.name.clone()]);
        let store = self.clone();
        let add = move || {
            let _guards = (writing, used);
            let Some(manifest) = manifest else { return store.mount(&layer, None).map(drop) };
            let room = store
                .ledger()
                .ensure_blocking(&layer.dir, manifest.entries().len() * eviction::ENTRY_BYTES);
            room.and_then(|()| layer.write_manifest(&manifest))
                .map_err(Error::io("write", &store.settings().dir))?;
            store.mount(&layer, Some(&manifest)).map(drop)
        };
        self.run_blocking("image-mount", add).await
    }

    /// Completes a new layer. This fetches content, for which all manifests of the image are needed.
    async fn commit_lazy_layer(&self, layer: Arc<LazyLayer>, size_bytes: u64) -> Result<(), Error> {
        if layer.is_stored() {
            return Ok(());
        }
        let used = self.uses().acquire([layer.name.clone()]);
        let store = self.clone();
        let commit = move || {
            let _guards = (layer.writing.blocking_lock(), used);
            if !layer.is_stored() {
                layer.write_metadata(size_bytes)?;
            }
            store.layers().lazy.record_archive(&layer.name, &layer.dir);
            Ok(())
        };
        self.run_blocking("image-mount", commit).await
    }

    /// Mounts the lazy layers of an image that is in use. Blocks briefly unless they are mounted,
    /// but never waits for content.
    pub(super) fn mount_image(&self, record: &Record) -> Result<Image, Error> {
        let remote = record.lazy.as_ref().map(|subject| self.remote(subject));
        let mut is_cold = false;
        for layer in self.lazy_layers(&record.layers) {
            match self.mount(&layer, None) {
                Err(_) if self.layers().is_unpacked(&layer.name) => {
                    self.layers().lazy.remove(&layer)
                }
                mounted => is_cold |= mounted?,
            }
            let mut state = lock(&layer.state);
            state.last_used_s = record.last_used_s;
            if state.remotes.iter().all(|(image, _)| *image != record.digest) {
                state.remotes.extend(remote.clone().map(|remote| (record.digest.clone(), remote)));
            }
        }
        if let Some(remote) = remote.filter(|_| is_cold) {
            self.start_prefetch(record, remote);
        }
        self.with_merged_layers(record)
    }

    /// Mounts a layer that is in use. Returns false if it was mounted already. Blocks.
    pub(super) fn mount(
        &self,
        layer: &Arc<LazyLayer>,
        manifest: Option<&Manifest>,
    ) -> Result<bool, Error> {
        let mut is_mounted = lock(&layer.is_mounted);
        if *is_mounted {
            return Ok(false);
        }
        let name = layer.name.hex();
        let failed = || Error::io("mount a layer of", &self.settings().dir);
        let session = self.report_mount(self.session()).map_err(failed())?;
        let add = |manifest: &Manifest| {
            let device = session.add_device(name, &Tree::new(manifest.entries(), layer.root())?)?;
            io::Result::Ok(self.lazy().activate(layer, device))
        };
        let device = match (layer.device(), manifest) {
            (Some(device), _) => Ok(device),
            (None, Some(manifest)) => add(manifest),
            (None, None) => layer.read_manifest().and_then(|manifest| add(&manifest)),
        };
        let device = device.map_err(failed())?;
        let is_new = self
            .report_mount(session.mount(name, &device, !session.has_redirects()))
            .map_err(failed())?;
        *is_mounted = true;
        Ok(is_new)
    }

    /// Keeps the result of a step that depends on the node and not on the image, for the Node's status.
    fn report_mount<T>(&self, result: io::Result<T>) -> io::Result<T> {
        *lock(&self.lazy().mount_error) = result.as_ref().err().map(ToString::to_string);
        result
    }

    /// Returns the session, and starts or adopts the file server on first use. Blocks.
    fn session(&self) -> io::Result<Arc<Session>> {
        let mut current = lock(&self.lazy().session);
        if let Some(session) = &*current {
            return Ok(Arc::clone(session));
        }
        let layers = &self.layers().lazy;
        let (session, connection) = Session::open(&layers.dir, &layers.mounts, layers.secret()?)?;
        for layer in layers.all() {
            if let Some(device) = session.device(layer.name.hex()) {
                self.lazy().activate(&layer, device);
            }
        }
        let session = current.insert(Arc::new(session));
        self.spawn("image-misses", self.clone().serve_misses(Arc::clone(session), connection));
        Ok(Arc::clone(session))
    }

    /// Stops the file server when the agent exits, unless sandboxes still need it. Blocks.
    pub fn stop_file_server(&self, are_sandboxes_stopped: bool) {
        let Some(session) = lock(&self.lazy().session).clone() else { return };
        if are_sandboxes_stopped
            || self.lazy().active().iter().all(|(layer, _)| self.unmount(layer))
        {
            session.close();
        }
    }

    fn lazy_layers(&self, names: &[Digest]) -> Vec<Arc<LazyLayer>> {
        names.iter().filter_map(|name| self.layers().lazy.get(name)).collect()
    }

    /// Runs a task until the agent stops. Any thread may call this.
    pub(super) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let _runtime = self.lazy().runtime.as_ref().map(Handle::enter);
        let token = self.settings().tasks.token();
        let work = Box::pin(work);
        self.settings().tasks.spawn(name, OnExit::Log, async move {
            token.run_until_cancelled(work).await;
        });
    }

    fn lazy(&self) -> &Lazy {
        &self.0.lazy
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
