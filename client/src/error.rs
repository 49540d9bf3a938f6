//! The client's error type, organized by what the caller should do next, and the classification of
//! failed attempts for retries.

use std::{error::Error as StdError, fmt, io, time::Duration};

use boss_base::tls::{self, ConnectError};
use boss_proto::{ids::Revision, life::OLDER_INCARNATION, v1::ErrorInfo};
use prost::Message;
use tonic::{
    Code, Status,
    body::Body,
    metadata::{MetadataMap, MetadataValue},
};

use crate::incarnations::StaleIncarnation;

/// The header in which servers send their [`ErrorInfo`].
const DETAIL_HEADER: &str = "boss-error-bin";

/// The hint for a server certificate that is expired or not yet valid. The server needs a new one,
/// unless the local clock is wrong, which the user can easily check.
const CERTIFICATE_TIME_HINT: &str = "the server's certificate is not valid at this machine's time: if the local clock is correct, the server needs a new certificate (bossctl certs issue)";

/// The error reason for a write that may have taken effect.
const OUTCOME_UNKNOWN: &str = "OUTCOME_UNKNOWN";

/// The human-readable details of an error.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Detail {
    /// A description of the problem.
    pub message: String,
    /// A suggested next step. Often empty.
    pub hint: String,
    /// The server's stable, machine-readable reason. Empty if the error did not come from a server.
    pub reason: String,
}

impl fmt::Display for Detail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Detail {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), ..Self::default() }
    }
}

/// The error of a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The object has changed since it was read. Read it again and reapply the change.
    #[error("{detail}")]
    Conflict {
        /// The error details.
        detail: Detail,
        /// The object's current revision.
        current: Revision,
    },
    /// The object does not exist.
    #[error("{0}")]
    NotFound(Detail),
    /// The object already exists.
    #[error("{0}")]
    AlreadyExists(Detail),
    /// The request is invalid.
    #[error("{detail}")]
    Invalid {
        /// The error details.
        detail: Detail,
        /// The path of the invalid field, or empty.
        field: String,
    },
    /// The caller is authenticated but not authorized.
    #[error("{0}")]
    Forbidden(Detail),
    /// The credentials are invalid, expired or revoked.
    #[error("{0}")]
    Unauthenticated(Detail),
    /// A precondition failed, such as a different uid or a terminating namespace.
    #[error("{0}")]
    Precondition(Detail),
    /// The revision is older than the retained history. List again.
    #[error("{detail}")]
    Expired {
        /// The error details.
        detail: Detail,
        /// The registry's current revision.
        current: Revision,
    },
    /// The request id is too old to be deduplicated, so the outcome is unknown. Check the object
    /// before retrying.
    #[error("{detail}")]
    RequestExpired {
        /// The error details.
        detail: Detail,
        /// The registry's current revision.
        current: Revision,
    },
    /// The servers are overloaded. Retry later.
    #[error("{0}")]
    Overloaded(Detail),
    /// No server could handle the request in time, and it had no effect. Retry later.
    #[error("{0}")]
    Unavailable(Detail),
    /// No response arrived in time, so the outcome is *unknown*. Check the object before retrying.
    #[error("{0}")]
    Timeout(Detail),
    /// The peer is not a server of this cluster, or does not trust this client. Check the CA and
    /// the certificate.
    #[error("{0}")]
    Untrusted(Detail),
    /// The client's configuration is invalid.
    #[error("{0}")]
    Config(Detail),
    /// A server failed unexpectedly.
    #[error("{0}")]
    Internal(Detail),
}

impl Error {
    /// Converts a gRPC status.
    #[must_use]
    pub fn from_status(status: &Status) -> Self {
        classify(status).into_error()
    }

    pub(crate) fn from_refusal(refusal: boss_proto::v1::WriteRefusal) -> Self {
        Self::decode(
            Code::from_i32(refusal.code),
            &refusal.message,
            refusal.info.unwrap_or_default(),
        )
    }

    /// Returns the human-readable details.
    #[must_use]
    pub fn detail(&self) -> &Detail {
        match self {
            Self::NotFound(detail)
            | Self::AlreadyExists(detail)
            | Self::Forbidden(detail)
            | Self::Unauthenticated(detail)
            | Self::Precondition(detail)
            | Self::Overloaded(detail)
            | Self::Unavailable(detail)
            | Self::Timeout(detail)
            | Self::Untrusted(detail)
            | Self::Config(detail)
            | Self::Internal(detail)
            | Self::Conflict { detail, .. }
            | Self::Invalid { detail, .. }
            | Self::Expired { detail, .. }
            | Self::RequestExpired { detail, .. } => detail,
        }
    }

    /// Returns the suggested next step, if there is one.
    #[must_use]
    pub fn hint(&self) -> Option<&str> {
        Some(self.detail().hint.as_str()).filter(|hint| !hint.is_empty())
    }

    pub(crate) fn config(message: impl Into<String>) -> Self {
        Self::Config(Detail::new(message))
    }

    /// Adjusts the error of a retried write whose earlier attempt got no response. The registry
    /// deduplicates a request before it examines the object, so errors about the object are
    /// reliable. Authorization, limit and overload errors occur before deduplication, so the
    /// earlier attempt may still have taken effect. These errors are reported as an unknown
    /// outcome, so that the caller does not repeat the write.
    pub(crate) fn after_lost_attempt(self) -> Self {
        match self {
            Self::Conflict { .. }
            | Self::NotFound(_)
            | Self::AlreadyExists(_)
            | Self::Precondition(_)
            | Self::Expired { .. }
            | Self::RequestExpired { .. }
            | Self::Timeout(_) => self,
            Self::Invalid { .. }
            | Self::Forbidden(_)
            | Self::Unauthenticated(_)
            | Self::Overloaded(_)
            | Self::Unavailable(_)
            | Self::Untrusted(_)
            | Self::Config(_)
            | Self::Internal(_) => {
                let message = format!(
                    "an attempt that got no response may have taken effect; the retry was rejected: {self}"
                );
                Self::Timeout(Detail {
                    message,
                    hint: String::new(),
                    reason: OUTCOME_UNKNOWN.to_owned(),
                })
            }
        }
    }

    fn decode(code: Code, message: &str, info: ErrorInfo) -> Self {
        crate::error_info::record(&info);
        let detail = Detail { message: message.to_owned(), hint: info.hint, reason: info.reason };
        let current = Revision(info.current_revision);
        let field = info.field;
        match detail.reason.as_str() {
            "CONFLICT" => Self::Conflict { detail, current },
            "NOT_FOUND" => Self::NotFound(detail),
            "ALREADY_EXISTS" => Self::AlreadyExists(detail),
            "INVALID" | "TOO_LARGE" => Self::Invalid { detail, field },
            "FORBIDDEN" => Self::Forbidden(detail),
            "UNAUTHENTICATED" => Self::Unauthenticated(detail),
            "EXPIRED" => Self::Expired { detail, current },
            "REQUEST_EXPIRED" => Self::RequestExpired { detail, current },
            "NOT_LEADER" | "UNAVAILABLE" => Self::Unavailable(detail),
            "TIMEOUT" => Self::Timeout(detail),
            "RESOURCE_EXHAUSTED" => Self::Overloaded(detail),
            _ => Self::from_code(code, detail, field),
        }
    }

    /// Maps a gRPC code, for unknown reasons and for responses without one, such as a proxy's.
    fn from_code(code: Code, detail: Detail, field: String) -> Self {
        match code {
            Code::NotFound => Self::NotFound(detail),
            Code::AlreadyExists => Self::AlreadyExists(detail),
            Code::InvalidArgument => Self::Invalid { detail, field },
            Code::PermissionDenied => Self::Forbidden(detail),
            Code::Unauthenticated => Self::Unauthenticated(detail),
            Code::FailedPrecondition | Code::Aborted => Self::Precondition(detail),
            Code::ResourceExhausted => Self::Overloaded(detail),
            Code::Unavailable => Self::Unavailable(detail),
            Code::DeadlineExceeded | Code::Cancelled => Self::Timeout(detail),
            Code::Ok
            | Code::Unknown
            | Code::OutOfRange
            | Code::Unimplemented
            | Code::Internal
            | Code::DataLoss => Self::Internal(detail),
        }
    }
}

/// The classification of a failed attempt.
#[derive(Debug, Clone)]
pub(crate) enum AttemptError {
    /// A server responded that it did not perform the request.
    Refused {
        error: Error,
        /// Whether the same request may succeed on another server or later.
        retry: bool,
        /// The server's retry-after delay, or zero if it gave none.
        retry_after: Duration,
    },
    /// The request was never sent.
    NotReached { detail: Detail, untrusted: bool },
    /// The request may have been sent and may have taken effect.
    Lost(Detail),
}

impl AttemptError {
    pub(crate) fn detail(&self) -> &Detail {
        match self {
            Self::Refused { error, .. } => error.detail(),
            Self::NotReached { detail, .. } | Self::Lost(detail) => detail,
        }
    }

    /// Converts to the caller's error, when no further attempt follows.
    pub(crate) fn into_error(self) -> Error {
        match self {
            Self::Refused { error, .. } => error,
            Self::NotReached { detail, untrusted: true } => Error::Untrusted(detail),
            Self::NotReached { detail, untrusted: false } => Error::Unavailable(detail),
            Self::Lost(detail) => Error::Timeout(detail),
        }
    }
}

/// Classifies the status of a failed attempt.
pub(crate) fn classify(status: &Status) -> AttemptError {
    if let Some(info) = error_info(status) {
        let retry = info.retryable;
        let retry_after = Duration::from_millis(info.retry_after_ms.into());
        return match Error::decode(status.code(), status.message(), info) {
            Error::Timeout(detail) if retry => AttemptError::Lost(detail),
            error => AttemptError::Refused { error, retry, retry_after },
        };
    }
    match transport_failure(status) {
        Some(failed) => failed,
        None => classify_code(status),
    }
}

/// Classifies a status that did not come from a Boss handler, but from a library or a proxy.
fn classify_code(status: &Status) -> AttemptError {
    let detail = Detail::new(status.message());
    match status.code() {
        Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded => AttemptError::Lost(detail),
        code => {
            let retry = code == Code::ResourceExhausted;
            AttemptError::Refused {
                error: Error::from_code(code, detail, String::new()),
                retry,
                retry_after: Duration::ZERO,
            }
        }
    }
}

/// Classifies a status that was generated locally because the connection failed. Only such a status
/// has a source.
fn transport_failure(status: &Status) -> Option<AttemptError> {
    let source = status.source()?;
    if let Some(connect) = find_connect_error(source) {
        let mut detail = Detail::new(connect.to_string());
        let untrusted = match connect {
            ConnectError::WrongPeer { .. } => true,
            ConnectError::Tls { source, .. } => {
                if tls::is_validity_period_error(source) {
                    CERTIFICATE_TIME_HINT.clone_into(&mut detail.hint);
                }
                !is_aborted(source)
            }
            ConnectError::Address(_) | ConnectError::Tcp { .. } => false,
        };
        return Some(AttemptError::NotReached { detail, untrusted });
    }
    Some(AttemptError::Lost(Detail::new(describe(source))))
}

/// Whether a handshake ended without a TLS alert, as when the server is killed during it.
fn is_aborted(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, TimedOut, UnexpectedEof};
    matches!(
        error.kind(),
        BrokenPipe | ConnectionAborted | ConnectionReset | TimedOut | UnexpectedEof
    )
}

/// Builds the response that replaces one from a stale incarnation: the error that the server would
/// return if it knew about the restore.
#[expect(clippy::disallowed_methods, reason = "it substitutes for the server's response")]
pub(crate) fn stale_incarnation_response(replaced: &StaleIncarnation) -> http::Response<Body> {
    let info = ErrorInfo {
        reason: OLDER_INCARNATION.to_owned(),
        hint: "stop that server permanently".to_owned(),
        retryable: true,
        ..ErrorInfo::default()
    };
    let mut metadata = MetadataMap::new();
    metadata.insert_bin(DETAIL_HEADER, MetadataValue::from_bytes(&info.encode_to_vec()));
    Status::with_metadata(Code::Unavailable, replaced.to_string(), metadata).into_http()
}

fn error_info(status: &Status) -> Option<ErrorInfo> {
    let bytes = status.metadata().get_bin(DETAIL_HEADER)?.to_bytes().ok()?;
    ErrorInfo::decode(bytes).ok()
}

fn chain<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |error| {
        let error: &'a (dyn StdError + 'static) = *error;
        error.source()
    })
}

fn find_connect_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a ConnectError> {
    chain(error).find_map(|error| error.downcast_ref())
}

fn describe(error: &(dyn StdError + 'static)) -> String {
    let mut parts: Vec<String> = chain(error).map(ToString::to_string).collect();
    // Wrappers often only repeat what they wrap.
    parts.dedup();
    parts.join(": ")
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests act as the server")]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn status(code: Code, info: &ErrorInfo) -> Status {
        let mut metadata = MetadataMap::new();
        metadata.insert_bin(DETAIL_HEADER, MetadataValue::from_bytes(&info.encode_to_vec()));
        Status::with_metadata(code, "what happened", metadata)
    }

    fn info(reason: &str) -> ErrorInfo {
        ErrorInfo {
            reason: reason.into(),
            field: "spec.x".into(),
            hint: "do y".into(),
            current_revision: 7,
            ..ErrorInfo::default()
        }
    }

    #[test]
    fn the_servers_reason_selects_the_variant_and_details_are_kept() {
        let error = Error::from_status(&status(Code::Aborted, &info("CONFLICT")));
        assert!(matches!(&error, Error::Conflict { current: Revision(7), .. }));
        assert_eq!((error.to_string().as_str(), error.hint()), ("what happened", Some("do y")));
        let error = Error::from_status(&status(Code::InvalidArgument, &info("INVALID")));
        assert!(matches!(error, Error::Invalid { field, .. } if field == "spec.x"));
        let error = Error::from_status(&status(Code::OutOfRange, &info("EXPIRED")));
        assert!(matches!(error, Error::Expired { current: Revision(7), .. }));
    }

    #[test]
    fn unknown_reasons_and_malformed_details_fall_back_to_the_code() {
        let error = Error::from_status(&status(Code::FailedPrecondition, &info("SOMETHING_NEW")));
        assert!(matches!(&error, Error::Precondition(detail) if detail.reason == "SOMETHING_NEW"));
        let mut metadata = MetadataMap::new();
        let junk = MetadataValue::from_bytes(&Bytes::from_static(&[0xff; 9]));
        metadata.insert_bin(DETAIL_HEADER, junk);
        let error = Error::from_status(&Status::with_metadata(Code::NotFound, "no", metadata));
        assert!(matches!(error, Error::NotFound(_)));
    }

    #[test]
    fn only_errors_marked_retryable_are_retried() {
        let retryable = ErrorInfo { retryable: true, ..info("NOT_LEADER") };
        assert!(matches!(
            classify(&status(Code::Unavailable, &retryable)),
            AttemptError::Refused { retry: true, .. }
        ));
        assert!(matches!(
            classify(&status(Code::Unavailable, &info("UNAVAILABLE"))),
            AttemptError::Refused { retry: false, .. }
        ));
    }

    #[test]
    fn after_a_lost_attempt_only_errors_about_the_object_are_definite() {
        let after_lost_attempt =
            |code, reason| Error::from_status(&status(code, &info(reason))).after_lost_attempt();
        for (code, reason) in [
            (Code::PermissionDenied, "FORBIDDEN"),
            (Code::InvalidArgument, "INVALID"),
            (Code::ResourceExhausted, "BUSY"),
            (Code::Unauthenticated, "CREDENTIALS_REVOKED"),
        ] {
            let error = after_lost_attempt(code, reason);
            assert!(
                matches!(&error, Error::Timeout(detail) if detail.hint.is_empty()),
                "{reason}: {error:?}"
            );
        }
        assert!(matches!(after_lost_attempt(Code::Aborted, "CONFLICT"), Error::Conflict { .. }));
        assert!(matches!(
            after_lost_attempt(Code::AlreadyExists, "ALREADY_EXISTS"),
            Error::AlreadyExists(_)
        ));
        assert!(matches!(
            after_lost_attempt(Code::FailedPrecondition, "REQUEST_EXPIRED"),
            Error::RequestExpired { .. }
        ));
    }

    #[test]
    fn an_aborted_handshake_is_retried_and_a_failed_one_is_untrusted() {
        let untrusted = |kind: io::ErrorKind| {
            let address = "10.0.0.1:7400".to_owned();
            let source = io::Error::from(kind);
            match classify(&Status::from_error(Box::new(ConnectError::Tls { address, source }))) {
                AttemptError::NotReached { untrusted, .. } => untrusted,
                other => panic!("{other:?}"),
            }
        };
        assert!(
            !untrusted(io::ErrorKind::ConnectionReset) && !untrusted(io::ErrorKind::UnexpectedEof)
        );
        assert!(untrusted(io::ErrorKind::InvalidData));
    }

    #[test]
    fn an_expired_server_certificate_gets_a_hint() {
        let hint = |source: io::Error| {
            let address = "10.0.0.1:7400".to_owned();
            let error = Error::from_status(&Status::from_error(Box::new(ConnectError::Tls {
                address,
                source,
            })));
            error.hint().map(str::to_owned)
        };
        assert_eq!(hint(tls::testing::expired()).as_deref(), Some(CERTIFICATE_TIME_HINT));
        assert_eq!(hint(io::Error::other("signed by another CA")), None);
    }

    #[test]
    fn a_timeout_or_a_lost_connection_leaves_the_outcome_unknown() {
        let unknown = ErrorInfo { retryable: true, ..info("OUTCOME_UNKNOWN") };
        assert!(matches!(
            classify(&status(Code::DeadlineExceeded, &unknown)),
            AttemptError::Lost(_)
        ));
        assert!(matches!(classify(&Status::new(Code::Unavailable, "gone")), AttemptError::Lost(_)));
        let broken = Status::from_error(Box::new(std::io::Error::other("reset")));
        assert!(matches!(classify(&broken), AttemptError::Lost(_)));
    }
}
