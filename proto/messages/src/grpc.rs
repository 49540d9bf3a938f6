//! The calls that the generated clients and servers make, in place of tonic's own.
//!
//! tonic's are generic over both messages, which compiles about 30 KB of code for each method in
//! each crate that uses it. These erase the types first, so that all methods share one copy. Only an
//! incoming stream keeps its type, because callers get it as a [`tonic::Streaming`].

mod client;
mod server;

use bytes::{Buf, Bytes};
pub use client::Client;
pub use server::Server;
use tonic::{
    Status,
    codec::{BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::wire::Wire;

/// A message of any type that is about to be sent.
pub struct Outgoing(Box<dyn Wire>);

impl Outgoing {
    fn new(message: impl Wire) -> Self {
        Self(Box::new(message))
    }
}

/// A protobuf codec that sends any message, and receives a `T`.
pub struct Codec<T> {
    pub(crate) decode: fn(Bytes) -> Result<T, Status>,
    pub(crate) receive_buffer: BufferSettings,
    pub(crate) send_buffer: BufferSettings,
}

impl<T> Codec<T> {
    /// The same codec, except that it leaves received messages encoded.
    fn without_decoding(&self) -> Codec<Bytes> {
        Codec { decode: Ok, receive_buffer: self.receive_buffer, send_buffer: self.send_buffer }
    }
}

impl<T: Wire + Default> Default for Codec<T> {
    fn default() -> Self {
        Self {
            decode: |encoded| T::from_bytes(&encoded).map_err(malformed),
            receive_buffer: BufferSettings::default(),
            send_buffer: BufferSettings::default(),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a codec can only report errors as a Status")]
fn malformed(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

impl<T> Clone for Codec<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Codec<T> {}

impl<T: Send + 'static> tonic::codec::Codec for Codec<T> {
    type Encode = Outgoing;
    type Decode = T;
    type Encoder = OutgoingEncoder;
    type Decoder = Self;

    fn encoder(&mut self) -> OutgoingEncoder {
        OutgoingEncoder(self.send_buffer)
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl<T> Decoder for Codec<T> {
    type Item = T;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<T>, Status> {
        (self.decode)(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.receive_buffer
    }
}

/// The encoder of every [`Codec`].
pub struct OutgoingEncoder(BufferSettings);

impl Encoder for OutgoingEncoder {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, frame: &mut EncodeBuf<'_>) -> Result<(), Status> {
        // Reserve once, so that a large message does not grow the buffer repeatedly.
        frame.reserve(message.0.encoded_len());
        message.0.encode_frame(frame);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0
    }
}
