//! Ensures that an image is present when a container needs it: finds it, or fetches its missing
//! layers. Concurrent pulls share the download of each layer.

use std::{collections::HashMap, future::Future, pin::Pin, sync::Arc};

use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared, WeakShared, join, try_join_all},
};
use tokio::sync::mpsc;

use super::{
    Credentials, Digest, Error, ImageGuard, Images, Login, Progress, Reference,
    documents::{Configuration, Descriptor, Document, Manifest},
    index::{Access, Record, Source},
    indexed::{FirstUse, Subject},
    lazy::lock,
    platform::Platform,
    progress::Layer,
    registry::{CHUNKS_MAX, ChunkReader, Repository},
    resolved_names, signatures,
};

/// The maximum nesting depth of indexes.
const NESTING_MAX: usize = 4;
/// About how much larger a layer is once it is unpacked.
const COMPRESSION_RATIO: u64 = 3;

/// The image pull policy, as in Kubernetes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullPolicy {
    /// Always ask the registry, since the name may refer to a new image. Layers that are present
    /// are not fetched again.
    Always,
    /// Ask the registry only if the name is not known on this node.
    IfNotPresent,
    /// Never ask the registry; the pod waits until the image is imported.
    Never,
}

impl PullPolicy {
    /// The default policy for a pod that sets none.
    #[must_use]
    pub fn default_for(image: &Reference) -> Self {
        if image.is_latest() { Self::Always } else { Self::IfNotPresent }
    }
}

/// The layer downloads in flight, which other pulls can join. Each continues as long as a caller
/// waits for it. The key includes the access to the image, so that a private download is not shared.
pub(super) type Downloads = HashMap<(Digest, String), (WeakShared<FetchFuture>, Layer)>;
type FetchFuture = Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;

/// The image that a name resolved to for this machine.
pub(super) struct Resolved {
    pub(super) digest: Digest,
    names: Vec<String>,
    pub(super) manifest: Manifest,
    pub(super) configuration: Configuration,
}

impl Images {
    /// Returns the image, pulling it if the policy requires, and protects it while the guard lives.
    /// The caller's `credentials` are tried in order, followed by the node's. Dropping the future
    /// cancels the downloads that no other pull waits for.
    pub fn ensure<'a>(
        &'a self,
        name: &'a Reference,
        policy: PullPolicy,
        credentials: &'a [Credentials],
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<ImageGuard, Error>> {
        self.ensure_signed(name, policy, credentials, &[], progress)
    }

    /// Like [`Self::ensure`]. Unless `keys` is empty, one of them must have signed the image, and an
    /// image on the node counts as present only if that was verified when it was pulled.
    pub fn ensure_signed<'a>(
        &'a self,
        name: &'a Reference,
        policy: PullPolicy,
        credentials: &'a [Credentials],
        keys: &'a [String],
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<ImageGuard, Error>> {
        Box::pin(async move {
            let node_credentials = self.options().registries.read_credentials()?;
            let credentials = [credentials, &[node_credentials]].concat();
            let present = self.find_authorized(name, &credentials);
            let present = present
                .filter(|image| keys.is_empty() || self.is_verified(&image.digest, name, keys));
            match (policy, present) {
                (PullPolicy::IfNotPresent | PullPolicy::Never, Some(guard)) => {
                    self.index_present(name, &guard.digest);
                    Ok(guard)
                }
                // The image of a digest never changes.
                (PullPolicy::Always, Some(guard)) if name.digest().is_some() => Ok(guard),
                (PullPolicy::Never, None) if !keys.is_empty() => Err(Error::Unsigned {
                    image: name.to_string(),
                    problem: "cannot be verified with the pull policy Never",
                }),
                (PullPolicy::Never, None) => Err(Error::NeverPulled(name.clone())),
                (PullPolicy::Always | PullPolicy::IfNotPresent, _) => {
                    let started_at = self.settings().clock.monotonic();
                    let pull = |repository| self.pull_from(repository, name, keys, progress);
                    // Boxed, so that callers whose image is present carry no large future.
                    let pulled = Box::pin(self.try_registries(name, &credentials, pull)).await;
                    if matches!(pulled, Err(Error::DiskFull(_))) {
                        self.remove_unused_layers().await;
                    }
                    let guard = pulled?;
                    progress.finish(self.settings().clock.monotonic().saturating_sub(started_at));
                    Ok(guard)
                }
            }
        })
    }

    /// Asks the registry which of the architectures of nodes the image runs on.
    pub async fn architectures(
        &self,
        name: &Reference,
        credentials: &[Credentials],
    ) -> Result<Vec<String>, Error> {
        let credentials = [credentials, &[self.options().registries.read_credentials()?]].concat();
        let look_up = |repository: Arc<Repository>| async move {
            let digest = repository.digest().await?;
            let mut architectures = Vec::new();
            for machine in Platform::supported() {
                match resolve_for(machine.clone(), &repository, name, digest.clone()).await {
                    Ok(_) => architectures.push(machine.architecture),
                    Err(Error::NoSuchPlatform { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(architectures)
        };
        self.try_registries(name, &credentials, look_up).await
    }

    fn is_verified(&self, image: &Digest, name: &Reference, keys: &[String]) -> bool {
        let name = name.to_string();
        self.index().get(image).is_some_and(|record| {
            record.verified.iter().any(|(verified, key)| *verified == name && keys.contains(key))
        })
    }

    /// Tries the mirrors, then the registry itself, whose error is the one returned.
    pub(super) async fn try_registries<T, F: Future<Output = Result<T, Error>>>(
        &self,
        name: &Reference,
        credentials: &[Credentials],
        attempt: impl Fn(Arc<Repository>) -> F,
    ) -> Result<T, Error> {
        let registries = &self.options().registries;
        let mut last_error = None;
        for registry in registries.candidates(name) {
            for login in logins(name, &registry, credentials) {
                let repository = self.clients().open(registries, &registry, name, login);
                match attempt(Arc::new(repository)).await {
                    Ok(result) => return Ok(result),
                    Err(error) => {
                        tracing::debug!(image = %name, registry, %error, "cannot fetch the image from this registry");
                        let is_login_error =
                            matches!(error, Error::Denied { .. } | Error::NoSuchImage { .. });
                        last_error = Some(error);
                        if !is_login_error {
                            break;
                        }
                    }
                }
            }
        }
        Err(last_error.unwrap_or(Error::ShuttingDown))
    }

    async fn pull_from(
        &self,
        repository: Arc<Repository>,
        name: &Reference,
        keys: &[String],
        progress: &Progress,
    ) -> Result<ImageGuard, Error> {
        let target = repository.digest().await?;
        let signer = match keys {
            [] => None,
            _ => Some(signatures::verify(&repository, name, &target, keys).await?),
        };
        // An import can give any name to any content, so the first verification reads the manifest.
        let present = self.find_any(&name.at(target.clone()));
        let present = present
            .filter(|(record, _)| keys.is_empty() || self.is_verified(&record.digest, name, keys));
        if let Some((record, guard)) = present
            && !Box::pin(self.has_lost_source(&record)).await
        {
            self.update_existing(record, name, &repository, &target).await?;
            return Ok(guard);
        }
        let resolved = resolve(&repository, name, target.clone()).await?;
        let subject = format!("the image {name}");
        let layers =
            resolved.configuration.diff_ids(&subject, resolved.manifest.layers.len())?.to_vec();
        let _used = self.uses().acquire(layers.iter().chain([&resolved.digest]).cloned());
        let packed = &resolved.manifest.layers;
        let mut record = Record {
            names: resolved.names.into_iter().collect(),
            config: resolved.configuration.into_image_config(),
            size_bytes: 0,
            layers: layers.clone(),
            last_used_s: self.now_s(),
            access: self.granted_access(&repository, &target).await,
            source: Source::Registry,
            verified: signer.into_iter().map(|key| (name.to_string(), key)).collect(),
            snapshot: None,
            lazy: None,
            digest: resolved.digest.clone(),
        };
        let subject = Subject::Pulled {
            name: name.at(resolved.digest.clone()).to_string(),
            is_private: record.access != Access::Public,
        };
        let bytes = packed.iter().map(|layer| layer.size).fold(0, u64::saturating_add);
        let is_large =
            self.options().index_bytes_min.is_some_and(|min| bytes >= min / COMPRESSION_RATIO);
        let lease = match self.load_from_index(&subject, &record, is_large).await {
            FirstUse::Loaded(guard) => return Ok(*guard),
            FirstUse::Whole(lease) => lease,
        };
        let caller = self.access(repository.login_used());
        let mut missing: Vec<_> = layers.iter().zip(packed).collect();
        missing.retain(|(layer, _)| !self.may_reuse(layer, name, &caller));
        self.make_room(missing.iter().map(|(_, packed)| packed.size).sum()).await?;
        missing.retain(|(layer, _)| !self.may_reuse(layer, name, &caller));
        let fetched = missing.iter().map(|(layer, packed)| {
            self.fetch_layer(layer, packed, &repository, &record.access, progress)
        });
        try_join_all(fetched).await?;
        let (stacked, _derived) = self.with_derived_layers(layers.clone()).await?;
        record.size_bytes =
            stacked.iter().filter_map(|layer| self.layers().size_bytes(layer)).sum();
        self.put(Record { layers: stacked, ..record }).await?;
        lock(&self.0.downloaded).retain(|layer, _| !layers.contains(layer));
        if let Some(lease) = lease {
            self.index_pulled(*lease, layers);
        }
        self.hold(&resolved.digest).ok_or_else(|| Error::NotFound(name.to_string()))
    }

    /// Whether a pull may use the node's copy of a layer. A digest is no proof of access, so a layer
    /// of another tenant's private image is downloaded again with the caller's credentials. So is
    /// a layer of unknown origin, such as one that an earlier agent has left.
    fn may_reuse(&self, layer: &Digest, name: &Reference, caller: &Access) -> bool {
        let repository = repository_prefix(name);
        let is_downloaded =
            lock(&self.0.downloaded).get(layer).is_some_and(|access| access.includes(caller));
        let is_accessible = |record: &Record| match &record.snapshot {
            Some(snapshot) => {
                let base = &snapshot.content.private_base;
                base.is_empty() || base.starts_with(&repository)
            }
            None => {
                record.access.includes(caller)
                    || record.names.iter().any(|name| name.starts_with(&repository))
            }
        };
        let is_allowed = is_downloaded
            || self.index().all().filter(|record| record.layers.contains(layer)).any(is_accessible);
        is_allowed && self.layers().size_bytes(layer).is_some()
    }

    /// Records a new name or login for an image that is already present.
    async fn update_existing(
        &self,
        existing: Record,
        name: &Reference,
        repository: &Repository,
        target: &Digest,
    ) -> Result<(), Error> {
        let full_name = name.to_string();
        let has_access = existing.access.includes(&self.access(repository.login_used()));
        if has_access && existing.names.contains(&full_name) && existing.source != Source::Unknown {
            return Ok(());
        }
        let access = if has_access {
            existing.access.clone()
        } else {
            self.granted_access(repository, target).await
        };
        let record =
            Record { names: [full_name].into(), access, source: Source::Registry, ..existing };
        self.put(record).await.map(drop)
    }

    /// The access to record for the image that `repository` has resolved to `target`.
    pub(super) async fn granted_access(&self, repository: &Repository, target: &Digest) -> Access {
        match repository.login_used() {
            Some(login) if !repository.is_public(target).await => self.access(Some(login)),
            _ => Access::Public,
        }
    }

    /// Joins the download of this layer, or starts one.
    fn fetch_layer(
        &self,
        layer: &Digest,
        packed: &Descriptor,
        repository: &Arc<Repository>,
        access: &Access,
        progress: &Progress,
    ) -> Shared<FetchFuture> {
        let key = (layer.clone(), format!("{access:?}"));
        let mut downloads = self.downloads();
        downloads.retain(|_, (download, _)| download.upgrade().is_some());
        let running =
            downloads.get(&key).and_then(|(download, counts)| Some((download.upgrade()?, counts)));
        // A failed download stays in the map until all its waiters have seen the result; do not
        // join it.
        if let Some((download, counts)) = running.filter(|(download, _)| download.peek().is_none())
        {
            progress.add(counts.clone());
            return download;
        }
        let counts = Layer::with_size(packed.size);
        progress.add(counts.clone());
        let fetching = self.clone().fetch(
            layer.clone(),
            packed.clone(),
            repository.clone(),
            access.clone(),
            counts.clone(),
        );
        let download = (Box::pin(fetching) as FetchFuture).shared();
        if let Some(weak) = download.downgrade() {
            downloads.insert(key, (weak, counts));
        }
        download
    }

    /// Unpacks a layer while it arrives.
    async fn fetch(
        self,
        layer: Digest,
        packed: Descriptor,
        repository: Arc<Repository>,
        access: Access,
        counts: Layer,
    ) -> Result<(), Error> {
        let _permit = self.unpacking().await?;
        let (chunks, received) = mpsc::channel(CHUNKS_MAX);
        let received = ChunkReader::new(received, packed.size);
        let store = self.clone();
        let (name, digest) = (layer.clone(), packed.digest.clone());
        let add = move || store.add_layer_blocking(&name, Some(&digest), received);
        let adding = self.run_blocking("image-unpack", add);
        let (downloaded, added) = join(repository.download(&packed, &counts, chunks), adding).await;
        // Report the download's error first: it also aborts the unpacking, whose error lacks the
        // cause.
        downloaded?;
        added?;
        lock(&self.0.downloaded).insert(layer, access);
        counts.mark_done();
        Ok(())
    }

    /// The access that is recorded for a caller with `login`.
    fn access(&self, login: Option<&Login>) -> Access {
        login.map_or(Access::Public, |login| Access::for_login(self.index().fingerprint(login)))
    }
}

/// The beginning of the names that have a digest in the same repository.
fn repository_prefix(name: &Reference) -> String {
    format!("{}/{}@", name.registry(), name.repository())
}

/// The distinct logins to try for this registry; a single `None` if there is none.
fn logins(name: &Reference, registry: &str, credentials: &[Credentials]) -> Vec<Option<Login>> {
    let mut logins = Vec::new();
    for credentials in credentials {
        let is_upstream = registry == name.registry();
        let login =
            if is_upstream { credentials.find(name) } else { credentials.for_registry(registry) };
        if login.is_some() && !logins.contains(&login.cloned()) {
            logins.push(login.cloned());
        }
    }
    if logins.is_empty() {
        logins.push(None);
    }
    logins
}

/// Resolves a name's digest, often that of an index, to the one image for this machine.
pub(super) async fn resolve(
    repository: &Repository,
    name: &Reference,
    digest: Digest,
) -> Result<Resolved, Error> {
    resolve_for(Platform::host(), repository, name, digest).await
}

async fn resolve_for(
    machine: Platform,
    repository: &Repository,
    name: &Reference,
    mut digest: Digest,
) -> Result<Resolved, Error> {
    let mut names = Vec::new();
    for _ in 0..=NESTING_MAX {
        let bytes = repository.manifest(&digest).await?;
        names.extend(resolved_names(name, &digest));
        match Document::parse(&format!("the manifest of {name}"), &bytes)? {
            Document::Index(index) => digest = index.choose(&machine)?.digest.clone(),
            Document::Manifest(manifest) => {
                if let Some(configuration) = manifest.as_module() {
                    return Ok(Resolved { digest, names, manifest, configuration });
                }
                let bytes = repository.configuration(&manifest.config.digest).await?;
                let subject = format!("the configuration of {name}");
                let configuration = Configuration::parse_for(&subject, &bytes, &machine)
                    .map_err(|error| manifest.not_an_image_error().unwrap_or(error))?;
                return Ok(Resolved { digest, names, manifest, configuration });
            }
        }
    }
    Err(Error::malformed(format!("the image {name}"), "its indexes are nested too deeply"))
}
