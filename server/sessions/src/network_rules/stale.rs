//! Finds the nodes whose rules may be out of date because their agents have stopped reporting.
//! Pure.

use boss_proto::{
    ids::NodeName,
    kind::Kind,
    network_groups,
    v1::{Pod, StaleNode, StaleNodes},
};
use boss_raft_state::{Event, EventKind, Record, View, WatchFilter};
use boss_server_objects::network_policy::{Query, peers, rules::policies_selecting};

/// The query for all stale nodes.
#[derive(Debug, Clone, Copy)]
pub(super) struct StaleQuery;

impl Query for StaleQuery {
    type Key = ();
    type Output = StaleNodes;

    fn key(&self) {}

    fn watch_filters(&self) -> Vec<WatchFilter> {
        vec![WatchFilter::in_kind(Kind::Node)]
    }

    fn is_changed_by(&self, _: &View, event: &Event) -> bool {
        let is_lost_now = event.kind != EventKind::Deleted && is_lost(&event.record);
        is_lost_now != event.previous.as_deref().is_some_and(is_lost)
    }

    fn evaluate(&self, view: &View) -> StaleNodes {
        let lost = view.list(Kind::Node, None).filter(|node| is_lost(node));
        let nodes = lost.filter_map(|node| {
            let name = NodeName::new(&*node.key.name);
            let isolated = view.pods_on_node(&name).filter(|pod| is_isolated(view, pod));
            let addresses = isolated.filter_map(|pod| peers::address(view, pod.pod()?));
            let addresses: Vec<u32> = addresses.map(|address| address.to_bits()).collect();
            (!addresses.is_empty()).then(|| StaleNode { name: name.to_string(), addresses })
        });
        StaleNodes { nodes: nodes.collect() }
    }
}

fn is_isolated(view: &View, record: &Record) -> bool {
    let isolates = |pod: &Pod| Some(network_groups::isolate(network_groups::of(pod)));
    !policies_selecting(view, record).is_empty() || record.inspect_pod(isolates) == Some(true)
}

fn is_lost(node: &Record) -> bool {
    let status = node.node().and_then(|node| node.status.as_ref());
    let mut conditions = status.into_iter().flat_map(|status| &status.conditions);
    conditions.any(|condition| condition.r#type == "Ready" && condition.status == "Unknown")
}
