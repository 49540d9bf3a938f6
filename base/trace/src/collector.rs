//! The OTLP/HTTP client. It follows no redirects and uses no proxy.

use std::{error::Error, io, iter, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header::CONTENT_TYPE};
use http_body_util::{BodyExt, Full, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use rustls::{ClientConfig, RootCertStore};

use crate::Config;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(4)];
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
    pub(crate) fn new(config: &Config) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(config.ca.iter().cloned());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_http1()
            .build();
        let mut headers = config.headers.clone();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        let client = Client::builder(TokioExecutor::new()).build(connector);
        Ok(Self { client, url: config.url.clone(), headers })
    }

    /// Sends an encoded batch, and retries transient failures.
    pub(crate) async fn export(&self, body: Bytes) -> io::Result<()> {
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let result = tokio::time::timeout(REQUEST_TIMEOUT, self.post(body.clone())).await;
            let (error, is_transient) = match result {
                Ok(Ok(status)) if status.is_success() => return Ok(()),
                Ok(Ok(status)) => {
                    let error = io::Error::other(format!("the collector responded with {status}"));
                    (error, RETRYABLE.contains(&status.as_u16()))
                }
                Ok(Err(error)) => (error, true),
                Err(elapsed) => (io::Error::from(elapsed), true),
            };
            match delays.next() {
                Some(delay) if is_transient => tokio::time::sleep(delay).await,
                _ => return Err(error),
            }
        }
    }

    async fn post(&self, body: Bytes) -> io::Result<StatusCode> {
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.clone();
        *request.headers_mut() = self.headers.clone();
        let response = self.client.request(request).await.map_err(|error| root_cause(&error))?;
        let status = response.status();
        // The body is read only so that the connection can be reused.
        let _ = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        Ok(status)
    }
}

fn root_cause(error: &(dyn Error + 'static)) -> io::Error {
    let causes = iter::successors(Some(error), |&cause| cause.source());
    io::Error::other(causes.last().unwrap_or(error).to_string())
}
