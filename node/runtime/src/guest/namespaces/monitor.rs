//! A client for one sandbox's monitor: connects to its socket and reads its files.

use std::{io, os::fd::BorrowedFd, path::PathBuf, sync::LazyLock, time::Duration};

use boss_base::proc_stat;
use boss_proto::commands::NOT_RUNNING;
use boss_sandbox::{
    control::{self, Connection, Feature, Report, Request},
    files::{self, Exit, ExitRecord, Running, State},
};

use crate::guest::Error;

/// A monitor responds from memory, so one that takes longer is hung.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

static BOOT_ID: LazyLock<String> = LazyLock::new(proc_stat::boot_id);

/// A handle to a monitor, which may not be running.
#[derive(Debug, Clone)]
pub(super) struct Monitor {
    /// The sandbox's directory.
    pub(super) dir: PathBuf,
}

impl Monitor {
    pub(super) async fn connect(&self) -> Result<Connection, Error> {
        // The socket of an exiting monitor still accepts connections, but never responds.
        if self.has_ended() {
            return Err(Error::NotRunning);
        }
        Connection::open(&self.dir).await.map_err(|error| {
            if control::is_no_monitor_error(&error) { Error::NotRunning } else { Error::Io(error) }
        })
    }

    /// Reads the greeting, which must be the next report, and fails unless the monitor has the feature.
    pub(super) async fn require(
        &self,
        connection: &mut Connection,
        feature: Feature,
    ) -> Result<(), Error> {
        let greeting = connection.greeting().await?.ok_or(Error::NotRunning)?;
        if greeting.supports(feature, &self.dir).await? {
            Ok(())
        } else {
            Err(Error::Unsupported(feature))
        }
    }

    /// Sends a request on a new connection, and waits until the monitor has accepted it.
    pub(super) async fn call(
        &self,
        request: &Request,
        descriptors: &[BorrowedFd<'_>],
        feature: Feature,
    ) -> Result<Connection, Error> {
        let mut connection = self.connect().await?;
        // Send before reading the greeting, to save a round trip. If the monitor is gone or too
        // old, its reports will show that.
        match connection.send_with(request, descriptors).await.map_err(Error::from) {
            Err(error) if !error.is_not_running() => return Err(error),
            Ok(()) | Err(_) => {}
        }
        self.require(&mut connection, feature).await?;
        response(&mut connection).await?;
        Ok(connection)
    }

    /// Sends a request that has no response.
    pub(super) async fn notify(&self, request: Request, feature: Feature) -> Result<(), Error> {
        let mut connection = self.connect().await?;
        self.require(&mut connection, feature).await?;
        Ok(connection.send(&request).await?)
    }

    /// Returns the recorded main process, unless the sandbox has exited. Its PID may have been
    /// reused since.
    pub(super) async fn main_process(&self) -> Result<Running, Error> {
        if self.has_ended() {
            return Err(Error::NotRunning);
        }
        match files::read::<State>(&self.dir, files::STATE) {
            Ok(Some(state)) if state.boot_id == *BOOT_ID => Ok(state.running),
            // The monitor reports the start before it writes the file, and continues without it if
            // the disk is full.
            Ok(_) | Err(_) => self.query_main_process().await,
        }
    }

    /// Queries the monitor for the main process.
    pub(super) async fn query_main_process(&self) -> Result<Running, Error> {
        let mut connection = self.connect().await?;
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "the monitor does not respond");
        let greeting = tokio::time::timeout(RESPONSE_TIMEOUT, connection.greeting())
            .await
            .map_err(timed_out)??;
        Ok(greeting.ok_or(Error::NotRunning)?.running)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.dir.join(files::EXIT).exists()
    }

    pub(super) fn exit(&self) -> Option<Exit> {
        Some(files::read::<ExitRecord>(&self.dir, files::EXIT).ok()??.exit)
    }
}

/// Waits for the response to a request.
pub(super) async fn response(connection: &mut Connection) -> Result<u64, Error> {
    loop {
        match connection.next().await? {
            Some(Report::Command(Err(refusal))) if refusal.reason == NOT_RUNNING => {
                return Err(Error::Ended);
            }
            Some(Report::Command(response)) => return response.map_err(Error::Refused),
            Some(Report::Ended(_)) | None => return Err(Error::Ended),
            Some(Report::Starting | Report::Running(_) | Report::LogGrew | Report::Ran(_)) => {}
        }
    }
}
