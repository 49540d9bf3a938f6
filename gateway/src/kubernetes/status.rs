//! The Kubernetes `Status` object, in which every error is returned.

mod errors;

use axum::body::Body;
use boss_kubernetes::{Form, custom::CustomForm};
use boss_proto::{key::Key, kind::Kind};
use http::{HeaderValue, Response, StatusCode, header::RETRY_AFTER};
use serde_json::{Map, Value, json};

use super::response;

/// An error response. Clients act on its reason and code.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Status {
    pub(crate) code: StatusCode,
    reason: &'static str,
    pub(crate) message: String,
    details: Map<String, Value>,
}

impl Status {
    pub(super) fn new(code: StatusCode, reason: &'static str, message: impl Into<String>) -> Self {
        Self { code, reason, message: message.into(), details: Map::new() }
    }

    pub(super) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "BadRequest", message)
    }

    pub(super) fn unauthorized(problem: &str) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "Unauthorized", format!("Unauthorized: {problem}"))
    }

    pub(super) fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "Forbidden", message)
    }

    pub(super) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "NotFound", message)
    }

    pub(super) fn method_not_allowed() -> Self {
        let message = "the server does not allow this method on the requested resource";
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed", message)
    }

    pub(super) fn too_large(problem: impl std::fmt::Display) -> Self {
        let message = format!("Request entity too large: {problem}");
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "RequestEntityTooLarge", message)
    }

    pub(super) fn too_many_requests(message: impl Into<String>) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "TooManyRequests", message).with_retry_after()
    }

    pub(super) fn internal(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", message)
    }

    /// Creates the error for invalid fields of an object. Each cause is a field's path and its
    /// problem.
    pub(super) fn invalid(group: &str, kind: &str, name: &str, causes: &[(&str, &str)]) -> Self {
        let causes: Vec<_> =
            causes.iter().map(|(field, problem)| (*field, classify(problem))).collect();
        let problems: Vec<_> =
            causes.iter().map(|(field, (_, problem))| format!("{field}: {problem}")).collect();
        let problems = match &problems[..] {
            [problem] => problem.clone(),
            problems => format!("[{}]", problems.join(", ")),
        };
        let message = format!("{} {name:?} is invalid: {problems}", qualified(kind, group));
        let status = Self::new(StatusCode::UNPROCESSABLE_ENTITY, "Invalid", message);
        causes
            .into_iter()
            .fold(status.with_names(group, kind, name), |status, (field, (reason, problem))| {
                status.with_cause(reason, problem, field)
            })
    }

    /// Creates the error for an invalid parameter of `CreateOptions`, `ListOptions` or the like.
    pub(super) fn invalid_option(options: &str, field: &str, problem: &str) -> Self {
        Self::invalid("meta.k8s.io", options, "", &[(field, problem)])
    }

    pub(super) fn with_cause(
        mut self,
        reason: &str,
        message: impl Into<String>,
        field: &str,
    ) -> Self {
        let mut cause = json!({ "message": message.into() });
        for (name, value) in [("reason", reason), ("field", field)] {
            if !value.is_empty() {
                cause[name] = value.into();
            }
        }
        if let Value::Array(causes) = self.details.entry("causes").or_insert(json!([])) {
            causes.push(cause);
        }
        self
    }

    /// Prefixes the message with the failed operation.
    pub(super) fn in_context(self, context: &str) -> Self {
        Self { message: format!("{context}: {}", self.message), ..self }
    }

    /// Makes clients retry automatically. Only for requests that had no effect.
    pub(super) fn with_retry_after(mut self) -> Self {
        self.details.insert("retryAfterSeconds".to_owned(), 1.into());
        self
    }

    fn with_key(self, key: &Key) -> Self {
        let (plural, group) = resource_of(key.kind);
        self.with_names(group, plural, &key.name)
    }

    /// Replaces the name of a custom resource with its kind in an Invalid error. A key has only
    /// the name.
    pub(super) fn with_custom_kind(mut self, form: Option<&CustomForm>) -> Self {
        let Some(definition) = form.map(CustomForm::definition) else { return self };
        if self.reason != "Invalid" || self.details.get("kind") != Some(&definition.name().into()) {
            return self;
        }
        let (group, kind) = (&definition.group, &definition.names.kind);
        let (_, rest) = self.message.split_once(' ').unwrap_or_default();
        self.message = format!("{kind}.{group} {rest}");
        self.with_names(group, kind, "")
    }

    fn with_names(mut self, group: &str, kind: &str, name: &str) -> Self {
        let names = [("group", group), ("kind", kind), ("name", name)].into_iter();
        let names = names.filter(|(_, value)| !value.is_empty());
        self.details.extend(names.map(|(field, value)| (field.to_owned(), value.into())));
        self
    }

    pub(super) fn to_json(&self) -> Value {
        let mut status = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "code": self.code.as_u16(), "reason": self.reason, "message": self.message,
        });
        if !self.details.is_empty() {
            status["details"] = self.details.clone().into();
        }
        status
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let mut response = response::json(self.code, &self.to_json());
        if let Some(seconds) = self.details.get("retryAfterSeconds").and_then(Value::as_u64) {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }
}

/// Returns the `Status` of a successful request that has no object to return.
pub(super) fn success() -> Value {
    json!({ "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success" })
}

/// Returns the reason of a cause, and its message with the standard Kubernetes prefix, which tools
/// search for.
fn classify(problem: &str) -> (&'static str, String) {
    let has_prefix = |words: &[&str]| words.iter().any(|word| problem.starts_with(word));
    if has_prefix(&["Required value"]) {
        ("FieldValueRequired", problem.to_owned())
    } else if has_prefix(&["Forbidden"]) {
        ("FieldValueForbidden", problem.to_owned())
    } else if has_prefix(&["Unsupported value"]) {
        ("FieldValueNotSupported", problem.to_owned())
    } else if has_prefix(&["Duplicate value"]) {
        ("FieldValueDuplicate", problem.to_owned())
    } else if has_prefix(&["Too long"]) {
        ("FieldValueTooLong", problem.to_owned())
    } else if has_prefix(&["Too many"]) {
        ("FieldValueTooMany", problem.to_owned())
    } else if has_prefix(&["Invalid value"]) {
        let is_type = problem.contains(" in body must be of type ");
        (if is_type { "FieldValueTypeInvalid" } else { "FieldValueInvalid" }, problem.to_owned())
    } else if has_prefix(&["is missing", "is empty"]) {
        ("FieldValueRequired", format!("Required value: {problem}"))
    } else if has_prefix(&["cannot change", "cannot be changed"]) {
        ("FieldValueInvalid", format!("Invalid value: field is immutable: {problem}"))
    } else {
        ("FieldValueInvalid", format!("Invalid value: {problem}"))
    }
}

/// Returns the plural name and the API group of a kind.
pub(super) fn resource_of(kind: Kind) -> (&'static str, &'static str) {
    kind.plural().split_once('.').unwrap_or_else(|| (kind.plural(), Form::preferred(kind).group()))
}

/// Qualifies a name with its group: `deployments.apps`, or `pods` in the core group.
fn qualified(name: &str, group: &str) -> String {
    if group.is_empty() { name.to_owned() } else { format!("{name}.{group}") }
}
