//! Allocates a pod address range to each node, so that ranges do not overlap and every node can
//! route to the pods of all others. A node that fills up gets further ranges.

use std::{collections::BTreeMap, net::Ipv4Addr, time::Duration};

use boss_proto::{
    kind::Kind,
    object::Resource,
    prefix::{BITS_OF_NODE, PODS, Prefix, RANGES_PER_NODE_MAX},
    v1::Node,
};
use boss_raft_state::{ApplyVersion, Outcome, Rejection, View};
use boss_server_controller::{
    Changes, Controller, Error, Leader, NextRun, Write,
    node_changes::{self, NodeChanges},
};
use boss_server_objects::nodes::{is_ready, is_short_of_addresses, pod_cidrs};

/// The range for nodes beyond the 1,024 that fit into [`PODS`]. Agents treat it like one set by an
/// administrator.
const OVERFLOW_POD_RANGE: Prefix = Prefix::around(Ipv4Addr::new(10, 128, 0, 0), 10);
/// The prefix length of a node's share of the overflow range: 253 pods on each of 16,384 nodes.
const OVERFLOW_NODE_PREFIX_LEN: u8 = 24;
/// The prefix length of the network around a node's own address. It is excluded from
/// [`OVERFLOW_POD_RANGE`], because other machines use it too.
const HOST_NETWORK_PREFIX_LEN: u8 = 16;
/// In a cluster of at least this many nodes, a range is allocated only after the agent's first
/// status update. The two writes would otherwise often conflict.
const MANY_NODES: usize = 100;
/// The delay before retrying a write that conflicted with one by the agent.
const CONFLICT_BACKOFF: Duration = Duration::from_millis(20);

/// Maintains `spec.podCIDRs` of all nodes.
pub(crate) struct PodAddresses {
    leader: Leader,
    nodes: NodeChanges,
    /// Watches the apply version until it supports ranges.
    upgrade: Option<Changes>,
}

impl PodAddresses {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(leader: Leader) -> Self {
        let upgrade = Some(leader.changes(&[Kind::ControlPlane]));
        Self { nodes: NodeChanges::new(&leader), upgrade, leader }
    }
}

impl Controller for PodAddresses {
    const NAME: &'static str = "pod-addresses";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        // Older servers would drop the field.
        if view.apply_version() < ApplyVersion::WITH_SERVICES {
            return Ok(NextRun::OnChange);
        }
        self.upgrade = None;
        let mut has_conflict = false;
        for outcome in self.leader.write(allocations(&view)).await? {
            match outcome {
                Outcome::Rejected(Rejection::Conflict { .. } | Rejection::NotFound) => {
                    has_conflict = true;
                }
                Outcome::Rejected(rejection) => {
                    let subject = "allocating a node's pod range".to_owned();
                    return Err(Error::Refused { subject, reason: rejection.to_string() });
                }
                _ => {}
            }
        }
        if !has_conflict {
            return Ok(NextRun::OnChange);
        }
        let nodes = view.list(Kind::Node, None).count();
        Ok(NextRun::Within(CONFLICT_BACKOFF + node_changes::batch_delay(nodes)))
    }

    async fn changed(&mut self) {
        match &mut self.upgrade {
            Some(upgrade) => tokio::select! {
                () = upgrade.next() => {}
                () = self.nodes.next() => {}
            },
            None => self.nodes.next().await,
        }
    }
}

/// The ranges in use, as a map from first to last address. None contains another.
#[derive(Default)]
struct UsedRanges(BTreeMap<u64, u64>);

impl UsedRanges {
    fn bounds(prefix: Prefix) -> (u64, u64) {
        let first = u64::from(prefix.first().to_bits());
        (first, first + prefix.size() - 1)
    }

    fn is_free(&self, prefix: Prefix) -> bool {
        let (first, last) = Self::bounds(prefix);
        self.0.range(..=last).next_back().is_none_or(|(_, end)| *end < first)
    }

    fn insert(&mut self, prefix: Prefix) {
        let (first, last) = Self::bounds(prefix);
        // Of two ranges that overlap, one contains the other.
        if self.0.range(..=first).next_back().is_some_and(|(_, end)| *end >= last) {
            return;
        }
        while let Some(inner) = self.0.range(first..=last).next().map(|(inner, _)| *inner) {
            self.0.remove(&inner);
        }
        self.0.insert(first, last);
    }
}

/// Returns the writes that allocate ranges. Existing allocations are reserved first. Ranges are
/// then allocated to nodes that have none, or whose agent reports a different range.
fn allocations(view: &View) -> Vec<Write> {
    let nodes: Vec<_> =
        view.list(Kind::Node, None).filter_map(|record| Some((record, record.node()?))).collect();
    let mut allocated = UsedRanges::default();
    let mut host_networks = UsedRanges::default();
    for (_, node) in &nodes {
        pod_cidrs(node).into_iter().for_each(|prefix| allocated.insert(prefix));
        if let Some(address) =
            node.status.as_ref().and_then(|status| status.addresses.first()?.parse().ok())
        {
            host_networks.insert(Prefix::around(address, HOST_NETWORK_PREFIX_LEN));
        }
    }
    let overflow_ranges = OVERFLOW_POD_RANGE
        .parts(OVERFLOW_NODE_PREFIX_LEN)
        .filter(|prefix| host_networks.is_free(*prefix));
    // One pass over the pool serves all nodes.
    let mut pool = PODS.parts(BITS_OF_NODE).chain(overflow_ranges);
    let blocks = PODS.parts(BITS_OF_NODE).chain(OVERFLOW_POD_RANGE.parts(BITS_OF_NODE));
    let mut blocks = blocks.filter(|prefix| host_networks.is_free(*prefix));
    // An older agent routes only the first range of each node.
    let can_extend = nodes.iter().all(|(_, node)| {
        node.status.as_ref().is_none_or(|status| status.pod_ranges_max > 1) || !is_ready(node)
    });
    let mut writes = Vec::new();
    for (record, node) in nodes.iter().filter(|(record, _)| !record.is_terminating()) {
        if nodes.len() >= MANY_NODES
            && node.status.as_ref().is_none_or(|status| status.addresses.is_empty())
        {
            continue;
        }
        let primary = new_range(node, &allocated, &mut pool);
        let additional = || can_extend.then(|| additional_range(node, &allocated, &mut blocks))?;
        let Some(range) = primary.or_else(additional) else { continue };
        allocated.insert(range);
        let mut changed = (*node).clone();
        let ranges = &mut changed.spec.get_or_insert_default().pod_cidrs;
        if primary.is_some() {
            ranges.clear();
        }
        ranges.push(range.to_string());
        writes.push(Write::update(record, changed.into_object()));
    }
    writes
}

/// Returns a new range for the node; `None` if it keeps its current one.
fn new_range(
    node: &Node,
    allocated: &UsedRanges,
    pool: &mut impl Iterator<Item = Prefix>,
) -> Option<Prefix> {
    let current = pod_cidrs(node);
    let is_free = |prefix: &Prefix| allocated.is_free(*prefix);
    // Adopt the range that the agent reports: either the node had pods before a range was
    // allocated, or the host cannot use the allocated range. Only administrators may set a range
    // outside the pool or larger than usual, because an agent could otherwise hijack other nodes'
    // traffic.
    let used = node.status.as_ref().and_then(|status| status.pod_cidrs.first()?.parse().ok());
    let used = used.filter(|used: &Prefix| used.bits() >= BITS_OF_NODE && PODS.meets(*used));
    match (current.first(), used) {
        (None, Some(used)) if is_free(&used) => Some(used),
        (None, _) => pool.find(is_free),
        (Some(current), Some(used))
            if PODS.meets(*current) && *current != used && is_free(&used) =>
        {
            Some(used)
        }
        (Some(_), _) => None,
    }
}

/// Returns one more range for the node: one that it still uses from before it was deleted, or a new
/// one if it is short of addresses. Ranges that an administrator has chosen are not extended.
fn additional_range(
    node: &Node,
    allocated: &UsedRanges,
    blocks: &mut impl Iterator<Item = Prefix>,
) -> Option<Prefix> {
    let status = node.status.as_ref().filter(|status| status.pod_ranges_max > 1)?;
    let current = pod_cidrs(node);
    let primary = *current.first().filter(|_| current.len() < RANGES_PER_NODE_MAX)?;
    let is_block = |range: &Prefix| range.bits() == BITS_OF_NODE && PODS.meets(*range);
    let is_overflow =
        primary.bits() == OVERFLOW_NODE_PREFIX_LEN && OVERFLOW_POD_RANGE.meets(primary);
    let used: Vec<Prefix> = status.pod_cidrs.iter().filter_map(|text| text.parse().ok()).collect();
    if used.first() != Some(&primary) || !(is_block(&primary) || is_overflow) {
        return None;
    }
    let is_free = |range: &Prefix| allocated.is_free(*range);
    let needs_more = used.len() >= current.len() && is_short_of_addresses(status);
    used.into_iter()
        .filter(is_block)
        .find(is_free)
        .or_else(|| needs_more.then(|| blocks.find(is_free))?)
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{Condition, NamespaceAddresses, NodeSpec, NodeStatus, ObjectMeta};
    use boss_server_fixtures::registry_with;

    use super::*;

    fn node(name: &str, allocated: &str, used: &str) -> Node {
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        Node {
            metadata: Some(ObjectMeta { name: name.to_owned(), ..ObjectMeta::default() }),
            spec: Some(NodeSpec { pod_cidrs: list(allocated), ..NodeSpec::default() }),
            status: Some(NodeStatus { pod_cidrs: list(used), ..NodeStatus::default() }),
            ..Node::default()
        }
    }

    /// Returns the new range of each node that is updated.
    fn allocated(nodes: impl IntoIterator<Item = Node>) -> Vec<String> {
        let writes = allocations(&registry_with(nodes));
        let node = |write: Write| {
            let action = write.operation(Default::default(), 1).action;
            let Some(boss_proto::raft::v1::operation::Action::Update(update)) = action else {
                panic!("{action:?}")
            };
            let node = Node::try_from_object(update.object.unwrap()).unwrap();
            format!("{} {}", node.metadata.unwrap().name, node.spec.unwrap().pod_cidrs.join(","))
        };
        writes.into_iter().map(node).collect()
    }

    #[test]
    fn a_node_that_fills_up_gets_another_range_once_all_agents_can_route_it() {
        const FIRST: &str = "10.208.0.0/22";
        let with_pods = |assigned: &str, used: &str, count: usize| {
            let mut node = node("a", assigned, used);
            let status = node.status.get_or_insert_default();
            let ips = vec![String::new(); count];
            status.pod_addresses = vec![NamespaceAddresses { ips, ..Default::default() }];
            status.pod_ranges_max = 4;
            node
        };
        let both = "10.208.0.0/22 10.208.8.0/22";
        let extended = ["a 10.208.0.0/22,10.208.8.0/22"];
        let mut older = node("b", "10.208.4.0/22", "");
        assert_eq!(allocated([with_pods(FIRST, FIRST, 766), older.clone()]), extended);
        assert_eq!(allocated([with_pods(FIRST, both, 1)]), extended, "it has rejoined");
        for (assigned, used, count) in
            [(FIRST, FIRST, 765), (both, FIRST, 900), ("10.1.0.0/22", "10.1.0.0/22", 900)]
        {
            assert_eq!(allocated([with_pods(assigned, used, count)]), [""; 0], "{assigned}");
        }
        let ready =
            Condition { r#type: "Ready".into(), status: "True".into(), ..Default::default() };
        older.status.get_or_insert_default().conditions.push(ready);
        assert_eq!(allocated([with_pods(FIRST, FIRST, 900), older]), [""; 0]);
    }

    #[test]
    fn every_node_gets_addresses_of_its_own_once() {
        let nodes = [node("a", "", ""), node("b", "10.208.0.0/22", ""), node("c", "", "")];
        assert_eq!(allocated(nodes), ["a 10.208.4.0/22", "c 10.208.8.0/22"]);
        let nodes = [node("a", "10.208.4.0/22", "10.208.4.0/22"), node("b", "10.208.0.0/22", "")];
        assert_eq!(allocated(nodes), [""; 0]);
    }

    #[test]
    fn an_exhausted_pool_overflows_into_smaller_ranges_that_avoid_host_networks() {
        let mut full = node("a", "10.208.4.0/22 10.208.0.0/12 10.208.8.0/22", "");
        full.status.get_or_insert_default().addresses = vec!["10.128.7.7".to_owned()];
        let nodes = [full, node("b", "", ""), node("c", "10.129.1.0/24", ""), node("d", "", "")];
        assert_eq!(allocated(nodes), ["b 10.129.0.0/24", "d 10.129.2.0/24"]);
    }

    #[test]
    fn running_pods_keep_their_addresses_unless_another_node_has_them() {
        let nodes = [node("a", "", "10.213.4.0/22"), node("b", "", "10.213.4.0/22")];
        assert_eq!(allocated(nodes), ["a 10.213.4.0/22", "b 10.208.0.0/22"]);
        let moved = [node("a", "10.208.0.0/22", "10.213.4.0/22")];
        assert_eq!(allocated(moved), ["a 10.213.4.0/22"]);
    }

    #[test]
    fn an_agent_cannot_claim_a_range_that_attracts_the_traffic_of_others() {
        for used in [
            "0.0.0.0/0",
            "10.0.0.0/8",
            "192.168.1.0/24",
            "10.208.0.0/12",
            "10.208.0.0/13",
            "10.216.0.0/21",
            "nonsense",
        ] {
            assert_eq!(allocated([node("a", "", used)]), ["a 10.208.0.0/22"], "{used}");
            assert_eq!(allocated([node("a", "10.208.4.0/22", used)]), [""; 0], "{used}");
        }
        let manual_range = node("a", "10.1.0.0/20", "10.208.4.0/22");
        assert_eq!(allocated([manual_range]), [""; 0], "an administrator set the range");
    }
}
