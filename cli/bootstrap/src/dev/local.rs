//! Starts and stops all processes of a local cluster directory.

use std::{
    fs::{self, OpenOptions},
    future::Future,
    net::TcpListener,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use futures_util::future::{join_all, select_all};
use rustix::process::Signal;
use tokio::time::timeout;

use super::{Binaries, Error, process::Process, records};
use crate::provision::Cluster;

/// SIGTERM and its grace period, which exceeds the shutdown deadlines of servers and nodes.
const TERM: (Signal, Duration) = (Signal::TERM, Duration::from_secs(15));
/// SIGKILL and how long to wait after it. Only a process blocked on disk I/O is slow to exit.
const KILL: (Signal, Duration) = (Signal::KILL, Duration::from_secs(5));
/// The number of log lines to show: enough for an error and what led to it.
const LAST_LINES: usize = 12;

/// The role of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// A node agent. Stopped first, so that it can notify servers that are still running.
    Node,
    /// A control-plane server.
    Server,
}

/// A process of the cluster, running or not.
#[derive(Debug, Clone)]
pub struct Member {
    /// The server's or node's name.
    pub name: String,
    /// Whether it is a server or a node.
    pub role: Role,
    /// Its directory.
    pub directory: PathBuf,
    /// The address of a server's health endpoint.
    pub http: Option<String>,
    /// The process ID, while it runs.
    pub pid: Option<u32>,
}

impl Member {
    /// Returns the path of the process's log.
    #[must_use]
    pub fn log_path(&self) -> PathBuf {
        self.directory.join("log")
    }
}

/// The result of stopping a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stopped {
    /// The process's name.
    pub name: String,
    /// Whether it had to be killed because it did not exit in time.
    pub killed: bool,
}

/// A running local cluster, supervised by this command.
#[derive(Debug)]
pub struct Local {
    cluster: Cluster,
    processes: Vec<(Member, Process)>,
}

/// Lists every process of the cluster, with the pid of those that are running.
pub fn members(cluster: &Cluster) -> Result<Vec<Member>, Error> {
    let mut members = planned_members(cluster);
    for (member, process) in running_processes(cluster)? {
        if let Some(planned) = members
            .iter_mut()
            .find(|planned| planned.name == member.name && planned.role == member.role)
        {
            planned.pid = Some(process.record.pid);
        }
    }
    Ok(members)
}

/// Records that the cluster has been initialized, so that `--initialize` is never passed again.
pub fn mark_initialized(cluster: &Cluster) -> Result<(), Error> {
    records::mark_initialized(cluster.directory())
}

/// Whether the whole cluster was stopped by another command.
pub fn was_stopped(cluster: &Cluster) -> bool {
    records::load(cluster.directory()).is_ok_and(|records| records.is_empty())
}

/// Stops all running processes of the cluster, including those that another command started.
pub async fn stop(cluster: &Cluster) -> Result<Vec<Stopped>, Error> {
    let stopped = stop_all(&mut running_processes(cluster)?).await?;
    records::save(cluster.directory(), &[])?;
    Ok(stopped)
}

impl Local {
    /// Starts every process that is not running, and adopts those that are. If one fails to start,
    /// all new ones are stopped. `fresh` means that the directory was just created, so other ports
    /// can still be chosen.
    pub async fn start(cluster: Cluster, binaries: &Binaries, fresh: bool) -> Result<Self, Error> {
        let processes = running_processes(&cluster)?;
        let (running, missing): (Vec<_>, Vec<_>) = planned_members(&cluster)
            .into_iter()
            .partition(|member| is_running(&processes, member));
        if missing.is_empty() {
            let directory = cluster.directory().to_owned();
            let names = names(&running);
            return Err(Error::Running { directory, names });
        }
        check_ports(&cluster, &names(&missing), !fresh)?;
        let mut local = Self { cluster, processes };
        for member in missing {
            if let Err(error) = local.start_member(member, binaries) {
                local.stop_new().await;
                return Err(error);
            }
        }
        Ok(local)
    }

    /// Returns the names of the processes that were already running.
    #[must_use]
    pub fn adopted(&self) -> Vec<String> {
        let adopted = self.processes.iter().filter(|(_, process)| !process.is_child());
        adopted.map(|(member, _)| member.name.clone()).collect()
    }

    /// Returns the cluster's directory and plan.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Returns the running processes.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.processes.iter().map(|(member, _)| member)
    }

    /// Waits until a process exits unexpectedly, and returns an error with its name and the end of
    /// its log.
    pub async fn wait_for_crash(&mut self) -> Error {
        if self.processes.is_empty() {
            return std::future::pending().await;
        }
        let exits = self.processes.iter_mut().map(|(_, process)| Box::pin(process.wait_exit()));
        let (status, index, _) = select_all(exits).await;
        let (member, _) = &self.processes[index];
        let log = member.log_path();
        let last_lines = last_lines(&log);
        Error::Died { name: member.name.clone(), status: status.ok().flatten(), log, last_lines }
    }

    /// Restarts a process that has exited.
    pub fn restart(&mut self, name: &str, binaries: &Binaries) -> Result<(), Error> {
        let position = self.processes.iter().position(|(member, _)| member.name == name);
        match position.map(|index| self.processes.remove(index)) {
            Some((member, _)) => self.start_member(member, binaries),
            None => Ok(()),
        }
    }

    /// Stops tracking a process that has exited.
    pub fn untrack(&mut self, name: &str) -> Result<(), Error> {
        self.processes.retain(|(member, _)| member.name != name);
        self.save_records()
    }

    /// Stops nodes, then servers. If the given future completes first, kills everything at once.
    pub async fn stop(mut self, force: impl Future<Output = ()>) -> Result<Vec<Stopped>, Error> {
        let graceful = tokio::select! {
            stopped = stop_all(&mut self.processes) => Some(stopped?),
            () = force => None,
        };
        let stopped = match graceful {
            Some(stopped) => stopped,
            None => kill_all(&mut self.processes).await?,
        };
        records::save(self.cluster.directory(), &[])?;
        Ok(stopped)
    }

    /// Stops the newly started processes after a failed start. Errors are ignored in favor of the
    /// original one.
    async fn stop_new(&mut self) {
        let (mut new, adopted): (Vec<_>, Vec<_>) = self
            .processes
            .drain(..)
            .partition(|(_, process): &(Member, Process)| process.is_child());
        let _ = stop_all(&mut new).await;
        self.processes = adopted;
        let _ = self.save_records();
    }

    fn save_records(&self) -> Result<(), Error> {
        let records: Vec<_> =
            self.processes.iter().map(|(_, process)| process.record.clone()).collect();
        records::save(self.cluster.directory(), &records)
    }

    fn start_member(&mut self, member: Member, binaries: &Binaries) -> Result<(), Error> {
        let initialize = member.name == self.cluster.plan().servers[0].name
            && !records::is_initialized(self.cluster.directory());
        let spawn = |source| Error::Spawn { name: member.name.clone(), source };
        let child = command(&member, binaries, initialize)?.spawn().map_err(spawn)?;
        let process = Process::from_child(&member.name, child).map_err(spawn)?;
        let member = Member { pid: Some(process.record.pid), ..member };
        self.processes.push((member, process));
        self.save_records()
    }
}

fn planned_members(cluster: &Cluster) -> Vec<Member> {
    let servers = cluster.plan().servers.iter().map(|server| Member {
        name: server.name.clone(),
        role: Role::Server,
        directory: cluster.server_directory(server),
        http: Some(server.http.clone()),
        pid: None,
    });
    let nodes = cluster.plan().nodes.iter().map(|node| Member {
        name: node.name.clone(),
        role: Role::Node,
        directory: cluster.node_directory(node),
        http: None,
        pid: None,
    });
    servers.chain(nodes).collect()
}

/// Finds the processes that earlier commands started and that are still running.
fn running_processes(cluster: &Cluster) -> Result<Vec<(Member, Process)>, Error> {
    let planned = planned_members(cluster);
    let mut running = Vec::new();
    for record in records::load(cluster.directory())? {
        let process = Process::from_record(&record).map_err(|source| Error::Io {
            path: PathBuf::from(format!("/proc/{}", record.pid)),
            source,
        })?;
        let member = planned.iter().find(|member| member.name == record.name);
        if let (Some(process), Some(member)) = (process, member) {
            running.push((Member { pid: Some(record.pid), ..member.clone() }, process));
        }
    }
    Ok(running)
}

fn is_running(processes: &[(Member, Process)], member: &Member) -> bool {
    processes.iter().any(|(running, _)| running.name == member.name && running.role == member.role)
}

fn names(members: &[Member]) -> Vec<String> {
    members.iter().map(|member| member.name.clone()).collect()
}

/// Checks that the ports of the servers about to start are free, by binding them briefly.
fn check_ports(cluster: &Cluster, starting: &[String], ports_fixed: bool) -> Result<(), Error> {
    for server in cluster.plan().servers.iter().filter(|server| starting.contains(&server.name)) {
        for address in server.addresses() {
            if let Err(error) = TcpListener::bind(address) {
                let in_use = error.kind() == std::io::ErrorKind::AddrInUse;
                let address = address.to_owned();
                let server = server.name.clone();
                return Err(if in_use {
                    Error::PortInUse { address, server, ports_fixed }
                } else {
                    Error::Spawn { name: format!("{server} on {address}"), source: error }
                });
            }
        }
    }
    Ok(())
}

fn command(member: &Member, binaries: &Binaries, initialize: bool) -> Result<Command, Error> {
    let log = member.log_path();
    let open = || OpenOptions::new().create(true).append(true).open(&log);
    let io = |source| Error::Io { path: log.clone(), source };
    let (binary, config) = match member.role {
        Role::Server => (&binaries.server, "server.toml"),
        Role::Node => (&binaries.node, "node.toml"),
    };
    let mut command = Command::new(binary);
    command.env("PATH", super::service_path());
    command.arg("--config").arg(member.directory.join(config)).current_dir(&member.directory);
    if initialize {
        command.arg("--initialize");
    }
    // An environment override meant for one server would apply to all of them.
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("BOSS_"))
    {
        if name != "BOSS_DETECT_PROVIDERS" {
            command.env_remove(name);
        }
    }
    command.stdin(Stdio::null()).stdout(open().map_err(io)?).stderr(open().map_err(io)?);
    // Use a separate process group, so that Ctrl-C reaches only bossctl, which stops the processes
    // in order.
    command.process_group(0);
    Ok(command)
}

async fn stop_all(processes: &mut [(Member, Process)]) -> Result<Vec<Stopped>, Error> {
    let mut stopped = Vec::new();
    for role in [Role::Node, Role::Server] {
        let matching = processes.iter_mut().filter(|(member, _)| member.role == role);
        stopped
            .extend(join_all(matching.map(|(_, process)| stop_one(process, &[TERM, KILL]))).await);
    }
    require_all_stopped(stopped)
}

async fn kill_all(processes: &mut [(Member, Process)]) -> Result<Vec<Stopped>, Error> {
    require_all_stopped(
        join_all(processes.iter_mut().map(|(_, process)| stop_one(process, &[KILL]))).await,
    )
}

fn require_all_stopped(results: Vec<Result<Stopped, String>>) -> Result<Vec<Stopped>, Error> {
    let (stopped, names): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
    if names.is_empty() {
        return Ok(stopped.into_iter().filter_map(Result::ok).collect());
    }
    Err(Error::StillRunning { names: names.into_iter().filter_map(Result::err).collect() })
}

/// Sends each signal in turn until the process exits. Fails with its name if it never does.
async fn stop_one(
    process: &mut Process,
    signals: &[(Signal, Duration)],
) -> Result<Stopped, String> {
    let name = process.record.name.clone();
    for &(signal, wait) in signals {
        // Ignore the result: only the process's exit shows that the signal worked.
        let _ = process.signal(signal);
        if timeout(wait, process.wait_exit()).await.is_ok() {
            return Ok(Stopped { name, killed: signal == Signal::KILL });
        }
    }
    Err(name)
}

fn last_lines(log: &Path) -> Vec<String> {
    let Ok(bytes) = fs::read(log) else { return Vec::new() };
    let text = String::from_utf8_lossy(&bytes);
    let mut lines: Vec<String> = text.lines().rev().take(LAST_LINES).map(str::to_owned).collect();
    lines.reverse();
    lines
}
