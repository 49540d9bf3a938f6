//! A minimal HTTP client for identity providers: one request per connection, over TLS, with limits
//! on time and size. It follows no redirects and uses no proxy.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use boss_base::tls::Trust;
use http::{
    Method, Request, Uri,
    header::{ACCEPT, CONTENT_TYPE, HOST},
};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

/// The timeout for a whole request.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum response size. Providers' documents are a few KiB.
const BODY_BYTES_MAX: usize = 256 * 1024;
/// The error of a request that got no response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The URL is not allowed.
    #[error("invalid URL {url:?}: {problem}")]
    InvalidUrl {
        /// The URL.
        url: String,
        /// The reason.
        problem: &'static str,
    },
    /// The CA certificates cannot be loaded.
    #[error("{}: {problem}", path.display())]
    CaBundle {
        /// The path of the CA file.
        path: PathBuf,
        /// The reason.
        problem: String,
    },
    /// The host did not respond in time, or not with HTTP.
    #[error("request to {host} failed: {problem}")]
    Unreachable {
        /// The host.
        host: String,
        /// The cause.
        problem: String,
    },
    /// The TLS handshake with the host failed.
    #[error("TLS handshake with {host} failed: {problem}")]
    Untrusted {
        /// The host.
        host: String,
        /// The cause.
        problem: String,
    },
}

impl Error {
    /// Whether the same request may succeed later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::InvalidUrl { .. } | Self::CaBundle { .. } | Self::Untrusted { .. } => false,
        }
    }
}

/// An HTTP response of any status.
#[derive(Clone)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The body, which may hold tokens.
    pub body: Vec<u8>,
}

/// An HTTPS client. Plain HTTP is allowed only to loopback.
pub struct HttpClient {
    tls: Arc<ClientConfig>,
}

impl HttpClient {
    /// Creates a client that trusts the CAs in a file, or else the system trust store.
    pub fn new(ca_file: Option<&Path>) -> Result<Self, Error> {
        let trust = Trust::file_or_system(ca_file).map_err(|error| Error::CaBundle {
            path: ca_file.map(Path::to_owned).unwrap_or_default(),
            problem: error.to_string(),
        })?;
        Ok(Self { tls: Arc::new(trust.client_config()) })
    }

    /// Sends a GET request.
    pub async fn get(&self, url: &str) -> Result<HttpResponse, Error> {
        self.send(Method::GET, url, None).await
    }

    /// Sends a form with a POST request.
    pub async fn post_form(
        &self,
        url: &str,
        fields: &[(&str, &str)],
    ) -> Result<HttpResponse, Error> {
        let pairs: Vec<_> =
            fields.iter().map(|(name, value)| format!("{name}={}", form_encoded(value))).collect();
        self.send(Method::POST, url, Some(pairs.join("&"))).await
    }

    async fn send(
        &self,
        method: Method,
        url: &str,
        form: Option<String>,
    ) -> Result<HttpResponse, Error> {
        let target = Target::parse(url)?;
        let unreachable =
            |problem: String| Error::Unreachable { host: target.host.clone(), problem };
        let exchange = async {
            let tcp = TcpStream::connect((&*target.host, target.port)).await;
            let tcp = tcp.map_err(|error| unreachable(error.to_string()))?;
            if !target.tls {
                // `localhost` might resolve to another machine.
                let is_local = tcp.peer_addr().is_ok_and(|address| address.ip().is_loopback());
                return if is_local {
                    self.exchange(&target, method, form, tcp).await
                } else {
                    Err(target.insecure(url))
                };
            }
            let name = ServerName::try_from(target.host.clone())
                .map_err(|error| unreachable(error.to_string()))?;
            let stream =
                tokio_rustls::TlsConnector::from(self.tls.clone()).connect(name, tcp).await;
            let stream = stream.map_err(|error| Error::Untrusted {
                host: target.host.clone(),
                problem: error.to_string(),
            })?;
            self.exchange(&target, method, form, stream).await
        };
        let result = tokio::time::timeout(TIMEOUT, exchange).await;
        result.unwrap_or_else(|_| Err(unreachable(format!("timed out after {TIMEOUT:?}"))))
    }

    async fn exchange(
        &self,
        target: &Target,
        method: Method,
        form: Option<String>,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<HttpResponse, Error> {
        let unreachable =
            |problem: String| Error::Unreachable { host: target.host.clone(), problem };
        let mut request = Request::builder()
            .method(method)
            .uri(&target.path)
            .header(HOST, &target.authority)
            .header(ACCEPT, "application/json");
        if form.is_some() {
            request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let body = Full::new(Bytes::from(form.unwrap_or_default()));
        let request = request.body(body).map_err(|error| unreachable(error.to_string()))?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|error| unreachable(error.to_string()))?;
        let receiving = async {
            let response = sender
                .send_request(request)
                .await
                .map_err(|error| unreachable(error.to_string()))?;
            let status = response.status().as_u16();
            let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await;
            let body = body.map_err(|error| unreachable(error.to_string()))?.to_bytes().to_vec();
            Ok(HttpResponse { status, body })
        };
        tokio::pin!(connection, receiving);
        tokio::select! {
            response = &mut receiving => response,
            // The connection may close with the last byte of the response, which must still be
            // read.
            _ = &mut connection => receiving.await,
        }
    }
}

/// Checks that a URL is allowed, and returns its host.
pub fn check_url(url: &str) -> Result<String, Error> {
    Target::parse(url).map(|target| target.host)
}

/// The parts of a URL.
struct Target {
    tls: bool,
    host: String,
    authority: String,
    port: u16,
    path: String,
}

impl Target {
    fn parse(url: &str) -> Result<Self, Error> {
        let bad = |problem| Error::InvalidUrl { url: url.to_owned(), problem };
        let uri: Uri = url.parse().map_err(|_| bad("malformed syntax"))?;
        let authority = uri.authority().ok_or_else(|| bad("the host is missing"))?;
        if authority.as_str().contains('@') {
            return Err(bad("must not contain a user name"));
        }
        let host = authority.host();
        let host = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'))
            .unwrap_or(host)
            .to_owned();
        let tls = match uri.scheme_str() {
            Some("https") => true,
            Some("http") if is_loopback_host(&host) => false,
            Some("http") => return Err(bad(INSECURE)),
            _ => return Err(bad("must start with https:// or http://")),
        };
        let port = authority.port_u16().unwrap_or(if tls { 443 } else { 80 });
        let path = uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
        Ok(Self { tls, host, authority: authority.to_string(), port, path })
    }

    fn insecure(&self, url: &str) -> Error {
        Error::InvalidUrl { url: url.to_owned(), problem: INSECURE }
    }
}

const INSECURE: &str =
    "plain http is allowed only to loopback, because an eavesdropper could log in";

fn is_loopback_host(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Percent-encodes a value for `application/x-www-form-urlencoded`.
fn form_encoded(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' => {
                encoded.push(char::from(byte))
            }
            _ => encoded.push_str(&format!("%{byte:02X}")),
        }
    }
    encoded
}

#[cfg(test)]
mod tests;
