//! The messages from the engine's tasks to the engine.

use boss_node_host::volumes::SizeLimitExceeded;
use boss_node_runtime as runtime;
use boss_node_services::probes;
use boss_proto::ids::Uid;
use boss_sandbox::{
    Values,
    files::{Exit, Running},
};

/// A message from a task about one pod.
#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) uid: Uid,
    /// The execution that the message is about. Messages about an earlier execution of the
    /// container are stale.
    pub(crate) attempt: u32,
    pub(crate) progress: Progress,
}

/// The content of a message.
#[derive(Debug)]
pub(crate) enum Progress {
    /// Preparation is slow, for the given reason.
    Preparing(String),
    /// An image or artifact was pulled.
    Pulled(String),
    /// The sandbox is ready to start, with these environment values.
    Prepared(Values),
    /// A dependency of the sandbox is missing.
    DependencyMissing(runtime::WaitReason),
    /// It is time to check again whether a provider can run the sandbox.
    ProviderRetryDue,
    Started(Running),
    /// Preparing or starting failed.
    NotStarted(runtime::Error),
    /// The sandbox has exited, with this termination message.
    Exited(Exit, String),
    /// A probe result.
    Health(probes::ProbeEvent),
    /// The preStop hook failed; the container is stopped anyway.
    HookFailed(String),
    /// The sandbox exceeds its disk limit.
    DiskLimitExceeded {
        bytes: u64,
        bytes_max: u64,
    },
    /// A volume of the pod exceeds its size limit.
    VolumeFull(SizeLimitExceeded),
    /// The pod is being suspended, or was resumed.
    Suspension(super::suspension::SuspensionEvent),
    /// The pod's checkpoint was written or fetched, or that has failed.
    Hibernation(super::hibernation::HibernationEvent),
    /// A resize has finished, or should be retried.
    Resize(super::resize::ResizeEvent),
    /// The latest state reported by the shim of a remote sandbox.
    Remote(Option<runtime::remote::StatusOverride>),
    /// The pod's active deadline has passed.
    DeadlineExceeded,
    BackoffElapsed,
    /// It is time for the first status of a pod that was created as stopped.
    ReportDue,
    /// A second read confirmed that the pod is deleted.
    DeletionConfirmed,
    /// The retention period of a pod that a restored cluster does not know has ended.
    OrphanExpired,
    Absent,
    Removed,
    /// Stopping, removing or releasing failed, and the backoff has elapsed.
    RetryDue,
}
