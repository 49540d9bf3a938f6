//! Tests of placement explanations on small clusters.

use boss_server_fixtures::{pod, spec};

use super::{super::tests::cluster, *};

#[test]
fn every_node_has_its_verdict_and_the_best_comes_first() {
    let mut cluster = cluster("n1 cpu=1 | n2 latency=90000 | n3 latency=2000 | n4 cpu=1 cordoned");
    let verdicts = super::verdicts(&mut cluster, &pod("new", spec("cpu=2"), "", ""));
    let rejected = |name: &str| {
        let entry = verdicts.iter().find(|(node, _)| node.as_str() == name).unwrap();
        matches!(&entry.1, Verdict::Rejected(reasons) if !reasons.is_empty())
    };
    assert_eq!(["n1", "n2", "n3", "n4"].map(rejected), [true, false, false, true]);
    let Verdict::Fits { estimate, .. } = &verdicts[2].1 else { panic!("{verdicts:?}") };
    assert_eq!((estimate.start_us, estimate.queue_us, estimate.fetch_us), (2_000, 0, 0));
}

#[test]
fn remedies_address_the_nodes_with_the_fewest_problems() {
    for (nodes, requested, expected) in [
        ("", "cpu=1", "start boss-node on a machine: the cluster has no node"),
        (
            "n1 cpu=1 cordoned | n2 cpu=1.5",
            "cpu=2",
            "add a larger node, or request less cpu: node n2 has 1.5 allocatable",
        ),
        ("n1 cpu=1 | n2 cpu=4 cordoned", "cpu=2", "make node n2 schedulable: bossctl uncordon n2"),
        ("n1 cordoned", "cpu=1", "make node n1 schedulable: bossctl uncordon n1"),
        ("n1", "zone=a", "label an otherwise suitable node: bossctl label node n1 zone=a"),
    ] {
        let mut cluster = cluster(nodes);
        let no_fit = super::super::place(&mut cluster, &pod("new", spec(requested), "", ""));
        assert_eq!(remedies(&no_fit.unwrap_err(), &allocatable_by_node(&cluster)), [expected]);
    }
}
