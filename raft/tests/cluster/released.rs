//! Tests that the files of release 0.1.0 (8b54c8b) can still be opened without loss. `make upgrade`
//! covers only the latest release.
//!
//! The fixtures come from a single server that stored the ConfigMaps `kept-1` to `kept-5` and a
//! pod, saved `8b54c8b.snapshot`, stored `kept-6` to `kept-9`, and was killed.
//! `8b54c8b-data.tar.zst` is its data directory, without the audit log and the reserve.

use std::{path::PathBuf, process::Command, sync::Arc};

use boss_base::{clock::SystemClock, tasks::Tasks};
use boss_proto::{ids::ServerId, key::Key, kind::Kind, object::Resource, v1::ConfigMap};
use boss_raft::backup::{self, Restore};
use boss_raft_state::ApplyVersion;

use crate::harness::{Cluster, eventually};

fn fixture(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/cluster/released").join(name)
}

/// One server of the fixtures' cluster, not started yet.
fn cluster(id: ServerId) -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.id = backup::verify(&fixture("8b54c8b.snapshot")).unwrap().cluster_id;
    cluster.members[0].id = id;
    cluster
}

async fn assert_serves(cluster: &mut Cluster, id: ServerId, config_maps: usize) {
    cluster.start(id).await;
    cluster.ready_leader().await;
    let view = cluster.read(id).await;
    let values: Vec<String> = view
        .list(Kind::ConfigMap, Some("default"))
        .map(|record| ConfigMap::from_object(&record.object).unwrap().data["value"].clone())
        .collect();
    assert_eq!(values, (1..=config_maps).map(|n| format!("number {n}")).collect::<Vec<_>>());
    let pod = view.get(&Key::new(Kind::Pod, "default", "kept")).unwrap().pod().unwrap();
    assert_eq!(pod.spec.as_ref().unwrap().containers[0].command, ["sleep", "300"]);

    cluster.run_on(id, async |handle| handle.raise_apply_version().await).await;
    let handle = cluster.handle(id);
    eventually("the server reaches the newest apply version", || {
        handle.view().apply_version() == ApplyVersion::NEWEST
    })
    .await;
    assert!(cluster.write("new").await > view.revision());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_data_directory_of_the_first_release_opens_without_loss() {
    let id = ServerId(1);
    let mut cluster = cluster(id);
    let packed = std::fs::read(fixture("8b54c8b-data.tar.zst")).unwrap();
    let directory = cluster.data_dir(id);
    let archive = cluster.data_dir(id).with_extension("tar");
    std::fs::write(&archive, zstd::decode_all(&packed[..]).unwrap()).unwrap();
    std::fs::create_dir(&directory).unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xf"]).arg(archive).arg("-C").arg(directory);
    assert!(tar.status().unwrap().success());
    assert_serves(&mut cluster, id, 9).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_snapshot_of_the_first_release_is_restored_without_loss() {
    let id = ServerId(2);
    let mut cluster = cluster(id);
    let restore = Restore {
        file: fixture("8b54c8b.snapshot"),
        data_dir: cluster.data_dir(id),
        member: cluster.members[0].clone(),
        expiry_grace: std::time::Duration::ZERO,
    };
    backup::restore(&restore, Arc::new(SystemClock), &Tasks::new()).await.unwrap();
    assert_serves(&mut cluster, id, 5).await;
}
