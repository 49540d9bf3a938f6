//! Restricts node agents, beyond their role, to writing their own node, the status of their pods,
//! and events about both. Other callers are not affected.

use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    v1::{self, Object, object::Body},
};
use boss_raft_state::{View, quota::QuotaResource};
use boss_server_access::{auth::Identity, error::Refusal};

/// The prefix of labels that only Boss and operators may set on a node, not its agent.
const RESERVED_LABELS: &str = "boss.dev/";

/// The number of events in a namespace at which agents may add only warnings about pods. All but
/// the newest thousand are deleted once a minute, so each further event would cost two writes and
/// be deleted before it is read.
pub(super) const ROUTINE_EVENTS_MAX: usize = 2_000;

/// Allows an agent to create its own node, and events about that node and its pods.
pub(super) fn check_create(
    identity: &Identity,
    view: &View,
    key: &Key,
    object: &Object,
) -> Result<(), Refusal> {
    let Some(node) = identity.node() else { return Ok(()) };
    match &object.body {
        Some(Body::Node(new)) => {
            check_own_node(node, key)?;
            check_node_change(None, new)
        }
        Some(Body::Event(event)) => check_event(node, view, event),
        _ => Err(forbidden(node, format!("create {}", key.kind.plural()))),
    }
}

/// Allows an agent to update the unrestricted fields of its own node.
pub(super) fn check_update(
    identity: &Identity,
    key: &Key,
    stored: &Object,
    new: &Object,
) -> Result<(), Refusal> {
    let Some(node) = identity.node() else { return Ok(()) };
    match (&stored.body, &new.body) {
        (Some(Body::Node(stored)), Some(Body::Node(new))) => {
            check_own_node(node, key)?;
            check_node_change(Some(stored), new)
        }
        _ => Err(forbidden(node, format!("update {}", key.kind.plural()))),
    }
}

/// Allows an agent to update the status of its own node and of the pods and claims bound to it.
pub(super) fn check_update_status(
    identity: &Identity,
    key: &Key,
    stored: &Object,
) -> Result<(), Refusal> {
    let Some(node) = identity.node() else { return Ok(()) };
    match &stored.body {
        Some(Body::Node(_)) => check_own_node(node, key),
        Some(Body::Pod(pod)) => check_own_pod(node, pod),
        Some(Body::PersistentVolumeClaim(claim))
            if claim.status.as_ref().is_some_and(|status| status.node_name == node.as_str()) =>
        {
            Ok(())
        }
        _ => Err(forbidden(node, format!("update the status of {}", key.kind.plural()))),
    }
}

/// Allows an agent to delete one of its pods once the sandbox is removed, and a claim once its
/// files are removed. Apply reports objects that no longer exist.
pub(super) fn check_delete(
    identity: &Identity,
    key: &Key,
    stored: Option<&Object>,
    absence_proven: bool,
) -> Result<(), Refusal> {
    let Some(node) = identity.node() else { return Ok(()) };
    let is_node_local = matches!(key.kind, Kind::Pod | Kind::PersistentVolumeClaim);
    if !is_node_local || !absence_proven {
        return Err(forbidden(
            node,
            format!("delete {}, except a pod whose absence it has proven", key.kind.plural()),
        ));
    }
    match stored.map(|stored| &stored.body) {
        Some(Some(Body::Pod(pod))) => check_own_pod(node, pod),
        Some(Some(Body::PersistentVolumeClaim(claim))) => {
            let claim_node = claim.status.as_ref().map_or("", |status| &status.node_name);
            if claim_node == node.as_str() {
                Ok(())
            } else {
                Err(forbidden(node, "delete a claim whose files are not on its node".to_owned()))
            }
        }
        _ => Ok(()),
    }
}

/// Rejects events about other nodes and their pods and claims, because readers would trust them.
fn check_event(node: &NodeName, view: &View, event: &v1::Event) -> Result<(), Refusal> {
    let metadata = event.metadata.clone().unwrap_or_default();
    if !metadata.finalizers.is_empty() || !metadata.owner_references.is_empty() {
        return Err(forbidden(node, "set owners or finalizers on events".to_owned()));
    }
    if event.source != format!("agent/{node}") {
        return Err(forbidden(
            node,
            format!("write events as {:?}, only as \"agent/{node}\"", event.source),
        ));
    }
    let involved = event.involved_object.clone().unwrap_or_default();
    match involved.kind.parse() {
        Ok(Kind::Node) => check_own_node(node, &Key::cluster(Kind::Node, involved.name)),
        Ok(Kind::Pod) if involved.namespace == metadata.namespace => {
            let event_count =
                view.quota_usage(&involved.namespace, QuotaResource::Objects(Kind::Event));
            if event.r#type == "Normal" && event_count >= ROUTINE_EVENTS_MAX as u128 {
                return Err(Refusal::TooManyEvents { namespace: involved.namespace });
            }
            match view
                .get(&Key::new(Kind::Pod, involved.namespace, involved.name))
                .map(|stored| &stored.object.body)
            {
                Some(Some(Body::Pod(pod))) => check_own_pod(node, pod),
                // The pod may have been deleted before the agent reports the event.
                _ => Ok(()),
            }
        }
        Ok(Kind::PersistentVolumeClaim)
            if involved.namespace == metadata.namespace
                && view
                    .claim(&involved.namespace, &involved.name)
                    .is_some_and(|claim| claim.assigned_node().as_ref() == Some(node)) =>
        {
            Ok(())
        }
        _ => Err(forbidden(
            node,
            format!(
                "write events about {} {}/{}",
                involved.kind, involved.namespace, involved.name
            ),
        )),
    }
}

fn check_own_node(node: &NodeName, key: &Key) -> Result<(), Refusal> {
    if key.name == node.as_str() {
        Ok(())
    } else {
        Err(forbidden(node, format!("write node {}", key.name)))
    }
}

fn check_own_pod(node: &NodeName, pod: &v1::Pod) -> Result<(), Refusal> {
    let bound_to = pod.spec.as_ref().map_or("", |spec| &spec.node_name);
    if bound_to == node.as_str() {
        Ok(())
    } else {
        Err(forbidden(node, "write a pod that is not bound to it".to_owned()))
    }
}

/// Rejects changes with which an agent could attract pods to its node or have other objects
/// deleted.
fn check_node_change(stored: Option<&v1::Node>, new: &v1::Node) -> Result<(), Refusal> {
    // Admission keeps the stored drain, whatever an agent sends.
    let spec =
        |node: &v1::Node| v1::NodeSpec { drain: None, ..node.spec.clone().unwrap_or_default() };
    if stored.map(spec).unwrap_or_default() != spec(new) {
        return Err(Refusal::Forbidden {
            reason: "an agent may not change its node's taints or schedulability".to_owned(),
        });
    }
    let empty = v1::ObjectMeta::default();
    let before = stored.and_then(|stored| stored.metadata.as_ref()).unwrap_or(&empty);
    let after = new.metadata.as_ref().unwrap_or(&empty);
    if before.owner_references != after.owner_references || before.finalizers != after.finalizers {
        return Err(Refusal::Forbidden {
            reason: "an agent may not change its node's owners or finalizers".to_owned(),
        });
    }
    let reserved = |metadata: &v1::ObjectMeta| {
        let labels = metadata.labels.iter().filter(|(key, _)| key.starts_with(RESERVED_LABELS));
        labels.map(|(key, value)| (key.clone(), value.clone())).collect::<Vec<_>>()
    };
    if reserved(before) != reserved(after) {
        let reason = format!("an agent may not change its node's labels under {RESERVED_LABELS}");
        return Err(Refusal::Forbidden { reason });
    }
    Ok(())
}

fn forbidden(node: &NodeName, action: String) -> Refusal {
    Refusal::Forbidden { reason: format!("the agent of node {node} may not {action}") }
}
