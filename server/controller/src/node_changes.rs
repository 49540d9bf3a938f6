//! Filters and batches node changes for controllers that scan all nodes. A Node's status changes
//! with every pod that starts there, and a scan gets more expensive with every node. So most
//! changes are ignored, and in a large cluster the rest are batched.

use std::time::Duration;

use boss_proto::{
    kind::Kind,
    v1::{Condition, Node},
};
use boss_raft::{WatchError, Watcher};
use boss_raft_state::{Event, EventKind};
use boss_server_objects::nodes::is_short_of_addresses;
use boss_server_registry::leader::Leader;

/// The batching delay for each hundred nodes, which keeps the scans at a few percent of a CPU.
const DELAY_PER_HUNDRED_NODES: Duration = Duration::from_millis(20);

/// Changes of the nodes' existence, labels, specs, conditions, own addresses and pod ranges.
pub struct NodeChanges {
    leader: Leader,
    watcher: Watcher,
}

impl NodeChanges {
    /// Subscribes to future changes.
    pub fn new(leader: &Leader) -> Self {
        Self { leader: leader.clone(), watcher: leader.watch(Kind::Node, leader.view().revision()) }
    }

    /// Resolves after a change. If this future is cancelled, a change may be lost, so the caller
    /// must scan the nodes anyway.
    pub async fn next(&mut self) {
        loop {
            match self.watcher.next().await {
                Ok(events) if events.iter().any(|event| is_relevant(event)) => break,
                Ok(_) => {}
                Err(WatchError::Expired { .. }) => break,
                // The server is stopping, and will cancel the controller.
                Err(WatchError::Closed) => std::future::pending().await,
            }
        }
        wait_for_batch(&self.leader).await;
        // The following scan covers all changes up to this revision.
        self.watcher = self.leader.watch(Kind::Node, self.leader.view().revision());
    }
}

/// Waits for more changes to accumulate.
pub async fn wait_for_batch(leader: &Leader) {
    let delay = batch_delay(leader.view().list(Kind::Node, None).count());
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
}

/// Returns the delay between two scans of this many nodes; zero for fewer than a hundred.
pub fn batch_delay(nodes: usize) -> Duration {
    DELAY_PER_HUNDRED_NODES * u32::try_from(nodes.min(10_000) / 100).unwrap_or(0)
}

/// Returns a node's conditions; empty before its first status.
pub fn conditions_of(node: &Node) -> &[Condition] {
    node.status.as_ref().map_or(&[][..], |status| &status.conditions)
}

fn is_relevant(event: &Event) -> bool {
    let before = event.previous.as_ref().and_then(|record| record.node());
    match (before, event.record.node()) {
        (Some(before), Some(after)) if event.kind != EventKind::Deleted => differs(before, after),
        _ => true,
    }
}

fn differs(before: &Node, after: &Node) -> bool {
    let metadata = before.metadata.as_ref().zip(after.metadata.as_ref());
    let status = before.status.as_ref().zip(after.status.as_ref());
    before.spec != after.spec
        || metadata.is_none_or(|(before, after)| {
            before.labels != after.labels || before.deletion_timestamp != after.deletion_timestamp
        })
        || status.is_none_or(|(before, after)| {
            before.conditions != after.conditions
                || before.addresses != after.addresses
                || before.pod_cidrs != after.pod_cidrs
                || before.pod_ranges_max != after.pod_ranges_max
                || is_short_of_addresses(before) != is_short_of_addresses(after)
        })
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{NamespaceAddresses, NodeSpec, NodeStatus, ObjectMeta};

    use super::*;

    #[test]
    fn pod_addresses_are_ignored_but_conditions_and_specs_count_as_changes() {
        let node_with = |status| Node {
            metadata: Some(ObjectMeta::default()),
            status: Some(status),
            ..Node::default()
        };
        let empty = NodeStatus::default;
        let before = node_with(empty());
        let pod_addresses = vec![NamespaceAddresses::default()];
        assert!(!differs(&before, &node_with(NodeStatus { pod_addresses, ..empty() })));
        let conditions = vec![Condition::default()];
        assert!(differs(&before, &node_with(NodeStatus { conditions, ..empty() })));
        assert!(differs(&before, &Node { spec: Some(NodeSpec::default()), ..node_with(empty()) }));
    }
}
