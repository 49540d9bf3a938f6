//! Runs sandboxes. The engine drives a [`Runtime`] for each provider. [`monitored`] implements that life cycle once for all of
//! them; a [`Provider`] adds what differs, and [`registry`] lists the providers. Knows no pod.

pub mod absent;
mod container;
pub mod external;
pub mod fake;
pub mod guest;
pub mod monitored;
mod process;
mod provider;
pub mod registry;
pub mod remote;
mod suspend;
pub mod vm;
mod wasm;

use std::{path::PathBuf, sync::Arc, time::Duration};

use boss_proto::{
    ids::Uid,
    intent::{Reason, SandboxClass},
    v1,
};
use boss_sandbox::{
    SandboxId, Spec, Values,
    files::{Exit, ImageRef, Running},
};
use futures_util::future::BoxFuture;

use self::guest::Guest;
pub use self::provider::{EtcFile, Provider, Resources};
pub use self::suspend::{Frozen, Suspend, Suspension};
use crate::artifacts::{self, Capture};

/// Why a provider did not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It cannot be done for this sandbox; the reason is the pod's.
    #[error("{message}")]
    Sandbox {
        /// A stable word.
        reason: Reason,
        /// The provider's own words.
        message: String,
    },
    /// Something that the sandbox needs is not available yet: it waits, and is prepared again.
    #[error("{}", .0.message)]
    NotYet(WaitReason),
    /// The provider can do nothing any more until the agent is restarted.
    #[error("{0}")]
    Broken(String),
}

/// What a sandbox waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitReason {
    /// A stable word.
    pub reason: Reason,
    /// What the container shows, in the words that users of Kubernetes know.
    pub waiting: &'static str,
    /// What exactly, and what would help.
    pub message: String,
}

impl Error {
    /// A failure of one sandbox.
    pub fn sandbox(reason: Reason, message: impl Into<String>) -> Self {
        Self::Sandbox { reason, message: message.into() }
    }

    fn no_snapshots(provider: &str) -> Self {
        let message = format!(
            "provider {provider} takes no snapshots: use `bossctl cp`, or another sandbox class"
        );
        Self::sandbox(Reason::InvalidSpec, message)
    }
}

impl From<artifacts::Error> for Error {
    fn from(error: artifacts::Error) -> Self {
        Self::sandbox(Reason::CreateFailed, error.to_string())
    }
}

/// How a sandbox stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// There is none of that id.
    Absent,
    /// Prepared, not started.
    Prepared,
    /// It runs.
    Running(Running),
    /// It is over, and nothing of it runs any more.
    Ended(Exit),
}

/// What is recorded on the node about a sandbox.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Record {
    /// What it was prepared from; none if it does not exist, or if a power cut has damaged the file.
    pub spec: Option<Spec>,
    /// Its image, if it has one.
    pub image: Option<ImageRef>,
    /// How it ended, if it has.
    pub exit: Option<Exit>,
    /// Whether the next sandbox of its container takes over its files.
    pub is_kept: bool,
    /// The directory with all that it has written, if it has one.
    pub writable_layer: Option<PathBuf>,
}

impl Record {
    /// The writable layer, if the sandbox has ended and no other takes the layer over.
    #[must_use]
    pub fn ended_layer(self) -> Option<PathBuf> {
        self.writable_layer.filter(|_| self.exit.is_some() && !self.is_kept)
    }
}

/// The `classes` and `handler_classes` of a provider's report. Only the provider that is named after its class gets the pods
/// that name no RuntimeClass.
pub(crate) fn reported_classes(runtime: &dyn Runtime) -> (Vec<String>, Vec<String>) {
    let class = vec![runtime.class().to_string()];
    if runtime.name() == runtime.class().as_str() {
        (class, Vec::new())
    } else {
        (Vec::new(), class)
    }
}

/// The life cycle of one provider's sandboxes. Every call is idempotent. A new provider implements [`Provider`], not this.
pub trait Runtime: Send + Sync + 'static {
    /// The provider's name, unique on a node.
    fn name(&self) -> &str;

    /// The class that it runs.
    fn class(&self) -> SandboxClass;

    /// Runs a trial sandbox, and reports the provider's health and capabilities.
    fn probe(&self) -> BoxFuture<'_, v1::Provider>;

    /// Makes everything ready for a start.
    fn prepare<'a>(
        &'a self,
        spec: &'a Spec,
        resources: &'a Resources,
    ) -> BoxFuture<'a, Result<(), Error>>;

    /// Starts what was prepared, with the values that its spec says are given. Resolves when the program runs.
    fn start<'a>(
        &'a self,
        id: &'a SandboxId,
        values: &'a Values,
    ) -> BoxFuture<'a, Result<Running, Error>>;

    /// Resolves when it has ended and none of its processes is left.
    fn wait<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Exit, Error>>;

    /// Sends the stop signal, and kills it after `grace`. Resolves when its absence is proven.
    fn stop<'a>(&'a self, id: &'a SandboxId, grace: Duration) -> BoxFuture<'a, Result<(), Error>>;

    /// Suspends it; its status stays Running. After an error it is to be resumed.
    fn suspend<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>>;

    /// Resumes it, if it is suspended. [`Runtime::stop`] does that by itself.
    fn resume<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>>;

    /// Whether a suspension was begun, by any agent, and it was not resumed since.
    fn is_suspended(&self, id: &SandboxId) -> bool;

    /// Freezes its processes for a moment, as for a consistent copy of its files.
    fn freeze<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Frozen, Error>>;

    /// Saves it for a snapshot, and leaves it running.
    fn capture<'a>(
        &'a self,
        _id: &'a SandboxId,
        _into: &'a mut Capture,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(std::future::ready(Err(Error::no_snapshots(self.name()))))
    }

    /// Marks its files to be taken over by the next sandbox of its container. If it has ended, also syncs them to disk.
    fn keep<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>>;

    /// Removes what is left on disk. Refused while it runs.
    fn remove<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>>;

    /// Asks its monitor for its state.
    fn status<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Status, Error>>;

    /// Reads its record, without asking its monitor.
    fn inspect(&self, id: &SandboxId) -> Result<Record, Error>;

    /// The provider's sandboxes, or those of one pod, running or not, ordered by id.
    fn list(&self, pod: Option<&Uid>) -> Result<Vec<SandboxId>, Error>;

    /// The way into it: exec, attach, ports, files and usage.
    fn guest(&self, id: &SandboxId) -> Arc<dyn Guest>;

    /// The directory with its log segments, its termination message and its monitor's socket.
    fn log_dir(&self, id: &SandboxId) -> Option<PathBuf>;

    /// Bytes that the files of a running sandbox take on disk, without its log. `None` when it does not run, or when they cannot
    /// be told from other files. Blocks for as long as it takes to count them.
    fn disk_usage(&self, id: &SandboxId) -> Option<u64>;
}
