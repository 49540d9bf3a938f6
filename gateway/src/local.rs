//! The listeners of `bossctl serve` and `bossctl ui`: HTTP without TLS, only for the user who
//! started them.

#[cfg(any(test, not(target_os = "linux")))]
mod lsof;
#[cfg(target_os = "linux")]
mod peer;
mod ports;
mod tls;

use std::{convert::Infallible, io, net::IpAddr, sync::Arc, time::Duration};

use axum::body::Body;
use boss_base::{
    net::Port,
    tasks::{OnExit, Tasks},
};
use boss_client::Client;
pub use boss_proxy::sandbox::Domain;
use boss_proxy::{Certificate, Executor, Limits, Proxy, Socket};
use futures_util::{FutureExt, future::BoxFuture};
use http::{Request, Response, StatusCode, uri::Authority};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{rt::TokioIo, server::conn::auto};
use tokio::net::{TcpListener, UnixListener};

pub use self::tls::LocalTls;
use crate::{
    compat::{self, Api},
    console::Console,
    origin,
};

/// The delay after a failed accept, which is most likely due to a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum number of concurrent streams on an HTTP/2 connection.
const STREAMS_MAX: u32 = 200;
/// The receive window of one stream.
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
/// The idle timeout of backend connections. It is short because an open connection keeps a sandbox
/// from being suspended as idle.
const BACKEND_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The APIs that a listener serves.
#[derive(Clone)]
pub struct Apis {
    /// The console, at `/ui`.
    pub console: Console,
    /// The compatibility APIs, at all other paths but `/`. Without them, those paths lead to the
    /// console.
    pub compat: Option<Api>,
}

/// The peer of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Peer {
    /// The owner over TCP, where a browser can also be tricked into connecting.
    OwnerByTcp,
    OwnerBySocket,
    Other,
}

/// Serves the APIs on a loopback port until the tasks stop.
pub fn serve_tcp(listener: TcpListener, api: Apis, tasks: &Tasks) {
    let listener = Arc::new(listener);
    accept(api, tasks, move || {
        let listener = Arc::clone(&listener);
        Box::pin(async move {
            let (stream, remote) = listener.accept().await?;
            let _ = stream.set_nodelay(true);
            #[cfg(target_os = "linux")]
            let uid = peer::uid_of(remote, stream.local_addr()?);
            #[cfg(not(target_os = "linux"))]
            let uid = lsof::uid_of(remote, stream.local_addr()?).await;
            let peer = if uid == Some(own_uid()) { Peer::OwnerByTcp } else { Peer::Other };
            Ok((Box::new(stream) as Box<dyn Socket>, peer))
        })
    });
}

/// Serves the APIs on a Unix socket until the tasks stop.
pub fn serve_unix(listener: UnixListener, api: Apis, tasks: &Tasks) {
    let listener = Arc::new(listener);
    accept(api, tasks, move || {
        let listener = Arc::clone(&listener);
        Box::pin(async move {
            let (stream, _) = listener.accept().await?;
            let is_owner = stream.peer_cred()?.uid() == own_uid();
            let peer = if is_owner { Peer::OwnerBySocket } else { Peer::Other };
            Ok((Box::new(stream) as Box<dyn Socket>, peer))
        })
    });
}

/// Serves traffic into the sandboxes of a namespace until the tasks stop. A request needs a sandbox
/// token, unless the port is public. With a certificate, the port also accepts HTTPS.
pub fn serve_sandboxes(
    port: Port,
    api: Api,
    client: Client,
    domain: Domain,
    namespace: String,
    certificate: Option<Certificate>,
) {
    let tasks = api.tasks().clone();
    let ports = ports::Ports { api, client, domain, namespace, certificate };
    // All clients have the loopback address.
    let limits = Limits {
        connections_per_address: boss_proxy::CONNECTIONS_MAX,
        backend_idle_timeout: BACKEND_IDLE_TIMEOUT,
        ..Limits::default()
    };
    Proxy::new(Arc::new(ports), limits, tasks).listen_with_optional_tls(port);
}

fn own_uid() -> u32 {
    rustix::process::geteuid().as_raw()
}

type Accepted = BoxFuture<'static, io::Result<(Box<dyn Socket>, Peer)>>;

fn accept(api: Apis, tasks: &Tasks, next: impl Fn() -> Accepted + Send + 'static) {
    let owner = tasks.clone();
    tasks.spawn("listener", OnExit::StopProcess, async move {
        let stopping = owner.token();
        loop {
            let accepted = next();
            match stopping.run_until_cancelled(accepted).await {
                Some(Ok((socket, peer))) => {
                    owner.spawn(
                        "connection",
                        OnExit::Log,
                        serve(socket, peer, api.clone(), &owner),
                    );
                }
                Some(Err(_)) => tokio::time::sleep(ACCEPT_BACKOFF).await,
                None => return,
            }
        }
    });
}

fn serve(socket: Box<dyn Socket>, peer: Peer, api: Apis, tasks: &Tasks) -> BoxFuture<'static, ()> {
    let service = service_fn(move |request: Request<Incoming>| {
        let context = boss_trace::TraceContext::from_headers(request.headers());
        let response = respond(api.clone(), peer, request.map(Body::new));
        boss_trace::scope(context, response).map(Ok::<_, Infallible>)
    });
    let mut http = auto::Builder::new(Executor(tasks.clone()));
    // The connection has room for all streams, so that a stalled upload blocks no other request.
    http.http2()
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(STREAMS_MAX * STREAM_WINDOW_BYTES);
    let connection =
        http.serve_connection_with_upgrades(TokioIo::new(socket), service).into_owned();
    tasks.token().run_until_cancelled_owned(connection.map(drop).boxed()).map(drop).boxed()
}

fn respond(api: Apis, peer: Peer, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
    let (parts, body) = request.into_parts();
    let reason = match peer {
        Peer::Other => "only the user who started bossctl may connect",
        // Prevent DNS rebinding: a page whose name resolves to this machine would count as the same
        // origin.
        Peer::OwnerByTcp if !origin::authority(&parts).is_some_and(is_loopback) => {
            "the Host header must be localhost or a loopback address"
        }
        Peer::OwnerByTcp | Peer::OwnerBySocket => {
            let is_console = parts.uri.path() == "/" || Console::has_path(parts.uri.path());
            let request = Request::from_parts(parts, body);
            return match api.compat.filter(|_| !is_console) {
                Some(compat) => compat.serve(request),
                None => api.console.serve(request),
            };
        }
    };
    compat::reject(StatusCode::FORBIDDEN, reason)
}

fn is_loopback(authority: &str) -> bool {
    authority.parse::<Authority>().is_ok_and(|authority| {
        let host = authority.host().trim_matches(['[', ']']);
        host.eq_ignore_ascii_case("localhost")
            || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_hosts_are_accepted() {
        for host in ["localhost", "LOCALHOST:9090", "127.0.0.1:9090", "[::1]:9090"] {
            assert!(is_loopback(host), "{host}");
        }
        for other in
            ["", "example.com", "localhost.example.com", "80-web.localhost:9090", "10.0.0.1"]
        {
            assert!(!is_loopback(other), "{other}");
        }
    }
}
