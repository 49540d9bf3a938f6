//! Tests of the scheduler profiles.

use std::collections::BTreeSet;

use boss_server_fixtures::{pod, spec};

use super::{check, cluster};
use crate::place;

#[test]
fn a_profile_outranks_speed_but_not_the_preferences_of_the_pod() {
    let nodes = "n1 cpu=4 image=a:1 | n2 cpu=2 | n3 cpu=8 | n4 cpu=1 soft=x | n5 cpu=9 soft=x";
    check(nodes, "cpu=1 image=a:1 profile=default-scheduler", "n1");
    check(nodes, "cpu=1 image=a:1 profile=boss.dev/most-allocated", "n2");
    check(nodes, "cpu=1 image=a:1 profile=boss.dev/least-allocated", "n3");
}

#[test]
fn bin_packing_uses_the_fewest_nodes_of_a_large_cluster() {
    let nodes: Vec<String> = (0..300).map(|number| format!("n{number} cpu=4")).collect();
    let mut cluster = cluster(&nodes.join("|"));
    let mut used = BTreeSet::new();
    for number in 0..12 {
        let pod = pod(&format!("p{number}"), spec("cpu=1 profile=boss.dev/most-allocated"), "", "");
        let placement = place(&mut cluster, &pod).unwrap();
        cluster.assume(pod, &placement);
        used.insert(placement.node);
    }
    assert_eq!(used.len(), 3);
}
