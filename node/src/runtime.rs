//! What runs sandboxes: one trait, one provider per file. Knows no pod and no registry.

pub mod absent;
pub mod container;
pub mod fake;
mod fetch;
pub mod guest;
pub mod monitored;
pub mod process;
mod reached;

use std::{io, net::IpAddr, path::PathBuf, sync::Arc, time::Duration};

use boss_proto::{
    ids::Uid,
    intent::{Reason, SandboxClass},
    v1,
};
use boss_sandbox::{
    SandboxId, Spec, Values,
    control::Connection,
    files::{Exit, Running},
};
use futures_util::future::BoxFuture;

pub use self::{fetch::Fetch, reached::Reached};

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
    /// Something that the sandbox needs is not to be had now: it waits, and is prepared again.
    #[error("{}", .0.message)]
    NotYet(Lack),
    /// The provider can do nothing any more until the agent is restarted.
    #[error("{0}")]
    Broken(String),
}

/// What a sandbox waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lack {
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

/// A provider. Every call may be repeated: what is done already is done.
pub trait Runtime: Send + Sync + 'static {
    /// Its name, unique on a node.
    fn name(&self) -> &'static str;

    /// The class it runs.
    fn class(&self) -> SandboxClass;

    /// Finds out, by trying, what it can do here.
    fn probe(&self) -> BoxFuture<'_, v1::Provider>;

    /// Makes everything ready for a start.
    fn prepare<'a>(&'a self, spec: &'a Spec) -> BoxFuture<'a, Result<(), Error>>;

    /// What is being fetched for a sandbox that is prepared, or was.
    fn fetch(&self, _id: &SandboxId) -> Option<Fetch> {
        None
    }

    /// The digest of the image that it has, if it has one.
    fn image_id(&self, _id: &SandboxId) -> Option<String> {
        None
    }

    /// When it had what it needs.
    fn reached(&self, _id: &SandboxId) -> Reached {
        Reached::default()
    }

    /// Starts what was prepared, with the values that its spec says are given; answers when the program runs.
    fn start<'a>(
        &'a self,
        id: &'a SandboxId,
        values: &'a Values,
    ) -> BoxFuture<'a, Result<Running, Error>>;

    /// Answers when it is over and nothing of it is left.
    fn wait<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Exit, Error>>;

    /// Asks it to end, kills it after `grace`; answers when it is proven that nothing of it is left.
    fn stop<'a>(&'a self, id: &'a SandboxId, grace: Duration) -> BoxFuture<'a, Result<(), Error>>;

    /// The sandbox is stopped and will run again: the next one of its pod goes on with its files. Once it is over, they also
    /// survive a power cut.
    fn keep<'a>(&'a self, _id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// Whether the next sandbox of the pod goes on with the files of this one.
    fn is_kept(&self, _id: &SandboxId) -> bool {
        false
    }

    /// Removes what is left on disk. Refused while it runs.
    fn remove<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>>;

    /// Nothing of the pod is run here any more, though what it has said is kept: it lets go what it had of the machine.
    fn settle(&self, _pod: &Uid) {}

    /// The address of a pod that has a network of its own.
    fn address(&self, _pod: &Uid) -> Option<IpAddr> {
        None
    }

    /// How it stands.
    fn status<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Status, Error>>;

    /// Speaks with whoever holds a sandbox that runs: to hear that its log grew. See
    /// [`boss_sandbox::control::means_no_monitor`] for the errors.
    fn connect<'a>(&'a self, _id: &'a SandboxId) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async { Err(io::ErrorKind::NotFound.into()) })
    }

    /// The inside of a sandbox, whether that exists or not. Does no I/O.
    fn guest(&self, id: &SandboxId) -> Arc<dyn guest::Guest>;

    /// How it ended, if it has, as it was written down: asks nobody.
    fn exit(&self, _id: &SandboxId) -> Option<Exit> {
        None
    }

    /// Why its program ended, in its own words, if it has left any in the file that it was given for that.
    fn termination_message(&self, _id: &SandboxId) -> Option<String> {
        None
    }

    /// Everything it has, running or not, in order of ids.
    fn list(&self) -> BoxFuture<'_, Result<Vec<SandboxId>, Error>>;

    /// Those of one pod, in order.
    fn executions<'a>(&'a self, pod: &'a Uid) -> BoxFuture<'a, Result<Vec<SandboxId>, Error>> {
        Box::pin(async move {
            let mut ids = self.list().await?;
            ids.retain(|id| id.uid == pod.as_str());
            Ok(ids)
        })
    }

    /// The folder with the sandbox's log segments, if the provider keeps any.
    fn log_dir(&self, id: &SandboxId) -> Option<PathBuf>;

    /// Bytes that the files of a running sandbox take on the disk, its log apart, which has bounds of its own. `None` when it
    /// does not run, or nobody can tell. Takes as long as there are files: for a thread that may wait.
    fn disk_usage(&self, _id: &SandboxId) -> Option<u64> {
        None
    }

    /// The directory with what an ended sandbox has written, unless the next one of its pod goes on with that.
    fn ended_layer(&self, _id: &SandboxId) -> Option<PathBuf> {
        None
    }

    /// What a sandbox was made from; `None` when there is none of that id.
    fn spec<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Option<Spec>, Error>>;
}
