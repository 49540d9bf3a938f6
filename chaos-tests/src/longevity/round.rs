//! One round of the longevity test: the workloads and checkers of `bossctl verify`, pod and
//! container churn, and some faults. Afterwards, everything that the round created is deleted and
//! compacted.

use std::{sync::Arc, time::Duration};

use boss_proto::{object::Resource, v1};
use tokio::time::{Instant, sleep};

use super::Options;
use crate::{
    api::Api,
    checkers::states,
    cluster::Cluster,
    history::Recorder,
    http,
    manifests::{NAMESPACE, name_of},
    nemesis::{Family, FaultInjector, Plan, schedule},
    net::Host,
    sample,
    sprint::convergence,
    wait,
    workload::{
        Stop,
        containers::{self, Containers},
        pods::Pods,
    },
};
use boss_verify::run::{self, Report, Scratch, Target};

/// The duration of a round's workload.
const ROUND_DURATION: Duration = Duration::from_secs(6);
/// The fault-free time at the start and at the end of a round.
const QUIET_MS: u64 = 1_000;
/// Operations per second. The rate is modest, because leaks depend on repetition and not on load.
const RATE: f64 = 200.0;
/// The number of register clients.
const CLIENTS: u64 = 4;
/// The timeout for deleting a round's objects.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The fault families. None restarts a process, because that would reset its resource usage.
pub(super) const FAMILIES: [Family; 4] =
    [Family::Pause, Family::Partition, Family::Loss, Family::Transfer];

/// Runs one round and returns its report. An error names a process that exited or did not recover.
pub(super) async fn run(
    options: &Options,
    number: u64,
    recorder: &Arc<Recorder>,
    cluster: &mut Cluster,
) -> Result<Report, String> {
    let seed = options.seed.wrapping_add(number);
    let steps = schedule::plan(seed, &faults(options));
    let stop = Stop::default().with_rate(RATE);
    let plan = run::Plan {
        seed,
        duration: ROUND_DURATION,
        clients: CLIENTS,
        rate: Some(RATE),
        faults: steps.len(),
    };
    let target = target(cluster);
    let containers = if options.nodes > 0 && containers::unsupported_reason().is_none() {
        let namespace = format!("containers-{number}");
        let records = cluster.dir().join(&namespace);
        Some(Containers::start(cluster, &namespace, &records).await?)
    } else {
        None
    };
    let scratch = Scratch::with_prefix(&format!("round-{number}"));
    let locks = cluster.dir().join("locks");
    let other_hosts: Vec<Host> = (0..options.nodes).map(Host::node).collect();
    let churn_stop = stop.child(RATE);
    let pods = Pods::new(recorder.clone(), churn_stop.clone(), &locks)
        .map_err(|error| error.to_string())?;
    let inject = async {
        let pod_churn = async {
            if options.nodes > 0 {
                pods.run(seed, &target.servers).await;
            }
        };
        let container_churn = async {
            if let Some(containers) = &containers {
                containers.run(seed, &target.servers, &churn_stop).await;
            }
        };
        let timer = async {
            sleep(ROUND_DURATION).await;
            churn_stop.set();
        };
        let mut injector = FaultInjector::new(cluster, recorder, other_hosts);
        tokio::join!(
            Box::pin(injector.execute(Instant::now(), &steps)),
            Box::pin(pod_churn),
            Box::pin(container_churn),
            timer,
        );
    };
    let report = run::run(&target, &scratch, &plan, (recorder, &stop), Box::pin(inject)).await;
    let mut report = report.map_err(|error| format!("round {number}: {error}"))?;
    let exits = convergence::unexpected_exits(cluster, options.nodes);
    wait::holds(exits.is_empty(), exits.join("; "))?;
    convergence::recover(cluster).await?;
    if let Some(containers) = containers {
        report.results.extend(containers.check(cluster).await);
        containers.remove(cluster).await?;
    }
    check_states_equal(cluster).await?;
    clean_up(cluster, &target, &scratch).await?;
    Ok(report)
}

/// Checks that all servers have, and always had, equal states. A diverged server repairs itself,
/// but its metrics still show that, because no process restarts.
async fn check_states_equal(cluster: &Cluster) -> Result<(), String> {
    let states = convergence::states(cluster).await;
    let verdict = states::check(&states, cluster.running_servers().len());
    wait::holds(verdict.is_valid(), format!("{verdict:?}"))?;
    for id in cluster.running_servers() {
        let response = http::get(&cluster.addresses(id).http, "/metrics").await;
        let (_, text) = response.map_err(|error| format!("server-{id}: {error}"))?;
        let differs = sample::parse_metrics(&text).is_some_and(|metrics| metrics.differs);
        wait::holds(
            !differs,
            format!("server-{id} reports that the servers' states differ, or had differed"),
        )?;
    }
    Ok(())
}

fn faults(options: &Options) -> Plan {
    let until_ms = u64::try_from(ROUND_DURATION.as_millis()).unwrap_or(u64::MAX) - QUIET_MS;
    let servers = options.servers as u64;
    let nodes = options.nodes;
    // No fault-free interval is required, because other rounds provide responses between faults.
    Plan { servers, nodes, families: FAMILIES.to_vec(), from_ms: QUIET_MS, until_ms, served_ms: 0 }
}

/// Creates new clients for each round, because credentials expire.
fn target(cluster: &Cluster) -> Target {
    Target {
        servers: cluster.server_ids().map(|id| cluster.admin_at(id)).collect(),
        clients: cluster.server_ids().map(|id| cluster.client(id)).collect(),
    }
}

/// Deletes the round's objects and compacts the history. Otherwise, data with time or count limits
/// would keep growing throughout the test.
async fn clean_up(cluster: &Cluster, target: &Target, scratch: &Scratch) -> Result<(), String> {
    let admin = cluster.admin();
    let deletion =
        wait::until("all pods are deleted", CLEANUP_TIMEOUT, async || remove_pods(&admin).await);
    deletion.await.map_err(|timed_out| timed_out.to_string())?;
    let client = &target.clients[0];
    if let Some((name, reason)) = scratch.remove(client, CLEANUP_TIMEOUT).await.first() {
        return Err(format!("failed to delete namespace {name}: {reason}"));
    }
    client
        .compact(None)
        .await
        .map(drop)
        .map_err(|error| format!("failed to compact the history: {error}"))
}

async fn remove_pods(admin: &Api) -> Result<(), String> {
    let (pods, _) = admin.list::<v1::Pod>(NAMESPACE).await.map_err(|status| status.to_string())?;
    for pod in pods
        .iter()
        .filter(|pod| pod.metadata().is_some_and(|metadata| metadata.deletion_timestamp.is_none()))
    {
        let deleted = admin.delete::<v1::Pod>(NAMESPACE, name_of(pod.metadata())).await;
        deleted.map_err(|status| status.to_string())?;
    }
    wait::holds(pods.is_empty(), format!("{} pods still exist", pods.len()))
}
