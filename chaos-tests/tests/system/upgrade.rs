//! Upgrades a cluster of the last release to this build, server by server and node by node, under
//! load. `make upgrade` builds that release and names its directory in `BOSS_RELEASE`.

mod containers;
mod forks;
mod hibernation;
mod sandboxes;
mod streams;

use std::{env, path::PathBuf, sync::Arc};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    inspect,
    manifests::shell_pod,
    wait,
    workload::Workload,
};
use boss_proto::{ids::Revision, object::Resource, v1};
use boss_raft_state::ApplyVersion;
use tokio::task::JoinSet;

/// The variable that names the directory with the last release's binaries.
const RELEASE_VARIABLE: &str = "BOSS_RELEASE";
const WRITERS: usize = 4;
/// The number of acknowledged writes to wait for between upgrade steps, so that every mix of
/// versions handles writes.
const WRITES: usize = 50;

fn release_dir() -> PathBuf {
    let dir = env::var_os(RELEASE_VARIABLE).map(PathBuf::from);
    dir.expect("BOSS_RELEASE must name the directory with the last release: run `make upgrade`")
}

async fn check_progress_and_hashes(cluster: &Cluster, workload: &Workload) {
    let before = workload.count();
    cluster
        .wait("the writers make progress", async || {
            let count = workload.count() - before;
            wait::holds(count >= WRITES, format!("{count} were acknowledged"))
        })
        .await;
    let leader = cluster.leader().await;
    let check = cluster.client(leader).check_hashes().await.expect("the hash check runs");
    assert_eq!(check.verdict, "agreed", "{check:?}");
}

/// Waits until every server uses this build's apply version.
async fn wait_for_newest_apply_version(cluster: &Cluster) {
    cluster
        .wait("every server uses the newest apply version", async || {
            let status = cluster.admin().status().await.map_err(|status| status.to_string())?;
            let versions: Vec<_> =
                status.servers.iter().map(|server| server.apply_version).collect();
            let newest = ApplyVersion::NEWEST.number();
            wait::holds(versions.iter().all(|version| *version == newest), format!("{versions:?}"))
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_upgraded_under_load_and_nothing_is_lost_or_restarted() {
    let mut cluster = Cluster::prepare(Spec { servers: 3, nodes: 2, ..Spec::default() });
    cluster.use_release(&release_dir());
    let mut cluster = cluster.bring_up().await;
    let api = cluster.admin();
    let mut processes = Vec::new();
    for name in ["one", "two", "three"] {
        api.create(shell_pod(name, "exec sleep 321")).await.expect("the create succeeds");
        let pod = cluster.wait_for_phase(name, "Running").await;
        processes.push((name, inspect::process_of(&pod).expect("the pod has a process")));
    }
    let workload = Arc::new(Workload::default());
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let servers: Vec<_> = cluster.server_ids().map(|id| cluster.admin_at(id)).collect();
        let workload = workload.clone();
        writers.spawn(async move { workload.write(writer, &servers).await });
    }

    check_progress_and_hashes(&cluster, &workload).await;
    for id in cluster.server_ids() {
        cluster.upgrade_server(id).await;
        check_progress_and_hashes(&cluster, &workload).await;
    }
    wait_for_newest_apply_version(&cluster).await;
    for index in 0..2 {
        cluster.upgrade_node(index).await;
        check_progress_and_hashes(&cluster, &workload).await;
    }

    workload.stop();
    writers.join_all().await;
    for (revision, name) in workload.acknowledged() {
        let found: v1::ServiceAccount = api.get("default", &name).await.expect("the object exists");
        let actual = found.metadata().map(|metadata| Revision(metadata.resource_version));
        assert_eq!(actual, Some(revision), "{name}");
    }
    for (name, process) in processes {
        let pod: v1::Pod = api.get("default", name).await.expect("the object exists");
        assert_eq!(inspect::process_of(&pod), Some(process), "{name} was restarted");
        assert_eq!(pod.spec.unwrap_or_default().sandbox_class, "process");
    }
    cluster.assert_states_are_equal().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prepared_image_runs_on_old_and_new_agents_and_survives_their_upgrade() {
    if boss_chaos_tests::requirements::is_root() {
        crate::images::lazy::check_upgrade(&release_dir()).await;
    }
}
