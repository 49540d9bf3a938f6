//! The messages of the guest protocol. Each is a protobuf message, prefixed with its length as a
//! little-endian `u32`.
//!
//! A connection carries one call. The server sends [`Hello`] and the client its call, neither waiting for the other; input and
//! output follow, and the server's last frame is the result.
//!
//! VM snapshots contain old agents, so the protocol is append-only: tags are never changed or
//! reused, unknown frames are skipped, and anything that must not be skipped gets a name in
//! [`FEATURES`].

pub mod machine;

use std::{fmt, io};

use bytes::Bytes;
use prost::Message;
use rustix::process::Resource;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The protocol version. It is incremented in each release that adds a feature.
pub const VERSION: u32 = 2;
/// The calls that this release supports.
pub const FEATURES: [&str; 10] =
    ["exec", "main", "signal", "dial", "pack", "unpack", "files", "usage", "machine", "listen"];
/// The maximum amount of data in one frame.
pub const CHUNK_BYTES: usize = 64 * 1024;
/// The maximum number of unacknowledged input frames. The server buffers that many, so it can
/// always read the signals behind them.
pub const WINDOW: usize = 8;
/// The maximum size of a frame to a server. It exceeds the kernel's limit on a command and its
/// environment.
pub const CALL_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The maximum size of a frame from a server.
pub const RESPONSE_BYTES_MAX: usize = 2 * CHUNK_BYTES;
/// The maximum length of a [`Failure`] message.
const MESSAGE_CHARS_MAX: usize = 3_000;

#[derive(Message)]
struct Envelope {
    #[prost(
        oneof = "Frame",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 20, 21, 22, 23, 40, 41, 42, 43, 44, 60, 61, 62, 63, 64, 65, 66, 67"
    )]
    frame: Option<Frame>,
}

/// One message in either direction.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Frame {
    /// Call: run a command next to the main process.
    #[prost(message, tag = "1")]
    Exec(Exec),
    /// Call: start the main process, or attach to it if it has been started.
    #[prost(message, tag = "2")]
    Main(Exec),
    /// Call: signal the main process. During another call: signal its process.
    #[prost(int32, tag = "3")]
    Signal(i32),
    /// Call: connect to this TCP address. After [`Frame::Done`] the connection carries its bytes.
    #[prost(string, tag = "4")]
    Dial(String),
    /// Call: send a tar archive of this path as output.
    #[prost(string, tag = "5")]
    Pack(String),
    /// Call: extract the input, a tar archive.
    #[prost(message, tag = "6")]
    Unpack(Unpack),
    /// Call: the file operation of this encoded `boss_files::Start`. After [`Frame::Done`] the connection carries its messages.
    #[prost(bytes = "bytes", tag = "7")]
    Files(Bytes),
    /// Call: report [`Frame::Usage`].
    #[prost(message, tag = "8")]
    ReadUsage(()),
    /// Call: act on the VM itself.
    #[prost(message, tag = "9")]
    Machine(Box<machine::Request>),
    /// Call: listen on this loopback port. See [`crate::listener`] for what follows [`Frame::Done`].
    #[prost(uint32, tag = "10")]
    Listen(u32),
    /// Call: take the connection with this number. After [`Frame::Done`] the connection carries its bytes.
    #[prost(uint64, tag = "11")]
    Accept(u64),

    /// A chunk of input, subject to [`WINDOW`].
    #[prost(bytes = "bytes", tag = "20")]
    Stdin(Bytes),
    /// The end of the input.
    #[prost(message, tag = "21")]
    StdinEnd(()),
    /// Resizes the terminal.
    #[prost(message, tag = "22")]
    Resize(Size),
    /// Leaves the process running without the client. The result is exit code 0.
    #[prost(message, tag = "23")]
    Detach(()),

    /// The server's first frame.
    #[prost(message, tag = "40")]
    Hello(Hello),
    /// The process is running. Holds its PID in the sandbox, or 0 if that is unknown.
    #[prost(message, tag = "41")]
    Started(u32),
    /// One frame of input has been consumed.
    #[prost(message, tag = "42")]
    Ack(()),
    /// Standard output, or the terminal's.
    #[prost(bytes = "bytes", tag = "43")]
    Stdout(Bytes),
    /// Standard error.
    #[prost(bytes = "bytes", tag = "44")]
    Stderr(Bytes),

    /// Result: success.
    #[prost(message, tag = "60")]
    Done(()),
    /// Result: the call failed.
    #[prost(message, tag = "61")]
    Failure(Failure),
    /// Result: the process exited with this code.
    #[prost(int32, tag = "62")]
    Exited(i32),
    /// Result: this signal killed the process.
    #[prost(int32, tag = "63")]
    Killed(i32),
    /// Result: the kernel killed the process for lack of memory.
    #[prost(message, tag = "64")]
    OutOfMemory(()),
    /// Result of a copy.
    #[prost(message, tag = "65")]
    Totals(Totals),
    /// Result of [`Frame::ReadUsage`].
    #[prost(message, tag = "66")]
    Usage(Usage),
    /// Result of [`Frame::Machine`].
    #[prost(message, tag = "67")]
    MachineDone(machine::Response),
}

/// The version and features of a server.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Hello {
    /// The server's [`VERSION`].
    #[prost(uint32, tag = "1")]
    pub version: u32,
    /// The server's [`FEATURES`].
    #[prost(string, repeated, tag = "2")]
    pub features: Vec<String>,
}

/// A process to start. A command inherits empty fields from the main process.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct Exec {
    /// The program and its arguments.
    #[prost(string, repeated, tag = "1")]
    pub argv: Vec<String>,
    /// Variables as `NAME=value`. The last duplicate wins. A command's variables are added to those
    /// of the main process.
    #[prost(string, repeated, tag = "2")]
    pub env: Vec<String>,
    /// The working directory.
    #[prost(string, tag = "3")]
    pub working_dir: String,
    /// `user` or `user:group`, as names in the sandbox or as numbers.
    #[prost(string, tag = "4")]
    pub user: String,
    /// Supplementary groups. Set only for the main process; commands inherit them.
    #[prost(uint32, repeated, tag = "5")]
    pub groups: Vec<u32>,
    /// Resource limits. Set only for the main process; commands inherit them.
    #[prost(message, repeated, tag = "6")]
    pub rlimits: Vec<Rlimit>,
    /// The initial terminal size. If unset, the process gets three pipes instead of a terminal.
    #[prost(message, optional, tag = "7")]
    pub terminal: Option<Size>,
    /// Whether the client may send input.
    #[prost(bool, tag = "8")]
    pub has_input: bool,
    /// If set, output is discarded and a successful start is reported as exit code 0.
    #[prost(bool, tag = "9")]
    pub background: bool,
    /// Refuses to run as root. Set only for the main process; commands inherit it.
    #[prost(bool, tag = "10")]
    pub never_root: bool,
    /// Sets `no_new_privs`. Set only for the main process; commands inherit it.
    #[prost(bool, tag = "11")]
    pub no_new_privileges: bool,
    /// If set, a fork of the VM can reattach to the process by this ID, with an `Exec` that has no
    /// `argv`. Older agents fail that call.
    #[prost(string, tag = "12")]
    pub command_id: String,
    /// The same for an exec that must lose no input or output. Older agents fail the second call.
    #[prost(message, optional, tag = "13")]
    pub resume: Option<Resume>,
}

/// Identifies an exec, and the positions at which its streams continue.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Resume {
    /// Unique in the VM.
    #[prost(string, tag = "1")]
    pub id: String,
    /// The position of the first byte that the client sends. The process may have read further.
    #[prost(uint64, tag = "2")]
    pub stdin: u64,
    /// The length of the output that the client has.
    #[prost(uint64, tag = "3")]
    pub stdout: u64,
    /// The length of the error output that the client has.
    #[prost(uint64, tag = "4")]
    pub stderr: u64,
}

/// Omits arguments and variables, which may hold secrets.
impl fmt::Debug for Exec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Exec").field("program", &self.argv.first()).finish_non_exhaustive()
    }
}

/// One limit of getrlimit(2).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Rlimit {
    /// The resource name in lower case and without prefix, such as `nofile`.
    #[prost(string, tag = "1")]
    pub resource: String,
    /// The soft limit, or `u64::MAX` for unlimited.
    #[prost(uint64, tag = "2")]
    pub soft: u64,
    /// The hard limit, up to which the process may raise the soft limit.
    #[prost(uint64, tag = "3")]
    pub hard: u64,
}

/// Parses a resource name, as used in [`Rlimit::resource`] and in manifests.
#[must_use]
pub fn resource(name: &str) -> Option<Resource> {
    Some(match name {
        "as" => Resource::As,
        "core" => Resource::Core,
        "cpu" => Resource::Cpu,
        "data" => Resource::Data,
        "fsize" => Resource::Fsize,
        "locks" => Resource::Locks,
        "memlock" => Resource::Memlock,
        "msgqueue" => Resource::Msgqueue,
        "nice" => Resource::Nice,
        "nofile" => Resource::Nofile,
        "nproc" => Resource::Nproc,
        "rss" => Resource::Rss,
        "rtprio" => Resource::Rtprio,
        "rttime" => Resource::Rttime,
        "sigpending" => Resource::Sigpending,
        "stack" => Resource::Stack,
        _ => return None,
    })
}

/// The size of a terminal, in characters.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Size {
    /// The height.
    #[prost(uint32, tag = "1")]
    pub rows: u32,
    /// The width.
    #[prost(uint32, tag = "2")]
    pub columns: u32,
}

/// The destination of an archive.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Unpack {
    /// The destination path in the sandbox.
    #[prost(string, tag = "1")]
    pub path: String,
    /// If set, extracts into the directory at `path`, which is created if necessary.
    #[prost(bool, tag = "2")]
    pub inside: bool,
}

/// Statistics of a copy.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Totals {
    /// The number of files, directories and links.
    #[prost(uint64, tag = "1")]
    pub entries: u64,
    /// The total size of the files.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// The number of skipped devices, sockets and pipes.
    #[prost(uint64, tag = "3")]
    pub skipped: u64,
}

/// The resource usage of all processes of a sandbox.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Usage {
    /// CPU time since the start.
    #[prost(uint64, tag = "1")]
    pub cpu_micros: u64,
    /// The working set.
    #[prost(uint64, tag = "2")]
    pub memory_bytes: u64,
    /// An encoded `boss.v1.UsageTotals`, from a sandbox whose I/O the host cannot measure.
    #[prost(bytes = "vec", optional, tag = "3")]
    pub totals: Option<Vec<u8>>,
}

/// The error of a failed call.
#[derive(Clone, PartialEq, Eq, Message, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The raw failure kind. Read it with `kind()`.
    #[prost(enumeration = "FailureKind", tag = "1")]
    pub kind: i32,
    /// A message for the user.
    #[prost(string, tag = "2")]
    pub message: String,
}

/// The category of a [`Failure`], for callers to act on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum FailureKind {
    /// Any other failure, described only by the message.
    Other = 0,
    /// The program does not exist.
    NotFound = 1,
    /// The program exists and cannot be executed.
    NotExecutable = 2,
    /// The main process is not running.
    NotRunning = 3,
    /// The server does not support this call.
    Unsupported = 4,
    /// Nothing listens on the port.
    Refused = 5,
    /// No response arrived in time.
    TimedOut = 6,
    /// The connection broke, so the outcome is unknown.
    Lost = 7,
}

impl Failure {
    /// Creates a failure. Truncates the message and replaces control characters, because it may
    /// come from a guest and is shown on terminals.
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        let printable = |character: char| {
            if character.is_control() && character != '\n' { ' ' } else { character }
        };
        let message = message.into().chars().take(MESSAGE_CHARS_MAX).map(printable).collect();
        Self { kind: kind.into(), message }
    }

    /// Creates the failure for a server that does not support `feature`.
    #[must_use]
    pub fn unsupported(feature: &str) -> Self {
        Self::new(FailureKind::Unsupported, format!("this sandbox does not support {feature}"))
    }

    /// Converts an unexpected result frame to a failure.
    pub(crate) fn from_result(result: Frame) -> Self {
        match result {
            Frame::Failure(failure) => Self::new(failure.kind(), failure.message),
            _ => Self::new(FailureKind::Lost, "the guest sent an unexpected response"),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let kind = match error.kind() {
            io::ErrorKind::ConnectionRefused => FailureKind::Refused,
            io::ErrorKind::TimedOut => FailureKind::TimedOut,
            _ => FailureKind::Other,
        };
        Self::new(kind, error.to_string())
    }
}

/// The outcome of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Exit {
    /// The process exited with this code.
    Code(i32),
    /// The process was killed by this signal.
    Signal(i32),
    /// The process was killed by the OOM killer.
    OutOfMemory,
    /// The process never ran or, with [`FailureKind::Lost`], its outcome is unknown.
    Failed(Failure),
}

impl From<Exit> for Frame {
    fn from(exit: Exit) -> Self {
        match exit {
            Exit::Code(code) => Self::Exited(code),
            Exit::Signal(number) => Self::Killed(number),
            Exit::OutOfMemory => Self::OutOfMemory(()),
            Exit::Failed(failure) => Self::Failure(failure),
        }
    }
}

impl From<Frame> for Exit {
    fn from(result: Frame) -> Self {
        match result {
            Frame::Exited(code @ 0..=255) => Self::Code(code),
            Frame::Killed(number @ 1..=64) => Self::Signal(number),
            Frame::OutOfMemory(()) => Self::OutOfMemory,
            other => Self::Failed(Failure::from_result(other)),
        }
    }
}

impl Frame {
    /// Encodes the frame with its length prefix.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        let envelope = Envelope { frame: Some(self) };
        let length = envelope.encoded_len();
        let mut bytes = Vec::with_capacity(4 + length);
        bytes.extend(u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes());
        envelope.encode(&mut bytes).expect("encoding into a Vec cannot fail");
        bytes
    }

    /// Writes the frame with its length prefix.
    pub async fn write(self, writer: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        writer.write_all(&self.to_bytes()).await
    }

    /// Reads exactly one frame. Returns `None` for an unknown frame from a later release. Not
    /// cancel safe.
    pub async fn read(
        reader: &mut (impl AsyncRead + Unpin),
        bytes_max: usize,
    ) -> io::Result<Option<Self>> {
        let mut body = allocate_body(reader.read_u32_le().await?, bytes_max)?;
        reader.read_exact(&mut body).await?;
        decode(body)
    }

    /// The blocking version of [`Frame::read`].
    pub fn read_blocking(reader: &mut impl io::Read, bytes_max: usize) -> io::Result<Option<Self>> {
        let mut length = [0; 4];
        reader.read_exact(&mut length)?;
        let mut body = allocate_body(u32::from_le_bytes(length), bytes_max)?;
        reader.read_exact(&mut body)?;
        decode(body)
    }
}

fn allocate_body(length: u32, bytes_max: usize) -> io::Result<Vec<u8>> {
    match length as usize {
        length if length <= bytes_max => Ok(vec![0; length]),
        _ => Err(invalid(format!("a frame of {length} bytes is too long"))),
    }
}

fn decode(body: Vec<u8>) -> io::Result<Option<Frame>> {
    Ok(Envelope::decode(Bytes::from(body)).map_err(|error| invalid(error.to_string()))?.frame)
}

pub(crate) fn invalid(problem: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem.into())
}

#[cfg(test)]
mod tests;
