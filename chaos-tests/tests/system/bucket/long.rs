//! Tests the recovery of a whole cluster from its bucket and its keys, and garbage collection.

use boss_chaos_tests::{
    criu,
    moves::{configure_criu, wait_for_hibernation},
    volume_snapshots::{FINGERPRINT, claim, mount},
};

use super::*;
use crate::restore::replace_servers;

const OBJECTS: &str = "
apiVersion: boss.dev/v1
kind: StorageClass
metadata: {name: durable}
snapshots: {schedule: '@every 24h', location: Bucket, restoreOnNodeLoss: true}
---
apiVersion: boss.dev/v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: durable, resources: {requests: {storage: 10Mi}}}
";
const SNAPSHOT: &str = "
apiVersion: boss.dev/v1
kind: StorageSnapshot
metadata: {name: saved}
spec: {claimName: data, location: Bucket}
";

fn unpinned(name: &str, image: &str) -> v1::Pod {
    let mut pod = sleeper(name, image, "");
    pod.spec.get_or_insert_default().node_selector.clear();
    pod
}

fn with_claim(name: &str) -> v1::Pod {
    let mut pod = unpinned(name, shell_image::NAME);
    let spec = pod.spec.get_or_insert_default();
    let claim = v1::PersistentVolumeClaimVolume { claim_name: "data".into(), read_only: false };
    let name = "data".to_owned();
    let mount =
        v1::VolumeMount { name: name.clone(), mount_path: "/data".into(), ..Default::default() };
    spec.volumes.push(v1::Volume {
        name,
        persistent_volume_claim: Some(claim),
        ..Default::default()
    });
    spec.containers[0].volume_mounts.push(mount);
    pod
}

async fn apply(bossctl: &Bossctl, manifest: &str) {
    let output = bossctl.run_with_input(&["apply", "-f", "-"], manifest).await;
    assert_eq!(output.code, 0, "{output:?}");
}

/// Destroys the server and the node, and follows the manual's procedure with new ones. Returns the
/// new server's id.
async fn recover(cluster: &mut Cluster, bucket: &Bucket, keys: &str, node_config: &str) -> u64 {
    let bossctl = Bossctl::of(cluster);
    cluster.kill_node(0);
    cluster.kill_all_servers();
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    let id = cluster.prepare_server();
    bucket.configure(cluster, keys);
    let file = cluster.dir().join("latest.snapshot").display().to_string();
    let config = server_config(cluster, id);
    bossctl.succeed(&["cluster", "snapshot", "fetch", &file, "--server-config", &config]).await;
    let server = cluster.addresses(id).clone();
    let data = cluster.data_dir(id).display().to_string();
    let restore = ["cluster", "snapshot", "restore", &file, "--data-dir", &data, "--id", "2"];
    let identity = ["--name", &server.name, "--peer", &server.peer, "--api", &server.api];
    bossctl.succeed(&[&restore[..], &identity].concat()).await;
    cluster.start_server(id);
    cluster.wait_for_server(id).await;
    replace_servers(&cluster.layout().context_path(), &[&cluster.addresses(1).api], &[&server.api]);
    bossctl.succeed(&["delete", "node", "node-1"]).await;
    let token = cluster.node_token(&["--name", "fresh"]).await;
    let directory = cluster.joined_node_dir("fresh");
    assert_eq!(cluster.join_node("fresh", &token, &directory).await.code, 0);
    let config = directory.join("node.toml");
    fs::write(&config, fs::read_to_string(&config).unwrap() + node_config).unwrap();
    let index = cluster.start_joined_node("fresh", &directory);
    cluster.wait_for_node(index).await;
    id
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bucket_and_the_keys_bring_back_volumes_and_hibernated_sandboxes() {
    if !requirements::is_root() {
        return;
    }
    let Some(bucket) = Bucket::start().await else { return };
    let Some(criu) = criu::program() else { return };
    let cluster = Cluster::prepare(Spec::default());
    bucket.configure(&cluster, "");
    configure_criu(&cluster, &criu);
    let mut cluster = cluster.bring_up().await;
    wait_for_hibernation(&cluster, 1).await;
    let bossctl = Bossctl::of(&cluster);
    import_shell(&cluster, &[]).await;
    apply(&bossctl, OBJECTS).await;
    let writer = start_pod(&cluster, 1, with_claim("writer")).await;
    let inspect = "busybox sha256sum /data/file";
    shell(&writer, "busybox head -c 3000000 /dev/urandom > /data/file").await.unwrap();
    let expected = shell(&writer, inspect).await.unwrap();
    apply(&bossctl, SNAPSHOT).await;
    bossctl
        .succeed(&["wait", "storagesnapshot/saved", "--for=jsonpath={.status.phase}=Ready"])
        .await;
    writer.remove(Some(0)).await.unwrap();

    // The word is only in the memory of the shell, which prints it on request.
    let script = "read word < /proc/sys/kernel/random/uuid; \
        while :; do [ -e /word ] || echo $word > /word; sleep 1; done";
    let mut pod = unpinned("sleeper", shell_image::NAME);
    let spec = pod.spec.get_or_insert_default();
    spec.containers[0].command = ["sh", "-c", script].map(str::to_owned).into();
    spec.hibernation =
        Some(v1::HibernationPolicy { location: "Bucket".into(), ..Default::default() });
    let sandbox = start_pod(&cluster, 1, pod).await;
    let ask = "busybox rm -f /word; until [ -s /word ]; do sleep 1; done; cat /word";
    let word = shell(&sandbox, ask).await.unwrap();
    bossctl.succeed(&["suspend", "--hibernate", "sleeper"]).await;
    let is_unbound = |pod: &v1::Pod| {
        wait::holds(pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_empty()), "it is bound")
    };
    cluster.wait_for_pod("sleeper", "is in the bucket", is_unbound).await;
    bossctl.succeed(&BACK_UP).await;

    // The backup still needs the snapshot that waking the sandbox deletes.
    assert_eq!(bossctl.succeed(&["exec", "sleeper", "--", "sh", "-c", ask]).await, word);
    bossctl.succeed(&["delete", "pod", "sleeper"]).await;
    bossctl.succeed(&["delete", "storagesnapshot", "saved"]).await;
    cluster.stop_server(1).await;
    cluster.start_server(1);
    cluster.wait_for_server(1).await;

    let node_config = format!("\n[providers.container]\ncriu = \"{}\"\n", criu.display());
    let id = recover(&mut cluster, &bucket, "", &node_config).await;
    import_shell(&cluster, &[]).await;
    let reader = start_pod(&cluster, id, with_claim("reader")).await;
    assert_eq!(shell(&reader, inspect).await.unwrap(), expected);
    assert_eq!(bossctl.succeed(&["exec", "sleeper", "--", "sh", "-c", ask]).await, word);
}

#[tokio::test(flavor = "multi_thread")]
async fn collection_spares_what_a_backup_needs_and_what_a_restored_registry_does_not_know() {
    if !requirements::is_root() {
        return;
    }
    let Some(bucket) = Bucket::start().await else { return };
    let keys = "backup_interval_seconds = 0\nbackups_kept = 2\npod_snapshots = true";
    let mut cluster = start_cluster(&bucket, Spec::default(), keys).await;
    let bossctl = Bossctl::of(&cluster);
    import_shell(&cluster, &[]).await;
    let context = cluster.dir().join("context");
    fs::create_dir(&context).unwrap();
    fs::write(context.join("file"), "built").unwrap();
    fs::write(context.join("Dockerfile"), format!("FROM {}\nCOPY file /\n", shell_image::NAME))
        .unwrap();
    bossctl.succeed(&["build", "-t", "app:1", context.to_str().unwrap()]).await;
    let count = |part: &str| objects_with(&bucket, part).len();
    let has_references = async |cluster: &Cluster, expected: usize| {
        let check = async || wait::holds(count("/references/") == expected, count("/references/"));
        cluster.wait("the bucket has the expected snapshots", check).await;
    };
    has_references(&cluster, 1).await;
    let source = start_pod(&cluster, 1, unpinned("source", shell_image::NAME)).await;
    let snapshot = async |name: &str| {
        shell(&source, &format!("echo {name} > /file")).await.unwrap();
        bossctl.succeed(&["snapshot", "create", "source", name]).await;
    };
    snapshot("backed-up").await;
    bossctl.succeed(&BACK_UP).await;
    snapshot("garbage").await;
    bossctl.succeed(&["delete", "snapshot", "backed-up", "garbage"]).await;
    bossctl.succeed(&BACK_UP).await;
    has_references(&cluster, 2).await;
    let known = bucket.objects();
    snapshot("unknown").await;
    let mut unknown = objects_with(&bucket, "/namespaces/");
    unknown.retain(|path| !known.contains(path));
    source.remove(Some(0)).await.unwrap();

    let id = recover(&mut cluster, &bucket, keys, "").await;
    let built = start_pod(&cluster, id, unpinned("built", "app:1")).await;
    assert_eq!(shell(&built, "cat /file").await.unwrap(), "built");
    bossctl.succeed(&["snapshot", "create", "built", "marker"]).await;
    bossctl.succeed(&["delete", "snapshot", "marker"]).await;
    for _ in 0..2 {
        bossctl.succeed(&BACK_UP).await;
    }
    has_references(&cluster, 3).await;
    let remaining = bucket.objects();
    assert!(!unknown.is_empty() && unknown.iter().all(|path| remaining.contains(path)));

    bucket.remove(&objects_with(&bucket, "/orphans/")[0]);
    bossctl.succeed(&BACK_UP).await;
    has_references(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn constant_collection_harms_no_snapshot_that_is_written_while_its_parent_is_deleted() {
    if !requirements::is_root() {
        return;
    }
    let Some(bucket) = Bucket::start().await else { return };
    let spec = Spec { servers: 3, ..Spec::default() };
    let keys = "backup_interval_seconds = 1\nbackups_kept = 1";
    let mut cluster = start_cluster(&bucket, spec, keys).await;
    let bossctl = Bossctl::of(&cluster);
    import_shell(&cluster, &[]).await;
    let client = cluster.client(1);
    let claims = client.api::<v1::PersistentVolumeClaim>("default");
    claims.create(claim("data", None)).await.unwrap();
    let source = mount(&client, "data", "node-1").await;
    source.wait_ready(WAIT_TIMEOUT).await.unwrap();
    let mut expected = String::new();
    for round in 0..6 {
        // Each snapshot has new data, shares some with its parent, and drops some.
        let script = format!(
            "busybox head -c 20000000 /dev/urandom > /data/file-{}; {FINGERPRINT}",
            round % 3
        );
        expected = cluster.wait("the write succeeds", async || shell(&source, &script).await).await;
        apply(&bossctl, &SNAPSHOT.replace("saved", &format!("saved-{round}"))).await;
        if round > 0 {
            bossctl.succeed(&["delete", &format!("storagesnapshot/saved-{}", round - 1)]).await;
        }
        if round == 3 {
            let leader = cluster.leader().await;
            cluster.kill_server(leader);
            cluster.start_server(leader);
        }
        let name = format!("storagesnapshot/saved-{round}");
        let is_ready = async || {
            // Each backup triggers a collection.
            bossctl.run(&BACK_UP).await;
            let phase = bossctl.run(&["get", &name, "-o", "jsonpath={.status}"]).await.stdout;
            wait::holds(phase.contains("Ready"), phase)
        };
        cluster.wait("the snapshot is Ready", is_ready).await;
    }
    let is_collected = async || {
        let references = objects_with(&bucket, "/references/").len();
        wait::holds(references == 1 && bucket.bytes() < 80_000_000, bucket.bytes())
    };
    cluster.wait("only the last snapshot is left", is_collected).await;
    for id in cluster.server_ids() {
        let server = ["--server", &cluster.addresses(id).api];
        bossctl.succeed(&[&server[..], &BACK_UP].concat()).await;
    }
    claims.create(claim("restored", Some("saved-5"))).await.unwrap();
    let restored = mount(&client, "restored", "node-1").await;
    restored.wait_ready(WAIT_TIMEOUT).await.unwrap();
    assert_eq!(shell(&restored, FINGERPRINT).await.unwrap(), expected);
}
