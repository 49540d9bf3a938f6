//! The generated messages and services, and what Rust requires to be in their crate: methods and trait implementations.
//! It is separate so that an edit of the object model does not recompile them. Use it through `boss-proto`.

pub mod encoded;
pub mod grpc;
pub mod ids;
mod json;
pub mod key;
pub mod kind;
pub mod labels;
pub mod limits;
pub mod object;
mod redacted;
mod send_sync;
pub mod wire;

#[allow(
    clippy::all,
    clippy::allow_attributes_without_reason,
    unreachable_pub,
    rustdoc::all,
    reason = "generated code"
)]
pub mod v1 {
    //! Messages and services of the public API.
    tonic::include_proto!("boss.v1");
}

pub mod raft {
    //! Messages that servers exchange for consensus and store in their logs.
    #[allow(
        clippy::all,
        clippy::allow_attributes_without_reason,
        unreachable_pub,
        rustdoc::all,
        reason = "generated code"
    )]
    pub mod v1 {
        //! Version 1 of the Raft commands and messages.
        tonic::include_proto!("boss.raft.v1");
    }
}

pub mod peer {
    //! Server-to-server services other than consensus.
    #[allow(
        clippy::all,
        clippy::allow_attributes_without_reason,
        unreachable_pub,
        rustdoc::all,
        reason = "generated code"
    )]
    pub mod v1 {
        //! Version 1 of forwarded writes, relayed heartbeats and logs.
        tonic::include_proto!("boss.peer.v1");
    }
}

/// Every service and message, for reflection and for tests that enumerate them.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The messages of `boss.v1`, sorted by name. Each is an encoded `FileDescriptorProto` that has only
/// this message, and its comments joined into single lines.
pub static MESSAGE_DESCRIPTORS: &[(&str, &[u8])] =
    include!(concat!(env!("OUT_DIR"), "/message_descriptors.rs"));

/// The only supported `apiVersion`.
pub const API_VERSION: &str = "boss.dev/v1";
