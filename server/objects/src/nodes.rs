//! Reads the state and the settings of a node.

use boss_client::platform::ARCHITECTURE_LABEL;
use boss_proto::{
    key::Key,
    kind::Kind,
    prefix::Prefix,
    quantity::Bytes,
    v1::{Node, NodeStatus},
};
use boss_raft_state::View;

/// Whether the node's Ready condition is True.
#[inline]
pub fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| &status.conditions);
    conditions.any(|condition| condition.r#type == "Ready" && condition.status == "True")
}

/// The Node annotation with the bytes that the node pulls and unpacks per second, as a quantity.
pub const BANDWIDTH_ANNOTATION: &str = "boss.dev/pull-bandwidth";

/// Parses a value of [`BANDWIDTH_ANNOTATION`].
pub fn parse_bandwidth(text: &str) -> Option<u64> {
    text.parse::<Bytes>().ok().map(|bytes| bytes.0).filter(|bytes| *bytes > 0)
}

/// Marks a new node that is cordoned until the pods of DaemonSets are bound. The waiting pods would
/// otherwise take all its room. It is a label, because agents may not set those of Boss.
pub const STARTING_LABEL: &str = "boss.dev/starting";

/// Returns the node's architecture, as in OCI images.
#[inline]
pub fn architecture(node: &Node) -> Option<&str> {
    node.metadata.as_ref()?.labels.get(ARCHITECTURE_LABEL).map(String::as_str)
}

/// Returns the ranges allocated to the node.
pub fn pod_cidrs(node: &Node) -> Vec<Prefix> {
    let texts = node.spec.iter().flat_map(|spec| &spec.pod_cidrs);
    texts.filter_map(|text| text.parse().ok()).collect()
}

/// Whether three quarters of the node's pod addresses are in use. The rest last until it has more.
pub fn is_short_of_addresses(status: &NodeStatus) -> bool {
    let ranges = status.pod_cidrs.iter().filter_map(|text| text.parse().ok());
    let capacity: u64 = ranges.map(Prefix::pod_capacity).sum();
    let used: usize = status.pod_addresses.iter().map(|namespace| namespace.ips.len()).sum();
    used as u64 > capacity * 3 / 4
}

/// The condition of a lost node that is True while its pods must not be evicted. Once it is False,
/// its transition time is when eviction was allowed.
pub const EVICTION_DELAYED: &str = "EvictionDelayed";

/// Looks up a node by name.
#[inline]
pub fn find_node<'v>(view: &'v View, name: &str) -> Option<&'v Node> {
    view.get(&Key::cluster(Kind::Node, name))?.node()
}
