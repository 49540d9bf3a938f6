//! Errors of reads and watches.

use boss_proto::{ids::Revision, key::Key, limits::WATCHES_MAX};
use boss_raft::{ReadError, WatchError};
use boss_raft_state::HistoricalReadError;

use super::Refusal;
use crate::auth;

/// The reason why a read or watch failed.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Error {
    /// The credential expired or was revoked while the stream was open.
    #[error(transparent)]
    Unauthenticated(#[from] auth::Error),
    /// The caller lacks permission, or a field of the request is invalid.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The object does not exist.
    #[error("{key} does not exist")]
    NotFound {
        /// The requested object.
        key: Key,
    },
    /// No leader could confirm that this server is up to date.
    #[error("no leader could confirm that the response is up to date")]
    NoLeader,
    /// This server did not catch up in time.
    #[error("this server has only reached revision {applied}")]
    Behind {
        /// The last revision that this server has applied.
        applied: Revision,
    },
    /// This server's state has diverged from the majority's. It fetches their state and restarts.
    #[error(
        "this server's state differs from the other servers'; it will fetch their state and restart"
    )]
    Diverged,
    /// The server is stopping.
    #[error("the server is shutting down")]
    ShuttingDown,
    /// The requested revision has been compacted.
    #[error("the requested revision has been compacted; the registry is at revision {current}")]
    Expired {
        /// The current revision, from which the caller can resume.
        current: Revision,
    },
    /// This server has reached its limit of watches.
    #[error("this server has reached its limit of {WATCHES_MAX} open watches")]
    TooManyWatches,
    /// The watch was evicted to make room for another caller's.
    #[error(
        "the watch was evicted to make room for other callers: its caller has the most watches on this server"
    )]
    WatchEvicted,
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoLeader => Self::NoLeader,
            ReadError::Behind { applied } => Self::Behind { applied },
            ReadError::Diverged => Self::Diverged,
            ReadError::ShuttingDown => Self::ShuttingDown,
        }
    }
}

impl From<HistoricalReadError> for Error {
    fn from(error: HistoricalReadError) -> Self {
        match error {
            HistoricalReadError::Expired { current } => Self::Expired { current },
            HistoricalReadError::Ahead { current } => Self::Behind { applied: current },
        }
    }
}

impl From<WatchError> for Error {
    fn from(error: WatchError) -> Self {
        match error {
            WatchError::Expired { current } => Self::Expired { current },
            WatchError::Closed => Self::ShuttingDown,
        }
    }
}
