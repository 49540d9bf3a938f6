//! Tests snapshots of a claim while the leader and its node are killed, across a restore of the
//! cluster, and in a bucket.

use boss_chaos_tests::{
    bucket::Bucket,
    cluster::{Cluster, Spec},
    requirements,
    volume_snapshots::restore_after_losses,
    wait,
};
use bossctl_bootstrap::dev::shell_image;

use super::{Fixture, bytes};
use crate::restore::{restore_alongside, switch_to_restored};

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_snapshots_restore_bit_for_bit_after_their_node_is_gone() {
    if !requirements::is_root() {
        return;
    }
    let mut cluster = Cluster::start(Spec { servers: 3, nodes: 3, ..Spec::default() }).await;
    let checks = restore_after_losses(&mut cluster).await;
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

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_in_the_bucket_is_incremental_and_survives_the_damage_of_its_parent() {
    if !requirements::is_root() {
        return;
    }
    let Some(bucket) = Bucket::start().await else { return };
    let cluster = Cluster::prepare(Spec { servers: 1, nodes: 2, ..Spec::default() });
    shell_image::preload(cluster.layout()).unwrap();
    bucket.configure(&cluster, "");
    let test = Fixture::of(cluster.bring_up().await);
    let (_, files) = test.create_source().await;
    test.run("volume snapshot data first --bucket").await;
    let first_objects = bucket.objects();
    test.run("volume snapshot data second --bucket").await;
    let second = test.verify("second").await;
    assert!(bytes(&second.uploaded) < 10_000 && second.verified_at.is_some(), "{second:?}");
    assert!(second.nodes.is_empty() && !bucket.contains("confidential"));
    test.run("volume restore --snapshot second --claim restored").await;
    assert_eq!(test.files("restored", 1).await, files);

    first_objects
        .iter()
        .filter(|path| path.contains("/objects/"))
        .for_each(|path| bucket.remove(path));
    test.run("volume snapshot data third --bucket").await;
    assert!(bytes(&test.status("third").await.uploaded) > 3_000_000);
    let second = test.verify("second").await;
    assert_eq!((&*second.phase, &*second.reason), ("Lost", "BucketObjectMissing"));
    test.run("volume restore --snapshot third --claim again").await;
    assert_eq!(test.files("again", 1).await, files);
}
