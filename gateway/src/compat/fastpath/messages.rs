//! The messages of `fastpath.v1`, with the names and field numbers that its clients use.

use std::collections::BTreeMap;

use boss_compat::fastpath::SandboxInfo;
use prost::{Message, Oneof};

#[derive(Clone, PartialEq, Message)]
pub(super) struct CreateRequest {
    #[prost(string, tag = "1")]
    pub(super) image: String,
    #[prost(string, tag = "2")]
    pub(super) pool_ref: String,
    #[prost(int32, repeated, tag = "3")]
    pub(super) exposed_ports: Vec<i32>,
    #[prost(string, repeated, tag = "4")]
    pub(super) command: Vec<String>,
    #[prost(string, repeated, tag = "5")]
    pub(super) args: Vec<String>,
    #[prost(string, tag = "6")]
    pub(super) namespace: String,
    /// 0 is FAST, 1 STRONG.
    #[prost(int32, tag = "7")]
    pub(super) consistency_mode: i32,
    #[prost(string, tag = "8")]
    pub(super) name: String,
    #[prost(btree_map = "string, string", tag = "9")]
    pub(super) envs: BTreeMap<String, String>,
    #[prost(string, tag = "10")]
    pub(super) working_dir: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct CreateResponse {
    #[prost(string, tag = "1")]
    pub(super) sandbox_id: String,
    #[prost(string, tag = "2")]
    pub(super) agent_pod: String,
    #[prost(string, repeated, tag = "3")]
    pub(super) endpoints: Vec<String>,
    #[prost(string, tag = "4")]
    pub(super) sandbox_name: String,
}

/// The shared form of `GetRequest` and `DeleteRequest`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct NamedRequest {
    /// The sandbox's name. Older clients send an id.
    #[prost(string, tag = "1")]
    pub(super) sandbox_name: String,
    #[prost(string, tag = "2")]
    pub(super) namespace: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct DeleteResponse {
    #[prost(bool, tag = "1")]
    pub(super) success: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ListRequest {
    #[prost(string, tag = "1")]
    pub(super) namespace: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ListResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) items: Vec<SandboxInfo>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct UpdateRequest {
    #[prost(string, tag = "1")]
    pub(super) sandbox_name: String,
    #[prost(string, tag = "2")]
    pub(super) namespace: String,
    #[prost(oneof = "Update", tags = "3, 4, 5, 6")]
    pub(super) update: Option<Update>,
    #[prost(btree_map = "string, string", tag = "7")]
    pub(super) labels: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum Update {
    /// Unix seconds; 0 removes the expiry.
    #[prost(int64, tag = "3")]
    ExpireTimeSeconds(i64),
    #[prost(string, tag = "4")]
    ResetRevision(String),
    /// 0 is MANUAL, 1 AUTO_RECREATE.
    #[prost(int32, tag = "5")]
    FailurePolicy(i32),
    #[prost(int32, tag = "6")]
    RecoveryTimeoutSeconds(i32),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct UpdateResponse {
    #[prost(bool, tag = "1")]
    pub(super) success: bool,
    #[prost(string, tag = "2")]
    pub(super) message: String,
    #[prost(message, optional, tag = "3")]
    pub(super) sandbox: Option<SandboxInfo>,
}
