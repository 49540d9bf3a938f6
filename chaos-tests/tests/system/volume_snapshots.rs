//! Tests StorageSnapshots of claims: what they preserve, where they are stored, and how claims get
//! their files from them.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

mod faults;
mod long;

use std::{fs, path::PathBuf};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    requirements,
    snapshots::shell,
    volume_snapshots::{FINGERPRINT, claim, mount},
    wait,
};
use boss_client::{Client, Sandbox};
use boss_proto::{
    quantity::Bytes,
    v1::{self, PersistentVolumeClaim, StorageSnapshot},
};

use crate::{containers, snapshots::apply};

/// Creates every kind of file that a container can.
const FILES: &str = "cd /data; busybox mkdir deep; echo confidential > file; busybox ln file deep/same
    busybox ln -s /etc link; busybox mkfifo pipe; busybox chown 1234:5678 file; busybox chmod 4750 file
    busybox head -c 3000000 /dev/urandom > large";

struct Fixture {
    cluster: Cluster,
    bossctl: Bossctl,
    client: Client,
}

impl Fixture {
    async fn start(nodes: usize) -> Self {
        Self::of(containers::cluster(Spec { servers: 1, nodes, ..Spec::default() }).await)
    }

    fn of(cluster: Cluster) -> Self {
        Self { bossctl: Bossctl::of(&cluster), client: cluster.client(1), cluster }
    }

    async fn run(&self, line: &str) -> String {
        self.bossctl.succeed(&line.split(' ').collect::<Vec<_>>()).await
    }

    async fn assert_fails(&self, line: &str, message: &str) {
        let output = self.bossctl.run(&line.split(' ').collect::<Vec<_>>()).await;
        assert!(output.code != 0 && output.stderr.contains(message), "{line}: {output:?}");
    }

    async fn wait_for_output(&self, line: &str, text: &str) {
        let is_printed = async || {
            let output = self.run(line).await;
            wait::holds(output.contains(text), output)
        };
        self.cluster.wait(text, is_printed).await;
    }

    /// Creates the claim `data` on the first node, and returns its pod and the files' fingerprint.
    async fn create_source(&self) -> (Sandbox, String) {
        self.client
            .api::<PersistentVolumeClaim>("default")
            .create(claim("data", None))
            .await
            .unwrap();
        let pod = self.mount("data", 0).await;
        let files = shell(&pod, &format!("{FILES}; {FINGERPRINT}")).await.unwrap();
        (pod, files)
    }

    async fn mount(&self, claim: &str, node: usize) -> Sandbox {
        let pod = mount(&self.client, claim, self.cluster.node_name(node)).await;
        pod.wait_ready(WAIT_TIMEOUT).await.unwrap();
        pod
    }

    /// The fingerprint of a claim's files, as a new pod on the node sees them.
    async fn files(&self, claim: &str, node: usize) -> String {
        shell(&self.mount(claim, node).await, FINGERPRINT).await.unwrap()
    }

    async fn status(&self, snapshot: &str) -> v1::StorageSnapshotStatus {
        let snapshots = self.client.api::<StorageSnapshot>("default");
        snapshots.get(snapshot).await.unwrap().status.unwrap_or_default()
    }

    /// The blobs on a node, largest first.
    fn blobs(&self, node: usize) -> Vec<PathBuf> {
        let entries =
            fs::read_dir(self.cluster.node_state_dir(node).join("storage-snapshots/blobs"));
        let mut blobs: Vec<_> =
            entries.into_iter().flatten().map(|entry| entry.unwrap().path()).collect();
        blobs.sort_by_cached_key(|path| {
            std::cmp::Reverse(path.metadata().map_or(0, |stat| stat.len()))
        });
        blobs
    }
}

fn bytes(quantity: &str) -> u64 {
    quantity.parse::<Bytes>().unwrap().0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_is_saved_incrementally_restored_cloned_and_moved() {
    if !requirements::is_root() {
        return;
    }
    let test = Fixture::start(2).await;
    let (pod, first_files) = test.create_source().await;
    test.run("volume snapshot data first").await;
    let second_files =
        shell(&pod, &format!("echo more >> /data/large; {FINGERPRINT}")).await.unwrap();
    test.run("volume snapshot data second").await;
    let [first, second] = [test.status("first").await, test.status("second").await];
    assert!(bytes(&first.uploaded) > 3_000_000 && bytes(&second.uploaded) < 300_000, "{second:?}");
    assert_eq!(second.nodes.len(), 2);
    for blob in test.blobs(1) {
        assert!(!fs::read(blob).unwrap().windows(12).any(|window| window == b"confidential"));
    }
    test.assert_fails("volume restore --snapshot first", "claim data exists").await;
    test.run("volume restore --snapshot first --claim old").await;
    assert_eq!(test.files("old", 1).await, first_files);
    test.run("delete storagesnapshot first").await;
    test.run("volume restore --snapshot second --claim new").await;
    assert_eq!(test.files("new", 1).await, second_files);

    // The file `a` is read long before `z`, and is never more than one write ahead of it.
    let writer = "cd /data; busybox mkdir m; cd m; busybox seq 2000 | busybox xargs busybox touch; cd ..
        echo > a; echo > z; (while test ! -e stop; do echo >> a; echo >> z; done; echo > stopped) >/dev/null 2>&1 &";
    shell(&pod, writer).await.unwrap();
    test.run("volume clone data copy").await;
    shell(&pod, "echo > /data/stop; until test -e /data/stopped; do :; done").await.unwrap();
    let sizes =
        shell(&test.mount("copy", 1).await, "busybox stat -c %s /data/a /data/z").await.unwrap();
    let sizes: Vec<_> = sizes.lines().map(bytes).collect();
    assert!(sizes[1] > 1 && (sizes[1]..=sizes[1] + 1).contains(&sizes[0]), "{sizes:?}");

    test.assert_fails("volume move data --to nowhere", "not a Ready, schedulable node").await;
    test.assert_fails("volume move data", "suits the claim's pods").await;
    let moving = test.bossctl.start(&["volume", "move", "data", "--to", "node-2"], None);
    test.wait_for_output(
        "get storagesnapshots -o=jsonpath={.items[*].status.nodes}",
        r#"["node-2"]"#,
    )
    .await;
    let checksum = format!("({FINGERPRINT}) | busybox md5sum");
    let moved_files =
        shell(&pod, &format!("busybox rm /data/m/7 /data/pipe; {checksum}")).await.unwrap();
    test.run("delete pod data").await;
    assert_eq!(moving.wait().await.stdout, "persistentvolumeclaims/data moved to node-2\n");
    test.wait_for_output("volume ls", "Trashed").await;
    test.run("volume move data --to node-1").await;
    assert_eq!(shell(&test.mount("data", 0).await, &checksum).await.unwrap(), moved_files);

    test.run("delete storagesnapshot second").await;
    let is_empty = async || {
        let left = [test.blobs(0), test.blobs(1)].concat();
        wait::holds(left.is_empty(), format!("{left:?}"))
    };
    test.cluster.wait("all blobs are removed", is_empty).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_comes_back_from_its_scheduled_snapshot_after_its_node_is_deleted() {
    if !requirements::is_root() {
        return;
    }
    let mut test = Fixture::start(2).await;
    let class = |schedule: &str| {
        format!(
            "kind: StorageClass\nmetadata: {{name: safe, annotations: {{storageclass.kubernetes.io/is-default-class: 'true'}}}}\n\
             snapshots: {{schedule: '{schedule}', retain: 1, restoreOnNodeLoss: true}}"
        )
    };
    let (pod, files) = test.create_source().await;
    apply(&test.bossctl, &[&class("@every 1s")]).await;
    let snapshots = test.client.api::<StorageSnapshot>("default");
    let ready = async || {
        let items = snapshots.list().await.unwrap().items.into_iter();
        let ready =
            items.filter(|item| item.status.as_ref().is_some_and(|status| status.phase == "Ready"));
        ready.map(|item| item.metadata.unwrap().name).collect::<Vec<_>>()
    };
    let oldest =
        test.cluster.wait("a snapshot is Ready", async || ready().await.pop().ok_or("none")).await;
    let is_pruned = async || wait::holds(!ready().await.contains(&oldest), "it is kept");
    test.cluster.wait("a newer snapshot replaces it", is_pruned).await;
    apply(&test.bossctl, &[&class("0 0 30 2 *")]).await;
    let is_idle =
        async || wait::holds(snapshots.list().await.unwrap().items.len() == 1, "one is pending");
    test.cluster.wait("the schedule has stopped", is_idle).await;
    shell(&pod, "echo late > /data/late").await.unwrap();

    test.cluster.kill_node(0);
    test.run("delete node node-1").await;
    test.wait_for_output("events", "the next pod gets the files of StorageSnapshot data-").await;
    test.run("delete pod data").await;
    assert_eq!(test.files("data", 1).await, files);
    let claim = test.client.api::<PersistentVolumeClaim>("default").get("data").await.unwrap();
    let origin = claim.status.unwrap().restored_from.unwrap();
    assert_eq!(
        (&*origin.reason, origin.captured_at.is_some(), origin.pending),
        ("NodeLost", true, false)
    );

    test.cluster.start_node(0);
    test.cluster.wait_for_node(0).await;
    test.wait_for_output("volume ls", "Orphaned").await;
    test.run("volume restore data --claim newer").await;
    assert!(test.files("newer", 0).await.contains("./late"));
}
