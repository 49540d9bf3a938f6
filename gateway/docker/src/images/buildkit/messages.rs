//! The fields of BuildKit's protobuf messages that Boss uses. A message whose only such field is a
//! string or bytes with the number 1 is represented by that value.

use std::collections::BTreeMap;

use bytes::Bytes;
use pbjson_types::Timestamp;
use prost::Message;

/// Each worker has only an id.
#[derive(Clone, Message)]
pub(super) struct ListWorkersResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) workers: Vec<String>,
}

#[derive(Clone, Message)]
pub(super) struct PongResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) capabilities: Vec<Capability>,
}

#[derive(Clone, Message)]
pub(super) struct Capability {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(bool, tag = "2")]
    pub(super) enabled: bool,
}

/// The request of `LLBBridge.Solve`.
#[derive(Clone, Message)]
pub(super) struct FrontendRequest {
    #[prost(btree_map = "string, string", tag = "3")]
    pub(super) options: BTreeMap<String, String>,
}

#[derive(Clone, Message)]
pub(super) struct FrontendResponse {
    #[prost(message, optional, tag = "3")]
    pub(super) result: Option<()>,
}

#[derive(Clone, Message)]
pub(super) struct ReturnRequest {
    #[prost(message, optional, tag = "2")]
    pub(super) error: Option<RpcStatus>,
}

#[derive(Clone, Message)]
pub(super) struct RpcStatus {
    #[prost(string, tag = "2")]
    pub(super) message: String,
}

/// The request of `Control.Solve`. Clients send their only exporter in these fields too.
#[derive(Clone, Message)]
pub(super) struct SolveRequest {
    #[prost(string, tag = "1")]
    pub(super) build_id: String,
    #[prost(message, optional, tag = "2")]
    pub(super) definition: Option<()>,
    #[prost(string, tag = "3")]
    pub(super) exporter: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub(super) exporter_options: BTreeMap<String, String>,
    #[prost(string, tag = "5")]
    pub(super) session: String,
    #[prost(btree_map = "string, string", tag = "7")]
    pub(super) options: BTreeMap<String, String>,
    #[prost(message, optional, tag = "12")]
    pub(super) source_policy: Option<()>,
}

#[derive(Clone, Message)]
pub(super) struct SolveResponse {
    #[prost(btree_map = "string, string", tag = "1")]
    pub(super) exported: BTreeMap<String, String>,
}

#[derive(Clone, Message)]
pub(super) struct StatusResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) vertexes: Vec<Vertex>,
    #[prost(message, repeated, tag = "3")]
    pub(super) logs: Vec<VertexLog>,
}

/// A step in the progress display.
#[derive(Clone, Message)]
pub(super) struct Vertex {
    #[prost(string, tag = "1")]
    pub(super) digest: String,
    #[prost(string, tag = "3")]
    pub(super) name: String,
    #[prost(bool, tag = "4")]
    pub(super) cached: bool,
    #[prost(message, optional, tag = "5")]
    pub(super) started: Option<Timestamp>,
    #[prost(message, optional, tag = "6")]
    pub(super) completed: Option<Timestamp>,
    #[prost(string, tag = "7")]
    pub(super) error: String,
}

#[derive(Clone, Message)]
pub(super) struct VertexLog {
    #[prost(string, tag = "1")]
    pub(super) vertex: String,
    #[prost(message, optional, tag = "2")]
    pub(super) timestamp: Option<Timestamp>,
    #[prost(int64, tag = "3")]
    pub(super) stream: i64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) data: Bytes,
}

#[derive(Clone, Message)]
pub(super) struct CredentialsResponse {
    #[prost(string, tag = "1")]
    pub(super) username: String,
    #[prost(string, tag = "2")]
    pub(super) secret: String,
}

/// A message of `FileSync.DiffCopy`, in either direction.
#[derive(Clone, Message)]
pub(super) struct Packet {
    #[prost(int32, tag = "1")]
    pub(super) kind: i32,
    #[prost(message, optional, tag = "2")]
    pub(super) stat: Option<Stat>,
    #[prost(uint32, tag = "3")]
    pub(super) id: u32,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) data: Bytes,
}

/// A file's metadata. The mode is a `FileMode` of Go.
#[derive(Clone, Message)]
pub(super) struct Stat {
    #[prost(string, tag = "1")]
    pub(super) path: String,
    #[prost(uint32, tag = "2")]
    pub(super) mode: u32,
    #[prost(uint64, tag = "5")]
    pub(super) size: u64,
    #[prost(int64, tag = "6")]
    pub(super) modified_ns: i64,
    #[prost(string, tag = "7")]
    pub(super) link_target: String,
}
