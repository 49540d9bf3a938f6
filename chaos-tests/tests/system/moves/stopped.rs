//! Tests moving a stopped pod between nodes that have no CRIU.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    moves::{configure_criu, counter},
    requirements,
    snapshots::shell,
    wait,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;

use super::{node_of, wait_until_no_snapshot_is_left, with_claim};
use crate::hibernation::start;

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_pod_moves_with_its_files_and_stays_stopped() {
    if !requirements::is_root() {
        return;
    }
    let cluster = Cluster::prepare(Spec { servers: 1, nodes: 2, ..Spec::default() });
    // A packaged node would otherwise find its bundled CRIU.
    configure_criu(&cluster, &cluster.dir().join("missing-criu"));
    shell_image::preload(cluster.layout()).unwrap();
    let cluster = cluster.bring_up().await;
    let bossctl = Bossctl::of(&cluster);
    let mut pod = with_claim(&cluster, counter("box")).await;
    pod.spec.as_mut().unwrap().containers[0].command[2].insert_str(0, "echo logged; ");
    let sandbox = start(&cluster.client(1), pod).await;
    shell(&sandbox, "echo root > /file; echo claim > /data/file").await.unwrap();
    let source = node_of(&sandbox).await;
    bossctl.succeed(&["stop", "box"]).await;

    bossctl.succeed(&["move", "box"]).await;
    let target = node_of(&sandbox).await;
    assert_ne!(target, source);
    bossctl.succeed(&["drain", &target]).await;
    let pod = sandbox.pod().await.unwrap();
    assert_eq!(pod.status.unwrap().reason, "Stopped");
    assert_eq!(pod.spec.unwrap().node_name, source);
    wait_until_no_snapshot_is_left(&cluster).await;
    assert_eq!(bossctl.succeed(&["logs", "box"]).await, "logged\n");
    assert_eq!(sandbox.read_file("/data/file", 64).await.unwrap()[..], b"claim\n"[..]);

    let expiring = "run -d --name expired --network none --pull never --stop-timeout 0 --expires 2s --on-expiry stop localhost/shell sleep 600";
    bossctl.succeed(&expiring.split(' ').collect::<Vec<_>>()).await;
    let is_stopped = |pod: &v1::Pod| {
        let status = pod.status.clone().unwrap_or_default();
        wait::holds(status.reason == "Stopped", status.reason)
    };
    cluster.wait_for_pod("expired", "is stopped", is_stopped).await;
    bossctl.succeed(&["uncordon", &target]).await;
    bossctl.succeed(&["move", "expired"]).await;

    bossctl.succeed(&["start", "box"]).await;
    sandbox.wait_ready(WAIT_TIMEOUT).await.unwrap();
    assert_eq!(shell(&sandbox, "cat /file /data/file").await.unwrap(), "root\nclaim\n");
}
