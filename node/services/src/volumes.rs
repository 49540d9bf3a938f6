//! Manages the volumes of this node's pods: reads their contents from the registry, writes them to
//! disk, and keeps projected files in sync with their objects.

pub mod claims;
mod contents;
mod mounts;
mod placeholders;
pub(crate) mod sizes;
mod tokens;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_client::{ACCOUNT_FOLDER_VARIABLE, Client};
use boss_node_host::volumes::{self, Content, File, Files, Medium, SizeLimitExceeded, Volumes};
use boss_proto::{
    annotations::{DOCKER_CONTAINER, POPULATE_VOLUMES},
    bind_mounts,
    ids::{NodeName, Uid},
    quantity::Amounts,
    references,
    v1::{self, ServiceAccountTokenProjection},
};
use boss_sandbox::{Spec, Values, container::Mount, variables};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::Mutex as AsyncMutex;

pub use self::sizes::ClaimSizeMonitor;
use crate::{
    config_error::ConfigError,
    intent::{Node, containers, find_container},
    objects::{self, FetchedObjects, Start},
    service_accounts::Accounts,
    storage_snapshots::StorageSnapshots,
    volumes::claims::NodeClaims,
};
use mounts::PreparedVolume;
use tokens::Tokens;

/// The interval between rounds of checking whether objects have changed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The pause between two pods in a round, so that more pods make a round slower instead of raising
/// the request rate.
const POD_INTERVAL: Duration = Duration::from_millis(50);
/// The name of the implicit service account volume. No pod can use this name.
const ACCOUNT_VOLUME: &str = "@account";
/// The path at which Kubernetes clients expect the service account.
const ACCOUNT_MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The implicit volume for the POSIX shared memory of a pod's containers, its mount path, and its
/// size (as in Docker).
const SHARED_MEMORY_VOLUME: &str = "@shm";
const SHARED_MEMORY_MOUNT_PATH: &str = "/dev/shm";
const SHARED_MEMORY_BYTES: u64 = 64 << 20;

/// The settings of the volume manager.
pub struct Settings {
    /// Reads objects and requests tokens.
    pub client: Client,
    /// Provides the cluster's server addresses and CAs.
    pub accounts: Accounts,
    /// The volume store on disk.
    pub volumes: Volumes,
    /// How long the files of deleted claims stay in the trash.
    pub trash_retention: Duration,
    /// The name of this node.
    pub node: NodeName,
    /// The node's address.
    pub host_ip: String,
    /// The resources available to pods.
    pub allocatable: Amounts,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Owns the background tasks.
    pub tasks: Tasks,
}

/// The volumes of this node's pods. Clones share the state.
#[derive(Clone)]
pub struct PodVolumes(Arc<PodVolumesState>);

struct PodVolumesState {
    settings: Settings,
    tokens: Tokens,
    claims: NodeClaims,
    pods: Mutex<BTreeMap<Uid, TrackedPod>>,
}

/// A pod that has volumes.
#[derive(Clone)]
struct TrackedPod {
    pod: Arc<v1::Pod>,
    /// Serializes the operations on the pod.
    serial: Arc<AsyncMutex<()>>,
}

/// The desired contents of a pod's volumes, by name.
pub type Contents = Vec<(String, Content)>;

impl PodVolumes {
    /// Creates the manager with no pods, and spawns the task that refreshes volumes until the
    /// agent's tasks are cancelled.
    #[must_use]
    pub fn start(settings: Settings) -> Self {
        let tokens = Tokens::new(settings.client.clone(), Arc::clone(&settings.clock));
        let tasks = settings.tasks.clone();
        let token = tasks.token();
        let claims = NodeClaims {
            client: settings.client.clone(),
            node: settings.node.clone(),
            volumes: settings.volumes.clone(),
            trash_retention: settings.trash_retention,
            clock: Arc::clone(&settings.clock),
            tasks: tasks.clone(),
            snapshots: StorageSnapshots::new(
                settings.client.clone(),
                settings.volumes.clone(),
                Arc::clone(&settings.clock),
                tasks.clone(),
            ),
            events: Arc::default(),
            restoring: Arc::default(),
            terminating: Arc::default(),
        };
        let volumes =
            Self(Arc::new(PodVolumesState { settings, tokens, claims, pods: Mutex::default() }));
        let manager = volumes.clone();
        tasks.spawn("volumes", OnExit::Log, async move {
            token.run_until_cancelled(manager.run_refresh()).await;
        });
        volumes
    }

    /// The volume store on disk.
    pub fn store(&self) -> &Volumes {
        &self.0.settings.volumes
    }

    /// The claims of this node.
    pub fn claims(&self) -> &NodeClaims {
        &self.0.claims
    }

    /// The StorageSnapshots of this node.
    #[must_use]
    pub fn storage_snapshots(&self) -> &StorageSnapshots {
        &self.0.claims.snapshots
    }

    /// Computes the desired contents of the pod's volumes. The error names what is missing.
    pub fn read<'a>(
        &'a self,
        pod: &'a v1::Pod,
        fetched: &'a FetchedObjects,
        start: Start,
    ) -> BoxFuture<'a, Result<Contents, ConfigError>> {
        Box::pin(async move {
            let mut tokens = Vec::new();
            for projection in pod.spec.iter().flat_map(references::tokens) {
                let token = self.0.tokens.get_for(start, pod, projection).await?;
                tokens.push((projection.clone(), token));
            }
            let Settings { node, host_ip, .. } = &self.0.settings;
            let claims = self.0.claims.provision_for_pod(pod).await?;
            let node = Node {
                name: node.as_str(),
                address: host_ip,
                allocatable: self.0.settings.allocatable,
            };
            let sources =
                contents::Sources { pod, node, fetched, tokens: &tokens, claims: &claims };
            let mut contents = contents::resolve_all(&sources, start)?;
            if automounts_token(pod) {
                contents.push((ACCOUNT_VOLUME.to_owned(), self.account(pod, start).await?));
            }
            if shares_memory(pod) {
                let bytes_max = Some(SHARED_MEMORY_BYTES);
                let content =
                    Content::Empty { medium: Medium::Memory, bytes_max, options: Vec::new() };
                contents.push((SHARED_MEMORY_VOLUME.to_owned(), content));
            }
            Ok(contents)
        })
    }

    /// Creates the volumes, and returns the mounts of the container `spec`. The caller must hold
    /// the pod's lock.
    pub fn materialize<'a>(
        &'a self,
        pod: &'a v1::Pod,
        mut contents: Contents,
        spec: &'a Spec,
        values: &'a mut Values,
        start: Start,
    ) -> BoxFuture<'a, Result<Vec<Mount>, ConfigError>> {
        Box::pin(async move {
            if contents.is_empty() && start != Start::Files {
                return Ok(Vec::new());
            }
            let variables = variables::environment(&spec.env, values.iter());
            let mut container =
                pod.spec.as_ref().and_then(|pod_spec| find_container(pod_spec, &spec.container));
            let mut copy = container.filter(|_| start == Start::Files).cloned();
            if let Some((pod_spec, copy)) = pod.spec.as_ref().zip(copy.as_mut()) {
                placeholders::replace_missing(pod_spec, copy, &mut contents, &variables);
                container = Some(copy);
            }
            let prepared = self.write(pod, contents).await?;
            let mut mounts = match container {
                Some(container) => mounts::for_container(container, &prepared, &variables)?,
                None => Vec::new(),
            };
            if is_docker_container(pod) {
                mounts::allow_setuid(&mut mounts, &prepared);
            }
            if populates_volumes(pod) {
                mounts::populate(&mut mounts, &prepared);
            }
            // The container's own mounts at these paths take precedence.
            let implicit = |name: &str, path: &str| {
                let volume = prepared.iter().find(|volume| volume.name == name)?;
                let is_free = !mounts.iter().any(|mount| mount.target == Path::new(path));
                let source = volume.source.clone();
                is_free.then(|| Mount { source, target: path.into(), ..Mount::default() })
            };
            let memory = implicit(SHARED_MEMORY_VOLUME, SHARED_MEMORY_MOUNT_PATH);
            if let Some(account) = implicit(ACCOUNT_VOLUME, ACCOUNT_MOUNT_PATH) {
                mounts.push(Mount { read_only: true, ..account });
                values
                    .extend([(ACCOUNT_FOLDER_VARIABLE.to_owned(), ACCOUNT_MOUNT_PATH.to_owned())]);
            }
            if automounts_token(pod) {
                let api = self.0.settings.accounts.api_variables(pod).await?;
                // The container's own variables win.
                values.extend(api.into_iter().filter(|(name, _)| !variables.contains_key(name)));
            }
            if let Some(memory) = memory {
                // `/dev/shm` must be mounted before any mount below it.
                mounts.insert(0, memory);
            }
            if let Some(volume) = prepared.iter().find(|volume| {
                volume.name == bind_mounts::VOLUME
                    && matches!(volume.content, Content::Empty { .. })
            }) {
                let dir = volume.source.clone();
                let paths = mounts::bind_mount_paths(&mounts, &dir);
                let create = move |(path, is_file): (PathBuf, bool)| {
                    volumes::create_shared_path(&dir, &path, is_file)
                };
                let created = self.run_blocking(move || paths.into_iter().try_for_each(create));
                created.await.map_err(ConfigError::WriteVolume)?;
            }
            for (dir, path, inner) in mounts::nested(&mounts, &prepared) {
                let target = inner.target.clone();
                let created =
                    self.run_blocking(move || volumes::create_mount_point(&dir, &path, &inner));
                created.await.map_err(|source| ConfigError::MountPoint { target, source })?;
            }
            Ok(mounts)
        })
    }

    /// Starts keeping the pod's files in sync with its objects, even if a previous agent started
    /// it.
    pub fn adopt(&self, pod: &Arc<v1::Pod>, serial: &Arc<AsyncMutex<()>>) {
        if has_volumes(pod) {
            let tracked = TrackedPod { pod: Arc::clone(pod), serial: Arc::clone(serial) };
            self.lock().insert(pod_uid(pod), tracked);
        }
    }

    /// Updates a changed pod, and refreshes its files if its labels or annotations have changed.
    pub fn update_pod(&self, pod: &Arc<v1::Pod>) {
        let uid = pod_uid(pod);
        let mut pods = self.lock();
        let Some(tracked) = pods.get_mut(&uid) else { return };
        let is_changed = labels_and_annotations(&tracked.pod) != labels_and_annotations(pod);
        tracked.pod = Arc::clone(pod);
        drop(pods);
        if is_changed {
            let volumes = self.clone();
            let tasks = &self.0.settings.tasks;
            tasks.spawn("volumes of a pod", OnExit::Log, async move {
                volumes.refresh_or_log(&uid).await;
            });
        }
    }

    /// Whether the pod has tracked volumes.
    pub fn is_tracked(&self, uid: &Uid) -> bool {
        self.lock().contains_key(uid)
    }

    /// The pods that use this claim, or may still use it.
    pub(crate) fn pods_using_claim(&self, namespace: &str, name: &str) -> Vec<Arc<v1::Pod>> {
        let tracked = self.lock();
        let pods = tracked.values().map(|entry| &entry.pod);
        pods.filter(|pod| claims::is_referenced_by(pod, namespace, name)).cloned().collect()
    }

    /// Whether any pod uses a claim.
    pub(crate) fn any_pod_has_claims(&self) -> bool {
        let uses_claims = |entry: &TrackedPod| {
            entry.pod.spec.as_ref().is_some_and(|spec| !references::claims(spec).is_empty())
        };
        self.lock().values().any(uses_claims)
    }

    /// Waits until one of the pod's volumes exceeds its size limit.
    pub async fn wait_until_full(&self, uid: &Uid) -> SizeLimitExceeded {
        let tracked = self.lock().get(uid).cloned();
        let empty_dirs = tracked.map(|entry| contents::empty_dirs(&entry.pod)).unwrap_or_default();
        self.0.settings.volumes.wait_until_limit_exceeded(uid, &empty_dirs).await
    }

    /// Removes all volumes of a pod that has nothing running. The caller must hold the pod's lock.
    pub async fn remove(&self, uid: &Uid) -> io::Result<()> {
        self.lock().remove(uid);
        self.0.tokens.remove(uid);
        let volumes = self.0.settings.volumes.clone();
        let uid = uid.clone();
        self.run_blocking(move || volumes.remove(&uid)).await
    }

    /// Releases the volumes of a pod that may be restarted, and keeps the disk-backed ones.
    pub async fn release(&self, uid: &Uid) -> io::Result<()> {
        self.lock().remove(uid);
        self.0.tokens.remove(uid);
        let volumes = self.0.settings.volumes.clone();
        let uid = uid.clone();
        self.run_blocking(move || volumes.release(&uid)).await
    }

    /// Removes the volumes of all but the given pods, left by pods that were deleted while no agent
    /// ran. Must be called before any volume is created.
    pub async fn sweep(&self, pod_uids: BTreeSet<Uid>) {
        let volumes = self.0.settings.volumes.clone();
        if let Err(error) = self.run_blocking(move || volumes.sweep(&pod_uids)).await {
            tracing::warn!(%error, "cannot remove the volumes of deleted pods");
        }
    }

    async fn run_refresh(&self) {
        loop {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            let uids: Vec<Uid> = self.lock().keys().cloned().collect();
            for uid in uids {
                self.refresh_or_log(&uid).await;
                tokio::time::sleep(POD_INTERVAL).await;
            }
        }
    }

    /// Refreshes a pod's files. If an object is missing, the pod keeps its current files.
    async fn refresh_or_log(&self, uid: &Uid) {
        if let Err(error) = self.refresh(uid).await {
            tracing::debug!(pod = %uid, %error, "cannot refresh the pod's files; keeping the current ones");
        }
    }

    async fn refresh(&self, uid: &Uid) -> Result<(), ConfigError> {
        let Some(TrackedPod { pod, serial: lock }) = self.lock().get(uid).cloned() else {
            return Ok(());
        };
        if !has_projected_files(&pod) {
            return Ok(());
        }
        let fetched = objects::read(&self.0.settings.client, &pod).await?;
        let contents = self.read_files(&pod, &fetched).await;
        // Skip a pod whose lock is held: it is being restarted or removed.
        let Ok(_guard) = lock.try_lock() else { return Ok(()) };
        if self.is_tracked(uid) {
            self.write(&pod, contents).await?;
        }
        Ok(())
    }

    /// Reads each volume independently: a deleted object must neither block updates of the others
    /// nor let a token expire.
    async fn read_files(&self, pod: &v1::Pod, fetched: &FetchedObjects) -> Contents {
        let mut tokens = Vec::new();
        for projection in pod.spec.iter().flat_map(references::tokens) {
            if let Ok(token) = self.0.tokens.get(pod, projection).await {
                tokens.push((projection.clone(), token));
            }
        }
        let Settings { node, host_ip, .. } = &self.0.settings;
        let node = Node {
            name: node.as_str(),
            address: host_ip,
            allocatable: self.0.settings.allocatable,
        };
        let claims = &BTreeMap::new();
        let mut contents =
            contents::files(&contents::Sources { pod, node, fetched, tokens: &tokens, claims });
        if automounts_token(pod)
            && let Ok(account) = self.account(pod, Start::New).await
        {
            contents.push((ACCOUNT_VOLUME.to_owned(), account));
        }
        contents
    }

    async fn write(
        &self,
        pod: &v1::Pod,
        contents: Contents,
    ) -> Result<Vec<PreparedVolume>, ConfigError> {
        let volumes = self.0.settings.volumes.clone();
        let uid = pod_uid(pod);
        let context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
        let group = context.and_then(|context| context.fs_group);
        let write = move |(name, content): (String, Content)| match volumes
            .put(&uid, &name, &content, group)
        {
            Ok(source) => Ok(PreparedVolume { name, content, source }),
            Err(source) => Err(ConfigError::SetUpVolume { name, source }),
        };
        let written = self.run_blocking(move || Ok(contents.into_iter().map(write).collect()));
        written.await.map_err(ConfigError::WriteVolume)?
    }

    /// Builds the contents of the service account volume.
    async fn account(&self, pod: &v1::Pod, start: Start) -> Result<Content, ConfigError> {
        let token =
            self.0.tokens.get_for(start, pod, &ServiceAccountTokenProjection::default()).await?;
        let namespace = pod.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
        let files = self.0.settings.accounts.files(namespace, &token).await?;
        // World-readable, since the image may run as any user. Only this pod sees the files.
        let file = |(name, text): (&str, String)| {
            (PathBuf::from(name), File { bytes: Bytes::from(text), mode: 0o644 })
        };
        let files: Files = files.into_iter().map(file).collect();
        Ok(Content::Files { medium: Medium::Memory, files })
    }

    /// Runs blocking work on volumes.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let result = self.0.settings.tasks.run_blocking("volumes on the disk", work).await;
        result.map_err(|_| io::Error::other("the agent is stopping"))?
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Uid, TrackedPod>> {
        self.0.pods.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn pod_uid(pod: &v1::Pod) -> Uid {
    Uid::from(pod.metadata.as_ref().map_or("", |metadata| &*metadata.uid))
}

/// Labels or annotations.
type StringMap = BTreeMap<String, String>;

/// The pod's labels and annotations, which downward API files may contain.
fn labels_and_annotations(pod: &v1::Pod) -> Option<(&StringMap, &StringMap)> {
    pod.metadata.as_ref().map(|metadata| (&metadata.labels, &metadata.annotations))
}

/// Whether the pod gets the implicit service account volume.
fn automounts_token(pod: &v1::Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| {
        !spec.service_account_name.is_empty() && spec.automount_service_account_token != Some(false)
    })
}

/// In other classes, a volume is mounted for a process of the node.
fn is_docker_container(pod: &v1::Pod) -> bool {
    let class = pod.spec.as_ref().and_then(|spec| super::intent::class(spec).ok());
    class == Some(boss_proto::intent::SandboxClass::Container)
        && pod
            .metadata
            .as_ref()
            .is_some_and(|metadata| metadata.annotations.contains_key(DOCKER_CONTAINER))
}

fn populates_volumes(pod: &v1::Pod) -> bool {
    let value =
        pod.metadata.as_ref().and_then(|metadata| metadata.annotations.get(POPULATE_VOLUMES));
    value.is_some_and(|value| value == "true")
}

/// Whether the pod gets a shared /dev/shm. Only root can mount the tmpfs that limits its size.
fn shares_memory(pod: &v1::Pod) -> bool {
    pod.spec
        .as_ref()
        .is_some_and(|spec| containers(spec).count() - spec.ephemeral_containers.len() > 1)
        && rustix::process::geteuid().is_root()
}

fn has_volumes(pod: &v1::Pod) -> bool {
    automounts_token(pod)
        || shares_memory(pod)
        || pod.spec.as_ref().is_some_and(|spec| !spec.volumes.is_empty())
}

/// Whether files of the pod can change while it runs.
fn has_projected_files(pod: &v1::Pod) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| &spec.volumes);
    automounts_token(pod)
        || volumes.any(|volume| {
            volume.config_map.is_some()
                || volume.secret.is_some()
                || volume.projected.is_some()
                || volume.downward_api.is_some()
        })
}
