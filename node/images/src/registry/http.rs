//! The HTTP client for registries, with the system's or a registry's own CAs, and the proxies of
//! the environment.

use std::{path::Path, sync::Arc, time::Duration};

use boss_base::{
    http_client::{self, Body, Builder, Client},
    tasks::Tasks,
    tls::Trust,
};
use bytes::Bytes;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::client::proxy::matcher::Matcher;

use super::transport_error::TransportError;
use crate::Error;

/// The timeout until the response headers. A pull-through mirror first queries its upstream.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// An HTTP client for registries. Clones share their connections.
#[derive(Clone)]
pub(crate) struct Http {
    client: Client,
    has_system_cas: bool,
}

impl Http {
    /// Creates a client that trusts the CAs in the given file, in addition to the system's.
    pub(crate) fn new(
        ca_file: Option<&Path>,
        proxies: Arc<Matcher>,
        tasks: &Tasks,
    ) -> Result<Self, Error> {
        let mut trust = Trust::system();
        let has_system_cas = !trust.is_empty();
        if let Some(path) = ca_file {
            trust = trust.with_file(path).map_err(Error::io("read the certificates in", path))?;
        }
        let (proxies, tasks) = (Some(proxies), Some(tasks.clone()));
        let client = Builder { proxies, tasks, ..Builder::new(trust) }.build();
        Ok(Self { client, has_system_cas })
    }

    /// Sends one request and waits for the response headers.
    pub(crate) async fn send(
        &self,
        request: Request<Bytes>,
    ) -> Result<Response<Incoming>, TransportError> {
        self.send_with_timeout(request.map(http_client::body), RESPONSE_TIMEOUT).await
    }

    /// Sends one request with a custom timeout, for large uploads.
    pub(super) async fn send_with_timeout(
        &self,
        request: Request<Body>,
        timeout: Duration,
    ) -> Result<Response<Incoming>, TransportError> {
        match tokio::time::timeout(timeout, self.client.send(request)).await {
            Ok(result) => result
                .map_err(|error| TransportError::from_connection_error(error, self.has_system_cas)),
            Err(_) => Err(TransportError::TimedOut(timeout)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_system_cas_are_reported_as_a_node_problem() {
        let error = rustls::Error::from(rustls::CertificateError::UnknownIssuer);
        let error = http_client::Error::of(&std::io::Error::other(error));
        assert!(
            TransportError::from_connection_error(error.clone(), false)
                .to_string()
                .contains("no system CA certificates")
        );
        assert!(
            TransportError::from_connection_error(error, true)
                .to_string()
                .contains("(invalid peer certificate: UnknownIssuer): set ca")
        );
    }
}
