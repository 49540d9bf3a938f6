//! The messages of `fastpath.v2` that differ from those of v1. Response fields without an equivalent
//! in Boss are omitted. A `oneof` in which no default value is valid is declared as plain fields,
//! which have the same encoding.

use std::collections::BTreeMap;

use prost::Message;

use crate::compat::fastpath::messages::Update;

#[derive(Clone, PartialEq, Message)]
pub(super) struct CreateRequest {
    /// The sandbox's name, which is also the idempotency key.
    #[prost(string, tag = "1")]
    pub(super) request_id: String,
    #[prost(string, tag = "2")]
    pub(super) namespace: String,
    #[prost(string, tag = "3")]
    pub(super) image: String,
    #[prost(string, tag = "4")]
    pub(super) pool_ref: String,
    #[prost(string, repeated, tag = "5")]
    pub(super) command: Vec<String>,
    #[prost(string, repeated, tag = "6")]
    pub(super) args: Vec<String>,
    #[prost(btree_map = "string, string", tag = "7")]
    pub(super) envs: BTreeMap<String, String>,
    #[prost(string, tag = "8")]
    pub(super) working_dir: String,
    #[prost(int64, tag = "9")]
    pub(super) expires_at_unix_seconds: i64,
    #[prost(btree_map = "string, string", tag = "10")]
    pub(super) metadata: BTreeMap<String, String>,
    /// 0 is MANUAL, 1 AUTO_RECREATE.
    #[prost(int32, tag = "11")]
    pub(super) failure_policy: i32,
    #[prost(int32, tag = "12")]
    pub(super) recovery_timeout_seconds: i32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct SandboxInfo {
    #[prost(string, tag = "1")]
    pub(super) sandbox_uid: String,
    #[prost(string, tag = "2")]
    pub(super) sandbox_name: String,
    #[prost(string, tag = "3")]
    pub(super) namespace: String,
    #[prost(string, tag = "4")]
    pub(super) runtime_state: String,
    #[prost(string, tag = "5")]
    pub(super) data_plane_state: String,
    #[prost(string, tag = "6")]
    pub(super) user_process_state: String,
    #[prost(string, tag = "7")]
    pub(super) fastlet_pod: String,
    #[prost(int64, tag = "8")]
    pub(super) created_at_unix_seconds: i64,
    #[prost(string, tag = "9")]
    pub(super) image: String,
    #[prost(string, tag = "10")]
    pub(super) pool_ref: String,
    #[prost(btree_map = "string, string", tag = "11")]
    pub(super) metadata: BTreeMap<String, String>,
    #[prost(int64, tag = "12")]
    pub(super) expires_at_unix_seconds: i64,
    /// 0 is MANUAL, 1 AUTO_RECREATE.
    #[prost(int32, tag = "13")]
    pub(super) failure_policy: i32,
    #[prost(int32, tag = "14")]
    pub(super) recovery_timeout_seconds: i32,
    #[prost(int64, tag = "15")]
    pub(super) assignment_attempt: i64,
    #[prost(int64, tag = "16")]
    pub(super) instance_generation: i64,
    #[prost(int64, tag = "17")]
    pub(super) route_generation: i64,
    #[prost(message, repeated, tag = "19")]
    pub(super) components: Vec<ComponentInfo>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ComponentInfo {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) state: String,
    #[prost(string, tag = "3")]
    pub(super) protocol: String,
    #[prost(uint32, tag = "4")]
    pub(super) port: u32,
    #[prost(int64, tag = "5")]
    pub(super) observed_route_generation: i64,
    #[prost(string, tag = "7")]
    pub(super) message: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ListRequest {
    #[prost(string, tag = "1")]
    pub(super) namespace: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub(super) metadata: BTreeMap<String, String>,
    #[prost(int32, tag = "3")]
    pub(super) page_size: i32,
    #[prost(string, tag = "4")]
    pub(super) page_token: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ListResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) items: Vec<SandboxInfo>,
    #[prost(string, tag = "2")]
    pub(super) next_page_token: String,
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
    pub(super) metadata_upsert: BTreeMap<String, String>,
    #[prost(string, repeated, tag = "8")]
    pub(super) metadata_delete_keys: Vec<String>,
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

#[derive(Clone, PartialEq, Message)]
pub(super) struct DiagnosticsRequest {
    #[prost(string, tag = "1")]
    pub(super) sandbox_name: String,
    #[prost(string, tag = "2")]
    pub(super) namespace: String,
    #[prost(int32, tag = "3")]
    pub(super) limit: i32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct DiagnosticsResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) sandbox: Option<SandboxInfo>,
    #[prost(string, tag = "2")]
    pub(super) assignment_state: String,
    #[prost(string, tag = "3")]
    pub(super) runtime_instance_id: String,
    #[prost(int64, tag = "4")]
    pub(super) assignment_attempt: i64,
    #[prost(bool, tag = "5")]
    pub(super) fastlet_reachable: bool,
    #[prost(string, tag = "6")]
    pub(super) fastlet_error: String,
    #[prost(message, repeated, tag = "7")]
    pub(super) events: Vec<DiagnosticEvent>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct DiagnosticEvent {
    #[prost(int64, tag = "1")]
    pub(super) timestamp_unix_nano: i64,
    #[prost(string, tag = "2")]
    pub(super) level: String,
    #[prost(string, tag = "3")]
    pub(super) source: String,
    #[prost(string, tag = "4")]
    pub(super) phase: String,
    #[prost(string, tag = "5")]
    pub(super) message: String,
}

/// Also the form of `GetPoolRequest` and, without a name, of `ListPoolsRequest`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct NamespacedName {
    #[prost(string, tag = "1")]
    pub(super) namespace: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct SandboxReference {
    #[prost(string, tag = "1")]
    pub(super) sandbox_uid: String,
    #[prost(message, optional, tag = "2")]
    pub(super) namespaced_name: Option<NamespacedName>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WaitRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) sandbox: Option<SandboxReference>,
    #[prost(bool, tag = "2")]
    pub(super) data_plane: bool,
    #[prost(string, tag = "3")]
    pub(super) component_name: String,
    #[prost(int32, tag = "4")]
    pub(super) wait_timeout_millis: i32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct EndpointTarget {
    #[prost(string, tag = "1")]
    pub(super) component_name: String,
    #[prost(uint32, tag = "2")]
    pub(super) port: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ResolveRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) sandbox: Option<SandboxReference>,
    #[prost(message, optional, tag = "2")]
    pub(super) target: Option<EndpointTarget>,
    /// 0 is CENTRAL_PROXY, 1 DIRECT_FASTLET_PROXY.
    #[prost(int32, tag = "3")]
    pub(super) access_mode: i32,
    #[prost(bool, tag = "4")]
    pub(super) wait_until_ready: bool,
    #[prost(int32, tag = "5")]
    pub(super) wait_timeout_millis: i32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ResolveResponse {
    #[prost(string, tag = "1")]
    pub(super) sandbox_uid: String,
    #[prost(message, optional, tag = "2")]
    pub(super) target: Option<EndpointTarget>,
    #[prost(string, tag = "3")]
    pub(super) component_name: String,
    #[prost(string, tag = "4")]
    pub(super) protocol: String,
    #[prost(uint32, tag = "5")]
    pub(super) resolved_port: u32,
    #[prost(string, tag = "6")]
    pub(super) proxy_endpoint: String,
    #[prost(btree_map = "string, string", tag = "7")]
    pub(super) required_headers: BTreeMap<String, String>,
    #[prost(int64, tag = "8")]
    pub(super) route_generation: i64,
    #[prost(int64, tag = "9")]
    pub(super) expires_at_unix_seconds: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PoolInfo {
    #[prost(string, tag = "1")]
    pub(super) namespace: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(string, tag = "3")]
    pub(super) runtime: String,
    #[prost(string, tag = "4")]
    pub(super) sandbox_cpu: String,
    #[prost(string, tag = "5")]
    pub(super) sandbox_memory: String,
    #[prost(uint32, tag = "7")]
    pub(super) max_sandboxes_per_pod: u32,
    #[prost(uint32, tag = "8")]
    pub(super) total_fastlets: u32,
    #[prost(uint32, tag = "9")]
    pub(super) ready_fastlets: u32,
    #[prost(uint32, tag = "10")]
    pub(super) idle_fastlets: u32,
    #[prost(uint32, tag = "12")]
    pub(super) prepared_fastlets: u32,
    #[prost(message, repeated, tag = "13")]
    pub(super) components: Vec<ComponentCapability>,
    #[prost(message, repeated, tag = "15")]
    pub(super) warm_images: Vec<WarmImageInfo>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ComponentCapability {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) protocol: String,
    #[prost(uint32, tag = "3")]
    pub(super) port: u32,
    #[prost(string, tag = "4")]
    pub(super) health_kind: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WarmImageInfo {
    #[prost(string, tag = "1")]
    pub(super) image: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ListPoolsResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) items: Vec<PoolInfo>,
}
