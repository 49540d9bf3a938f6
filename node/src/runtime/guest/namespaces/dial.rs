//! Connections from a sandbox's network namespace. A socket stays in the namespace in which it was created, so one thread enters
//! each namespace in turn and creates them all.

use std::{
    io,
    net::{SocketAddr, TcpStream as Socket},
    sync::{LazyLock, mpsc},
    thread,
};

use boss_sandbox::inside::Network;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use tokio::{net::TcpSocket, sync::oneshot};

use super::monitor::Monitor;
use crate::runtime::guest::{Connection, DialError, Error};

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
    network: Network,
    family: AddressFamily,
    reply: oneshot::Sender<io::Result<Socket>>,
}

pub(super) async fn connect(
    monitor: &Monitor,
    address: SocketAddr,
) -> Result<Connection, DialError> {
    let main = monitor.main_process().await.map_err(|error| match error {
        error if error.is_not_running() => DialError::NotRunning,
        Error::Io(error) => DialError::Failed(error),
        error => DialError::Failed(io::Error::other(error)),
    })?;
    let network = Network::of(&main).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => DialError::NotRunning,
        _ => DialError::Failed(error),
    })?;
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_in(network, family).await.map_err(DialError::Failed)?;
    let connected = TcpSocket::from_std_stream(socket).connect(address).await;
    let stream = connected.map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionRefused => DialError::PortClosed,
        io::ErrorKind::TimedOut => DialError::TimedOut,
        _ => DialError::Failed(error),
    })?;
    stream.set_nodelay(true).map_err(DialError::Failed)?;
    Ok(Box::new(stream))
}

async fn socket_in(network: Network, family: AddressFamily) -> io::Result<Socket> {
    if network.is_own()? {
        return socket(family);
    }
    let (reply, created) = oneshot::channel();
    let gone = || io::Error::other("the thread that connects to pods is gone: restart the agent");
    REQUESTS.send(SocketRequest { network, family, reply }).map_err(|_| gone())?;
    created.await.map_err(|_| gone())?
}

fn serve(requests: mpsc::Receiver<SocketRequest>) {
    let own = Network::own();
    for SocketRequest { network, family, reply } in requests {
        let _ = reply.send(network.enter().and_then(|()| socket(family)));
        // Or the thread would keep the namespace of a deleted pod alive.
        let _ = own.as_ref().map(Network::enter);
    }
}

fn socket(family: AddressFamily) -> io::Result<Socket> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(socket_with(family, SocketType::STREAM, flags, None)?.into())
}
