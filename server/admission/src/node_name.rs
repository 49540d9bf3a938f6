//! Turns the `spec.nodeName` of a manifest into a node selector. Only a binding sets that field, so
//! that no pod bypasses the checks of capacity, taints and isolation. Pure.

use boss_proto::{
    pod_restart, references,
    v1::{Object, object::Body},
};
use boss_raft_state::feasible::HOSTNAME_LABEL;

/// Applies to the pods of Kubernetes manifests and of workloads.
pub(super) fn to_selector(old: Option<&Object>, object: &mut Object, is_from_kubernetes: bool) {
    let Some(Body::Pod(pod)) = &mut object.body else { return };
    let applies = is_from_kubernetes || (old.is_none() && pod_restart::workload(pod).is_some());
    let Some(spec) = pod.spec.as_mut().filter(|spec| applies && !spec.node_name.is_empty()) else {
        return;
    };
    // An update may repeat the manifest, but cannot choose another node.
    let stored = old.and_then(references::spec_of);
    if stored.is_some_and(|old| old.node_selector.get(HOSTNAME_LABEL) != Some(&spec.node_name)) {
        return;
    }
    let selected = spec.node_selector.entry(HOSTNAME_LABEL.to_owned());
    if *selected.or_insert_with(|| spec.node_name.clone()) == spec.node_name {
        spec.node_name = stored.map(|old| old.node_name.clone()).unwrap_or_default();
    }
}
