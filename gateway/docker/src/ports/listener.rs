//! Listens on this machine, and forwards each connection to a container.

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    sync::{Arc, Weak},
    task::Poll,
    time::Duration,
};

use boss_client::Sandbox;
use boss_proto::limits::EXEC_MESSAGE_BYTES_MAX;
use futures_util::FutureExt;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpSocket, TcpStream},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    parse::{Port, UDP},
    udp,
};
use crate::{container::Container, engine::Engine};

const BACKLOG: u32 = 1_024;
/// The pause after a failed accept, as when the process is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A published port. Dropping it frees the address at once, so that a restart can bind it.
pub(super) struct Listener {
    pub(super) port: Port,
    pub(super) address: SocketAddr,
    _socket: Arc<dyn Send + Sync>,
    _accepting: DropGuard,
}

impl Listener {
    /// Listens on the first free address, for this port of the container.
    pub(super) fn open(
        engine: &Engine,
        container: &Container,
        port: Port,
        addresses: &[SocketAddr],
    ) -> io::Result<Self> {
        let sandbox = Arc::new(container.sandbox(engine));
        let (address, accepting, socket): (_, _, Arc<dyn Send + Sync>) = if port.1 == UDP {
            let socket = Arc::new(udp::bind(addresses)?);
            let serving = udp::serve(Arc::downgrade(&socket), sandbox, port.0);
            (socket.local_addr()?, serving.boxed(), socket)
        } else {
            let mut bound = Err(io::Error::from(io::ErrorKind::InvalidInput));
            for address in addresses {
                bound = bound.or_else(|_| bind(*address));
            }
            let socket = Arc::new(bound?);
            let serving = accept(Arc::clone(engine), Arc::downgrade(&socket), sandbox, port.0);
            (socket.local_addr()?, serving.boxed(), socket)
        };
        let token = CancellationToken::new();
        let accepting = token.clone().run_until_cancelled_owned(accepting);
        engine.spawn("published port", async move {
            accepting.await;
        });
        Ok(Self { port, address, _socket: socket, _accepting: token.drop_guard() })
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() {
        rustix::net::sockopt::set_ipv6_v6only(&socket, true)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

async fn accept(engine: Engine, socket: Weak<TcpListener>, sandbox: Arc<Sandbox>, port: u16) {
    loop {
        match poll_fn(|cx| socket.upgrade().map_or(Poll::Pending, |socket| socket.poll_accept(cx)))
            .await
        {
            Ok((stream, _)) => {
                engine.spawn("port connection", forward(Arc::clone(&sandbox), port, stream))
            }
            Err(error) => {
                tracing::warn!(%error, port, "cannot accept a connection to a published port");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

async fn forward(sandbox: Arc<Sandbox>, port: u16, mut stream: TcpStream) {
    if let Err(error) = relay(&sandbox, port, &mut stream).await {
        tracing::debug!(%error, port, "a connection to a published port failed");
        // After an orderly close, the client would mistake partial data for complete.
        let _ = stream.set_zero_linger();
    }
}

async fn relay(sandbox: &Sandbox, port: u16, stream: &mut TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (from_container, to_container) = sandbox.dial(port).await?.into_split();
    let (from_client, to_client) = stream.split();
    let send = async {
        // A server may respond and close before it has read everything.
        let _ = copy(from_client, to_container).await;
        Ok::<_, io::Error>(())
    };
    tokio::try_join!(copy(from_container, to_client), send).map(drop)
}

async fn copy(
    reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(EXEC_MESSAGE_BYTES_MAX, reader);
    tokio::io::copy_buf(&mut reader, &mut writer).await?;
    writer.shutdown().await
}
