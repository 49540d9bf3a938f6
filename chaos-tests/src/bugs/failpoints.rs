//! The failpoint tests. Each server or agent is killed at a failpoint while clients work and is
//! then restarted, after which all guarantees must hold. Needs the build with deliberate bugs.
//!
//! The `raft` crate's own tests cover the storage failpoints many times each. These tests cover
//! whole servers, with clients that record their history, and the failpoints outside of storage.

use std::{sync::Arc, time::Duration};

use boss_proto::v1;
use boss_verify::run::{Plan, Scratch, Target, run};
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep};

use super::{ScenarioResult, runner, states};
use crate::{
    bossctl_run::Bossctl,
    checkers::{Verdict, guarantees::CheckResult, violation},
    cluster::{Cluster, Spec},
    history::Recorder,
    manifests::{NAMESPACE, shell_pod},
    process::Exit,
    tokens, wait,
    workload::Stop,
};

/// The kind of process that reaches a failpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessKind {
    /// Servers.
    Servers,
    /// Agents.
    Agents,
}

/// A failpoint and the condition under which it triggers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Failpoint {
    /// The name, as used in the source code.
    pub name: &'static str,
    /// The kind of process that reaches it.
    pub kind: ProcessKind,
    /// The hit on which it triggers. The first hits occur during startup.
    pub trigger_on_hit: u64,
}

const fn server_failpoint(name: &'static str, trigger_on_hit: u64) -> Failpoint {
    Failpoint { name, kind: ProcessKind::Servers, trigger_on_hit }
}

const fn agent_failpoint(name: &'static str) -> Failpoint {
    Failpoint { name, kind: ProcessKind::Agents, trigger_on_hit: 1 }
}

/// The failpoints that a running cluster reaches within seconds.
pub const FAILPOINTS: [Failpoint; 28] = [
    server_failpoint("log.batch.encoded", 60),
    server_failpoint("log.batch.written", 60),
    server_failpoint("log.batch.synced", 60),
    server_failpoint("store.batch.merged", 5),
    server_failpoint("store.batch.written", 5),
    server_failpoint("snapshot.headed", 1),
    server_failpoint("snapshot.written", 1),
    server_failpoint("snapshot.synced", 1),
    server_failpoint("snapshot.renamed", 1),
    server_failpoint("snapshot.listed", 1),
    server_failpoint("write.proposing", 40),
    server_failpoint("write.proposed", 40),
    server_failpoint("forward.sending", 40),
    server_failpoint("forward.answered", 40),
    server_failpoint("append.sending", 60),
    server_failpoint("append.answered", 60),
    server_failpoint("vote.asking", 1),
    server_failpoint("vote.answered", 1),
    server_failpoint("bind.proposing", 1),
    server_failpoint("bind.proposed", 1),
    server_failpoint("revoke.proposing", 1),
    server_failpoint("revoke.proposed", 1),
    agent_failpoint("sandbox.launching"),
    agent_failpoint("sandbox.launched"),
    agent_failpoint("status.writing"),
    agent_failpoint("status.written"),
    agent_failpoint("sandbox.stopping"),
    agent_failpoint("sandbox.stopped"),
];

/// How long the clients work.
const WORKLOAD_DURATION: Duration = Duration::from_secs(6);
/// The interval between checks for killed processes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time allowed for the cluster to recover.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of clients. It is small, so that they contend.
const CLIENTS: u64 = 4;
const SEED: u64 = 11;

/// Kills processes at the failpoint while the workload runs.
#[must_use]
pub fn kill_at(point: Failpoint) -> ScenarioResult {
    let spec = Spec { servers: 3, nodes: 1, small_log: true, ..Spec::default() };
    runner::run_on_new_cluster(spec, |cluster| Box::pin(kill(cluster, point)))
}

async fn kill(cluster: &mut Cluster, point: Failpoint) -> Vec<CheckResult> {
    let mut kills = restart_with_failpoint(cluster, point).await;
    let target = Target {
        servers: cluster.server_ids().map(|id| cluster.admin_at(id)).collect(),
        clients: cluster.server_ids().map(|id| cluster.client(id)).collect(),
    };
    let recorder = Arc::new(Recorder::in_memory());
    let stop = Stop::default();
    let plan =
        Plan { seed: SEED, duration: WORKLOAD_DURATION, clients: CLIENTS, rate: None, faults: 0 };
    let report = {
        let inject = exercise_failpoints(cluster, point, &mut kills);
        Box::pin(run(&target, &Scratch::with_prefix("chaos"), &plan, (&recorder, &stop), inject))
            .await
    };
    let mut results = report.unwrap_or_else(|error| panic!("{error}")).results;
    // This history does not record which faults were active.
    results.retain(|result| result.guarantee != "enough was seen");
    results.push(CheckResult {
        guarantee: "the cluster recovers",
        verdict: check_recovery(cluster).await,
    });
    results.push(CheckResult {
        guarantee: "equal states at equal indexes",
        verdict: check_states_equal(cluster).await,
    });
    let not_reached = || Verdict::Unknown(format!("no process was killed at {}", point.name));
    results.push(CheckResult {
        guarantee: "the failpoint was reached",
        verdict: if kills > 0 { Verdict::Valid } else { not_reached() },
    });
    results
}

/// Restarts the processes with the failpoint enabled, one at a time to keep a majority. Returns how
/// many were killed in the meantime.
async fn restart_with_failpoint(cluster: &mut Cluster, point: Failpoint) -> usize {
    let mut kills = 0;
    match point.kind {
        ProcessKind::Agents => {
            cluster.kill_node(0);
            cluster.set_node_failpoint(0, point.name, point.trigger_on_hit);
            cluster.start_node(0);
        }
        ProcessKind::Servers => {
            for id in cluster.server_ids() {
                cluster.kill_server(id);
                cluster.set_server_failpoint(id, point.name, point.trigger_on_hit);
                cluster.start_server(id);
                kills += wait_until_ready(cluster, id).await;
            }
        }
    }
    kills
}

/// Waits until a server is ready, restarting any process that hits its failpoint first. Returns the
/// number of restarts.
async fn wait_until_ready(cluster: &mut Cluster, id: u64) -> usize {
    let mut kills = 0;
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    while Instant::now() < deadline {
        kills += restart_killed(cluster);
        if crate::http::get_status(&cluster.addresses(id).http, "/readyz")
            .await
            .is_ok_and(|status| status == 200)
        {
            return kills;
        }
        sleep(POLL_INTERVAL).await;
    }
    panic!("timed out waiting for server {id} to become ready");
}

/// Restarts the killed processes and returns their number.
fn restart_killed(cluster: &mut Cluster) -> usize {
    let killed = |exit: Option<Exit>| exit == Some(Exit::Signal(Signal::SIGKILL));
    let servers: Vec<u64> = cluster
        .server_ids()
        .filter(|id| killed(cluster.server(*id).and_then(|process| process.exit())))
        .collect();
    servers.iter().for_each(|id| cluster.start_server(*id));
    let agent = killed(cluster.node(0).and_then(|process| process.exit()));
    if agent {
        cluster.start_node(0);
    }
    servers.len() + usize::from(agent)
}

/// Performs operations that reach the failpoints while the clients work, and restarts killed
/// processes.
async fn exercise_failpoints(cluster: &mut Cluster, point: Failpoint, kills: &mut usize) {
    let deadline = Instant::now() + WORKLOAD_DURATION;
    let mut number = 0;
    while Instant::now() < deadline
        || (*kills == 0 && Instant::now() < deadline + WORKLOAD_DURATION)
    {
        number += 1;
        let name = format!("errand-{number}");
        exercise_once(cluster, &name, number).await;
        for _ in 0..10 {
            *kills += restart_killed(cluster);
            sleep(POLL_INTERVAL).await;
        }
        if point.name.starts_with("vote.") && number == 2 {
            let leader = cluster.leader().await;
            cluster.kill_server(leader);
            cluster.start_server(leader);
        }
    }
}

/// Creates a pod, deletes another, revokes a token and saves a snapshot. Errors are ignored,
/// because any of these may kill a server.
async fn exercise_once(cluster: &Cluster, name: &str, number: usize) {
    let admin = cluster.admin();
    let _ = admin.create(shell_pod(name, "exec sleep 86411")).await;
    if number > 2 {
        let _ = admin.delete::<v1::Pod>(NAMESPACE, &format!("errand-{}", number - 2)).await;
    }
    let bossctl = Bossctl::of(cluster);
    let claims = tokens::claims(cluster, &format!("eve-{number}"), &[]);
    let _ = bossctl.run(&["token", "revoke", claims["jti"].as_str().unwrap_or_default()]).await;
    if number.is_multiple_of(2) {
        let file = cluster.dir().join(format!("{name}.snapshot"));
        let _ = bossctl.run(&["cluster", "snapshot", "save", &file.display().to_string()]).await;
    }
}

async fn check_recovery(cluster: &mut Cluster) -> Verdict {
    let mut last_problem = String::new();
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    while Instant::now() < deadline {
        restart_killed(cluster);
        match check_healthy(cluster).await {
            Ok(()) => return Verdict::Valid,
            Err(problem) => last_problem = problem,
        }
        sleep(POLL_INTERVAL).await;
    }
    violation(last_problem)
}

/// Checks that every server is ready and every existing pod is running.
async fn check_healthy(cluster: &Cluster) -> Result<(), String> {
    for id in cluster.server_ids() {
        let status = crate::http::get_status(&cluster.addresses(id).http, "/readyz").await;
        wait::holds(
            status.as_ref().is_ok_and(|status| *status == 200),
            format!("server-{id}: {status:?}"),
        )?;
    }
    let (pods, _) =
        cluster.admin().list::<v1::Pod>(NAMESPACE).await.map_err(|status| status.to_string())?;
    let not_running =
        pods.iter().find(|pod| pod.status.as_ref().is_none_or(|status| status.phase != "Running"));
    not_running.map_or(Ok(()), |pod| {
        Err(format!("a pod is not running: {:?} {:?}", pod.metadata, pod.status))
    })
}

async fn check_states_equal(cluster: &Cluster) -> Verdict {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let mut verdict = Verdict::Unknown("no server reported its state".to_owned());
    while Instant::now() < deadline && matches!(verdict, Verdict::Unknown(_)) {
        verdict = crate::checkers::states::check(&states::reported_states(cluster).await, 3);
        sleep(POLL_INTERVAL).await;
    }
    verdict
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use super::*;
    use crate::manifests::examples;

    /// Collects the names of all failpoints in the sources under a directory.
    fn collect_failpoints(dir: &Path, found: &mut BTreeSet<String>) {
        for entry in fs::read_dir(dir).expect("failed to list the source directory").flatten() {
            let path = entry.path();
            if path.is_dir() {
                collect_failpoints(&path, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("failed to read the source file");
                let names = text
                    .split("failpoints::reach(\"")
                    .skip(1)
                    .filter_map(|rest| rest.split_once('"'));
                found.extend(names.map(|(name, _)| name.to_owned()));
            }
        }
    }

    #[test]
    fn every_failpoint_of_servers_and_agents_is_in_the_table() {
        let crates = examples().join("../..");
        let mut found = BTreeSet::new();
        // The storage failpoints are in `raft`, whose own tests cover them.
        [
            "server",
            "node/src",
            "node/engine",
            "node/host",
            "node/images",
            "node/network",
            "node/runtime",
            "node/services",
        ]
        .iter()
        .for_each(|sources| collect_failpoints(&crates.join(sources), &mut found));
        assert!(!found.is_empty());
        found.retain(|name| FAILPOINTS.iter().all(|point| point.name != name.as_str()));
        assert!(found.is_empty(), "no test covers the failpoints {found:?}");
    }
}
