//! Tests container snapshots and forks on clusters: what they preserve, how they are replicated,
//! and who may use them.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

mod derived;
mod forks;
mod long;
mod restores;
mod retention;
mod wakes;

use std::{fs, path::PathBuf, process::Command, time::Duration};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    process::{Exit, Process},
    registry::{LOGIN, Registry, RegistryAuth},
    requirements,
    snapshots::{import_shell, restore_after_losses, shell, sleeper},
    wait,
};
use boss_client::{
    Client, Sandbox,
    sandbox::{Error, SnapshotOptions},
};
use boss_proto::{snapshots::image, v1};
use bossctl_bootstrap::dev::shell_image;
use serde_json::json;

/// Deletes a file of the image and creates every kind of file.
const CHANGES: &str = "busybox rm /bin/uname; busybox mkdir -p /work/deep; cd /work
    echo one > file; busybox ln file deep/same; busybox ln -s /nowhere link; busybox mkfifo pipe
    busybox chown 1234:5678 file; busybox chmod 4750 file; busybox head -c 3000000 /dev/urandom > large";
const INSPECT: &str = "test ! -e /bin/uname; cd /work; busybox stat -c '%n %F %a %u:%g %h %y' file deep deep/same link pipe
    busybox sha256sum file large";

async fn start(client: &Client, pod: v1::Pod) -> Sandbox {
    let sandbox = Sandbox::create(client, pod).await.expect("the pod is admitted");
    sandbox.wait_ready(WAIT_TIMEOUT).await.expect("the pod becomes ready");
    sandbox
}

async fn status(cluster: &Cluster, name: &str) -> v1::PodSnapshotStatus {
    let snapshot = cluster.admin().get::<v1::PodSnapshot>("default", name).await;
    snapshot.expect("the snapshot exists").status.unwrap_or_default()
}

async fn assert_fails(bossctl: &Bossctl, line: &str, message: &str) {
    let output = bossctl.run(&line.split(' ').collect::<Vec<_>>()).await;
    assert!(output.code != 0 && output.stderr.contains(message), "{line}: {output:?}");
}

pub(crate) async fn apply(bossctl: &Bossctl, manifests: &[&str]) {
    let documents: Vec<_> =
        manifests.iter().map(|manifest| format!("apiVersion: boss.dev/v1\n{manifest}\n")).collect();
    let output = bossctl.run_with_input(&["apply", "-f", "-"], &documents.join("---\n")).await;
    assert_eq!(output.code, 0, "{}", output.stderr);
}

/// Returns the copies of `/work/large` in a node's layer store.
fn stored_copies(cluster: &Cluster, node: usize) -> Vec<PathBuf> {
    let layers = fs::read_dir(cluster.node_state_dir(node).join("images/layers"))
        .expect("the directory is readable");
    layers
        .flatten()
        .map(|layer| layer.path().join("fs/work/large"))
        .filter(|path| path.exists())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_is_saved_started_elsewhere_rolled_back_and_forked() {
    if !requirements::is_root() {
        return;
    }
    let cluster = Cluster::start(Spec { nodes: 3, ..Spec::default() }).await;
    import_shell(&cluster, &["--node", "node-1"]).await;
    let bossctl = Bossctl::of(&cluster);
    let client = cluster.client(1);
    let mut pod = sleeper("source", shell_image::NAME, "node-1");
    pod.spec.get_or_insert_default().host_users = Some(false);
    let source = start(&client, pod).await;
    shell(&source, CHANGES).await.unwrap();
    let before = shell(&source, INSPECT).await.unwrap();
    assert!(before.contains("file regular file 4750 1234:5678 2"), "{before}");

    bossctl.succeed(&["snapshot", "create", "source", "saved"]).await;
    let saved = status(&cluster, "saved").await;
    assert_eq!((&*saved.phase, saved.nodes.len()), ("Ready", 2), "{saved:?}");
    let listed = bossctl.succeed(&["get", "snapshots"]).await;
    assert!(listed.contains("Ready") && listed.contains("2/2"), "{listed}");
    let other = if saved.nodes.contains(&"node-2".to_owned()) { 2 } else { 1 };
    assert_eq!((0..3).map(|node| stored_copies(&cluster, node).len()).sum::<usize>(), 2);
    shell(&source, "echo two > /work/file").await.expect("the source keeps running");
    bossctl.succeed(&["image", "prune", "--all", "--node", cluster.node_name(3 - other)]).await;

    // Neither the snapshot nor the image was ever on this node.
    let elsewhere =
        start(&client, sleeper("elsewhere", &image("saved"), cluster.node_name(other))).await;
    assert_eq!(shell(&elsewhere, INSPECT).await.unwrap(), before);
    let imported =
        start(&client, sleeper("imported", shell_image::NAME, cluster.node_name(other))).await;
    shell(&imported, "uname; test ! -e /work").await.unwrap();
    let run = ["run", "--rm", "--network", "none", "--from", "saved", "--", "cat", "/work/file"];
    assert_eq!(bossctl.succeed(&run).await, "one\n");

    assert_fails(&bossctl, "snapshot restore source typo", "typo").await;
    assert_fails(&bossctl, "snapshot create typo new", "typo").await;
    assert_fails(&bossctl, "snapshot create source saved", "exists").await;
    assert_fails(&bossctl, "snapshot create source new --replicas 6", "1 to 5").await;
    assert_fails(&bossctl, "fork source --count 0", "1 to 1000").await;
    assert_eq!(shell(&source, "cat /work/file").await.unwrap(), "two\n");
    bossctl.succeed(&["snapshot", "restore", "source", "saved"]).await;
    let source = Sandbox::get(&client, "default", "source").await.unwrap();
    assert_eq!(shell(&source, INSPECT).await.unwrap(), before);

    forks_are_separate_and_share_one_copy(&cluster, &source).await;
    other_tenants_are_denied(&cluster).await;
    quota_and_expiry_are_enforced(&cluster, &source).await;

    // A running pod keeps the files of a deleted snapshot until the pod is deleted too.
    bossctl.succeed(&["delete", "snapshot", "saved"]).await;
    source.remove(Some(0)).await.unwrap();
    let has_copies = |count: usize| {
        let all: Vec<_> = (0..3).flat_map(|node| stored_copies(&cluster, node)).collect();
        wait::holds(all.len() == count, format!("{all:?}"))
    };
    cluster.wait("only the copy in use is left", async || has_copies(1)).await;
    assert_eq!(shell(&elsewhere, INSPECT).await.unwrap(), before);
    elsewhere.remove(Some(0)).await.unwrap();
    cluster.wait("no copy is left", async || has_copies(0)).await;
}

async fn forks_are_separate_and_share_one_copy(cluster: &Cluster, source: &Sandbox) {
    shell(source, "busybox rm -r /work/deep; busybox mkdir /work/deep; echo forked > /work/file")
        .await
        .unwrap();
    let names = Bossctl::of(cluster).succeed(&["fork", "source", "--count", "3"]).await;
    let mut forks = Vec::new();
    for name in names.lines() {
        let fork = Sandbox::get(&cluster.client(1), "default", name).await.unwrap();
        let output =
            shell(&fork, "hostname; cat /work/file; ls /work/deep; echo own > /work/file").await;
        assert_eq!(output.unwrap(), format!("{name}\nforked\n"));
        forks.push(fork);
    }
    assert_eq!((forks.len(), stored_copies(cluster, 0).len()), (3, 1));
    assert_eq!(shell(source, "cat /work/file").await.unwrap(), "forked\n");
    let has_snapshots = async |count: usize| {
        let (all, _) = cluster.admin().list::<v1::PodSnapshot>("default").await.unwrap();
        wait::holds(all.len() == count, format!("{all:?}"))
    };
    for fork in forks {
        has_snapshots(2).await.expect("the temporary snapshot stays for the forks");
        fork.remove(Some(0)).await.unwrap();
    }
    cluster.wait("the temporary snapshot is deleted", async || has_snapshots(1).await).await;
}

async fn other_tenants_are_denied(cluster: &Cluster) {
    let binding = |namespace: &str, role: &str| {
        format!(
            "kind: RoleBinding\nmetadata: {{name: eve, namespace: {namespace}}}\n\
             roleRef: {{kind: ClusterRole, name: {role}}}\nsubjects: [{{kind: User, name: eve}}]"
        )
    };
    let role = "kind: ClusterRole\nmetadata: {name: no-exec}\nrules: [{verbs: [get, create], resources: [pods]}, \
                {verbs: [create, update], resources: [podsnapshots, podsnapshots/status]}]";
    let own_namespace_binding = binding("other", "edit");
    let default_namespace_binding = binding("default", "no-exec");
    apply(
        &Bossctl::of(cluster),
        &[
            "kind: Namespace\nmetadata: {name: other}",
            role,
            &own_namespace_binding,
            &default_namespace_binding,
        ],
    )
    .await;
    let eve = cluster.user_client("eve", 1);
    let snapshot_result =
        Sandbox::named(&eve, "default", "source").snapshot("hers", Default::default()).await;
    assert!(
        matches!(&snapshot_result, Err(Error::PermissionDenied(error)) if error.to_string().contains("exec")),
        "{snapshot_result:?}"
    );
    let create_error =
        Sandbox::create(&eve, sleeper("hers", &image("saved"), "node-1")).await.err();
    assert!(matches!(create_error, Some(Error::PermissionDenied(_))), "{create_error:?}");
    let saved = cluster.admin().get::<v1::PodSnapshot>("default", "saved").await.unwrap();
    let rewritten = cluster
        .user("eve")
        .update_status(saved)
        .await
        .expect_err("only servers may write the status");
    assert!(rewritten.message().contains("by the servers only"), "{rewritten}");
    let namespace = "default".to_owned();
    let name = "saved".to_owned();
    let target_image = "localhost/x:1".to_owned();
    let pushed = eve
        .push_snapshot(v1::PushSnapshotRequest {
            namespace,
            name,
            image: target_image,
            ..Default::default()
        })
        .await;
    assert!(matches!(pushed, Err(boss_client::Error::Forbidden(_))), "{pushed:?}");

    // From another namespace, neither the snapshot's name nor its digest resolves, even on a node
    // that stores it.
    let digest = status(cluster, "saved").await.content.unwrap().digest;
    for (name, image) in [("name", image("saved")), ("digest", format!("localhost/shell@{digest}"))]
    {
        let mut pod = sleeper(name, &image, "node-1");
        "other".clone_into(&mut pod.metadata.get_or_insert_default().namespace);
        let sandbox = Sandbox::create(&eve, pod).await.unwrap();
        let error = sandbox.wait_ready(WAIT_TIMEOUT).await.unwrap_err();
        let expected = if name == "name" {
            "snapshot \"saved\" not found in namespace other"
        } else {
            "not on this node"
        };
        assert!(error.to_string().contains(expected), "{error}");
    }
}

async fn quota_and_expiry_are_enforced(cluster: &Cluster, source: &Sandbox) {
    let bossctl = Bossctl::of(cluster);
    let write = "busybox head -c 3000000 /dev/urandom > /new";
    shell(source, write).await.unwrap();
    bossctl
        .succeed(&["snapshot", "create", "source", "brief", "--expires", "1h", "--replicas", "1"])
        .await;
    assert_eq!(status(cluster, "brief").await.nodes, ["node-1"]);
    // Each snapshot adds three megabytes to the three that they all share.
    shell(source, write).await.unwrap();
    let quota = "kind: ResourceQuota\nmetadata: {name: q}\nspec: {hard: {snapshots.storage: 8Mi}}";
    apply(&bossctl, &[quota]).await;
    assert_fails(&bossctl, "snapshot create source more", "quota snapshots.storage").await;
    bossctl.succeed(&["patch", "snapshot", "brief", "-p", r#"{"spec": {"ttlSeconds": 1}}"#]).await;
    cluster.wait_until_deleted::<v1::PodSnapshot>("default", "brief").await;
    source.snapshot("more", SnapshotOptions::default()).await.expect("the quota has room again");
    bossctl.succeed(&["delete", "snapshot", "more"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_pushed_as_an_image_and_a_private_base_keeps_its_pull_check() {
    if !requirements::is_root() {
        return;
    }
    let registry =
        Registry::start(RegistryAuth::Password).await.expect("`make deps` installs a registry");
    let archive = registry.dir().join("shell.tar");
    fs::write(&archive, shell_image::build().unwrap()).unwrap();
    let base = registry
        .push(&format!("docker-archive:{}", archive.display()), "team/shell:1")
        .await
        .unwrap();
    let cluster = Cluster::prepare(Spec::default());
    registry.configure_nodes(&cluster).unwrap();
    let cluster = cluster.bring_up().await;
    let authenticated = Bossctl::of(&cluster);
    let anonymous = Bossctl::of(&cluster);
    let login = json!({"auths": {registry.name(): {"username": LOGIN.0, "password": LOGIN.1}}});
    fs::create_dir(authenticated.home().join(".docker")).unwrap();
    fs::write(authenticated.home().join(".docker/config.json"), login.to_string()).unwrap();
    let run = ["run", "--network", "none", "--stop-timeout", "0"];
    authenticated
        .succeed(
            &[&run[..], &["-d", "--name", "source", "-e", "A=b", &base, "sleep", "600"]].concat(),
        )
        .await;
    let source = Sandbox::get(&cluster.client(1), "default", "source").await.unwrap();
    shell(&source, CHANGES).await.unwrap();
    let before = shell(&source, INSPECT).await.unwrap();
    let created = authenticated.run(&["snapshot", "create", "source", "saved"]).await;
    assert!(created.code == 0 && created.stderr.contains("lost with its node"), "{created:?}");

    let target_image = format!("{}/team/saved:1", registry.name());
    assert_fails(&anonymous, "run --rm --network none --from saved -- true", "needs credentials")
        .await;
    assert_fails(&anonymous, &format!("snapshot push saved {target_image}"), "needs credentials")
        .await;
    assert_fails(&authenticated, "snapshot push saved snapshot.boss.dev/other", "not a registry")
        .await;
    let script = format!("test $A = b; {INSPECT}");
    let inspect = ["sh", "-ec", &script];
    assert_eq!(
        authenticated
            .succeed(&[&run[..], &["--rm", "--from", "saved", "--"], &inspect].concat())
            .await,
        before
    );
    let pushed = authenticated.succeed(&["snapshot", "push", "saved", &target_image]).await;
    assert!(pushed.starts_with(&format!("{target_image}@sha256:")), "{pushed}");

    // skopeo verifies each blob, and umoci each layer's digest.
    let layout = registry.dir().join("layout");
    let bundle = registry.dir().join("bundle");
    let layout = format!("{}:1", layout.display());
    let credentials = format!("--src-creds={}:{}", LOGIN.0, LOGIN.1);
    let mut copy = Command::new("skopeo");
    copy.args(["copy", "--quiet", "--src-tls-verify=false", &credentials]);
    copy.args([format!("docker://{target_image}"), format!("oci:{layout}")]);
    let mut unpack = Command::new("umoci");
    unpack.args(["unpack", "--image", &layout]).arg(&bundle);
    for mut command in [copy, unpack] {
        let process = Process::spawn(&mut command).expect("`make deps` installs skopeo and umoci");
        assert_eq!(process.wait(WAIT_TIMEOUT).await.unwrap(), Exit::Code(0), "{command:?}");
    }
    assert_eq!(fs::read(bundle.join("rootfs/work/deep/same")).unwrap(), b"one\n");
    assert!(bundle.join("rootfs/bin/sh").exists() && !bundle.join("rootfs/bin/uname").exists());
    assert_eq!(
        authenticated.succeed(&[&run[..], &["--rm", &target_image], &inspect].concat()).await,
        before
    );

    // Restore immediately after the damage, before the snapshot's status reports it.
    shell(&source, "echo unique > /only-in-damaged").await.unwrap();
    authenticated.succeed(&["snapshot", "create", "source", "damaged"]).await;
    let layers = fs::read_dir(cluster.node_state_dir(0).join("images/layers")).unwrap().flatten();
    let mut layers = layers.map(|entry| entry.path());
    fs::remove_dir_all(layers.find(|layer| layer.join("fs/only-in-damaged").exists()).unwrap())
        .unwrap();
    assert_fails(&authenticated, "snapshot restore source damaged", "take a new").await;
    shell(&source, "busybox rm /only-in-damaged").await.expect("the source is unharmed");

    // The pull Secret outlives the pod that `run` created it for.
    let fork = source.fork(1).await.unwrap().remove(0);
    let secret = fork.origin().unwrap().spec.as_ref().unwrap().image_pull_secrets[0].name.clone();
    source.remove(Some(0)).await.unwrap();
    let has_one_owner = async || {
        let secret =
            cluster.admin().get::<v1::Secret>("default", &secret).await.expect("the object exists");
        let owners = secret.metadata.unwrap_or_default().owner_references;
        wait::holds(owners.iter().all(|owner| owner.kind == "PodSnapshot"), format!("{owners:?}"))
    };
    cluster.wait("the garbage collector has removed the source as an owner", has_one_owner).await;
    assert_eq!(shell(&fork, INSPECT).await.unwrap(), before);
    fork.remove(Some(0)).await.unwrap();
    cluster.wait_until_deleted::<v1::Secret>("default", &secret).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_snapshots_survive_leader_and_node_loss_and_are_replicated_again() {
    if !requirements::is_root() {
        return;
    }
    let mut cluster = Cluster::start(Spec { servers: 3, nodes: 3, ..Spec::default() }).await;
    let checks = restore_after_losses(&mut cluster).await;
    let is_copied = async || {
        let mut nodes = status(&cluster, "source-0-0").await.nodes;
        nodes.sort();
        wait::holds(nodes == ["node-2", "node-3"], format!("{nodes:?}"))
    };
    let copied = wait::until("the snapshot has two copies again", WAIT_TIMEOUT, is_copied).await;
    // Restart the agent, so that it thaws any container that it left frozen.
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    assert!(checks[0].verdict.is_valid(), "{:?}", checks[0].verdict);
    wait::or_fail(copied);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_waits_for_the_agent_that_has_the_only_copy_of_its_snapshot_or_image() {
    if !requirements::is_root() {
        return;
    }
    let mut cluster = Cluster::start(Spec { nodes: 2, ..Spec::default() }).await;
    import_shell(&cluster, &["--node", "node-1"]).await;
    let client = cluster.client(1);
    let source = start(&client, sleeper("source", shell_image::NAME, "node-1")).await;
    shell(&source, "echo one > /file").await.unwrap();
    let create = ["snapshot", "create", "source", "saved", "--replicas", "1"];
    Bossctl::of(&cluster).succeed(&create).await;

    cluster.kill_node(0);
    let copy = Sandbox::create(&client, sleeper("copy", &image("saved"), "node-2")).await.unwrap();
    let fresh = sleeper("fresh", shell_image::NAME, "node-2");
    let fresh = Sandbox::create(&client, fresh).await.unwrap();
    for sandbox in [&copy, &fresh] {
        let outage = tokio::time::timeout(Duration::from_secs(1), sandbox.wait_ready(WAIT_TIMEOUT));
        let outage = outage.await;
        assert!(outage.is_err(), "the start did not wait: {:?}", outage.map(Result::err));
    }
    cluster.start_node(0);
    fresh.wait_ready(WAIT_TIMEOUT).await.unwrap();
    copy.wait_ready(WAIT_TIMEOUT).await.unwrap();
    assert_eq!(shell(&copy, "cat /file").await.unwrap(), "one\n");
}
