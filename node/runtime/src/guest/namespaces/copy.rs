//! Packs and unpacks archives in a helper process that runs with the sandbox's file system and
//! user.

use std::{io, path::Path, process::Stdio};

use boss_sandbox::copy::{self, Operation};
use bytes::Bytes;
use futures_util::{StreamExt, stream::BoxStream};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    process::{Child, ChildStdin, ChildStdout, Command},
    sync::mpsc,
};

use super::monitor::Monitor;
use crate::guest::{Error, Place, Totals};

/// The capacity of a pipe.
const READ_BYTES: usize = 64 * 1024;
/// The limit on the helper's standard error.
const REPORT_BYTES_MAX: u64 = 4_096;

/// Runs the copy helper for one sandbox.
pub(super) struct Copier<'a> {
    pub(super) monitor: &'a Monitor,
    pub(super) helper: &'a Path,
}

impl Copier<'_> {
    pub(super) async fn pack(
        self,
        path: &str,
        archive: mpsc::Sender<Bytes>,
    ) -> Result<Totals, Error> {
        let mut child = self.spawn(Operation::Pack, path).await?;
        drop(child.stdin.take());
        let stdout = child.stdout.take().expect("stdout is piped");
        read_archive(stdout, archive).await?;
        finish(child).await
    }

    pub(super) async fn unpack(
        self,
        path: &str,
        place: Place,
        archive: BoxStream<'_, io::Result<Bytes>>,
    ) -> Result<Totals, Error> {
        let operation = match place {
            Place::Named => Operation::UnpackAs,
            Place::Inside => Operation::UnpackInto,
        };
        let mut child = self.spawn(operation, path).await?;
        let stdin = child.stdin.take().expect("stdin is piped");
        tokio::select! {
            biased;
            Err(error) = write_archive(stdin, archive) => Err(aborted_error(error)),
            totals = finish(child) => totals,
        }
    }

    /// Builds the helper's command, without configuring its standard streams.
    pub(super) async fn command(&self, operation: Operation, path: &str) -> Result<Command, Error> {
        let running = match self.monitor.query_main_process().await {
            Ok(running) => Some(running),
            Err(Error::NotRunning) if self.monitor.has_ended() => None,
            Err(Error::NotRunning) if crate::monitored::is_imported(&self.monitor.dir) => None,
            Err(Error::NotRunning) => return Err(Error::NotStarted),
            Err(error) => return Err(error),
        };
        let mut command = Command::new(self.helper);
        command
            .args(copy::arguments(&self.monitor.dir, operation, path, running.as_ref()))
            .env_clear()
            // Ctrl-C on the agent must not kill the helper before it has cleaned up.
            .process_group(0);
        Ok(command)
    }

    async fn spawn(&self, operation: Operation, path: &str) -> Result<Child, Error> {
        self.command(operation, path)
            .await?
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // An unpacking helper is not killed: it cleans up when its input ends early.
            .kill_on_drop(operation == Operation::Pack)
            .spawn()
            .map_err(aborted_error)
    }
}

async fn write_archive(
    mut stdin: ChildStdin,
    mut archive: BoxStream<'_, io::Result<Bytes>>,
) -> io::Result<()> {
    // An empty frame ends the archive. A helper that has stopped reading reports why.
    while let Some(bytes) = archive.next().await.transpose()? {
        if !bytes.is_empty() && stdin.write_all(&copy::frame(&bytes)).await.is_err() {
            return Ok(());
        }
    }
    let _ = stdin.write_all(&copy::frame(&[])).await;
    Ok(())
}

async fn read_archive(mut stdout: ChildStdout, archive: mpsc::Sender<Bytes>) -> Result<(), Error> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let length = stdout.read(&mut buffer).await.map_err(aborted_error)?;
        if length == 0 {
            return Ok(());
        }
        let sent = archive.send(Bytes::copy_from_slice(&buffer[..length])).await;
        sent.map_err(|_| aborted_error("the receiver disconnected"))?;
    }
}

/// Waits for the helper, which reports three numbers or an error.
async fn finish(mut child: Child) -> Result<Totals, Error> {
    let mut report = Vec::new();
    let mut stderr = child.stderr.take().expect("stderr is piped").take(REPORT_BYTES_MAX);
    stderr.read_to_end(&mut report).await.map_err(aborted_error)?;
    drop(stderr);
    let status = child.wait().await.map_err(aborted_error)?;
    let report = String::from_utf8_lossy(&report);
    let numbers: Vec<u64> = report.split(' ').map_while(|word| word.parse().ok()).collect();
    match numbers[..] {
        [entries, bytes, skipped] if status.success() => Ok(Totals { entries, bytes, skipped }),
        _ if report.is_empty() => Err(aborted_error(status)),
        _ => Err(Error::Copy(report.into_owned())),
    }
}

fn aborted_error(reason: impl std::fmt::Display) -> Error {
    Error::Copy(format!("the copy was aborted: {reason}"))
}
