//! Decides which nodes store a captured snapshot, and when it is acknowledged. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
};

use boss_proto::{kind::Kind, snapshots::Phase};
use boss_server_objects::snapshots::Placement;

/// A registered node.
#[derive(Debug, Clone, Default)]
pub(super) struct SnapshotNode {
    pub(super) architecture: Option<String>,
    pub(super) is_ready: bool,
    /// Whether the node can get new copies of PodSnapshots.
    pub(super) accepts_layers: bool,
    /// Whether the node is cordoned, in which case its copies are moved to other nodes.
    pub(super) is_cordoned: bool,
}

/// The nodes' reports about one snapshot during this leader's term.
#[derive(Debug, Default)]
pub(super) struct NodeReports {
    /// Nodes that have synced the snapshot to disk.
    pub(super) stored: BTreeSet<String>,
    /// Nodes that should have the snapshot but do not.
    pub(super) missing: BTreeSet<String>,
    /// Nodes that recently failed to store the snapshot, with the error.
    pub(super) failing: BTreeMap<String, String>,
}

/// The copies that a snapshot should have.
#[derive(Clone, Copy)]
pub(super) struct Policy<'a> {
    pub(super) kind: Kind,
    pub(super) replicas: usize,
    /// Snapshots with the same seed get the same nodes.
    pub(super) seed: &'a str,
    /// The architecture of a PodSnapshot. Other nodes refuse it.
    pub(super) architecture: Option<&'a str>,
}

/// Updates the status and returns the nodes to send a store request to.
pub(super) fn plan(
    Policy { kind, replicas, seed, architecture }: Policy<'_>,
    status: &mut Placement,
    nodes: &BTreeMap<String, SnapshotNode>,
    reports: &NodeReports,
) -> Vec<String> {
    let is_ready = |name: &String| nodes.get(name).is_some_and(|node| node.is_ready);
    // A schedule keeps only its newest StorageSnapshots, so new ones with one copy would replace
    // older ones with two. To prevent that, a cordoned node gets a copy if no other node can.
    let accepts_copies = |node: &SnapshotNode| {
        let both = architecture.zip(node.architecture.as_deref());
        let is_compatible = both.is_none_or(|(required, actual)| required == actual);
        (node.accepts_layers && is_compatible) || kind == Kind::StorageSnapshot
    };
    let was_acknowledged = status.phase == Phase::Ready.as_str();
    status.nodes.retain(|name| !reports.missing.contains(name));
    let (stored, mut pending): (Vec<_>, Vec<_>) = std::mem::take(&mut status.pending_nodes)
        .into_iter()
        .partition(|name| reports.stored.contains(name));
    status.nodes.extend(stored);
    // A node whose object was deleted stays listed: it may register again with its disk.
    if !status.in_bucket && !status.nodes.iter().any(|name| nodes.contains_key(name)) {
        let hint = "restore a node that had a copy, or delete the snapshot and take a new one";
        status.set_phase(Phase::Lost, "NoCopyLeft", format!("no node has an intact copy: {hint}"));
        return Vec::new();
    }
    // Nodes that are down count too, so that a failure does not lower the number of copies needed
    // for acknowledgement.
    let eligible =
        nodes.iter().filter(|(name, node)| accepts_copies(node) || status.nodes.contains(name));
    let desired = eligible.take(replicas).count();
    let is_cordoned = |name: &String| nodes.get(name).is_some_and(|node| node.is_cordoned);
    let mut live: Vec<String> =
        status.nodes.iter().filter(|name| is_ready(name)).cloned().collect();
    // Surplus copies are dropped from the end.
    live.sort_by_key(is_cordoned);
    let is_durable = |name: &&String| was_acknowledged || reports.stored.contains(*name);
    let durable = live.iter().filter(is_durable).count();

    pending.retain(|name| is_ready(name) && !reports.failing.contains_key(name));
    // A copy on a cordoned node counts until another node has taken it over.
    let uncordoned = live.iter().filter(|name| !is_cordoned(name)).count();
    let has_source = status.in_bucket || !live.is_empty();
    let shortfall = if has_source { desired.saturating_sub(uncordoned) } else { 0 };
    if pending.len() < shortfall {
        let is_free = |name: &String| {
            !status.nodes.contains(name)
                && !pending.contains(name)
                && !reports.failing.contains_key(name)
        };
        let free = nodes
            .iter()
            .filter(|(name, node)| node.is_ready && accepts_copies(node) && is_free(name));
        let mut free: Vec<String> = free.map(|(name, _)| name.clone()).collect();
        free.sort_by_cached_key(|name| (is_cordoned(name), rank(seed, name)));
        pending.extend(free);
    }
    pending.truncate(shortfall);
    // A copy is never moved from one cordoned node to another.
    while live.len() + pending.len() > desired
        && let Some(index) = pending.iter().rposition(is_cordoned)
    {
        pending.remove(index);
    }
    let unsynced =
        live.iter().filter(|name| !is_durable(name) && !reports.failing.contains_key(*name));
    let store_targets = unsynced.chain(&pending).cloned().collect();

    if durable >= desired {
        status.nodes = live.iter().filter(is_durable).take(replicas).cloned().collect();
        status.set_phase(Phase::Ready, "", String::new());
    } else {
        let phase =
            if was_acknowledged || status.in_bucket { Phase::Ready } else { Phase::Captured };
        let blocker = match reports.failing.first_key_value() {
            Some((node, error)) => format!("node {node} failed to store the snapshot: {error}"),
            None if !has_source => "no node that has a copy is Ready".to_owned(),
            None if live.len() + pending.len() < desired => {
                let other = if kind == Kind::PodSnapshot {
                    "lower spec.replicas"
                } else {
                    "delete its Node"
                };
                format!("no other node is Ready: restore a node, or {other}")
            }
            None => String::new(),
        };
        status.set_phase(phase, if blocker.is_empty() { "" } else { "TooFewCopies" }, blocker);
    }
    status.pending_nodes = pending;
    store_targets
}

/// Spreads snapshots evenly over the nodes.
fn rank(seed: &str, node: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (seed, node).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds one node for each letter. Uppercase letters are nodes that are down.
    fn nodes(letters: &str) -> BTreeMap<String, SnapshotNode> {
        let node = |letter: char| SnapshotNode {
            is_ready: letter.is_lowercase(),
            accepts_layers: true,
            ..SnapshotNode::default()
        };
        letters.chars().map(|letter| (letter.to_lowercase().to_string(), node(letter))).collect()
    }

    fn policy(replicas: usize) -> Policy<'static> {
        Policy { kind: Kind::PodSnapshot, replicas, seed: "uid", architecture: Some("amd64") }
    }

    fn node_names<T: FromIterator<String>>(letters: &str) -> T {
        letters.chars().map(String::from).collect()
    }

    #[test]
    fn a_snapshot_does_not_wait_for_a_copy_on_another_architecture() {
        let mut nodes = nodes("ab");
        nodes.get_mut("b").unwrap().architecture = Some("arm64".to_owned());
        let mut status = Placement { nodes: node_names("a"), ..Placement::default() };
        let reports = NodeReports { stored: node_names("a"), ..NodeReports::default() };
        assert!(plan(policy(2), &mut status, &nodes, &reports).is_empty());
        assert_eq!(status.phase(), Phase::Ready);
    }

    #[test]
    fn a_snapshot_is_acknowledged_with_all_its_copies_and_keeps_them() {
        // Columns: phase, holders and pending nodes before; nodes, stored and missing reports;
        // expected phase, holders, pending nodes and store targets.
        for (before, inputs, expected) in [
            ("Captured a -", "a - -", "Captured a - a"),
            ("Captured a -", "a a -", "Ready a - -"),
            ("Captured a -", "ab - -", "Captured a b ab"),
            ("Captured a b", "ab b -", "Captured ab - a"),
            ("Captured a b", "ab a -", "Captured a b b"),
            ("Captured a b", "ab ab -", "Ready ab - -"),
            ("Captured a b", "aB a -", "Captured a - -"),
            ("Ready ab -", "Abc - -", "Ready ab c c"),
            ("Ready ab c", "Abc c -", "Ready bc - -"),
            ("Ready ab c", "abc - -", "Ready ab - -"),
            ("Ready ab -", "ABc - -", "Ready ab - -"),
            ("Ready ab -", "ab - a", "Ready b a a"),
            ("Ready a -", "ab - -", "Ready a b b"),
            ("Ready a -", "b - -", "Lost a - -"),
            ("Lost a -", "a - -", "Captured a - a"),
            ("Ready ab -", "ab - ab", "Lost - - -"),
        ] {
            let words = format!("{before} {inputs}");
            let words: Vec<_> = words.split(' ').map(|word| word.trim_matches('-')).collect();
            let mut status = Placement {
                phase: words[0].to_owned(),
                nodes: node_names(words[1]),
                pending_nodes: node_names(words[2]),
                ..Placement::default()
            };
            let reports = NodeReports {
                stored: node_names(words[4]),
                missing: node_names(words[5]),
                ..NodeReports::default()
            };
            let targets = plan(policy(2), &mut status, &nodes(words[3]), &reports);
            let columns = [&status.nodes, &status.pending_nodes, &targets]
                .map(|list| if list.is_empty() { "-".to_owned() } else { list.concat() });
            assert_eq!(format!("{} {}", status.phase, columns.join(" ")), expected, "{words:?}");
        }
    }

    #[test]
    fn a_snapshot_in_the_bucket_outlives_its_nodes_and_is_copied_to_new_ones() {
        let mut status =
            Placement { nodes: node_names("a"), in_bucket: true, ..Default::default() };
        for (registered, expected) in [("A", ""), ("b", "b"), ("", "")] {
            let targets = plan(policy(2), &mut status, &nodes(registered), &NodeReports::default());
            assert_eq!((status.phase.as_str(), targets.concat().as_str()), ("Ready", expected));
        }
    }

    #[test]
    fn a_node_that_cannot_store_a_copy_is_skipped_and_named_in_the_status() {
        let holders = node_names("a");
        let pending_nodes = node_names("b");
        let mut status = Placement { nodes: holders, pending_nodes, ..Default::default() };
        let failing = [("b".to_owned(), "the disk is full".to_owned())].into();
        let reports = NodeReports { stored: node_names("a"), failing, ..NodeReports::default() };
        assert_eq!(plan(policy(2), &mut status, &nodes("abc"), &reports), ["c"]);
        assert_eq!(status.message, "node b failed to store the snapshot: the disk is full");
    }

    #[test]
    fn a_cordoned_node_gets_a_copy_only_as_a_last_resort() {
        for (registered, holders, expected) in
            [("ab", "a", "b"), ("abcd", "a", "d"), ("abc", "ab", "")]
        {
            let mut all = nodes(registered);
            for (name, node) in &mut all {
                node.is_cordoned = name == "b" || name == "c";
            }
            let phase = Phase::Ready.to_string();
            let mut status = Placement { phase, nodes: node_names(holders), ..Default::default() };
            let targets = plan(policy(2), &mut status, &all, &NodeReports::default());
            assert_eq!(targets.concat(), expected, "{registered}");
        }
    }

    #[test]
    fn the_copy_on_a_cordoned_node_is_dropped_only_after_it_is_replaced() {
        let mut all = nodes("ab");
        all.insert(
            "a".to_owned(),
            SnapshotNode { is_ready: true, is_cordoned: true, ..SnapshotNode::default() },
        );
        for (replicas, expected_nodes) in [(1, "b"), (2, "ba")] {
            let phase = Phase::Ready.to_string();
            let mut status = Placement { phase, nodes: node_names("a"), ..Default::default() };
            assert_eq!(plan(policy(replicas), &mut status, &all, &NodeReports::default()), ["b"]);
            assert_eq!(status.nodes, ["a"]);
            let reports = NodeReports { stored: node_names("b"), ..NodeReports::default() };
            assert!(plan(policy(replicas), &mut status, &all, &reports).is_empty());
            assert_eq!(
                (status.nodes.concat().as_str(), status.reason.as_str()),
                (expected_nodes, "")
            );
        }
    }
}
