//! Tests that the checkpoints of the last release can be restored by this build, and that sandboxes
//! move between agents of both.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    bucket::Bucket,
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    criu,
    moves::{configure_criu, counter, read, wait_for_hibernation},
    requirements,
    snapshots::import_shell,
};
use boss_client::Sandbox;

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
    let mut cluster = Box::pin(cluster.bring_up()).await;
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
