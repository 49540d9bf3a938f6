//! Clients that snapshot containers while the leader and a node fail, and restore them afterwards.

use std::{cell::RefCell, fs, time::Duration};

use boss_client::{
    Client, Sandbox,
    sandbox::{self, Command, SnapshotOptions},
};
use boss_proto::{snapshots, v1};
use bossctl_bootstrap::dev::shell_image;
use futures_util::future::join_all;

use crate::{
    bossctl_run::Bossctl,
    checkers::{
        guarantees::CheckResult,
        snapshots::{GUARANTEE, SnapshotRecord, check},
    },
    cluster::{Cluster, WAIT_TIMEOUT},
    manifests::NAMESPACE,
    wait,
};

/// The number of snapshots of each pod before the leader is killed, and again before the node is.
const SNAPSHOTS_PER_ROUND: usize = 2;
/// The time to wait for snapshots that are in progress when the node is lost.
const INTERRUPTED_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a restore, which is long enough for one failed fetch and a retry.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(40);

/// A sleeping container without a network, pinned to the given node.
#[must_use]
pub fn sleeper(name: &str, image: &str, node: &str) -> v1::Pod {
    let mut pod = sandbox::pod(NAMESPACE, name, image, ["sleep", "600"]);
    let spec = pod.spec.get_or_insert_default();
    "Never".clone_into(&mut spec.containers[0].image_pull_policy);
    spec.network = Some(v1::Network { mode: "none".to_owned(), ..Default::default() });
    spec.node_selector.insert("kubernetes.io/hostname".to_owned(), node.to_owned());
    spec.termination_grace_period_seconds = Some(0);
    pod
}

/// Runs a script that must succeed, and returns its output.
pub async fn shell(sandbox: &Sandbox, script: &str) -> Result<String, String> {
    let output = sandbox.run(Command::new(["sh", "-ec", script]), 1 << 16).await;
    let output = output.map_err(|error| error.to_string())?;
    wait::holds(output.status.success(), String::from_utf8_lossy(&output.stderr))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Imports the examples' shell image. `options` may select the nodes; the default is all.
pub async fn import_shell(cluster: &Cluster, options: &[&str]) {
    let archive = cluster.dir().join("shell.tar");
    fs::write(&archive, shell_image::build().expect("this machine has a shell"))
        .expect("failed to write the archive");
    let import = ["image", "import", archive.to_str().expect("the path is UTF-8")];
    Bossctl::of(cluster).succeed(&[&import[..], options].concat()).await;
}

/// Takes snapshots under faults and restores them. Needs three servers and three nodes. The first
/// node stays down, so that the caller can inspect the consequences.
pub async fn restore_after_losses(cluster: &mut Cluster) -> Vec<CheckResult> {
    import_shell(cluster, &[]).await;
    let client = cluster.client(1);
    let mut sources = Vec::new();
    for index in 0..2 {
        let pod = sleeper(&format!("source-{index}"), shell_image::NAME, cluster.node_name(index));
        let source = Sandbox::create(&client, pod).await.expect("failed to create the sandbox");
        source.wait_ready(WAIT_TIMEOUT).await.expect("the sandbox did not become ready");
        sources.push(source);
    }
    let records = RefCell::new(Vec::new());
    let wait_for_requests = async |count: usize| {
        let has_enough =
            async || wait::holds(records.borrow().len() >= count, "too few were requested");
        wait::or_fail(wait::until("snapshots are taken", 2 * WAIT_TIMEOUT, has_enough).await);
    };
    let faults = async {
        wait_for_requests(SNAPSHOTS_PER_ROUND * sources.len()).await;
        let leader = cluster.leader().await;
        cluster.kill_server(leader);
        cluster.start_server(leader);
        wait_for_requests((2 * SNAPSHOTS_PER_ROUND + 1) * sources.len()).await;
        let has_snapshot = async || {
            let is_acknowledged_on_lost_node =
                |snapshot: &SnapshotRecord| snapshot.is_acknowledged && snapshot.is_of_lost_node;
            wait::holds(
                records.borrow().iter().any(is_acknowledged_on_lost_node),
                "no snapshot is acknowledged",
            )
        };
        cluster.wait("the first node has a snapshot", has_snapshot).await;
        cluster.kill_node(0);
        let next_count = records.borrow().len() + 1;
        let _ =
            tokio::time::timeout(INTERRUPTED_SNAPSHOT_TIMEOUT, wait_for_requests(next_count)).await;
    };
    let snapshot_loops = sources
        .iter()
        .enumerate()
        .map(|(index, source)| snapshot_repeatedly(source, index == 0, &records));
    tokio::select! {
        () = Box::pin(faults) => {}
        _ = join_all(snapshot_loops) => {}
    }
    let mut snapshots_taken = records.into_inner();
    let node = cluster.node_name(2);
    join_all(snapshots_taken.iter_mut().map(|snapshot| restore(&client, node, snapshot))).await;
    vec![CheckResult { guarantee: GUARANTEE, verdict: check(&snapshots_taken) }]
}

/// Repeatedly writes and takes a snapshot. Stops after one with an unknown outcome, because it
/// might capture a later write.
async fn snapshot_repeatedly(
    source: &Sandbox,
    is_of_lost_node: bool,
    records: &RefCell<Vec<SnapshotRecord>>,
) {
    for number in 0_u32.. {
        let name = format!("{}-{number}", source.key().name);
        let script = format!("echo {name} > /written");
        if wait::until("the write succeeds", WAIT_TIMEOUT, async || shell(source, &script).await)
            .await
            .is_err()
        {
            break;
        }
        let index = records.borrow().len();
        records.borrow_mut().push(SnapshotRecord {
            name: name.clone(),
            written: format!("{name}\n"),
            is_acknowledged: false,
            is_of_lost_node,
            restored: Err("no restore was attempted".to_owned()),
        });
        if source.snapshot(&name, SnapshotOptions::default()).await.is_err() {
            break;
        }
        records.borrow_mut()[index].is_acknowledged = true;
    }
    std::future::pending().await
}

async fn restore(client: &Client, node: &str, snapshot: &mut SnapshotRecord) {
    let pod = sleeper(&format!("of-{}", snapshot.name), &snapshots::image(&snapshot.name), node);
    let sandbox = Sandbox::create(client, pod).await.expect("failed to create the sandbox");
    let read = async || {
        sandbox.wait_ready(RESTORE_TIMEOUT).await.map_err(|error| error.to_string())?;
        shell(&sandbox, "cat /written").await
    };
    let timeout =
        if snapshot.is_acknowledged { RESTORE_TIMEOUT } else { INTERRUPTED_SNAPSHOT_TIMEOUT };
    snapshot.restored =
        wait::until("the file is read", timeout, read).await.map_err(|error| error.to_string());
}

/// Like `restore_after_losses`, but restarts the lost node, because bug scenarios expect all nodes
/// to run at the end.
pub async fn restore_after_losses_and_heal(cluster: &mut Cluster) -> Vec<CheckResult> {
    let results = restore_after_losses(cluster).await;
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    results
}
