//! The registry service with messages that hold objects as bytes. A stored object is sent as it was
//! stored, and one event goes to any number of watchers, without being copied or re-encoded. A
//! follower forwards an object to write without decoding it. The wire format is unchanged, because
//! message and bytes fields are encoded identically.

mod parts;

use bytes::Bytes;
use prost::Message;
use tonic::{Status, codec::BufferSettings};

use crate::{
    grpc::Codec,
    v1,
    wire::{Wire, impl_wire},
};

/// The initial size of a response buffer. A typical object fits, and twenty thousand idle watches
/// cost ten megabytes.
const BUFFER_BYTES: usize = 512;
/// The initial size of a request buffer, which is freed after decoding. Before it reads a message,
/// tonic reserves as much space again.
const REQUEST_BUFFER_BYTES: usize = 2 * 1024;
/// The approximate size up to which ready messages are batched into one frame.
const FRAME_BYTES: usize = 32 * 1024;

/// The message of the codec's "out of range" status for a request with too many elements. The
/// server replaces it with a more helpful one.
pub const TOO_MANY_PARTS: &str = "too-many-parts";

/// A [`v1::CreateRequest`] or [`v1::UpdateRequest`], which have the same wire format, with its
/// object encoded.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct WriteRequest {
    /// A [`v1::Object`].
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub object: Option<Bytes>,
    /// The ID that makes retries idempotent.
    #[prost(message, optional, tag = "2")]
    pub request_id: Option<v1::RequestId>,
    /// Whether to perform every step except the commit.
    #[prost(bool, tag = "3")]
    pub dry_run: bool,
    /// The manager that owns the written fields.
    #[prost(string, tag = "4")]
    pub field_manager: String,
}

/// [`v1::WriteResponse`] with its object encoded.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct WriteResponse {
    /// A [`v1::Object`], or empty if it is not returned.
    #[prost(bytes = "bytes", tag = "1")]
    pub object: Bytes,
    /// The revision of the write.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

/// [`v1::DeleteResponse`] with its object encoded.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct DeleteResponse {
    /// A [`v1::Object`], or empty if it is not returned.
    #[prost(bytes = "bytes", tag = "1")]
    pub object: Bytes,
    /// The revision of the write.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// Whether the object was deleted immediately, without waiting for finalizers or termination.
    #[prost(bool, tag = "3")]
    pub gone: bool,
}

/// [`v1::GetResponse`] with its object encoded.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct GetResponse {
    /// A [`v1::Object`].
    #[prost(bytes = "bytes", tag = "1")]
    pub object: Bytes,
    /// The registry's revision at which the object was read.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

/// [`v1::ListResponse`] with its objects encoded.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct ListResponse {
    /// The items, each a [`v1::Object`].
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub items: Vec<Bytes>,
    /// The revision of the list, which is the same for all its pages.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The token for the next page, or empty on the last page.
    #[prost(bytes = "bytes", tag = "3")]
    pub next_page_token: Bytes,
    /// The number of objects after this page, or 0 if they were not counted.
    #[prost(uint64, tag = "4")]
    pub remaining: u64,
}

/// [`v1::WatchResponse`] with its object encoded.
#[derive(Clone, PartialEq, Message)]
pub struct WatchResponse {
    /// The event or bookmark.
    #[prost(oneof = "WatchBody", tags = "1, 2")]
    pub body: Option<WatchBody>,
}

/// The content of a watch response.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum WatchBody {
    /// A change to an object.
    #[prost(message, tag = "1")]
    Event(WatchEvent),
    /// A marker that all events up to a revision have been sent.
    #[prost(message, tag = "2")]
    Bookmark(v1::Bookmark),
}

/// [`v1::WatchEvent`] with its object encoded.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct WatchEvent {
    /// The type of change.
    #[prost(enumeration = "v1::watch_event::Type", tag = "1")]
    pub r#type: i32,
    /// A [`v1::Object`].
    #[prost(bytes = "bytes", tag = "2")]
    pub object: Bytes,
    /// The revision of the change.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

impl_wire!(WriteRequest, WriteResponse, DeleteResponse, GetResponse, ListResponse, WatchResponse);

/// A codec that limits the elements of a request, with buffers sized for one message at a time.
#[must_use]
pub fn codec<T: Wire + Default>() -> Codec<T> {
    Codec {
        decode,
        receive_buffer: BufferSettings::new(REQUEST_BUFFER_BYTES, FRAME_BYTES),
        send_buffer: BufferSettings::new(BUFFER_BYTES, FRAME_BYTES),
    }
}

#[expect(clippy::disallowed_methods, reason = "a codec can only report errors as a Status")]
fn decode<T: Wire + Default>(encoded: Bytes) -> Result<T, Status> {
    if parts::has_too_many_elements::<T>(&encoded) {
        return Err(Status::out_of_range(TOO_MANY_PARTS));
    }
    T::from_bytes(&encoded)
        .map_err(|error| Status::internal(format!("the message cannot be read: {error}")))
}

#[allow(
    clippy::all,
    clippy::allow_attributes_without_reason,
    unreachable_pub,
    rustdoc::all,
    reason = "generated code"
)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/encoded/boss.v1.rs"));
}
pub use generated::registry_server;

#[cfg(test)]
mod tests;
