//! Tests of placement by the location of snapshots and by pull bandwidth.

use std::sync::Arc;

use boss_proto::{object::Resource, v1};
use boss_raft_state::Record;
use boss_server_fixtures::{pod, record, spec};

use super::{check, cluster, place};
use crate::Cluster;

fn snapshot(namespace: &str, node: &str) -> Arc<Record> {
    let mut snapshot = v1::PodSnapshot::default();
    let metadata = snapshot.metadata.get_or_insert_default();
    metadata.namespace = namespace.into();
    metadata.name = "base".into();
    let status = snapshot.status.get_or_insert_default();
    status.nodes = vec![node.into()];
    status.content.get_or_insert_default().files =
        vec![v1::StoredBlob { size: "1Gi".into(), ..Default::default() }];
    record(snapshot.into_object())
}

fn chosen(cluster: &mut Cluster, text: &str) -> String {
    place(cluster, &spec(text)).unwrap().node.to_string()
}

#[test]
fn a_pod_prefers_the_nodes_that_have_the_snapshot_of_its_own_namespace() {
    let text = "cpu=1 image=snapshot.boss.dev/base";
    let mut cluster = cluster("n1 cpu=16 | n2 | n3");
    for (namespace, node, expected) in
        [("other", "n2", "n1"), ("default", "n3", "n3"), ("default", "n2", "n2")]
    {
        let snapshot = snapshot(namespace, node);
        cluster.set_snapshot(&snapshot.key, Some(&*snapshot));
        assert_eq!(chosen(&mut cluster, text), expected);
    }
    for (phase, expected) in [("Pending", "n2"), ("Running", "n1")] {
        cluster.set_pod(pod("first", spec(text), "n1", phase));
        assert_eq!(chosen(&mut cluster, text), expected, "{phase}");
    }
}

#[test]
fn a_snapshot_runs_only_on_its_architecture() {
    let mut cluster =
        cluster("n1 cpu=16 label=kubernetes.io/arch:amd64 | n2 label=kubernetes.io/arch:arm64");
    let mut built =
        v1::PodSnapshot::from_object(&snapshot("default", "n3").object).unwrap().clone();
    built.status.as_mut().unwrap().content =
        Some(v1::ImageContent { architecture: "arm64".into(), ..Default::default() });
    let built = record(built.into_object());
    cluster.set_snapshot(&built.key, Some(&*built));
    assert_eq!(chosen(&mut cluster, "cpu=1 image=snapshot.boss.dev/base"), "n2");
    assert!(place(&mut cluster, &spec("cpu=8 image=snapshot.boss.dev/base")).is_err());
}

#[test]
fn a_pull_goes_to_the_node_with_more_bandwidth() {
    check("n1 cpu=16 | n2 bandwidth=1Gi", "cpu=1 image=a:1", "n2");
    check("n1 cpu=16 bandwidth=1Mi | n2", "cpu=1 image=a:1", "n2");
    check("n1 cpu=16 bandwidth=1Mi | n2", "cpu=1", "n1");
    check("n1 cpu=16 bandwidth=0 | n2", "cpu=1 image=a:1", "n1");
}

#[test]
fn a_starting_pod_reserves_bandwidth_against_other_images_only() {
    let mut cluster = cluster("n1 cpu=16 image=c:1 | n2");
    let first = spec("cpu=1 image=a:1");
    let placement = place(&mut cluster, &first).unwrap();
    cluster.assume(pod("first", first.clone(), "", ""), &placement);
    cluster.set_pod(pod("first", first.clone(), "n1", "Pending"));
    assert_eq!(chosen(&mut cluster, "cpu=1 image=b:1"), "n2");
    assert_eq!(chosen(&mut cluster, "cpu=1 image=a:1"), "n1");
    assert_eq!(chosen(&mut cluster, "cpu=1 image=c:1"), "n1");
    cluster.set_pod(pod("first", first, "n1", "Running"));
    assert_eq!(chosen(&mut cluster, "cpu=1 image=b:1"), "n1");
}
