//! One sprint: a fresh cluster on hosts of its own, clients of every workload, the faults of a seed, and the judgement of
//! what was seen. Decides nothing itself: the schedule, the workloads and the judges do.

mod backup;
mod clients;
mod judge;
mod options;
pub(crate) mod settling;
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
    judge::Seen,
    options::{Options, Work},
};
pub use crate::checkers::judged::Judged;
use crate::{
    api::Api,
    audits,
    bossctl_run::Bossctl,
    checkers::{
        Verdict, bindings::Bound, entries::Kept, restored::Restored, retold::Retold, states::State,
    },
    cluster::{Apart, Cluster, Spec, Where},
    history::Recorder,
    manifests::{NAMESPACE, namespace, record},
    nemesis::{Disturber, Family},
    net::{self, Host},
    report::{self, Failover},
    sample::Sampler,
    workload::{
        Stop, bound, compacted,
        containers::Containers,
        following::{self, Watching},
        horizon::{Horizon, Needs},
        journals::Journals,
        pairs, quota, rights, tokens,
    },
};

/// Hosts of clients.
const CLIENT_HOSTS: usize = 2;
/// Quiet before the first fault and after the last, so that something is known of both.
const QUIET: Duration = Duration::from_millis(1_500);
/// After the last fault has ended, everything works again by then.
const RECOVERY: Duration = Duration::from_secs(60);
/// What a server's disk holds when disks are to be broken: its reserve, and something to fill.
const DISK_BYTES: u64 = 384 << 20;
/// Where the members of the set are, and nothing else.
const MEMBERS: &str = "chaos-members";
/// Where the pairs are, and nothing else.
const PAIRS: &str = "chaos-pairs";
/// Where bearers of tokens read and write, tenants with and without a right, and clients under a quota.
const TOKENS: &str = "chaos-tokens";
const RIGHTS: &str = "chaos-rights";
const QUOTA: &str = "chaos-quota";
/// Where is written around the last compaction.
const COMPACTED: &str = "chaos-compacted";
/// The namespace of the container workload.
const CONTAINERS: &str = "chaos-containers";
/// The object that ends the watches.
const END: &str = "end-of-the-sprint";
/// Over so many revisions the history of watches reaches back, if nobody has it forgotten: some have more than one event.
const REACH: u64 = WATCH_HISTORY_EVENTS_MAX as u64 / 2;

/// What became of a sprint.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// What it was made of.
    pub options: Options,
    /// One for each promise.
    pub judged: Vec<Judged>,
    /// Answered operations of all workloads.
    pub answered: usize,
    /// The kinds of the faults that took hold, one for each.
    pub in_force: Vec<Family>,
    /// How long writers waited when the leader was taken away.
    pub failovers: Vec<Failover>,
    /// For the start of the cluster, for the clients' work and all that follows it, and for the judges.
    pub took: [Duration; 3],
    /// Where history, logs and report are; kept unless everything was as it should be.
    pub folder: PathBuf,
}

impl Outcome {
    /// Whether every promise was kept, and enough was seen to say so.
    #[must_use]
    pub fn is_good(&self) -> bool {
        !self.judged.is_empty() && self.judged.iter().all(|judged| judged.verdict.is_valid())
    }

    /// The promises that were not.
    pub fn broken(&self) -> impl Iterator<Item = &Judged> {
        self.judged.iter().filter(|judged| !judged.verdict.is_valid())
    }
}

/// Runs a sprint and keeps its folder under `reports` if it was not good, or if `keep` says so.
pub fn run(options: &Options, reports: &Path, keep: bool) -> io::Result<Outcome> {
    let folder = reports.join(format!("seed-{}", options.seed));
    if folder.exists() {
        std::fs::remove_dir_all(&folder)?;
    }
    std::fs::create_dir_all(&folder)?;
    let sprint = || net::on_own_machine(async || Box::pin(sprint(options, &folder)).await);
    let outcome = match catch_unwind(AssertUnwindSafe(sprint)) {
        Ok(outcome) => outcome?,
        Err(panic) => {
            let judged = vec![no_verdict(&*panic)];
            let options = options.clone();
            let took = [Duration::ZERO; 3];
            let in_force = Vec::new();
            let failovers = Vec::new();
            let outcome =
                Outcome { options, judged, answered: 0, in_force, failovers, took, folder };
            report::write_bare(&outcome)?;
            outcome
        }
    };
    if outcome.is_good() && !keep {
        std::fs::remove_dir_all(&outcome.folder)?;
    }
    Ok(outcome)
}

/// What a panic of the harness comes to: what it expects of every cluster did not hold. That is no verdict, and no
/// success either.
pub(crate) fn no_verdict(panic: &(dyn std::any::Any + Send)) -> Judged {
    Judged { promise: "the harness could do its work", verdict: Verdict::Unknown(text_of(panic)) }
}

/// What a panic said.
fn text_of(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string))
        .unwrap_or_else(|| "a panic".to_owned())
}

async fn sprint(options: &Options, folder: &Path) -> Outcome {
    let has = |wanted: fn(Family) -> bool| options.families.iter().any(|family| wanted(*family));
    let place = Where::Apart(Apart {
        clients: CLIENT_HOSTS,
        disk_bytes: has(Family::breaks_disks).then_some(DISK_BYTES),
        wrong_clocks: has(|family| family == Family::Clock),
        wires: has(|family| matches!(family, Family::Delay | Family::Reorder)),
    });
    let Options { servers, nodes, profile, .. } = *options;
    let small_log = has(|family| family == Family::Snapshot);
    let began = Instant::now();
    let former = options.bug.is_none();
    let spec = Spec {
        servers,
        nodes,
        profile,
        place,
        bug: options.bug,
        small_log,
        former,
        ..Spec::default()
    };
    let logs = folder.join("logs");
    let mut cluster = Box::pin(Cluster::start_for_report(spec, &logs)).await;
    let started = began.elapsed();
    let seen = Box::pin(observe(options, &mut cluster, folder)).await;
    let observed = began.elapsed();
    let judged = judge::all(options, &seen);
    let took = [started, observed - started, began.elapsed() - observed];
    // Nobody takes over from the only server: what passes there is the wait until it is started again.
    let failovers = if servers > 1 { report::failovers(&seen.events) } else { Vec::new() };
    let answered = seen.answered();
    let in_force = judge::in_force(&seen.steps, &seen.events);
    let options = options.clone();
    let folder = folder.to_owned();
    let outcome = Outcome { options, answered, in_force, failovers, took, judged, folder };
    // The page is there without the logs, too.
    for error in [cluster.copy_logs(&logs), report::write(&outcome, &seen)]
        .into_iter()
        .filter_map(Result::err)
    {
        let _ = writeln!(
            io::stderr(),
            "the report in {} is not whole: {error}",
            outcome.folder.display()
        );
    }
    outcome
}

/// Everything between the start of the cluster and the judgement.
async fn observe(options: &Options, cluster: &mut Cluster, folder: &Path) -> Seen {
    let containers = if options.has_containers() {
        let records = folder.join("records");
        let started = Box::pin(Containers::start(cluster, CONTAINERS, &records)).await;
        Some(started.unwrap_or_else(|problem| panic!("{problem}")))
    } else {
        None
    };
    let start = prepare(cluster).await;
    let recorder =
        Recorder::create(&folder.join("history.jsonl")).expect("the folder of the report is ours");
    let recorder = Arc::new(recorder);
    let stop = Stop::default();
    let sampler = Sampler::new(recorder.began());
    let locks = cluster.folder().join("locks");
    let threads = clients::start(options, cluster, &recorder, &stop, &locks);
    let watchers: Vec<Client> = cluster.server_ids().map(|id| cluster.client(id)).collect();
    let addresses: Vec<(u64, String)> =
        cluster.server_ids().map(|id| (id, cluster.addresses(id).http.clone())).collect();
    let steps = options.steps();
    let bound = Mutex::new(Vec::new());
    // Each may have a copy that keeps a journal of its own.
    let agents = (0..options.nodes).flat_map(|index| {
        let name = cluster.node_name(index);
        [
            (name.to_owned(), cluster.state_of(index)),
            (format!("a copy of {name}"), cluster.state_of_copy(index)),
        ]
    });
    let journals = Journals::new(recorder.began(), agents.collect());

    let over = Stop::default();
    let horizon = Horizon::default();
    let compactions = options.compactions();
    let watching = Watching {
        namespace: NAMESPACE,
        start,
        end: END,
        horizon: &horizon,
        compactions: &compactions,
    };
    let following = following::all(&watchers, watching, &over);
    let sampling = join_all(addresses.iter().map(|(id, address)| sampler.follow(*id, address)));
    let ending = Ending {
        recorder: &recorder,
        stop: &stop,
        sampler: &sampler,
        locks: &locks,
        containers: containers.as_ref(),
        watching,
    };
    let conducting = async {
        let closing = conduct(options, cluster, &steps, threads, &ending).await;
        over.set();
        closing
    };
    let binding = async {
        if options.clients().iter().any(|client| client.work == Work::Pods) {
            bound::pods(&watchers[0], start, &bound, horizon.reader(Needs::Everything, start)).await
        } else {
            // A watch that is told nothing would hold up what may be forgotten.
            pending().await
        }
    };
    let working = async { tokio::join!(conducting, following, sampling, journals.follow(&over)) };
    let (mut closing, watched) = match select(Box::pin(working), Box::pin(binding)).await {
        futures_util::future::Either::Left(((closing, watched, ..), _)) => (closing, watched),
        futures_util::future::Either::Right((problem, working)) => {
            let (mut closing, watched, ..) = working.await;
            closing.problems.push(problem);
            (closing, watched)
        }
    };
    // Nobody watches any more who could come too late. What has not come back could tell nothing.
    if options.work.contains(&Work::Compaction) && closing.problems.is_empty() {
        closing.compacted = Some(Box::pin(watch_around_a_compaction(cluster)).await);
    }
    closing.panics = cluster.panics();
    Seen {
        events: recorder.events().expect("the folder of the report is ours"),
        samples: sampler.samples(),
        steps,
        watched,
        bound: bound.into_inner().unwrap_or_else(PoisonError::into_inner),
        executions: journals.executions(),
        closing,
    }
}

/// What all workloads need, and the revision from which on everything is watched.
async fn prepare(cluster: &Cluster) -> Revision {
    let admin = cluster.admin();
    for name in [MEMBERS, PAIRS, TOKENS, RIGHTS, QUOTA] {
        admin.create(namespace(name)).await.expect("the cluster is fresh");
    }
    pairs::prepare(&cluster.client(1), PAIRS).await.expect("the cluster is fresh");
    tokens::prepare(&admin, TOKENS).await.expect("the cluster is fresh");
    rights::prepare(&admin, RIGHTS).await.expect("the cluster is fresh");
    quota::prepare(&admin, QUOTA).await.expect("the cluster is fresh");
    admin.create(record("start-of-the-sprint", "x")).await.expect("the cluster is fresh").revision
}

struct Ending<'a> {
    recorder: &'a Arc<Recorder>,
    stop: &'a Stop,
    sampler: &'a Sampler,
    locks: &'a Path,
    containers: Option<&'a Containers>,
    watching: Watching<'a>,
}

/// What is known at the end only.
#[derive(Debug, Clone, Default)]
pub struct Closing {
    /// What did not come back, or ended by itself.
    pub problems: Vec<String>,
    /// Faults that were installed and that nobody came by.
    pub unmet: usize,
    /// Of each server.
    pub states: Vec<State>,
    /// After everything has settled.
    pub pods: Vec<crate::checkers::pods::Found>,
    /// What each server has kept of the entries that it applied.
    pub entries: Vec<(u64, Vec<Kept>)>,
    /// What a cluster held that was made from a snapshot of this one; none without a backup.
    pub restored: Option<Restored>,
    /// What each server told of registers once more.
    pub retold: Vec<Retold>,
    /// Whether watches from around the last compaction told what they had to; none if nobody looked.
    pub compacted: Option<Verdict>,
    /// The guarantees of the container workload; empty without it.
    pub containers: Vec<Judged>,
    /// Of all processes.
    pub panics: Vec<String>,
}

/// The states of pods, as a watch told them.
pub(crate) type Bindings = Vec<Bound>;

async fn conduct(
    options: &Options,
    cluster: &mut Cluster,
    steps: &[crate::nemesis::Step],
    threads: Vec<std::thread::JoinHandle<()>>,
    ending: &Ending<'_>,
) -> Closing {
    let mut closing = Closing::default();
    // Where nobody asks, no answer is waited for.
    let enough = if options.clients().is_empty() { 0 } else { 2 * options.answered_each() };
    closing.problems.extend(settling::progress(ending.recorder, 0, enough).await.err());
    let began = Instant::now();
    let others: Vec<Host> =
        (0..CLIENT_HOSTS).map(Host::client).chain((0..options.nodes).map(Host::node)).collect();
    let bossctl = Bossctl::of(cluster);
    let folder = cluster.folder().to_owned();
    let saving = async {
        let wanted = options.work.contains(&Work::Backup);
        if wanted {
            Some(backup::save(&bossctl, &folder, ending.recorder, options.seed).await)
        } else {
            None
        }
    };
    let (servers, healed) = (cluster.doors().open(), Stop::default());
    let changing = async {
        if let Some(containers) = ending.containers {
            containers.run(options.seed, &servers, &healed).await;
        }
    };
    let disturbing = async {
        let unmet = Disturber::new(cluster, ending.recorder, others).carry_out(began, steps).await;
        // Also a sprint with few faults, or none, changes the workloads for most of its time.
        sleep(options.duration.saturating_sub(began.elapsed() + QUIET)).await;
        healed.set();
        unmet
    };
    let (saved, unmet, ()) = Box::pin(async { tokio::join!(saving, disturbing, changing) }).await;
    closing.unmet = unmet;
    closing.problems.extend(settling::recover(cluster).await.err());
    let answered = ending.recorder.answered();
    sleep(options.duration.saturating_sub(began.elapsed()).max(QUIET)).await;
    closing.problems.extend(settling::progress(ending.recorder, answered, enough).await.err());
    ending.stop.set();
    closing.problems.extend(settling::join(threads).await);
    if let Some(containers) = ending.containers {
        closing.containers = Box::pin(containers.judge(cluster)).await;
    }
    closing.problems.extend(settling::ended(cluster, options.nodes));
    Box::pin(look_back(cluster, ending, &mut closing)).await;
    match saved {
        Some(Ok(saved)) => match Box::pin(backup::restore(cluster, &saved)).await {
            Ok(restored) => closing.restored = Some(restored),
            Err(problem) => closing.problems.push(problem),
        },
        Some(Err(problem)) => closing.problems.push(problem),
        None => {}
    }
    ending.sampler.stop();
    closing
}

/// What is to be seen when all is quiet again.
async fn look_back(cluster: &Cluster, ending: &Ending<'_>, closing: &mut Closing) {
    closing.problems.extend(settling::caught_up(ending.watching.horizon).await.err());
    match end_watches(cluster, ending.watching).await {
        Ok(retold) => closing.retold = retold,
        Err(problem) => closing.problems.push(problem),
    }
    closing.problems.extend(clients::list_everywhere(cluster, ending.recorder).await);
    match settling::pods(cluster, ending).await {
        Ok(pods) => closing.pods = pods,
        Err(problem) => closing.problems.push(problem),
    }
    closing.states = settling::states(cluster).await;
    for id in cluster.running_servers() {
        match audits::kept(&cluster.data_of(id).join("audit")) {
            Ok(kept) => closing.entries.push((id, kept)),
            Err(error) => closing.problems.push(format!("the audit of server-{id}: {error}")),
        }
    }
}

/// The last write, after which each server is asked for what it has of the history.
async fn end_watches(cluster: &Cluster, watching: Watching<'_>) -> Result<Vec<Retold>, String> {
    let ids = cluster.running_servers();
    let last = cluster
        .client(ids[0])
        .create(following::last(watching.namespace, watching.end).into_object())
        .await;
    let last = last.map_err(|error| format!("the last write: {error}"))?;
    let revision = last.metadata().map_or(0, |metadata| metadata.resource_version);
    let kept = watching.horizon.forgotten().max(Revision(revision.saturating_sub(REACH)));
    let after = watching.start.max(kept);
    let ask = move |server: u64| async move {
        let told = following::again(&cluster.admin_at(server), watching, after).await;
        Retold { server, after: after.0, told }
    };
    Ok(join_all(ids.into_iter().map(ask)).await)
}

async fn watch_around_a_compaction(cluster: &Cluster) -> Verdict {
    let ids = cluster.running_servers();
    let servers: Vec<Api> = ids.iter().map(|id| cluster.admin_at(*id)).collect();
    compacted::check(&servers, &cluster.client(ids[0]), COMPACTED).await
}
