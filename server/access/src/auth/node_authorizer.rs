//! Restricts what node agents may read and call, whatever their roles grant, including roles for
//! all authenticated callers. Other callers are not affected. Pure.
//!
//! An agent may read nodes and Services, the pods bound to its node, the claims stored on it, and
//! individual Secrets and ConfigMaps that those pods reference. It gets tokens only for the service
//! accounts of those pods.

use boss_proto::{
    credentials,
    ids::NodeName,
    intent::PodPhase,
    key::Key,
    kind::Kind,
    references,
    selector::{Field, Selector},
    v1::TokenServiceAccount,
};
use boss_raft_state::{Record, View};

use super::Identity;

/// The services that apply the node restrictions themselves, or return only the caller's own
/// information.
const SERVICES: [&str; 5] = [
    "/boss.v1.Registry/",
    "/boss.v1.Auth/",
    "/boss.v1.Tokens/",
    "/boss.v1.Blobs/",
    "/boss.v1.StorageBlobs/",
];
/// The methods of other services that agents may call.
const METHODS: [&str; 9] = [
    "/boss.v1.History/Replicate",
    "/boss.v1.Accounting/GetNodeQuota",
    "/boss.v1.NetworkRules/Watch",
    "/boss.v1.Sandboxes/ConfirmMembership",
    "/boss.v1.NodeSessions/Session",
    "/boss.v1.NodeSessions/Answer",
    "/boss.v1.Certificates/Renew",
    "/boss.v1.Certificates/Trust",
    "/boss.v1.Cluster/Members",
];

/// The selection of a list or watch.
#[derive(Debug, Clone, Copy)]
pub struct ListAccess<'a> {
    /// The kind.
    pub kind: Kind,
    /// A single object name; empty for all.
    pub name: &'a str,
    /// The label and field selectors.
    pub selector: &'a Selector,
}

/// A read of a single object.
#[derive(Debug, Clone, Copy)]
pub struct ObjectAccess<'a> {
    /// The current view of the registry, even if an older revision is read.
    pub view: &'a View,
    /// The object's key.
    pub key: &'a Key,
    /// The record to return, if the object exists.
    pub record: Option<&'a Record>,
    /// Whether the read is at a past revision.
    pub is_past: bool,
}

/// Checks that an agent may call the method. Pod logs, the audit log and the control plane's status
/// are for users only.
pub fn check_call(identity: &Identity, method: &str) -> Result<(), String> {
    let Some(node) = identity.node() else { return Ok(()) };
    let is_for_agents =
        METHODS.contains(&method) || SERVICES.iter().any(|service| method.starts_with(service));
    if is_for_agents { Ok(()) } else { Err(refusal(node, &format!("call {method}"))) }
}

/// Checks that an agent may read an object.
pub fn check_get(identity: &Identity, access: ObjectAccess<'_>) -> Result<(), String> {
    let ObjectAccess { view, key, record, is_past } = access;
    let Some(node) = identity.node() else { return Ok(()) };
    let allowed = match key.kind {
        Kind::Node | Kind::Service => true,
        // An agent may learn that a pod or claim does not exist, because the object could have been
        // bound to its node.
        Kind::Pod | Kind::PersistentVolumeClaim => record.is_none_or(|record| {
            record.assigned_node().as_ref() == Some(node) || is_claim_from(record, node)
        }),
        // An earlier object with the same name may have nothing to do with this node's pods.
        Kind::Secret | Kind::ConfigMap => {
            !is_past
                && (is_referenced_by_pod_on(node, key, view) || is_ca_of_pod_on(node, key, view))
        }
        _ => false,
    };
    if allowed { Ok(()) } else { Err(refusal(node, &format!("read {key}"))) }
}

/// Returns whether the object is a claim that has left the node, which may still have its files.
fn is_claim_from(record: &Record, node: &NodeName) -> bool {
    let origin = record.claim().and_then(|claim| claim.status.as_ref()?.restored_from.as_ref());
    origin.is_some_and(|origin| origin.previous_node == node.as_str())
}

/// Returns the node's pods in a namespace. An agent mostly reads for a pod that it is starting, so
/// a search in this order rarely decodes the running ones.
fn pending_first<'v>(
    view: &'v View,
    node: &'v NodeName,
    namespace: &'v str,
) -> impl Iterator<Item = &'v Record> {
    [true, false].into_iter().flat_map(move |is_pending| {
        view.pods_on_node(node).map(|record| &**record).filter(move |record| {
            record.key.namespace == namespace
                && record.is_pod_matching(|pod| (pod.phase == PodPhase::Pending) == is_pending)
        })
    })
}

/// Returns whether a pod bound to the node references the object.
fn is_referenced_by_pod_on(node: &NodeName, key: &Key, view: &View) -> bool {
    pending_first(view, node, &key.namespace).any(|record| {
        let spec = record.pod().and_then(|pod| pod.spec.as_ref());
        spec.is_some_and(|spec| references::names(spec, key.kind, &key.name))
    })
}

/// Returns whether the object is the CA key for the credentials of a pod bound to the node.
fn is_ca_of_pod_on(node: &NodeName, key: &Key, view: &View) -> bool {
    let Some(namespace) = key.name.strip_prefix(credentials::CA_SECRET_PREFIX) else {
        return false;
    };
    let pods = pending_first(view, node, namespace);
    let mut specs = pods.filter_map(|record| record.pod()?.spec.as_ref());
    *key == credentials::ca_secret(namespace) && specs.any(|spec| !credentials::of(spec).is_empty())
}

/// Checks that an agent requests only a token bound to one of its pods that runs as the service
/// account.
pub fn check_token(
    identity: &Identity,
    view: &View,
    account: &TokenServiceAccount,
) -> Result<(), String> {
    let Some(node) = identity.node() else { return Ok(()) };
    let TokenServiceAccount { namespace, name, pod_name, pod_uid } = account;
    let record = view.get(&Key::new(Kind::Pod, &**namespace, &**pod_name));
    let allowed = record.is_some_and(|record| {
        let spec = record.pod().and_then(|pod| pod.spec.as_ref());
        record.bound_to().as_ref() == Some(node)
            && record.metadata().uid == *pod_uid
            && spec.is_some_and(|spec| {
                references::service_account(namespace, spec).is_some_and(|key| key.name == *name)
            })
    });
    let action = format!(
        "get a token for {namespace}/{name}, unless it is bound to one of its pods that runs as that service account"
    );
    if allowed { Ok(()) } else { Err(refusal(node, &action)) }
}

/// Checks that an agent requests a token for an external audience only if a volume of the pod
/// specifies it.
pub fn check_audience(
    identity: &Identity,
    view: &View,
    account: &TokenServiceAccount,
    audience: &str,
) -> Result<(), String> {
    let Some(node) = identity.node() else { return Ok(()) };
    let TokenServiceAccount { namespace, pod_name, .. } = account;
    let record = view.get(&Key::new(Kind::Pod, &**namespace, &**pod_name));
    let spec = record.and_then(|record| record.pod()).and_then(|pod| pod.spec.as_ref());
    let mut projected = spec.into_iter().flat_map(references::tokens);
    if projected.any(|token| token.audience == audience) {
        return Ok(());
    }
    let action =
        format!("get a token for {audience:?}, unless a volume of its pod requests that audience");
    Err(refusal(node, &action))
}

/// Checks that an agent may list or watch a selection.
pub fn check_list(identity: &Identity, scope: ListAccess<'_>) -> Result<(), String> {
    let Some(node) = identity.node() else { return Ok(()) };
    let own_node = Some(node.as_str());
    let allowed = match scope.kind {
        Kind::Node | Kind::Service => true,
        Kind::Pod => scope.selector.fields.exact(Field::NodeName) == own_node,
        Kind::PersistentVolumeClaim => scope.selector.fields.exact(Field::FilesOn) == own_node,
        _ => false,
    };
    let hint = match scope.kind {
        Kind::Pod => format!(" without the field selector spec.nodeName={node}"),
        _ => String::new(),
    };
    if allowed {
        Ok(())
    } else {
        Err(refusal(node, &format!("read {}{hint}", scope.kind.plural())))
    }
}

fn refusal(node: &NodeName, action: &str) -> String {
    format!("the agent of node {node} may not {action}")
}
