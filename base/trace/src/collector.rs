//! The OTLP/HTTP client. It follows no redirects and uses no proxy.

use std::{error::Error, io, iter, sync::Arc, time::Duration};

use boss_base::{clock::SystemClock, retry::Retries};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header::CONTENT_TYPE};
use http_body_util::{BodyExt, Full, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};

use crate::Config;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The status codes after which OTLP allows a retry.
const RETRYABLE: [u16; 4] = [429, 502, 503, 504];
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// A client of one collector.
pub(crate) struct Collector {
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    url: Uri,
    headers: HeaderMap,
}

impl Collector {
    pub(crate) fn new(config: &Config) -> Self {
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(config.ca.clone().client_config())
            .https_or_http()
            .enable_http1()
            .build();
        let mut headers = config.headers.clone();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        let client = Client::builder(TokioExecutor::new()).build(connector);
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
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.clone();
        *request.headers_mut() = self.headers.clone();
        let response = self.client.request(request).await.map_err(|error| root_cause(&error))?;
        let (head, body) = response.into_parts();
        // The body is read only so that the connection can be reused.
        let _ = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        Ok((head.status, head.headers))
    }
}

fn root_cause(error: &(dyn Error + 'static)) -> io::Error {
    let causes = iter::successors(Some(error), |&cause| cause.source());
    io::Error::other(causes.last().unwrap_or(error).to_string())
}
