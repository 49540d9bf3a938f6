//! The HTTP/1.1 client of every outside service, such as a bucket, a registry or an identity
//! provider. It follows no redirects, because only the caller knows which credentials may go where.

use std::{
    error::Error as StdError,
    io, iter,
    net::IpAddr,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response, Uri, uri::Scheme};
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::body::Incoming;
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::{
        legacy::{
            self,
            connect::{HttpConnector, proxy::Tunnel},
        },
        proxy::matcher::Matcher,
    },
    rt::{TokioExecutor, TokioIo},
};
use rustls::{CertificateError, InvalidMessage};
use tokio::net::TcpStream;
use tower::Service;

use crate::{
    tasks::{OnExit, Tasks},
    tls::Trust,
};

type BoxError = Box<dyn StdError + Send + Sync>;

/// The body of a request.
pub type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Returns a body that is already in memory.
#[must_use]
pub fn body(bytes: Bytes) -> Body {
    Full::new(bytes).map_err(|never| match never {}).boxed_unsync()
}

/// The settings of a [`Client`].
pub struct Builder {
    /// The servers that are trusted.
    pub trust: Trust,
    /// The timeout of a TCP connection, for all addresses of the host together.
    pub connect_timeout: Duration,
    /// How long an idle connection may be reused. With zero, each request has its own.
    pub idle_timeout: Duration,
    /// The proxies for HTTPS. Plain HTTP and loopback addresses use none.
    pub proxies: Option<Arc<Matcher>>,
    /// Whether plain HTTP may leave this machine.
    pub allows_remote_http: bool,
    /// The tasks whose cancellation closes the connections.
    pub tasks: Option<Tasks>,
}

impl Builder {
    /// Returns the default settings, without a proxy.
    #[must_use]
    pub fn new(trust: Trust) -> Self {
        Self {
            trust,
            connect_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(90),
            proxies: None,
            allows_remote_http: true,
            tasks: None,
        }
    }

    /// Creates the client. It starts no thread and opens no connection.
    #[must_use]
    pub fn build(self) -> Client {
        let Self { trust, proxies, allows_remote_http, .. } = self;
        let mut direct = HttpConnector::new();
        direct.enforce_http(false);
        direct.set_nodelay(true);
        direct.set_connect_timeout(Some(self.connect_timeout));
        let connector = Connector { direct, proxies, allows_remote_http };
        let mut client = match self.tasks {
            Some(tasks) => legacy::Client::builder(Supervised(tasks)),
            None => legacy::Client::builder(TokioExecutor::new()),
        };
        client.pool_idle_timeout(self.idle_timeout);
        if self.idle_timeout.is_zero() {
            client.pool_max_idle_per_host(0);
        }
        Client(client.build(HttpsConnector::from((connector, trust.client_config()))))
    }
}

/// A pool of connections, which clones share.
#[derive(Debug, Clone)]
pub struct Client(legacy::Client<HttpsConnector<Connector>, Body>);

impl Client {
    /// Sends a request, and waits for the headers of the response. It has no timeout of its own.
    pub fn send(
        &self,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Incoming>, Error>> {
        let response = self.0.request(request);
        Box::pin(async { response.await.map_err(|error| Error::of(&error)) })
    }
}

/// The error of a request that got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The class of the error.
    pub kind: ErrorKind,
    /// The root cause. The errors around it only name the layers of the library.
    pub message: String,
}

/// Why a request got no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The server is unreachable, or does not speak HTTP.
    Connection,
    /// The URL is plain HTTP to another machine, against [`Builder::allows_remote_http`].
    RemoteHttp,
    /// The server did not respond with TLS.
    NoTls,
    /// No trusted CA has signed the server's certificate.
    UnknownIssuer,
    /// The server's certificate is trusted itself, but has expired.
    Expired,
    /// The TLS handshake failed for another reason.
    Tls,
}

impl Error {
    /// Classifies an error of a request or of its response body by its root cause.
    #[must_use]
    pub fn of(error: &(dyn StdError + 'static)) -> Self {
        // The `source` of an I/O error skips the error that it wraps.
        let causes =
            iter::successors(Some(error), |&cause| match cause.downcast_ref::<io::Error>() {
                Some(error) => error.get_ref().map(|inner| inner as _),
                None if cause.is::<rustls::Error>() => None,
                None => cause.source(),
            });
        let root = causes.last().unwrap_or(error);
        let kind = match root.downcast_ref() {
            Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
                ErrorKind::NoTls
            }
            // rustls has no variant for a self-signed certificate that is marked as a CA.
            Some(rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::Other(_),
            )) => ErrorKind::UnknownIssuer,
            Some(rustls::Error::InvalidCertificate(CertificateError::Expired)) => {
                ErrorKind::Expired
            }
            Some(_) => ErrorKind::Tls,
            None if root.is::<RemoteHttp>() => ErrorKind::RemoteHttp,
            None => ErrorKind::Connection,
        };
        Self { kind, message: root.to_string() }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("plain HTTP is allowed only to loopback")]
struct RemoteHttp;

/// Whether the URI names this machine.
#[must_use]
pub fn is_loopback(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// Runs connections as supervised tasks.
#[derive(Clone)]
struct Supervised(Tasks);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Supervised {
    fn execute(&self, connection: F) {
        // An idle connection must not delay a shutdown.
        let token = self.0.token();
        let run = async move { token.run_until_cancelled(connection).await.unwrap_or_default() };
        self.0.spawn("http-connection", OnExit::Log, run);
    }
}

/// Connects directly or through a proxy.
#[derive(Clone)]
struct Connector {
    direct: HttpConnector,
    proxies: Option<Arc<Matcher>>,
    allows_remote_http: bool,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<TcpStream>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.direct.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let is_https = uri.scheme() == Some(&Scheme::HTTPS);
        let proxies = self.proxies.as_ref().filter(|_| is_https && !is_loopback(&uri));
        let Some(proxy) = proxies.and_then(|proxies| proxies.intercept(&uri)) else {
            let must_be_local = !is_https && !self.allows_remote_http;
            let connecting = self.direct.call(uri);
            return Box::pin(async move {
                let stream = connecting.await?;
                // The address decides, because `localhost` might resolve to another machine.
                if must_be_local && !stream.inner().peer_addr()?.ip().is_loopback() {
                    return Err(RemoteHttp.into());
                }
                Ok(stream)
            });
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
