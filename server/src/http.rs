//! Serves health, readiness, metrics and the token verification keys over plain HTTP, for probes,
//! collectors and proxies on the local network. Exposes no object data.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    Router,
    extract::State,
    http::{
        HeaderValue, StatusCode,
        header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE},
    },
    middleware::map_response,
    response::{IntoResponse, Response},
    routing::{MethodRouter, get},
};
use boss_base::{
    net::{Connection, Port},
    shares::{Limits, Share, Shares},
    telemetry::Metrics,
};
use boss_proto::{
    kind::Kind,
    limits::{HTTP_CONNECTIONS_MAX, HTTP_CONNECTIONS_PER_SOURCE_MAX},
};
use boss_raft::{Handle, ReadError};
use boss_raft_state::View;
use boss_server_access::auth::Authenticator;
use boss_server_api::permissions::{HTTP_ROUTES, KEY_SET_PATH};
use boss_server_membership::pki::self_revocation::RevocationStatus;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Sleep,
};
use tokio_util::sync::CancellationToken;

use crate::gauges::Gauges;

/// The backoff after a failed accept.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The timeout of the readiness check. It must respond before the probe itself times out.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

/// The time in which a client must send its request and read the response. Probes need a fraction
/// of it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The limits on concurrent connections.
const CONNECTION_LIMITS: Limits = Limits {
    per_subject: HTTP_CONNECTIONS_PER_SOURCE_MAX,
    total: HTTP_CONNECTIONS_MAX,
    guaranteed: 0,
};

/// The start of the HTTP/2 preface, which this port rejects. The HTTP library supports HTTP/2
/// because gRPC needs it, but it would allow many requests on one connection, and ping responses
/// would keep a connection open forever.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0";

/// The state that the HTTP handlers read.
#[derive(Clone)]
pub(crate) struct Probes {
    raft: Handle,
    metrics: Option<(Metrics, Gauges)>,
    stopping: CancellationToken,
    revocation_status: RevocationStatus,
    published: Option<TokenKeyPublisher>,
}

/// The data published to external verifiers of this cluster's tokens.
#[derive(Clone)]
struct TokenKeyPublisher {
    authenticator: Authenticator,
    /// The cluster's issuer URL.
    issuer: Option<String>,
}

impl Probes {
    /// Creates the handler state of one server. Without `metrics`, /metrics responds with 404.
    #[must_use]
    pub(crate) fn new(
        raft: Handle,
        metrics: Option<(Metrics, Gauges)>,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            raft,
            metrics,
            stopping,
            revocation_status: RevocationStatus::default(),
            published: None,
        }
    }

    /// Reports the server as not ready while its certificate is revoked.
    #[must_use]
    pub(crate) fn with_revocation_status(self, revocation_status: RevocationStatus) -> Self {
        Self { revocation_status, ..self }
    }

    /// Also publishes the token verification keys, and a discovery document if `issuer` is set.
    #[must_use]
    pub(crate) fn with_token_keys(
        self,
        authenticator: Authenticator,
        issuer: Option<String>,
    ) -> Self {
        Self { published: Some(TokenKeyPublisher { authenticator, issuer }), ..self }
    }
}

/// Serves HTTP until `shutdown` is cancelled.
pub(crate) async fn serve(port: Port, probes: Probes, shutdown: CancellationToken) {
    let listener =
        LimitedListener { port, slots: Shares::new(CONNECTION_LIMITS), timeout: RESPONSE_TIMEOUT };
    if let Err(error) = axum::serve(listener, close_after_response(router(probes)))
        .with_graceful_shutdown(shutdown.cancelled_owned())
        .await
    {
        tracing::error!(%error, "failed to serve health and metrics");
    }
}

/// Closes each connection after one response. A client that reused it could hit the timeout during
/// its next request.
fn close_after_response(router: Router) -> Router {
    router.layer(map_response(async |mut response: Response| {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        response
    }))
}

/// Builds a router with exactly the routes of `HTTP_ROUTES`.
fn router(probes: Probes) -> Router {
    let routes = HTTP_ROUTES.iter().filter_map(|(path, _)| Some((path, handler(path)?)));
    routes
        .fold(Router::new(), |router, (path, handler)| router.route(path, handler))
        .with_state(probes)
}

fn handler(path: &str) -> Option<MethodRouter<Probes>> {
    match path {
        "/livez" => Some(get(live)),
        "/readyz" => Some(get(ready)),
        "/metrics" => Some(get(render_metrics)),
        KEY_SET_PATH => Some(get(key_set)),
        "/.well-known/openid-configuration" => Some(get(discovery)),
        _ => None,
    }
}

/// A listener that limits its connections in total and per source address, and immediately closes
/// those above the limit. Accept errors do not stop it.
struct LimitedListener {
    port: Port,
    slots: Shares,
    /// The timeout of each connection.
    timeout: Duration,
}

impl axum::serve::Listener for LimitedListener {
    type Io = LimitedConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (LimitedConnection, SocketAddr) {
        loop {
            match self.port.accept().await {
                Ok((connection, remote)) => {
                    let mut slot = self.slots.share_for(&remote.ip().to_canonical().to_string());
                    if slot.grow_to(1) {
                        return (LimitedConnection::new(connection, slot, self.timeout), remote);
                    }
                    tracing::debug!(%remote, "too many connections to the health port; closing the new one");
                }
                // Most likely out of file descriptors, which resolves as connections close.
                Err(error) => {
                    tracing::warn!(%error, "accept failed on the health port; retrying");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.port.local_address()
    }
}

/// A connection that holds a slot and times out when the server has written nothing for too long.
/// Reads do not reset the timer: a client could otherwise keep the slot by trickling bytes.
struct LimitedConnection {
    connection: Connection,
    _slot: Share,
    timeout: Duration,
    deadline: Pin<Box<Sleep>>,
    /// The part of the HTTP/2 preface not yet received. Empty once other bytes have arrived.
    preface_left: &'static [u8],
}

impl LimitedConnection {
    fn new(connection: Connection, slot: Share, timeout: Duration) -> Self {
        let deadline = Box::pin(tokio::time::sleep(timeout));
        Self { connection, _slot: slot, timeout, deadline, preface_left: HTTP2_PREFACE }
    }

    /// Passes on the result of a read or write, or fails if it is pending and the deadline has
    /// passed.
    fn check_deadline<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_pending() && self.deadline.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        polled
    }

    /// Whether the bytes received so far complete the HTTP/2 preface.
    fn is_http2(&mut self, received: &[u8]) -> bool {
        let count = received.len().min(self.preface_left.len());
        if count == 0 {
            return false;
        }
        let (expected, rest) = self.preface_left.split_at(count);
        let matches = received.starts_with(expected);
        self.preface_left = if matches { rest } else { &[] };
        matches && rest.is_empty()
    }
}

impl AsyncRead for LimitedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.connection).poll_read(cx, buf);
        if self.is_http2(&buf.filled()[before..]) {
            return Poll::Ready(Err(io::ErrorKind::Unsupported.into()));
        }
        self.check_deadline(cx, polled)
    }
}

impl AsyncWrite for LimitedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.connection).poll_write(cx, buf);
        if polled.is_ready() {
            let timeout = self.timeout;
            self.deadline.set(tokio::time::sleep(timeout));
        }
        self.check_deadline(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}

/// The liveness probe. A process that responds does not need a restart.
async fn live() -> &'static str {
    "ok\n"
}

async fn ready(State(probes): State<Probes>) -> Response {
    match not_ready_reason(&probes).await {
        None => format!("{}\n", append_warnings("ok", warnings(&probes.raft))).into_response(),
        Some(reason) => {
            let text =
                format!("not ready: {}\n", prepend_warnings(&reason, warnings(&probes.raft)));
            (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
        }
    }
}

fn append_warnings(status: &str, warnings: Vec<String>) -> String {
    [status.to_owned()].into_iter().chain(warnings).collect::<Vec<_>>().join("; ")
}

/// Puts the warnings before the reason, because they are often its cause: a full disk makes reads
/// slow, for example.
fn prepend_warnings(reason: &str, warnings: Vec<String>) -> String {
    warnings.into_iter().chain([reason.to_owned()]).collect::<Vec<_>>().join("; ")
}

/// Returns problems that an operator should know about even if the server is ready.
fn warnings(raft: &Handle) -> Vec<String> {
    let full =
        raft.status().disk.full.then(|| "the disk is full: this server rejects writes".to_owned());
    full.into_iter().chain(raft.alarm()).chain(raft.clock_problem()).collect()
}

/// Returns why the server is not ready. Readiness requires a successful linearizable read and the
/// built-in role bindings; it is checked anew each time.
async fn not_ready_reason(probes: &Probes) -> Option<String> {
    if probes.stopping.is_cancelled() {
        return Some("the server is shutting down".to_owned());
    }
    if let Some(reason) = probes.revocation_status.reason() {
        return Some(format!("{reason}; install a new certificate"));
    }
    if let Some(reason) = probes.raft.divergence_reason() {
        return Some(format!("{reason}; it will fetch their state and restart"));
    }
    if let Some(problem) = probes.raft.data_dir_problem() {
        return Some(problem);
    }
    if !probes.raft.is_formed() {
        return Some("the server belongs to no formed cluster yet".to_owned());
    }
    match tokio::time::timeout(READY_TIMEOUT, probes.raft.linearizable_read()).await {
        Ok(Ok(view)) => missing_bootstrap_roles(&view),
        Ok(Err(ReadError::NoLeader)) => Some("no leader could confirm a read".to_owned()),
        Ok(Err(error)) => Some(error.to_string()),
        Err(_elapsed) => Some(format!("a linearizable read took longer than {READY_TIMEOUT:?}")),
    }
}

/// The first leader creates the built-in roles and bindings in one entry after its election. Until
/// then every request is forbidden, so the server must not report ready.
fn missing_bootstrap_roles(view: &View) -> Option<String> {
    let bindings = view.list(Kind::ClusterRoleBinding, None).next();
    bindings.is_none().then(|| "the cluster's built-in roles have not been created yet".to_owned())
}

async fn render_metrics(State(probes): State<Probes>) -> Response {
    match &probes.metrics {
        Some((metrics, gauges)) => {
            gauges.report();
            ([(CONTENT_TYPE, "text/plain; version=0.0.4")], metrics.render()).into_response()
        }
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// The cache policy of the key set. Keys are published long before they are used and kept long
/// after, so verifiers can cache them.
const KEY_SET_CACHE_CONTROL: &str = "public, max-age=60";

async fn key_set(State(probes): State<Probes>) -> Response {
    match &probes.published {
        Some(TokenKeyPublisher { authenticator, .. }) => {
            let headers = [
                (CONTENT_TYPE, "application/jwk-set+json"),
                (CACHE_CONTROL, KEY_SET_CACHE_CONTROL),
            ];
            (headers, authenticator.published_key_set().to_string()).into_response()
        }
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

async fn discovery(State(probes): State<Probes>) -> Response {
    match probes.published.and_then(|published| published.issuer) {
        Some(issuer) => {
            let headers =
                [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, KEY_SET_CACHE_CONTROL)];
            (headers, discovery_document(&issuer).to_string()).into_response()
        }
        None => (StatusCode::NOT_FOUND, "set tokens.issuer in the server's configuration\n")
            .into_response(),
    }
}

/// Returns an OpenID Connect Discovery document with only the fields that verifiers need. It
/// advertises no login endpoints.
fn discovery_document(issuer: &str) -> serde_json::Value {
    serde_json::json!({
        "issuer": issuer,
        "jwks_uri": format!("{issuer}{KEY_SET_PATH}"),
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["EdDSA"],
    })
}

#[cfg(test)]
mod tests {
    use axum::serve::Listener as _;
    use boss_server_api::permissions::Access;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpSocket, TcpStream},
    };

    use super::*;

    #[test]
    fn warnings_precede_the_reason_and_follow_ok() {
        let full = || vec!["the disk is full".to_owned()];
        assert_eq!(
            prepend_warnings("a read was slow", full()),
            "the disk is full; a read was slow"
        );
        assert_eq!(prepend_warnings("a read was slow", Vec::new()), "a read was slow");
        assert_eq!(append_warnings("ok", full()), "ok; the disk is full");
        assert_eq!(append_warnings("ok", Vec::new()), "ok");
    }

    #[test]
    fn every_route_of_the_table_is_served_and_each_is_open() {
        for (path, access) in HTTP_ROUTES {
            assert!(handler(path).is_some(), "{path} is in the table but has no handler");
            assert_eq!(*access, Access::Open, "{path}: plain HTTP has no authentication");
        }
        assert!(handler("/debug").is_none());
    }

    #[test]
    fn a_cluster_without_roles_is_not_ready() {
        assert!(missing_bootstrap_roles(&View::default()).is_some());
    }

    /// Connects from the loopback address `127.0.0.HOST`.
    async fn connect_from(host: u8, address: SocketAddr) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        socket.connect(address).await.unwrap()
    }

    /// Whether the server has closed or reset the connection.
    async fn is_closed(caller: &mut TcpStream) -> bool {
        matches!(caller.read(&mut [0]).await, Ok(0) | Err(_))
    }

    #[tokio::test]
    async fn connections_above_the_limit_are_closed_until_a_slot_is_free() {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = tcp.local_addr().unwrap();
        let mut port = LimitedListener {
            port: tcp.into(),
            slots: Shares::new(CONNECTION_LIMITS),
            timeout: RESPONSE_TIMEOUT,
        };
        let mut callers = Vec::new();
        let mut accepted = Vec::new();
        // Each of two addresses gets half of the slots and no more. A third address gets none.
        for host in [1, 2] {
            for _ in 0..HTTP_CONNECTIONS_PER_SOURCE_MAX {
                callers.push(connect_from(host, address).await);
                accepted.push(port.accept().await.0);
            }
            let mut excess =
                connect_from(if accepted.len() < HTTP_CONNECTIONS_MAX { host } else { 3 }, address)
                    .await;
            tokio::select! {
                _ = port.accept() => panic!("a connection above the limit was accepted after {}", accepted.len()),
                closed = is_closed(&mut excess) => assert!(closed),
            }
        }
        accepted.pop();
        let _next = connect_from(3, address).await;
        tokio::time::timeout(Duration::from_secs(30), port.accept())
            .await
            .expect("a slot is free again");
    }

    #[tokio::test]
    async fn a_connection_without_a_complete_request_times_out() {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = tcp.local_addr().unwrap();
        let timeout = Duration::from_millis(200);
        let slots = Shares::new(Limits { per_subject: 1, total: 1, guaranteed: 0 });
        let port = LimitedListener { port: tcp.into(), slots, timeout };
        let serving =
            axum::serve(port, close_after_response(Router::new().route("/livez", get(live))))
                .into_future();
        let client_task = async {
            let mut silent = TcpStream::connect(address).await.unwrap();
            assert!(is_closed(&mut silent).await);
            let mut slow = TcpStream::connect(address).await.unwrap();
            slow.write_all(b"GET /livez HTTP/1.1\r\nhost: ").await.unwrap();
            while slow.write_all(b"a").await.is_ok() {
                tokio::time::sleep(timeout / 10).await;
            }
            let mut client = TcpStream::connect(address).await.unwrap();
            client.write_all(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
            let mut response = String::new();
            client.read_to_string(&mut response).await.unwrap();
            assert!(
                response.starts_with("HTTP/1.1 200 OK") && response.ends_with("ok\n"),
                "{response}"
            );
        };
        tokio::select! {
            _ = serving => panic!("the server stopped"),
            result = tokio::time::timeout(Duration::from_secs(30), client_task) => result.expect("the slot is free again"),
        }
    }

    #[tokio::test]
    async fn http2_connections_are_closed() {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = tcp.local_addr().unwrap();
        let port = LimitedListener {
            port: tcp.into(),
            slots: Shares::new(CONNECTION_LIMITS),
            timeout: RESPONSE_TIMEOUT,
        };
        let serving =
            axum::serve(port, close_after_response(Router::new().route("/livez", get(live))))
                .into_future();
        let client_task = async {
            let mut caller = TcpStream::connect(address).await.unwrap();
            // The HTTP/2 preface in two pieces, followed by the client's mandatory SETTINGS frame.
            for piece in ["PRI * HT", "TP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"] {
                caller.write_all(piece.as_bytes()).await.unwrap();
            }
            assert!(is_closed(&mut caller).await, "the server accepted HTTP/2");
        };
        tokio::select! {
            _ = serving => panic!("the server stopped"),
            result = tokio::time::timeout(Duration::from_secs(30), client_task) => result.expect("the connection is closed"),
        }
    }
}
