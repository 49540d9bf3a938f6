//! Tests the files of deleted claims: when they are released, how they are restored, who may access
//! them, and that a pod never starts on an empty directory in their place.

use std::{fs, path::PathBuf};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    wait,
};
use boss_client::Error;
use boss_proto::v1::{self, Namespace, PersistentVolumeClaim};

use crate::containers;

const TEAM: &str = "
apiVersion: boss.dev/v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: boss.dev/v1
kind: RoleBinding
metadata: {name: team, namespace: shop}
roleRef: {kind: ClusterRole, name: edit}
subjects: [{kind: User, name: alice}]
";

const RETAIN: &str = "
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: keep, annotations: {storageclass.kubernetes.io/is-default-class: 'true'}}
provisioner: example.com/disk
reclaimPolicy: Retain
";

const POD: &str = "
apiVersion: boss.dev/v1
kind: Pod
metadata: {name: db}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
    - {name: main, image: localhost/shell, imagePullPolicy: Never, command: [sleep, '600'], volumeMounts: [{name: data, mountPath: /data}]}
";

/// A one-node cluster, with the administrator working in the namespace `shop`.
struct Fixture {
    cluster: Cluster,
    bossctl: Bossctl,
}

impl Fixture {
    async fn start() -> Self {
        let cluster = containers::cluster(Spec { servers: 1, nodes: 1, ..Spec::default() }).await;
        let shop = Self { bossctl: Bossctl::of(&cluster), cluster };
        shop.apply(TEAM).await;
        shop
    }

    async fn succeed(&self, args: &[&str]) -> String {
        self.bossctl.succeed(&[&["-n", "shop"], args].concat()).await
    }

    async fn apply(&self, manifest: &str) {
        let output =
            self.bossctl.run_with_input(&["-n", "shop", "apply", "-f", "-"], manifest).await;
        assert_eq!(output.code, 0, "{output:?}");
    }

    async fn exec(&self, script: &str) -> String {
        self.succeed(&["wait", "pod/db", "--for=condition=Ready"]).await;
        self.succeed(&["exec", "db", "--", "sh", "-c", script]).await
    }

    /// Creates the claim, has a pod write to it, and deletes the pod. Returns the claim's UID and
    /// directory.
    async fn create_claim_with_data(&self, metadata: &str) -> (String, PathBuf) {
        let claim = "apiVersion: v1\nkind: PersistentVolumeClaim\nspec: {resources: {requests: {storage: 1Mi}}}";
        self.apply(&format!("{claim}\nmetadata: {{name: data, {metadata}}}\n---{POD}")).await;
        self.exec("echo orders > /data/rows").await;
        self.succeed(&["delete", "pod", "db"]).await;
        let uid = self.succeed(&["get", "pvc", "data", "-o", "jsonpath={.metadata.uid}"]).await;
        let uid = uid.trim().to_owned();
        let directory = self.cluster.node_state_dir(0).join("claims").join(&uid);
        (uid, directory)
    }

    async fn wait_for_output(&self, args: &[&str], text: &str) {
        let is_printed = async || {
            let found = self.succeed(args).await;
            wait::holds(found.contains(text), found)
        };
        self.cluster.wait(text, is_printed).await;
    }

    /// Returns the rows of `bossctl volume ls`, without the header.
    async fn volumes(&self) -> Vec<String> {
        self.succeed(&["volume", "ls", "-A"]).await.lines().skip(1).map(str::to_owned).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_outlast_a_finalizer_then_move_to_the_trash_and_are_restored() {
    let shop = Fixture::start().await;
    let (id, directory) = shop.create_claim_with_data("finalizers: [example.com/backup]").await;
    shop.succeed(&["delete", "pvc", "data", "--no-wait"]).await;
    // The agent processes claims in order, so once the claim `later` is gone, the agent has also
    // seen the deletion of `data`.
    let rename_to_later = |text: &str| {
        text.replace("name: db", "name: later").replace("claimName: data", "claimName: later")
    };
    let erased =
        "apiVersion: v1\nkind: PersistentVolumeClaim\nspec: {resources: {requests: {storage: 1Mi}}}
metadata: {name: later, annotations: {boss.dev/erase-on-delete: 'true'}}";
    shop.apply(&format!("{erased}\n---{}", rename_to_later(POD))).await;
    shop.succeed(&["wait", "pod/later", "--for=condition=Ready"]).await;
    shop.succeed(&["delete", "pod", "later"]).await;
    shop.succeed(&["delete", "pvc", "later"]).await;
    assert!(directory.join("rows").exists(), "the finalizer retains the files");
    assert!(shop.succeed(&["get", "pvc"]).await.contains("Terminating"));
    assert_eq!(shop.volumes().await, [""; 0], "an erased volume is not in the trash");

    shop.succeed(&[
        "patch",
        "pvc",
        "data",
        "--type=merge",
        "-p",
        r#"{"metadata":{"finalizers":null}}"#,
    ])
    .await;
    shop.cluster.wait_until_deleted::<PersistentVolumeClaim>("shop", "data").await;
    let listed = shop.volumes().await.concat();
    assert_eq!(
        listed.split_whitespace().take(4).collect::<Vec<_>>(),
        [&*id, "shop", "data", "Trashed"]
    );
    // A pod that already waits for the claim gets the files, not an empty directory.
    shop.apply(POD).await;
    shop.succeed(&["volume", "restore", "data"]).await;
    assert_eq!(shop.exec("cat /data/rows").await, "orders\n");
    assert_eq!(shop.volumes().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_waits_while_the_directory_of_its_claim_is_missing() {
    let mut shop = Fixture::start().await;
    let (id, directory) = shop.create_claim_with_data("").await;
    shop.cluster.kill_node(0);
    let saved = shop.cluster.dir().join("saved");
    fs::rename(directory.parent().unwrap(), &saved).unwrap();
    shop.cluster.start_node(0);
    shop.cluster.wait_for_node(0).await;
    shop.apply(POD).await;
    shop.wait_for_output(&["describe", "pod", "db"], "PersistentVolumeClaim data is missing").await;

    // The operator puts back a directory that the node knows nothing about.
    fs::create_dir_all(directory.parent().unwrap()).unwrap();
    fs::rename(saved.join(id), directory.with_file_name("from-backup")).unwrap();
    assert!(shop.volumes().await.concat().contains("Orphaned"));
    shop.succeed(&["volume", "restore", "from-backup", "--claim", "data"]).await;
    assert_eq!(shop.exec("cat /data/rows").await, "orders\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_can_be_restored_on_a_node_that_has_a_new_state_directory() {
    let mut shop = Fixture::start().await;
    let (_, directory) = shop.create_claim_with_data("").await;
    shop.cluster.kill_node(0);
    let saved = shop.cluster.dir().join("saved");
    fs::rename(&directory, &saved).unwrap();
    fs::remove_dir_all(shop.cluster.node_state_dir(0)).unwrap();
    bossctl_bootstrap::dev::shell_image::preload(shop.cluster.layout()).unwrap();
    shop.cluster.start_node(0);
    // With restartPolicy Never the pod would fail, because the new agent cannot know whether the
    // previous agent started it.
    shop.apply(&POD.replacen("spec:", "spec:\n  restartPolicy: Always", 1)).await;
    shop.wait_for_output(&["describe", "pod", "db"], "are in another state directory").await;

    fs::create_dir_all(directory.parent().unwrap()).unwrap();
    fs::rename(saved, directory.with_file_name("from-backup")).unwrap();
    shop.cluster.wait_for_node(0).await;
    shop.succeed(&["volume", "restore", "from-backup", "--claim", "data"]).await;
    assert_eq!(shop.exec("cat /data/rows").await, "orders\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn retained_files_outlive_their_namespace_and_are_hidden_from_the_next_one_of_its_name() {
    let shop = Fixture::start().await;
    let (id, directory) = shop.create_claim_with_data("").await;
    shop.apply(RETAIN).await;
    shop.succeed(&["delete", "pvc", "data"]).await;
    assert!(directory.join("rows").exists());
    let alice = shop.cluster.user_client("alice", 1);
    let bob = shop.cluster.user_client("bob", 1);
    let volume = alice.released_volumes("shop").await.unwrap().volumes.remove(0);
    assert_eq!((&*volume.state, volume.expires_at), ("Retained", None));
    assert!(matches!(alice.released_volumes("").await, Err(Error::Forbidden(_))));
    assert!(matches!(bob.released_volumes("shop").await, Err(Error::Forbidden(_))));

    shop.bossctl.succeed(&["delete", "namespace", "shop"]).await;
    shop.cluster.wait_until_deleted::<Namespace>("", "shop").await;
    shop.apply(TEAM).await;
    assert_eq!(alice.released_volumes("shop").await.unwrap().volumes, []);
    let node_name = volume.node_name;
    let purge = v1::PurgeVolumeRequest { node_name: node_name.clone(), id: id.clone() };
    assert!(matches!(alice.purge_volume(purge).await, Err(Error::Forbidden(_))));
    let namespace = "shop".to_owned();
    let claim_name = "data".to_owned();
    let restore = v1::RestoreVolumeRequest { node_name, id: id.clone(), namespace, claim_name };
    let refused = alice.restore_volume(restore).await.unwrap_err();
    assert!(refused.to_string().contains("has no released volume"), "{refused}");

    shop.bossctl.succeed(&["delete", "storageclass", "keep"]).await;
    shop.succeed(&["volume", "restore", &id]).await;
    let claim = shop.succeed(&["get", "pvc", "data", "-o", "wide"]).await;
    assert!(claim.contains("Retain"), "the claim stays retained without its class: {claim}");
    shop.apply(POD).await;
    assert_eq!(shop.exec("cat /data/rows").await, "orders\n");
    shop.succeed(&["delete", "pod", "db"]).await;
    shop.succeed(&["delete", "pvc", "data"]).await;
    shop.succeed(&["volume", "purge", "data"]).await;
    assert_eq!(fs::read_dir(directory.parent().unwrap()).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trash_is_emptied_after_the_configured_time() {
    let mut shop = Fixture::start().await;
    let (id, directory) = shop.create_claim_with_data("").await;
    shop.succeed(&["delete", "pvc", "data"]).await;
    let trashed = directory.with_file_name("trash.d").join(id);
    assert!(trashed.join("rows").exists());
    shop.cluster.kill_node(0);
    let file = shop.cluster.node_state_dir(0).with_file_name("node.toml");
    let config = fs::read_to_string(&file).unwrap();
    fs::write(file, config + "\n[volumes]\ntrash_retention = '1s'\n").unwrap();
    shop.cluster.start_node(0);
    shop.cluster
        .wait("the trashed volume is removed", async || {
            wait::holds(!trashed.exists(), "the directory still exists")
        })
        .await;
}
