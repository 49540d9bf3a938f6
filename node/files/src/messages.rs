//! The messages of `boss/v1/files.proto`, and their framing: a big-endian `u32` length before each.

use std::io::{self, Read, Write};

use prost::Message;

pub use self::generated::FileStart as Start;
pub(crate) use self::generated::{
    CallEnd as End, CopyEnd, FileEvent as Event, FileInfo as Info, FileRequest as Request,
    FileResponse as Response, SandboxFailure as Failure, file_event::Type as EventType,
    file_info::Type as FileType, file_request::Body as RequestBody, file_response::Body,
    file_start::Operation,
};

#[allow(
    clippy::all,
    clippy::pedantic,
    dead_code,
    missing_docs,
    unreachable_pub,
    reason = "generated"
)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/boss.v1.rs"));
}

/// The maximum size of a request frame.
const FRAME_BYTES_MAX: u32 = 1024 * 1024;

impl Start {
    /// Decodes a request.
    pub fn parse(request: &[u8]) -> io::Result<Self> {
        Ok(Self::decode(request)?)
    }

    /// Whether the operation changes files.
    #[must_use]
    pub fn is_write(&self) -> bool {
        use Operation::{MakeDirectory, Move, Remove, Unpack, Write};
        matches!(self.operation(), Write | MakeDirectory | Move | Remove | Unpack)
    }
}

/// Reads exactly one frame, without reading ahead.
pub fn read_frame(mut input: impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length);
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::other(format!("a frame of {length} bytes is too long")));
    }
    let mut frame = vec![0; length as usize];
    input.read_exact(&mut frame)?;
    Ok(frame)
}

pub(crate) fn frame(message: &impl Message) -> io::Result<Vec<u8>> {
    let length = u32::try_from(message.encoded_len()).map_err(io::Error::other)?;
    let mut frame = Vec::with_capacity(4 + length as usize);
    frame.extend(length.to_be_bytes());
    message.encode(&mut frame)?;
    Ok(frame)
}

/// Writes framed responses.
pub(crate) struct Responder<'a>(pub(crate) &'a mut dyn Write);

impl Responder<'_> {
    pub(crate) fn send(&mut self, body: Body) -> io::Result<()> {
        self.0.write_all(&frame(&Response { body: Some(body) })?)
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
