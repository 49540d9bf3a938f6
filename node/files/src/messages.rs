//! The messages of `boss/v1/files.proto`, which documents them, and their framing: a big-endian `u32` length before each.
//! They are written out here so that the agent of a VM needs no generated code.

use std::io::{self, Read, Write};

use prost::{Enumeration, Message, Oneof};

use crate::{attributes::Attributes, failure::Failure};

/// The maximum size of a request frame.
const FRAME_BYTES_MAX: u32 = 1024 * 1024;

/// `boss.v1.FileStart`.
#[derive(Clone, PartialEq, Message)]
pub struct Start {
    #[prost(enumeration = "Operation", tag = "2")]
    pub(crate) operation: i32,
    /// The path to operate on.
    #[prost(string, tag = "3")]
    pub path: String,
    /// The user that the caller of [`serve`](crate::serve) must switch to first. Empty means the
    /// sandbox's user.
    #[prost(string, tag = "4")]
    pub user: String,
    #[prost(string, tag = "5")]
    pub(crate) owner: String,
    #[prost(uint32, optional, tag = "6")]
    pub(crate) mode: Option<u32>,
    /// The new path of a move.
    #[prost(string, tag = "7")]
    pub destination: String,
    #[prost(bool, tag = "8")]
    pub(crate) recursive: bool,
    #[prost(uint32, tag = "9")]
    pub(crate) depth: u32,
    #[prost(uint64, tag = "10")]
    pub(crate) offset: u64,
    #[prost(uint64, optional, tag = "11")]
    pub(crate) length: Option<u64>,
    #[prost(bool, tag = "13")]
    pub(crate) in_place: bool,
    #[prost(string, tag = "14")]
    pub(crate) attribute_prefix: String,
    #[prost(btree_map = "string, string", tag = "15")]
    pub(crate) attributes: Attributes,
}

impl Start {
    /// Decodes a request.
    pub fn parse(request: &[u8]) -> io::Result<Self> {
        Ok(Self::decode(request)?)
    }

    /// Whether the operation changes files.
    #[must_use]
    pub fn is_write(&self) -> bool {
        use Operation::{MakeDirectory, Move, Remove, Write};
        matches!(self.operation(), Write | MakeDirectory | Move | Remove)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
#[allow(unreachable_pub, reason = "prost derives a public accessor for the field in `Start`")]
pub enum Operation {
    Unspecified = 0,
    Read = 1,
    Write = 2,
    Stat = 3,
    List = 4,
    MakeDirectory = 5,
    Move = 6,
    Remove = 7,
    Watch = 8,
}

/// A `boss.v1.FileRequest` that follows the initial `Start` message.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Request {
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) data: Vec<u8>,
    #[prost(message, optional, tag = "3")]
    pub(crate) end: Option<End>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct End {}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Response {
    #[prost(oneof = "Body", tags = "1, 2, 3, 4, 5")]
    pub(crate) body: Option<Body>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Body {
    #[prost(message, tag = "1")]
    Info(Info),
    #[prost(bytes = "vec", tag = "2")]
    Data(Vec<u8>),
    #[prost(message, tag = "3")]
    Event(Event),
    #[prost(message, tag = "4")]
    Failure(Failure),
    #[prost(message, tag = "5")]
    End(End),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Info {
    #[prost(string, tag = "1")]
    pub(crate) path: String,
    /// A [`FileType`].
    #[prost(int32, tag = "2")]
    pub(crate) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(crate) size: u64,
    #[prost(uint32, tag = "4")]
    pub(crate) mode: u32,
    #[prost(uint32, tag = "5")]
    pub(crate) uid: u32,
    #[prost(uint32, tag = "6")]
    pub(crate) gid: u32,
    #[prost(string, tag = "7")]
    pub(crate) owner: String,
    #[prost(string, tag = "8")]
    pub(crate) group: String,
    #[prost(int64, tag = "9")]
    pub(crate) modified_seconds: i64,
    #[prost(uint32, tag = "10")]
    pub(crate) modified_nanos: u32,
    #[prost(string, tag = "11")]
    pub(crate) symlink_target: String,
    #[prost(btree_map = "string, string", tag = "12")]
    pub(crate) attributes: Attributes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileType {
    File = 1,
    Directory = 2,
    Symlink = 3,
    Other = 4,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Event {
    #[prost(string, tag = "1")]
    pub(crate) path: String,
    /// An [`EventType`].
    #[prost(int32, tag = "2")]
    pub(crate) kind: i32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EventType {
    Create = 1,
    Write = 2,
    Remove = 3,
    Rename = 4,
    Chmod = 5,
    Overflow = 6,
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
