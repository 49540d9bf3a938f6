//! A client that snapshots a claim while the leader and its node fail, and restores the snapshots
//! on another node.

use std::time::Duration;

use boss_client::{Client, Sandbox};
use boss_proto::{
    storage_snapshots::{API_GROUP, Phase},
    v1::{self, PersistentVolumeClaim, StorageSnapshot},
};
use bossctl_bootstrap::dev::shell_image;
use futures_util::future::join_all;

use crate::{
    checkers::{
        guarantees::CheckResult,
        snapshots::{GUARANTEE, SnapshotRecord, check},
    },
    cluster::{Cluster, WAIT_TIMEOUT},
    manifests::NAMESPACE,
    snapshots::{import_shell, shell, sleeper},
    wait,
};

/// Prints the names, types, attributes and contents of the files in /data.
pub const FINGERPRINT: &str =
    "cd /data; busybox find . | busybox sort | busybox xargs busybox stat -c '%N %F %a %u:%g %h %y'
    busybox find . -type f | busybox sort | busybox xargs busybox sha256sum";
/// The number of snapshots. The leader is killed during every second one, the node during the last.
const SNAPSHOTS: usize = 6;
/// The timeout of a restore, which is long enough for one failed fetch and a retry.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(40);

fn metadata(name: &str) -> Option<v1::ObjectMeta> {
    Some(v1::ObjectMeta {
        name: name.to_owned(),
        namespace: NAMESPACE.to_owned(),
        ..Default::default()
    })
}

/// A small claim, which is empty or has the files of a snapshot.
#[must_use]
pub fn claim(name: &str, snapshot: Option<&str>) -> PersistentVolumeClaim {
    let requests = Some(v1::StorageAmount { storage: "1Mi".to_owned() });
    let data_source = snapshot.map(|name| v1::TypedLocalObjectReference {
        api_group: API_GROUP.to_owned(),
        kind: "StorageSnapshot".to_owned(),
        name: name.to_owned(),
    });
    let resources = Some(v1::VolumeResources { requests, limits: None });
    let spec = Some(v1::PersistentVolumeClaimSpec { resources, data_source, ..Default::default() });
    PersistentVolumeClaim { metadata: metadata(name), spec, ..Default::default() }
}

/// Creates a pod on the node that has the name of the claim, and mounts it at /data.
pub async fn mount(client: &Client, claim: &str, node: &str) -> Sandbox {
    let mut pod = sleeper(claim, shell_image::NAME, node);
    let spec = pod.spec.get_or_insert_default();
    let source = v1::PersistentVolumeClaimVolume { claim_name: claim.to_owned(), read_only: false };
    let name = "data".to_owned();
    spec.volumes.push(v1::Volume {
        name: name.clone(),
        persistent_volume_claim: Some(source),
        ..Default::default()
    });
    let mount = v1::VolumeMount { name, mount_path: "/data".to_owned(), ..Default::default() };
    spec.containers[0].volume_mounts.push(mount);
    Sandbox::create(client, pod).await.expect("failed to create the sandbox")
}

/// Takes snapshots under faults and restores them. Needs three servers and three nodes.
pub async fn restore_after_losses(cluster: &mut Cluster) -> Vec<CheckResult> {
    import_shell(cluster, &[]).await;
    let client = cluster.client(1);
    let claims = client.api::<PersistentVolumeClaim>(NAMESPACE);
    let snapshots = client.api::<StorageSnapshot>(NAMESPACE);
    claims.create(claim("source", None)).await.expect("failed to create the claim");
    let source = mount(&client, "source", cluster.node_name(0)).await;
    source.wait_ready(WAIT_TIMEOUT).await.expect("the sandbox did not become ready");
    let mut records = Vec::new();
    for number in 0..SNAPSHOTS {
        let name = format!("snapshot-{number}");
        let script = format!(
            "busybox head -c 1000000 /dev/urandom >> /data/log; echo > /data/{name}; {FINGERPRINT}"
        );
        let written =
            cluster.wait("the write succeeds", async || shell(&source, &script).await).await;
        let spec =
            Some(v1::StorageSnapshotSpec { claim_name: "source".to_owned(), ..Default::default() });
        let snapshot = StorageSnapshot { metadata: metadata(&name), spec, ..Default::default() };
        snapshots.create(snapshot).await.expect("failed to create the snapshot");
        let phase = async || snapshots.get(&name).await.map(|snapshot| Phase::of(&snapshot));
        if number + 1 == SNAPSHOTS {
            cluster.kill_node(0);
        } else {
            if number % 2 == 1 {
                let leader = cluster.leader().await;
                cluster.kill_server(leader);
                cluster.start_server(leader);
            }
            let has_ended = async || {
                wait::holds(phase().await.is_ok_and(|phase| phase != Phase::Pending), "Pending")
            };
            cluster.wait("the snapshot is no longer pending", has_ended).await;
        }
        let is_acknowledged = phase().await == Ok(Phase::Ready);
        let restored = Err("no restore was attempted".to_owned());
        records.push(SnapshotRecord {
            name,
            written,
            is_acknowledged,
            is_of_lost_node: true,
            restored,
        });
    }
    let node = cluster.node_name(2);
    let acknowledged = records.iter_mut().filter(|record| record.is_acknowledged);
    join_all(acknowledged.map(|record| restore(&client, node, record))).await;
    // Bug scenarios expect all nodes to run at the end.
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    vec![CheckResult { guarantee: GUARANTEE, verdict: check(&records) }]
}

async fn restore(client: &Client, node: &str, record: &mut SnapshotRecord) {
    let claims = client.api::<PersistentVolumeClaim>(NAMESPACE);
    claims
        .create(claim(&record.name, Some(&record.name)))
        .await
        .expect("failed to create the claim");
    let sandbox = mount(client, &record.name, node).await;
    let read = async || {
        sandbox.wait_ready(RESTORE_TIMEOUT).await.map_err(|error| error.to_string())?;
        shell(&sandbox, FINGERPRINT).await
    };
    let restored = wait::until("the files are read", RESTORE_TIMEOUT, read).await;
    record.restored = restored.map_err(|error| error.to_string());
}
