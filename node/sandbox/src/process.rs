//! The requests for the processes of a sandbox. An exec, a session, a command and an attach to the
//! main process are all an [`Open`], with different options.

use std::{collections::BTreeMap, time::Duration};

pub use boss_proto::v1::CommandSpec as Spec;
use boss_proto::{commands::MAIN_PROCESS_ID, v1};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::commands::record::Record;

/// A request to attach to a process, and to start it first if necessary.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Open {
    /// The ID of the process. If empty, the monitor chooses one.
    pub id: String,
    /// The process to start, unless the ID exists.
    pub start: Option<Start>,
    /// The offset from which to send output. If unset, all retained output is sent.
    pub offset: Option<u64>,
    /// Whether the caller started the process with an earlier request. A process waits for a slow
    /// starter, and skips output for any other reader. For the main process, the monitor decides
    /// which of the callers that set this is the starter.
    pub is_starter: bool,
    /// Whether to send the terminal's current screen instead of earlier output.
    pub screen: bool,
    /// The size of the caller's terminal.
    pub size: Option<TerminalSize>,
    /// How long the process outlives a caller that disconnects without detaching. If unset, it does
    /// not depend on this caller.
    pub linger: Option<Duration>,
    /// Whether to detach as soon as the process has started.
    pub detach: bool,
    /// The ID of an exec whose caller may return after a hibernation. Without `start`, this request
    /// is that return. Earlier monitors ignore it, and choose the ID themselves.
    pub resume_id: String,
    /// Whether to discard further input of the clients that have sent some.
    pub continues_input: bool,
}

/// A process to start.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Start {
    /// The specification. Empty fields default to the settings of the main process.
    #[serde(with = "SpecFormat")]
    pub spec: Spec,
    /// Variables that come before those of the spec, and are not recorded.
    pub base_env: Vec<(String, String)>,
    /// Whether to keep the record and the output on disk. The ID then runs at most once.
    pub keep_output: bool,
    /// Whether the process is a probe or a hook, which no API shows.
    pub is_internal: bool,
    /// The time since the client's first attempt.
    pub retry_age_ms: u64,
    /// Set by the monitor for a command that already runs in a restored VM: the length of its
    /// earlier output.
    #[serde(skip)]
    pub restored_offset: Option<u64>,
    /// Makes a VM keep the streams of an exec that has an [`Open::resume_id`]. Without arguments,
    /// the process continues that exec at these offsets.
    pub offsets: Option<Offsets>,
}

/// A position in each standard stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offsets {
    /// The position of the first byte that the caller sends.
    pub stdin: u64,
    /// The length of the output that the caller has.
    pub stdout: u64,
    /// The length of the error output that the caller has.
    pub stderr: u64,
}

impl Open {
    /// Returns the request for a process that ends with its caller.
    #[must_use]
    pub fn exec(spec: Spec) -> Self {
        let start = Some(Start { spec, ..Start::default() });
        Self { start, linger: Some(Duration::ZERO), ..Self::default() }
    }

    /// Returns the request to attach to an existing process.
    #[must_use]
    pub fn attach(id: &str, offset: Option<u64>) -> Self {
        Self { id: id.to_owned(), offset, ..Self::default() }
    }

    /// Returns whether the caller of an exec returns after a hibernation.
    #[must_use]
    pub fn is_resume(&self) -> bool {
        !self.resume_id.is_empty() && self.start.is_none()
    }

    /// Returns whether the request is for the main process.
    #[must_use]
    pub fn is_main(&self) -> bool {
        self.id == MAIN_PROCESS_ID
    }
}

/// Selects processes. Probes and hooks are never selected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// All processes.
    All,
    /// The processes whose output is kept, which only the [`Store`](crate::commands::Store) lists.
    Commands,
    /// The process with this ID.
    Id(String),
    /// The running process with this PID in the sandbox.
    Pid(u32),
}

impl Query {
    pub(crate) fn matches(&self, record: &Record) -> bool {
        match self {
            Self::All | Self::Commands => true,
            Self::Id(id) => record.id == *id,
            Self::Pid(pid) => record.pid == *pid && record.end.is_none(),
        }
    }
}

/// The JSON encoding of a [`Spec`] in requests and stored records. It must stay readable by earlier
/// releases.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Spec", default = "Spec::default")]
pub(crate) struct SpecFormat {
    args: Vec<String>,
    env: Vec<String>,
    working_dir: String,
    user: String,
    stdin: bool,
    #[serde(serialize_with = "write_size", deserialize_with = "read_size")]
    terminal: Option<v1::TerminalSize>,
    timeout_ms: u32,
    labels: BTreeMap<String, String>,
    allow_idle: bool,
}

fn write_size<S: Serializer>(size: &Option<v1::TerminalSize>, out: S) -> Result<S::Ok, S::Error> {
    size.map(TerminalSize::from).serialize(out)
}

fn read_size<'de, D: Deserializer<'de>>(input: D) -> Result<Option<v1::TerminalSize>, D::Error> {
    Ok(Option::<TerminalSize>::deserialize(input)?.map(Into::into))
}

/// The size of a terminal, in characters. On the wire it is a pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u16, u16)", into = "(u16, u16)")]
pub struct TerminalSize {
    /// The height.
    pub rows: u16,
    /// The width.
    pub columns: u16,
}

impl Default for TerminalSize {
    fn default() -> Self {
        Self { rows: 24, columns: 80 }
    }
}

impl From<(u16, u16)> for TerminalSize {
    fn from((rows, columns): (u16, u16)) -> Self {
        Self { rows, columns }
    }
}

impl From<TerminalSize> for (u16, u16) {
    fn from(size: TerminalSize) -> Self {
        (size.rows, size.columns)
    }
}

impl From<v1::TerminalSize> for TerminalSize {
    fn from(size: v1::TerminalSize) -> Self {
        let to_u16 = |length: u32| u16::try_from(length).unwrap_or(u16::MAX);
        Self { rows: to_u16(size.rows), columns: to_u16(size.columns) }
    }
}

impl From<TerminalSize> for v1::TerminalSize {
    fn from(size: TerminalSize) -> Self {
        Self { rows: size.rows.into(), columns: size.columns.into() }
    }
}
