//! Runs one sprint: starts a new cluster with isolated machines, runs all workloads under the
//! seed's fault schedule, and checks the observations.

mod backup;
mod checks;
mod clients;
pub(crate) mod convergence;
mod options;
pub mod shrinking;

use std::{
    io::{self, Write},
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use boss_client::Client;
use boss_proto::{ids::Revision, limits::WATCH_HISTORY_EVENTS_MAX, object::Resource};
use futures_util::future::{join_all, pending, select};
use tokio::time::{Instant, sleep};

pub use self::{
    checks::Observations,
    options::{Options, WorkloadKind},
};
pub use crate::checkers::guarantees::CheckResult;
use crate::{
    api::Api,
    audits,
    bossctl_run::Bossctl,
    checkers::{
        Verdict, bindings::Binding, entries::AuditedWrite, replays::Replay,
        restored::RestoredState, states::State,
    },
    cluster::{Cluster, Isolation, Placement, Spec},
    history::Recorder,
    manifests::{NAMESPACE, namespace, record},
    nemesis::{Family, FaultInjector},
    net::{self, Host},
    report::{self, Failover},
    sample::Sampler,
    workload::{
        Stop, binding_watch, compacted,
        containers::Containers,
        horizon::{Horizon, Retention},
        journals::Journals,
        pairs, permissions, quota, tokens,
        watchers::{self, WatchPlan},
    },
};

/// The number of client hosts.
const CLIENT_HOSTS: usize = 2;
/// The fault-free time at the start and at the end, as a baseline.
const FAULT_FREE_TIME: Duration = Duration::from_millis(1_500);
/// The time allowed for recovery after the last fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The size of a fault-injecting disk: the server's reserve, plus space to fill.
const DISK_BYTES: u64 = 384 << 20;
/// The namespace of the set workload.
const MEMBERS: &str = "chaos-members";
/// The namespace of the pair workload.
const PAIRS: &str = "chaos-pairs";
/// The namespaces of the token, permission and quota workloads.
const TOKENS: &str = "chaos-tokens";
const PERMISSIONS: &str = "chaos-rights";
const QUOTA: &str = "chaos-quota";
/// The namespace of the writes around the final compaction.
const COMPACTED: &str = "chaos-compacted";
/// The namespace of the container workload.
const CONTAINERS: &str = "chaos-containers";
/// The name of the object whose creation ends the watches.
const END_MARKER: &str = "end-of-the-sprint";
/// The number of revisions that the watch history certainly retains without compaction. It is half
/// the event limit, because some revisions have several events.
const RETAINED_REVISIONS: u64 = WATCH_HISTORY_EVENTS_MAX as u64 / 2;

/// The outcome of a sprint.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The sprint's options.
    pub options: Options,
    /// The verdict of each guarantee.
    pub results: Vec<CheckResult>,
    /// The number of operations that got a response.
    pub completed: usize,
    /// The family of each fault that took effect.
    pub effective_faults: Vec<Family>,
    /// The write stalls after each fault of the leader.
    pub failovers: Vec<Failover>,
    /// The durations of the cluster's start, of the workload with its recovery, and of the checks.
    pub phase_durations: [Duration; 3],
    /// The directory with the history, logs and report. It is deleted if the sprint passes.
    pub dir: PathBuf,
}

impl Outcome {
    /// Whether every guarantee held conclusively.
    #[must_use]
    pub fn passed(&self) -> bool {
        !self.results.is_empty() && self.results.iter().all(|result| result.verdict.is_valid())
    }

    /// The guarantees that were violated or inconclusive.
    pub fn failures(&self) -> impl Iterator<Item = &CheckResult> {
        self.results.iter().filter(|result| !result.verdict.is_valid())
    }
}

/// Runs a sprint. Its directory under `reports` is kept if it fails or `keep` is set.
pub fn run(options: &Options, reports: &Path, keep: bool) -> io::Result<Outcome> {
    let dir = reports.join(format!("seed-{}", options.seed));
    if dir.exists() {
        std::fs::remove_dir_all(&dir)?;
    }
    std::fs::create_dir_all(&dir)?;
    let sprint = || net::in_new_namespaces(async || sprint(options, &dir).await);
    let outcome = match catch_unwind(AssertUnwindSafe(sprint)) {
        Ok(outcome) => outcome?,
        Err(panic) => {
            let results = vec![harness_failure(&*panic)];
            let options = options.clone();
            let phase_durations = [Duration::ZERO; 3];
            let effective_faults = Vec::new();
            let failovers = Vec::new();
            let outcome = Outcome {
                options,
                results,
                completed: 0,
                effective_faults,
                failovers,
                phase_durations,
                dir,
            };
            report::write_bare(&outcome)?;
            outcome
        }
    };
    if outcome.passed() && !keep {
        std::fs::remove_dir_all(&outcome.dir)?;
    }
    Ok(outcome)
}

/// Converts a panic of the harness into an unknown verdict, which is neither a violation nor a
/// success.
pub(crate) fn harness_failure(panic: &(dyn std::any::Any + Send)) -> CheckResult {
    CheckResult {
        guarantee: "the harness ran without errors",
        verdict: Verdict::Unknown(panic_message(panic)),
    }
}

/// The message of a panic.
fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string))
        .unwrap_or_else(|| "a panic".to_owned())
}

async fn sprint(options: &Options, dir: &Path) -> Outcome {
    let has_family =
        |matches: fn(Family) -> bool| options.families.iter().any(|family| matches(*family));
    let placement = Placement::Isolated(Isolation {
        clients: CLIENT_HOSTS,
        disk_bytes: has_family(Family::breaks_disks).then_some(DISK_BYTES),
        skewed_clocks: has_family(|family| family == Family::Clock),
        relays: has_family(|family| matches!(family, Family::Delay | Family::Reorder)),
    });
    let Options { servers, nodes, profile, .. } = *options;
    let small_log = has_family(|family| family == Family::Snapshot);
    let start_time = Instant::now();
    let mixed_versions = options.bug.is_none();
    let spec = Spec {
        servers,
        nodes,
        profile,
        placement,
        bug: options.bug,
        small_log,
        mixed_versions,
        ..Spec::default()
    };
    let logs = dir.join("logs");
    let mut cluster = Cluster::start_for_report(spec, &logs).await;
    let started = start_time.elapsed();
    let observations = observe(options, &mut cluster, dir).await;
    let observed = start_time.elapsed();
    let results = checks::all(options, &observations);
    let phase_durations = [started, observed - started, start_time.elapsed() - observed];
    // A single server has no failover; its outage is only the time until its restart.
    let failovers = if servers > 1 { report::failovers(&observations.events) } else { Vec::new() };
    let completed = observations.completed();
    let effective_faults = checks::effective_faults(&observations.steps, &observations.events);
    let options = options.clone();
    let dir = dir.to_owned();
    let outcome =
        Outcome { options, completed, effective_faults, failovers, phase_durations, results, dir };
    // A failure to copy the logs does not prevent writing the page.
    for error in [cluster.copy_logs(&logs), report::write(&outcome, &observations)]
        .into_iter()
        .filter_map(Result::err)
    {
        let _ = writeln!(
            io::stderr(),
            "the report in {} is incomplete: {error}",
            outcome.dir.display()
        );
    }
    outcome
}

/// Runs the workloads and faults, and collects all observations.
async fn observe(options: &Options, cluster: &mut Cluster, dir: &Path) -> Observations {
    let containers = if options.has_containers() {
        let records = dir.join("records");
        let started = Containers::start(cluster, CONTAINERS, &records).await;
        Some(started.unwrap_or_else(|problem| panic!("{problem}")))
    } else {
        None
    };
    let start = prepare(cluster).await;
    let recorder =
        Recorder::create(&dir.join("history.jsonl")).expect("failed to create the history file");
    let recorder = Arc::new(recorder);
    let stop = Stop::default();
    let sampler = Sampler::new(recorder.started());
    let locks = cluster.dir().join("locks");
    let threads = clients::start(options, cluster, &recorder, &stop, &locks);
    let watchers: Vec<Client> = cluster.server_ids().map(|id| cluster.client(id)).collect();
    let addresses: Vec<(u64, String)> =
        cluster.server_ids().map(|id| (id, cluster.addresses(id).http.clone())).collect();
    let steps = options.steps();
    let observed_bindings = Mutex::new(Vec::new());
    // Each agent may have a copy with its own journal.
    let agents = (0..options.nodes).flat_map(|index| {
        let name = cluster.node_name(index);
        [
            (name.to_owned(), cluster.node_state_dir(index)),
            (format!("a copy of {name}"), cluster.node_copy_state_dir(index)),
        ]
    });
    let journals = Journals::new(recorder.started(), agents.collect());

    let finished = Stop::default();
    let horizon = Horizon::default();
    let compactions = options.compactions();
    let watching = WatchPlan {
        namespace: NAMESPACE,
        start,
        end: END_MARKER,
        horizon: &horizon,
        compactions: &compactions,
    };
    let watch_tasks = watchers::watch_all(&watchers, watching, &finished);
    let sampling =
        join_all(addresses.iter().map(|(id, address)| sampler.sample_server(*id, address)));
    let context = SprintContext {
        recorder: &recorder,
        stop: &stop,
        sampler: &sampler,
        locks: &locks,
        containers: containers.as_ref(),
        watching,
    };
    let driver = async {
        let final_state = drive(options, cluster, &steps, threads, &context).await;
        finished.set();
        final_state
    };
    let binding = async {
        if options.clients().iter().any(|client| client.work == WorkloadKind::Pods) {
            binding_watch::watch_pods(
                &watchers[0],
                start,
                &observed_bindings,
                horizon.register(Retention::Everything, start),
            )
            .await
        } else {
            // Without pods, a watch would get no events and would hold back compaction.
            pending().await
        }
    };
    let all_tasks = async {
        tokio::join!(driver, watch_tasks, sampling, journals.poll_until_stopped(&finished))
    };
    let (mut final_state, watched) = match select(Box::pin(all_tasks), Box::pin(binding)).await {
        futures_util::future::Either::Left(((final_state, watched, ..), _)) => {
            (final_state, watched)
        }
        futures_util::future::Either::Right((problem, all_tasks)) => {
            let (mut final_state, watched, ..) = all_tasks.await;
            final_state.problems.push(problem);
            (final_state, watched)
        }
    };
    // All watches have ended, so compacting is safe. Skip this if the cluster did not recover.
    if options.work.contains(&WorkloadKind::Compaction) && final_state.problems.is_empty() {
        final_state.compacted = Some(check_watches_around_compaction(cluster).await);
    }
    final_state.panics = cluster.panics();
    Observations {
        events: recorder.events().expect("failed to read the history"),
        samples: sampler.samples(),
        steps,
        watched,
        bindings: observed_bindings.into_inner().unwrap_or_else(PoisonError::into_inner),
        executions: journals.executions(),
        final_state,
    }
}

/// Creates the objects that the workloads need. Returns the revision from which everything is
/// watched.
async fn prepare(cluster: &Cluster) -> Revision {
    let admin = cluster.admin();
    for name in [MEMBERS, PAIRS, TOKENS, PERMISSIONS, QUOTA] {
        admin.create(namespace(name)).await.expect("the cluster is fresh");
    }
    pairs::prepare(&cluster.client(1), PAIRS).await.expect("the cluster is fresh");
    tokens::prepare(&admin, TOKENS).await.expect("the cluster is fresh");
    permissions::prepare(&admin, PERMISSIONS).await.expect("the cluster is fresh");
    quota::prepare(&admin, QUOTA).await.expect("the cluster is fresh");
    admin.create(record("start-of-the-sprint", "x")).await.expect("the cluster is fresh").revision
}

struct SprintContext<'a> {
    recorder: &'a Arc<Recorder>,
    stop: &'a Stop,
    sampler: &'a Sampler,
    locks: &'a Path,
    containers: Option<&'a Containers>,
    watching: WatchPlan<'a>,
}

/// The observations that are collected at the end of a sprint.
#[derive(Debug, Clone, Default)]
pub struct FinalState {
    /// The processes that exited or did not recover, and other problems.
    pub problems: Vec<String>,
    /// The number of injected faults that had no effect.
    pub ineffective_faults: usize,
    /// The state of each server.
    pub states: Vec<State>,
    /// The state of each pod after recovery.
    pub pods: Vec<crate::checkers::pods::PodState>,
    /// Each server's audit records of applied entries.
    pub entries: Vec<(u64, Vec<AuditedWrite>)>,
    /// The contents of the cluster restored from the backup, if one was taken.
    pub restored: Option<RestoredState>,
    /// The register events that each server replayed.
    pub replayed: Vec<Replay>,
    /// The verdict on watches around the final compaction, if that check ran.
    pub compacted: Option<Verdict>,
    /// The guarantees of the container workload; empty without it.
    pub containers: Vec<CheckResult>,
    /// The panics of all processes.
    pub panics: Vec<String>,
}

/// The pod bindings that a watch delivered.
pub(crate) type Bindings = Vec<Binding>;

async fn drive(
    options: &Options,
    cluster: &mut Cluster,
    steps: &[crate::nemesis::Step],
    threads: Vec<std::thread::JoinHandle<()>>,
    context: &SprintContext<'_>,
) -> FinalState {
    let mut final_state = FinalState::default();
    // Without clients, there are no responses to wait for.
    let responses_min =
        if options.clients().is_empty() { 0 } else { 2 * options.responses_per_phase() };
    final_state
        .problems
        .extend(convergence::wait_for_progress(context.recorder, 0, responses_min).await.err());
    let start_time = Instant::now();
    let other_hosts: Vec<Host> =
        (0..CLIENT_HOSTS).map(Host::client).chain((0..options.nodes).map(Host::node)).collect();
    let bossctl = Bossctl::of(cluster);
    let dir = cluster.dir().to_owned();
    let saving = async {
        let is_enabled = options.work.contains(&WorkloadKind::Backup);
        if is_enabled {
            Some(backup::save(&bossctl, &dir, context.recorder, options.seed).await)
        } else {
            None
        }
    };
    let servers = cluster.endpoints().open();
    let healed = Stop::default();
    let container_churn = async {
        if let Some(containers) = context.containers {
            containers.run(options.seed, &servers, &healed).await;
        }
    };
    let injecting = async {
        let ineffective = FaultInjector::new(cluster, context.recorder, other_hosts)
            .execute(start_time, steps)
            .await;
        // Keep changing the workloads for most of the sprint, even if it has few or no faults.
        sleep(options.duration.saturating_sub(start_time.elapsed() + FAULT_FREE_TIME)).await;
        healed.set();
        ineffective
    };
    let (saved, ineffective, ()) =
        Box::pin(async { tokio::join!(saving, injecting, container_churn) }).await;
    final_state.ineffective_faults = ineffective;
    final_state.problems.extend(convergence::recover(cluster).await.err());
    let completed = context.recorder.completed();
    sleep(options.duration.saturating_sub(start_time.elapsed()).max(FAULT_FREE_TIME)).await;
    final_state.problems.extend(
        convergence::wait_for_progress(context.recorder, completed, responses_min).await.err(),
    );
    context.stop.set();
    final_state.problems.extend(convergence::join(threads).await);
    if let Some(containers) = context.containers {
        final_state.containers = containers.check(cluster).await;
    }
    final_state.problems.extend(convergence::unexpected_exits(cluster, options.nodes));
    collect_final_state(cluster, context, &mut final_state).await;
    match saved {
        Some(Ok(saved)) => match backup::restore(cluster, &saved).await {
            Ok(restored) => final_state.restored = Some(restored),
            Err(problem) => final_state.problems.push(problem),
        },
        Some(Err(problem)) => final_state.problems.push(problem),
        None => {}
    }
    context.sampler.stop();
    final_state
}

/// Collects the final observations after recovery.
async fn collect_final_state(
    cluster: &Cluster,
    context: &SprintContext<'_>,
    final_state: &mut FinalState,
) {
    final_state
        .problems
        .extend(convergence::wait_for_watches(context.watching.horizon).await.err());
    match end_watches(cluster, context.watching).await {
        Ok(replayed) => final_state.replayed = replayed,
        Err(problem) => final_state.problems.push(problem),
    }
    final_state.problems.extend(clients::list_on_all_servers(cluster, context.recorder).await);
    match convergence::pods(cluster, context).await {
        Ok(pods) => final_state.pods = pods,
        Err(problem) => final_state.problems.push(problem),
    }
    final_state.states = convergence::states(cluster).await;
    for id in cluster.running_servers() {
        match audits::read_writes(&cluster.data_dir(id).join("audit")) {
            Ok(records) => final_state.entries.push((id, records)),
            Err(error) => final_state
                .problems
                .push(format!("failed to read the audit log of server-{id}: {error}")),
        }
    }
}

/// Makes the last write, then has each server replay its watch history.
async fn end_watches(cluster: &Cluster, watching: WatchPlan<'_>) -> Result<Vec<Replay>, String> {
    let ids = cluster.running_servers();
    let last = cluster
        .client(ids[0])
        .create(watchers::end_marker(watching.namespace, watching.end).into_object())
        .await;
    let last = last.map_err(|error| format!("the final write failed: {error}"))?;
    let revision = last.metadata().map_or(0, |metadata| metadata.resource_version);
    let oldest_retained =
        watching.horizon.compacted().max(Revision(revision.saturating_sub(RETAINED_REVISIONS)));
    let after = watching.start.max(oldest_retained);
    let replay = move |server: u64| async move {
        let events = watchers::replay(&cluster.admin_at(server), watching, after).await;
        Replay { server, after: after.0, events }
    };
    Ok(join_all(ids.into_iter().map(replay)).await)
}

async fn check_watches_around_compaction(cluster: &Cluster) -> Verdict {
    let ids = cluster.running_servers();
    let servers: Vec<Api> = ids.iter().map(|id| cluster.admin_at(*id)).collect();
    compacted::check(&servers, &cluster.client(ids[0]), COMPACTED).await
}
