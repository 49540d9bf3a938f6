//! Tests of the conditions that nodes get.

use boss_proto::{
    object::Resource,
    v1::{NodeStatus, ObjectMeta},
};
use boss_server_controller::conditions::status;

use super::*;

fn node(ready: &str) -> Record {
    let condition = |status: &str| Condition {
        r#type: "Ready".into(),
        status: status.into(),
        reason: if status == "True" { READY.reason.into() } else { LOST.reason.into() },
        message: if status == "True" { READY.message.into() } else { LOST.message.into() },
        ..Default::default()
    };
    let conditions = if ready.is_empty() { Vec::new() } else { vec![condition(ready)] };
    let node = Node {
        metadata: Some(ObjectMeta { name: "n1".into(), ..Default::default() }),
        status: Some(NodeStatus { conditions, ..Default::default() }),
        ..Default::default()
    };
    Record::new(node.into_object()).expect("has metadata")
}

fn ready_for(record: &Record, verdict: Verdict) -> Option<DesiredCondition<'_>> {
    ready_condition(conditions_of(record.node().unwrap()), verdict)
}

#[test]
fn a_node_whose_network_is_unavailable_is_not_ready_and_says_why() {
    let alive = Verdict::Alive { until: Duration::from_secs(1) };
    let node_with = |ready: &str, unavailable: &str| {
        let mut node = node(ready).node().cloned().unwrap();
        node.status.as_mut().unwrap().conditions.push(Condition {
            r#type: "NetworkUnavailable".into(),
            status: unavailable.into(),
            message: "nft is missing".into(),
            ..Default::default()
        });
        Record::new(node.into_object()).unwrap()
    };
    let record = node_with("True", "True");
    let desired = ready_for(&record, alive).unwrap();
    assert_eq!((desired.status, desired.message), ("False", "nft is missing"));
    assert_eq!(ready_for(&record, Verdict::Lost).unwrap(), LOST);
    assert_eq!(ready_for(&node_with("False", "False"), alive).unwrap(), READY);
}

#[test]
fn ready_is_written_only_when_it_changes() {
    let soon = Duration::from_secs(1);
    let alive = Verdict::Alive { until: soon };
    let undecided = Verdict::Undecided { until: soon };
    for (before, verdict, written) in [
        ("", alive, Some("True")),
        ("True", alive, None),
        ("Unknown", alive, Some("True")),
        ("", undecided, None),
        ("True", undecided, None),
        ("Unknown", undecided, None),
        ("", Verdict::Lost, None),
        ("True", Verdict::Lost, Some("Unknown")),
        ("Unknown", Verdict::Lost, None),
    ] {
        let record = node(before);
        let desired_ready = ready_for(&record, verdict);
        assert_eq!(
            desired_ready.map(|desired| desired.status),
            written,
            "{before:?} and {verdict:?}"
        );
    }
}

/// Initially ready nodes that are reconciled repeatedly.
struct Cluster {
    nodes: Vec<Record>,
    limiter: EvictionLimiter,
}

impl Cluster {
    fn with_nodes(count: usize) -> Self {
        Self {
            nodes: (0..count).map(|_| node("True")).collect(),
            limiter: EvictionLimiter::default(),
        }
    }

    /// Reconciles once, with one letter for each node. Input: `a`live, `s`ilent but not lost yet,
    /// or `l`ost. Output: `r`eady, `d`elayed or `e`victable.
    fn reconcile(&mut self, second: u64, states: &str) -> String {
        let until = Duration::MAX;
        let observed = self.nodes.iter().zip(states.chars()).map(|(record, state)| {
            let verdict = if state == 'l' { Verdict::Lost } else { Verdict::Alive { until } };
            ObservedNode { record, verdict, is_silent: state != 'a' }
        });
        let observed: Vec<_> = observed.collect();
        let (changes, totals) = plan(&observed, &mut self.limiter, Duration::from_secs(second));
        let updated_node = |record: &Record| {
            let change = changes.iter().find(|change| std::ptr::eq(change.record, record));
            change.map_or_else(
                || record.node().cloned().unwrap(),
                |change| change.apply(second * 1_000),
            )
        };
        let nodes: Vec<Node> = self.nodes.iter().map(updated_node).collect();
        let letter = |node: &Node| match ["Ready", EVICTION_DELAYED]
            .map(|name| status(conditions_of(node), name))
        {
            ["True", ""] => 'r',
            ["Unknown", "True"] => 'd',
            ["Unknown", _] => 'e',
            other => panic!("{other:?}"),
        };
        let letters: String = nodes.iter().map(letter).collect();
        assert_eq!(totals.delayed as usize, letters.matches('d').count());
        self.nodes =
            nodes.into_iter().map(|node| Record::new(node.into_object()).unwrap()).collect();
        letters
    }
}

#[test]
fn one_or_two_lost_nodes_are_never_delayed() {
    assert_eq!(Cluster::with_nodes(1).reconcile(0, "l"), "e");
    assert_eq!(Cluster::with_nodes(2).reconcile(0, "ll"), "ee");
    assert_eq!(Cluster::with_nodes(3).reconcile(0, "lla"), "eer");
}

#[test]
fn several_lost_nodes_are_evicted_in_the_order_of_their_loss() {
    let mut cluster = Cluster::with_nodes(8);
    assert_eq!(cluster.reconcile(0, "sllaaaaa"), "redrrrrr");
    assert_eq!(cluster.reconcile(2, "lllaaaaa"), "dedrrrrr");
    assert_eq!(cluster.reconcile(10, "lllaaaaa"), "deerrrrr");
    assert_eq!(cluster.reconcile(20, "lllaaaaa"), "eeerrrrr");
}

#[test]
fn nothing_is_evicted_while_most_nodes_are_silent_not_even_from_the_first() {
    let mut cluster = Cluster::with_nodes(4);
    assert_eq!(cluster.reconcile(0, "lssa"), "drrr");
    assert_eq!(cluster.reconcile(9_999, "llla"), "dddr");
    assert_eq!(cluster.reconcile(10_000, "laaa"), "errr");
    assert_eq!(cluster.reconcile(10_002, "aaaa"), "rrrr");
}

#[test]
fn pending_evictions_stop_when_all_nodes_are_lost_but_not_for_a_new_leader() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.reconcile(0, "laa"), "err");
    assert_eq!(cluster.reconcile(2, "lss"), "err");
    assert_eq!(cluster.reconcile(12, "lll"), "ddd");
}
