//! Builds HTTP responses.

use axum::body::Body;
use chrono::{DateTime, SecondsFormat};
use http::{
    HeaderValue, Response, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE, WARNING, X_CONTENT_TYPE_OPTIONS},
};
use serde_json::Value;

/// The size limit for all warnings of one response, as in Kubernetes. Clients limit the size of
/// headers.
const WARNINGS_BYTES_MAX: usize = 4 * 1024;
/// The maximum length of one warning.
const WARNING_CHARS_MAX: usize = 512;
/// The prefix of the server's warnings about fields.
const FIELDS_PREFIX: &str = "policy system:fields: ";

pub(super) fn json(code: StatusCode, value: &Value) -> Response<Body> {
    encoded(code, line(value))
}

/// Builds a response from a body that is already JSON.
pub(super) fn encoded(code: StatusCode, body: impl Into<Body>) -> Response<Body> {
    with_type(code, "application/json", body.into())
}

pub(super) fn text(code: StatusCode, text: &'static str) -> Response<Body> {
    with_type(code, "text/plain; charset=utf-8", text.into())
}

pub(super) fn with_type(
    code: StatusCode,
    content_type: &'static str,
    body: Body,
) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Encodes the value on one line, with a trailing newline.
pub(super) fn line(value: &Value) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1024);
    write(&mut bytes, value);
    bytes.push(b'\n');
    bytes
}

pub(super) fn write(bytes: &mut Vec<u8>, value: &Value) {
    serde_json::to_writer(bytes, value).expect("a JSON value can be written to memory");
}

/// Formats a time as RFC 3339 in UTC, or as null if it is out of range.
pub(super) fn time(unix_seconds: i64) -> Value {
    let time = DateTime::from_timestamp(unix_seconds, 0);
    time.map(|time| time.to_rfc3339_opts(SecondsFormat::Secs, true)).into()
}

pub(crate) fn add_warnings(response: &mut Response<Body>, warnings: impl Iterator<Item = String>) {
    let mut bytes = 0;
    for warning in warnings {
        let text = warning.strip_prefix(FIELDS_PREFIX).unwrap_or(&warning);
        let text: String =
            text.chars().filter(|c| !c.is_control()).take(WARNING_CHARS_MAX).collect();
        let header = format!("299 - \"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
        bytes += header.len();
        if bytes > WARNINGS_BYTES_MAX {
            return;
        }
        if let Ok(value) = HeaderValue::from_bytes(header.as_bytes()) {
            response.headers_mut().append(WARNING, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_quoted_and_bounded() {
        let mut response = text(StatusCode::OK, "");
        let first = format!("{FIELDS_PREFIX}unknown field \"a\\\r\nb\"");
        add_warnings(
            &mut response,
            [first].into_iter().chain(std::iter::repeat("x".repeat(9_999))),
        );
        assert_eq!(response.headers()[WARNING], r#"299 - "unknown field \"a\\b\"""#);
        assert_eq!(response.headers().get_all(WARNING).iter().count(), 8);
    }
}
