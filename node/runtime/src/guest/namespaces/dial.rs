//! Connections and listeners in a sandbox's network namespace. A socket stays in the namespace in which it was created, so one thread enters
//! each namespace in turn and creates them all.

mod namespace;

use std::{
    io,
    net::{SocketAddr, TcpStream as Socket},
    path::Path,
    pin::Pin,
    sync::{Arc, LazyLock, mpsc},
    task::{Context, Poll},
    thread,
};

use boss_guest::listener::{Listener, bind};
use boss_sandbox::netns::{NetworkNamespace, socket_helper, tcp_socket};
use rustix::{io::Errno, net::AddressFamily};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpSocket, TcpStream},
    sync::oneshot,
};

use self::namespace::Namespace;
use super::monitor::Monitor;
use crate::guest::{Connection, DialError};

/// Starts the thread on first use. It belongs to no task group, because preStop hooks need it after the agent's tasks have stopped.
/// Each request has a waiting caller, which bounds the queue.
static REQUESTS: LazyLock<mpsc::Sender<SocketRequest>> = LazyLock::new(|| {
    let (sender, requests) = mpsc::channel();
    if let Err(error) = thread::Builder::new().name("sockets".to_owned()).spawn(|| serve(requests))
    {
        tracing::error!(%error, "cannot start the thread that connects to pods");
    }
    sender
});

struct SocketRequest {
    namespace: Arc<NetworkNamespace>,
    family: AddressFamily,
    reply: oneshot::Sender<io::Result<Socket>>,
}

/// A connection to a pod. It keeps the network namespace handle open for later connections.
struct PodStream {
    stream: TcpStream,
    _namespace: Arc<Namespace>,
}

pub(super) async fn connect(
    monitor: &Monitor,
    helper: &Path,
    address: SocketAddr,
) -> Result<Connection, DialError> {
    let namespace = Namespace::for_sandbox(monitor).await?;
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_for(&namespace, helper, family).await;
    let connected = establish(socket.map_err(DialError::Failed)?, address).await;
    let stream = connected.map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionRefused => DialError::PortClosed,
        io::ErrorKind::TimedOut => DialError::TimedOut,
        _ => DialError::Failed(error),
    })?;
    stream.set_nodelay(true).map_err(DialError::Failed)?;
    Ok(Box::new(PodStream { stream, _namespace: namespace }))
}

/// Connects the socket. On loopback the handshake has usually completed when connect(2) returns, so
/// there is no need to wait for the reactor.
async fn establish(socket: Socket, address: SocketAddr) -> io::Result<TcpStream> {
    match rustix::net::connect(&socket, &address) {
        Ok(()) | Err(Errno::INPROGRESS) => {}
        Err(error) => return Err(error.into()),
    }
    let stream = TcpStream::from_std(socket)?;
    if stream.peer_addr().is_err() {
        stream.writable().await?;
    }
    let error = stream.take_error()?;
    error.map_or(Ok(stream), Err)
}

pub(super) async fn listen(
    monitor: &Monitor,
    helper: &Path,
    port: u16,
) -> Result<Listener, DialError> {
    let namespace = Namespace::for_sandbox(monitor).await?;
    // The agent must not lend its privileges to the pod.
    if namespace.is_agent_namespace && port < 1_024 {
        let problem = "the pod is on the host network: use a port from 1024";
        return Err(DialError::Failed(io::Error::other(problem)));
    }
    let socket = socket_for(&namespace, helper, AddressFamily::INET).await;
    socket
        .and_then(|socket| bind(TcpSocket::from_std_stream(socket), port))
        .map_err(DialError::Failed)
}

/// Listens in the network namespace at `path`, which needs no process.
pub async fn listen_in(path: &Path, port: u16) -> io::Result<Listener> {
    let namespace = Arc::new(NetworkNamespace::open(path)?);
    bind(TcpSocket::from_std_stream(socket_in(&namespace, AddressFamily::INET).await?), port)
}

async fn socket_for(
    namespace: &Namespace,
    helper: &Path,
    family: AddressFamily,
) -> io::Result<Socket> {
    if namespace.is_agent_namespace {
        return tcp_socket(family);
    }
    match socket_in(&namespace.network, family).await {
        // The threads of a rootless agent cannot enter the namespace.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            socket_helper::create(helper, &namespace.running, family).await
        }
        socket => socket,
    }
}

async fn socket_in(namespace: &Arc<NetworkNamespace>, family: AddressFamily) -> io::Result<Socket> {
    let (reply, created) = oneshot::channel();
    let thread_exited =
        || io::Error::other("the thread that connects to pods has exited: restart the agent");
    let namespace = Arc::clone(namespace);
    REQUESTS.send(SocketRequest { namespace, family, reply }).map_err(|_| thread_exited())?;
    created.await.map_err(|_| thread_exited())?
}

fn serve(requests: mpsc::Receiver<SocketRequest>) {
    let original = NetworkNamespace::current();
    for SocketRequest { namespace, family, reply } in requests {
        let _ = reply.send(namespace.enter().and_then(|()| tcp_socket(family)));
        // Switch back, or the thread would keep the namespace of a deleted pod alive.
        let _ = original.as_ref().map(NetworkNamespace::enter);
    }
}

impl AsyncRead for PodStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for PodStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
