//! Tests disaster recovery: a lost cluster is restored from a snapshot onto one new server, as a
//! new incarnation.

mod newest_copies;

use std::{fs, path::Path};

use boss_base::{
    clock::{Clock, SystemClock},
    tls::{Files, Identity},
};
use boss_chaos_tests::{
    alerts::Scrapes,
    api::{Api, error_info},
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    inspect,
    manifests::{record, shell_pod},
    pools, wait,
};
use boss_proto::{
    ids::ServerId,
    lifetime,
    peer::v1::{DescribeRequest, forward_client::ForwardClient},
    v1::{self, ConfigMap, ServiceAccount},
};
use boss_raft::{Member, PeerDialer, network::INCARNATION_HEADER};
use tonic::{Code, Request, Status};

/// Returns the bossctl arguments that restore a snapshot into the server's data directory.
fn restore_args(cluster: &Cluster, file: &Path, id: u64, as_id: u64) -> Vec<String> {
    let server = cluster.addresses(id);
    let data_dir = cluster.layout().server_directory(server).join("data");
    let file = file.display().to_string();
    let data_dir = data_dir.display().to_string();
    let as_id = as_id.to_string();
    let command =
        ["cluster", "snapshot", "restore", &file, "--data-dir", &data_dir, "--id", &as_id];
    let identity = ["--name", &server.name, "--peer", &server.peer, "--api", &server.api];
    command.iter().chain(&identity).map(|word| (*word).to_owned()).collect()
}

/// Sends a peer RPC from server `from` to server `to`, claiming the given incarnation.
async fn call_as_incarnation(
    cluster: &Cluster,
    from: u64,
    to: u64,
    incarnation: &str,
) -> Result<(), Status> {
    let tls = cluster.layout().server_directory(cluster.addresses(from)).join("tls");
    let files = Files {
        certificate: tls.join("server.crt"),
        key: tls.join("server.key"),
        ca: tls.join("ca.crt"),
    };
    let identity = Identity::load(&files).expect("the server's TLS files are valid");
    let server = cluster.addresses(to);
    let name = server.name.clone();
    let peer = server.peer.clone();
    let api = server.api.clone();
    let member = Member { id: ServerId(to), name, peer, api };
    let dialer = PeerDialer::tls(identity, cluster.layout().plan().cluster_id.clone());
    let mut client = ForwardClient::new(dialer.dial(&member).expect("the dial succeeds"));
    let mut request = Request::new(DescribeRequest {});
    request
        .metadata_mut()
        .insert(INCARNATION_HEADER, incarnation.parse().expect("the value parses"));
    client.describe(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_server_has_the_snapshot_and_rejects_the_previous_incarnation() {
    let mut cluster = Cluster::start(Spec { servers: 3, nodes: 0, ..Spec::default() }).await;
    let admin = cluster.admin();
    for name in ["a", "b", "c", "d"] {
        admin.create(record(name, "saved")).await.expect("the create succeeds");
    }
    let (saved, revision) =
        admin.list::<ServiceAccount>("default").await.expect("the list succeeds");
    let (_, page, _) = admin
        .list_page::<ServiceAccount>("default", 2, Default::default())
        .await
        .expect("the list succeeds");
    assert!(!page.is_empty());
    let before = admin.status().await.expect("the status request succeeds");
    let bossctl = Bossctl::of(&cluster);
    let file = cluster.dir().join("saved.snapshot");
    bossctl.succeed(&["cluster", "snapshot", "save", &file.display().to_string()]).await;
    admin.create(record("lost", "later")).await.expect("the create succeeds");
    cluster.kill_all_servers();

    let id = cluster.prepare_server();
    for used in [1, 3] {
        let refused = bossctl.run(&restore_args(&cluster, &file, id, used)).await;
        assert!(refused.code != 0 && refused.stderr.contains("choose a higher one"), "{refused:?}");
    }
    bossctl.succeed(&restore_args(&cluster, &file, id, id)).await;
    cluster.start_server(id);
    cluster.wait_for_server(id).await;
    let admin = cluster.admin_at(id);
    let (found, restored_revision) =
        admin.list::<ServiceAccount>("default").await.expect("the list succeeds");
    assert_eq!(found, saved, "the saved objects, and no later ones");
    assert!(restored_revision > revision);
    let after = admin.status().await.expect("the status request succeeds");
    assert_ne!(after.incarnation, before.incarnation);
    assert_eq!(after.servers.iter().map(|server| server.id).collect::<Vec<_>>(), [id]);

    let refused = admin
        .list_page::<ServiceAccount>("default", 2, page)
        .await
        .expect_err("a continue token of the previous incarnation");
    assert_eq!(error_info(&refused).reason, "EXPIRED", "{refused:?}");
    let watched = match admin.watch::<ServiceAccount>("default", Some(revision)).await {
        Ok(mut watch) => watch.next().await.map(drop),
        Err(refused) => Err(refused),
    };
    let refused = watched.expect_err("a watch from the previous incarnation");
    assert_eq!(error_info(&refused).reason, "EXPIRED", "{refused:?}");

    let refused = call_as_incarnation(&cluster, 1, id, &before.incarnation)
        .await
        .expect_err("a server of the previous incarnation");
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
    assert!(refused.message().contains("incarnation"), "{refused:?}");
    let refused = call_as_incarnation(&cluster, 1, id, &after.incarnation)
        .await
        .expect_err("server 1 is not a member of the new incarnation");
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
    call_as_incarnation(&cluster, id, id, &after.incarnation)
        .await
        .expect("a member of the current incarnation is accepted");
    // The old servers still form a cluster, but do not affect the restored one.
    for old in 1..=3 {
        cluster.start_server(old);
    }
    cluster.wait_for_server(1).await;
    cluster.admin_at(1).create(record("elsewhere", "x")).await.expect("the create succeeds");
    admin.create(record("new", "x")).await.expect("the create succeeds");
    cluster.stop_server(id).await;
    cluster.start_server(id);
    cluster.wait_for_server(id).await;
    let (found, _) =
        cluster.admin_at(id).list::<ServiceAccount>("default").await.expect("the list succeeds");
    assert_eq!(found.len(), saved.len() + 1);
    assert_eq!(
        cluster.admin_at(id).list::<ConfigMap>("default").await.expect("the list succeeds").0.len(),
        0
    );
}

/// Saves a snapshot of a one-server cluster, runs `after_snapshot`, and starts a restored cluster while the
/// old one keeps running. Returns the restored server's ID.
pub(crate) async fn restore_alongside(
    cluster: &mut Cluster,
    after_snapshot: impl AsyncFnOnce(&Cluster),
) -> u64 {
    let bossctl = Bossctl::of(cluster);
    let file = cluster.dir().join("saved.snapshot");
    bossctl.succeed(&["cluster", "snapshot", "save", &file.display().to_string()]).await;
    after_snapshot(cluster).await;
    let id = cluster.prepare_server();
    bossctl.succeed(&restore_args(cluster, &file, id, id)).await;
    cluster.start_server(id);
    cluster.wait_for_server(id).await;
    id
}

/// Replaces the server list in a configuration file.
pub(crate) fn replace_servers(file: &Path, from: &[&str], to: &[&str]) {
    let list = |servers: &[&str]| format!("servers = {servers:?}");
    let text = fs::read_to_string(file).expect("the file is readable");
    assert!(text.contains(&list(from)), "{text}");
    fs::write(file, text.replace(&list(from), &list(to))).expect("the file is writable");
}

/// Stops the old server, and points bossctl and the agent at the restored one.
pub(crate) async fn switch_to_restored(cluster: &mut Cluster, id: u64) {
    let old = cluster.addresses(1).api.clone();
    let new = cluster.addresses(id).api.clone();
    replace_servers(&cluster.layout().context_path(), &[&old], &[&new]);
    replace_servers(&cluster.node_state_dir(0).with_file_name("node.toml"), &[&old], &[&new]);
    cluster.stop_server(1).await;
    cluster.stop_node(0).await;
    cluster.start_node(0);
}

#[tokio::test(flavor = "multi_thread")]
async fn bossctl_distrusts_servers_from_before_a_restore() {
    let mut cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let after_snapshot = async |cluster: &Cluster| {
        cluster.admin().create(record("late", "x")).await.expect("the create succeeds");
    };
    let id = restore_alongside(&mut cluster, after_snapshot).await;
    let old = cluster.addresses(1).api.clone();
    let new = cluster.addresses(id).api.clone();
    let bossctl = Bossctl::of(&cluster);
    let get = ["get", "serviceaccount", "late"];
    bossctl.succeed(&get).await;

    let context = cluster.layout().context_path();
    replace_servers(&context, &[&old], &[&old, &new]);
    // bossctl may try either server first.
    let stderr = cluster
        .wait("bossctl reaches the restored cluster", async || {
            let output = bossctl.run(&get).await;
            if output.code == 0 { Err(output.stdout) } else { Ok(output.stderr) }
        })
        .await;
    assert!(stderr.contains("restored") && stderr.contains("late"), "{stderr}");
    for _ in 0..6 {
        let output = bossctl.run(&get).await;
        assert!(output.code != 0, "bossctl trusted the old cluster: {output:?}");
    }
    replace_servers(&context, &[&old, &new], &[&old]);
    let mut scrapes = Scrapes::new([cluster.addresses(1).http.clone()]);
    scrapes.scrape(2).await;
    let refused = bossctl.run(&[&["--timeout", "2s"], &get[..]].concat()).await;
    scrapes.scrape(2).await;
    scrapes.expect(&["BossOldClusterRuns"], &["BossOldClusterRuns"]).await;
    assert!(refused.code != 0 && refused.stderr.contains(&old), "{refused:?}");
    assert!(refused.stderr.contains("incarnation"), "{refused:?}");
    // An explicit `--server` overrides the check.
    bossctl.succeed(&[&["--server", &old], &get[..]].concat()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_has_seen_the_restored_cluster_ignores_the_old_one() {
    let mut cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    let create = async |api: &Api, name: &str| {
        api.create(shell_pod(name, "exec sleep 314")).await.expect("the create succeeds");
    };
    create(&cluster.admin(), "kept").await;
    let survivor = inspect::process_of(&cluster.wait_for_phase("kept", "Running").await)
        .expect("the pod has a process");
    let after_snapshot = async |cluster: &Cluster| {
        create(&cluster.admin(), "late").await;
        cluster.wait_for_phase("late", "Running").await;
    };
    let id = restore_alongside(&mut cluster, after_snapshot).await;
    let old = cluster.addresses(1).api.clone();
    let new = cluster.addresses(id).api.clone();
    let api = cluster.admin_at(id);
    let layout = cluster.layout();
    let config = layout.node_directory(&layout.plan().nodes[0]).join("node.toml");
    replace_servers(&config, &[&old], &[&old, &new]);
    cluster.stop_node(0).await;
    cluster.start_node(0);
    create(&api, "fresh").await;
    let running_process = async |name: &str| {
        let pod = api.get::<v1::Pod>("default", name).await.map_err(|error| error.to_string())?;
        inspect::process_of(&pod).filter(|process| process.is_alive()).ok_or(format!("{pod:?}"))
    };
    let fresh = cluster
        .wait("the node runs a pod of the restored cluster", async || {
            running_process("fresh").await
        })
        .await;
    let server_cache = cluster.node_state_dir(0).join("servers");
    let has_cached_address = async || {
        let servers = fs::read_to_string(&server_cache).unwrap_or_default();
        if servers.contains(&new) { Ok(()) } else { Err(servers) }
    };
    cluster.wait("the agent has saved the restored server's address", has_cached_address).await;

    // Configure only the old server, which would make the agent stop `fresh` and start `late`.
    replace_servers(&config, &[&old, &new], &[&old]);
    cluster.kill_node(0);
    cluster.start_node(0);
    create(&api, "again").await;
    cluster
        .wait("the node stays with the restored cluster", async || running_process("again").await)
        .await;
    let has_rejected_old = async || {
        let log = cluster.log_of("node-1");
        if log.contains(&format!("server {old} belongs to incarnation")) {
            Ok(())
        } else {
            Err(log)
        }
    };
    cluster.wait("the agent has refused the old server", has_rejected_old).await;
    assert_eq!(
        (running_process("kept").await, running_process("fresh").await),
        (Ok(survivor), Ok(fresh))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_does_not_reassign_expire_or_delete_existing_sandboxes_and_snapshots() {
    if !boss_chaos_tests::requirements::is_root() {
        return;
    }
    let mut cluster = crate::containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let run = async |line: &str| bossctl.succeed(&line.split(' ').collect::<Vec<_>>()).await;
    cluster.admin().create(pools::pool("warm", 1)).await.expect("the pool is valid");
    run("run -d --name box --expires 10m --network none --pull never localhost/shell sleep 600")
        .await;
    run("snapshot create box known --expires 10m").await;
    pools::wait_for(&cluster, "warm", 1, 0).await;
    let used = run("get pods -o name -l boss.dev/pool=warm").await;
    let after_snapshot = async |_: &Cluster| {
        assert!(used.ends_with(&run("run -d --pool warm").await));
        run("snapshot create box newer").await;
    };
    let id = restore_alongside(&mut cluster, after_snapshot).await;
    let newer = cluster.admin().get::<v1::PodSnapshot>("default", "newer").await;
    let newer =
        newer.expect("the snapshot exists in the old cluster").metadata.unwrap_or_default().uid;

    switch_to_restored(&mut cluster, id).await;
    let is_connected = async || {
        let output = bossctl.run(&["exec", "box", "--", "true"]).await;
        wait::holds(output.code == 0, output.stderr)
    };
    cluster.wait("the node has reached the restored cluster", is_connected).await;
    assert!(!used.ends_with(&run("run -d --pool warm").await), "{used} was claimed twice");

    let api = cluster.admin_at(id);
    let pod = api.get::<v1::Pod>("default", "box").await.expect("the object is in the backup");
    let expires_at_ms = pod.spec.as_ref().and_then(lifetime::expires_at_ms);
    assert!(expires_at_ms > Some(SystemClock.unix_millis() + 50 * 60_000), "{pod:?}");
    let known =
        api.get::<v1::PodSnapshot>("default", "known").await.expect("the object is in the backup");
    assert!(known.spec.unwrap_or_default().ttl_seconds >= Some(3_600));

    let orphan = format!("orphaned-snapshot.boss.dev/{newer}");
    let is_listed = async || {
        let images = bossctl.run(&["image", "ls"]).await.stdout;
        wait::holds(images.contains(&orphan) && images.matches("orphaned").count() == 1, images)
    };
    cluster.wait("only the newer snapshot is an orphan", is_listed).await;
    run("image prune --all").await;
    run(&format!("image rm {orphan}")).await;
    assert!(!run("image ls").await.contains("orphaned"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_was_claimed_after_the_backup_is_stopped_and_keeps_its_files() {
    if !boss_chaos_tests::requirements::is_root() {
        return;
    }
    let mut cluster = crate::containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let run = async |line: &str| bossctl.succeed(&line.split(' ').collect::<Vec<_>>()).await;
    let pool = "kind: SandboxPool
metadata: {name: warm}
spec:
  template:
    spec:
      terminationGracePeriodSeconds: 0
      network: {mode: none}
      containers:
        - {name: main, image: localhost/shell, imagePullPolicy: Never, command: [sleep, '600']}";
    crate::snapshots::apply(&bossctl, &[pool]).await;
    pools::wait_for(&cluster, "warm", 1, 0).await;
    let name = run("get pods -o name").await;
    let name = name.trim().trim_start_matches("pods/");
    let after_snapshot = async |_: &Cluster| {
        assert_eq!(run("run -d --pool warm").await.trim(), name);
        bossctl.succeed(&["exec", name, "--", "sh", "-c", "echo work > /result"]).await;
    };
    let id = restore_alongside(&mut cluster, after_snapshot).await;
    let pod = cluster.wait_for_phase(name, "Running").await;
    let process = inspect::process_of(&pod).expect("the pod has a process");
    switch_to_restored(&mut cluster, id).await;

    let has_stopped = async || wait::holds(!process.is_alive(), "it still runs");
    cluster.wait("the claimed pod has stopped", has_stopped).await;
    // Waits until the node has reported the stop.
    run(&format!("stop {name}")).await;
    let pod = cluster.admin_at(id).get::<v1::Pod>("default", name).await.expect("the pod is kept");
    let expires_at_ms = pod.spec.as_ref().and_then(lifetime::expires_at_ms);
    assert!(expires_at_ms > Some(SystemClock.unix_millis() + 23 * 3_600_000), "{pod:?}");
    run(&format!("start {name}")).await;
    cluster.wait_for_phase(name, "Running").await;
    assert_eq!(run(&format!("exec {name} -- cat /result")).await, "work\n");
    assert_ne!(run("run -d --pool warm").await.trim(), name);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_finished_pod_outlives_its_ttl_after_a_restore() {
    let mut cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    let mut pod = boss_chaos_tests::manifests::pod("finished", &["true"]);
    let spec = pod.spec.get_or_insert_default();
    spec.restart_policy = "Never".to_owned();
    spec.ttl_seconds_after_finished = Some(600);
    cluster.admin().create(pod).await.expect("the pod is valid");
    cluster.wait_for_phase("finished", "Succeeded").await;
    let id = restore_alongside(&mut cluster, async |_: &Cluster| {}).await;
    switch_to_restored(&mut cluster, id).await;

    let spec = cluster.wait_for_phase("finished", "Succeeded").await.spec.unwrap_or_default();
    assert!(spec.ttl_seconds_after_finished >= Some(3_600), "{spec:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_is_newer_than_the_backup_is_stopped_and_keeps_its_files_for_a_while() {
    if !boss_chaos_tests::requirements::is_root() {
        return;
    }
    let mut cluster = crate::containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let after_snapshot = async |cluster: &Cluster| {
        let bossctl = Bossctl::of(cluster);
        let run = "run -d --name newer --network none --pull never localhost/shell sleep 600";
        bossctl.succeed(&run.split(' ').collect::<Vec<_>>()).await;
        bossctl.succeed(&["exec", "newer", "--", "sh", "-c", "echo work > /result"]).await;
    };
    let id = restore_alongside(&mut cluster, after_snapshot).await;
    let pod = cluster.wait_for_phase("newer", "Running").await;
    let process = inspect::process_of(&pod).expect("the pod has a process");
    switch_to_restored(&mut cluster, id).await;

    let logged_directory = async || {
        let log = cluster.log_of("node-1");
        let field = log.split_once(" files=").and_then(|(_, rest)| rest.split_whitespace().next());
        field.map(|directory| Path::new(directory).join("result")).ok_or_else(|| log.clone())
    };
    let result = cluster.wait("the agent has logged the orphan's files", logged_directory).await;
    let has_stopped = async || wait::holds(!process.is_alive(), "it still runs");
    cluster.wait("the orphan has stopped", has_stopped).await;
    assert_eq!(fs::read_to_string(&result).expect("the file is kept"), "work\n");

    cluster.kill_node(0);
    cluster.start_node(0);
    let is_logged_again = async || {
        let log = cluster.log_of("node-1");
        wait::holds(log.matches(" files=").count() == 2, log)
    };
    cluster.wait("the next agent keeps the orphan too", is_logged_again).await;
    assert!(result.exists());

    cluster.kill_node(0);
    let config = cluster.node_state_dir(0).with_file_name("node.toml");
    let text = fs::read_to_string(&config).expect("the file is readable");
    fs::write(config, text + "\n[volumes]\ntrash_retention = '1s'\n").expect("it is writable");
    cluster.start_node(0);
    let is_removed = async || wait::holds(!result.exists(), "the file still exists");
    cluster.wait("the orphan is removed after the retention period", is_removed).await;
}
