//! Starts a Raft server: the log, the state, the peer clients, the core and the background tasks.

use std::{sync::Arc, time::Duration};

use boss_base::{
    clock::Clock,
    stage_cpu::StageCpu,
    tasks::{OnExit, Tasks},
};
use boss_raft_state::{ApplyVersion, Limits, watch::Fanout};
use futures_util::future::BoxFuture;
use openraft::{Raft, SnapshotPolicy};
use tokio::sync::watch;

use super::{
    Handle, Inner,
    disk::{WriteGate, WriteGateController},
    errors::StartError,
    leadership::{LeadershipChannels, core_stopped, watch_leadership},
    membership::watch_members,
    proposals::Proposals,
    storage_id,
};
use crate::{
    compaction::Compaction,
    config::{Config, ElectionProfile},
    disk::{self, DiskSpace},
    log::{self, Log, Owner},
    network::{LeaderContact, PeerDialer, Peers, known_members::KnownMembers},
    reads::{ReadRounds, Reads, SuspendDetector, VoteGuard},
    storage::{self, OpenError, OpenOptions, StateMachine, StoreLimits, start::StartedState},
    types::TypeConfig,
    watch::run_fanout,
};

/// The append timeout, as a multiple of the maximum election timeout. A peer that takes longer is
/// considered hung; a slow disk alone can take one election timeout.
const APPEND_TIMEOUT_ELECTIONS: u32 = 3;
/// How long to wait for a process that was just killed to release the log's lock.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(10);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Opens the data directory and starts the server. It does not form a cluster by itself.
///
/// The future is boxed, because the crate that polls an `async fn` compiles it, with all it awaits.
pub fn start(
    config: Config,
    dialer: PeerDialer,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
) -> BoxFuture<'static, Result<Handle, StartError>> {
    Box::pin(async move {
        let tasks = tasks.group();
        let started = start_in_task_group(&config, dialer, clock, tasks.clone()).await;
        // Tasks that already started, such as the log writer, must not outlive a failure.
        started.inspect_err(|_| tasks.cancel())
    })
}

async fn start_in_task_group(
    config: &Config,
    dialer: PeerDialer,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
) -> Result<Handle, StartError> {
    let mut settings = settings(config)?;
    let round_timeout = config.profile.election_timeout_max();
    let disk_space = DiskSpace::for_dirs(
        &[&config.data_dir, &config.data_dir.join("log")],
        config.limits.disk_reserve_bytes,
    );
    let mut log = open_log(config, disk_space.clone(), Arc::clone(&clock), &tasks).await?;
    let log_dir = config.data_dir.join("log");
    let data_dir_error =
        |error| StartError::Configuration(format!("cannot use the data directory: {error}"));
    let storage_id = storage_id::load_or_create_storage_id(&log_dir).map_err(data_dir_error)?;
    let withholds_votes =
        storage_id::withholds_votes(&log_dir, config.reads).map_err(data_dir_error)?;
    let known_members = KnownMembers::new(config.server_id, storage_id);
    let append_timeout = round_timeout * APPEND_TIMEOUT_ELECTIONS;
    let peers = Peers::new(
        dialer,
        &config.cluster_id,
        config.server_id,
        append_timeout,
        known_members.clone(),
    )?;
    warn_if_disk_is_slow(config, Arc::clone(&clock), &tasks).await;
    // A server that never voted has granted no lease, and must be able to form a cluster.
    let must_withhold = withholds_votes && !log.is_pristine();
    let vote_guard = if must_withhold { VoteGuard::withholding() } else { VoteGuard::default() };
    settings.enable_elect = !must_withhold;
    let state = OpenOptions {
        dir: config.data_dir.clone(),
        cluster_id: config.cluster_id.clone(),
        server_id: config.server_id,
        durable_log: log.durable(),
        tasks: tasks.clone(),
        limits: Limits::default(),
        store: StoreLimits {
            spare_bytes: config.limits.disk_reserve_bytes,
            ..StoreLimits::default()
        },
        exporters: config.exporters.clone(),
        store_kind: config.store,
    };
    let StartedState { machine, published, replacement_reason } =
        open_state(state, &mut log, &disk_space).await?;
    check_apply_version_max(config.apply_version_max, published.apply_version())?;
    let peers = peers.with_state(published.clone());
    let raft =
        Raft::new(config.server_id.0, Arc::new(settings), peers.clone(), log.clone(), machine)
            .await
            .map_err(|fatal| StartError::Consensus(fatal.to_string()))?;
    let rounds = ReadRounds {
        raft: raft.clone(),
        peers: peers.clone(),
        mode: config.reads,
        timeout: round_timeout,
        suspension: SuspendDetector::new(&*clock),
        clock: Arc::clone(&clock),
    };
    let reads = Reads::start(rounds, &tasks);
    let gate = watch::Sender::new(WriteGate::Open);
    let inner = Inner {
        server_id: config.server_id,
        cluster_id: config.cluster_id.clone(),
        apply_version_max: config.apply_version_max,
        withholds_votes,
        advertised: config.advertised.clone(),
        handover_timeout: round_timeout,
        proposals: Proposals::new(
            raft.clone(),
            Arc::clone(&clock),
            tasks.clone(),
            gate.subscribe(),
            round_timeout,
        ),
        leadership: watch::Sender::default(),
        applied: watch::Sender::default(),
        failure: watch::Sender::default(),
        alarm: watch::Sender::default(),
        divergence: watch::Sender::default(),
        clock_ahead_ms: watch::Sender::default(),
        restart: watch::Sender::default(),
        notice: replacement_reason,
        data_dir: config.data_dir.clone(),
        stopping: tasks.token().child_token(),
        raft,
        log,
        disk_space,
        published,
        peers,
        known_members,
        contact: LeaderContact::new(Arc::clone(&clock)),
        reads,
        vote_guard,
        fanout: Fanout::default(),
        tasks,
        clock: Arc::clone(&clock),
    };
    spawn_tasks(&inner, clock, config);
    watch_disk(&inner, gate);
    let handle = Handle(Arc::new(inner));
    spawn(&handle.0.tasks, "compare-states", OnExit::Log, handle.clone().run_hash_checks());
    spawn(
        &handle.0.tasks,
        "raise-apply-version",
        OnExit::Log,
        handle.clone().run_version_upgrades(),
    );
    spawn(&handle.0.tasks, "compare-clocks", OnExit::Log, handle.clone().run_clock_checks());
    spawn(&handle.0.tasks, "detect-duplicate", OnExit::Log, handle.clone().run_duplicate_checks());
    Ok(handle)
}

/// Fails if the cluster is already beyond the configured maximum apply version. The setting has no
/// effect then, and an operator who relies on it must know.
fn check_apply_version_max(
    configured: ApplyVersion,
    current: ApplyVersion,
) -> Result<(), StartError> {
    if current <= configured {
        return Ok(());
    }
    Err(StartError::Configuration(format!(
        "raft.apply_version_max is {configured}, but the cluster is already at {current}, which older builds do not support. \
        Remove the setting"
    )))
}

/// Opens the state, releasing the disk reserve if the disk is full: a server that cannot start
/// cannot even vote.
async fn open_state(
    options: OpenOptions,
    log: &mut Log,
    disk_space: &DiskSpace,
) -> Result<StartedState, OpenError> {
    match storage::start::start(options.clone(), log).await {
        Err(OpenError::Io { source, .. })
            if disk::is_disk_full_error(&source) && disk_space.release_reserve() =>
        {
            storage::start::start(options, log).await
        }
        opened => opened,
    }
}

async fn open_log(
    config: &Config,
    disk_space: DiskSpace,
    clock: Arc<dyn Clock>,
    tasks: &Tasks,
) -> Result<Log, StartError> {
    let options = log::Options {
        dir: config.data_dir.join("log"),
        owner: Owner { cluster_id: config.cluster_id.clone(), server_id: config.server_id },
        segment_bytes: config.limits.segment_bytes,
        cache_bytes: config.limits.cache_bytes,
        disk_space,
    };
    let mut waited = Duration::ZERO;
    loop {
        let options = options.clone();
        let clock = Arc::clone(&clock);
        let owner = tasks.clone();
        let disk = config.media.log_disk.as_ref().map(|create| create());
        let open = move || match disk {
            None => Log::open(options, clock, owner),
            Some(disk) => Log::open_on(disk, options, clock, owner),
        };
        let opened = tasks.run_blocking("open-log", open).await;
        match opened.map_err(|error| StartError::Consensus(error.to_string()))? {
            Err(log::OpenError::Locked { .. }) if waited < LOCK_WAIT_MAX => {
                // There is no notification when a lock is released, so poll.
                tokio::time::sleep(LOCK_RETRY_INTERVAL).await;
                waited += LOCK_RETRY_INTERVAL;
            }
            opened => return Ok(opened?),
        }
    }
}

/// Warns about slow fsyncs. Elections fail if persisting a vote or an entry takes as long as the
/// election timeout.
async fn warn_if_disk_is_slow(config: &Config, clock: Arc<dyn Clock>, tasks: &Tasks) {
    let dir = config.data_dir.join("log");
    let probe = tasks.run_blocking("disk-probe", move || log::probe(&dir, &*clock)).await;
    let Ok(Ok(probe)) = probe else { return };
    let profile = config.profile;
    let limit = config.profile.election_timeout_min() / 4;
    if probe.median > limit {
        tracing::warn!(
            profile = profile.as_str(),
            median = ?probe.median,
            slowest = ?probe.slowest,
            "the disk is too slow for this election profile; leaders will change under load: use slow-disk"
        );
    } else {
        tracing::debug!(median = ?probe.median, slowest = ?probe.slowest, "probed the disk");
    }
}

fn settings(config: &Config) -> Result<openraft::Config, StartError> {
    let profile: ElectionProfile = config.profile;
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let settings = openraft::Config {
        cluster_name: config.cluster_id.to_string(),
        heartbeat_interval: millis(profile.heartbeat_interval()),
        election_timeout_min: millis(profile.election_timeout_min()),
        election_timeout_max: millis(profile.election_timeout_max()),
        enable_pre_vote: Some(true),
        // A restored leader may serve a state that is older than what it has acknowledged.
        enable_leader_restore: Some(false),
        // Detects a leader that has lost its quorum in a partial partition.
        quorum_loss_probe_interval: Some(2 * millis(profile.election_timeout_max())),
        // A log that reverted has lost acknowledged entries, which must never go unnoticed.
        allow_log_reversion: None,
        // openraft's policy counts only entries; `Compaction` also considers bytes and time.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: config.limits.keep_entries,
        backoff: Some("100ms".to_owned()),
        ..openraft::Config::default()
    };
    settings.validate().map_err(|error| StartError::Configuration(error.to_string()))
}

fn spawn_tasks(inner: &Inner, clock: Arc<dyn Clock>, config: &Config) {
    let raft: Raft<TypeConfig, StateMachine> = inner.raft.clone();
    let published = inner.published.clone();
    let channels =
        LeadershipChannels { leadership: inner.leadership.clone(), applied: inner.applied.clone() };
    let vote_guard = inner.vote_guard.clone();
    let voter = raft.clone();
    let lease = inner.handover_timeout;
    spawn(&inner.tasks, "vote-guard", OnExit::Log, async move {
        vote_guard.wait_for_expiry(lease).await;
        voter.runtime_config().elect(true);
    });

    spawn(
        &inner.tasks,
        "leadership",
        OnExit::Log,
        watch_leadership(raft.clone(), published.clone(), channels),
    );

    spawn(
        &inner.tasks,
        "members",
        OnExit::Log,
        watch_members(raft.clone(), inner.known_members.clone()),
    );
    let fanout = inner.fanout.clone();
    let watched = published.clone();
    let stopping = inner.stopping.clone();
    let start_revision = watched.view().revision();
    inner.tasks.spawn("watch-fanout", OnExit::Log, async move {
        let work = Box::pin(run_fanout(&fanout, &watched, start_revision));
        stopping.run_until_cancelled(StageCpu::new("watch-fanout").measure_future(work)).await;
        fanout.close();
    });

    let limits = config.limits.clone();
    let log = inner.log.clone();
    let tasks = inner.tasks.clone();
    let compaction = Compaction { raft: raft.clone(), log, published, clock, limits, tasks };
    spawn(&inner.tasks, "compaction", OnExit::Log, compaction.run());

    let failure = inner.failure.clone();
    let log_failure = inner.log.failure();
    // The process exits with this task, because a process with a dead core cannot serve anything.
    let stopping = inner.stopping.clone();
    let token = inner.tasks.token();
    spawn(&inner.tasks, "consensus", OnExit::StopProcess, async move {
        let mut failed = failure.subscribe();
        let reported_failure =
            async { failed.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()) };
        let failure_reason = async {
            tokio::select! {
                reason = core_stopped(&raft) => reason,
                Some(reason) = reported_failure => reason,
            }
        };
        let stopped = stopping.run_until_cancelled(failure_reason).await;
        // Check for shutdown again, because it may have begun and stopped the core before this task
        // was polled. A stopped core is not a failure during shutdown.
        let Some(stopped) = stopped.filter(|_| !stopping.is_cancelled()) else {
            return token.cancelled().await;
        };
        let reason = log_failure.borrow().clone().unwrap_or(stopped);
        tracing::error!(reason, "fatal Raft error; this server is stopping");
        failure.send_replace(Some(reason));
    });
}

/// Starts the disk monitor. This must happen after the log is locked, because the reserve file
/// belongs to the holder of the lock.
fn watch_disk(inner: &Inner, gate: watch::Sender<WriteGate>) {
    spawn(
        &inner.tasks,
        "disk-monitor",
        OnExit::Log,
        inner.disk_space.clone().run_monitor(inner.tasks.clone()),
    );
    let controller = WriteGateController {
        raft: inner.raft.clone(),
        peers: inner.peers.clone(),
        disk_space: inner.disk_space.clone(),
        gate,
    };
    spawn(&inner.tasks, "write-gate", OnExit::Log, controller.run());
}

pub(super) fn spawn(
    tasks: &Tasks,
    name: &'static str,
    on_exit: OnExit,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let token = tasks.token();
    tasks.spawn(name, on_exit, async move {
        token.run_until_cancelled(work).await;
    });
}
