//! Listeners on a sandbox's loopback interface, for reverse port forwarding.
//!
//! Only the host can open a stream. So the server announces each connection on the stream of
//! [`Frame::Listen`], as a big-endian `u64`. The host takes it with [`Frame::Accept`], and then
//! sends one byte to ask for the next.

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    pin::Pin,
    sync::{Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf},
    net::{TcpListener, TcpSocket, TcpStream},
};

use crate::{
    protocol::{Failure, FailureKind, Frame},
    server::{ByteStream, Connection},
};

const BACKLOG: u32 = 1_024;

/// The announced connections: at most one for each listener.
static ANNOUNCED: Mutex<BTreeMap<u64, Connection>> = Mutex::new(BTreeMap::new());

/// The result of [`Accept::next`].
pub type Accepting<'a> = Pin<Box<dyn Future<Output = io::Result<Connection>> + Send + 'a>>;
/// A listener in any kind of sandbox. Dropping it closes the port.
pub type Listener = Box<dyn Accept>;

/// A source of connections.
pub trait Accept: Send {
    /// Waits for a connection. Not cancel safe, and an error is final.
    fn next(&mut self) -> Accepting<'_>;
}

impl Accept for TcpListener {
    fn next(&mut self) -> Accepting<'_> {
        Box::pin(async move {
            let (stream, _) = self.accept().await?;
            let _ = stream.set_nodelay(true);
            let _ = stream.set_zero_linger();
            Ok(Box::new(ResetOnDrop(stream)) as Connection)
        })
    }
}

/// A connection that is reset unless it has been shut down, so that a truncated response does not
/// look complete.
struct ResetOnDrop(TcpStream);

impl AsyncRead for ResetOnDrop {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for ResetOnDrop {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let _ = rustix::net::sockopt::set_socket_linger(&self.0, None);
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// Listens on 127.0.0.1 in the network namespace of `socket`.
pub fn bind(socket: TcpSocket, port: u16) -> io::Result<Listener> {
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    Ok(Box::new(socket.listen(BACKLOG)?))
}

/// Announces connections until the host closes the stream.
pub(crate) async fn announce(
    mut stream: impl ByteStream,
    mut listener: Listener,
) -> io::Result<()> {
    Frame::Done(()).write(&mut stream).await?;
    loop {
        let connection = tokio::select! {
            connection = listener.next() => connection?,
            _ = stream.read_u8() => return Ok(()),
        };
        let number: u64 = rand::random();
        announced().insert(number, connection);
        let offering = async {
            stream.write_u64(number).await?;
            stream.read_u8().await
        };
        let acknowledged = offering.await;
        announced().remove(&number);
        acknowledged?;
    }
}

pub(crate) fn take(number: u64) -> Result<Connection, Failure> {
    let connection = announced().remove(&number);
    connection.ok_or_else(|| Failure::new(FailureKind::Refused, "no such connection"))
}

fn announced() -> MutexGuard<'static, BTreeMap<u64, Connection>> {
    ANNOUNCED.lock().unwrap_or_else(PoisonError::into_inner)
}
