//! The operations that the agent can perform inside one sandbox: run commands, connect to ports,
//! copy files and read usage.
//!
//! Nothing here names a host process, path or namespace, so that an implementation can use a
//! protocol instead. Callers treat a guest as untrusted: they limit the size of its responses, and
//! do not rely on getting one.

mod namespaces;
mod noop;
mod process;
mod protocol;

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

pub use boss_base::archive::{Place, Totals};
pub use boss_guest::listener::Listener;
pub(crate) use boss_sandbox::commands::Refusal;
pub use boss_sandbox::{
    cgroup::Usage,
    commands::{Control, record::Record},
    control::Feature,
    process::{Offsets, Open, Query, Spec, Start, TerminalSize},
};
use bytes::Bytes;
use futures_util::{future::BoxFuture, stream::BoxStream};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
};

pub use self::{
    namespaces::{NamespaceGuest, listen_in},
    process::{Attached, Input, Io, Outcome, Output, StartError},
};
pub(crate) use self::{noop::NoGuest, protocol::ProtocolGuest};

/// The timeout for a server in the sandbox to accept a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The inside of one sandbox. No method has a default, so that a provider cannot run anything on the host by omission.
pub trait Guest: Send + Sync + 'static {
    /// Starts a process under the sandbox's limits or attaches to one, and forwards its input and
    /// output until it ends. Dropping the future is a disconnect; see [`Open::linger`].
    /// [`Error::Unsupported`] is returned before anything has run or any input was read.
    fn open<'a>(&'a self, request: Open, io: Io<'a>) -> BoxFuture<'a, Result<Outcome, Error>>;

    /// Returns the records of the matching processes, oldest first. A sandbox that has ended has
    /// only those of its commands.
    fn processes(&self, query: Query) -> BoxFuture<'_, Result<Vec<Record>, Error>>;

    /// Sends input or a signal to a process, or resizes its terminal, without attaching to it.
    fn control(&self, control: Control) -> BoxFuture<'_, Result<(), Error>>;

    /// Ends a process as closing its terminal would.
    fn hang_up<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(), Error>>;

    /// Sends a signal to the main process.
    fn signal(&self, number: i32) -> BoxFuture<'_, Result<(), Error>>;

    /// Opens a TCP connection as a process in the sandbox would. The caller sets the timeout.
    fn dial(&self, address: SocketAddr) -> BoxFuture<'_, Result<Connection, DialError>>;

    /// Listens on a TCP port of 127.0.0.1 in the sandbox. The caller sets the timeout.
    fn listen(&self, port: u16) -> BoxFuture<'_, Result<Listener, DialError>>;

    /// Sends a tar archive of a path in the sandbox, which may have ended. Reads with the permissions of [`Guest::open`].
    fn pack<'a>(
        &'a self,
        path: &'a str,
        archive: mpsc::Sender<Bytes>,
    ) -> BoxFuture<'a, Result<Totals, Error>>;

    /// Extracts a tar archive at a path in the sandbox, which may have ended. An error in `archive`, or dropping the future, leaves
    /// no partial file.
    fn unpack<'a>(
        &'a self,
        path: &'a str,
        place: Place,
        archive: BoxStream<'a, io::Result<Bytes>>,
    ) -> BoxFuture<'a, Result<Totals, Error>>;

    /// Opens the connection for one file operation of the crate `boss_files`; `request` is its encoded `FileStart`. Works, like a
    /// copy, in a sandbox that has ended if the provider can reach its files.
    fn files(&self, request: Bytes) -> BoxFuture<'_, Result<Connection, Error>>;

    /// The CPU time, memory, disk I/O and throttling of all the sandbox's processes.
    fn usage(&self) -> BoxFuture<'_, Result<Usage, Error>>;
}

impl dyn Guest {
    /// Connects to a port on the sandbox's loopback interface, over IPv4 and then IPv6.
    pub async fn dial_port(&self, port: u16) -> Result<Connection, DialError> {
        let dial = |address: IpAddr| async move {
            let attempt =
                tokio::time::timeout(DIAL_TIMEOUT, self.dial(SocketAddr::new(address, port)));
            attempt.await.unwrap_or(Err(DialError::TimedOut))
        };
        match dial(Ipv4Addr::LOCALHOST.into()).await {
            Err(DialError::NotRunning) => Err(DialError::NotRunning),
            // The sandbox may have no IPv6, so the first error is more informative.
            Err(error) => dial(Ipv6Addr::LOCALHOST.into()).await.map_err(|_| error),
            Ok(connection) => Ok(connection),
        }
    }
}

/// A bidirectional byte stream. A shutdown closes only the sending half.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A connection from [`Guest::dial`].
pub type Connection = Box<dyn ByteStream>;

/// An error from a guest.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The sandbox is not running.
    #[error("the container is not running")]
    NotRunning,
    /// The sandbox has never started, so it has no files.
    #[error("the container has not started")]
    NotStarted,
    /// The sandbox ended during the call.
    #[error("the sandbox has ended")]
    Ended,
    /// The sandbox has ended, and its provider cannot reach its files.
    #[error("the files of this sandbox are accessible only while it is running: start the pod")]
    Stopped,
    /// The sandbox is older than the feature.
    #[error("the sandbox was started by an older agent and does not support {0}: restart the pod")]
    Unsupported(Feature),
    /// The monitor refused a request about a process.
    #[error("{}", .0.message)]
    Refused(Refusal),
    /// A copy or another call failed; the message is the guest's.
    #[error("{0}")]
    Copy(String),
    /// The connection to the guest failed.
    #[error("the sandbox cannot be reached: {0}")]
    Io(#[from] io::Error),
}

impl Error {
    /// Whether the cause is that the sandbox is not running. Its monitor and shim only close
    /// their connections when it exits.
    #[must_use]
    pub fn is_not_running(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionReset};
        match self {
            Self::NotRunning | Self::NotStarted | Self::Ended | Self::Stopped => true,
            Self::Io(error) => matches!(error.kind(), BrokenPipe | ConnectionReset),
            Self::Unsupported(_) | Self::Refused(_) | Self::Copy(_) => false,
        }
    }
}

/// The reason why a connection failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The sandbox is not running.
    #[error("the container is not running")]
    NotRunning,
    /// The connection was refused.
    #[error("nothing listens there")]
    PortClosed,
    /// The connection was neither accepted nor refused.
    #[error("the connection timed out")]
    TimedOut,
    /// Any other failure, such as an unreachable network.
    #[error(transparent)]
    Failed(io::Error),
}
