//! Percent-encodes the bytes of request targets that hyper refuses and web servers accept, such as
//! `"` and `>` in a query. hyper has no option for this, so it is done before hyper reads them.
//!
//! Validates nothing: hyper still decides what a request is.

#[cfg(test)]
mod fuzz;
mod hpack;
mod http1;
mod http2;
#[cfg(test)]
mod tests;

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{BufMut, BytesMut};
use percent_encoding::percent_encode_byte;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::{http1::Http1, http2::Http2};

/// A client connection whose request targets are escaped on read. Writes pass unchanged.
pub(super) struct EscapeTargets<S> {
    socket: S,
    protocol: Protocol,
    /// Bytes read from the socket and not yet parsed.
    input: BytesMut,
    /// Parsed bytes that are ready to be read.
    output: BytesMut,
    /// How many of the next bytes pass unchanged.
    verbatim: u64,
}

enum Protocol {
    Http1(Http1),
    Http2(Http2),
}

/// The result of one parser step.
enum ParseProgress {
    /// The parser needs more input.
    Incomplete,
    /// A line or a frame was moved to the output. This many following bytes pass unchanged.
    Pass(u64),
    /// The first line of the HTTP/2 preface was moved to the output.
    Http2,
}

impl ParseProgress {
    /// The rest of the connection passes unchanged.
    const PASS_ALL: Self = Self::Pass(u64::MAX);
}

impl<S> EscapeTargets<S> {
    pub(super) fn new(socket: S) -> Self {
        Self {
            socket,
            protocol: Protocol::Http1(Http1::default()),
            input: BytesMut::new(),
            output: BytesMut::new(),
            verbatim: 0,
        }
    }

    /// Moves input to the output, until the output has `min_len` bytes or the input is empty.
    fn parse(&mut self, min_len: usize) -> io::Result<()> {
        while self.output.len() < min_len && !self.input.is_empty() {
            if self.verbatim > 0 {
                let length = self.take_verbatim(self.input.len());
                self.output.unsplit(self.input.split_to(length));
                continue;
            }
            let step = match &mut self.protocol {
                Protocol::Http1(parser) => parser.step(&mut self.input, &mut self.output),
                Protocol::Http2(parser) => {
                    let step = parser.step(&mut self.input, &mut self.output);
                    step.ok_or(io::ErrorKind::InvalidData)?
                }
            };
            match step {
                ParseProgress::Incomplete => break,
                ParseProgress::Pass(length) => self.verbatim = length,
                ParseProgress::Http2 => {
                    self.protocol = Protocol::Http2(Http2::default());
                    self.verbatim = http2::PREFACE_REST_BYTES;
                }
            }
        }
        Ok(())
    }

    /// Returns how many of the next `available` bytes pass unchanged, and counts them as passed.
    fn take_verbatim(&mut self, available: usize) -> usize {
        let length = usize::try_from(self.verbatim).map_or(available, |left| left.min(available));
        self.verbatim -= length as u64;
        length
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for EscapeTargets<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            this.parse(buffer.remaining())?;
            if !this.output.is_empty() {
                let length = this.output.len().min(buffer.remaining());
                buffer.put_slice(&this.output.split_to(length));
                return Poll::Ready(Ok(()));
            }
            // An idle connection keeps no buffers.
            this.output = BytesMut::new();
            if this.input.is_empty() {
                this.input = BytesMut::new();
            }
            // Bodies are read straight into the caller's buffer, and stay there.
            let start = buffer.filled().len();
            ready!(Pin::new(&mut this.socket).poll_read(cx, buffer))?;
            let length = buffer.filled().len() - start;
            let passed = this.take_verbatim(length);
            this.input.extend_from_slice(&buffer.filled()[start + passed..]);
            buffer.set_filled(start + passed);
            if passed > 0 || length == 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for EscapeTargets<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

/// Copies a request target, and percent-encodes only what the crate `http` would refuse in it.
fn escape(target: &[u8], output: &mut impl BufMut) {
    let mut forbidden: &[u8] = b"<>`";
    for chunk in target.utf8_chunks() {
        for byte in chunk.valid().bytes() {
            if byte == b'?' {
                forbidden = b"<>\"";
            }
            if forbidden.contains(&byte) {
                output.put_slice(percent_encode_byte(byte).as_bytes());
            } else {
                output.put_u8(byte);
            }
        }
        for byte in chunk.invalid() {
            output.put_slice(percent_encode_byte(*byte).as_bytes());
        }
    }
}
