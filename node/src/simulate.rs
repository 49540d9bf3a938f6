//! `boss-node simulate`: runs many simulated nodes in one process, to test a control plane at
//! scale. They talk to the servers as agents do, but run nothing. This file starts and stops them.

mod addresses;
mod joining;
mod node;
mod node_dirs;
mod object;
mod pods;
mod source;
mod streams;

use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use boss_base::{
    clock::{Clock, SystemClock},
    net::Network,
    tasks::{OnExit, Tasks},
};
use boss_client::Client;
use boss_node_host::machine;
use boss_node_images::Images;
use boss_proto::{
    quantity::Amounts,
    v1::{NodeInfo, ResourceList},
};
use clap::Parser;
use futures_util::future::LocalBoxFuture;
use tokio::sync::Semaphore;

use self::source::Source;
use crate::agent;

/// The subcommand name.
pub const COMMAND: &str = "simulate";
/// The directory of the image store, which all simulated nodes share and which stays empty.
const IMAGES: &str = "images";
const CONCURRENT_REGISTRATIONS_MAX: usize = 32;
const CONCURRENT_WRITERS_MAX: usize = 64;
/// Longer than an agent's: the handshakes of all nodes share the CPU of this process.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Simulates many nodes to test a control plane: each registers, sends heartbeats and reports its pods as running,
/// but runs nothing. Use a cluster that has no other work: it schedules pods to them as to any node.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "boss-node simulate",
    version,
    after_help = "SIGTERM stops all simulated nodes. A restart with the same directory restores the same nodes; a join token is needed \
                  only for nodes that are not in the directory yet.\n\
                  Exit codes: 0 clean stop, 1 runtime failure, 2 bad configuration or arguments."
)]
pub struct Args {
    /// Number of nodes
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub nodes: u32,
    /// Directory with one subdirectory for each node, which holds its node.toml and certificate
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Join token from `bossctl token create --node --uses COUNT`, for nodes that are not in the directory yet
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Name prefix of the joining nodes; a number follows
    #[arg(long, value_name = "PREFIX", default_value = "simulated-")]
    pub name_prefix: String,
    /// CPUs of each node
    #[arg(long, value_name = "QUANTITY", default_value = "64")]
    pub cpu: String,
    /// Memory of each node
    #[arg(long, value_name = "QUANTITY", default_value = "256Gi")]
    pub memory: String,
    /// Disk of each node
    #[arg(long, value_name = "QUANTITY", default_value = "1Ti")]
    pub disk: String,
    /// Address of this machine to connect from; a server accepts 4096 connections from one address
    #[arg(long, value_name = "IP")]
    pub source_address: Option<IpAddr>,
}

/// An error that prevents the simulation from starting.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A flag has an invalid value.
    #[error("--{flag}: {problem}")]
    Flag {
        /// The flag's name.
        flag: &'static str,
        /// A description of the problem.
        problem: String,
    },
    /// The directory holds too few nodes, and there is no join token for more.
    #[error(
        "{} has only {found} of the {requested} requested nodes: pass a join token with --token-file for the others (bossctl token create \
         --node --uses {})", dir.display(), requested - found
    )]
    TooFewNodes {
        /// The directory that was searched.
        dir: PathBuf,
        /// The number of nodes found.
        found: usize,
        /// The number of nodes requested.
        requested: usize,
    },
    /// A file cannot be read, written or used.
    #[error("{}: {problem}", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// A description of the problem.
        problem: String,
    },
    /// A node failed to join the cluster.
    #[error("{name} cannot join: {source}")]
    Join {
        /// The node's name.
        name: String,
        /// The cause.
        source: boss_client::Error,
    },
    /// The connection to the cluster cannot be set up.
    #[error("cannot set up the connection to the cluster: {0}")]
    Client(#[from] boss_client::Error),
    /// The image store cannot be opened.
    #[error("cannot open the image store: {0}")]
    Images(boss_node_images::Error),
    /// No thread can be started.
    #[error("cannot start threads: {0}")]
    Threads(io::Error),
    /// The signal handlers cannot be installed.
    #[error("cannot install signal handlers: {0}")]
    Signals(io::Error),
}

impl Error {
    /// Whether the caller has to change something before a start can succeed.
    #[must_use]
    pub fn is_bad_input(&self) -> bool {
        matches!(self, Self::Flag { .. } | Self::TooFewNodes { .. } | Self::File { .. })
    }

    fn file(path: &Path, problem: impl ToString) -> Self {
        Self::File { path: path.to_owned(), problem: problem.to_string() }
    }
}

/// The state that all simulated nodes share.
struct SimulationContext {
    images: Images,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    capacity: ResourceList,
    info: NodeInfo,
    /// Limits concurrent registrations. Each node's first request opens a connection, so many more
    /// would starve each other.
    registration_permits: Semaphore,
    /// Limits how many nodes write at once. Unlike agents they share a CPU, so their heartbeats
    /// would be late if all worked at once.
    write_permits: Semaphore,
}

/// Runs the simulation until a shutdown signal arrives.
pub fn run(args: Args) -> LocalBoxFuture<'static, Result<(), Error>> {
    Box::pin(run_nodes(args))
}

async fn run_nodes(args: Args) -> Result<(), Error> {
    let capacity = node_capacity(&args)?;
    let network = network(&args)?;
    let tasks = Tasks::new();
    boss_base::signals::shutdown(&tasks).map_err(Error::Signals)?;
    let token = tasks.token();
    let Some(loaded_dirs) = token.run_until_cancelled(node_dirs::load_or_join(&args)).await else {
        return Ok(());
    };
    let node_dirs = loaded_dirs?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let images = open_images(&args, &clock, &tasks).await?;
    let registration_permits = Semaphore::new(CONCURRENT_REGISTRATIONS_MAX);
    let write_permits = Semaphore::new(CONCURRENT_WRITERS_MAX);
    let info = machine::info();
    let context = Arc::new(SimulationContext {
        images,
        clock,
        tasks: tasks.clone(),
        capacity,
        info,
        registration_permits,
        write_permits,
    });
    tracing::info!(nodes = node_dirs.len(), "simulating nodes");
    for node_dir in node_dirs {
        let mut config = agent::client_config(&node_dir.config, &node_dir.cluster_id);
        config.network = network.clone();
        config.deadlines.connect = CONNECT_TIMEOUT;
        let client = Client::connect_as_agent(config)?;
        client.keep_credentials_fresh(&tasks);
        let node = Box::pin(node::run(client, node_dir.config, context.clone()));
        let token = tasks.token();
        tasks.spawn("simulated node", OnExit::Log, async move {
            token.run_until_cancelled_owned(node).await;
        });
    }
    token.cancelled().await;
    // Interrupted work is redone on the next start.
    let _ = tasks.stop(agent::STOP_TIMEOUT).await;
    Ok(())
}

/// Returns the client network, bound to the source address if one is given.
fn network(args: &Args) -> Result<Network, Error> {
    let Some(address) = args.source_address else { return Ok(Network::default()) };
    let source = Source(address);
    match source.socket() {
        Ok(_) => Ok(Network::simulated(source)),
        Err(error) => {
            let problem = format!("{address} must be an address of this machine: {error}");
            Err(Error::Flag { flag: "source-address", problem })
        }
    }
}

/// Returns the capacity of each node.
fn node_capacity(args: &Args) -> Result<ResourceList, Error> {
    let capacity = ResourceList {
        cpu: args.cpu.clone(),
        memory: args.memory.clone(),
        disk: args.disk.clone(),
        ephemeral_storage: args.disk.clone(),
        ..ResourceList::default()
    };
    match Amounts::try_from(&capacity) {
        Ok(_) => Ok(capacity),
        Err(invalid) => {
            let flags = BTreeMap::from([("cpu", "cpu"), ("memory", "memory")]);
            let flag = flags.get(invalid.field).copied().unwrap_or("disk");
            Err(Error::Flag { flag, problem: invalid.source.to_string() })
        }
    }
}

async fn open_images(args: &Args, clock: &Arc<dyn Clock>, tasks: &Tasks) -> Result<Images, Error> {
    let settings = boss_node_images::Settings {
        dir: args.dir.join(IMAGES),
        options: boss_node_images::Options::default(),
        tasks: tasks.clone(),
        clock: clock.clone(),
        ledger: boss_node_host::disk::Ledger::default(),
    };
    let opened = boss_base::tasks::spawn_blocking(move || Images::open(settings)).await;
    opened.expect("the task that opens the image store panicked").map_err(Error::Images)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(words: &[&str]) -> Args {
        Args::parse_from([&["simulate", "--dir", "d"], words].concat())
    }

    #[test]
    fn invalid_quantity_error_names_its_flag() {
        assert_eq!(node_capacity(&args(&[])).expect("the defaults are valid").cpu, "64");
        for flag in ["cpu", "memory", "disk"] {
            let error = node_capacity(&args(&[&format!("--{flag}"), "much"]))
                .expect_err("the value is not a number");
            assert!(error.to_string().starts_with(&format!("--{flag}: ")), "{error}");
            assert!(error.is_bad_input());
        }
    }
}
