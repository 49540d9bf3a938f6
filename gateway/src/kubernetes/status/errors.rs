//! Maps SDK errors to `Status`. Codes, reasons and message prefixes are those of kube-apiserver.

use boss_client::{Detail, Error};
use boss_kubernetes::Form;
use boss_proto::{key::Key, kind::Kind};
use http::StatusCode;

use super::{Status, qualified};

/// The field that the server names when it cannot decode a body.
const BODY_FIELD: &str = "kubernetes.body";

impl Status {
    /// Converts the error of a request for one object, or for a collection if the key has no name.
    pub(in crate::kubernetes) fn for_object(error: &Error, key: &Key) -> Self {
        let subject = subject(key);
        let conflict = |problem: &str| {
            let message = format!("Operation cannot be fulfilled on {subject}: {problem}");
            Self::new(StatusCode::CONFLICT, "Conflict", message).with_key(key)
        };
        let forbidden = |problem: &str| {
            Self::forbidden(format!("{subject} is forbidden: {problem}")).with_key(key)
        };
        let detail = error.detail();
        match (detail.reason.as_str(), error) {
            ("NAMESPACE_MISSING", _) => {
                Self::missing(&Key::cluster(Kind::Namespace, &*key.namespace))
            }
            ("NAMESPACE_TERMINATING", _) => {
                let namespace = &key.namespace;
                forbidden(&format!("unable to create new content in namespace {namespace} because it is being terminated"))
                    .with_cause("NamespaceTerminating", format!("namespace {namespace} is being terminated"), "metadata.namespace")
            }
            ("WEBHOOK_DENIED", _) => webhook_denial(detail),
            ("VALIDATING_POLICY_DENIED", _) => {
                policy_denial(detail).in_context(&format!("{subject} is forbidden")).with_key(key)
            }
            ("QUOTA_EXCEEDED", _) => forbidden(&format!("exceeded quota: {detail}")),
            ("BUILT_IN", _) | (_, Error::Forbidden(_)) => forbidden(&detail.message),
            ("BEING_DELETED", _) => conflict(&with_hint(detail)),
            ("FIELD_CONFLICT", _) => field_conflicts(&detail.message),
            ("DISRUPTION_BUDGET", _) => {
                let message = "Cannot evict pod as it would violate the pod's disruption budget.";
                Self::new(StatusCode::TOO_MANY_REQUESTS, "TooManyRequests", message).with_cause(
                    "DisruptionBudget",
                    &detail.message,
                    "",
                )
            }
            ("TOO_LARGE", _) => Self::from_error(error),
            (_, Error::NotFound(_)) => Self::missing(key),
            // No object can have an invalid name.
            (_, Error::Invalid { field, .. }) if field.starts_with("key.") => Self::missing(key),
            (_, Error::Invalid { field, .. }) if !field.is_empty() && field != BODY_FIELD => {
                let text = with_hint(detail);
                let group = Form::preferred(key.kind).group();
                Self::invalid(group, key.kind.as_str(), &key.name, &causes(field, &text))
            }
            (_, Error::AlreadyExists(_)) => Self::new(
                StatusCode::CONFLICT,
                "AlreadyExists",
                format!("{subject} already exists"),
            )
            .with_key(key),
            (_, Error::Conflict { current, .. }) if current.0 == 0 => conflict(&detail.message),
            (_, Error::Conflict { .. }) => conflict(
                "the object has been modified; please apply your changes to the latest version and try again",
            ),
            _ => Self::from_error(error),
        }
    }

    /// Converts the error of any request.
    pub(in crate::kubernetes) fn from_error(error: &Error) -> Self {
        let detail = error.detail();
        let message = detail.message.as_str();
        match error {
            _ if detail.reason == "WEBHOOK_DENIED" => webhook_denial(detail),
            _ if detail.reason == "VALIDATING_POLICY_DENIED" => policy_denial(detail),
            _ if detail.reason == "WEBHOOK_FAILED" => {
                Self::internal(format!("Internal error occurred: {message}"))
            }
            Error::Unauthenticated(_) => Self::unauthorized(message),
            Error::Forbidden(_) => Self::forbidden(message),
            Error::NotFound(_) => Self::not_found(message),
            Error::AlreadyExists(_) => Self::new(StatusCode::CONFLICT, "AlreadyExists", message),
            Error::Conflict { .. } => Self::new(StatusCode::CONFLICT, "Conflict", message),
            Error::Invalid { .. } if detail.reason == "TOO_LARGE" => Self::too_large(message),
            Error::Invalid { .. } | Error::Precondition(_) => {
                let text = with_hint(detail);
                Self::bad_request(text.strip_prefix(&format!("{BODY_FIELD}: ")).unwrap_or(&text))
            }
            Error::Expired { current, .. } => {
                let message =
                    format!("too old resource version: list again, the current one is {current}");
                Self::new(StatusCode::GONE, "Expired", message)
            }
            Error::Overloaded(_) => Self::too_many_requests(message),
            Error::Unavailable(_) => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable", message)
            }
            // The write may have happened, so the client must not retry automatically.
            Error::Timeout(_) | Error::RequestExpired { .. } => {
                Self::new(StatusCode::GATEWAY_TIMEOUT, "Timeout", format!("Timeout: {message}"))
            }
            Error::Untrusted(_) | Error::Config(_) | Error::Internal(_) => Self::internal(message),
        }
    }

    /// Creates the error for an object that does not exist.
    pub(in crate::kubernetes) fn missing(key: &Key) -> Self {
        Self::not_found(format!("{} not found", subject(key))).with_key(key)
    }
}

/// The hint ends with the reason that the policy has chosen.
fn policy_denial(detail: &Detail) -> Status {
    let (code, reason) = match detail.hint.rsplit(' ').next() {
        Some("Forbidden") => (StatusCode::FORBIDDEN, "Forbidden"),
        Some("RequestEntityTooLarge") => (StatusCode::PAYLOAD_TOO_LARGE, "RequestEntityTooLarge"),
        _ => (StatusCode::UNPROCESSABLE_ENTITY, "Invalid"),
    };
    Status::new(code, reason, &detail.message).with_cause("", &detail.message, "")
}

/// Restores the webhook's own code and reason from a hint such as `the webhook responded with
/// status 403 Forbidden`.
fn webhook_denial(detail: &Detail) -> Status {
    let reasons = [
        "AlreadyExists",
        "BadRequest",
        "Conflict",
        "Forbidden",
        "InternalError",
        "Invalid",
        "NotFound",
    ];
    let reason = reasons.into_iter().find(|reason| detail.hint.ends_with(*reason));
    let code = detail.hint.split(' ').find_map(|word| word.parse::<StatusCode>().ok());
    Status::new(
        code.unwrap_or(StatusCode::BAD_REQUEST),
        reason.unwrap_or_default(),
        &*detail.message,
    )
}

/// Parses a message such as `a.b is owned by "one"; c is owned by "two"`.
fn field_conflicts(message: &str) -> Status {
    let conflicts = message.split("; ").filter_map(|part| part.split_once(" is owned by "));
    let conflicts: Vec<_> = conflicts
        .map(|(field, manager)| (format!("conflict with {manager}"), format!(".{field}")))
        .collect();
    let lines: Vec<_> =
        conflicts.iter().map(|(conflict, field)| format!("{conflict}: {field}")).collect();
    let plural = if lines.len() == 1 { "" } else { "s" };
    let message =
        format!("Apply failed with {} conflict{plural}: {}", lines.len(), lines.join("\n"));
    let status = Status::new(StatusCode::CONFLICT, "Conflict", message);
    conflicts.into_iter().fold(status, |status, (conflict, field)| {
        status.with_cause("FieldManagerConflict", conflict, &field)
    })
}

/// Formats a key such as `deployments.apps "web"`.
fn subject(key: &Key) -> String {
    let (plural, group) = super::resource_of(key.kind);
    let resource = qualified(plural, group);
    if key.name.is_empty() { resource } else { format!("{resource} {:?}", key.name) }
}

/// Inserts the server's hint after the first problem of its message, to which it refers.
fn with_hint(detail: &Detail) -> String {
    let Detail { message, hint, .. } = detail;
    if hint.is_empty() {
        return message.clone();
    }
    let (first, others) = message.split_at(next_cause(message).unwrap_or(message.len()));
    format!("{first} ({hint}){others}")
}

/// Splits `a.b: problem; c: problem`, whose first field is known.
fn causes<'a>(field: &'a str, message: &'a str) -> Vec<(&'a str, &'a str)> {
    let prefix = format!("{field}: ");
    let Some(start) = message.find(&prefix) else { return vec![(field, message)] };
    let mut field = field;
    let mut rest = &message[start + prefix.len()..];
    let mut causes = Vec::new();
    while let Some(end) = next_cause(rest)
        && let Some(next) = rest[end + "; ".len()..].split_once(": ")
    {
        causes.push((field, &rest[..end]));
        (field, rest) = next;
    }
    causes.push((field, rest));
    causes
}

/// Returns the position of the next `; FIELD: `.
fn next_cause(text: &str) -> Option<usize> {
    let is_field = |at: &usize| {
        text[at + "; ".len()..].split(' ').next().is_some_and(|word| word.ends_with(':'))
    };
    text.match_indices("; ").map(|(at, _)| at).find(is_field)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_invalid_field_is_a_cause() {
        let message = "spec.replicas: is 9; at most 3; spec.selector: is missing".to_owned();
        let detail = Detail { message, hint: "lower it".into(), reason: "INVALID".into() };
        let error = Error::Invalid { detail, field: "spec.replicas".into() };
        let status =
            Status::for_object(&error, &Key::new(Kind::Deployment, "default", "web")).to_json();
        assert_eq!(status["code"], 422);
        let causes = json!([
            { "reason": "FieldValueInvalid", "field": "spec.replicas", "message": "Invalid value: is 9; at most 3 (lower it)" },
            { "reason": "FieldValueRequired", "field": "spec.selector", "message": "Required value: is missing" },
        ]);
        assert_eq!(
            status["details"],
            json!({ "group": "apps", "kind": "Deployment", "name": "web", "causes": causes })
        );
    }

    #[test]
    fn a_write_with_unknown_outcome_has_no_retry_after() {
        let retry_after = |error| {
            Status::from_error(&error).into_response().headers().contains_key("retry-after")
        };
        assert!(!retry_after(Error::Timeout(Detail::default())));
        assert!(retry_after(Error::Overloaded(Detail::default())));
    }
}
