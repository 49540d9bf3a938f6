//! Runs sandboxes. The engine drives a [`Runtime`] for each provider. [`monitored`] implements that
//! life cycle once for all of them; a [`Provider`] adds what differs, and [`registry`] lists the
//! providers.
//!
//! A provider is given a spec and its [`Resources`]. It must not know the engine, or how pod networks
//! are created.

#![warn(missing_docs)]

pub mod config;
pub mod container;
mod converted;
pub mod cpu;
mod devices;
pub mod disabled;
pub mod external;
pub mod fake;
pub mod guest;
pub mod inodes;
pub mod monitored;
mod process;
mod provider;
pub mod registry;
pub mod remote;
mod suspend;
pub mod vm;
mod wasm;

use std::{
    future::ready,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use boss_node_images::Capture;
use boss_proto::{
    ids::Uid,
    intent::{Reason, SandboxClass},
    resize::Size,
    v1,
};
use boss_sandbox::{
    SandboxId, Spec, Values,
    files::{Exit, ImageRef, Running},
};
use futures_util::future::BoxFuture;

use self::guest::Guest;
pub use self::{
    converted::ConvertedImages,
    devices::Devices,
    provider::{EtcFile, FrozenContainer, Provider, Resources},
    suspend::{Suspend, Suspension},
};

/// An error from a provider.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The operation failed for this sandbox. The reason becomes the pod's.
    #[error("{message}")]
    Sandbox {
        /// A stable, machine-readable reason.
        reason: Reason,
        /// The provider's message.
        message: String,
    },
    /// A dependency of the sandbox is not available yet. The sandbox waits, and is prepared again.
    #[error("{}", .0.message)]
    Waiting(WaitReason),
    /// The provider is unusable until the agent is restarted.
    #[error("{0}")]
    Broken(String),
}

/// The reason why a sandbox is waiting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitReason {
    /// A stable, machine-readable reason.
    pub reason: Reason,
    /// The container's waiting reason, as Kubernetes names it.
    pub waiting: &'static str,
    /// The details, and how to fix the problem.
    pub message: String,
    /// Whether the wait is a normal part of recovery: for the provider after a reboot, or for a
    /// claim after a cluster restore. It does not fail the wake of a hibernated pod.
    pub is_recovering: bool,
}

impl WaitReason {
    /// Creates the reason for a wait that is not part of recovery.
    #[must_use]
    pub fn new(reason: Reason, waiting: &'static str, message: String) -> Self {
        Self { reason, waiting, message, is_recovering: false }
    }
}

impl Error {
    /// A failure of one sandbox.
    pub fn sandbox(reason: Reason, message: impl Into<String>) -> Self {
        Self::Sandbox { reason, message: message.into() }
    }

    fn hibernation_unsupported(provider: &str) -> Self {
        let message = format!(
            "provider {provider} cannot save or move a sandbox: use the class container or microvm"
        );
        Self::sandbox(Reason::CheckpointFailed, message)
    }

    fn snapshots_unsupported(provider: &str) -> Self {
        let message = format!(
            "provider {provider} does not support snapshots: use `bossctl cp`, or another sandbox class"
        );
        Self::sandbox(Reason::InvalidSpec, message)
    }
}

impl From<boss_node_images::Error> for Error {
    fn from(error: boss_node_images::Error) -> Self {
        Self::sandbox(Reason::CreateFailed, error.to_string())
    }
}

/// The state of a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// No sandbox has this id.
    Absent,
    /// The sandbox is prepared, but not started.
    Prepared,
    /// The sandbox is running.
    Running(Running),
    /// The sandbox has exited, and none of its processes is left.
    Ended(Exit),
}

/// The node's on-disk record of a sandbox.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Record {
    /// The spec that it was prepared from; `None` if the sandbox does not exist, or a power cut has
    /// damaged the file.
    pub spec: Option<Spec>,
    /// The sandbox's image, if it has one.
    pub image: Option<ImageRef>,
    /// The directories of the image's layers, which the sandbox has mounted.
    pub layers: Vec<PathBuf>,
    /// The sandbox's exit, if it has exited.
    pub exit: Option<Exit>,
    /// Whether the next sandbox of its container takes over its files.
    pub is_kept: bool,
    /// Whether any agent has begun to suspend the sandbox, and has not resumed it since.
    pub is_suspended: bool,
    /// The directory with everything that the sandbox has written, if it has one.
    pub writable_layer: Option<PathBuf>,
}

impl Record {
    /// The writable layer, if the sandbox has exited and no successor takes the layer over.
    #[must_use]
    pub fn exited_layer(self) -> Option<PathBuf> {
        self.writable_layer.filter(|_| self.exit.is_some() && !self.is_kept)
    }
}

/// A paused sandbox continues when this is dropped.
pub type Paused = Box<dyn Send + Sync>;

/// The fixed properties of a provider.
#[derive(Debug, Clone)]
pub struct Description {
    name: String,
    class: SandboxClass,
    /// The directory of all sandboxes; `None` if they exist only in memory.
    pub root: Option<PathBuf>,
}

impl Description {
    /// The provider's name, unique on a node.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The sandbox class that the provider runs.
    #[must_use]
    pub fn class(&self) -> SandboxClass {
        self.class
    }

    /// The directory with a sandbox's log segments, its termination message and its monitor's socket.
    #[must_use]
    pub fn dir(&self, id: &SandboxId) -> Option<PathBuf> {
        Some(self.root.as_ref()?.join(id.relative_dir()))
    }

    /// Fills in a report's name and class. Only the provider that is named after its class gets the
    /// pods that name no RuntimeClass.
    pub fn report(&self, base: v1::Provider) -> v1::Provider {
        let name = self.name.clone();
        let class = vec![self.class.to_string()];
        if name == self.class.as_str() {
            v1::Provider { name, classes: class, handler_classes: Vec::new(), ..base }
        } else {
            v1::Provider { name, classes: Vec::new(), handler_classes: class, ..base }
        }
    }
}

/// One provider's sandboxes as they are recorded on the node. No method contacts a monitor or a
/// back end, and none affects a process.
pub trait SandboxStore: Send + Sync + 'static {
    /// The provider's name and class, and where its sandboxes are.
    fn description(&self) -> &Description;

    /// Reads a sandbox's record.
    fn inspect(&self, id: &SandboxId) -> Result<Record, Error>;

    /// The provider's sandboxes, or those of one pod, running or not, ordered by id.
    fn list(&self, pod: Option<&Uid>) -> Result<Vec<SandboxId>, Error>;

    /// Marks a sandbox's files to be taken over by the next sandbox of its container. If it has
    /// exited, also syncs them to disk.
    fn keep<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>>;

    /// The disk usage of a running sandbox's files, excluding its log. `None` if it is not running,
    /// or its files cannot be measured separately. Blocks while it counts them.
    fn disk_usage(&self, id: &SandboxId) -> Option<u64>;
}

/// The life cycle of one provider's sandboxes. Every call is idempotent. A new provider implements [`Provider`], not this.
pub trait Runtime: SandboxStore {
    /// Runs a trial sandbox, and reports the provider's health and capabilities.
    fn probe(&self) -> BoxFuture<'_, v1::Provider>;

    /// See [`Provider::is_trial_due`].
    fn is_trial_due(&self) -> bool {
        false
    }

    /// Prepares a sandbox for its start.
    fn prepare<'a>(
        &'a self,
        spec: &'a Spec,
        resources: &'a Resources,
    ) -> BoxFuture<'a, Result<(), Error>>;

    /// Starts a prepared sandbox with the environment values that its spec lists. Resolves when its
    /// command is running.
    fn start<'a>(
        &'a self,
        id: &'a SandboxId,
        values: &'a Values,
    ) -> BoxFuture<'a, Result<Running, Error>>;

    /// Resolves when the sandbox has exited and none of its processes is left.
    fn wait<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Exit, Error>>;

    /// Sends the stop signal, and kills the sandbox after `grace`. Resolves when it is proven to
    /// have stopped.
    fn stop<'a>(&'a self, id: &'a SandboxId, grace: Duration) -> BoxFuture<'a, Result<(), Error>>;

    /// Suspends or resumes a sandbox; its status stays Running. The caller must resume it after a
    /// failed suspension. [`Runtime::stop`] resumes it automatically.
    fn set_suspended<'a>(
        &'a self,
        id: &'a SandboxId,
        is_suspended: bool,
    ) -> BoxFuture<'a, Result<(), Error>>;

    /// Saves a sandbox for a snapshot, and leaves it running.
    fn capture<'a>(
        &'a self,
        id: &'a SandboxId,
        capture_target: &'a mut Capture,
    ) -> BoxFuture<'a, Result<(), Error>>;

    /// Like [`Runtime::capture`], with the memory of the sandbox's processes.
    fn capture_with_memory<'a>(
        &'a self,
        _id: &'a SandboxId,
        _capture_target: &'a mut Capture,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(ready(Err(Error::hibernation_unsupported(self.description().name()))))
    }

    /// Writes the pod's checkpoint, which its next sandbox restores, and ends the sandbox. After a
    /// failure, the sandbox is as it was. [`SandboxStore::keep`] makes the checkpoint durable.
    fn hibernate<'a>(&'a self, _id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(ready(Err(Error::hibernation_unsupported(self.description().name()))))
    }

    /// Like [`Self::hibernate`], for several sandboxes of a pod: either all are saved, or none.
    fn hibernate_pod<'a>(&'a self, _ids: &'a [SandboxId]) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(ready(Err(Error::hibernation_unsupported(self.description().name()))))
    }

    /// Starts the prepared sandboxes that continue those of [`Self::hibernate_pod`], and returns a
    /// result for each. If the pod's checkpoint is still usable afterwards, no process has run.
    fn restore_pod<'a>(
        &'a self,
        sandboxes: &'a [(SandboxId, Values)],
    ) -> BoxFuture<'a, Vec<Result<Running, Error>>> {
        let unsupported = Error::hibernation_unsupported(self.description().name());
        Box::pin(ready(vec![Err(unsupported); sandboxes.len()]))
    }

    /// Changes the CPU and memory of a running sandbox. After a failure, it has its previous size.
    fn resize<'a>(&'a self, _id: &'a SandboxId, _size: Size) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(ready(Err(Error::sandbox(Reason::InvalidSpec, "the provider cannot resize"))))
    }

    /// Briefly freezes a running sandbox, if the node can.
    fn pause<'a>(&'a self, _id: &'a SandboxId) -> BoxFuture<'a, Result<Paused, Error>> {
        Box::pin(ready(Ok(Box::new(()) as Paused)))
    }

    /// Returns the directories, by name, from which another node can continue the sandbox. Blocks.
    fn export(&self, _id: &SandboxId) -> Result<Vec<(String, PathBuf)>, Error> {
        Err(Error::hibernation_unsupported(self.description().name()))
    }

    /// Returns the host PIDs of the processes in the sandbox's cgroup, such as a VM's QEMU. Blocks.
    fn processes(&self, _id: &SandboxId) -> Vec<u32> {
        Vec::new()
    }

    /// Returns the host PIDs of the processes that CRIU would save for the sandbox. Blocks.
    fn checkpoint_processes(&self, _id: &SandboxId) -> Vec<u32> {
        Vec::new()
    }

    /// Estimates the memory that a checkpoint of the sandbox would save.
    fn checkpoint_bytes(&self, _id: &SandboxId) -> u64 {
        0
    }

    /// Moves the directories that were exported for a container from `from` into a sandbox that never
    /// runs. The container's next sandbox takes them over. [`SandboxId::CREATED`] gets those of the
    /// default container and the checkpoint, and must be imported last.
    fn import<'a>(&'a self, _spec: &'a Spec, _from: &'a Path) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(ready(Err(Error::hibernation_unsupported(self.description().name()))))
    }

    /// Removes a sandbox's files. Fails while it is running.
    fn remove<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>>;

    /// Queries a sandbox's state from its monitor.
    fn status<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Status, Error>>;

    /// Returns the interface to the inside of a sandbox: exec, attach, ports, files and usage.
    fn guest(&self, id: &SandboxId) -> Arc<dyn Guest>;
}

/// Estimates the size of the sandboxes' checkpoint: their memory, and their deleted open files.
pub async fn checkpoint_size(runtime: &dyn Runtime, ids: &[SandboxId]) -> u64 {
    let memory: u64 = ids.iter().map(|id| runtime.checkpoint_bytes(id)).sum();
    let processes: Vec<u32> = ids.iter().flat_map(|id| runtime.checkpoint_processes(id)).collect();
    let disk = runtime.description().root.clone().unwrap_or_default();
    let measure = move || boss_node_host::disk::unlinked::bytes(processes, &disk);
    memory + boss_base::tasks::spawn_blocking(measure).await.unwrap_or(0)
}
