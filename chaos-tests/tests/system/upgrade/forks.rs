//! Tests forks and restores with the servers, the agent and the `bossctl` of the last release.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    requirements,
    snapshots::{shell, sleeper},
    wait,
};
use boss_client::{Sandbox, sandbox::SnapshotOptions};
use bossctl_bootstrap::dev::shell_image;

/// Forks and restores the pod `box` with this `bossctl`.
async fn fork_and_restore(bossctl: &Bossctl, snapshot: &str) {
    bossctl.succeed(&["snapshot", "create", "box", snapshot]).await;
    assert_eq!(bossctl.succeed(&["fork", "box", "--count", "2"]).await.lines().count(), 2);
    bossctl.succeed(&["snapshot", "restore", "box", snapshot]).await;
    assert_eq!(bossctl.succeed(&["exec", "box", "--", "cat", "/file"]).await, "saved\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn forks_and_restores_work_beside_the_last_release() {
    if !requirements::is_root() {
        return;
    }
    let release = super::release_dir();
    let mut cluster = Cluster::prepare(Spec { servers: 3, ..Spec::default() });
    shell_image::preload(cluster.layout()).unwrap();
    cluster.use_release(&release);
    let mut cluster = cluster.bring_up().await;
    let leader = cluster.leader().await;
    let pod = sleeper("box", shell_image::NAME, "node-1");
    let old = Sandbox::create(&cluster.client(leader), pod).await.unwrap();
    old.wait_ready(WAIT_TIMEOUT).await.unwrap();
    old.fork(1).await.unwrap()[0].wait_ready(WAIT_TIMEOUT).await.unwrap();
    shell(&old, "echo saved > /file").await.unwrap();
    old.snapshot("saved", SnapshotOptions::default()).await.unwrap();

    let follower = leader % 3 + 1;
    cluster.upgrade_server(follower).await;
    let sandbox = Sandbox::get(&cluster.client(follower), "default", "box").await.unwrap();
    for fork in sandbox.fork(2).await.unwrap() {
        fork.wait_ready(WAIT_TIMEOUT).await.unwrap();
    }
    sandbox.restore("saved").await.unwrap().wait_ready(WAIT_TIMEOUT).await.unwrap();

    let on_release = Sandbox::named(&cluster.client(leader), "default", "box");
    let issued = on_release.token(10 * WAIT_TIMEOUT).await.unwrap().token.unwrap();
    for id in cluster.server_ids().filter(|id| *id != follower) {
        cluster.upgrade_server(id).await;
    }
    let is_raised = async || {
        let status = Bossctl::of(&cluster).run(&["cluster", "status"]).await.stdout;
        wait::holds(
            status.contains(&format!("version {}", boss_raft_state::ApplyVersion::NEWEST)),
            status,
        )
    };
    cluster.wait("the apply version is raised", is_raised).await;
    let sandbox = Sandbox::get(&cluster.client(follower), "default", "box").await.unwrap();
    fork_and_restore(&Bossctl::of(&cluster).with_release(&release), "by-release").await;
    fork_and_restore(&Bossctl::of(&cluster), "by-this-build").await;
    sandbox.pod().await.expect("both restores keep the sandbox id");
    let holder = cluster.client(follower).with_token(&issued.token).unwrap();
    shell(&Sandbox::named(&holder, "default", "box"), "true").await.unwrap();
}
