//! The node agent: starts and connects the providers, the engine, registration and the session, and
//! shuts them down.

pub(crate) mod identity;
pub(crate) mod network;
pub(crate) mod registration;
mod shutdown;

use std::{
    os::unix::net::UnixStream,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use boss_base::{
    backoff::Backoff,
    bugs::{self, Bug},
    clock::Clock,
    tasks::{Failure, OnExit, Tasks},
};
use boss_client::{Client, Query, Source, Watch, watch::Item};
use boss_node_engine::{
    DiskPressure, Engine, EngineDeps, OrphanRetention, PodResources, Providers,
    status::{self, Reporter},
};
use boss_node_host::{
    disk::Ledger,
    machine,
    pressure::{self, Pressures},
    state_dir::StateDir,
    volumes::{VOLUMES_DIR, Volumes},
};
use boss_node_images::Images;
use boss_node_network::Networks;
use boss_node_runtime::{
    self as runtime, Runtime,
    monitored::{self, EndedLogs, Monitored, owner},
    registry,
};
use boss_node_services::{
    Builds, MemoryManager, PodStorage, Records, SandboxIndex, Sessions,
    accounting::{self, Accounting},
    events::Events,
    metrics,
    service_accounts::{self, Accounts, TokenRoot},
    snapshots::Fetcher,
    volumes::{self, ClaimSizeMonitor, PodVolumes},
};
use boss_proto::{
    ids::{ClusterId, Uid},
    kind::Kind,
    quantity::Amounts,
};
use boss_sandbox::{cgroup::Layout, files::LogLimits, launcher::Launcher, proc_stat};
use futures_util::{
    FutureExt,
    future::{LocalBoxFuture, Shared},
};
use tokio::sync::{mpsc, oneshot};

use crate::config::Config;
use identity::renewal::Renewal;
use registration::claim::AgentIdentity;
use registration::{Registration, Replaced};

/// The file in the state directory that records the newest observed incarnation of the cluster.
const INCARNATION_FILE: &str = "incarnation";
/// The file in the state directory that records when the node observed the latest restore.
const RESTORE_FILE: &str = "restore.json";
/// The image store, in the state directory.
const IMAGES_DIR: &str = "images";
/// The service account tokens of pods, in the state directory.
const ACCOUNTS_DIR: &str = "accounts";
/// The prefix of the token directory for pods that run as another user, who cannot enter the state
/// directory. The state directory's ID is appended.
const OTHER_USER_ACCOUNTS_PREFIX: &str = "/run/boss-node-";
/// The time that tasks get to exit after they are cancelled.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// The grace period for sandboxes that are stopped with the agent. Including the final kill,
/// stopping takes five seconds, and longer if they exceed the limit on concurrent stops.
const STOP_SANDBOXES_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// The capacity of the queue from the pod watch to the engine.
const WATCH_QUEUE_CAPACITY: usize = 64;
const WATCH_BACKOFF_INITIAL: Duration = Duration::from_millis(200);
const WATCH_BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The reason why the agent exited.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The thread that handles memory pressure could not be started.
    #[error("cannot start the memory manager: {0}")]
    MemoryManager(std::io::Error),
    /// The connection to the cluster cannot be set up.
    #[error("cannot set up the connection to the cluster: {0}")]
    Client(#[from] boss_client::Error),
    /// The launcher's socket cannot be used.
    #[error("cannot use the launcher: {0}")]
    Launcher(std::io::Error),
    /// The reservation is at least the node's memory, which is given in MiB.
    #[error("reserved_memory_mib leaves no memory for pods: set it below the node's {0} MiB")]
    Reservation(u64),
    /// Signal handlers cannot be installed.
    #[error("cannot install signal handlers: {0}")]
    Signals(std::io::Error),
    /// The sandboxes that a previous agent left cannot be adopted.
    #[error("cannot read the sandboxes of an earlier agent: {0}")]
    Adopt(runtime::Error),
    /// The sandbox directory cannot be listed.
    #[error("cannot read the sandboxes of an earlier agent: {0}")]
    Sandboxes(std::io::Error),
    /// The image store cannot be opened.
    #[error("cannot open the image store: {0}")]
    Images(boss_node_images::Error),
    /// The pod networks that a previous agent left cannot be used.
    #[error("cannot set up pod networking: {0}")]
    Networks(std::io::Error),
    /// The metrics endpoint cannot be started.
    #[error("cannot serve metrics: {0}; check metrics.listen")]
    Metrics(std::io::Error),
    /// A provider has failed permanently.
    #[error("{0}")]
    Broken(runtime::Error),
    /// Another agent runs this node's pods.
    #[error("{0}")]
    Replaced(#[from] registration::Replaced),
    /// An essential task of the agent has exited.
    #[error("an essential agent task exited: {0:?}")]
    Failed(Failure),
}

/// The resources that `main` creates before the async runtime starts.
pub struct Startup {
    /// The agent's configuration.
    pub config: Config,
    /// The cluster ID, taken from the node's certificate.
    pub cluster_id: ClusterId,
    /// The directory of all sandboxes.
    pub sandboxes: PathBuf,
    /// The socket that is connected to the launcher.
    pub launcher: UnixStream,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The state directory, whose lock excludes other agents while this one runs.
    pub state: StateDir,
}

/// Runs the agent until a signal stops it.
///
/// The future is boxed, because the crate that polls an `async fn` compiles it, with all it awaits.
pub fn run(start: Startup) -> LocalBoxFuture<'static, Result<(), Error>> {
    Box::pin(run_agent(start))
}

async fn run_agent(start: Startup) -> Result<(), Error> {
    let tasks = Tasks::new();
    boss_base::signals::shutdown(&tasks).map_err(Error::Signals)?;
    let client = connect(&start.config, &start.cluster_id, &tasks)?;
    let servers = identity::servers::start_discovery(&client, &start.config.state_dir, &tasks);
    let renewal = Renewal {
        client: client.clone(),
        files: start.config.tls.clone(),
        node: start.config.name.clone(),
        clock: Arc::clone(&start.clock),
        tasks: tasks.clone(),
    };
    renewal.start();
    let address =
        registration::node_address::follow(start.config.network.node_ip, &client, &tasks).await;
    let settings = sandbox_settings(&start)?;
    let ledger = &settings.ledger;
    let images = open_images(&start, ledger, &tasks).await?;
    images.preload().await;
    let networks = open_networks(&start, &tasks).await?;
    let cgroup_limits = settings.cgroups.capacity();
    monitored::kill_orphans(&start.sandboxes).await.map_err(Error::Adopt)?;
    let existing_sandboxes = owner::list(&start.sandboxes, None).map_err(Error::Sandboxes)?;
    let providers = Providers::new(
        open_runtimes(&start.config, &client, &images, &settings)?,
        Some(networks.clone()),
    )
    .with_start_limits(&start.config.providers.concurrent_starts_max);
    providers.start(&tasks).await;

    let reporter = Reporter::default();
    let index = SandboxIndex::default();
    let records = Records::new(&start.config.state_dir, &start.sandboxes, ledger, &start.clock);
    index.records.get_or_init(|| records).start(client.clone(), &tasks);
    reporter.start(client.clone(), Arc::clone(&start.clock), &tasks);
    let events =
        Events::start(client.clone(), &start.config.name, Arc::clone(&start.clock), &tasks);
    status::image_events::start(&images, &events, &tasks);
    let (token_location, alternate_root) = token_locations(&start);
    let accounts_root = token_location.root.clone();
    let accounts = Accounts::start(service_accounts::Settings {
        client: client.clone(),
        cluster_id: start.cluster_id.clone(),
        location: token_location,
        former_root: alternate_root,
        ca_file: start.config.tls.ca.clone(),
        clock: Arc::clone(&start.clock),
        tasks: tasks.clone(),
    });
    let host_ip = address.borrow().as_ref().map(ToString::to_string).unwrap_or_default();
    let volumes =
        Volumes::new(start.config.state_dir.join(VOLUMES_DIR), start.state.id(), ledger.clone());
    let capacity = machine::capacity(&start.config.state_dir, &cgroup_limits);
    let allocatable =
        Amounts::try_from(&machine::allocatable(&capacity, &settings.cgroups)).unwrap_or_default();
    let capacity = Amounts::try_from(&capacity).unwrap_or_default();
    let linked = networks.clone();
    let link_names = Arc::new(move |pod: &Uid| linked.link(pod));
    let endpoint = start.config.metrics.as_ref();
    metrics::start(
        endpoint,
        &start.config.name,
        &index,
        link_names,
        capacity,
        &start.clock,
        &tasks,
    )
    .await
    .map_err(Error::Metrics)?;
    let pod_volumes = PodVolumes::start(volumes::Settings {
        client: client.clone(),
        accounts: accounts.clone(),
        volumes: volumes.clone(),
        trash_retention: start.config.trash_retention,
        node: start.config.name.clone(),
        host_ip: host_ip.clone(),
        allocatable,
        clock: Arc::clone(&start.clock),
        tasks: tasks.clone(),
    });
    pod_volumes.claims().events.get_or_init(|| events.clone());
    pod_volumes.claims().start();
    let sizes = ClaimSizeMonitor {
        client: client.clone(),
        node: start.config.name.clone(),
        pods: pod_volumes.clone(),
        volumes: volumes.clone(),
        events: events.clone(),
        tasks: tasks.clone(),
    };
    sizes.watch();
    let is_state_intact = Arc::default();
    let fetcher = Fetcher::new(client.clone(), images.clone());
    images.join_cluster(boss_node_images::ClusterDeps {
        client: client.clone(),
        volumes: volumes.clone(),
        address: address.clone(),
        originals: Box::new(fetcher.clone()),
    });
    let builds = Builds {
        images: images.clone(),
        fetcher: fetcher.clone(),
        index: index.clone(),
        tasks: tasks.clone(),
    };
    let mut engine = Engine::new(EngineDeps {
        node: start.config.name.clone(),
        host_ip,
        allocatable,
        providers: providers.clone(),
        resources: PodResources::new(images.clone(), Some(networks.clone()))
            .with_fetcher(fetcher.clone())
            .with_builds(builds.clone()),
        reporter,
        events,
        index: index.clone(),
        accounts,
        volumes: pod_volumes,
        format: start.state.format(),
        is_state_intact: Arc::clone(&is_state_intact),
        orphan_retention: OrphanRetention::open(
            start.config.state_dir.join(RESTORE_FILE),
            start.config.trash_retention,
        ),
        client: client.clone(),
        clock: Arc::clone(&start.clock),
        tasks: tasks.clone(),
    });
    engine.adopt(&existing_sandboxes).await.map_err(Error::Adopt)?;
    // The caches come first: their files count for them, and not for the pods that link to them.
    images.start_gc(Some(client.clone()));
    builds.start_gc();
    ledger.add_store(runtime::ConvertedImages(start.config.state_dir.clone()));
    ledger.add_store(engine.claims().clone());
    ledger.add_store(engine.claims().snapshots.clone());
    ledger.add_store(PodStorage {
        index: index.clone(),
        volumes: volumes.clone(),
        sandboxes: start.sandboxes.clone(),
        clock: Arc::clone(&start.clock),
    });
    fetcher.start_reviews(&tasks);
    MemoryManager::start(index.clone(), settings.cgroups.clone(), Arc::clone(&start.clock), &tasks)
        .map_err(Error::MemoryManager)?;
    DiskPressure::watch(&start.config.state_dir, &engine, index.clone());
    networks.resume().await.map_err(Error::Networks)?;
    network::server_guard::start(&client, servers, &networks, &tasks);
    network::policies::start(&start.config.name, &client, &networks, &start.clock, &tasks);
    let (claimed, node_claimed) = oneshot::channel();
    let node_claimed = node_claimed.shared();
    network::services::start(&client, &networks, &tasks, node_claimed.clone());
    engine.follow_network(networks.watch_warnings(), address.clone());

    let registration = Registration {
        client: client.clone(),
        name: start.config.name.clone(),
        labels: start.config.labels.clone(),
        state_dir: start.config.state_dir.clone(),
        cgroup_capacity: cgroup_limits,
        cpu_overcommit: start.config.cpu_overcommit,
        cgroups: settings.cgroups.clone(),
        address,
        providers: providers.clone(),
        images: images.clone(),
        networks: networks.clone(),
        address_list: Default::default(),
        clock: Arc::clone(&start.clock),
        identity: AgentIdentity {
            state_id: start.state.id().to_owned(),
            boot_id: proc_stat::boot_id(),
        },
        has_sandboxes: engine.running().load(Ordering::Relaxed) > 0,
        claim: None,
        is_state_intact,
        pressures: pressure::measure(
            &start.config.state_dir,
            &settings.cgroups,
            0,
            &Pressures::new(),
        ),
        memory: index.memory.clone(),
    };
    let items = watch_pods(&client, &start, &tasks, node_claimed);
    let replaced =
        start_registration_and_session(&start, registration, &engine, index, &tasks, claimed);
    let result = tokio::select! {
        outcome = engine.run(items) => outcome.map_err(Error::Broken),
        Ok(replaced) = replaced => Err(Error::Replaced(replaced)),
        failure = tasks.failed() => Err(Error::Failed(failure)),
    };
    let is_requested = shutdown::take_request(&start.config.state_dir);
    let is_host_shutdown =
        result.is_ok() && (is_requested || shutdown::is_host_shutting_down().await);
    if is_host_shutdown {
        tracing::info!("the machine is shutting down: terminating pods");
        // Heartbeats no longer matter, and systemd's timeout leaves no time to take turns.
        monitored::STOP_LIMIT.remove();
        engine.terminate_all(shutdown::GRACE_PERIOD_MAX).await;
    }
    let stops_sandboxes = is_host_shutdown
        || start.config.stop_sandboxes_on_exit
        || matches!(result, Err(Error::Replaced(_)));
    stop(&engine, &tasks, stops_sandboxes).await;
    if stops_sandboxes {
        volumes.remove_memory_volumes();
    }
    images.stop_file_server(stops_sandboxes);
    if stops_sandboxes || networks.is_unused() {
        // Restore the host's original network configuration.
        if let Err(error) = networks.tear_down() {
            tracing::warn!(%error, "pod network teardown was incomplete");
        }
    }
    // This succeeds only if no pod has files in the directory.
    let _ = std::fs::remove_dir(accounts_root);
    result
}

/// Returns the directory for service account tokens, which depends on whether `process.user` is
/// set, and the alternative directory, which a previous agent may have used.
fn token_locations(start: &Startup) -> (TokenRoot, PathBuf) {
    let in_state_dir = start.config.state_dir.join(ACCOUNTS_DIR);
    let for_other_user = PathBuf::from(format!("{OTHER_USER_ACCOUNTS_PREFIX}{}", start.state.id()));
    match start.config.process.user {
        Some(user) => (TokenRoot { root: for_other_user, reader: Some(user.uid) }, in_state_dir),
        None => (TokenRoot { root: in_state_dir, reader: None }, for_other_user),
    }
}

fn connect(
    config: &Config,
    cluster_id: &ClusterId,
    tasks: &Tasks,
) -> Result<Client, boss_client::Error> {
    let client = Client::connect_as_agent(client_config(config, cluster_id))?;
    client.keep_credentials_fresh(tasks);
    Ok(client)
}

pub(crate) fn client_config(config: &Config, cluster_id: &ClusterId) -> boss_client::Config {
    let credentials = boss_client::Credentials::Certificate {
        certificate: config.tls.certificate.clone(),
        key: config.tls.key.clone(),
    };
    let ca = Source::File(config.tls.ca.clone());
    let servers = identity::servers::with_stored(&config.servers, &config.state_dir);
    let mut client = boss_client::Config::new(servers, ca, credentials);
    client.cluster_id = Some(cluster_id.clone());
    client.incarnation_file = Some(config.state_dir.join(INCARNATION_FILE));
    client
}

fn sandbox_settings(start: &Startup) -> Result<monitored::Settings, Error> {
    let launcher =
        start.launcher.try_clone().and_then(Launcher::attach).map_err(Error::Launcher)?;
    let cgroups = Layout::probe(&format!("boss-{}-{}", start.cluster_id, start.config.name))
        .with_disk_of(&start.sandboxes);
    let capacity = machine::capacity(&start.config.state_dir, &cgroups.capacity());
    let memory = Amounts::try_from(&capacity).unwrap_or_default().memory.0;
    let allocatable = machine::allocatable_memory(memory, start.config.reserved_memory);
    let cgroups = cgroups.with_memory_max(allocatable.ok_or(Error::Reservation(memory >> 20))?);
    let controllers: Vec<&str> =
        cgroups.controllers().iter().map(|controller| controller.as_str()).collect();
    tracing::info!(controllers = controllers.join(","), "limits can be enforced");
    if let Some(reason) = cgroups.setup_error() {
        tracing::warn!(%reason, "other pod limits are not enforced: fix the cause and restart the agent");
    }
    Ok(monitored::Settings {
        root: start.sandboxes.clone(),
        launcher: Arc::new(launcher),
        cgroups,
        log: LogLimits::default(),
        tasks_max: start.config.process.tasks_max,
        ended_logs: EndedLogs::with_limit(start.config.process.ended_logs_bytes_max),
        ledger: Ledger::default(),
        usage_dir: Some(accounting::removed_dir(&start.config.state_dir)),
        clock: Arc::clone(&start.clock),
    })
}

/// Opens one runtime for each provider, with the sandboxes that a previous agent left for it.
fn open_runtimes(
    config: &Config,
    client: &Client,
    images: &Images,
    settings: &monitored::Settings,
) -> Result<Vec<Arc<dyn Runtime>>, Error> {
    let mut runtimes: Vec<Arc<dyn Runtime>> = Vec::new();
    let options = registry::Options {
        program: "/proc/self/exe".into(),
        state_dir: config.state_dir.clone(),
        process: config.process,
        providers: config.providers.clone(),
        client: Some(client.clone()),
        images: Some(images.clone()),
        devices: Arc::new(runtime::Devices::load(&config.devices)),
    };
    for provider in registry::providers(&options) {
        runtimes.push(Arc::new(Monitored::open(provider, settings.clone()).map_err(Error::Adopt)?));
    }
    Ok(runtimes)
}

/// Opens the image store on a blocking thread, because opening removes a previous agent's
/// incomplete work.
async fn open_images(start: &Startup, ledger: &Ledger, tasks: &Tasks) -> Result<Images, Error> {
    let settings = boss_node_images::Settings {
        dir: start.config.state_dir.join(IMAGES_DIR),
        options: start.config.images.clone(),
        tasks: tasks.clone(),
        clock: Arc::clone(&start.clock),
        ledger: ledger.clone(),
    };
    let opened = boss_base::tasks::spawn_blocking(move || Images::open(settings)).await;
    opened.expect("opening does not panic").map_err(Error::Images)
}

/// Opens the pod networks on a blocking thread, because opening removes what no pod uses.
async fn open_networks(start: &Startup, tasks: &Tasks) -> Result<Networks, Error> {
    let settings = boss_node_network::Settings {
        id: start.state.id().to_owned(),
        node: start.config.name.to_string(),
        run_dir: PathBuf::from("/run"),
        binary: PathBuf::from("/proc/self/exe"),
        sandboxes: start.sandboxes.clone(),
        options: start.config.network,
        tasks: tasks.clone(),
    };
    let opened = boss_base::tasks::spawn_blocking(move || Networks::open(settings)).await;
    opened.expect("opening does not panic").map_err(Error::Networks)
}

/// Resolves when this agent has claimed the Node object, or with an error if it never will.
type NodeClaimed = Shared<oneshot::Receiver<()>>;

/// Watches the pods that are bound to this node, starting once this agent has claimed the node.
fn watch_pods(
    client: &Client,
    start: &Startup,
    tasks: &Tasks,
    node_claimed: NodeClaimed,
) -> mpsc::Receiver<Item> {
    let query = Query::all(Kind::Pod).fields(format!("spec.nodeName={}", start.config.name));
    let (sender, items) = mpsc::channel(WATCH_QUEUE_CAPACITY);
    let watch = client.watch(query);
    let clock = Arc::clone(&start.clock);
    let token = tasks.token();
    tasks.spawn("pod watch", OnExit::StopProcess, async move {
        let forwarding = async {
            if bugs::on(Bug::ClaimIgnored) || node_claimed.await.is_ok() {
                forward(watch, sender, clock).await;
            } else {
                // Another agent owns the node. Keep this task alive, so that `run` reports the
                // ownership conflict instead of the task's exit.
                std::future::pending::<()>().await;
            }
        };
        token.run_until_cancelled_owned(forwarding).await;
    });
    items
}

async fn forward(mut watch: Watch, sender: mpsc::Sender<Item>, clock: Arc<dyn Clock>) {
    let mut backoff = Backoff::new(WATCH_BACKOFF_INITIAL, WATCH_BACKOFF_MAX);
    loop {
        match watch.next().await {
            Ok(item) => {
                backoff.reset();
                if sender.send(item).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::error!(%error, "the servers rejected the watch of this node's pods");
                tokio::time::sleep(backoff.next_delay(&*clock)).await;
            }
        }
    }
}

/// Registers the Node object, then runs the session whose heartbeats make the node ready. `claimed`
/// is notified once this agent owns the object. The returned receiver is notified if another agent
/// takes it over.
fn start_registration_and_session(
    start: &Startup,
    mut registration: Registration,
    engine: &Engine,
    index: SandboxIndex,
    tasks: &Tasks,
    claimed: oneshot::Sender<()>,
) -> oneshot::Receiver<Replaced> {
    let client = registration.client.clone();
    let node = start.config.name.clone();
    let clock = Arc::clone(&start.clock);
    let running = engine.running();
    let session_tasks = tasks.clone();
    let token = tasks.token();
    let images = registration.images.clone();
    let claims = Some(engine.claims().clone());
    let accounting =
        Some(Accounting::start(&start.config.state_dir, &start.sandboxes, &start.clock, tasks));
    let connected = network::services::follow_session(&registration.networks, tasks);
    let network = Arc::new(network::NodeNetwork {
        credentials: engine.credentials.clone(),
        networks: registration.networks.clone(),
        address: registration.address.clone(),
    });
    let register_and_heartbeat = async move {
        let node_uid = registration.register().await?;
        let _ = claimed.send(());
        let boot_id = proc_stat::boot_id();
        let sessions = Sessions {
            client,
            node,
            node_uid,
            boot_id,
            running,
            index,
            images,
            claims,
            accounting,
            network: Some(network),
            connected,
            clock,
            tasks: session_tasks,
        };
        tokio::select! {
            replaced = registration.maintain() => Err(replaced),
            () = sessions.run() => Ok(()),
        }
    };
    let (replaced_sender, replaced) = oneshot::channel();
    tasks.spawn("presence", OnExit::StopProcess, async move {
        let register_and_heartbeat = async {
            if let Err(replacement) = register_and_heartbeat.await {
                // On receiving this, the agent stops all tasks, including this one.
                let _ = replaced_sender.send(replacement);
                std::future::pending::<()>().await;
            }
        };
        Box::pin(token.run_until_cancelled_owned(register_and_heartbeat)).await;
    });
    replaced
}

async fn stop(engine: &Engine, tasks: &Tasks, stops_sandboxes: bool) {
    tasks.cancel();
    if stops_sandboxes {
        engine.stop_all(STOP_SANDBOXES_GRACE_PERIOD).await;
    }
    if let Err(names) = tasks.stop(STOP_TIMEOUT).await {
        tracing::warn!(tasks = names.join(", "), "tasks did not exit in time");
    }
}
