//! `bossctl dev`: a development cluster on this machine. This file creates and locates its
//! directory; the `up` module starts it.

use std::path::PathBuf;

use bossctl_args as args;
use bossctl_bootstrap::{
    context,
    dev::{self, Health, Lock, Member},
    provision::{self, Cluster, Plan},
};
use bossctl_runtime::{Exit, Failure, Global, output, terminal};
use rustix::thread::{CapabilitySet, capabilities};

pub(super) mod auto_start;
mod example;
mod listeners;
mod ready;
mod up;

/// Enough servers to survive the loss of the leader.
const SERVERS_DEFAULT: usize = 3;
const NODES_DEFAULT: usize = 1;
const BASE_PORT_DEFAULT: u16 = 7400;
/// The name of the context of every local cluster.
const CONTEXT: &str = "dev";

pub(super) async fn run(args: args::Dev, global: &Global) -> Result<Exit, Failure> {
    match args {
        args::Dev::Up(args) => up::run(&args, global).await,
        args::Dev::Init(options) => init(&options),
        args::Dev::Down(dir) => down(&dir).await,
        args::Dev::Status(dir) => status(&dir).await,
    }
}

fn cluster_dir(args: &args::DevDirectory) -> Result<PathBuf, Failure> {
    match &args.dir {
        Some(path) => Ok(path.clone()),
        None => Ok(context::boss_home_dir()?.join("dev")),
    }
}

/// Opens and locks the cluster in the directory, and creates it if it is missing. The flag is true
/// if it was created.
fn open_or_create(options: &args::DevOptions) -> Result<(Cluster, bool, Lock), Failure> {
    let directory = cluster_dir(&options.directory)?;
    if provision::exists(&directory) {
        let lock = Lock::take(&directory)?;
        let cluster = Cluster::open(&directory)?;
        check_topology(&cluster, options)?;
        return Ok((cluster, false, lock));
    }
    provision::check_free(&directory)?;
    let count = |given: Option<usize>, default| given.unwrap_or(default);
    let servers = count(options.servers, SERVERS_DEFAULT);
    let nodes = count(options.nodes, NODES_DEFAULT);
    let plan = Plan::local(servers, nodes, options.base_port.unwrap_or(BASE_PORT_DEFAULT));
    let mut plan = Plan { context: CONTEXT.to_owned(), ..plan.map_err(provision::Error::from)? };
    let pod_user = pod_user();
    for node in &mut plan.nodes {
        // Stopping a development cluster must leave nothing running.
        node.stop_sandboxes_on_exit = true;
        // Pods run as another user, because the cluster's keys are stored next to the node's
        // directory.
        node.pod_user.clone_from(&pod_user);
    }
    let lock = Lock::take(&directory)?;
    Ok((provision::create(&directory, &plan)?, true, lock))
}

/// Returns the user that pod processes run as, if the agents, which inherit our capabilities, can
/// switch users. Root in a container often cannot.
fn pod_user() -> Option<String> {
    let needed = CapabilitySet::CHOWN
        | CapabilitySet::DAC_OVERRIDE
        | CapabilitySet::FOWNER
        | CapabilitySet::KILL
        | CapabilitySet::SETGID
        | CapabilitySet::SETUID
        | CapabilitySet::SYS_PTRACE;
    let effective = capabilities(None).ok()?.effective;
    effective.contains(needed).then(|| provision::POD_USER.to_owned())
}

/// Fails if the options differ from the existing cluster: its size and ports cannot be changed.
fn check_topology(cluster: &Cluster, options: &args::DevOptions) -> Result<(), Failure> {
    let plan = cluster.plan();
    let mismatch = |actual: String, wanted: String| {
        Err(dev::Error::TopologyMismatch {
            directory: cluster.directory().to_owned(),
            actual,
            requested: wanted,
        }
        .into())
    };
    if !cluster.is_local() {
        return mismatch(
            "servers on other machines".to_owned(),
            "all of them on this one".to_owned(),
        );
    }
    if let Some(count) = options.servers.filter(|requested| *requested != plan.servers.len()) {
        return mismatch(format!("{} servers", plan.servers.len()), count.to_string());
    }
    if let Some(count) = options.nodes.filter(|requested| *requested != plan.nodes.len()) {
        return mismatch(format!("{} nodes", plan.nodes.len()), count.to_string());
    }
    let first_port = plan.servers[0].api.rsplit_once(':').map_or("", |(_, port)| port);
    match options.base_port.filter(|requested| requested.to_string() != first_port) {
        Some(requested) => mismatch(format!("base port {first_port}"), requested.to_string()),
        None => Ok(()),
    }
}

fn init(options: &args::DevOptions) -> Result<Exit, Failure> {
    let (cluster, is_new, _lock) = open_or_create(options)?;
    let status = if is_new { "created" } else { "already exists" };
    terminal::note(&format!(
        "cluster {} {status} in {}",
        cluster.plan().cluster_id,
        cluster.directory().display()
    ));
    Ok(Exit::Ok)
}

async fn down(args: &args::DevDirectory) -> Result<Exit, Failure> {
    let directory = cluster_dir(args)?;
    let cluster = Cluster::open(&directory)?;
    let _lock = Lock::take(&directory)?;
    let stopped = terminal::with_spinner("stopping", dev::stop(&cluster)).await?;
    terminal::note(&stopped_text(&stopped));
    Ok(Exit::Ok)
}

fn stopped_text(stopped: &[dev::Stopped]) -> String {
    if stopped.is_empty() {
        return "nothing was running".to_owned();
    }
    let name = |stopped: &dev::Stopped| {
        format!("{}{}", stopped.name, if stopped.killed { " (killed)" } else { "" })
    };
    format!("stopped {}", stopped.iter().map(name).collect::<Vec<_>>().join(", "))
}

async fn status(args: &args::DevDirectory) -> Result<Exit, Failure> {
    let cluster = Cluster::open(&cluster_dir(args)?)?;
    let members = dev::members(&cluster)?;
    let mut rows = Vec::new();
    let mut all_healthy = true;
    for member in &members {
        let health = health(member).await;
        all_healthy &= member.pid.is_some() && matches!(health, None | Some(Health::Ready));
        rows.push(status_row(member, health));
    }
    terminal::print(&output::plain(&["NAME", "PID", "STATE", "HTTP", "LOG"], &rows));
    Ok(if all_healthy { Exit::Ok } else { Exit::Failed })
}

async fn health(member: &Member) -> Option<Health> {
    match (&member.http, member.pid) {
        (Some(http), Some(_)) => Some(dev::ready(http).await),
        _ => None,
    }
}

fn status_row(member: &Member, health: Option<Health>) -> Vec<String> {
    let state = match (member.pid, health) {
        (None, _) => "stopped".to_owned(),
        (Some(_), None) => "running".to_owned(),
        (Some(_), Some(Health::Ready)) => "ready".to_owned(),
        (Some(_), Some(Health::NotReady(reason))) => format!("not ready ({reason})"),
        (Some(_), Some(Health::Unreachable(reason))) => format!("unreachable ({reason})"),
    };
    let pid = member.pid.map_or_else(String::new, |pid| pid.to_string());
    let http = member.http.clone().unwrap_or_default();
    vec![member.name.clone(), pid, state, http, member.log_path().display().to_string()]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dev_options(directory: &std::path::Path) -> args::DevOptions {
        let dir = args::DevDirectory { dir: Some(directory.to_owned()) };
        args::DevOptions {
            directory: dir,
            servers: Some(1),
            nodes: Some(0),
            base_port: Some(17_400),
        }
    }

    #[test]
    fn a_cluster_directory_is_created_once_and_then_reused() {
        let directory = tempfile::tempdir().unwrap();
        let first = open_or_create(&dev_options(directory.path())).unwrap();
        assert!(first.1);
        drop(first.2);
        let second = open_or_create(&dev_options(directory.path())).unwrap();
        assert!(!second.1);
        assert_eq!(first.0.plan(), second.0.plan());
    }

    #[test]
    fn a_different_size_or_port_is_a_conflict() {
        let directory = tempfile::tempdir().unwrap();
        drop(open_or_create(&dev_options(directory.path())).unwrap());
        let changes: [fn(&mut args::DevOptions); 3] = [
            |options| options.servers = Some(3),
            |options| options.nodes = Some(1),
            |options| options.base_port = Some(7_400),
        ];
        for change in changes {
            let mut other = dev_options(directory.path());
            change(&mut other);
            assert_eq!(open_or_create(&other).unwrap_err().exit, Exit::Conflict);
        }
    }

    #[test]
    fn killed_processes_are_marked() {
        let stopped = |name: &str, killed| dev::Stopped { name: name.to_owned(), killed };
        assert_eq!(
            stopped_text(&[stopped("a", false), stopped("b", true)]),
            "stopped a, b (killed)"
        );
        assert_eq!(stopped_text(&[]), "nothing was running");
    }
}
