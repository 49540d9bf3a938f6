//! A test cluster of real processes on this machine.
//!
//! Any failure in here fails the test by panicking with the condition that was awaited. A cluster
//! that is dropped during a panic prints the tail of each process's log.

mod access;
mod credentials;
mod isolation;
mod joining;
mod logs;
mod nodes;
mod proxy;
mod restore;
mod settings;
mod simulated;
mod spec;
mod upgrading;
mod waiting;

use std::{
    collections::BTreeMap,
    io::Write,
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use boss_proto::{object::Resource, v1};
use bossctl_bootstrap::provision::{self, Server};
use nix::sys::signal::Signal;
use tonic::Status;

pub use self::{
    access::Endpoints,
    joining::JoiningServer,
    restore::RestoredServer,
    spec::{InjectedBug, Isolation, Placement, SMALL_LOG_RETAINED_ENTRIES, Spec},
};

use crate::{
    api::ObservedRevision,
    binaries,
    disk::Disk,
    machine::Machine,
    net::Network,
    ports::{self, Port},
    proc,
    process::{Exit, Process, kill_process},
    run_dir::{self, RunDir},
};
pub use crate::{machine::STOP_TIMEOUT, wait::or_fail};

/// The timeout for conditions that hold within a second or two on an idle machine. Test machines
/// are rarely idle.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of lines of each log that a failed test prints.
const LOG_TAIL_LINES: usize = 40;

static LIVE_CLUSTERS: AtomicUsize = AtomicUsize::new(0);

/// A running cluster. Dropping it removes everything, except for the directory of a failed test.
pub struct Cluster {
    // Fields are dropped in order: the processes before their directory.
    servers: Vec<Machine>,
    nodes: Vec<Machine>,
    /// The deliberate bug, which machines that join later also get.
    bug: Option<InjectedBug>,
    network: Option<Network>,
    disks: BTreeMap<u64, Disk>,
    layout: provision::Cluster,
    /// All servers by id, including those that joined later.
    all_servers: Vec<Server>,
    run_dir: RunDir,
    /// The directory to which logs are copied after a panic.
    report_dir: Option<PathBuf>,
    observed_revision: ObservedRevision,
    ports: Vec<Port>,
}

impl Cluster {
    /// Starts a cluster and waits until every server serves linearizable reads and supports all
    /// kinds, and every node is Ready.
    pub async fn start(spec: Spec) -> Self {
        let mut cluster = Self::prepare(spec);
        cluster.isolate_machines(spec.placement).await;
        cluster.bring_up().await
    }

    /// Like `start`, but copies the logs to `logs` after a panic, even one during startup. The
    /// nodes have the image of the container workload.
    pub async fn start_for_report(spec: Spec, logs: &Path) -> Self {
        let mut cluster = Self::prepare(spec);
        cluster.report_dir = Some(logs.to_owned());
        bossctl_bootstrap::dev::shell_image::preload(cluster.layout())
            .unwrap_or_else(|error| panic!("failed to build the image: {error}"));
        cluster.isolate_machines(spec.placement).await;
        cluster.bring_up().await
    }

    /// Starts a prepared cluster, and waits as [`Cluster::start`] does.
    pub async fn bring_up(mut self) -> Self {
        Box::pin(async move {
            for id in self.server_ids() {
                self.start_server_with(id, if id == 1 { &["--initialize"] } else { &[] });
            }
            for id in self.server_ids() {
                self.wait_for_server(id).await;
                self.assert_clock_library_loaded(id);
            }
            for index in 0..self.nodes.len() {
                self.start_node(index);
            }
            self.wait_for_apply_version().await;
            for index in 0..self.nodes.len() {
                self.wait_for_node(index).await;
            }
            self
        })
        .await
    }

    /// Creates the certificates, configuration and ports of a cluster without starting it.
    #[must_use]
    pub fn prepare(spec: Spec) -> Self {
        let directory = RunDir::create()
            .unwrap_or_else(|error| panic!("failed to create the run directory: {error}"));
        let ports_per_server = if spec.placement == Placement::Loopback { 3 } else { 0 };
        let ports: Vec<Port> = (0..spec.servers * ports_per_server)
            .map(|_| {
                ports::reserve(&run_dir::root().join("ports"))
                    .unwrap_or_else(|error| panic!("{error}"))
            })
            .collect();
        let plan = spec::plan(spec, &ports);
        let layout = provision::create(&directory.path().join("c"), &plan)
            .unwrap_or_else(|error| panic!("failed to provision the cluster: {error}"));
        let servers = plan.servers.iter().map(|server| {
            let config = layout.server_directory(server).join("server.toml");
            Machine::new(&server.name, "boss-server", config)
        });
        let nodes = plan.nodes.iter().map(|node| {
            let config = layout.node_directory(node).join("node.toml");
            Machine::new(&node.name, "boss-node", config)
        });
        let mut servers: Vec<Machine> = servers.collect();
        let mut nodes: Vec<Machine> = nodes.collect();
        if let Some(bug) = spec.bug {
            servers.iter_mut().chain(&mut nodes).for_each(|machine| bug.apply_to(machine));
        }
        if let [_, .., last] = &mut servers[..]
            && spec.mixed_versions
            && let Some(program) = binaries::find_previous_release("boss-server")
                .unwrap_or_else(|error| panic!("{error}"))
        {
            last.use_binary(program);
        }
        LIVE_CLUSTERS.fetch_add(1, Ordering::SeqCst);
        let network = None;
        let disks = BTreeMap::new();
        let bug = spec.bug;
        let all_servers = plan.servers;
        let observed_revision = ObservedRevision::default();
        let cluster = Self {
            servers,
            nodes,
            bug,
            network,
            disks,
            layout,
            all_servers,
            run_dir: directory,
            report_dir: None,
            observed_revision,
            ports,
        };
        if spec.small_log { cluster.with_small_log() } else { cluster }
    }

    /// Creates the certificate, configuration and ports of one more server without starting it.
    /// Returns its id.
    pub fn prepare_server(&mut self) -> u64 {
        let take = || {
            ports::reserve(&run_dir::root().join("ports")).unwrap_or_else(|error| panic!("{error}"))
        };
        let ports = [take(), take(), take()];
        let id = self.servers.len() as u64 + 1;
        let server = Server::local(id, [ports[0].number(), ports[1].number(), ports[2].number()]);
        let members = self.layout.plan().servers.iter().map(|known| v1::Member {
            id: known.id,
            name: known.name.clone(),
            peer_address: known.peer.clone(),
            api_address: known.api.clone(),
            voter: true,
        });
        let members: Vec<v1::Member> = members.collect();
        let added = self.layout.add_server(server.clone(), &members);
        added.unwrap_or_else(|error| panic!("failed to provision the server: {error}"));
        let config = self.layout.server_directory(&server).join("server.toml");
        self.servers.push(Machine::new(&server.name, "boss-server", config));
        self.ports.extend(ports);
        self.all_servers.push(server);
        id
    }

    /// The cluster's configuration, certificates and keys on disk. Also issues user tokens and
    /// certificates.
    #[must_use]
    pub fn layout(&self) -> &provision::Cluster {
        &self.layout
    }

    /// The run directory, in which tests may create files.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.run_dir.path()
    }

    /// The ids of the servers, starting at 1.
    pub fn server_ids(&self) -> impl Iterator<Item = u64> + Clone + use<> {
        1..=self.servers.len() as u64
    }

    /// Ids of the servers whose processes have not been stopped by the test.
    #[must_use]
    pub fn running_servers(&self) -> Vec<u64> {
        self.server_ids().filter(|id| self.server(*id).is_some()).collect()
    }

    /// Addresses of a server.
    #[must_use]
    pub fn addresses(&self, id: u64) -> &Server {
        &self.all_servers[index_of(id)]
    }

    /// The process of a server, or `None` while it is down.
    #[must_use]
    pub fn server(&self, id: u64) -> Option<&Process> {
        self.servers[index_of(id)].running()
    }

    /// The agent process of the node with this index, or `None` if it is down or does not exist.
    #[must_use]
    pub fn node(&self, index: usize) -> Option<&Process> {
        self.nodes.get(index)?.running()
    }

    /// The name of the node with this index.
    #[must_use]
    pub fn node_name(&self, index: usize) -> &str {
        self.nodes[index].name()
    }

    /// Starts a server that is down.
    pub fn start_server(&mut self, id: u64) {
        self.start_server_with(id, &[]);
    }

    /// Starts a server that is down, with further arguments.
    pub fn start_server_with(&mut self, id: u64, args: &[&str]) {
        self.servers[index_of(id)].start(&self.run_dir, args);
    }

    /// Makes a server's next process exit when it reaches the failpoint for the `times`th time.
    pub fn set_server_failpoint(&mut self, id: u64, point: &str, times: u64) {
        self.servers[index_of(id)].set_failpoint(point, times);
    }

    /// Kills a server with SIGKILL.
    pub fn kill_server(&mut self, id: u64) {
        self.servers[index_of(id)].kill();
    }

    /// Kills all servers at nearly the same time.
    pub fn kill_all_servers(&mut self) {
        self.signal_servers(Signal::SIGKILL);
        self.servers.iter_mut().for_each(Machine::kill);
    }

    /// Sends a signal to every server.
    pub fn signal_servers(&self, signal: Signal) {
        self.servers.iter().filter_map(Machine::running).for_each(|process| process.signal(signal));
    }

    /// Asks a server to stop and waits until it has.
    pub async fn stop_server(&mut self, id: u64) -> Exit {
        self.servers[index_of(id)].stop().await
    }

    /// Starts an agent that is down.
    pub fn start_node(&mut self, index: usize) {
        self.nodes[index].start(&self.run_dir, &[]);
    }

    /// Kills an agent, and nothing else of the node.
    pub fn kill_node(&mut self, index: usize) {
        self.nodes[index].kill();
    }

    /// Asks an agent to stop and waits until it has.
    pub async fn stop_node(&mut self, index: usize) -> Exit {
        self.nodes[index].stop().await
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.run_dir.keep();
            if let Some(logs) = &self.report_dir {
                // Logs that cannot be copied remain in the run directory.
                self.copy_logs(logs).ok();
            }
            let text = format!(
                "{}logs and data are kept in {}\n",
                self.run_dir.log_tails(LOG_TAIL_LINES),
                self.dir().display()
            );
            std::io::stderr().write_all(text.as_bytes()).ok();
        }
        // SIGKILL also works on a paused process, unlike other signals.
        self.nodes.iter_mut().chain(&mut self.servers).for_each(Machine::kill);
        if LIVE_CLUSTERS.fetch_sub(1, Ordering::SeqCst) == 1 {
            // This is the process's last cluster, so every remaining descendant is a leftover,
            // including sandboxes without a monitor.
            for stat in proc::descendants(&[std::process::id().cast_signed()]) {
                kill_process(stat.id, Signal::SIGKILL);
            }
        }
    }
}

/// Returns the error of a request that must be rejected, and panics if it succeeded.
pub fn expect_rejection<T>(outcome: Result<T, Status>, request: &str) -> Status {
    match outcome {
        Err(status) => status,
        Ok(_) => panic!("{request} was allowed"),
    }
}

/// Extracts a pod from a generic object.
#[must_use]
pub fn pod_of(object: v1::Object) -> Option<v1::Pod> {
    v1::Pod::try_from_object(object).ok()
}

fn index_of(id: u64) -> usize {
    usize::try_from(id - 1).expect("ids are small")
}
