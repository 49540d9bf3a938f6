//! Accesses a sandbox that has a shim, using the guest protocol. Its processes are in the
//! monitor's table, as in every class.

use std::{
    fs::File, future::pending, io, net::SocketAddr, os::fd::AsRawFd, path::PathBuf, time::Duration,
};

use boss_guest::{
    SOCKET, client,
    listener::{Accept, Accepting},
    process::{self, Caller},
    protocol::{self, Exec, Exit, Failure, FailureKind},
};
use boss_sandbox::{control, files};
use bytes::Bytes;
use futures_util::{StreamExt, future::BoxFuture, stream::BoxStream};
use prost::Message;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    sync::mpsc,
};

use super::{
    Connection, Control, DialError, Error, Guest, Io, Listener, NamespaceGuest, Open, Outcome,
    Output, Place, Query, Record, StartError, Totals, Usage,
};

/// The timeout for requests that the guest serves from memory.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const SIGKILL: i32 = 9;

/// The guest behind a shim's socket.
#[derive(Debug, Clone)]
pub(crate) struct ProtocolGuest {
    dir: PathBuf,
    /// Used only for requests to the monitor. Its other methods would enter the shim's
    /// namespaces, which are the host's.
    monitor: NamespaceGuest,
}

impl ProtocolGuest {
    /// Creates the guest of the sandbox in `dir`. `helper` is the `boss-node` binary.
    #[must_use]
    pub(crate) fn new(dir: PathBuf, helper: PathBuf) -> Self {
        Self { monitor: NamespaceGuest::new(dir.clone(), helper), dir }
    }

    async fn connect(&self) -> Result<UnixStream, Error> {
        let connect = async {
            // The directory's own path may be too long for a socket's address.
            let dir = File::open(&self.dir)?;
            UnixStream::connect(format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd())).await
        };
        connect.await.map_err(|error| {
            if control::is_no_monitor_error(&error) { Error::NotRunning } else { Error::Io(error) }
        })
    }

    async fn connect_for_files(&self) -> Result<UnixStream, Error> {
        self.connect().await.map_err(|error| match error {
            Error::NotRunning if self.dir.join(files::EXIT).exists() => Error::Stopped,
            Error::NotRunning => Error::NotStarted,
            other => other,
        })
    }

    /// Adds disk I/O and throttling, which apply to a VM's processes on the host.
    async fn complete_usage(&self, reported: protocol::Usage) -> Usage {
        let usage = Usage::new(Duration::from_micros(reported.cpu_micros), reported.memory_bytes);
        if let Some(totals) = reported.totals {
            return Usage {
                totals: Message::decode(totals.as_slice()).unwrap_or_default(),
                ..usage
            };
        }
        let Usage { totals, disk_reads, disk_writes, .. } =
            self.monitor.usage().await.unwrap_or_default();
        Usage { totals, disk_reads, disk_writes, ..usage }
    }

    /// Runs a probe or a hook. No API shows those, so they save the cost of a relay.
    async fn run_probe(
        &self,
        argv: Vec<String>,
        to_caller: mpsc::Sender<Output>,
    ) -> Result<Outcome, Error> {
        let stream = self.connect().await?;
        let (Caller { input, control: _control, mut output }, guest_io) = process::channel();
        let _ = input.send(process::Input::End).await;
        let forward = async {
            while let Some(next) = output.recv().await {
                let next = match next {
                    process::Output::Stdout(bytes) => Output::Stdout(bytes),
                    process::Output::Stderr(bytes) => Output::Stderr(bytes),
                };
                // A caller that has stopped reading may still want the exit status.
                let _ = to_caller.send(next).await;
            }
        };
        let exec = Exec { argv, has_input: true, ..Exec::default() };
        outcome(tokio::join!(client::exec(stream, exec, guest_io), forward).0)
    }

    /// Opens the connection for one file operation.
    async fn open_files(&self, request: Bytes) -> Result<Connection, Error> {
        let opened = client::files(self.connect_for_files().await?, request).await;
        Ok(Box::new(opened.map_err(guest_error)?))
    }
}

impl Guest for ProtocolGuest {
    fn open<'a>(&'a self, request: Open, io: Io<'a>) -> BoxFuture<'a, Result<Outcome, Error>> {
        match request.start {
            Some(start) if start.is_internal => {
                Box::pin(self.run_probe(start.spec.args, io.output))
            }
            _ => self.monitor.open(request, io),
        }
    }

    fn processes(&self, query: Query) -> BoxFuture<'_, Result<Vec<Record>, Error>> {
        self.monitor.processes(query)
    }

    fn control(&self, control: Control) -> BoxFuture<'_, Result<(), Error>> {
        self.monitor.control(control)
    }

    fn hang_up<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        self.monitor.hang_up(id)
    }

    fn signal(&self, number: i32) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            match with_timeout(client::signal(self.connect().await?, number)).await {
                Ok(()) => Ok(()),
                // SIGKILL must also kill a sandbox whose guest hangs.
                Err(failure) if failure.kind() == FailureKind::Unsupported || number == SIGKILL => {
                    self.monitor.signal(number).await
                }
                Err(failure) => Err(guest_error(failure)),
            }
        })
    }

    fn dial(&self, address: SocketAddr) -> BoxFuture<'_, Result<Connection, DialError>> {
        Box::pin(async move {
            let stream = self.connect().await.map_err(connect_error)?;
            Ok(Box::new(client::dial(stream, address).await.map_err(dial_error)?) as Connection)
        })
    }

    fn listen(&self, port: u16) -> BoxFuture<'_, Result<Listener, DialError>> {
        Box::pin(async move {
            let stream = self.connect().await.map_err(connect_error)?;
            let announcements = client::listen(stream, port).await.map_err(dial_error)?;
            Ok(Box::new(GuestListener { guest: self.clone(), announcements }) as Listener)
        })
    }

    fn pack<'a>(
        &'a self,
        path: &'a str,
        archive: mpsc::Sender<Bytes>,
    ) -> BoxFuture<'a, Result<Totals, Error>> {
        Box::pin(async move {
            let stream = self.connect_for_files().await?;
            let (Caller { control: _control, mut output, .. }, io) = process::channel();
            let forward = async {
                while let Some(process::Output::Stdout(bytes)) = output.recv().await {
                    archive
                        .send(bytes)
                        .await
                        .map_err(|_| copy_aborted("the receiver disconnected"))?;
                }
                output.close();
                Ok::<_, Error>(())
            };
            let call = async { client::pack(stream, path, io).await.map_err(guest_error) };
            Ok(tokio::try_join!(call, forward)?.0)
        })
    }

    fn unpack<'a>(
        &'a self,
        path: &'a str,
        place: Place,
        mut archive: BoxStream<'a, io::Result<Bytes>>,
    ) -> BoxFuture<'a, Result<Totals, Error>> {
        Box::pin(async move {
            let stream = self.connect_for_files().await?;
            let (Caller { input, control: _control, .. }, io) = process::channel();
            let forward_input = async {
                while let Some(next) = archive.next().await {
                    match next {
                        Ok(bytes) => drop(input.send(process::Input::Data(bytes)).await),
                        Err(error) => return copy_aborted(error),
                    }
                }
                let _ = input.send(process::Input::End).await;
                pending().await
            };
            tokio::select! {
                totals = client::unpack(stream, path, place, io) => totals.map_err(guest_error),
                error = forward_input => Err(error),
            }
        })
    }

    fn files(&self, request: Bytes) -> BoxFuture<'_, Result<Connection, Error>> {
        Box::pin(self.open_files(request))
    }

    fn usage(&self) -> BoxFuture<'_, Result<Usage, Error>> {
        Box::pin(async {
            match with_timeout(client::usage(self.connect().await?)).await {
                Ok(reported) => Ok(self.complete_usage(reported).await),
                Err(failure) if failure.kind() == FailureKind::Unsupported => {
                    self.monitor.usage().await
                }
                Err(failure) => Err(guest_error(failure)),
            }
        })
    }
}

/// The host's end of a listener in the guest.
struct GuestListener {
    guest: ProtocolGuest,
    announcements: UnixStream,
}

impl Accept for GuestListener {
    fn next(&mut self) -> Accepting<'_> {
        Box::pin(async move {
            let number = self.announcements.read_u64().await?;
            let stream = self.guest.connect().await.map_err(io::Error::other)?;
            let stream = client::accept(stream, number).await.map_err(io::Error::other)?;
            self.announcements.write_u8(0).await?;
            Ok(Box::new(stream) as boss_guest::server::Connection)
        })
    }
}

fn connect_error(error: Error) -> DialError {
    match error {
        Error::Io(error) => DialError::Failed(error),
        _ => DialError::NotRunning,
    }
}

fn dial_error(failure: Failure) -> DialError {
    match failure.kind() {
        FailureKind::Refused => DialError::PortClosed,
        FailureKind::TimedOut => DialError::TimedOut,
        FailureKind::NotRunning | FailureKind::Lost => DialError::NotRunning,
        _ => DialError::Failed(io::Error::other(failure)),
    }
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let timed_out = |_| Failure::new(FailureKind::TimedOut, "the guest does not respond");
    tokio::time::timeout(RESPONSE_TIMEOUT, call).await.map_err(timed_out)?
}

fn outcome(exit: Exit) -> Result<Outcome, Error> {
    let failure = match exit {
        Exit::Code(code) => return Ok(Outcome::Exited(code)),
        Exit::Signal(number) => return Ok(Outcome::Signaled(number)),
        Exit::OutOfMemory => return Ok(Outcome::Signaled(SIGKILL)),
        Exit::Failed(failure) => failure,
    };
    let cause = match failure.kind() {
        FailureKind::NotFound => StartError::NotFound,
        FailureKind::NotExecutable => StartError::NotExecutable,
        FailureKind::Other | FailureKind::Refused => StartError::Other,
        FailureKind::Lost => return Err(Error::Ended),
        FailureKind::NotRunning | FailureKind::Unsupported | FailureKind::TimedOut => {
            return Err(guest_error(failure));
        }
    };
    Ok(Outcome::NotStarted(cause, failure.message))
}

fn guest_error(failure: Failure) -> Error {
    match failure.kind() {
        FailureKind::NotRunning => Error::NotRunning,
        FailureKind::Lost => Error::Ended,
        FailureKind::TimedOut => Error::Io(io::Error::other(failure)),
        _ => Error::Copy(failure.message),
    }
}

fn copy_aborted(reason: impl std::fmt::Display) -> Error {
    Error::Copy(format!("the copy was aborted: {reason}"))
}
