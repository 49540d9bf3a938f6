//! Errors of writes.

use boss_proto::{key::Key, peer::v1::Refusal};
use boss_raft::ProposeError;
use boss_raft_state::Rejection;

use tonic::Code;

use crate::{auth, flow_control};

/// The reason why a write failed, or why its outcome is unknown.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Error {
    /// The leader rejected the credential of a forwarded write.
    #[error(transparent)]
    Unauthenticated(#[from] auth::Error),
    /// Admission rejected the write; nothing was proposed.
    #[error(transparent)]
    Refused(#[from] super::Refusal),
    /// The state machine rejected the write; nothing changed.
    #[error("{}{rejection}", .key.as_ref().map(|key| format!("{key}: ")).unwrap_or_default())]
    Rejected {
        /// The object that the write concerned.
        key: Option<Key>,
        /// The reason for the rejection.
        rejection: Box<Rejection>,
    },
    /// The leader rejected a forwarded write. Its error is passed on to the caller.
    #[error("{}", .0.message)]
    Forwarded(Box<Refusal>),
    /// No leader was available before the write timed out; nothing was proposed.
    #[error("the cluster currently has no leader")]
    NoLeader,
    /// This server is not the leader; nothing was proposed. Returned for leader-only work and
    /// forwarded writes.
    #[error("this server is not the leader")]
    NotLeader,
    /// Too many proposals are pending; nothing was proposed.
    #[error("too many writes are waiting to be committed")]
    Busy,
    /// The flow control queue is full; nothing was proposed.
    #[error(transparent)]
    Full(#[from] flow_control::QueueFull),
    /// Too many disks are full for a majority to store the write; nothing was proposed.
    #[error("{0}")]
    DiskFull(String),
    /// The write exceeds the size limit of a log entry; nothing was proposed.
    #[error("{0}")]
    TooLarge(String),
    /// The objects that admission depended on kept changing; nothing was written.
    #[error("the objects that the write depends on keep changing")]
    KeepsChanging,
    /// The write may have happened or may still happen.
    #[error("it is not known whether the write happened")]
    Unknown {
        /// Whether the write has a request id, which makes a retry idempotent.
        retryable: bool,
    },
    /// A message from another server is malformed.
    #[error("{0}")]
    BadMessage(String),
}

impl Error {
    /// Wraps the leader's rejection for the caller.
    ///
    /// This server has just accepted the same credential. If only the leader's clock rejects it,
    /// the error becomes `Unavailable` so that the caller retries. Otherwise every server would
    /// repeat the leader's error, and the caller would conclude that its credential is invalid.
    pub fn forwarded(mut refusal: Refusal) -> Self {
        // Only clock-dependent authentication errors are retryable.
        if refusal.code == i32::from(Code::Unauthenticated)
            && let Some(info) = refusal.info.as_mut().filter(|info| info.retryable)
        {
            refusal.code = Code::Unavailable.into();
            refusal.message = format!("by the leader's clock {}", refusal.message);
            "compare the clocks of the servers: bossctl cluster status".clone_into(&mut info.hint);
        }
        Self::Forwarded(Box::new(refusal))
    }

    /// Whether this error also proves that no earlier attempt of the same request took effect,
    /// because the registry checked for a duplicate before returning it. Permissions, limits and
    /// disk space are checked before that.
    pub fn rules_out_earlier_attempts(&self) -> bool {
        match self {
            Self::Rejected { rejection, .. } => !matches!(
                **rejection,
                Rejection::Forbidden { .. }
                    | Rejection::InvalidCredential(_)
                    | Rejection::StaleLeader { .. }
            ),
            Self::Forwarded(refusal) => matches!(
                Code::from_i32(refusal.code),
                Code::NotFound | Code::AlreadyExists | Code::Aborted | Code::FailedPrecondition
            ),
            _ => false,
        }
    }

    /// Whether the write is waiting for a webhook, so that a retry resumes it.
    pub fn is_webhook_pending(&self) -> bool {
        match self {
            Self::Refused(super::Refusal::WebhookPending { .. }) => true,
            Self::Forwarded(refusal) => {
                refusal.info.as_ref().is_some_and(|info| info.reason == "WEBHOOK_PENDING")
            }
            _ => false,
        }
    }

    /// Converts the error of a proposal. After a timeout, only a repeatable write may be retried.
    pub fn from_propose(error: ProposeError, is_repeatable: bool) -> Self {
        match error {
            ProposeError::Timeout | ProposeError::ShuttingDown => {
                Self::Unknown { retryable: is_repeatable }
            }
            other => other.into(),
        }
    }
}

impl From<ProposeError> for Error {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } => Self::NotLeader,
            ProposeError::Busy => Self::Busy,
            ProposeError::DiskFull { .. } => Self::DiskFull(error.to_string()),
            ProposeError::TooLarge(problem) => Self::TooLarge(problem),
            ProposeError::Timeout | ProposeError::ShuttingDown => {
                Self::Unknown { retryable: false }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_after_the_duplicate_check_rule_out_earlier_attempts() {
        let rejected = |rejection| Error::Rejected { key: None, rejection: Box::new(rejection) };
        let forwarded = |code: Code| {
            Error::Forwarded(Box::new(Refusal { code: code as i32, ..Refusal::default() }))
        };
        for error in [
            rejected(Rejection::NotFound),
            forwarded(Code::Aborted),
            forwarded(Code::AlreadyExists),
        ] {
            assert!(error.rules_out_earlier_attempts(), "{error:?}");
        }
        let forbidden = rejected(Rejection::Forbidden { reason: String::new() });
        let full = Error::DiskFull(String::new());
        for error in [
            forbidden,
            full,
            Error::Busy,
            forwarded(Code::ResourceExhausted),
            forwarded(Code::PermissionDenied),
        ] {
            assert!(!error.rules_out_earlier_attempts(), "{error:?}");
        }
    }
}
