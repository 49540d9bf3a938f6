//! The framing of every call in a tunnel: protobuf messages, each prefixed with its length as a
//! 32-bit big-endian number.

use std::io::{self, Cursor};

use boss_proto::limits::REQUEST_BYTES_MAX;
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::codec::{Encoder, FramedRead, LengthDelimitedCodec};

/// The size limit of a frame. A server adds the pod's variables to the caller's request.
pub const FRAME_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;

/// Frames an encoded message.
#[must_use]
pub fn frame_bytes(encoded: Bytes) -> Bytes {
    let mut frame = BytesMut::new();
    codec(usize::MAX).encode(encoded, &mut frame).expect("messages are smaller than 4 GiB");
    frame.freeze()
}

/// Encodes and frames a message.
#[must_use]
pub fn frame_message(message: &impl Message) -> Bytes {
    frame_bytes(message.encode_to_vec().into())
}

/// Writes one message.
pub async fn write_message(
    writer: &mut (impl AsyncWrite + Unpin),
    message: &impl Message,
) -> io::Result<()> {
    writer.write_all(&frame_message(message)).await
}

fn codec(frame_bytes_max: usize) -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().max_frame_length(frame_bytes_max).new_codec()
}

/// A reader of frames. Every call has a final message, so end-of-file is an error.
pub struct Frames<R>(FramedRead<R, LengthDelimitedCodec>);

impl<R: AsyncRead + Unpin> Frames<R> {
    /// Creates a reader that rejects frames above the limit.
    pub fn new(reader: R, frame_bytes_max: usize) -> Self {
        Self(FramedRead::new(reader, codec(frame_bytes_max)))
    }

    /// Reads the next message without decoding it. Cancel-safe.
    pub async fn next_encoded(&mut self) -> io::Result<Bytes> {
        Ok(self.0.next().await.ok_or(io::ErrorKind::UnexpectedEof)??.freeze())
    }

    /// Reads the next message. Cancel-safe.
    pub async fn next<M: Message + Default>(&mut self) -> io::Result<M> {
        M::decode(self.next_encoded().await?).map_err(io::Error::other)
    }

    /// Discards frames until the peer closes its end. Cancel-safe.
    pub async fn closed(&mut self) {
        while self.next_encoded().await.is_ok() {}
    }

    /// Returns the raw data that follows the frames read so far.
    pub fn into_remainder(mut self) -> impl AsyncRead + Unpin {
        let buffered = Cursor::new(self.0.read_buffer_mut().split());
        AsyncReadExt::chain(buffered, self.0.into_inner())
    }
}
