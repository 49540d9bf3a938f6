//! Helpers for reading size-limited request bodies and building responses.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::StreamExt;
use http::{HeaderValue, Response, StatusCode, header::CONTENT_TYPE};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum size of a body that is buffered in memory.
pub(super) const BYTES_MAX: usize = 1 << 20;
/// The maximum size of a body that is read by [`large_json`].
const LARGE_BYTES_MAX: usize = 32 << 20;
/// The maximum size of a streamed upload.
pub(super) const UPLOAD_BYTES_MAX: u64 = 10 << 30;
/// The time allowed for receiving a buffered body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn bytes(body: Body) -> Result<Bytes, String> {
    match tokio::time::timeout(READ_TIMEOUT, axum::body::to_bytes(body, BYTES_MAX)).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(_)) => Err(format!("the body is incomplete, or has more than {BYTES_MAX} bytes")),
        Err(_) => Err(timed_out()),
    }
}

pub(super) async fn json<T: DeserializeOwned>(body: Body) -> Result<T, String> {
    parse(&bytes(body).await?)
}

/// Reads a body that may exceed [`BYTES_MAX`]. Such a body waits for a permit, which the caller
/// holds for as long as the value.
pub(super) async fn large_json<T: DeserializeOwned>(
    body: Body,
    permits: &Semaphore,
) -> Result<(T, Option<SemaphorePermit<'_>>), String> {
    let read = async {
        let mut chunks = body.into_data_stream();
        let mut text = Vec::new();
        let mut permit = None;
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|_| "the body is incomplete".to_owned())?;
            if text.len() + chunk.len() > LARGE_BYTES_MAX {
                let limit = LARGE_BYTES_MAX >> 20;
                return Err(format!("the body exceeds {limit} MiB: upload the data as a file"));
            }
            text.extend_from_slice(&chunk);
            if text.len() > BYTES_MAX && permit.is_none() {
                permit = permits.acquire().await.ok();
            }
        }
        Ok((text, permit))
    };
    let (text, permit) =
        tokio::time::timeout(READ_TIMEOUT, read).await.map_err(|_| timed_out())??;
    Ok((parse(&text)?, permit))
}

fn timed_out() -> String {
    format!("timed out after {} s reading the body", READ_TIMEOUT.as_secs())
}

/// Parses JSON. Empty input counts as an empty object. Errors name the invalid field.
pub(super) fn parse<T: DeserializeOwned>(text: &[u8]) -> Result<T, String> {
    let text = if text.trim_ascii().is_empty() { b"{}".as_slice() } else { text };
    let mut reader = serde_json::Deserializer::from_slice(text);
    serde_path_to_error::deserialize(&mut reader).map_err(|error| match error.path().to_string() {
        root if root == "." => error.inner().to_string(),
        path => format!("{path}: {}", error.inner()),
    })
}

pub(super) fn reply(status: StatusCode, value: &impl Serialize) -> Response<Body> {
    let text = serde_json::to_vec(value).expect("responses have only string keys");
    let mut response = with_content_type("application/json", text.into());
    *response.status_mut() = status;
    response
}

pub(super) fn with_content_type(content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    // Content from a sandbox must never be rendered as a page of this origin.
    headers.insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    response
}

pub(super) fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}
