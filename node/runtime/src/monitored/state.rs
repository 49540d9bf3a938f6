//! Determines a sandbox's state from its monitor and its files.

use std::{io, path::Path, time::Duration};

use boss_proto::intent::Reason;
use boss_sandbox::{
    SandboxId,
    control::{self, Connection, Report},
    files::{self, Exit, ExitKind, ExitRecord, Running, State},
};

use super::{Monitored, read_if_intact, status_unknown};
use crate::{Error, Status};

/// The timeout for a monitor's response. Monitors respond from memory, so a longer delay means that
/// the monitor is hung.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The same during a start. The container is built with its own CPU weight, which may be tiny on a
/// busy node.
const START_TIMEOUT: Duration = Duration::from_secs(60);

impl Monitored {
    /// Waits for the result of a start.
    pub(super) async fn await_start(&self, id: &SandboxId, dir: &Path) -> Result<Running, Error> {
        let report = match Connection::open(dir).await {
            Ok(mut connection) => {
                read_state(&mut connection, START_TIMEOUT).await.map_err(status_unknown)?
            }
            Err(error) if control::is_no_monitor_error(&error) => None,
            Err(error) => return Err(status_unknown(error)),
        };
        match report {
            Some(Report::Running(greeting)) => Ok(greeting.running),
            Some(Report::Ended(exit)) => self.start_result_from_exit(id, exit),
            _ => match self.read_exit(id)? {
                Some(exit) => self.start_result_from_exit(id, exit),
                None => Err(Error::sandbox(
                    Reason::StartFailed,
                    "the sandbox's monitor exited without reporting a status",
                )),
            },
        }
    }

    /// Returns the start result of a sandbox that has already exited. The start counts as
    /// successful unless the process never ran.
    pub(super) fn start_result_from_exit(
        &self,
        id: &SandboxId,
        exit: Exit,
    ) -> Result<Running, Error> {
        if let ExitKind::NotStarted { reason, message } = exit.kind {
            return Err(Error::Sandbox {
                reason: reason.parse().unwrap_or(Reason::StartFailed),
                message,
            });
        }
        self.last_running(id, exit.started_at_us)
    }

    fn last_running(&self, id: &SandboxId, started_at_us: u64) -> Result<Running, Error> {
        let state: Option<State> = read_if_intact(&self.dir(id), files::STATE)?;
        let fallback = Running { pid: 0, start_ticks: 0, started_at_us };
        Ok(state.map_or(fallback, |state| state.running))
    }

    pub(super) fn read_exit(&self, id: &SandboxId) -> Result<Option<Exit>, Error> {
        match files::read::<ExitRecord>(&self.dir(id), files::EXIT) {
            Ok(record) => Ok(record.map(|record| record.exit)),
            // The exit file is only written when no process is left, so the sandbox has certainly
            // exited.
            Err(error) if files::is_corrupt(&error) => {
                let kind = ExitKind::Lost { message: format!("the exit file is damaged: {error}") };
                Ok(Some(Exit::new(kind, 0, 0)))
            }
            Err(error) => Err(status_unknown(error)),
        }
    }

    /// Returns the sandbox's status. After its monitor has exited, a sandbox counts as running
    /// until its provider has confirmed that none of its processes is left.
    pub(super) async fn sandbox_status(&self, id: &SandboxId) -> Result<Status, Error> {
        let status = self.status_of_monitor(id).await?;
        if let Status::Ended(exit) = &status
            && let Err(error) = self.provider.ensure_absent(id, &self.dir(id)).await
        {
            tracing::debug!(sandbox = %id, %error, "cannot confirm that the sandbox has terminated");
            return self.last_running(id, exit.started_at_us).map(Status::Running);
        }
        Ok(status)
    }

    pub(super) async fn status_of_monitor(&self, id: &SandboxId) -> Result<Status, Error> {
        let dir = self.owned_dir(id)?;
        if !dir.join(files::PLAN).exists() {
            return Ok(Status::Absent);
        }
        if let Some(exit) = self.read_exit(id)? {
            return Ok(Status::Ended(exit));
        }
        match Connection::open(&dir).await {
            Ok(mut connection) => {
                match read_state(&mut connection, RESPONSE_TIMEOUT).await.map_err(status_unknown)? {
                    Some(Report::Running(greeting)) => {
                        return Ok(Status::Running(greeting.running));
                    }
                    Some(Report::Ended(exit)) => return Ok(Status::Ended(exit)),
                    _ => {}
                }
            }
            Err(error) if control::is_no_monitor_error(&error) => {}
            Err(error) => return Err(status_unknown(error)),
        }
        // There is no monitor: the sandbox exited during this check, was never started, or lost its
        // monitor.
        match self.read_exit(id)? {
            Some(exit) => Ok(Status::Ended(exit)),
            None if dir.join(files::SOCKET).exists() => {
                self.record_lost_exit(id).await.map(Status::Ended)
            }
            None => Ok(Status::Prepared),
        }
    }

    pub(super) async fn wait_for_exit(&self, id: &SandboxId) -> Result<Exit, Error> {
        loop {
            match Connection::open(&self.dir(id)).await {
                // Read until the monitor disconnects: then the exit file is final.
                Ok(mut connection) => {
                    while connection.next().await.map_err(status_unknown)?.is_some() {}
                }
                Err(error) if control::is_no_monitor_error(&error) => {}
                Err(error) => return Err(status_unknown(error)),
            }
            match self.status_of_monitor(id).await? {
                Status::Ended(exit) => {
                    self.provider.ensure_absent(id, &self.dir(id)).await?;
                    self.remove_freezer(id);
                    self.limit_ended_logs(id, &exit);
                    return Ok(exit);
                }
                Status::Running(_) => {}
                Status::Absent | Status::Prepared => {
                    return Err(Error::sandbox(
                        Reason::StatusUnknown,
                        format!("sandbox {id} is not running"),
                    ));
                }
            }
        }
    }
}

/// Returns the monitor's first report after startup, or `None` if it has exited.
async fn read_state(connection: &mut Connection, timeout: Duration) -> io::Result<Option<Report>> {
    let hung =
        |_| io::Error::new(io::ErrorKind::TimedOut, "the sandbox's monitor does not respond");
    loop {
        match tokio::time::timeout(timeout, connection.next()).await.map_err(hung)?? {
            Some(Report::Starting | Report::LogGrew) => {}
            other => return Ok(other),
        }
    }
}
