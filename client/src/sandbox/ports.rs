//! Connections to ports of a sandbox, as byte streams.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::{limits::EXEC_MESSAGE_BYTES_MAX, v1};
use futures_util::StreamExt;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, DuplexStream, ReadBuf},
    net::TcpStream,
};
use tokio_util::io::ReaderStream;

use super::{Error, Reader, Sandbox, Writer, pipes::Source};
use crate::{PortInput, PortOutput, reverse::ReverseListener};

/// How long written data may take to reach the pod after both halves are dropped.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// A TCP connection to a port of a pod. Shutting it down closes only the direction to the pod.
pub struct PortStream {
    reader: Reader,
    writer: Writer,
    /// Whether the input stops without its end, which resets the connection of a reverse forward.
    is_truncated: Arc<AtomicBool>,
}

impl Sandbox {
    /// Connects to a port from inside the pod's network, as to `localhost` there.
    ///
    /// # Errors
    /// [`Error::PortClosed`] when nothing listens; [`Error::Infrastructure`] as for [`Sandbox::spawn`].
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(sandbox: &boss_client::Sandbox) -> std::io::Result<()> {
    /// use tokio::io::{AsyncReadExt, AsyncWriteExt};
    ///
    /// let mut stream = sandbox.dial(8080).await?;
    /// stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
    /// let mut response = String::new();
    /// stream.read_to_string(&mut response).await?;
    /// # Ok(()) }
    /// ```
    pub async fn dial(&self, port: u16) -> Result<PortStream, Error> {
        self.connect_port(v1::PortForwardStart { port: port.into(), ..Default::default() }).await
    }

    /// Connects to a UDP port at the pod's address. In both directions, each datagram follows its
    /// length in four big-endian bytes.
    ///
    /// # Errors
    /// [`Error::Infrastructure`] as for [`Sandbox::spawn`].
    pub async fn dial_udp(&self, port: u16) -> Result<PortStream, Error> {
        self.connect_port(v1::PortForwardStart { udp_port: port.into(), ..Default::default() })
            .await
    }

    async fn connect_port(&self, port: v1::PortForwardStart) -> Result<PortStream, Error> {
        let start = v1::PortForwardStart {
            namespace: self.key.namespace.clone(),
            name: self.key.name.clone(),
            ..port
        };
        match self.client.port_forward(start).await {
            Ok(connection) => Ok(PortStream::new(connection)),
            Err(error) => Err(self.explain_if_bound(error).await),
        }
    }

    /// Listens on a port of 127.0.0.1 in the sandbox, for a [reverse forward](crate::reverse). If
    /// the sandbox is running, the port is open when this returns.
    ///
    /// # Errors
    /// [`Error::Api`] when the port is in use.
    pub async fn listen(&self, port: u16) -> Result<ReverseListener, Error> {
        let request = v1::ReverseForwardRequest {
            namespace: self.key.namespace.clone(),
            name: self.key.name.clone(),
            port: port.into(),
            ..Default::default()
        };
        let listener = ReverseListener::open(&self.client, request).await?;
        listener.forward().ready(&self.key.name).await?;
        Ok(listener)
    }
}

async fn forward(
    (input, mut output): (PortInput, PortOutput),
    mut outgoing: ReaderStream<DuplexStream>,
    source: Source,
    is_truncated: Arc<AtomicBool>,
) {
    let send = async {
        while let Some(Ok(bytes)) = outgoing.next().await {
            if !input.write(bytes).await {
                break;
            }
        }
        // Dropping this makes the writer fail once the connection has closed.
        drop(outgoing);
        if !is_truncated.load(Ordering::Acquire) {
            input.finish().await;
        }
        drop(input);
    };
    let receive = async {
        let source = source;
        let abandoned = async {
            source.closed().await;
            tokio::time::sleep(LINGER_TIMEOUT).await;
        };
        tokio::select! {
            is_open = receive(&mut output, &source) => is_open,
            () = abandoned => false,
        }
    };
    // As in TCP, data sent to a dropped reader resets the connection.
    let reset = async { if receive.await { Ok(()) } else { Err(()) } };
    let _ = tokio::try_join!(reset, async {
        send.await;
        Ok(())
    });
}

/// Forwards data to the reader. Returns whether the pod closed its direction cleanly, so that the
/// other direction may continue.
async fn receive(output: &mut PortOutput, source: &Source) -> bool {
    loop {
        match output.next().await {
            Ok(Some(bytes)) => {
                if source.send(Ok(bytes)).await.is_err() {
                    return false;
                }
            }
            Ok(None) => return true,
            Err(error) => {
                let _ = source.send(Err(Error::from(error).into())).await;
                return false;
            }
        }
    }
}

impl PortStream {
    pub(crate) fn new(connection: (PortInput, PortOutput)) -> Self {
        let (reader, source) = Reader::new();
        let (writer, outgoing) = Writer::new();
        let is_truncated = Arc::new(AtomicBool::new(false));
        let forwarding = forward(connection, outgoing, source, Arc::clone(&is_truncated));
        Tasks::new().spawn("port", OnExit::Log, forwarding);
        Self { reader, writer, is_truncated }
    }

    /// Makes the pod see a reset unless [`Self::relay`] reaches the end of its input.
    pub(crate) fn reset_on_drop(&self) {
        self.is_truncated.store(true, Ordering::Release);
    }

    /// Copies between this stream and a local connection until both directions have ended. A
    /// disconnect of the local peer is not an error.
    pub async fn relay(self, mut local: TcpStream) -> io::Result<()> {
        let _ = local.set_nodelay(true);
        let Self { reader: from_pod, writer: mut to_pod, is_truncated } = self;
        let (from_local, to_local) = local.split();
        let receive = async {
            match copy_and_shut_down(from_pod, to_local).await {
                Err(error) if Error::of_io(&error).is_some() => Err(error),
                _ => Ok(()),
            }
        };
        let send = async {
            let mut from_local = BufReader::with_capacity(EXEC_MESSAGE_BYTES_MAX, from_local);
            if tokio::io::copy_buf(&mut from_local, &mut to_pod).await.is_ok() {
                is_truncated.store(false, Ordering::Release);
            }
            drop(to_pod);
            Ok::<_, io::Error>(())
        };
        let result = tokio::try_join!(receive, send);
        if result.is_err() {
            // Reset the connection: after an orderly close, the peer would mistake partial data for
            // complete.
            let _ = local.set_zero_linger();
        }
        result.map(drop)
    }

    /// Splits the stream into its two directions. The connection closes soon after the reader is
    /// dropped.
    #[must_use]
    pub fn into_split(self) -> (Reader, Writer) {
        (self.reader, self.writer)
    }
}

async fn copy_and_shut_down(
    reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    tokio::io::copy_buf(&mut BufReader::with_capacity(EXEC_MESSAGE_BYTES_MAX, reader), &mut writer)
        .await?;
    writer.shutdown().await
}

impl AsyncRead for PortStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

impl AsyncWrite for PortStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.writer).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}
