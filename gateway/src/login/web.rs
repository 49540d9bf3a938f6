//! A minimal HTTP client for identity providers: one request per connection, over TLS, with limits
//! on time and size. It follows no redirects and uses no proxy.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use boss_base::{
    http_client::{self, Builder, Client, ErrorKind},
    tls::Trust,
};
use http::{
    Method, Request, Uri,
    header::{ACCEPT, CONTENT_TYPE},
};
use http_body_util::{BodyExt, Limited};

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
    client: Box<Client>,
}

impl HttpClient {
    /// Creates a client that trusts the CAs in a file, or else the system trust store.
    pub fn new(ca_file: Option<&Path>) -> Result<Self, Error> {
        let trust = Trust::file_or_system(ca_file).map_err(|error| Error::CaBundle {
            path: ca_file.map(Path::to_owned).unwrap_or_default(),
            problem: error.to_string(),
        })?;
        let builder = Builder {
            idle_timeout: Duration::ZERO,
            allows_remote_http: false,
            ..Builder::new(trust)
        };
        Ok(Self { client: Box::new(builder.build()) })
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
        let host = check_url(url)?;
        let unreachable = |problem: String| Error::Unreachable { host: host.clone(), problem };
        let mut request =
            Request::builder().method(method).uri(url).header(ACCEPT, "application/json");
        if form.is_some() {
            request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let request = request.body(http_client::body(form.unwrap_or_default().into()));
        let request = request.map_err(|error| unreachable(error.to_string()))?;
        let exchange = async {
            let response = self.client.send(request).await.map_err(|error| match error.kind {
                ErrorKind::Connection => unreachable(error.message),
                ErrorKind::RemoteHttp => {
                    Error::InvalidUrl { url: url.to_owned(), problem: INSECURE }
                }
                ErrorKind::NoTls
                | ErrorKind::UnknownIssuer
                | ErrorKind::Expired
                | ErrorKind::Tls => Error::Untrusted { host: host.clone(), problem: error.message },
            })?;
            let status = response.status().as_u16();
            let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await;
            let body = body.map_err(|error| unreachable(error.to_string()))?.to_bytes().to_vec();
            Ok(HttpResponse { status, body })
        };
        let result = tokio::time::timeout(TIMEOUT, exchange).await;
        result.unwrap_or_else(|_| Err(unreachable(format!("timed out after {TIMEOUT:?}"))))
    }
}

/// Checks that a URL is allowed, and returns its host.
pub fn check_url(url: &str) -> Result<String, Error> {
    let bad = |problem| Error::InvalidUrl { url: url.to_owned(), problem };
    let uri: Uri = url.parse().map_err(|_| bad("malformed syntax"))?;
    let authority = uri.authority().ok_or_else(|| bad("the host is missing"))?;
    if authority.as_str().contains('@') {
        return Err(bad("must not contain a user name"));
    }
    match uri.scheme_str() {
        Some("http") if !http_client::is_loopback(&uri) => Err(bad(INSECURE)),
        Some("http" | "https") => Ok(authority.host().trim_matches(['[', ']']).to_owned()),
        _ => Err(bad("must start with https:// or http://")),
    }
}

const INSECURE: &str =
    "plain http is allowed only to loopback, because an eavesdropper could log in";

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
