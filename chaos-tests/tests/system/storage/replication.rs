//! One fault suite for both kinds of snapshot: a corrupt copy, a drain, a lost node, and deletion.

use std::{
    fs,
    path::{Path, PathBuf},
};

use boss_chaos_tests::{
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    requirements,
    snapshots::{shell, sleeper},
    volume_snapshots::{claim, mount},
    wait,
};
use boss_client::Sandbox;
use boss_proto::v1::PersistentVolumeClaim;
use serde_json::Value;

use super::run;

const NODES: usize = 3;
const BYTES: u64 = 3_000_000;

/// What differs between the kinds.
struct Kind {
    resource: &'static str,
    /// The command that takes the snapshot `saved` of the pod or the claim `data`.
    create: &'static str,
    /// The file that is saved.
    file: &'static str,
    /// The directory in which a node keeps the data.
    store: &'static str,
}

const POD: Kind = Kind {
    resource: "podsnapshot",
    create: "snapshot create data saved",
    file: "/large",
    store: "images/layers",
};
const CLAIM: Kind = Kind {
    resource: "storagesnapshot",
    create: "volume snapshot data saved",
    file: "/data/large",
    store: "storage-snapshots/blobs",
};

struct Suite {
    cluster: Cluster,
    kind: Kind,
}

impl Suite {
    /// Waits until the snapshot is Ready on two nodes that have its data, and returns them.
    async fn wait_for_copies(&self, without: Option<usize>) -> Vec<usize> {
        let check = async || {
            let object = self.get().await;
            let listed = object["status"]["nodes"].as_array().cloned().unwrap_or_default();
            let is_listed = |node: &usize| listed.contains(&self.cluster.node_name(*node).into());
            let holders: Vec<usize> = (0..NODES).filter(is_listed).collect();
            let is_good = |node: &usize| Some(*node) != without && self.copy(*node).is_some();
            let is_ready = object["status"]["phase"] == "Ready"
                && object["metadata"]["annotations"]["boss.dev/verify"].is_null();
            let holds = is_ready && holders.len() == 2 && holders.iter().all(is_good);
            wait::holds(holds, object.to_string()).map(|()| holders)
        };
        self.cluster.wait("the snapshot has two copies", check).await
    }

    async fn get(&self) -> Value {
        let json = run(&self.cluster, &format!("get {} saved -o json", self.kind.resource)).await;
        serde_json::from_str(&json).unwrap()
    }

    /// The file in which the node keeps most of the snapshot.
    fn copy(&self, node: usize) -> Option<PathBuf> {
        fn find(path: &Path) -> Option<PathBuf> {
            let file = path.symlink_metadata().ok()?;
            if file.is_dir() {
                return fs::read_dir(path).ok()?.flatten().find_map(|entry| find(&entry.path()));
            }
            (BYTES..BYTES + 100_000).contains(&file.len()).then(|| path.to_owned())
        }
        find(&self.cluster.node_state_dir(node).join(self.kind.store))
    }

    /// Reads the file as a new pod on the node sees it.
    async fn restore(&self, node: usize) -> String {
        let (client, node) = (self.cluster.client(1), self.cluster.node_name(node));
        let pod = if self.kind.resource == POD.resource {
            let pod = sleeper("restored", "snapshot.boss.dev/saved", node);
            Sandbox::create(&client, pod).await.unwrap()
        } else {
            run(&self.cluster, "volume restore --snapshot saved --claim restored").await;
            mount(&client, "restored", node).await
        };
        pod.wait_ready(WAIT_TIMEOUT).await.unwrap();
        let digest = shell(&pod, &format!("busybox md5sum {}", self.kind.file)).await.unwrap();
        run(&self.cluster, "delete pod restored").await;
        digest
    }
}

async fn survives_faults(kind: Kind) {
    let cluster =
        crate::containers::cluster(Spec { servers: 1, nodes: NODES, ..Spec::default() }).await;
    let client = cluster.client(1);
    client.api::<PersistentVolumeClaim>("default").create(claim("data", None)).await.unwrap();
    let pod = mount(&client, "data", cluster.node_name(0)).await;
    pod.wait_ready(WAIT_TIMEOUT).await.unwrap();
    let Kind { resource, create, file, .. } = kind;
    let write = format!("busybox head -c {BYTES} /dev/urandom > {file}; busybox md5sum {file}");
    let digest = shell(&pod, &write).await.unwrap();
    run(&cluster, create).await;
    run(&cluster, "delete pod data").await;
    let mut suite = Suite { cluster, kind };

    let holders = suite.wait_for_copies(None).await;
    let corrupt = suite.copy(holders[1]).unwrap();
    let intact = fs::read(&corrupt).unwrap();
    fs::write(&corrupt, vec![0; intact.len()]).unwrap();
    run(&suite.cluster, &format!("annotate {resource} saved boss.dev/verify=now")).await;
    let is_repaired = async || {
        let holders = suite.wait_for_copies(None).await;
        let is_intact = |node: &usize| {
            suite.copy(*node).is_some_and(|copy| fs::read(copy).is_ok_and(|data| data == intact))
        };
        wait::holds(holders.iter().all(is_intact), "a copy is corrupt").map(|()| holders)
    };
    let holders = suite.cluster.wait("the copy is replaced", is_repaired).await;
    assert!(suite.get().await["status"]["verifiedAt"].is_string());

    let drained = *holders.iter().find(|node| **node != 0).unwrap();
    let name = suite.cluster.node_name(drained).to_owned();
    run(&suite.cluster, &format!("drain {name}")).await;
    let lost = *suite.wait_for_copies(Some(drained)).await.iter().find(|node| **node != 0).unwrap();
    run(&suite.cluster, &format!("uncordon {name}")).await;

    suite.cluster.kill_node(lost);
    let name = suite.cluster.node_name(lost).to_owned();
    run(&suite.cluster, &format!("delete node {name}")).await;
    let holders = suite.wait_for_copies(Some(lost)).await;
    assert_eq!(suite.restore(drained).await, digest);

    run(&suite.cluster, &format!("delete {resource} saved")).await;
    let is_collected = async || {
        let copies: Vec<_> = holders.iter().filter_map(|node| suite.copy(*node)).collect();
        wait::holds(copies.is_empty(), format!("{copies:?}"))
    };
    suite.cluster.wait("the nodes have removed their copies", is_collected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_snapshot_survives_corruption_a_drain_and_a_lost_node() {
    if requirements::is_root() {
        survives_faults(POD).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storage_snapshot_survives_corruption_a_drain_and_a_lost_node() {
    if requirements::is_root() {
        survives_faults(CLAIM).await;
    }
}
