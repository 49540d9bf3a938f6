//! The format of the files in a sandbox's directory, which the agent and the monitor share.
//!
//! The agent writes `spec.json` before the start, and the launcher binds `control.sock`. The
//! monitor writes `state.json` once the sandbox runs, the log segments `log.N`, and `exit.json` at
//! the end. Only `exit.json` must survive a power failure and a full disk, so its space is reserved
//! at the start.
//!
//! The monitor also creates `last-words` (the final output, for a client that attaches too late),
//! `pause` (if the pod shares a PID namespace) and `guest.sock` (for a shim). The program may
//! write `termination-message`. The directory `commands` is described in [`crate::commands`].

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    Fence, FileGroup, Spec, User, cgroup,
    checkpoint::Restore,
    container::{Identity, Interpreter, RootFs},
};

/// The format version of these files. A higher version was written by a newer agent.
pub const FORMAT: u32 = 1;
/// The format version of a plan with a [`Shim`] or an [`Interpreter`]. Older monitors reject
/// it, whereas they would silently ignore a new field.
const FORMAT_INDIRECT: u32 = 2;
/// The file with the sandbox's plan, which the monitor reads.
pub const PLAN: &str = "spec.json";
/// The file that records that the sandbox is running.
pub const STATE: &str = "state.json";
/// The file that records the sandbox's exit.
pub const EXIT: &str = "exit.json";
/// The file with the last output of the program, as frames of [`crate::attach`].
pub const FINAL_OUTPUT: &str = "last-words";
/// The file to which a container may write its termination message.
pub const TERMINATION_MESSAGE: &str = "termination-message";
/// The file that records that the sandbox continues the processes of a checkpoint.
pub const RESUMED: &str = "resumed";
/// The file that records that the sandbox is about to be removed, so that its exit need not be synced.
pub const DELETING: &str = "deleting";
/// The monitor's control socket.
pub const SOCKET: &str = "control.sock";

/// The instructions for a monitor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The format version; see [`FORMAT`].
    pub format: u32,
    /// The sandbox to run.
    pub spec: Spec,
    /// The cgroups to create and join.
    pub cgroups: Vec<cgroup::Cgroup>,
    /// The size limits of the log.
    pub log: LogLimits,
    /// The user to run as, or `None` for the agent's user.
    #[serde(default)]
    pub user: Option<User>,
    /// The group of created files, if the sandbox uses the host's file system and its disk usage is
    /// measured.
    #[serde(default)]
    pub file_group: Option<FileGroup>,
    /// The root file system of a container.
    #[serde(default)]
    pub root: Option<RootFs>,
    /// The name of the provider. Older agents did not record it.
    #[serde(default)]
    pub provider: Option<String>,
    /// The image that the sandbox was prepared from. Plans without a provider have the digest only
    /// in `root`.
    #[serde(default)]
    pub image: Option<ImageRef>,
    /// The shim, if any. Set it with [`Plan::set_shim`].
    // Plans outlive agent upgrades, so the key on disk must not change.
    #[serde(default, rename = "follower")]
    pub shim: Option<Shim>,
    /// The checkpoint to restore, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
}

/// A host process that represents a sandbox that runs elsewhere: in a VM, a container engine or
/// another cluster. See [`boss_guest::shim`] for what it inherits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shim {
    /// The binary, usually `boss-node`.
    pub program: PathBuf,
    /// The arguments. Variables in them are not expanded.
    pub args: Vec<String>,
    /// The user of the main process, unless the pod sets `runAsUser`: `name` or `uid`, optionally
    /// followed by `:group`.
    pub user: String,
}

/// An image reference and the digest that it resolved to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageRef {
    /// The reference from the pod.
    pub name: String,
    /// The digest in the node's image store.
    pub digest: String,
}

impl Plan {
    /// Makes the monitor start `shim` instead of the main process, and a relay instead of each
    /// command.
    pub fn set_shim(&mut self, shim: Shim) {
        self.format = FORMAT_INDIRECT;
        self.shim = Some(shim);
        self.root = None;
    }

    /// Makes the monitor start only `interpreter` in the container, whose root must already be
    /// planned.
    pub fn set_interpreter(&mut self, interpreter: Interpreter) {
        self.format = FORMAT_INDIRECT;
        self.root.get_or_insert_default().interpreter = Some(interpreter);
    }

    pub(crate) fn interpreter(&self) -> Option<&Interpreter> {
        self.root.as_ref()?.interpreter.as_ref()
    }

    /// Returns the format version that this build writes for such a plan.
    pub(crate) fn expected_format(&self) -> u32 {
        if self.shim.is_some() || self.interpreter().is_some() { FORMAT_INDIRECT } else { FORMAT }
    }

    /// Switches this process, which must be single-threaded, to the user of a process sandbox.
    pub(crate) fn assume_process_user(&self) -> io::Result<()> {
        match (self.user, self.file_group) {
            (Some(user), files) => user.switch_to(files),
            (None, Some(files)) => files.join(),
            (None, None) => Ok(()),
        }
    }
}

/// The size limits of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLimits {
    /// The maximum size of one segment file.
    pub segment_bytes_max: u64,
    /// The maximum number of segment files. The oldest is deleted when a new one is needed.
    pub segments_max: u32,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self { segment_bytes_max: 4 * 1024 * 1024, segments_max: 4 }
    }
}

/// The main process of a running sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// The PID of the main process.
    pub pid: u32,
    /// The start time in clock ticks since boot. Together with the PID, it identifies the process
    /// despite PID reuse.
    pub start_ticks: u64,
    /// The start time, as Unix time in microseconds.
    pub started_at_us: u64,
}

/// The contents of `state.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The format version; see [`FORMAT`].
    pub format: u32,
    /// The execution that this state belongs to.
    pub fence: Fence,
    /// The host's boot ID at the start. After a reboot the process no longer exists.
    pub boot_id: String,
    /// The main process.
    pub running: Running,
    /// The user of a container, as resolved at the start.
    #[serde(default)]
    pub identity: Option<Identity>,
}

/// The contents of `exit.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRecord {
    /// The format version; see [`FORMAT`].
    pub format: u32,
    /// The execution that exited.
    pub fence: Fence,
    /// The exit status and times.
    pub exit: Exit,
}

/// The exit of a sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// The kind of exit.
    #[serde(rename = "how")]
    pub kind: ExitKind,
    /// The start time, as Unix time in microseconds, or 0 if it never started.
    pub started_at_us: u64,
    /// The finish time, as Unix time in microseconds.
    pub finished_at_us: u64,
    /// The number of its processes that were OOM-killed, whether or not the sandbox kept running.
    #[serde(default)]
    pub memory_kills: u64,
    /// The reason from [`crate::control`], if the start failed because the program is missing or
    /// cannot be executed.
    #[serde(default)]
    pub program: Option<String>,
}

/// The way in which a process exited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExitKind {
    /// The process exited with this code.
    Code(i32),
    /// The process was killed by a signal.
    Signal {
        /// The signal number.
        number: i32,
        /// Whether the OOM killer sent the signal.
        out_of_memory: bool,
    },
    /// The process never ran.
    NotStarted {
        /// A stable reason: `StartFailed`, `PermissionDenied`, `CreateFailed`, `InvalidSpec`.
        reason: String,
        /// A description of the failure, with advice.
        message: String,
    },
    /// The monitor died without recording an exit. No process of the sandbox is left.
    Lost {
        /// A description of what is known.
        message: String,
    },
}

impl Exit {
    /// Returns the exit as the record of a process has it: a failed start has [`Exit::program`] as
    /// its reason.
    #[must_use]
    pub fn into_process_exit(self) -> ExitKind {
        match (self.kind, self.program) {
            (ExitKind::NotStarted { message, .. }, Some(reason)) => {
                ExitKind::NotStarted { reason, message }
            }
            (kind, _) => kind,
        }
    }

    /// Creates an exit without further details. Times are Unix time in microseconds.
    #[must_use]
    pub fn new(kind: ExitKind, started_at_us: u64, finished_at_us: u64) -> Self {
        Self { kind, started_at_us, finished_at_us, memory_kills: 0, program: None }
    }

    /// Returns whether the process ran and exited with code 0.
    #[must_use]
    pub fn is_success(&self) -> bool {
        self.kind == ExitKind::Code(0)
    }

    /// Returns how long the process ran, in microseconds.
    #[must_use]
    pub fn run_time_us(&self) -> u64 {
        match self.started_at_us {
            0 => 0,
            started => self.finished_at_us.saturating_sub(started),
        }
    }
}

/// Writes a JSON file atomically and durably.
pub fn write<T: Serialize>(dir: &Path, name: &str, value: &T) -> io::Result<()> {
    boss_base::files::write_atomic(
        &dir.join(name),
        &serde_json::to_vec(value)?,
        boss_base::files::PRIVATE,
    )
}

/// The space reserved for [`write_reserved`]. It exceeds an ordinary exit file, and is one block on
/// most file systems.
const RESERVED_BYTES: usize = 4096;

/// Reserves space for a file that must be written even if the disk is full.
pub fn reserve(dir: &Path, name: &str) -> io::Result<()> {
    let mut options = fs::File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(reserved_path(dir, name))?;
    file.write_all(&[b' '; RESERVED_BYTES])
}

/// Like [`write()`], but uses the reserved space if there is any.
pub fn write_reserved<T: Serialize>(dir: &Path, name: &str, value: &T) -> io::Result<()> {
    let bytes = serde_json::to_vec(value)?;
    let in_place = || {
        let mut file = fs::File::options().write(true).open(reserved_path(dir, name))?;
        file.write_all(&bytes)?;
        file.set_len(bytes.len() as u64)?;
        file.sync_all()?;
        fs::rename(reserved_path(dir, name), dir.join(name))?;
        boss_base::files::sync_directory(dir)
    };
    in_place().or_else(|_| write(dir, name, value))
}

fn reserved_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.reserved"))
}

/// Writes a JSON file atomically but without a sync, which would slow down every start. Use it for
/// state that is meaningless after a power failure.
pub fn write_without_sync<T: Serialize>(dir: &Path, name: &str, value: &T) -> io::Result<()> {
    let temporary = dir.join(format!("{name}.new"));
    let mut file =
        fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(&serde_json::to_vec(value)?)?;
    fs::rename(&temporary, dir.join(name))
}

/// Returns whether an error of [`read`] means that the file exists but is corrupt, as after a power
/// failure.
#[must_use]
pub fn is_corrupt(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

/// Reads a JSON file. Returns `None` if it does not exist.
pub fn read<T: DeserializeOwned>(dir: &Path, name: &str) -> io::Result<Option<T>> {
    match fs::read(dir.join(name)) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads the name of the container that the sandbox in `dir` runs.
pub fn container_name(dir: &Path) -> io::Result<String> {
    let plan: Plan = read(dir, PLAN)?.ok_or(io::ErrorKind::NotFound)?;
    Ok(plan.spec.container)
}
