//! The validation report, and the checks that apply to writes of every kind.

use std::fmt::Display;

use boss_proto::{
    API_VERSION,
    intent::Reason,
    key::Key,
    kind::Kind,
    labels,
    limits::GRACE_PERIOD_SECONDS_MAX,
    v1::{Object, ObjectKey, RequestId},
};
use boss_server_access::error::{Invalid, Refusal};

/// The length of a request id's nonce.
const NONCE_LEN: usize = 16;
/// The maximum number of problems reported for one object.
const PROBLEMS_MAX: usize = 32;

/// The invalid fields of one object.
#[derive(Debug, Default)]
pub(crate) struct Report(Vec<Invalid>);

impl Report {
    /// Records an invalid field.
    pub(crate) fn add(
        &mut self,
        field: impl Into<String>,
        problem: impl Display,
        hint: impl Into<String>,
    ) {
        self.push(field.into(), problem.to_string(), hint.into(), None);
    }

    /// Records an invalid field with a stable reason.
    pub(crate) fn add_reason(
        &mut self,
        reason: Reason,
        field: impl Into<String>,
        problem: impl Display,
    ) {
        self.push(field.into(), problem.to_string(), String::new(), Some(reason));
    }

    /// Records a field if its check failed.
    pub(crate) fn check<E: Display>(&mut self, field: impl Into<String>, result: Result<(), E>) {
        if let Err(problem) = result {
            self.add(field, problem, "");
        }
    }

    /// Records a field whose value is neither empty nor parsable as `T`.
    pub(crate) fn check_value<T: std::str::FromStr<Err: Display>>(
        &mut self,
        field: impl Into<String>,
        text: &str,
    ) {
        if !text.is_empty() {
            self.check(field, text.parse::<T>().map(|_| ()));
        }
    }

    /// Merges another report into this one, replacing the prefix `from` of its field paths with
    /// `to`.
    pub(crate) fn merge(&mut self, inner: Self, from: &str, to: &str) {
        for problem in inner.0 {
            let field = match problem.field.strip_prefix(from) {
                Some(rest) => format!("{to}{rest}"),
                None => problem.field,
            };
            self.push(field, problem.problem, problem.hint, problem.reason);
        }
    }

    /// Returns whether no problem was recorded.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Fails if any problem was recorded.
    pub(crate) fn finish(self) -> Result<(), Refusal> {
        if self.0.is_empty() { Ok(()) } else { Err(Refusal::Invalid(self.0)) }
    }

    fn push(&mut self, field: String, problem: String, hint: String, reason: Option<Reason>) {
        if self.0.len() < PROBLEMS_MAX {
            self.0.push(Invalid { field, problem, hint, reason });
        }
    }
}

/// Checks that `apiVersion` and `kind`, if set, match the object.
pub(super) fn check_type_meta(object: &Object, kind: Kind) -> Result<(), Refusal> {
    // The handler compares a custom object with its definition.
    if kind.is_custom() {
        return Ok(());
    }
    let (api_version, kind_text) = object.type_meta().unwrap_or_default();
    if !api_version.is_empty() && api_version != API_VERSION {
        return Err(Refusal::invalid(
            "apiVersion",
            format!("is {api_version:?}"),
            format!("use {API_VERSION}"),
        ));
    }
    if !kind_text.is_empty() && kind_text != kind.as_str() {
        return Err(Refusal::invalid(
            "kind",
            format!("is {kind_text:?}, but the object is a {kind}"),
            "",
        ));
    }
    Ok(())
}

/// Parses a key and validates its name and namespace.
pub(super) fn key(key: Option<ObjectKey>) -> Result<Key, Refusal> {
    let key =
        key.ok_or_else(|| Refusal::invalid("key", "is missing", "specify the object's key"))?;
    let kind: Kind =
        key.kind.parse().map_err(|error| Refusal::invalid("kind", format!("{error}"), ""))?;
    validate_key(Key::new(kind, key.namespace, key.name))
}

/// Returns the key if its name and namespace are valid.
pub(super) fn validate_key(key: Key) -> Result<Key, Refusal> {
    let key = key.checked().map_err(|error| Refusal::invalid(error.field, error.problem, ""))?;
    name(key.kind, &key.name).map_err(|problem| Refusal::invalid("name", problem, ""))?;
    if !key.namespace.is_empty() {
        labels::check_name(&key.namespace)
            .map_err(|problem| Refusal::invalid("namespace", problem.to_string(), ""))?;
    }
    Ok(key)
}

fn name(kind: Kind, name: &str) -> Result<(), String> {
    let max = kind.name_len_max();
    if name.len() > max {
        return Err(format!("has {} characters, the limit is {max}", name.len()));
    }
    kind.check_name(name).map_err(|problem| problem.to_string())
}

pub(super) fn request_id(id: Option<RequestId>) -> Result<Option<RequestId>, Refusal> {
    match id {
        Some(id) if id.nonce.len() != NONCE_LEN => {
            let problem = format!("has {} bytes", id.nonce.len());
            Err(Refusal::invalid(
                "requestId.nonce",
                problem,
                "send 16 random bytes, or no request id",
            ))
        }
        // The nonce is a slice of the connection's receive buffer; a copy does not pin it.
        Some(id) => Ok(Some(RequestId { nonce: bytes::Bytes::copy_from_slice(&id.nonce), ..id })),
        None => Ok(None),
    }
}

pub(super) fn check_grace_period(seconds: Option<u32>) -> Result<(), Refusal> {
    match seconds.filter(|seconds| *seconds > GRACE_PERIOD_SECONDS_MAX) {
        Some(seconds) => {
            let problem =
                format!("is {seconds} seconds, the maximum is {GRACE_PERIOD_SECONDS_MAX}");
            Err(Refusal::invalid("gracePeriodSeconds", problem, ""))
        }
        None => Ok(()),
    }
}
