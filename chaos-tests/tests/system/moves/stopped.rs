//! Tests moving a stopped pod between nodes that have no CRIU.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Spec, WAIT_TIMEOUT},
    moves::counter,
    requirements,
    snapshots::shell,
};

use super::{node_of, wait_until_no_snapshot_is_left, with_claim};
use crate::{containers, hibernation::start};

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_pod_moves_with_its_files_and_stays_stopped() {
    if !requirements::is_root() {
        return;
    }
    let cluster = containers::cluster(Spec { servers: 1, nodes: 2, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let sandbox = start(&cluster.client(1), with_claim(&cluster, counter("box")).await).await;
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

    bossctl.succeed(&["start", "box"]).await;
    sandbox.wait_ready(WAIT_TIMEOUT).await.unwrap();
    assert_eq!(shell(&sandbox, "cat /file /data/file").await.unwrap(), "root\nclaim\n");
}
