//! The OTLP/HTTP client. It follows no redirects and uses no proxy.

use std::{io, sync::Arc, time::Duration};

use boss_base::{
    clock::SystemClock,
    http_client::{self, Builder, Client},
    retry::Retries,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header::CONTENT_TYPE};
use http_body_util::{BodyExt, Limited};

use crate::Config;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The status codes after which OTLP allows a retry.
const RETRYABLE: [u16; 4] = [429, 502, 503, 504];
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// A client of one collector.
pub(crate) struct Collector {
    client: Client,
    url: Uri,
    headers: HeaderMap,
}

impl Collector {
    pub(crate) fn new(config: &Config) -> Self {
        let mut headers = config.headers.clone();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        let client = Builder::new(config.ca.clone()).build();
        Self { client, url: config.url.clone(), headers }
    }

    /// Sends an encoded batch, and retries transient failures.
    pub(crate) async fn export(&self, body: Bytes) -> io::Result<()> {
        let mut retries = Retries::new(Arc::new(SystemClock));
        loop {
            let result = tokio::time::timeout(REQUEST_TIMEOUT, self.post(body.clone())).await;
            match result.map_err(io::Error::from).flatten() {
                Ok((status, _)) if status.is_success() => return Ok(()),
                Ok((status, headers)) => {
                    if !RETRYABLE.contains(&status.as_u16()) || !retries.wait(Some(&headers)).await
                    {
                        return Err(io::Error::other(format!(
                            "the collector responded with {status}"
                        )));
                    }
                }
                Err(_) if retries.wait(None).await => {}
                Err(error) => return Err(error),
            }
        }
    }

    async fn post(&self, body: Bytes) -> io::Result<(StatusCode, HeaderMap)> {
        let mut request = Request::new(http_client::body(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.clone();
        *request.headers_mut() = self.headers.clone();
        let response = self.client.send(request).await.map_err(io::Error::other)?;
        let (head, body) = response.into_parts();
        // The body is read only so that the connection can be reused.
        let _ = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        Ok((head.status, head.headers))
    }
}
