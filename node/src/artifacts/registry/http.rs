//! The HTTP client for registries: connection pooling, TLS with the system's or a registry's own
//! CAs, and proxies from the environment. It does not follow redirects, since only the caller knows
//! which credentials may go where.

use std::{
    path::Path,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use boss_base::{
    tasks::{OnExit, Tasks},
    tls::Trust,
};
use bytes::Bytes;
use http::{Request, Response, Uri, uri::Scheme};
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::body::Incoming;
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::{
        legacy::{
            Client,
            connect::{HttpConnector, proxy::Tunnel},
        },
        proxy::matcher::Matcher,
    },
    rt::TokioIo,
};
use tokio::net::TcpStream;
use tower::Service;

use super::transport_error::TransportError;
use crate::artifacts::Error;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout until the response headers. A pull-through mirror first queries its upstream.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The body of a request.
pub(super) type Body = UnsyncBoxBody<Bytes, std::io::Error>;

pub(super) fn box_body(body: Full<Bytes>) -> Body {
    body.map_err(|never| -> std::io::Error { match never {} }).boxed_unsync()
}

/// An HTTP client for registries. Clones share their connections.
#[derive(Clone)]
pub(in crate::artifacts) struct Http {
    client: Client<HttpsConnector<ProxyConnector>, Body>,
    has_system_cas: bool,
}

impl Http {
    /// Creates a client that trusts the CAs in the given file, in addition to the system's.
    pub(in crate::artifacts) fn new(
        ca_file: Option<&Path>,
        proxies: Arc<Matcher>,
        tasks: &Tasks,
    ) -> Result<Self, Error> {
        let mut direct = HttpConnector::new();
        direct.enforce_http(false);
        direct.set_nodelay(true);
        direct.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let route = ProxyConnector { direct, proxies };
        let mut trust = Trust::system();
        let has_system_cas = !trust.is_empty();
        if let Some(path) = ca_file {
            trust = trust.with_file(path).map_err(Error::io("read the certificates in", path))?;
        }
        let connector = HttpsConnector::from((route, Arc::new(trust.client_config())));
        let client = Client::builder(ConnectionExecutor(tasks.clone())).build(connector);
        Ok(Self { client, has_system_cas })
    }

    /// Sends one request and waits for the response headers.
    pub(in crate::artifacts) async fn send(
        &self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, TransportError> {
        self.send_with_timeout(request.map(box_body), RESPONSE_TIMEOUT).await
    }

    /// Sends one request with a custom timeout, for large uploads.
    pub(super) async fn send_with_timeout(
        &self,
        request: Request<Body>,
        timeout: Duration,
    ) -> Result<Response<Incoming>, TransportError> {
        match tokio::time::timeout(timeout, self.client.request(request)).await {
            Ok(result) => result.map_err(|error| {
                TransportError::from_connection_error(&error, self.has_system_cas)
            }),
            Err(_) => Err(TransportError::TimedOut(timeout)),
        }
    }
}

/// Runs the client's connections as supervised tasks.
#[derive(Clone)]
struct ConnectionExecutor(Tasks);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for ConnectionExecutor {
    fn execute(&self, connection: F) {
        // An idle pooled connection must not delay the agent's shutdown.
        let token = self.0.token();
        let run = async move { token.run_until_cancelled(connection).await.unwrap_or_default() };
        self.0.spawn("registry-connection", OnExit::Log, run);
    }
}

/// Connects directly or through a proxy.
#[derive(Clone)]
struct ProxyConnector {
    direct: HttpConnector,
    proxies: Arc<Matcher>,
}

impl Service<Uri> for ProxyConnector {
    type Response = TokioIo<TcpStream>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.direct.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        // Plain HTTP only goes to registries that the configuration names, which are local, so it
        // uses no proxy.
        let proxy = if uri.scheme() == Some(&Scheme::HTTPS) && !is_loopback(&uri) {
            self.proxies.intercept(&uri)
        } else {
            None
        };
        let Some(proxy) = proxy else {
            let connecting = self.direct.call(uri);
            return Box::pin(async move { Ok(connecting.await?) });
        };
        let mut tunnel = Tunnel::new(proxy.uri().clone(), self.direct.clone());
        if let Some(login) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(login.clone());
        }
        let address = proxy.uri().authority().map(ToString::to_string).unwrap_or_default();
        Box::pin(async move {
            let connected = tunnel.call(uri).await;
            connected.map_err(|error| {
                format!("cannot connect through the proxy {address}: {error}").into()
            })
        })
    }
}

/// Whether the URI points to this machine, which no proxy can reach.
fn is_loopback(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_system_cas_are_reported_as_a_node_problem() {
        let error = rustls::Error::from(rustls::CertificateError::UnknownIssuer);
        assert!(
            TransportError::from_connection_error(&error, false)
                .to_string()
                .contains("no system CA certificates")
        );
        assert!(
            TransportError::from_connection_error(&error, true)
                .to_string()
                .contains("(invalid peer certificate: UnknownIssuer): set ca")
        );
    }
}
