//! Tests snapshots with damaged blobs, a full disk, a quota, and callers who lack permissions.

use std::fs;

use boss_chaos_tests::{
    requirements,
    snapshots::shell,
    volume_snapshots::{FINGERPRINT, claim, mount},
    wait,
};
use boss_client::Error;
use boss_proto::v1::{self, PersistentVolumeClaim, StorageSnapshot};

use super::{Fixture, apply};
use crate::storage::SmallDisk;

impl Fixture {
    /// Requests a verification, and returns the status after it.
    pub(super) async fn verify(&self, snapshot: &str) -> v1::StorageSnapshotStatus {
        self.run(&format!("annotate storagesnapshot {snapshot} boss.dev/verify=now")).await;
        let has_ended = async || {
            let object = self.client.api::<StorageSnapshot>("default").get(snapshot).await.unwrap();
            let is_requested = object.metadata.unwrap().annotations.contains_key("boss.dev/verify");
            wait::holds(!is_requested, "it is requested").map(|()| object.status.unwrap())
        };
        self.cluster.wait("the snapshot is verified", has_ended).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_and_damaged_blobs_are_reported_and_harm_no_claim() {
    if !requirements::is_root() {
        return;
    }
    let test = Fixture::start(2).await;
    let (pod, files) = test.create_source().await;
    let disk = SmallDisk::mount(test.cluster.node_state_dir(0).join("storage-snapshots"), 1);
    test.assert_fails("volume snapshot data large", "node node-1: the node's disk is full").await;
    drop(disk);
    test.assert_fails("volume snapshot data remote --bucket", "[bucket]").await;
    test.run("volume snapshot data good").await;

    // A restore that finds its local copy corrupt uses the other node's.
    let [local, remote] = [1, 0].map(|node| test.blobs(node).swap_remove(0));
    let pack = fs::read(&local).unwrap();
    fs::write(&local, vec![0; pack.len()]).unwrap();
    test.run("volume restore --snapshot good --claim restored").await;
    assert_eq!(test.files("restored", 1).await, files);
    assert!(test.verify("good").await.verified_at.is_some());
    let is_repaired = async || {
        let is_listed = test.status("good").await.nodes.len() == 2;
        wait::holds(is_listed && fs::read(&local).is_ok_and(|blob| blob == pack), "it is damaged")
    };
    test.cluster.wait("the copy is replaced", is_repaired).await;

    fs::write(&local, "corrupt").unwrap();
    fs::write(&remote, "corrupt").unwrap();
    test.run("volume restore --snapshot good --claim broken").await;
    assert_eq!(test.verify("good").await.phase, "Lost");
    mount(&test.client, "broken", "node-2").await;
    test.wait_for_output("describe pod broken", "StorageSnapshot good is lost").await;
    assert_eq!(shell(&pod, FINGERPRINT).await.unwrap(), files);
    test.run("volume snapshot data next").await;
    assert_eq!(test.verify("next").await.phase, "Ready");

    let quota = "kind: ResourceQuota\nmetadata: {name: q}\nspec: {hard: {snapshots.storage: 8M}}";
    apply(&test.bossctl, &[quota]).await;
    shell(&pod, "busybox head -c 8000000 /dev/urandom > /data/new").await.unwrap();
    test.assert_fails("volume snapshot data over", "exceeds the quota snapshots.storage").await;
    check_other_tenants(&test).await;
}

/// `eve` edits another namespace, and `bob` may manage only the claims and snapshots of this one.
async fn check_other_tenants(test: &Fixture) {
    let manifests = [
        "kind: Namespace\nmetadata: {name: other}",
        "kind: RoleBinding\nmetadata: {name: eve, namespace: other}\n\
         roleRef: {kind: ClusterRole, name: edit}\nsubjects: [{kind: User, name: eve}]",
        "kind: Role\nmetadata: {name: bob}\nrules: [{verbs: [create], resources: [storagesnapshots]}, \
         {verbs: [get, create], resources: [persistentvolumeclaims]}]",
        "kind: RoleBinding\nmetadata: {name: bob}\nroleRef: {kind: Role, name: bob}\nsubjects: [{kind: User, name: bob}]",
    ];
    apply(&test.bossctl, &manifests).await;
    let snapshot = |target_node: &str| StorageSnapshot {
        metadata: Some(v1::ObjectMeta { name: "stolen".to_owned(), ..Default::default() }),
        spec: Some(v1::StorageSnapshotSpec {
            claim_name: "data".to_owned(),
            target_node: target_node.to_owned(),
            ..Default::default()
        }),
        ..Default::default()
    };
    for user in ["eve", "bob"] {
        let client = test.cluster.user_client(user, 1);
        let taken = client.api::<StorageSnapshot>("default").create(snapshot("")).await;
        assert!(matches!(taken, Err(Error::Forbidden(_))), "{user}: {taken:?}");
        let restored = client
            .api::<PersistentVolumeClaim>("default")
            .create(claim("stolen", Some("next")))
            .await;
        assert!(matches!(restored, Err(Error::Forbidden(_))), "{user}: {restored:?}");
    }
    let staged = test.client.api::<StorageSnapshot>("default").create(snapshot("node-2")).await;
    assert!(
        matches!(&staged, Err(Error::Invalid { field, .. }) if field == "spec.targetNode"),
        "{staged:?}"
    );
    let mut foreign = claim("stolen", Some("next"));
    "other".clone_into(&mut foreign.metadata.get_or_insert_default().namespace);
    test.cluster
        .user_client("eve", 1)
        .api::<PersistentVolumeClaim>("other")
        .create(foreign)
        .await
        .unwrap();
    test.wait_for_output("-n other get pvc stolen -o json", "StorageSnapshot next does not exist")
        .await;
}
