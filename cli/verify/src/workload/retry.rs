//! Classifies the errors of writes, and retries a request across servers until it gets a definite
//! response.

use std::time::Duration;

use boss_client::Error;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

use crate::{
    api::{Api, error_info},
    checkers::generate::Random,
    history::{DISK_FULL_PREFIX, Invocation, Reply},
};

/// The timeout of one attempt, after which its outcome is unknown. An election takes less.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The total time for all attempts of a request.
const RETRY_TIMEOUT: Duration = Duration::from_secs(12);
/// The delay between attempts, which avoids hammering a cluster that rejects immediately.
pub(super) const BACKOFF: Duration = Duration::from_millis(20);

/// The reason why a request was not applied, or may not have been.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestFailure {
    /// The object does not exist.
    Absent,
    /// The object already exists.
    Exists {
        /// The object's current revision.
        current: u64,
    },
    /// The object is at another revision.
    Conflict {
        /// The object's current revision.
        current: u64,
    },
    /// The request definitely had no effect, for a transient reason.
    NoEffect(String),
    /// The request was rejected, and neither an election nor the object's state explains it.
    Refused(String),
    /// The request may have taken effect, or may do so later.
    Unknown(String),
}

impl RequestFailure {
    /// Ends the invocation, with `reply` if the object's state explains the failure. Returns whether
    /// it does, or `None` if the request may have taken effect.
    pub(super) fn record(self, invocation: Invocation<'_>, reply: Reply) -> Option<bool> {
        match self {
            Self::NoEffect(reason) => invocation.fail(reason),
            Self::Refused(reason) => invocation.refused(reason),
            Self::Unknown(reason) => {
                invocation.info(reason);
                return None;
            }
            Self::Absent | Self::Exists { .. } | Self::Conflict { .. } => {
                invocation.reply(reply);
                return Some(true);
            }
        }
        Some(false)
    }
}

/// Classifies the error of a write.
#[must_use]
pub fn classify(status: &Status) -> RequestFailure {
    if is_clock_rejection(status) {
        return RequestFailure::NoEffect(status.message().to_owned());
    }
    let current = error_info(status).current_revision;
    match Error::from_status(status) {
        Error::NotFound(_) => RequestFailure::Absent,
        Error::AlreadyExists(_) => RequestFailure::Exists { current },
        Error::Conflict { current, .. } => RequestFailure::Conflict { current: current.0 },
        Error::Overloaded(detail) if detail.reason == "DISK_FULL" => {
            RequestFailure::NoEffect(format!("{DISK_FULL_PREFIX}{detail}"))
        }
        error @ (Error::Unavailable(_) | Error::Overloaded(_)) => {
            RequestFailure::NoEffect(error.to_string())
        }
        Error::Precondition(detail) if detail.reason == "UNSETTLED" => {
            RequestFailure::NoEffect(detail.to_string())
        }
        error @ (Error::Timeout(_) | Error::Internal(_)) => {
            RequestFailure::Unknown(error.to_string())
        }
        // The request ID is too old for deduplication. This attempt had no effect, but an earlier
        // one may have.
        error @ Error::RequestExpired { .. } => RequestFailure::NoEffect(error.to_string()),
        error => RequestFailure::Refused(error.to_string()),
    }
}

/// Returns whether a token was rejected as expired or not yet valid, which a skewed clock can
/// cause.
#[must_use]
pub fn is_clock_rejection(status: &Status) -> bool {
    matches!(&*error_info(status).reason, "CREDENTIALS_EXPIRED" | "CREDENTIALS_NOT_YET_VALID")
}

/// Sends a request to each server in turn until one responds. Its request ID makes the retries
/// idempotent.
pub async fn with_retries<T>(
    random: &mut Random,
    servers: &[Api],
    send: impl AsyncFn(&Api) -> Result<T, Status>,
) -> Result<T, RequestFailure> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut server = random.below(servers.len());
    let mut unknown_reason = None;
    let mut last_reason = String::from("no response");
    while Instant::now() < deadline {
        let attempt_deadline = (Instant::now() + REQUEST_TIMEOUT).min(deadline);
        match timeout_at(attempt_deadline, send(&servers[server])).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(status)) => match classify(&status) {
                RequestFailure::NoEffect(reason) => last_reason = reason,
                RequestFailure::Unknown(reason) => unknown_reason = Some(reason),
                // An earlier attempt may have succeeded before this rejection.
                RequestFailure::Refused(reason) if unknown_reason.is_some() => {
                    return Err(RequestFailure::Unknown(reason));
                }
                failure => return Err(failure),
            },
            Err(_) => unknown_reason = Some("no response".to_owned()),
        }
        server = (server + 1) % servers.len();
        sleep(BACKOFF).await;
    }
    Err(unknown_reason.map_or(RequestFailure::NoEffect(last_reason), RequestFailure::Unknown))
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests construct server errors")]
pub(super) mod tests {
    use prost::Message;
    use tonic::{Code, metadata::MetadataValue};

    use super::*;

    pub(in crate::workload) fn unauthenticated(reason: &str) -> Status {
        let info = boss_proto::v1::ErrorInfo { reason: reason.to_owned(), ..Default::default() };
        let mut status = Status::new(Code::Unauthenticated, "any wording");
        let info = MetadataValue::from_bytes(&info.encode_to_vec());
        status.metadata_mut().insert_bin("boss-error-bin", info);
        status
    }

    /// A server that starts with its clock behind has verified no token yet, so it considers every
    /// token not yet valid.
    #[test]
    fn a_rejection_due_to_clock_skew_is_transient() {
        for reason in ["CREDENTIALS_NOT_YET_VALID", "CREDENTIALS_EXPIRED"] {
            let status = unauthenticated(reason);
            assert!(matches!(classify(&status), RequestFailure::NoEffect(_)), "{status}");
        }
        let bad_signature = unauthenticated("UNAUTHENTICATED");
        assert!(matches!(classify(&bad_signature), RequestFailure::Refused(_)));
    }
}
