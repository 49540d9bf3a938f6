//! Client connections: limits, TLS and timeouts. Does not inspect requests.

use std::{
    convert::Infallible,
    net::IpAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use boss_base::{
    net::{Connection, Port},
    tasks::{OnExit, Tasks},
    tls::{Slot, TlsAcceptor},
};
use hyper::service::service_fn;
use hyper_util::{rt::TokioIo, server::conn::auto};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    time::timeout,
};

use super::{
    Proxy, Scheme, Socket, activity::Activity, certificate, escape::EscapeTargets,
    target::normalize_host,
};

/// The time allowed from accepting a connection to the end of its first request's headers,
/// including the TLS handshake.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed from the end of a response to the end of the next request's headers.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(75);
/// The time allowed without data in either direction while a request or a WebSocket is open.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The time that a closing connection gets to finish its responses.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a failed accept, which most likely means that file descriptors have run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum size of one request's headers.
pub(super) const HEADER_BYTES_MAX: u32 = 64 * 1024;
/// The maximum number of header lines in one HTTP/1 request or response, as in nginx.
pub(super) const HEADERS_MAX: usize = 1_000;
/// The maximum number of concurrent requests on an HTTP/2 connection.
const STREAMS_MAX: u32 = 100;
/// The maximum number of bytes of one HTTP/2 request body that the pod has not read yet.
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
/// The sum of all stream windows, so that one stalled request cannot block the others.
const CONNECTION_WINDOW_BYTES: u32 = STREAMS_MAX * STREAM_WINDOW_BYTES;
/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;

/// The state of one client connection.
pub(super) struct Client {
    pub(super) address: IpAddr,
    /// The TLS server name; see [`super::Target`].
    pub(super) server_name: Option<String>,
    pub(super) activity: Activity,
    open_requests: AtomicUsize,
    has_sent_request: AtomicBool,
    _slot: Slot,
}

/// Tracks a request until its response or its WebSocket has ended.
pub(super) struct OpenRequest {
    pub(super) client: Arc<Client>,
    _slot: Slot,
}

impl Client {
    pub(super) fn open_request(self: Arc<Self>, slot: Slot) -> OpenRequest {
        self.activity.touch();
        self.has_sent_request.store(true, Ordering::Relaxed);
        self.open_requests.fetch_add(1, Ordering::Relaxed);
        OpenRequest { client: self, _slot: slot }
    }

    /// Resolves when the connection has been idle for too long.
    pub(super) async fn timed_out(&self, response_timeout: Duration) {
        let limit = || match self.open_requests.load(Ordering::Relaxed) {
            0 if self.has_sent_request.load(Ordering::Relaxed) => KEEP_ALIVE_TIMEOUT,
            0 => FIRST_REQUEST_TIMEOUT,
            _ => STREAM_IDLE_TIMEOUT.max(response_timeout),
        };
        self.activity.idle_for(limit).await;
    }
}

impl OpenRequest {
    pub(super) fn touch(&self) {
        self.client.activity.touch();
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.client.activity.touch();
        self.client.open_requests.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Runs hyper's tasks, which exit when their connections close.
#[derive(Clone)]
pub struct Executor(pub Tasks);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, future: F) {
        self.0.spawn("proxy stream", OnExit::Log, future);
    }
}

/// Accepts connections. Without a scheme, the first byte of each connection decides.
pub(super) fn start(proxy: &Arc<Proxy>, mut port: Port, scheme: Option<Scheme>) {
    let tls = certificate::acceptor(Arc::clone(&proxy.cluster));
    let tasks = &proxy.tasks;
    let proxy = Arc::clone(proxy);
    let stopping = tasks.token();
    tasks.spawn("proxy listener", OnExit::StopProcess, async move {
        while let Some(accepted) = stopping.run_until_cancelled(port.accept()).await {
            match accepted {
                Ok((connection, remote)) => {
                    admit(&proxy, connection, remote.ip(), scheme, tls.clone())
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a proxy connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    });
}

/// Starts serving a connection, or closes it immediately if a limit is exceeded.
fn admit(
    proxy: &Arc<Proxy>,
    connection: Connection,
    address: IpAddr,
    scheme: Option<Scheme>,
    tls: TlsAcceptor,
) {
    let Ok(slot) = proxy.connections.take(address) else { return };
    let _ = connection.set_nodelay();
    let client = Client {
        address,
        server_name: None,
        activity: Activity::new(),
        open_requests: AtomicUsize::new(0),
        has_sent_request: AtomicBool::new(false),
        _slot: slot,
    };
    let tasks = &proxy.tasks;
    let proxy = Arc::clone(proxy);
    let stopping = tasks.token();
    tasks.spawn("proxy connection", OnExit::Log, async move {
        let opening = Box::pin(timeout(FIRST_REQUEST_TIMEOUT, handshake(connection, scheme, tls)));
        if let Some(Ok(Some((socket, server_name)))) = stopping.run_until_cancelled(opening).await {
            serve(proxy, socket, Client { server_name, ..client }).await;
        }
    });
}

/// Performs the TLS handshake if there is one. Returns the socket and the TLS server name.
async fn handshake(
    connection: Connection,
    scheme: Option<Scheme>,
    tls: TlsAcceptor,
) -> Option<(Box<dyn Socket>, Option<String>)> {
    let (socket, is_tls) = if let Some(scheme) = scheme {
        (Box::new(connection) as Box<dyn Socket>, scheme == Scheme::Https)
    } else {
        let mut buffered = BufReader::with_capacity(1, connection);
        let is_tls = buffered.fill_buf().await.ok()?.first() == Some(&TLS_HANDSHAKE);
        (Box::new(buffered) as Box<dyn Socket>, is_tls)
    };
    if !is_tls {
        return Some((socket, None));
    }
    let stream = tls.accept(socket).await.ok()?;
    let name = normalize_host(stream.get_ref().1.server_name().unwrap_or_default());
    Some((Box::new(stream) as Box<dyn Socket>, Some(name)))
}

async fn serve(proxy: Arc<Proxy>, socket: Box<dyn Socket>, client: Client) {
    let client = Arc::new(client);
    let service = service_fn({
        let proxy = Arc::clone(&proxy);
        let client = Arc::clone(&client);
        move |request| {
            let response = Arc::clone(&proxy).respond(Arc::clone(&client), request);
            Box::pin(async move { Ok::<_, Infallible>(response.await) })
        }
    });
    let mut http = auto::Builder::new(Executor(proxy.tasks.clone()));
    http.http1()
        .max_buf_size(HEADER_BYTES_MAX as usize)
        .max_headers(HEADERS_MAX)
        .preserve_header_case(true);
    http.http2()
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let socket = TokioIo::new(EscapeTargets::new(socket));
    let mut connection = pin!(http.serve_connection_with_upgrades(socket, service));
    tokio::select! {
        _ = connection.as_mut() => return,
        () = client.timed_out(proxy.limits.response_timeout) => {}
        () = proxy.tasks.token().cancelled_owned() => {}
    }
    connection.as_mut().graceful_shutdown();
    let _ = timeout(CLOSE_TIMEOUT, connection).await;
}
