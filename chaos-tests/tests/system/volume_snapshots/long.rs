//! Tests snapshots of a claim while the leader and its node are killed, and across a restore of the
//! cluster.

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    requirements,
    volume_snapshots::restore_after_losses,
    wait,
};

use super::Fixture;
use crate::restore::{restore_alongside, switch_to_restored};

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_snapshots_restore_bit_for_bit_after_their_node_is_gone() {
    if !requirements::is_root() {
        return;
    }
    let mut cluster = Cluster::start(Spec { servers: 3, nodes: 3, ..Spec::default() }).await;
    let checks = Box::pin(restore_after_losses(&mut cluster)).await;
    assert!(checks[0].verdict.is_valid(), "{:?}", checks[0].verdict);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_uses_the_snapshots_that_it_knows_and_erases_no_other() {
    if !requirements::is_root() {
        return;
    }
    let mut test = Fixture::start(1).await;
    let (_, files) = test.create_source().await;
    test.run("volume snapshot data known").await;
    let bossctl = &test.bossctl;
    let take_newer =
        async |_: &Cluster| drop(bossctl.succeed(&["volume", "snapshot", "data", "newer"]).await);
    let id = restore_alongside(&mut test.cluster, take_newer).await;
    let newer = test.run("get storagesnapshot newer -o=jsonpath={.metadata.uid}").await;
    switch_to_restored(&mut test.cluster, id).await;
    test.client = test.cluster.client_at(id).await;
    test.run("volume restore --snapshot known --claim old").await;
    assert_eq!(test.files("old", 0).await, files);

    test.run("delete storagesnapshot known").await;
    let directory = test.cluster.node_state_dir(0).join("storage-snapshots/snapshots");
    let only_newer_is_left = async || {
        let left: Vec<_> =
            directory.read_dir().unwrap().map(|entry| entry.unwrap().file_name()).collect();
        let is_logged =
            test.cluster.log_of("node-1").contains("does not know this StorageSnapshot");
        wait::holds(is_logged && left == [newer.trim()], format!("{left:?}"))
    };
    test.cluster.wait("only the unknown snapshot is left", only_newer_is_left).await;
    assert!(test.blobs(0)[0].metadata().unwrap().len() > 3_000_000);
}
