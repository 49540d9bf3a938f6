//! Updates a group's members and its template from the Node objects.

use std::collections::BTreeSet;

use boss_proto::{
    ids::NodeName,
    kind::Kind,
    lifetime::unix_ms,
    limits::NODE_GROUP_SIZE_MAX,
    node_groups::{
        LABEL,
        MemberPhase::{self, Draining, Joining, Lost, Ready, Removing, Requested, Unneeded},
        is_backing_off, record_failure,
    },
    v1::{Node, NodeGroupMember, NodeTemplate},
};
use boss_raft_state::{
    View,
    feasible::{HOSTNAME_LABEL, is_cordoned},
};
use boss_server_objects::nodes::{STARTING_LABEL, find_node, is_ready};

use super::{
    group::{Group, daemon_templates, is_daemon},
    scale_in,
};

/// How long an agent has to register again after its Node was deleted.
const REGISTRATION_SECONDS: u32 = 60;
/// How long a new node waits for the pods of DaemonSets.
const STARTING_MS_MAX: u64 = 15_000;

pub(super) fn observe(group: &mut Group, view: &View, started_ms: u64, now_ms: u64) {
    follow_labels(group, view, now_ms);
    let Group { spec, status, .. } = &mut *group;
    for member in &mut status.nodes {
        let Some(phase) = MemberPhase::of(member) else { continue };
        let node = find_node(view, &member.name);
        let is_up = node.is_some_and(is_up);
        let since_ms = member.last_transition_time.as_ref().map_or(0, unix_ms).max(started_ms);
        let has_lasted = |seconds: u32| now_ms >= since_ms + u64::from(seconds) * 1_000;
        member.message.clear();
        let next = match phase {
            Requested | Joining if is_up => {
                status.failure = None;
                Ready
            }
            Joining if has_lasted(spec.join_timeout_seconds()) => {
                let seconds = spec.join_timeout_seconds();
                let message = format!("node {} did not join within {seconds} s", member.name);
                record_failure(&mut status.failure, message, now_ms);
                Removing
            }
            Ready | Unneeded if !is_up => Lost,
            Lost if is_up => Ready,
            Lost if node.is_none() && has_lasted(REGISTRATION_SECONDS) => Removing,
            Lost if spec.lost_timeout_seconds > 0
                && has_lasted(spec.lost_timeout_seconds)
                && !is_backing_off(member.failure.as_ref(), now_ms) =>
            {
                member.message = known_data(view, &member.name).unwrap_or_default();
                if member.message.is_empty() { Removing } else { Lost }
            }
            Requested | Joining | Ready | Lost | Unneeded | Draining | Removing => phase,
        };
        next.enter(member, now_ms);
    }
    update_template(group, view);
}

/// Adopts the nodes that have the group's label, and releases those that no longer have it.
fn follow_labels(group: &mut Group, view: &View, now_ms: u64) {
    let labelled = view
        .list(Kind::Node, None)
        .filter(|node| node.metadata().labels.get(LABEL) == Some(&group.record.key.name));
    let mut labelled: BTreeSet<&String> = labelled.map(|node| &node.key.name).collect();
    let members = &mut group.status.nodes;
    members
        .retain(|member| labelled.remove(&member.name) || find_node(view, &member.name).is_none());
    let room = (NODE_GROUP_SIZE_MAX as usize).saturating_sub(members.len());
    for name in labelled.into_iter().take(room) {
        let mut member = NodeGroupMember { name: name.clone(), ..NodeGroupMember::default() };
        Ready.enter(&mut member, now_ms);
        members.push(member);
    }
}

/// Copies the template from the newest of the nodes with the most healthy providers. A group
/// without nodes keeps its template until its spec changes.
fn update_template(group: &mut Group, view: &View) {
    let generation = group.record.metadata().generation;
    if std::mem::replace(&mut group.status.observed_generation, generation) != generation {
        group.status.template = None;
    }
    let healthy_providers = |node: &&Node| {
        let capabilities = node.status.iter().flat_map(|status| &status.runtime_capabilities);
        capabilities.flat_map(|all| &all.providers).filter(|provider| provider.healthy).count()
    };
    let nodes = group.names(&[Ready, Unneeded]).filter_map(|name| find_node(view, name.as_str()));
    let Some(Node { metadata: Some(metadata), status: Some(status), .. }) =
        nodes.max_by_key(healthy_providers)
    else {
        return;
    };
    let mut labels = metadata.labels.clone();
    labels.remove(HOSTNAME_LABEL);
    let mut runtime_capabilities = status.runtime_capabilities.clone();
    for provider in runtime_capabilities.iter_mut().flat_map(|all| &mut all.providers) {
        // Each measurement would otherwise cause a write.
        provider.start_latency_us = 0;
    }
    let allocatable = status.allocatable.clone();
    group.status.template = Some(NodeTemplate { labels, allocatable, runtime_capabilities });
}

/// Describes something that the registry knows to be only on this unreachable node.
fn known_data(view: &View, name: &str) -> Option<String> {
    let stays = |other: &str| find_node(view, other).is_some_and(accepts_pods);
    let pod = scale_in::pods_of(view, &NodeName::new(name)).next();
    pod.map(|pod| format!("it has {}", pod.key))
        .or_else(|| scale_in::only_stored_object(view, name, &stays))
        .or_else(|| scale_in::only_imported_image(view, name, &stays))
}

/// Whether the node is Ready, has started, and has reported its resources.
fn is_up(node: &Node) -> bool {
    !is_starting(node)
        && is_ready(node)
        && node.status.iter().any(|status| status.allocatable.is_some())
}

pub(super) fn accepts_pods(node: &Node) -> bool {
    is_up(node) && !is_cordoned(node)
}

fn is_starting(node: &Node) -> bool {
    node.metadata.iter().any(|metadata| metadata.labels.contains_key(STARTING_LABEL))
}

/// Returns a starting node without its cordon, once the pods of its DaemonSets are bound.
pub fn finish_start(view: &View, node: &Node, now_ms: u64) -> Option<Node> {
    if !is_starting(node) || !is_ready(node) {
        return None;
    }
    let mut node = node.clone();
    node.spec.get_or_insert_default().unschedulable = false;
    let metadata = node.metadata.as_mut()?;
    metadata.labels.remove(STARTING_LABEL);
    let created_ms = metadata.creation_timestamp.as_ref().map_or(0, unix_ms);
    let name = NodeName::new(&*metadata.name);
    let bound = view.pods_on_node(&name).filter(|pod| is_daemon(pod)).count();
    let expected = daemon_templates(view, &node).count();
    (bound >= expected || now_ms >= created_ms + STARTING_MS_MAX).then_some(node)
}
