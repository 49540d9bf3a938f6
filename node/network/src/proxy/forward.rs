//! Forwards the requests of one intercepted connection to its host, over verified TLS. Bodies are
//! streamed unchanged, and redirects go back to the pod.

use std::{
    convert::Infallible,
    error::Error,
    io,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use boss_base::tasks::OnExit;
use boss_proto::credentials::host_matches;
use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join};
use http::{
    HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
    header::{
        ALT_SVC, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, EXPECT, HOST, TRANSFER_ENCODING,
        UPGRADE,
    },
    request::Parts,
    uri::{Authority, Scheme},
};
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::{
    body::{Body as _, Incoming},
    ext::ReasonPhrase,
    server::conn::{http1, http2},
    service::service_fn,
    upgrade::{self, OnUpgrade},
};
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::Client,
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

use super::{
    body::ForwardedBody,
    dial::Route,
    inject::{self, Redactions, Refusal},
    slots::Slot,
};

/// The limit for the head of a message, and for the buffer of one body.
const BUFFER_BYTES: u32 = 64 << 10;
/// The HTTP/2 flow control window of one response.
const WINDOW_BYTES: u32 = 256 << 10;
const HEADERS_MAX: usize = 1_000;
const STREAMS_MAX: u32 = 100;
const IDLE_CONNECTIONS_MAX: usize = 4;
const IDLE_TIMEOUT: Duration = Duration::from_secs(50);

type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Opens the TCP connections for one connection of a pod.
#[derive(Clone)]
struct Connector(Arc<Route>);

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<TcpStream>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let route = Arc::clone(&self.0);
        Box::pin(async move { route.connect(uri.host()).await.map(TokioIo::new) })
    }
}

struct Forwarder {
    route: Arc<Route>,
    /// The SNI of the connection.
    host: String,
    /// Whether the node resolves the host to the connection's destination.
    is_resolved: bool,
    client: Client<HttpsConnector<Connector>, ForwardedBody>,
}

/// Serves the decrypted connection.
pub(super) async fn serve(
    route: Route,
    host: String,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    is_http2: bool,
) -> hyper::Result<()> {
    let route = Arc::new(route);
    let is_resolved = route.leads_to(&host).await;
    let client = client(&route, is_http2);
    let forwarder = Arc::new(Forwarder { route, host, is_resolved, client });
    let service =
        service_fn(move |request: Request<Incoming>| respond(Arc::clone(&forwarder), request));
    let stream = TokioIo::new(stream);
    if is_http2 {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        // The pod is one hop away, so a larger window would only fill buffers.
        builder.initial_stream_window_size(BUFFER_BYTES).auto_date_header(false);
        builder.max_concurrent_streams(STREAMS_MAX).max_header_list_size(BUFFER_BYTES);
        builder.max_send_buf_size(BUFFER_BYTES as usize).serve_connection(stream, service).await
    } else {
        let mut builder = http1::Builder::new();
        builder.max_buf_size(BUFFER_BYTES as usize).max_headers(HEADERS_MAX);
        builder.preserve_header_case(true).auto_date_header(false);
        builder.serve_connection(stream, service).with_upgrades().await
    }
}

fn client(route: &Arc<Route>, is_http2: bool) -> Client<HttpsConnector<Connector>, ForwardedBody> {
    let mut tls = route.proxy.tls.clone();
    // A client of HTTP/1.1 may upgrade to WebSocket, which needs the same version upstream.
    tls.alpn_protocols.extend(is_http2.then(|| b"h2".to_vec()));
    tls.alpn_protocols.push(b"http/1.1".to_vec());
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
        .http1_max_buf_size(BUFFER_BYTES as usize)
        .http1_max_headers(HEADERS_MAX)
        .http1_preserve_header_case(true)
        .http2_max_header_list_size(BUFFER_BYTES)
        .http2_max_send_buf_size(BUFFER_BYTES as usize)
        .http2_initial_stream_window_size(WINDOW_BYTES)
        .build(HttpsConnector::from((Connector(Arc::clone(route)), tls)))
}

fn respond(
    forwarder: Arc<Forwarder>,
    request: Request<Incoming>,
) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
    Box::pin(async move { Ok(forwarder.forward(request).await.unwrap_or_else(error_response)) })
}

impl Forwarder {
    async fn forward(&self, mut request: Request<Incoming>) -> Result<Response<Body>, Refusal> {
        let Route { proxy, pod, destination, source } = &*self.route;
        if !self.is_resolved {
            let message =
                format!("the node does not resolve {} to {}", self.host, destination.ip());
            return Err(Refusal::forbidden(message));
        }
        let config = source.current().map_err(|_| Refusal::unavailable("the pod is unknown"))?;
        let slot = proxy.slots.take(&config.namespace, *pod);
        let slot = slot.ok_or_else(|| Refusal::unavailable("too many connections and requests"))?;
        // The firewall may allow the address for another name, or as part of a network.
        if config.denied_hosts.iter().any(|pattern| host_matches(pattern, &self.host)) {
            return Err(Refusal::forbidden(format!("{} is in spec.network.deny", self.host)));
        }
        let protocol = request.headers().get(UPGRADE);
        let is_websocket =
            protocol.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"websocket"));
        let pod_upgrade = is_websocket.then(|| upgrade::on(&mut request));
        let (mut head, body) = request.into_parts();
        head.uri = target(&head, &self.host, destination.port())?;
        // Without this header, hyper drops the body of a GET for a host that has only HTTP/1.1.
        if !body.is_end_stream() && !head.headers.contains_key(CONTENT_LENGTH) {
            head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        let body = ForwardedBody::new(body, head.version, Redactions::default(), None);
        let expectation = head.headers.get(EXPECT).filter(|_| head.version == Version::HTTP_11);
        let expects_continue =
            expectation.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        clean_headers(&mut head, is_websocket);
        // The client uses HTTP/2 if the host offers it.
        head.version = Version::HTTP_11;
        let redactions = inject::apply(&config.rules, &self.host, destination.port(), &mut head)?;

        let mut request = Request::from_parts(head, body);
        if expects_continue {
            ForwardedBody::hold_until_continue(&mut request);
        }
        let response = self.client.request(request).await;
        let mut response = response.map_err(|error| bad_gateway(&self.host, &error))?;
        let mut slot = Some(slot);
        if let Some(pod_upgrade) = pod_upgrade
            && response.status() == StatusCode::SWITCHING_PROTOCOLS
        {
            let relay = relay(pod_upgrade, upgrade::on(&mut response), slot.take());
            proxy.tasks.spawn("websocket", OnExit::Log, relay);
        }
        redactions.apply(response.headers_mut());
        // The reason phrase could echo a value too.
        let reason = response.extensions().get::<ReasonPhrase>();
        if reason.is_some_and(|reason| redactions.is_revealed_by(reason.as_bytes())) {
            response.extensions_mut().remove::<ReasonPhrase>();
        }
        // HTTP/3 would not pass the proxy.
        response.headers_mut().remove(ALT_SVC);
        let version = response.version();
        Ok(response.map(|body| ForwardedBody::new(body, version, redactions, slot).boxed_unsync()))
    }
}

async fn relay(pod: OnUpgrade, server: OnUpgrade, _slot: Option<Slot>) {
    if let Ok((pod, server)) = try_join(pod, server).await {
        // Either side may just disconnect.
        let _ =
            tokio::io::copy_bidirectional(&mut TokioIo::new(pod), &mut TokioIo::new(server)).await;
    }
}

/// Returns the URI to request. A server with several tenants routes by `Host`, so every host in
/// the request must be the one whose certificate is verified.
fn target(head: &Parts, host: &str, port: u16) -> Result<Uri, Refusal> {
    if [Method::CONNECT, Method::TRACE]
        .iter()
        .any(|method| method.as_str().eq_ignore_ascii_case(head.method.as_str()))
    {
        return Err(Refusal::forbidden(format!("the method {} is not allowed", head.method)));
    }
    let is_host = |authority: &Authority| {
        authority.host().trim_end_matches('.').eq_ignore_ascii_case(host)
            && authority.port_u16().is_none_or(|named| named == port)
    };
    let mut headers = head.headers.get_all(HOST).iter();
    if !head.uri.authority().is_none_or(is_host)
        || !headers
            .all(|value| Authority::try_from(value.as_bytes()).is_ok_and(|named| is_host(&named)))
    {
        return Err(Refusal::forbidden(format!("the Host header must equal the SNI, {host}")));
    }
    let authority = if port == 443 { host.to_owned() } else { format!("{host}:{port}") };
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    let uri = Uri::builder().scheme(Scheme::HTTPS).authority(authority).path_and_query(path);
    uri.build().map_err(|_| Refusal::forbidden("the request target is invalid"))
}

/// Removes what could change how the host frames or routes the request. The other headers keep
/// their order, which `HeaderMap::remove` would change.
fn clean_headers(head: &mut Parts, is_websocket: bool) {
    let is_http2 = head.version == Version::HTTP_2;
    let host = head.uri.host().unwrap_or_default();
    let with_port = format!("{host}:{}", head.uri.port_u16().unwrap_or(443));
    let authority = head.uri.authority().map_or("", Authority::as_str);
    let sent = std::mem::take(&mut head.headers);
    let headers = &mut head.headers;
    for (name, value) in &sent {
        let is = |text: &str| value.as_bytes().eq_ignore_ascii_case(text.as_bytes());
        let is_kept = match name.as_str() {
            // Without it, the client adds the canonical form.
            "host" => !is_http2 && !headers.contains_key(HOST) && (is(authority) || is(&with_port)),
            "connection" => is_websocket || is("close") || is("keep-alive"),
            "upgrade" => is_websocket,
            "content-length" => !sent.contains_key(TRANSFER_ENCODING),
            "forwarded" | "x-forwarded-host" => false,
            _ => true,
        };
        if is_kept {
            headers.append(name, value.clone());
        }
    }
    if is_websocket {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    }
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    // HTTP/2 may split this header, and HTTP/1.1 may not.
    let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if is_http2
        && cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

fn bad_gateway(host: &str, error: &(dyn Error + 'static)) -> Refusal {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    Refusal {
        status: StatusCode::BAD_GATEWAY,
        message: format!("request to {host} failed: {cause}"),
    }
}

fn error_response(refusal: Refusal) -> Response<Body> {
    let text = Bytes::from(format!("boss credential proxy: {}\n", refusal.message));
    let mut response =
        Response::new(Full::new(text).map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = refusal.status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}
