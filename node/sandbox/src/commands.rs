//! Commands: the processes whose record and output are kept on disk. The monitor writes the files.
//! The agent can read them directly, so they are also available while the container is stopped.
//!
//! `commands/ID/` in the sandbox's directory holds a command's [`record`] and its [`output`]. The
//! next sandbox of the same container inherits `commands`.

pub mod execs;
pub mod output;
pub mod record;

use std::{
    fs::{self, File, TryLockError},
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use boss_proto::commands::is_process_id;
use serde::{Deserialize, Serialize};

use self::record::Record;
use crate::{
    control::legacy::StartCommand,
    disk_usage::DiskUsage,
    process::{Query, TerminalSize},
};

/// The subdirectory of a sandbox that holds its commands. The monitor locks it while a running
/// command keeps the pod from being idle.
pub const DIRECTORY: &str = "commands";

/// The file in a sandbox's directory with the records of the commands that were running in the VM
/// snapshot that it starts from.
pub const RESTORED: &str = "restored-commands.json";

/// A request from the agent to the monitor. Each gets one
/// [`Report::Command`](crate::control::Report::Command) in response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// Legacy: starts a command, unless its ID already has a record. A program that fails to start also
    /// gets a record.
    Start(StartCommand),
    /// Legacy: responds with the output length once it exceeds the offset, or with 0 once the command has
    /// finished. Also reports the reader's position to the monitor.
    Wait {
        /// The command's ID.
        id: String,
        /// The number of output bytes that the reader has consumed.
        offset: u64,
    },
    /// Acts on a running process.
    Control(Control),
}

/// An action on a running process. See `boss.v1.ControlCommandRequest`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Control {
    /// The command's ID.
    pub id: String,
    /// An ID for deduplicating retries, or 0 for none.
    pub request_id: u64,
    /// The new terminal size.
    pub resize: Option<TerminalSize>,
    /// Data for the command's standard input.
    pub input: Vec<u8>,
    /// Whether to close standard input.
    pub close_input: bool,
    /// A signal for the command's process group, or 0 for none.
    pub signal: i32,
}

/// The error of a rejected request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// One of the reasons in [`boss_proto::commands`].
    pub reason: String,
    /// A message for the user.
    pub message: String,
}

impl Refusal {
    /// Creates an error with the given reason and message.
    pub fn new(reason: &str, message: impl Into<String>) -> Self {
        Self { reason: reason.to_owned(), message: message.into() }
    }
}

/// Returns the disk usage of the records and output of the sandbox in `dir`. Blocks.
#[must_use]
pub fn disk_usage(dir: &Path) -> u64 {
    let mut usage = DiskUsage::default();
    usage.add_dir(&dir.join(DIRECTORY));
    usage.bytes()
}

/// Returns whether a command without `allow_idle` is running in the sandbox in `dir`.
#[must_use]
pub fn any_running(dir: &Path) -> bool {
    File::open(dir.join(DIRECTORY)).is_ok_and(|directory| is_locked(&directory))
}

/// Returns whether a monitor holds the lock. The kernel releases it however the monitor exits, so
/// it is never stale.
fn is_locked(file: &File) -> bool {
    match file.try_lock_shared() {
        Ok(()) => file.unlock().is_err(),
        Err(error) => matches!(error, TryLockError::WouldBlock),
    }
}

/// Read access to the commands of one container. It stays valid when the next sandbox inherits
/// them.
#[derive(Debug)]
pub struct Store(File);

impl Store {
    /// Opens the store of the sandbox in `dir`, if it has one.
    #[must_use]
    pub fn open(dir: &Path) -> Option<Self> {
        File::open(dir.join(DIRECTORY)).ok().map(Self)
    }

    /// Returns the directory of a command. The path is valid while this store is open.
    #[must_use]
    pub fn command_dir(&self, id: &str) -> Option<PathBuf> {
        is_process_id(id).then(|| self.path().join(id))
    }

    /// Returns the records that match. Blocks.
    pub fn records(&self, query: &Query) -> io::Result<Vec<Record>> {
        let ids = match query {
            Query::Id(id) => vec![id.clone()],
            Query::All | Query::Commands | Query::Pid(_) => list_ids(&self.path())?.collect(),
        };
        let mut records = Vec::new();
        for dir in ids.iter().filter_map(|id| self.command_dir(id)) {
            records.extend(Record::read(&dir)?.filter(|record| query.matches(record)));
        }
        Ok(records)
    }

    fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()))
    }
}

pub(crate) fn list_ids(directory: &Path) -> io::Result<impl Iterator<Item = String> + use<>> {
    let names =
        fs::read_dir(directory)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    Ok(names.filter(|name| is_process_id(name)))
}
