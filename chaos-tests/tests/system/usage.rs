//! Tests `bossctl usage` with sandboxes whose consumption is known.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

use std::fs;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    wait,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;
use tokio::time::Instant;

use crate::snapshots::apply;

/// Holds 64 MiB while a loop takes one second of CPU time. `ulimit -t` counts clock ticks, and on a
/// busy machine would end the loop up to a fifth early.
const WORK: &str = "busybox dd if=/dev/zero bs=64M count=1 | \
    until read -r _ _ _ _ _ _ _ _ _ _ _ _ _ user system _ </proc/self/stat; \
    [ $((user + system)) -ge 100 ]; do :; done";
const TENANT: [&str; 2] = [
    "kind: Namespace\nmetadata: {name: team}",
    "kind: RoleBinding\nmetadata: {name: eve, namespace: team}\n\
     roleRef: {kind: ClusterRole, name: view}\nsubjects: [{kind: User, name: eve}]",
];
const CLAIM: &str = "kind: PersistentVolumeClaim\nmetadata: {name: data, namespace: team}\n\
                     spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}";

async fn start(servers: usize) -> Cluster {
    let cluster = Cluster::prepare(Spec { servers, ..Spec::default() });
    shell_image::preload(cluster.layout()).unwrap();
    for id in cluster.server_ids() {
        collect_every_second(&cluster, id);
    }
    cluster.bring_up().await
}

fn collect_every_second(cluster: &Cluster, id: u64) {
    let path = cluster.layout().server_directory(cluster.addresses(id)).join("server.toml");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, format!("{text}\n[usage]\ninterval_seconds = 1\n")).unwrap();
}

async fn run(cluster: &Cluster, options: &str, script: &str) {
    let line = format!("run --network none {options} localhost/shell sh -c");
    let args: Vec<_> = line.split(' ').chain([script]).collect();
    Bossctl::of(cluster).succeed(&args).await;
}

fn request(namespace: &str) -> v1::GetUsageRequest {
    v1::GetUsageRequest { namespace: namespace.to_owned(), ..Default::default() }
}

/// Waits until the namespace has the usage of exactly `runs` runs of [`WORK`].
async fn wait_for_runs(cluster: &Cluster, namespace: &str, runs: u32) -> v1::NamespaceUsage {
    let client = cluster.client(1);
    let cpu_seconds = f64::from(runs) - 0.1..f64::from(runs) + 0.7;
    let is_recorded = async || {
        let report = client.usage_report(request(namespace)).await;
        let usage = report.map_err(|error| error.to_string())?.items.pop().unwrap_or_default();
        let is_exact = usage.starts == u64::from(runs) && cpu_seconds.contains(&usage.cpu_seconds);
        wait::holds(is_exact, format!("{usage:?}")).map(|()| usage)
    };
    cluster.wait(format!("{runs} runs are recorded in {namespace}"), is_recorded).await
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_is_collected_without_a_direct_tunnel_and_other_calls_still_get_one() {
    let cluster = start(3).await;
    let has_logged = |id: u64, text| cluster.log_of(&format!("server-{id}")).contains(text);
    let first_leader = cluster.leader().await;
    if has_logged(first_leader, "node connected") {
        cluster.client(first_leader).transfer_leader(None).await.unwrap();
    }
    let leader = cluster.leader().await;
    run(&cluster, "--detach --name worker", WORK).await;
    wait_for_runs(&cluster, "default", 1).await;
    assert!(!has_logged(leader, "direct tunnel open"));

    let server = &cluster.addresses(leader).api;
    Bossctl::of(&cluster).succeed(&["--server", server, "logs", "worker"]).await;
    let is_direct = async || {
        let messages = ["direct tunnel open", "node connected"];
        wait::holds(messages.iter().any(|text| has_logged(leader, text)), "it is relayed")
    };
    cluster.wait("the node has dialled the leader", is_direct).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_sandbox_is_counted_and_only_its_tenant_and_administrators_see_it() {
    let cluster = start(1).await;
    let bossctl = Bossctl::of(&cluster);
    apply(&bossctl, &[TENANT[0], TENANT[1], CLAIM]).await;
    let started = Instant::now();
    run(&cluster, "--rm -n team", WORK).await;
    let gib_seconds = 0.03..0.1 * started.elapsed().as_secs_f64();
    run(&cluster, "--rm", "true").await;
    let usage = wait_for_runs(&cluster, "team", 1).await;
    assert!(gib_seconds.contains(&(usage.memory_gib_hours * 3_600.0)), "{usage:?}");
    assert_eq!(usage.stored_bytes, 1 << 30);

    let eve = cluster.user_client("eve", 1);
    let has_all = async || {
        let json = bossctl.succeed(&["usage", "-A", "--since", "24h", "-o", "json"]).await;
        let report: serde_json::Value = serde_json::from_str(&json).unwrap();
        let items = &report["items"];
        let has_storage = items[1]["storageGibHours"].as_f64().is_some_and(|hours| hours > 0.0);
        wait::holds(items[0]["starts"] == 1 && has_storage, json)
    };
    cluster.wait("the shortest sandbox and the claim are recorded", has_all).await;
    assert_eq!(eve.usage_report(request("team")).await.unwrap().items.len(), 1);
    for namespace in ["", "default"] {
        let error = eve.usage_report(request(namespace)).await.unwrap_err().to_string();
        assert!(error.contains("pods"), "{error}");
    }
    for (line, problem) in [
        ("delete usagerecords cursors-0", "servers only"),
        ("usage --since 1h --until 3h", "after the end"),
    ] {
        let output = bossctl.run(&line.split(' ').collect::<Vec<_>>()).await;
        assert!(output.code != 0 && output.stderr.contains(problem), "{output:?}");
    }

    bossctl.succeed(&["delete", "namespace", "team"]).await;
    cluster.wait_until_deleted::<v1::Namespace>("", "team").await;
    apply(&bossctl, &TENANT).await;
    assert!(wait_for_runs(&cluster, "team", 1).await.deleted);
    assert_eq!(eve.usage_report(request("team")).await.unwrap().items, []);
    let table = bossctl.succeed(&["usage", "-A"]).await;
    assert!(table.contains("team (deleted)"), "{table}");
    let csv = bossctl.succeed(&["usage", "-A", "-o", "csv"]).await;
    assert!(csv.contains("Z,\"team\",true,1,"), "{csv}");
}

mod long {
    use boss_chaos_tests::inspect;

    use super::*;
    use crate::restore::{restore_alongside, switch_to_restored};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_restored_cluster_recovers_the_usage_since_its_backup() {
        let mut cluster = start(1).await;
        run(&cluster, "--rm", WORK).await;
        wait_for_runs(&cluster, "default", 1).await;
        let after_snapshot = async |cluster: &Cluster| {
            for runs in 2..=3 {
                run(cluster, "--rm", WORK).await;
                wait_for_runs(cluster, "default", runs).await;
            }
        };
        let id = restore_alongside(&mut cluster, after_snapshot).await;
        cluster.stop_server(id).await;
        collect_every_second(&cluster, id);
        cluster.start_server(id);
        cluster.wait_for_server(id).await;
        switch_to_restored(&mut cluster, id).await;
        // Batches arrive in order, so this run's is the last.
        let bossctl = Bossctl::of(&cluster);
        apply(&bossctl, &TENANT).await;
        run(&cluster, "--rm -n team", "true").await;
        let has_caught_up = async || {
            let csv = bossctl.succeed(&["usage", "-A", "-o", "csv"]).await;
            if csv.contains("team") { Ok(csv) } else { Err(csv) }
        };
        let csv = cluster.wait("the run after the restore is recorded", has_caught_up).await;
        assert!(csv.contains("\"default\",false,3,"), "{csv}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn usage_counts_once_across_agent_restarts_and_leader_changes_and_outlives_its_node() {
        let mut cluster = start(3).await;
        run(&cluster, "-d --name steady", &format!("{WORK}; sleep 600")).await;
        wait_for_runs(&cluster, "default", 1).await;

        run(&cluster, "-d --name unattended", &format!("sleep 2; {WORK}")).await;
        let pod = cluster.wait_for_phase("unattended", "Running").await;
        let process = inspect::process_of(&pod).unwrap();
        cluster.kill_node(0);
        let has_exited = async || wait::holds(!process.is_alive(), "it is running");
        cluster.wait("the sandbox exits while no agent runs", has_exited).await;
        cluster.start_node(0);
        wait_for_runs(&cluster, "default", 2).await;

        for runs in 3..=4 {
            run(&cluster, "--rm", WORK).await;
            let leader = cluster.leader().await;
            cluster.kill_server(leader);
            cluster.kill_node(0);
            cluster.start_node(0);
            wait_for_runs(&cluster, "default", runs).await;
            cluster.start_server(leader);
            cluster.wait_for_server(leader).await;
        }

        cluster.kill_node(0);
        Bossctl::of(&cluster).succeed(&["delete", "node", cluster.node_name(0)]).await;
        wait_for_runs(&cluster, "default", 4).await;
    }
}
