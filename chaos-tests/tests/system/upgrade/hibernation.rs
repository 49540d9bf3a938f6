//! Tests that the checkpoints and snapshots of the last release can be restored by this build, and that sandboxes
//! move between agents of both.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    bucket::Bucket,
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    criu,
    moves::{configure_criu, counter, read, wait_for_hibernation},
    requirements,
    snapshots::{import_shell, shell, sleeper},
    volume_snapshots::{claim, mount},
    wait,
};
use boss_client::Sandbox;
use boss_proto::v1::{PersistentVolumeClaim, Pod};
use nix::sys::signal::Signal;

use super::{release_dir, wait_for_newest_apply_version};

#[tokio::test(flavor = "multi_thread")]
async fn sandboxes_that_the_last_release_has_started_or_hibernated_wake_and_move() {
    if !requirements::is_root() {
        return;
    }
    let Some(bucket) = Bucket::start().await else { return };
    let Some(criu) = criu::program() else { return };
    let mut cluster = Cluster::prepare(Spec { nodes: 2, ..Spec::default() });
    cluster.use_release(&release_dir());
    bucket.configure(&cluster, "");
    configure_criu(&cluster, &criu);
    let mut cluster = cluster.bring_up().await;
    wait_for_hibernation(&cluster, 2).await;
    import_shell(&cluster, &[]).await;
    let mut counters = Vec::new();
    for name in ["running", "on-node", "in-bucket"] {
        let sandbox = Sandbox::create(&cluster.client(1), counter(name)).await.unwrap();
        sandbox.wait_ready(WAIT_TIMEOUT).await.unwrap();
        let reading = read(&sandbox).await.unwrap();
        counters.push((sandbox, reading));
    }
    let old = Bossctl::of(&cluster).with_release(&release_dir());
    old.succeed(&["suspend", "--hibernate", "on-node"]).await;
    old.succeed(&["suspend", "--hibernate", "--bucket", "in-bucket"]).await;

    cluster.upgrade_server(1).await;
    wait_for_newest_apply_version(&cluster).await;
    cluster.upgrade_node(0).await;
    let new = Bossctl::of(&cluster);
    // There and back, so that each agent restores a checkpoint of the other.
    for _ in 0..2 {
        let has_moved = async || {
            let output = new.run(&["move", "running"]).await;
            if output.code == 0 { Ok(()) } else { Err(output.stderr) }
        };
        cluster.wait("the agents have reconnected", has_moved).await;
    }
    cluster.upgrade_node(1).await;

    for (sandbox, before) in counters {
        let after = cluster.wait("the sandbox is awake", async || read(&sandbox).await).await;
        assert_eq!((&after.process, after.gaps), (&before.process, 0), "{after:?}");
        assert!(after.value >= before.value, "{before:?} became {after:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_and_an_upload_that_are_under_way_during_the_upgrade_finish() {
    if !requirements::is_root() {
        return;
    }
    let Some(mut bucket) = Bucket::start().await else { return };
    let Some(criu) = criu::program() else { return };
    let mut cluster = Cluster::prepare(Spec { nodes: 2, ..Spec::default() });
    cluster.use_release(&release_dir());
    bucket.configure(&cluster, "");
    configure_criu(&cluster, &criu);
    let mut cluster = cluster.bring_up().await;
    wait_for_hibernation(&cluster, 2).await;
    import_shell(&cluster, &[]).await;
    let old = Bossctl::of(&cluster).with_release(&release_dir());
    let target = cluster.node_name(1).to_owned();
    old.succeed(&["cordon", &target]).await;
    let mut counters = Vec::new();
    for name in ["moving", "uploading"] {
        let sandbox = Sandbox::create(&cluster.client(1), counter(name)).await.unwrap();
        sandbox.wait_ready(WAIT_TIMEOUT).await.unwrap();
        let reading = read(&sandbox).await.unwrap();
        counters.push((sandbox, reading));
    }
    old.succeed(&["uncordon", &target]).await;

    // Neither operation can finish without its destination.
    bucket.stop();
    cluster.node(1).unwrap().signal(Signal::SIGSTOP);
    let clients = [
        old.start(&["move", "moving", "--to", &target], None),
        old.start(&["suspend", "--hibernate", "--bucket", "uploading"], None),
    ];
    let have_begun = async || {
        let names = old.succeed(&["get", "storagesnapshots", "-o", "name"]).await;
        wait::holds(names.lines().count() == 2, names)
    };
    cluster.wait("both pods have a snapshot", have_begun).await;
    clients.iter().for_each(|client| client.process().kill_now());

    cluster.upgrade_server(1).await;
    wait_for_newest_apply_version(&cluster).await;
    cluster.upgrade_node(0).await;
    cluster.node(1).unwrap().signal(Signal::SIGCONT);
    cluster.upgrade_node(1).await;
    bucket.restart().await;

    for (name, node) in [("moving", target.as_str()), ("uploading", "")] {
        let has_arrived = async || {
            let pod = cluster.client(1).api::<Pod>("default").get(name).await;
            let spec = pod.map_err(|error| error.to_string())?.spec.unwrap_or_default();
            wait::holds(spec.node_name == node, format!("{name} is on {:?}", spec.node_name))
        };
        cluster.wait("the operation has finished", has_arrived).await;
    }
    for (sandbox, before) in counters {
        let after = cluster.wait("the sandbox is awake", async || read(&sandbox).await).await;
        assert_eq!((&after.process, after.gaps), (&before.process, 0), "{after:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_of_both_kinds_that_the_last_release_has_stored_are_verified_and_restored() {
    if !requirements::is_root() {
        return;
    }
    let Some(bucket) = Bucket::start().await else { return };
    let mut cluster = Cluster::prepare(Spec { nodes: 3, ..Spec::default() });
    cluster.use_release(&release_dir());
    bucket.configure(&cluster, "");
    let mut cluster = cluster.bring_up().await;
    import_shell(&cluster, &[]).await;
    let client = cluster.client(1);
    client.api::<PersistentVolumeClaim>("default").create(claim("data", None)).await.unwrap();
    let source = mount(&client, "data", cluster.node_name(0)).await;
    source.wait_ready(WAIT_TIMEOUT).await.unwrap();
    let old = Bossctl::of(&cluster).with_release(&release_dir());
    for (name, options) in [("peers", &[][..]), ("bucket", &["--bucket"])] {
        shell(&source, &format!("echo {name} > /file; echo {name} > /data/file")).await.unwrap();
        old.succeed(&[&["snapshot", "create", "data", name], options].concat()).await;
        old.succeed(&[&["volume", "snapshot", "data", name], options].concat()).await;
    }

    cluster.upgrade_server(1).await;
    wait_for_newest_apply_version(&cluster).await;
    for node in 0..3 {
        cluster.upgrade_node(node).await;
    }
    let (new, client) = (Bossctl::of(&cluster), cluster.client(1));
    // A verification that finds a node disconnected is repeated only a minute later.
    let are_connected = async || {
        let output = new.run(&["df", "-o", "json"]).await;
        let is_whole = output.stdout.contains(r#""unavailableNodeCount": 0"#);
        if is_whole { Ok(()) } else { Err(output.stderr) }
    };
    cluster.wait("the agents have reconnected", are_connected).await;
    for name in ["peers", "bucket"] {
        for kind in ["podsnapshot", "storagesnapshot"] {
            new.succeed(&["annotate", kind, name, "boss.dev/verify=now"]).await;
            let is_verified = async || {
                let json = new.succeed(&["get", kind, name, "-o", "json"]).await;
                let is_done = json.contains("verifiedAt") && json.contains(r#""phase": "Ready""#);
                if is_done { Ok(()) } else { Err(json) }
            };
            cluster.wait("the snapshot is verified", is_verified).await;
        }
        new.succeed(&["volume", "restore", "--snapshot", name, "--claim", name]).await;
        let node = cluster.node_name(2);
        let pod = sleeper(&format!("from-{name}"), &format!("snapshot.boss.dev/{name}"), node);
        let from_snapshot = Sandbox::create(&client, pod).await.unwrap();
        for (pod, file) in
            [(from_snapshot, "/file"), (mount(&client, name, node).await, "/data/file")]
        {
            pod.wait_ready(WAIT_TIMEOUT).await.unwrap();
            assert_eq!(shell(&pod, &format!("cat {file}")).await.unwrap().trim(), name);
        }
    }
}
