//! The table of what each method requires of its caller. A method that is not listed is rejected as
//! unimplemented.

use boss_raft_state::{View, rbac::Attributes};
use boss_server_access::{auth::Identity, error::Error};
use boss_server_admission as admission;
use boss_server_membership::CLUSTER_HASHES_PATH;
use boss_server_sessions::PROFILES_PATH;

/// The requirement that a caller must meet before a method runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// No authentication: the method reveals no more than the connection itself does.
    Open,
    /// No authentication: the request contains a secret that the method checks.
    Secret,
    /// Any authenticated caller. The method returns only public or the caller's own information, or
    /// authorizes the request itself.
    Authenticated,
    /// A permission on the requested object, which the method checks against the view that it
    /// responds from.
    Permission {
        /// The RBAC verb.
        verb: &'static str,
        /// The subresource; empty for the object itself.
        subresource: &'static str,
    },
    /// A permission on a non-resource path.
    Path(&'static str),
    /// A user authenticated by a client certificate, not by a token.
    UserCertificate,
    /// The agent of a node.
    Agent,
    /// A server of this cluster, on the peer listener.
    Server,
}

const fn permission(verb: &'static str) -> Access {
    Access::Permission { verb, subresource: "" }
}

/// The requirement for changes to the control plane.
const CONTROL_PLANE_UPDATE: Access = permission("update");

/// The path on which `get` is required to read the status of the control plane.
pub(crate) const CLUSTER_STATUS_PATH: &str = "/cluster/status";
/// The path on which `get` is required to download a snapshot of the whole registry.
pub(crate) const CLUSTER_SNAPSHOT_PATH: &str = "/cluster/snapshot";

/// The path on which `get` is required to read the audit log of any server.
pub(crate) const AUDIT_PATH: &str = "/audit";

const METHODS: &[(&str, Access)] = &[
    ("/boss.v1.Registry/Create", permission("create")),
    ("/boss.v1.Registry/Get", permission("get")),
    ("/boss.v1.Registry/List", permission("list")),
    ("/boss.v1.Registry/Update", permission("update")),
    (
        "/boss.v1.Registry/UpdateStatus",
        Access::Permission { verb: "update", subresource: "status" },
    ),
    ("/boss.v1.Registry/Patch", permission("patch")),
    ("/boss.v1.Registry/Apply", permission("patch")),
    ("/boss.v1.Registry/Delete", permission("delete")),
    ("/boss.v1.Registry/DeleteCollection", permission("delete")),
    // Each operation is authorized separately.
    ("/boss.v1.Registry/Txn", Access::Authenticated),
    ("/boss.v1.Registry/WriteStream", Access::Authenticated),
    ("/boss.v1.Registry/Watch", permission("watch")),
    ("/boss.v1.Cluster/Status", Access::Path(CLUSTER_STATUS_PATH)),
    ("/boss.v1.Cluster/Members", Access::Authenticated),
    ("/boss.v1.Cluster/SaveSnapshot", Access::Path(CLUSTER_SNAPSHOT_PATH)),
    ("/boss.v1.Cluster/CheckHashes", Access::Path(CLUSTER_HASHES_PATH)),
    ("/boss.v1.Cluster/AddServer", CONTROL_PLANE_UPDATE),
    ("/boss.v1.Cluster/RemoveServer", CONTROL_PLANE_UPDATE),
    ("/boss.v1.Cluster/ReplaceServer", CONTROL_PLANE_UPDATE),
    ("/boss.v1.Cluster/Change", Access::Path(CLUSTER_STATUS_PATH)),
    ("/boss.v1.Cluster/CancelChange", CONTROL_PLANE_UPDATE),
    ("/boss.v1.Cluster/TransferLeader", CONTROL_PLANE_UPDATE),
    ("/boss.v1.Cluster/CreateJoinToken", CONTROL_PLANE_UPDATE),
    ("/boss.v1.Cluster/ListJoinTokens", CONTROL_PLANE_UPDATE),
    ("/boss.v1.Cluster/RevokeJoinToken", CONTROL_PLANE_UPDATE),
    ("/boss.v1.Cluster/Compact", CONTROL_PLANE_UPDATE),
    ("/boss.v1.Cluster/Backup", CONTROL_PLANE_UPDATE),
    ("/boss.v1.ServerJoin/Join", Access::Secret),
    ("/boss.v1.NodeJoin/Join", Access::Secret),
    ("/boss.v1.Certificates/Renew", Access::Agent),
    ("/boss.v1.Certificates/RenewUser", Access::UserCertificate),
    // The trusted CAs are not secret: every connection reveals them.
    ("/boss.v1.Certificates/Trust", Access::Authenticated),
    ("/boss.v1.Certificates/Status", Access::Path(CLUSTER_STATUS_PATH)),
    // Revoking a single certificate requires the permission to create its revocation.
    ("/boss.v1.Certificates/Revoke", CONTROL_PLANE_UPDATE),
    ("/boss.v1.Certificates/SetTrust", CONTROL_PLANE_UPDATE),
    ("/boss.v1.Auth/WhoAmI", Access::Authenticated),
    ("/boss.v1.Auth/CanI", Access::Authenticated),
    ("/boss.v1.Auth/ListRights", Access::Authenticated),
    // Asking about another user requires the permission to impersonate that user.
    ("/boss.v1.Auth/Explain", Access::Authenticated),
    // The method requires `impersonate`, or a permission on `serviceaccounts/token`.
    ("/boss.v1.Tokens/Create", Access::Authenticated),
    (
        "/boss.v1.Tokens/CreateForSandbox",
        Access::Permission { verb: "create", subresource: "exec" },
    ),
    // Callers may revoke their own credential. Others require the permission to create revocations.
    ("/boss.v1.Tokens/Revoke", Access::Authenticated),
    ("/boss.v1.Tokens/KeySet", Access::Authenticated),
    // The method requires `create` on `tokenreviews`.
    ("/boss.v1.Tokens/Review", Access::Authenticated),
    ("/boss.v1.Login/Exchange", Access::Secret),
    ("/boss.v1.Audit/Read", Access::Path(AUDIT_PATH)),
    ("/boss.v1.Profiles/Collect", Access::Path(PROFILES_PATH)),
    ("/boss.v1.NodeSessions/Session", Access::Agent),
    // The agent must also prove that the stream was requested through its session.
    ("/boss.v1.NodeSessions/Answer", Access::Agent),
    ("/boss.v1.NetworkRules/Watch", Access::Agent),
    ("/boss.v1.Pods/Logs", Access::Permission { verb: "get", subresource: "log" }),
    // Exec also requires access to everything that the pod references.
    ("/boss.v1.Pods/Exec", Access::Permission { verb: "create", subresource: "exec" }),
    ("/boss.v1.Pods/Attach", Access::Permission { verb: "create", subresource: "attach" }),
    ("/boss.v1.Pods/Copy", Access::Permission { verb: "create", subresource: "exec" }),
    ("/boss.v1.Pods/PortForward", Access::Permission { verb: "create", subresource: "exec" }),
    ("/boss.v1.Pods/ReverseForward", Access::Permission { verb: "create", subresource: "exec" }),
    ("/boss.v1.Commands/Start", Access::Permission { verb: "create", subresource: "exec" }),
    ("/boss.v1.Commands/Follow", Access::Permission { verb: "create", subresource: "exec" }),
    ("/boss.v1.Commands/Get", Access::Permission { verb: "create", subresource: "exec" }),
    ("/boss.v1.Commands/GetPause", Access::Permission { verb: "create", subresource: "exec" }),
    ("/boss.v1.Commands/List", Access::Permission { verb: "create", subresource: "exec" }),
    ("/boss.v1.Commands/Control", Access::Permission { verb: "create", subresource: "exec" }),
    ("/boss.v1.Commands/StreamControl", Access::Permission { verb: "create", subresource: "exec" }),
    ("/boss.v1.Files/Operate", Access::Permission { verb: "create", subresource: "exec" }),
    // The usage of the node itself also requires the permission to read the node.
    ("/boss.v1.Pods/Usage", permission("list")),
    // The permission is on pods. Deleted namespaces require it in all namespaces.
    ("/boss.v1.Accounting/GetUsage", permission("list")),
    // The permission is on pods. Nodes are listed only for callers who may list them.
    ("/boss.v1.Accounting/GetDiskUsage", permission("list")),
    ("/boss.v1.Accounting/GetNodeQuota", Access::Agent),
    // The permission is on pods. Commands and output also require that of exec.
    ("/boss.v1.History/List", permission("list")),
    ("/boss.v1.History/Get", permission("list")),
    ("/boss.v1.History/Replicate", Access::Agent),
    ("/boss.v1.History/Evacuate", permission("patch")),
    // Nodes are listed only for callers who may list them.
    ("/boss.v1.Placement/Explain", permission("get")),
    // The permission is on pods. The position of one pod requires `get` instead.
    ("/boss.v1.Placement/ListQueue", permission("list")),
    // On nodes, and on the pods of all namespaces.
    ("/boss.v1.Placement/PlanMoves", permission("list")),
    // On the pods of the namespace.
    ("/boss.v1.LifecycleEvents/List", permission("list")),
    // Node names and messages are included only for callers who may list nodes.
    ("/boss.v1.SandboxClasses/List", Access::Authenticated),
    ("/boss.v1.Discovery/ListCustomResources", Access::Authenticated),
    // Also requires the permission to exec into the pods of the namespace.
    ("/boss.v1.Pools/Claim", Access::Permission { verb: "create", subresource: "claim" }),
    ("/boss.v1.Images/List", Access::Permission { verb: "get", subresource: "images" }),
    ("/boss.v1.Images/Import", Access::Permission { verb: "create", subresource: "images" }),
    ("/boss.v1.Images/Pull", Access::Permission { verb: "create", subresource: "images" }),
    ("/boss.v1.Images/Prepare", Access::Permission { verb: "create", subresource: "images" }),
    ("/boss.v1.Images/Remove", Access::Permission { verb: "delete", subresource: "images" }),
    ("/boss.v1.Images/Prune", Access::Permission { verb: "delete", subresource: "images" }),
    // These permissions are on the claims of the namespace that the volume came from.
    ("/boss.v1.Volumes/List", permission("list")),
    ("/boss.v1.Volumes/Restore", permission("create")),
    ("/boss.v1.Builds/Start", permission("create")),
    ("/boss.v1.Builds/Follow", permission("get")),
    ("/boss.v1.Volumes/Purge", permission("delete")),
    ("/boss.v1.Sandboxes/Fork", permission("create")),
    ("/boss.v1.Sandboxes/Restore", permission("patch")),
    ("/boss.v1.Sandboxes/Hibernate", permission("patch")),
    ("/boss.v1.Sandboxes/Wake", permission("patch")),
    ("/boss.v1.Sandboxes/Move", permission("patch")),
    ("/boss.v1.Sandboxes/Resize", Access::Permission { verb: "patch", subresource: "resize" }),
    ("/boss.v1.Sandboxes/UpdateNetwork", permission("update")),
    ("/boss.v1.Sandboxes/ConfirmMembership", Access::Agent),
    ("/boss.v1.Sandboxes/ReadEgressLog", Access::Permission { verb: "get", subresource: "log" }),
    ("/boss.v1.PodSnapshots/Push", permission("get")),
    ("/boss.v1.PodSnapshots/ReadLayer", permission("get")),
    ("/boss.v1.PodSnapshots/Verify", permission("get")),
    // These permissions are on builds.
    ("/boss.v1.BuildContexts/FindMissing", permission("create")),
    ("/boss.v1.BuildContexts/Upload", permission("create")),
    // Only for blobs that are assigned to the node or referenced by its pods.
    ("/boss.v1.Blobs/Resolve", Access::Agent),
    ("/boss.v1.Blobs/Read", Access::Agent),
    ("/boss.v1.Blobs/Review", Access::Agent),
    ("/boss.v1.Blobs/ListImageUses", Access::Agent),
    // Only for snapshots that the node stores or has to restore.
    ("/boss.v1.StorageBlobs/Resolve", Access::Agent),
    ("/boss.v1.StorageBlobs/Read", Access::Agent),
    ("/boss.v1.StorageBlobs/Review", Access::Agent),
    // Only for public images, and those that the node stores or its pods name.
    ("/boss.v1.StorageBlobs/Index", Access::Agent),
    ("/boss.v1.StorageBlobs/ReadRanges", Access::Agent),
    ("/boss.v1.StorageBlobs/ReviewIndexes", Access::Agent),
    ("/grpc.health.v1.Health/Check", Access::Open),
    ("/grpc.health.v1.Health/Watch", Access::Open),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Access::Authenticated),
    ("/boss.peer.v1.Forward/Write", Access::Server),
    ("/boss.peer.v1.Forward/WriteStream", Access::Server),
    ("/boss.peer.v1.Forward/Writes", Access::Server),
    ("/boss.peer.v1.Forward/Heartbeats", Access::Server),
    ("/boss.peer.v1.Forward/Locate", Access::Server),
    ("/boss.peer.v1.Forward/WakePod", Access::Server),
    ("/boss.peer.v1.Forward/UpdateImageIndex", Access::Server),
    ("/boss.peer.v1.Forward/OpenStream", Access::Server),
    ("/boss.peer.v1.Forward/Describe", Access::Server),
    ("/boss.peer.v1.Forward/Cluster", Access::Server),
    ("/boss.peer.v1.Forward/SignServer", Access::Server),
    ("/boss.peer.v1.Forward/SignNode", Access::Server),
    ("/boss.peer.v1.Forward/SignUser", Access::Server),
    ("/boss.peer.v1.Forward/RenewServer", Access::Server),
    ("/boss.peer.v1.Forward/TakeSnapshot", Access::Server),
    ("/boss.peer.v1.Forward/ProveSealingKey", Access::Server),
    ("/boss.peer.v1.Forward/FindAccessToken", Access::Server),
    ("/boss.peer.v1.Forward/ReadLifecycleLog", Access::Server),
];

/// The routes of the plain HTTP port for health and metrics. No other routes exist. They are
/// unauthenticated and therefore reveal nothing about objects; the port is meant for the machine's
/// local network.
pub const HTTP_ROUTES: &[(&str, Access)] = &[
    ("/livez", Access::Open),
    ("/readyz", Access::Open),
    ("/metrics", Access::Open),
    // The public keys, for external services that verify this cluster's tokens.
    (KEY_SET_PATH, Access::Open),
    ("/.well-known/openid-configuration", Access::Open),
];

/// The path of the public token keys, relative to the cluster's issuer URL.
pub const KEY_SET_PATH: &str = "/openid/v1/jwks";

/// The packages whose methods are all for servers. The consensus service checks membership itself.
const SERVER_PACKAGES: [&str; 1] = ["/boss.raft.v1."];

/// Returns a method's requirement, and its name as a static string for metric labels.
#[must_use]
pub fn required_access(path: &str) -> Option<(&'static str, Access)> {
    if let Some(prefix) = SERVER_PACKAGES.into_iter().find(|prefix| path.starts_with(prefix)) {
        return Some((prefix, Access::Server));
    }
    METHODS.iter().find(|(method, _)| *method == path).map(|(method, access)| (*method, *access))
}

/// Returns whether the method, as returned by [`required_access`], belongs to the consensus
/// service.
#[must_use]
pub(crate) fn is_consensus(method: &str) -> bool {
    SERVER_PACKAGES.contains(&method)
}

/// Returns every known method. All consensus methods count as one.
pub(crate) fn methods() -> impl Iterator<Item = &'static str> {
    METHODS.iter().map(|(method, _)| *method).chain(SERVER_PACKAGES)
}

/// The flow control that applies to a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FlowClass {
    /// Queued with the writes.
    Write,
    /// Queued with the writes, but with reserved slots, because deletes free resources.
    Delete,
    /// Queued with the reads.
    Read,
    /// Takes one of the slots for open watches.
    Watch,
    /// Not queued: the method must work under overload, or is a stream that applies flow control
    /// itself.
    Exempt,
}

/// The methods that issue a credential, export the whole registry, or have effects that are not in
/// the Raft log.
const ALWAYS_AUDITED: [&str; 28] = [
    "/boss.v1.History/Evacuate",
    "/boss.v1.Cluster/Backup",
    "/boss.v1.Cluster/TransferLeader",
    "/boss.v1.Tokens/Create",
    "/boss.v1.Tokens/CreateForSandbox",
    "/boss.v1.Login/Exchange",
    "/boss.v1.Certificates/RenewUser",
    "/boss.v1.Cluster/SaveSnapshot",
    "/boss.v1.Pods/Exec",
    "/boss.v1.Pods/Attach",
    "/boss.v1.Commands/Start",
    "/boss.v1.Commands/Control",
    "/boss.v1.Commands/StreamControl",
    "/boss.v1.Files/Operate",
    "/boss.v1.Pods/Copy",
    "/boss.v1.Pods/PortForward",
    "/boss.v1.Pods/ReverseForward",
    "/boss.v1.BuildContexts/Upload",
    "/boss.v1.Images/Import",
    "/boss.v1.Images/Pull",
    "/boss.v1.Images/Prepare",
    "/boss.v1.Images/Remove",
    "/boss.v1.Images/Prune",
    "/boss.v1.Volumes/Restore",
    "/boss.v1.Volumes/Purge",
    "/boss.v1.Profiles/Collect",
    "/boss.v1.PodSnapshots/Push",
    "/boss.v1.PodSnapshots/ReadLayer",
];

/// Returns whether every request to the method is recorded in the audit log.
#[must_use]
pub(crate) fn is_always_audited(method: &str) -> bool {
    ALWAYS_AUDITED.contains(&method)
}

/// The methods with long-lived responses, which the middleware ends when the caller's credential
/// expires.
const STREAMS: &[&str] = &[
    "/boss.v1.Builds/Follow",
    "/boss.v1.NetworkRules/Watch",
    "/boss.v1.Registry/Watch",
    "/boss.v1.Registry/WriteStream",
    "/boss.v1.NodeSessions/Session",
    "/boss.v1.NodeSessions/Answer",
    "/boss.v1.Pods/Logs",
    "/boss.v1.Pods/Exec",
    "/boss.v1.Pods/Attach",
    "/boss.v1.Commands/Start",
    "/boss.v1.Commands/Follow",
    "/boss.v1.Commands/List",
    "/boss.v1.Commands/StreamControl",
    "/boss.v1.Files/Operate",
    "/boss.v1.Pods/Copy",
    "/boss.v1.Pods/PortForward",
    "/boss.v1.Pods/ReverseForward",
    "/boss.v1.BuildContexts/Upload",
    "/boss.v1.Images/Import",
    "/boss.v1.Images/Pull",
    "/boss.v1.Audit/Read",
    "/boss.v1.Profiles/Collect",
    "/boss.v1.Blobs/Read",
    "/boss.v1.StorageBlobs/Read",
    "/boss.v1.StorageBlobs/ReadRanges",
    "/boss.v1.PodSnapshots/ReadLayer",
    "/boss.v1.Cluster/SaveSnapshot",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
];

/// Returns whether the method has a long-lived response.
#[must_use]
pub(crate) fn is_stream(method: &str) -> bool {
    STREAMS.contains(&method)
}

/// The methods, or whole services, that a sandbox token may call. Each method restricts the token
/// to its own pod, through `sessions::access`.
const SANDBOX_TOKEN_METHODS: [&str; 5] = [
    "/boss.v1.Pods/Exec",
    "/boss.v1.Pods/Copy",
    "/boss.v1.Pods/PortForward",
    "/boss.v1.Commands/",
    "/boss.v1.Files/",
];

/// Whether a sandbox token may call the method.
#[must_use]
pub(crate) fn accepts_sandbox_tokens(path: &str) -> bool {
    SANDBOX_TOKEN_METHODS
        .iter()
        .any(|allowed| *allowed == path || (allowed.ends_with('/') && path.starts_with(allowed)))
}

/// The registry methods that stream other requests.
const REQUEST_STREAMS: [&str; 1] = ["/boss.v1.Registry/WriteStream"];

/// Returns the flow control that applies to the method.
#[must_use]
pub(crate) fn flow_class(method: &str) -> FlowClass {
    if [
        "/boss.v1.Auth/",
        "/boss.v1.Accounting/",
        "/boss.v1.History/List",
        "/boss.v1.History/Get",
        "/boss.v1.Placement/",
        "/boss.v1.LifecycleEvents/",
        "/boss.v1.SandboxClasses/",
        "/boss.v1.Discovery/",
        "/boss.v1.Tokens/Review",
    ]
    .iter()
    .any(|prefix| method.starts_with(prefix))
    {
        return FlowClass::Read;
    }
    // These calls mostly wait, and queue each of their writes themselves.
    if method.starts_with("/boss.v1.Sandboxes/") || method.starts_with("/boss.v1.Builds/") {
        return FlowClass::Watch;
    }
    if matches!(method, "/boss.v1.Pods/ReverseForward" | "/boss.v1.History/Evacuate") {
        return FlowClass::Watch;
    }
    if method.starts_with("/boss.v1.Pools/") {
        return FlowClass::Write;
    }
    if !method.starts_with("/boss.v1.Registry/") || REQUEST_STREAMS.contains(&method) {
        return FlowClass::Exempt;
    }
    match required_access(method) {
        Some((_, Access::Permission { verb: "watch", .. })) => FlowClass::Watch,
        Some((_, Access::Permission { verb: "get" | "list", .. })) => FlowClass::Read,
        Some((_, Access::Permission { verb: "delete" | "deletecollection", .. })) => {
            FlowClass::Delete
        }
        Some(_) => FlowClass::Write,
        None => FlowClass::Exempt,
    }
}

/// Authorizes a request against this view. Denies by default. `resource` is a plural kind,
/// optionally followed by a slash and a subresource.
pub(crate) fn authorize(
    view: &View,
    identity: &Identity,
    verb: &str,
    resource: &str,
    namespace: &str,
    name: &str,
) -> Result<(), Error> {
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let attributes = Attributes { verb, resource, subresource, namespace, name, path: "" };
    Ok(admission::authorize(view, identity, &attributes)?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use boss_server_admission::subresources;
    use prost::Message;

    use super::*;

    fn declared_methods() -> Vec<String> {
        let files =
            prost_types::FileDescriptorSet::decode(boss_proto::FILE_DESCRIPTOR_SET).unwrap();
        let mut methods = Vec::new();
        for file in files.file {
            for service in &file.service {
                let service_name = format!("{}.{}", file.package(), service.name());
                methods.extend(
                    service
                        .method
                        .iter()
                        .map(|method| format!("/{service_name}/{}", method.name())),
                );
            }
        }
        methods
    }

    #[test]
    fn every_declared_method_has_an_access_rule() {
        let methods = declared_methods();
        assert!(methods.len() >= 18, "{methods:?}");
        for method in methods {
            assert!(
                required_access(&method).is_some(),
                "{method} has no access rule: add it to the table"
            );
        }
    }

    #[test]
    fn reads_and_writes_are_queued_and_operator_requests_are_not() {
        for (method, expected) in [
            ("/boss.v1.Registry/Create", FlowClass::Write),
            ("/boss.v1.Registry/UpdateStatus", FlowClass::Write),
            ("/boss.v1.Registry/Delete", FlowClass::Delete),
            ("/boss.v1.Registry/Get", FlowClass::Read),
            ("/boss.v1.Registry/List", FlowClass::Read),
            ("/boss.v1.Registry/Watch", FlowClass::Watch),
            ("/boss.v1.Auth/CanI", FlowClass::Read),
            ("/boss.v1.Cluster/Status", FlowClass::Exempt),
            ("/boss.v1.NodeSessions/Session", FlowClass::Exempt),
            ("/grpc.health.v1.Health/Check", FlowClass::Exempt),
        ] {
            assert_eq!(flow_class(method), expected, "{method}");
        }
    }

    #[test]
    fn no_stream_holds_a_flow_control_slot() {
        let files =
            prost_types::FileDescriptorSet::decode(boss_proto::FILE_DESCRIPTOR_SET).unwrap();
        for service in files.file.iter().flat_map(|file| &file.service) {
            let streams = service
                .method
                .iter()
                .filter(|method| method.server_streaming() || method.client_streaming());
            for method in streams {
                let path = format!("/boss.v1.{}/{}", service.name(), method.name());
                assert!(
                    matches!(flow_class(&path), FlowClass::Exempt | FlowClass::Watch),
                    "{path} would hold a flow control slot while it is open"
                );
            }
        }
    }

    #[test]
    fn every_authenticated_stream_ends_with_its_credential() {
        let files =
            prost_types::FileDescriptorSet::decode(boss_proto::FILE_DESCRIPTOR_SET).unwrap();
        for file in &files.file {
            for service in &file.service {
                let streams = service
                    .method
                    .iter()
                    .filter(|method| method.server_streaming() || method.client_streaming());
                for method in streams {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let (_, access) = required_access(&path).unwrap();
                    assert!(
                        is_stream(&path) || access == Access::Server,
                        "{path} outlives its caller's credential"
                    );
                }
            }
        }
    }

    #[test]
    fn only_health_is_open() {
        let open = METHODS.iter().filter(|(_, access)| *access == Access::Open);
        assert!(
            open.clone().all(|(method, _)| method.starts_with("/grpc.health.v1.Health/")),
            "{open:?}"
        );
    }

    #[test]
    fn only_joins_and_logins_authenticate_with_a_secret_in_the_message() {
        let secret: Vec<_> = METHODS
            .iter()
            .filter(|(_, access)| *access == Access::Secret)
            .map(|(method, _)| method)
            .collect();
        assert_eq!(
            secret,
            [&"/boss.v1.ServerJoin/Join", &"/boss.v1.NodeJoin/Join", &"/boss.v1.Login/Exchange"]
        );
    }

    #[test]
    fn no_method_is_listed_twice() {
        let methods: BTreeSet<_> = METHODS.iter().map(|(method, _)| method).collect();
        assert_eq!(methods.len(), METHODS.len());
    }

    /// A new method fails this test until it is assigned to one of the three groups.
    #[test]
    fn every_method_is_audited_by_the_log_or_as_a_request_or_is_a_read() {
        // These produce Raft log entries, which name their caller.
        let logged = [
            "/boss.v1.Builds/Start",
            "/boss.v1.Registry/Create",
            "/boss.v1.Registry/Update",
            "/boss.v1.Registry/UpdateStatus",
            "/boss.v1.Registry/Patch",
            "/boss.v1.Registry/Apply",
            "/boss.v1.Registry/Delete",
            "/boss.v1.Registry/DeleteCollection",
            "/boss.v1.Registry/Txn",
            "/boss.v1.Registry/WriteStream",
            "/boss.v1.Pools/Claim",
            "/boss.v1.Sandboxes/Fork",
            "/boss.v1.Sandboxes/Restore",
            "/boss.v1.Sandboxes/Hibernate",
            "/boss.v1.Sandboxes/Wake",
            "/boss.v1.Sandboxes/Move",
            "/boss.v1.Sandboxes/Resize",
            "/boss.v1.Sandboxes/UpdateNetwork",
            "/boss.v1.Cluster/AddServer",
            "/boss.v1.Cluster/RemoveServer",
            "/boss.v1.Cluster/ReplaceServer",
            "/boss.v1.Cluster/CancelChange",
            "/boss.v1.Cluster/CreateJoinToken",
            "/boss.v1.Cluster/RevokeJoinToken",
            "/boss.v1.Cluster/Compact",
            "/boss.v1.ServerJoin/Join",
            "/boss.v1.NodeJoin/Join",
            "/boss.v1.Certificates/Renew",
            "/boss.v1.Certificates/Revoke",
            "/boss.v1.Certificates/SetTrust",
            "/boss.v1.Tokens/Revoke",
        ];
        // These change nothing, and are audited only if reads are.
        let reads = [
            "/boss.v1.Builds/Follow",
            "/boss.v1.Registry/Get",
            "/boss.v1.Registry/List",
            "/boss.v1.Registry/Watch",
            "/boss.v1.Pods/Usage",
            "/boss.v1.Accounting/GetUsage",
            "/boss.v1.Accounting/GetDiskUsage",
            "/boss.v1.Accounting/GetNodeQuota",
            "/boss.v1.History/List",
            "/boss.v1.History/Get",
            "/boss.v1.History/Replicate",
            "/boss.v1.Sandboxes/ReadEgressLog",
            "/boss.v1.Sandboxes/ConfirmMembership",
            "/boss.v1.Placement/Explain",
            "/boss.v1.Placement/ListQueue",
            "/boss.v1.Placement/PlanMoves",
            "/boss.v1.LifecycleEvents/List",
            "/boss.v1.SandboxClasses/List",
            "/boss.v1.Discovery/ListCustomResources",
            "/boss.v1.Cluster/Status",
            "/boss.v1.Cluster/Members",
            "/boss.v1.Cluster/CheckHashes",
            "/boss.v1.Cluster/Change",
            "/boss.v1.Cluster/ListJoinTokens",
            "/boss.v1.Certificates/Trust",
            "/boss.v1.Certificates/Status",
            "/boss.v1.Auth/WhoAmI",
            "/boss.v1.Auth/CanI",
            "/boss.v1.Auth/ListRights",
            "/boss.v1.Auth/Explain",
            "/boss.v1.Tokens/KeySet",
            "/boss.v1.Tokens/Review",
            "/boss.v1.Audit/Read",
            "/boss.v1.NodeSessions/Session",
            "/boss.v1.NodeSessions/Answer",
            "/boss.v1.NetworkRules/Watch",
            "/boss.v1.Pods/Logs",
            "/boss.v1.Commands/Follow",
            "/boss.v1.Commands/Get",
            "/boss.v1.Commands/GetPause",
            "/boss.v1.Commands/List",
            "/boss.v1.Images/List",
            "/boss.v1.Volumes/List",
            "/boss.v1.Blobs/Resolve",
            "/boss.v1.Blobs/Read",
            "/boss.v1.Blobs/Review",
            "/boss.v1.Blobs/ListImageUses",
            "/boss.v1.StorageBlobs/Resolve",
            "/boss.v1.StorageBlobs/Read",
            "/boss.v1.StorageBlobs/Review",
            "/boss.v1.StorageBlobs/Index",
            "/boss.v1.StorageBlobs/ReadRanges",
            "/boss.v1.StorageBlobs/ReviewIndexes",
            "/boss.v1.BuildContexts/FindMissing",
            "/boss.v1.PodSnapshots/Verify",
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        ];
        for (method, access) in
            METHODS.iter().filter(|(_, access)| !matches!(access, Access::Open | Access::Server))
        {
            let groups =
                [logged.contains(method), reads.contains(method), is_always_audited(method)];
            assert_eq!(
                groups.iter().filter(|is_member| **is_member).count(),
                1,
                "{method} ({access:?}): {groups:?}"
            );
        }
    }

    #[test]
    fn roles_can_name_every_subresource_that_a_method_requires() {
        for (method, access) in METHODS {
            let Access::Permission { subresource, .. } = access else { continue };
            assert!(
                subresource.is_empty()
                    || ["nodes", "pods", "sandboxpools"]
                        .iter()
                        .any(|kind| { subresources::is_known_subresource(kind, subresource) }),
                "{method}: {subresource}"
            );
        }
    }

    #[test]
    fn unknown_and_near_miss_paths_have_no_access_rule() {
        for path in [
            "",
            "/",
            "/boss.v1.Registry/Creat",
            "/boss.v1.Registry/create",
            "//boss.v1.Registry/Create",
            "/x/y",
        ] {
            assert_eq!(required_access(path), None, "{path}");
        }
    }
}
