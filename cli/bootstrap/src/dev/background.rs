//! Runs daemons that outlive the command that starts them, for machines without a service manager.

use std::{io, os::unix::process::CommandExt, path::Path, process::Command, time::Duration};

use rustix::process::Signal;
use tokio::time::timeout;

use super::{Error, process::Process, records};

/// How long to wait after SIGKILL, which is only slow for a process that is blocked on disk I/O.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a process, and records it under `name` in `directory`.
pub fn start(directory: &Path, name: &str, command: &mut Command) -> Result<(), Error> {
    let mut processes = records::load(directory)?;
    processes.retain(|record| record.name != name);
    let spawn = |source| Error::Spawn { name: name.to_owned(), source };
    // Use a separate process group so that Ctrl-C does not reach the daemon.
    let child = command.process_group(0).spawn().map_err(spawn)?;
    processes.push(Process::from_child(name, child).map_err(spawn)?.record);
    records::save(directory, &processes)
}

/// Whether the process that was recorded under `name` still runs.
pub fn is_running(directory: &Path, name: &str) -> Result<bool, Error> {
    Ok(find(directory, name)?.is_some())
}

/// Sends SIGTERM, then SIGKILL after the grace period.
pub async fn stop(directory: &Path, name: &str, grace: Duration) -> Result<(), Error> {
    let Some(mut process) = find(directory, name)? else { return Ok(()) };
    for (signal, wait) in [(Signal::TERM, grace), (Signal::KILL, KILL_TIMEOUT)] {
        // Ignore the result: only the process's exit shows that the signal worked.
        let _ = process.signal(signal);
        if timeout(wait, process.wait_exit()).await.is_ok() {
            return Ok(());
        }
    }
    Err(Error::StillRunning { names: vec![name.to_owned()] })
}

fn find(directory: &Path, name: &str) -> Result<Option<Process>, Error> {
    let processes = records::load(directory)?;
    let Some(record) = processes.iter().find(|record| record.name == name) else { return Ok(None) };
    let io = |source: io::Error| Error::Io { path: format!("/proc/{}", record.pid).into(), source };
    Process::from_record(record).map_err(io)
}
