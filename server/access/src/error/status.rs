//! Converts errors to gRPC statuses. No other module of the server creates a status.
#![expect(
    clippy::disallowed_methods,
    reason = "this is the only module of the server that creates statuses"
)]

use boss_proto::{
    key::Key,
    life::OLDER_INCARNATION,
    peer::v1::Refusal as ForwardedRefusal,
    streams::{PORT_CLOSED, TOO_MANY_CONNECTIONS},
    v1::ErrorInfo,
};
use boss_raft_state::Rejection;
use bytes::Bytes;
use prost::Message;
use tonic::{
    Code, Status,
    metadata::{BinaryMetadataValue, MetadataMap},
};

use super::{Error, read, write};
use crate::{audit::truncate, auth, error::Refusal, flow_control};

/// Trailer that carries the encoded [`ErrorInfo`].
pub const ERROR_INFO: &str = "boss-error-bin";

/// The size limit of a status message. Longer ones would exceed a client's header list limit.
const MESSAGE_BYTES_MAX: usize = 2 * 1024;
/// The retry delay when the log is full. A few hundred writes commit in this time.
const BUSY_RETRY_AFTER_MS: u32 = 100;
/// The retry delay when disks are full. An operator must free space first, and servers check for it
/// four times a second.
const DISK_FULL_RETRY_AFTER_MS: u32 = 1_000;
const NOT_LEADER: &str = "NOT_LEADER";
const NODE_REFUSED: &str = "NODE_REFUSED";
const POD_ENDED: &str = "POD_ENDED";

/// Converts an error to a gRPC status.
#[must_use]
pub fn to_status(error: &Error) -> Status {
    let (code, info) = describe(error);
    new_status(code, &truncate(error.to_string(), MESSAGE_BYTES_MAX), &info)
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        to_status(&error)
    }
}

impl From<auth::Error> for Status {
    fn from(error: auth::Error) -> Self {
        to_status(&error.into())
    }
}

/// Converts an error for the server that forwarded the request.
#[must_use]
pub fn to_refusal(error: &Error) -> ForwardedRefusal {
    let (code, info) = describe(error);
    ForwardedRefusal {
        code: code.into(),
        message: truncate(error.to_string(), MESSAGE_BYTES_MAX),
        info: Some(info),
    }
}

/// Decodes a status that [`to_status`] produced on another server. Returns `None` for any other
/// status.
#[must_use]
pub fn read_refusal(status: &Status) -> Option<ForwardedRefusal> {
    Some(ForwardedRefusal {
        code: status.code().into(),
        message: status.message().to_owned(),
        info: Some(error_info(status)?),
    })
}

/// Whether the receiver of a forwarded write did nothing because it is not the leader.
#[must_use]
pub fn is_not_leader(refusal: &ForwardedRefusal) -> bool {
    refusal.info.as_ref().is_some_and(|info| info.reason == NOT_LEADER)
}

/// Adds a hint that suggests describing the pod, if the pod's description would explain the error.
#[must_use]
pub fn with_pod_hint(status: Status, pod: &Key) -> Status {
    match error_info(&status) {
        Some(info) if [NODE_REFUSED, POD_ENDED, PORT_CLOSED].contains(&&*info.reason) => {
            let hint = describe_pod_hint(pod);
            new_status(status.code(), status.message(), &ErrorInfo { hint, ..info })
        }
        _ => status,
    }
}

fn describe_pod_hint(pod: &Key) -> String {
    let Key { namespace, name, .. } = pod;
    format!("inspect the pod: bossctl describe pod {name} -n {namespace}")
}

fn error_info(status: &Status) -> Option<ErrorInfo> {
    let info = status.metadata().get_bin(ERROR_INFO)?.to_bytes().ok()?;
    ErrorInfo::decode(info).ok()
}

fn new_status(code: Code, message: &str, info: &ErrorInfo) -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert_bin(ERROR_INFO, BinaryMetadataValue::from_bytes(&info.encode_to_vec()));
    Status::with_details_and_metadata(code, message, Bytes::new(), metadata)
}

fn describe(error: &Error) -> (Code, ErrorInfo) {
    match error {
        Error::Unauthenticated(error) => describe_auth(error),
        Error::Refused(refusal) => describe_refusal(refusal),
        Error::Write(error) => describe_write(error),
        Error::Read(error) => describe_read(error),
        Error::Forbidden(_) => (Code::PermissionDenied, forbidden()),
        Error::NotFound(_) => (Code::NotFound, info("NOT_FOUND", "")),
        Error::Precondition(_) => (Code::FailedPrecondition, info("PRECONDITION", "")),
        Error::Aborted(_) => (Code::Aborted, info("SUPERSEDED", "")),
        Error::Unavailable(_) => {
            (Code::Unavailable, retryable("UNAVAILABLE", "try again, or ask another server"))
        }
        Error::Replaced { .. } => {
            (Code::Unavailable, retryable(OLDER_INCARNATION, "stop this server permanently"))
        }
        Error::NodeRefused(_) => (
            Code::Unavailable,
            retryable(NODE_REFUSED, "see the agent's log on the node for details"),
        ),
        Error::InSandbox { code, reason, .. } => (*code, info(reason, "")),
        Error::PortClosed(_) => (Code::Unavailable, info(PORT_CLOSED, "")),
        Error::TooManyConnections(_) => (
            Code::ResourceExhausted,
            info(TOO_MANY_CONNECTIONS, "close some connections, or use another server"),
        ),
        Error::PodEnded { key, .. } => {
            (Code::FailedPrecondition, info(POD_ENDED, &describe_pod_hint(key)))
        }
        // No retry delay: most of these limits are per server. A client that is given a delay stays
        // with this server, while others may have room now.
        Error::Exhausted(_) => {
            (Code::ResourceExhausted, retryable("BUSY", "try again later, or ask another server"))
        }
        Error::Full(full) => (Code::ResourceExhausted, busy(full)),
        Error::TooLarge { hint, .. } => (Code::InvalidArgument, info("TOO_LARGE", hint)),
        Error::Unimplemented(_) => (
            Code::Unimplemented,
            info("UNIMPLEMENTED", "check that client and server have the same version"),
        ),
        Error::Invalid { field, hint, .. } => {
            (Code::InvalidArgument, invalid("INVALID", field, hint))
        }
    }
}

fn describe_auth(error: &auth::Error) -> (Code, ErrorInfo) {
    // These checks use this server's clock, which may be wrong, so another server is worth trying.
    let clock_dependent = |reason, hint| (Code::Unauthenticated, retryable(reason, hint));
    let (reason, hint) = match error {
        auth::Error::Missing => {
            ("UNAUTHENTICATED", "use a token or a client certificate: bossctl context")
        }
        auth::Error::MalformedHeader(_) => {
            ("UNAUTHENTICATED", "send one header, authorization: Bearer TOKEN")
        }
        auth::Error::Token(boss_base::jwt::TokenError::Expired) | auth::Error::Expired(_) => {
            return clock_dependent(
                "CREDENTIALS_EXPIRED",
                "renew the credential: bossctl login; or, as an administrator with the cluster directory: \
                 bossctl cluster token --dir DIR --admin",
            );
        }
        auth::Error::Token(boss_base::jwt::TokenError::NotYetValid)
        | auth::Error::NotYetValid(_) => {
            return clock_dependent(
                "CREDENTIALS_NOT_YET_VALID",
                "compare the clocks of the servers: bossctl cluster status",
            );
        }
        auth::Error::Token(_) | auth::Error::TokenClaims(_) => {
            ("UNAUTHENTICATED", "check that the token belongs to this cluster")
        }
        auth::Error::IdToken(_) => ("UNAUTHENTICATED", "log in again: bossctl login"),
        auth::Error::Revoked(_) => return (Code::Unauthenticated, revoked()),
        auth::Error::Certificate(_) => {
            ("UNAUTHENTICATED", "check that the certificate belongs to this cluster")
        }
    };
    (Code::Unauthenticated, info(reason, hint))
}

fn describe_refusal(refusal: &Refusal) -> (Code, ErrorInfo) {
    match refusal {
        Refusal::Forbidden { .. } => (Code::PermissionDenied, forbidden()),
        Refusal::Revoked(_) => (Code::Unauthenticated, revoked()),
        Refusal::Unsealable(_) => (
            Code::Unavailable,
            retryable("SEALING_KEY_MISSING", "give every server the file with the sealing keys"),
        ),
        Refusal::NotYetSupported { .. } => (
            Code::Unavailable,
            retryable(
                "UPGRADE_PENDING",
                "upgrade every server; the feature becomes available shortly afterwards",
            ),
        ),
        Refusal::TooLarge { .. } => {
            (Code::InvalidArgument, info("TOO_LARGE", "make the object smaller"))
        }
        Refusal::WebhookPending { .. } => {
            (Code::Unavailable, retryable("WEBHOOK_PENDING", "send the same request again"))
        }
        Refusal::WebhookDenied { code, reason, .. } => {
            // The Kubernetes API reads the status from this hint.
            let hint = format!("the webhook responded with status {code} {reason}");
            (Code::PermissionDenied, info("WEBHOOK_DENIED", hint.trim_end()))
        }
        Refusal::PolicyDenied { reason, .. } => {
            // The Kubernetes API reads the reason from this hint.
            let hint =
                format!("change the request to satisfy the policy, whose reason is {reason}");
            (Code::PermissionDenied, info("VALIDATING_POLICY_DENIED", hint.as_str()))
        }
        Refusal::WebhookFailed { .. } => (
            Code::Unavailable,
            info(
                "WEBHOOK_FAILED",
                "ask an administrator to repair the webhook or delete its configuration",
            ),
        ),
        Refusal::TooManyEvents { .. } => {
            (Code::FailedPrecondition, info("TOO_MANY_EVENTS", "send only warnings for a minute"))
        }
        Refusal::NotFound { .. } => (Code::NotFound, info("NOT_FOUND", "")),
        Refusal::BuiltIn { .. } => (
            Code::FailedPrecondition,
            info("BUILT_IN", "delete its contents instead: bossctl delete KIND --all -n NAMESPACE"),
        ),
        Refusal::BeingDeleted { .. } => (
            Code::FailedPrecondition,
            info("BEING_DELETED", "wait until the object is deleted, then apply it again"),
        ),
        Refusal::FieldConflicts(conflicts) => {
            let field = conflicts.first().map_or("", |conflict| &conflict.field);
            let hint = "leave these fields to their managers, or take them over (bossctl apply --force-conflicts)";
            (Code::Aborted, invalid("FIELD_CONFLICT", field, hint))
        }
        Refusal::Policies(_) => (
            Code::PermissionDenied,
            info(
                "POLICY_DENIED",
                "change the object to satisfy the policy; check it offline with bossctl policy test",
            ),
        ),
        Refusal::Invalid(problems) => {
            let Some(first) = problems.first() else {
                return (Code::InvalidArgument, info("INVALID", ""));
            };
            let reason = first.reason.map_or("INVALID", boss_proto::intent::Reason::as_str);
            (Code::InvalidArgument, invalid(reason, &first.field, &first.hint))
        }
    }
}

fn describe_write(error: &write::Error) -> (Code, ErrorInfo) {
    const RETRY_HINT: &str = "try again in a moment";
    match error {
        write::Error::Unauthenticated(error) => describe_auth(error),
        write::Error::Refused(refusal) => describe_refusal(refusal),
        write::Error::Rejected { rejection, .. } => describe_rejection(rejection),
        write::Error::Forwarded(refusal) => {
            (Code::from_i32(refusal.code), refusal.info.clone().unwrap_or_default())
        }
        write::Error::NoLeader => (Code::Unavailable, retryable("NO_LEADER", RETRY_HINT)),
        write::Error::NotLeader => (Code::Unavailable, retryable(NOT_LEADER, RETRY_HINT)),
        write::Error::Busy => (
            Code::ResourceExhausted,
            ErrorInfo { retry_after_ms: BUSY_RETRY_AFTER_MS, ..retryable("BUSY", RETRY_HINT) },
        ),
        write::Error::Full(full) => (Code::ResourceExhausted, busy(full)),
        write::Error::DiskFull(_) => {
            let hint = "free space on the file systems of these servers' data directories; reads still work";
            let info = ErrorInfo {
                retry_after_ms: DISK_FULL_RETRY_AFTER_MS,
                ..retryable("DISK_FULL", hint)
            };
            (Code::ResourceExhausted, info)
        }
        write::Error::TooLarge(_) => {
            (Code::InvalidArgument, info("TOO_LARGE", "make the object smaller"))
        }
        write::Error::KeepsChanging => (Code::Aborted, retryable("UNSETTLED", RETRY_HINT)),
        write::Error::Unknown { retryable } => {
            let hint = if *retryable {
                "send the same request again"
            } else {
                "read the object to check whether the write was applied"
            };
            (
                Code::DeadlineExceeded,
                ErrorInfo { retryable: *retryable, ..info("OUTCOME_UNKNOWN", hint) },
            )
        }
        write::Error::BadMessage(_) => {
            (Code::Internal, info("INTERNAL", "check that all servers have compatible versions"))
        }
    }
}

fn describe_rejection(rejection: &Rejection) -> (Code, ErrorInfo) {
    const REREAD_HINT: &str = "read the object again and repeat the change";
    let with_revision =
        |current: u64, info: ErrorInfo| ErrorInfo { current_revision: current, ..info };
    match rejection {
        Rejection::AlreadyExists { current } => (
            Code::AlreadyExists,
            with_revision(
                current.0,
                info("ALREADY_EXISTS", "choose another name, or update the object"),
            ),
        ),
        Rejection::NotFound => (Code::NotFound, info("NOT_FOUND", "")),
        Rejection::Conflict { current } => {
            (Code::Aborted, with_revision(current.0, info("CONFLICT", REREAD_HINT)))
        }
        Rejection::UidMismatch { .. } => (Code::Aborted, info("CONFLICT", REREAD_HINT)),
        Rejection::Forbidden { .. } => (Code::PermissionDenied, forbidden()),
        Rejection::InvalidCredential(_) => (Code::Unauthenticated, revoked()),
        Rejection::Infeasible { .. } => (Code::FailedPrecondition, info("INFEASIBLE", "")),
        Rejection::AlreadyBound { .. } => (Code::FailedPrecondition, info("ALREADY_BOUND", "")),
        Rejection::RequestExpired { floor } => (
            Code::FailedPrecondition,
            with_revision(
                floor.0,
                info("REQUEST_EXPIRED", "read the object to check whether the write was applied"),
            ),
        ),
        Rejection::StaleLeader { .. } => (Code::Unavailable, retryable(NOT_LEADER, "")),
        Rejection::Invalid { field, hint, .. } => {
            (Code::InvalidArgument, invalid("INVALID", field, hint))
        }
        Rejection::NamespaceMissing { .. } => (
            Code::NotFound,
            invalid("NAMESPACE_MISSING", "metadata.namespace", "create the namespace first"),
        ),
        Rejection::NamespaceTerminating { .. } => (
            Code::FailedPrecondition,
            invalid(
                "NAMESPACE_TERMINATING",
                "metadata.namespace",
                "use another namespace, or wait until this one is deleted",
            ),
        ),
        Rejection::TooLarge { .. } => {
            (Code::InvalidArgument, info("TOO_LARGE", "make the object smaller"))
        }
        Rejection::QuotaExceeded { resource, .. } => (
            Code::FailedPrecondition,
            invalid(
                "QUOTA_EXCEEDED",
                resource,
                "request less, delete unused objects, or raise the quota",
            ),
        ),
        Rejection::DisruptionBudget { .. } => (
            Code::FailedPrecondition,
            info("DISRUPTION_BUDGET", "try again when more pods are ready, or change the budget"),
        ),
        Rejection::PoolExhausted { .. } => (
            Code::FailedPrecondition,
            info("POOL_EXHAUSTED", "delete a claimed sandbox, or raise the pool's spec.max"),
        ),
        Rejection::InTxn { rejection, .. } => describe_rejection(rejection),
        Rejection::Internal => {
            (Code::Internal, info("INTERNAL", "see the servers' logs for details"))
        }
    }
}

fn describe_read(error: &read::Error) -> (Code, ErrorInfo) {
    const RETRY_HINT: &str = "try again in a moment, or ask another server";
    match error {
        read::Error::Unauthenticated(error) => describe_auth(error),
        read::Error::Refused(refusal) => describe_refusal(refusal),
        read::Error::NotFound { .. } => (Code::NotFound, info("NOT_FOUND", "")),
        read::Error::NoLeader => (Code::Unavailable, retryable("NO_LEADER", RETRY_HINT)),
        read::Error::Behind { applied } => (
            Code::Unavailable,
            ErrorInfo { current_revision: applied.0, ..retryable("BEHIND", RETRY_HINT) },
        ),
        read::Error::Diverged => {
            (Code::Unavailable, retryable("STATE_DIFFERS", "ask another server"))
        }
        read::Error::ShuttingDown => {
            (Code::Unavailable, retryable("SHUTTING_DOWN", "ask another server"))
        }
        read::Error::Expired { current } => (
            Code::OutOfRange,
            ErrorInfo {
                current_revision: current.0,
                ..info("EXPIRED", "list again and resume from that revision")
            },
        ),
        // No retry delay, because the watch limit is per server.
        read::Error::TooManyWatches | read::Error::WatchEvicted => {
            (Code::ResourceExhausted, retryable("BUSY", "ask another server"))
        }
    }
}

fn info(reason: &str, hint: &str) -> ErrorInfo {
    ErrorInfo { reason: reason.to_owned(), hint: hint.to_owned(), ..Default::default() }
}

fn retryable(reason: &str, hint: &str) -> ErrorInfo {
    ErrorInfo { retryable: true, ..info(reason, hint) }
}

fn busy(full: &flow_control::QueueFull) -> ErrorInfo {
    let retry_after_ms = u32::try_from(full.retry_after.as_millis()).unwrap_or(u32::MAX);
    ErrorInfo {
        retry_after_ms,
        ..retryable("BUSY", "wait for retryAfterMs, then retry the request")
    }
}

fn invalid(reason: &str, field: &str, hint: &str) -> ErrorInfo {
    ErrorInfo { field: field.to_owned(), ..info(reason, hint) }
}

fn revoked() -> ErrorInfo {
    info("CREDENTIALS_REVOKED", "log in again, or get a new token or certificate: bossctl login")
}

fn forbidden() -> ErrorInfo {
    info("FORBIDDEN", "ask an administrator for a role binding: bossctl auth can-i")
}
