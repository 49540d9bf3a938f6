//! The errors with which the server rejects a request. `status` converts them to gRPC statuses.

pub mod read;
mod refusal;
pub mod status;
pub mod write;

use boss_proto::{ids::Incarnation, intent::PodPhase, key::Key};

pub use self::refusal::{Invalid, Refusal};
use crate::{auth, flow_control};

/// The reason why a request is rejected.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Error {
    /// The caller could not be authenticated.
    #[error(transparent)]
    Unauthenticated(#[from] auth::Error),
    /// Authorization or admission rejected the request.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A write failed, or its outcome is unknown.
    #[error(transparent)]
    Write(#[from] write::Error),
    /// A read failed.
    #[error(transparent)]
    Read(#[from] read::Error),
    /// The operation is forbidden regardless of the caller's roles.
    #[error("{0}")]
    Forbidden(String),
    /// The named resource does not exist.
    #[error("{0}")]
    NotFound(String),
    /// A precondition is not met.
    #[error("{0}")]
    Precondition(String),
    /// The operation was superseded by a newer one.
    #[error("{0}")]
    Aborted(String),
    /// A temporary failure. A retry, possibly on another server, may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The caller has seen a newer incarnation: the cluster was restored, and this server belongs
    /// to the old one.
    #[error(
        "this server belongs to incarnation {own} of the cluster, which was restored and replaced by {newest}"
    )]
    Replaced {
        /// This server's incarnation.
        own: Incarnation,
        /// The incarnation that the caller has seen.
        newest: Incarnation,
    },
    /// The pod's node cannot perform the operation, or not yet. Contains the node's message.
    #[error("{0}")]
    NodeRefused(String),
    /// A node or guest rejected a request about commands or files.
    #[error("{message}")]
    InSandbox {
        /// The gRPC status code.
        code: tonic::Code,
        /// One of the reasons in [`boss_proto::commands`].
        reason: &'static str,
        /// The message from the node or guest.
        message: String,
    },
    /// Nothing in the pod listens on the port.
    #[error("nothing in the pod listens on port {0}: connection refused")]
    PortClosed(u16),
    /// A limit on connections to pods is reached.
    #[error("{0}")]
    TooManyConnections(String),
    /// The pod is in a terminal phase.
    #[error("{key} is no longer running: its phase is {phase}")]
    PodEnded {
        /// The pod.
        key: Key,
        /// The pod's terminal phase.
        phase: PodPhase,
    },
    /// A limit is reached.
    #[error("{0}")]
    Exhausted(String),
    /// The flow control queue is full.
    #[error(transparent)]
    Full(#[from] flow_control::QueueFull),
    /// The request exceeds a size limit.
    #[error("{problem}")]
    TooLarge {
        /// The oversized item and its limit.
        problem: String,
        /// The suggested remedy.
        hint: String,
    },
    /// This server version does not implement the operation.
    #[error("{0}")]
    Unimplemented(String),
    /// A field of the request is invalid.
    #[error("{field}: {problem}")]
    Invalid {
        /// The path of the field.
        field: String,
        /// A description of the problem.
        problem: String,
        /// The suggested remedy. May be empty.
        hint: String,
    },
}

impl Error {
    /// Creates the error for an invalid request field.
    #[must_use]
    pub fn invalid(
        field: impl Into<String>,
        problem: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        Self::Invalid { field: field.into(), problem: problem.into(), hint: hint.into() }
    }
}

impl From<boss_raft::ReadError> for Error {
    fn from(error: boss_raft::ReadError) -> Self {
        Self::Read(error.into())
    }
}

impl From<boss_bucket::Error> for Error {
    fn from(error: boss_bucket::Error) -> Self {
        match error {
            boss_bucket::Error::Unavailable(_) | boss_bucket::Error::Slow(_) => {
                Self::Unavailable(error.to_string())
            }
            _ => Self::Precondition(error.to_string()),
        }
    }
}
