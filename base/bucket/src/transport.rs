//! The HTTP client under `object_store`. It follows no redirects and uses no proxy.

use std::{io, path::Path, time::Duration};

use boss_base::{
    http_client::{Builder, Client},
    tls::Trust,
};
use http_body_util::{BodyExt, Limited};
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
        HttpResponseBody, HttpService,
    },
};

use crate::client::OBJECT_BYTES_MAX;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Shorter than the 20 seconds after which S3 closes an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// A connection pool.
#[derive(Debug, Clone)]
pub(crate) struct Transport(Client);

impl Transport {
    /// Creates a client that trusts the CAs in this file, or else the system's.
    pub(crate) fn new(ca: Option<&Path>) -> Result<Self, String> {
        let trust = Trust::file_or_system(ca).map_err(|error| format!("bucket.ca: {error}"))?;
        let (connect_timeout, idle_timeout) = (CONNECT_TIMEOUT, IDLE_TIMEOUT);
        Ok(Self(Builder { connect_timeout, idle_timeout, ..Builder::new(trust) }.build()))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[tonic::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response =
            self.0.send(request.map(|body| body.map_err(io::Error::other).boxed_unsync())).await;
        let response = response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        Ok(response.map(|body| {
            let body = Limited::new(body, OBJECT_BYTES_MAX);
            HttpResponseBody::new(
                body.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error)),
            )
        }))
    }
}
