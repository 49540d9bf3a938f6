//! Starts, monitors and stops the processes of a local development cluster. The calling command
//! checks over gRPC whether the cluster works.

use std::{
    io,
    path::{Path, PathBuf},
    process::ExitStatus,
};

#[cfg(target_os = "linux")]
pub mod background;
mod binaries;
mod health;
#[cfg(target_os = "linux")]
mod local;
#[cfg(target_os = "linux")]
mod process;
#[cfg(target_os = "linux")]
mod records;
pub mod shell_image;

pub use binaries::{Binaries, find_program, service_path};
pub use health::{Health, ready};
#[cfg(target_os = "linux")]
pub use local::{Local, Member, Role, Stopped, mark_initialized, members, stop, was_stopped};
#[cfg(target_os = "linux")]
pub use records::Lock;

use crate::{context, provision};

/// A local cluster cannot be started or stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster directory cannot be provisioned or read.
    #[error(transparent)]
    Provision(#[from] provision::Error),
    /// All processes are already running.
    #[error("already running: {}", names.join(", "))]
    Running {
        /// The cluster directory.
        directory: PathBuf,
        /// The names of the processes.
        names: Vec<String>,
    },
    /// Another bossctl is starting or stopping the cluster.
    #[error("another bossctl is starting or stopping the cluster in {}", directory.display())]
    Busy {
        /// The cluster directory.
        directory: PathBuf,
    },
    /// The existing cluster has a different topology than requested.
    #[error("the cluster in {} has {actual}, not {requested}", directory.display())]
    TopologyMismatch {
        /// The cluster directory.
        directory: PathBuf,
        /// The existing topology.
        actual: String,
        /// The requested topology.
        requested: String,
    },
    /// A server's address is already in use.
    #[error("{address} is in use, {server} cannot listen there")]
    PortInUse {
        /// The address.
        address: String,
        /// The server that needs it.
        server: String,
        /// Whether the directory already existed, in which case its ports are fixed.
        ports_fixed: bool,
    },
    /// A binary is missing.
    #[error("cannot find {name} in {}", searched.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", "))]
    NoBinary {
        /// The binary's name.
        name: &'static str,
        /// The directories that were searched.
        searched: Vec<PathBuf>,
    },
    /// A process could not be spawned.
    #[error("cannot start {name}")]
    Spawn {
        /// The process's name.
        name: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A process exited unexpectedly.
    #[error("{name} exited ({}); the last lines of {}:\n{}", describe_status(.status.as_ref()), log.display(), indent(last_lines))]
    Died {
        /// The process's name.
        name: String,
        /// The exit status. Unknown for a process that another bossctl started.
        status: Option<ExitStatus>,
        /// The path of its log.
        log: PathBuf,
        /// The last lines of the log.
        last_lines: Vec<String>,
    },
    /// The cluster did not become ready in time.
    #[error("{component} after {seconds} s; logs: {}", logs.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", "))]
    NotReady {
        /// A description of the part that is not ready.
        component: String,
        /// The time waited, in seconds.
        seconds: u64,
        /// The logs to inspect.
        logs: Vec<PathBuf>,
    },
    /// Some processes did not exit in time even after SIGKILL.
    #[error("still running after SIGKILL: {}", names.join(", "))]
    StillRunning {
        /// The names of the processes.
        names: Vec<String>,
    },
    /// The process list file cannot be parsed.
    #[error("{}: {problem}", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The parse error.
        problem: String,
    },
    /// Reading or writing failed.
    #[error("{}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// Returns the command line of another `bossctl dev` command for the same directory.
#[must_use]
pub fn command_line(verb: &str, directory: &Path) -> String {
    let default = context::boss_home_dir()
        .map(|home| home.join("dev"))
        .map(|path| path.canonicalize().unwrap_or(path));
    match default {
        Ok(default) if default == directory => format!("bossctl dev {verb}"),
        _ => format!("bossctl dev {verb} --dir {}", directory.display()),
    }
}

fn describe_status(status: Option<&ExitStatus>) -> String {
    status.map_or_else(|| "exit status unknown".to_owned(), ToString::to_string)
}

fn indent(lines: &[String]) -> String {
    if lines.is_empty() {
        return "    (empty)".to_owned();
    }
    lines.iter().map(|line| format!("    {line}")).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;
