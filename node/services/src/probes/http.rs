//! Probes a container over HTTP or HTTPS. As in Kubernetes, the certificate is not verified: the
//! prober already knows which container it is connected to.

use std::{io, net::SocketAddr, pin::pin, sync::Arc};

use boss_base::tls::Trust;
use boss_node_runtime::guest::{Connection, Guest};
use http::{HeaderMap, HeaderName, HeaderValue, Request, header, response::Parts};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{action::Get, error::Error, url::Url};

/// The statuses that count as success.
const SUCCESS_STATUSES: std::ops::Range<u16> = 200..400;
const REDIRECTS: [u16; 5] = [301, 302, 303, 307, 308];
const REQUESTS_MAX: usize = 10;
/// Servers and proxies recognize probes by the kubelet's user agent, and skip logging or
/// authentication for them.
const PROBE_AGENT: &str = concat!("kube-probe/1.34 boss-probe/", env!("CARGO_PKG_VERSION"));
const HOOK_AGENT: &str = concat!("kube-lifecycle/1.34 boss-probe/", env!("CARGO_PKG_VERSION"));

/// Sends the request, follows redirects on the same host, and checks the status of the last
/// response. Later connections go to the address of the first, even if the name now resolves
/// differently.
pub(super) async fn check(
    mut stream: Connection,
    peer: SocketAddr,
    get: &Get,
    guest: &dyn Guest,
) -> Result<(), Error> {
    let mut url = Url::for_request(get, peer);
    let mut headers = headers(get)?;
    for _ in 0..REQUESTS_MAX {
        match send(stream, &url, headers.clone()).await? {
            SendOutcome::Response(response) => {
                match redirect(&response).and_then(|location| url.follow(&location)) {
                    Some(next) => url = next,
                    None if get.is_hook || SUCCESS_STATUSES.contains(&response.status.as_u16()) => {
                        return Ok(());
                    }
                    None => return Err(Error::HttpStatus(response.status.as_u16())),
                }
            }
            SendOutcome::TlsFailed(error) if get.is_hook && is_plaintext_peer(&error) => {
                url.has_tls = false;
                headers.remove(header::AUTHORIZATION);
            }
            SendOutcome::TlsFailed(error) => return Err(Error::TlsHandshake(error)),
        }
        let connected = guest.dial(SocketAddr::new(peer.ip(), url.port)).await;
        stream = connected.map_err(|cause| Error::Redial { port: url.port, cause })?;
    }
    Err(Error::Redirects(REQUESTS_MAX))
}

/// The outcome of one request.
enum SendOutcome {
    Response(Parts),
    /// The handshake failed.
    TlsFailed(io::Error),
}

async fn send(stream: Connection, url: &Url, mut headers: HeaderMap) -> Result<SendOutcome, Error> {
    let host = HeaderValue::from_str(&url.authority)?;
    headers.insert(header::HOST, host);
    let request = Request::get(&*url.target).body(Empty::new());
    let mut request = request.map_err(Error::Path)?;
    *request.headers_mut() = headers;
    if !url.has_tls {
        return exchange(stream, request).await.map(SendOutcome::Response);
    }
    let name = ServerName::try_from(url.host.clone())?;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(Trust::any().client_config()));
    match connector.connect(name, stream).await {
        Ok(stream) => exchange(stream, request).await.map(SendOutcome::Response),
        Err(error) => Ok(SendOutcome::TlsFailed(error)),
    }
}

fn redirect(response: &Parts) -> Option<String> {
    let location = response.headers.get(header::LOCATION).filter(|value| !value.is_empty())?;
    REDIRECTS
        .contains(&response.status.as_u16())
        .then(|| String::from_utf8_lossy(location.as_bytes()).into_owned())
}

fn is_plaintext_peer(error: &io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(rustls::Error::InvalidMessage(_))
    )
}

/// The pod's headers replace the defaults, and an empty one removes its default.
fn headers(get: &Get) -> Result<HeaderMap, Error> {
    let mut headers = HeaderMap::new();
    for (name, value) in &get.headers {
        let name: HeaderName = name.parse().map_err(|_| Error::HeaderName(name.clone()))?;
        headers.append(name, HeaderValue::from_bytes(value.as_bytes())?);
    }
    let agent = if get.is_hook { HOOK_AGENT } else { PROBE_AGENT };
    for (name, default) in
        [(header::USER_AGENT, agent), (header::ACCEPT, "*/*"), (header::CONNECTION, "close")]
    {
        match headers.get(&name).map(HeaderValue::is_empty) {
            None => drop(headers.insert(name, HeaderValue::from_static(default))),
            Some(true) => drop(headers.remove(name)),
            Some(false) => {}
        }
    }
    Ok(headers)
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Empty<&'static [u8]>>,
) -> Result<Parts, Error> {
    let mut builder = hyper::client::conn::http1::Builder::new();
    // Some minimal servers compare header names case-sensitively, and expect title case.
    let opened = builder.title_case_headers(true).handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = opened?;
    let mut connection = pin!(connection);
    let mut pending = pin!(sender.send_request(request));
    let mut is_closed = false;
    let response = loop {
        tokio::select! {
            biased;
            result = &mut pending => break result?,
            _ = &mut connection, if !is_closed => is_closed = true,
        }
    };
    Ok(response.into_parts().0)
}
