//! Health, readiness, metrics and the public keys of tokens over plain HTTP, for probes, collectors and proxies on the
//! machine's own network. Tells nothing about objects.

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
    shares::{Bounds, Share, Shares},
    telemetry::Metrics,
};
use boss_proto::{
    kind::Kind,
    limits::{HTTP_CONNECTIONS_MAX, HTTP_CONNECTIONS_PER_SOURCE_MAX},
};
use boss_raft::{Handle, ReadError, state::View};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Sleep,
};
use tokio_util::sync::CancellationToken;

use crate::{
    api::permissions::{HTTP_ROUTES, KEY_SET_PATH},
    auth::Authenticator,
    gauges::Gauges,
    pki::standing::Standing,
};

/// Between two attempts to accept after one that failed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A probe must hear something before its own patience ends.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for a caller to ask and to take the answer. Probes need a fraction of it.
const ANSWER_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// Connections at once.
const BOUNDS: Bounds =
    Bounds { of_one: HTTP_CONNECTIONS_PER_SOURCE_MAX, in_all: HTTP_CONNECTIONS_MAX, always: 0 };

/// How HTTP/2 begins. The library would speak it here, too, since it is built in for gRPC: with many questions on one
/// connection, and with answers to pings, which keep a place for ever.
const HTTP2_BEGINS: &[u8] = b"PRI * HTTP/2.0";

/// What the probes look at.
#[derive(Clone)]
pub struct Probes {
    raft: Handle,
    metrics: Option<(Metrics, Gauges)>,
    stopping: CancellationToken,
    standing: Standing,
    published: Option<Published>,
}

/// What others who believe tokens of this cluster may know.
#[derive(Clone)]
struct Published {
    authenticator: Authenticator,
    /// What this cluster is to them.
    issuer: Option<String>,
}

impl Probes {
    /// Probes of one server. Without `metrics` there is no /metrics.
    #[must_use]
    pub fn new(
        raft: Handle,
        metrics: Option<(Metrics, Gauges)>,
        stopping: CancellationToken,
    ) -> Self {
        Self { raft, metrics, stopping, standing: Standing::default(), published: None }
    }

    /// The same, not ready while this server may not speak for the cluster.
    #[must_use]
    pub(crate) fn standing(self, standing: Standing) -> Self {
        Self { standing, ..self }
    }

    /// The same with the public keys of tokens, and where they are behind the `issuer`.
    #[must_use]
    pub fn publishing(self, authenticator: Authenticator, issuer: Option<String>) -> Self {
        Self { published: Some(Published { authenticator, issuer }), ..self }
    }
}

/// Serves until `end` is cancelled.
pub async fn serve(port: Port, probes: Probes, end: CancellationToken) {
    let listener = Bounded { port, places: Shares::new(BOUNDS), patience: ANSWER_INTERVAL_MAX };
    if let Err(error) = axum::serve(listener, one_each(router(probes)))
        .with_graceful_shutdown(end.cancelled_owned())
        .await
    {
        tracing::error!(%error, "serving health and metrics failed");
    }
}

/// A connection is for one question: a caller that kept it would lose it while the next question is being answered.
fn one_each(router: Router) -> Router {
    router.layer(map_response(async |mut response: Response| {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        response
    }))
}

/// Exactly the routes of the table.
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

/// A port whose connections are bounded, in all and from each address: one more is closed at once. It survives whatever
/// goes wrong with one.
struct Bounded {
    port: Port,
    places: Shares,
    /// Of each connection, with its caller.
    patience: Duration,
}

impl axum::serve::Listener for Bounded {
    type Io = Placed;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Placed, SocketAddr) {
        loop {
            match self.port.accept().await {
                Ok((connection, remote)) => {
                    let mut place = self.places.of(&remote.ip().to_canonical().to_string());
                    if place.grow_to(1) {
                        return (Placed::new(connection, place, self.patience), remote);
                    }
                    tracing::debug!(%remote, "too many connections to the port for health, closing");
                }
                // Out of descriptors, most likely: it passes when connections end.
                Err(error) => {
                    tracing::warn!(%error, "cannot accept on the port for health, trying again");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.port.local_address()
    }
}

/// A connection with its place, which it loses when nothing is answered for too long. What a caller sends does not
/// count: a byte now and then would keep the place for ever.
struct Placed {
    connection: Connection,
    _place: Share,
    patience: Duration,
    end: Pin<Box<Sleep>>,
    /// What would still have to come for it to be HTTP/2; empty once something else came.
    unheard: &'static [u8],
}

impl Placed {
    fn new(connection: Connection, place: Share, patience: Duration) -> Self {
        let end = Box::pin(tokio::time::sleep(patience));
        Self { connection, _place: place, patience, end, unheard: HTTP2_BEGINS }
    }

    /// What came of reading or writing; an error when nothing has and the time is over.
    fn in_time<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_pending() && self.end.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        polled
    }

    /// Whether the caller has said by now that it speaks HTTP/2.
    fn is_http2(&mut self, came: &[u8]) -> bool {
        let count = came.len().min(self.unheard.len());
        if count == 0 {
            return false;
        }
        let (wanted, rest) = self.unheard.split_at(count);
        let fits = came.starts_with(wanted);
        self.unheard = if fits { rest } else { &[] };
        fits && rest.is_empty()
    }
}

impl AsyncRead for Placed {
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
        self.in_time(cx, polled)
    }
}

impl AsyncWrite for Placed {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.connection).poll_write(cx, buf);
        if polled.is_ready() {
            let patience = self.patience;
            self.end.set(tokio::time::sleep(patience));
        }
        self.in_time(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}

/// The process answers: restarting it would help nobody.
async fn live() -> &'static str {
    "ok\n"
}

async fn ready(State(probes): State<Probes>) -> Response {
    match why_not_ready(&probes).await {
        None => format!("{}\n", with_remarks("ok", remarks(&probes.raft))).into_response(),
        Some(reason) => {
            let text = format!("not ready: {}\n", after_causes(&reason, remarks(&probes.raft)));
            (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
        }
    }
}

fn with_remarks(word: &str, remarks: Vec<String>) -> String {
    [word.to_owned()].into_iter().chain(remarks).collect::<Vec<_>>().join("; ")
}

/// What should be known anyway is what the rest comes from, as a full disk is of reads that take too long.
fn after_causes(reason: &str, remarks: Vec<String>) -> String {
    remarks.into_iter().chain([reason.to_owned()]).collect::<Vec<_>>().join("; ")
}

/// What somebody should know although the server is ready.
fn remarks(raft: &Handle) -> Vec<String> {
    let full =
        raft.status().disk.full.then(|| "the disk is full: this server takes no writes".to_owned());
    full.into_iter().chain(raft.alarm()).chain(raft.clock_problem()).collect()
}

/// Ready means that a linearizable read works, and that there are rights to it, not that somebody once said so.
async fn why_not_ready(probes: &Probes) -> Option<String> {
    if probes.stopping.is_cancelled() {
        return Some("the server is shutting down".to_owned());
    }
    if let Some(reason) = probes.standing.lost() {
        return Some(format!("{reason}; give it another one"));
    }
    if let Some(reason) = probes.raft.why_aside() {
        return Some(format!("{reason}; it takes theirs and restarts"));
    }
    if let Some(problem) = probes.raft.folder_problem() {
        return Some(problem);
    }
    if !probes.raft.is_formed() {
        return Some("the server belongs to no formed cluster yet".to_owned());
    }
    match tokio::time::timeout(READY_TIMEOUT, probes.raft.linearizable()).await {
        Ok(Ok(view)) => why_nobody_has_rights(&view),
        Ok(Err(ReadError::NoLeader)) => Some("no leader could confirm a read".to_owned()),
        Ok(Err(error)) => Some(error.to_string()),
        Err(_elapsed) => Some(format!("a linearizable read took longer than {READY_TIMEOUT:?}")),
    }
}

/// The first leader makes the built-in roles and bindings, in one entry, when it has been elected. Until then it refuses
/// everybody: callers waiting for the server would be told that they have no rights.
fn why_nobody_has_rights(view: &View) -> Option<String> {
    let bindings = view.list(Kind::ClusterRoleBinding, None).next();
    bindings.is_none().then(|| "the cluster's first roles are not there yet".to_owned())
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

/// Keys come long before they are used and stay long after: nobody has to ask for each token.
const KEY_SET_FRESH: &str = "public, max-age=60";

async fn key_set(State(probes): State<Probes>) -> Response {
    match &probes.published {
        Some(Published { authenticator, .. }) => {
            let headers =
                [(CONTENT_TYPE, "application/jwk-set+json"), (CACHE_CONTROL, KEY_SET_FRESH)];
            (headers, authenticator.published_key_set().to_string()).into_response()
        }
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

async fn discovery(State(probes): State<Probes>) -> Response {
    match probes.published.and_then(|published| published.issuer) {
        Some(issuer) => {
            let headers = [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, KEY_SET_FRESH)];
            (headers, discovery_document(&issuer).to_string()).into_response()
        }
        None => (StatusCode::NOT_FOUND, "set tokens.issuer in the server's configuration\n")
            .into_response(),
    }
}

/// What verifiers need, and nothing that would say that people can log in here (OpenID Connect Discovery).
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
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpSocket, TcpStream},
    };

    use super::*;
    use crate::api::permissions::Door;

    #[test]
    fn a_cause_is_named_before_what_comes_of_it() {
        let full = || vec!["the disk is full".to_owned()];
        assert_eq!(after_causes("a read was slow", full()), "the disk is full; a read was slow");
        assert_eq!(after_causes("a read was slow", Vec::new()), "a read was slow");
        assert_eq!(with_remarks("ok", full()), "ok; the disk is full");
        assert_eq!(with_remarks("ok", Vec::new()), "ok");
    }

    #[test]
    fn every_route_of_the_table_is_served_and_each_is_open() {
        for (path, door) in HTTP_ROUTES {
            assert!(handler(path).is_some(), "{path} is in the table and nobody serves it");
            assert_eq!(*door, Door::Open, "{path}: plain HTTP knows no caller");
        }
        assert!(handler("/debug").is_none());
    }

    #[test]
    fn a_cluster_without_roles_is_not_ready() {
        assert!(why_nobody_has_rights(&View::default()).is_some());
    }

    /// From an address of this machine that others do not have.
    async fn call_from(host: u8, address: SocketAddr) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        socket.connect(address).await.unwrap()
    }

    /// Closed or reset: nothing is served.
    async fn is_closed(caller: &mut TcpStream) -> bool {
        matches!(caller.read(&mut [0]).await, Ok(0) | Err(_))
    }

    #[tokio::test]
    async fn one_connection_above_the_bound_is_closed_until_another_ends() {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = tcp.local_addr().unwrap();
        let mut port = Bounded {
            port: tcp.into(),
            places: Shares::new(BOUNDS),
            patience: ANSWER_INTERVAL_MAX,
        };
        let mut callers = Vec::new();
        let mut accepted = Vec::new();
        // Each of two addresses has half of the places, and no more; a third one finds none.
        for host in [1, 2] {
            for _ in 0..HTTP_CONNECTIONS_PER_SOURCE_MAX {
                callers.push(call_from(host, address).await);
                accepted.push(port.accept().await.0);
            }
            let mut over =
                call_from(if accepted.len() < HTTP_CONNECTIONS_MAX { host } else { 3 }, address)
                    .await;
            tokio::select! {
                _ = port.accept() => panic!("one more than the bound was taken after {}", accepted.len()),
                closed = is_closed(&mut over) => assert!(closed),
            }
        }
        accepted.pop();
        let _next = call_from(3, address).await;
        tokio::time::timeout(Duration::from_secs(30), port.accept())
            .await
            .expect("there is a place again");
    }

    #[tokio::test]
    async fn a_connection_without_a_whole_request_loses_its_place() {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = tcp.local_addr().unwrap();
        let patience = Duration::from_millis(200);
        let places = Shares::new(Bounds { of_one: 1, in_all: 1, always: 0 });
        let port = Bounded { port: tcp.into(), places, patience };
        let serving =
            axum::serve(port, one_each(Router::new().route("/livez", get(live)))).into_future();
        let calling = async {
            let mut silent = TcpStream::connect(address).await.unwrap();
            assert!(is_closed(&mut silent).await);
            let mut slow = TcpStream::connect(address).await.unwrap();
            slow.write_all(b"GET /livez HTTP/1.1\r\nhost: ").await.unwrap();
            while slow.write_all(b"a").await.is_ok() {
                tokio::time::sleep(patience / 10).await;
            }
            let mut asking = TcpStream::connect(address).await.unwrap();
            asking.write_all(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
            let mut answer = String::new();
            asking.read_to_string(&mut answer).await.unwrap();
            assert!(answer.starts_with("HTTP/1.1 200 OK") && answer.ends_with("ok\n"), "{answer}");
        };
        tokio::select! {
            _ = serving => panic!("it serves on"),
            called = tokio::time::timeout(Duration::from_secs(30), calling) => called.expect("the place is free again"),
        }
    }

    #[tokio::test]
    async fn nobody_asks_many_questions_on_one_connection_or_keeps_it_with_pings() {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = tcp.local_addr().unwrap();
        let port = Bounded {
            port: tcp.into(),
            places: Shares::new(BOUNDS),
            patience: ANSWER_INTERVAL_MAX,
        };
        let serving =
            axum::serve(port, one_each(Router::new().route("/livez", get(live)))).into_future();
        let calling = async {
            let mut caller = TcpStream::connect(address).await.unwrap();
            // How HTTP/2 begins, in two pieces, with the settings that the caller has to send first.
            for piece in ["PRI * HT", "TP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"] {
                caller.write_all(piece.as_bytes()).await.unwrap();
            }
            assert!(is_closed(&mut caller).await, "HTTP/2 is spoken");
        };
        tokio::select! {
            _ = serving => panic!("it serves on"),
            called = tokio::time::timeout(Duration::from_secs(30), calling) => called.expect("it is closed"),
        }
    }
}
