//! Exposes one stream of a tunnel as a socket.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf},
    sync::oneshot,
    task::AbortHandle,
};

use super::{Broken, Stream};

/// The buffer between the socket and the tunnel, in each direction.
const BUFFER_BYTES: usize = 64 * 1024;
/// How long the peer has to receive pending data and close its end after the socket is dropped.
const LINGER: Duration = Duration::from_secs(5);

/// A bidirectional byte stream. `shutdown` half-closes it. A broken tunnel is reported as an error,
/// never as end-of-file.
pub struct Socket {
    socket: DuplexStream,
    error_receiver: oneshot::Receiver<Broken>,
    task: AbortHandle,
    resets_on_drop: bool,
}

impl Socket {
    /// Starts forwarding the stream, and keeps `guard` alive for as long as it is open.
    pub fn start(tasks: &Tasks, stream: Stream, guard: impl Send + 'static) -> Self {
        let (socket, mut other_end) = tokio::io::duplex(BUFFER_BYTES);
        let (mut error_sender, error_receiver) = oneshot::channel();
        let task = tasks.spawn("tunnel stream", OnExit::Log, async move {
            let abandoned = async {
                error_sender.closed().await;
                tokio::time::sleep(LINGER).await;
            };
            let result = tokio::select! {
                ended = stream.bridge(&mut other_end) => ended,
                () = abandoned => Ok(()),
            };
            drop(guard);
            // Report the error before the reader sees end-of-file.
            if let Err(error) = result {
                let _ = error_sender.send(error);
            }
        });
        Self { socket, error_receiver, task, resets_on_drop: false }
    }

    /// Makes a drop before `shutdown` reset the stream, instead of ending it.
    pub fn reset_on_drop(&mut self) {
        self.resets_on_drop = true;
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.resets_on_drop {
            self.task.abort();
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let capacity = buffer.remaining();
        ready!(Pin::new(&mut self.socket).poll_read(cx, buffer))?;
        let is_end = capacity > 0 && buffer.remaining() == capacity;
        if is_end && let Ok(error) = self.error_receiver.try_recv() {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, error)));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.resets_on_drop = false;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
