//! Builds responses.

use std::{
    convert::Infallible,
    time::{Duration, UNIX_EPOCH},
};

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use futures_util::{Stream, StreamExt};
use http::{StatusCode, header::CONTENT_TYPE};
use pbjson_types::Timestamp;
use serde_json::Value;

/// The last second that RFC 3339 can express.
const SECONDS_MAX: u64 = 253_402_300_799;

pub(crate) fn json(status: StatusCode, value: &Value) -> Response {
    (status, [(CONTENT_TYPE, "application/json")], format!("{value}\n")).into_response()
}

pub(crate) fn ok(value: &Value) -> Response {
    json(StatusCode::OK, value)
}

pub(crate) fn no_content() -> Response {
    StatusCode::NO_CONTENT.into_response()
}

/// Sends the headers at once, and then one line for each value.
pub(crate) fn json_lines(values: impl Stream<Item = Value> + Send + 'static) -> Response {
    let lines = values.map(|value| Ok::<_, Infallible>(format!("{value}\n")));
    with_type("application/json", Body::from_stream(lines))
}

pub(crate) fn with_type(content_type: &'static str, body: Body) -> Response {
    ([(CONTENT_TYPE, content_type)], body).into_response()
}

/// Formats a time as RFC 3339 with nanoseconds. A missing time is Go's zero time.
pub(crate) fn rfc3339(time: Option<&Timestamp>) -> String {
    let Some(time) = time else { return "0001-01-01T00:00:00Z".to_owned() };
    let seconds = u64::try_from(time.seconds).unwrap_or(0).min(SECONDS_MAX);
    let since_epoch = Duration::new(seconds, time.nanos.clamp(0, 999_999_999).unsigned_abs());
    humantime::format_rfc3339_nanos(UNIX_EPOCH + since_epoch).to_string()
}
