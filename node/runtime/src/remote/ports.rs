//! Forwards a remote pod's local address to the pod. Every TCP connection to that address is
//! redirected to one listener, which connects to the same port in the remote cluster.

use std::{
    convert::Infallible,
    fs::File,
    io,
    net::{Ipv4Addr, TcpListener as StdListener},
    path::Path,
    process::Command,
    thread,
    time::Duration,
};

use boss_client::Sandbox;
use nix::sched::{CloneFlags, setns};
use rustix::net::sockopt::{ip_original_dst, set_socket_linger};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

/// The search path for `nft`; shims run with an empty environment.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The connection limit. Further connections wait in the backlog, because the shim needs
/// descriptors for its other work.
const CONNECTIONS_MAX: usize = 512;
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Listens in the pod's network namespace, whose file is `namespace`. Must be called within a Tokio
/// runtime.
pub(super) fn listen(namespace: &Path) -> io::Result<TcpListener> {
    let bind_in_namespace = || -> io::Result<StdListener> {
        setns(File::open(namespace)?, CloneFlags::CLONE_NEWNET)?;
        let listener = StdListener::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        // Replace any table that an earlier sandbox of the pod left behind.
        let rules = format!(
            "table ip remote; delete table ip remote; table ip remote {{ chain to_follower {{ \
             type nat hook prerouting priority -100; meta l4proto tcp redirect to :{}; }}; }}",
            listener.local_addr()?.port()
        );
        let output = Command::new("nft").env("PATH", PATH).arg(rules).output()?;
        if output.status.success() {
            Ok(listener)
        } else {
            Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()))
        }
    };
    let joined = thread::scope(|scope| scope.spawn(bind_in_namespace).join());
    let listener = joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    let listener = listener.map_err(|error| {
        io::Error::other(format!("cannot listen on the pod's address: {error}"))
    })?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Forwards accepted connections to the remote pod. Dropping the future closes all connections.
pub(super) async fn forward(listener: Option<TcpListener>, sandbox: &Sandbox) -> Infallible {
    let Some(listener) = listener else { std::future::pending().await };
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((local, _)) => drop(connections.spawn(proxy_connection(local, sandbox.clone()))),
                Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn proxy_connection(mut local: TcpStream, sandbox: Sandbox) {
    let proxied = async {
        local.set_nodelay(true)?;
        let port = ip_original_dst(&local)?.port();
        let mut remote = sandbox.dial(port).await.map_err(io::Error::other)?;
        copy_bidirectional(&mut local, &mut remote).await
    };
    // Reset the connection, so that the client does not mistake a closed port or a lost connection
    // for a complete response.
    if proxied.await.is_err() {
        let _ = set_socket_linger(&local, Some(Duration::ZERO));
    }
}
