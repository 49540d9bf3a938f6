//! Serves the node's requests to a remote sandbox by forwarding them to the remote cluster.

use std::{
    future::pending,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use boss_base::{
    archive::{Place, Totals},
    tasks::{OnExit, Tasks},
};
use boss_client::{
    Client, Sandbox,
    reverse::{ReverseEvent, ReverseListener},
    sandbox::{Command, Error, Event, ExitStatus, Process, Terminal},
};
use boss_guest::{
    listener::{Accept, Accepting, Listener},
    process::{Control, Input, Io, Output},
    protocol::{CHUNK_BYTES, Exec, Exit, Failure, FailureKind, Usage},
    server::{Backend, Connection, Started},
};
use boss_proto::v1;
use bytes::Bytes;
use futures_util::stream;
use nix::libc;
use prost::Message;
use tokio::sync::mpsc;

/// The remote node reports usage immediately if it was last queried within this window.
const USAGE_WINDOW: Duration = Duration::from_secs(600);

pub(super) struct RemoteBackend {
    client: Client,
    sandbox: Sandbox,
    /// The pod's address in this cluster.
    address: Option<Ipv4Addr>,
}

impl RemoteBackend {
    pub(super) fn new(client: &Client, sandbox: &Sandbox, address: Option<Ipv4Addr>) -> Self {
        Self { client: client.clone(), sandbox: sandbox.clone(), address }
    }

    async fn run(&self, exec: Exec, io: Io) -> Result<Exit, Error> {
        let Io { mut input, mut control, output } = io;
        let mut process = self.sandbox.spawn(command(exec)).await?;
        let remote = process.input();
        // The remote cluster's exec does not accept signals; dropping the process hangs up instead.
        let hang_up = async {
            loop {
                match control.recv().await {
                    Some(Control::Resize(size)) => remote.resize(size.rows, size.columns).await,
                    Some(Control::Detach) => {
                        remote.detach().await;
                        return pending().await;
                    }
                    Some(Control::Signal(
                        number @ (libc::SIGHUP
                        | libc::SIGINT
                        | libc::SIGQUIT
                        | libc::SIGTERM
                        | libc::SIGKILL),
                    )) => return number,
                    Some(Control::Signal(_)) => {}
                    None => return libc::SIGHUP,
                }
            }
        };
        let mut bytes = 0;
        tokio::select! {
            result = exchange(&mut process, &mut input, &output, &mut bytes) => Ok(to_exit(&result?)),
            number = hang_up => Ok(Exit::Signal(number)),
        }
    }
}

/// A reverse forward from the remote cluster.
struct RemoteListener(ReverseListener);

impl Accept for RemoteListener {
    fn next(&mut self) -> Accepting<'_> {
        Box::pin(async move {
            loop {
                let event = self.0.next().await.map_err(std::io::Error::other)?;
                if let ReverseEvent::Connection(incoming) = event
                    && let Ok(stream) = incoming.accept().await
                {
                    return Ok(Box::new(stream) as Connection);
                }
            }
        })
    }
}

impl Backend for RemoteBackend {
    async fn exec(&self, exec: Exec, io: Io, started: Started) -> Exit {
        // The remote cluster's exec reports no PID.
        started.report(0).await;
        self.run(exec, io).await.unwrap_or_else(|error| Exit::Failed(to_failure(error)))
    }

    async fn signal(&self, number: i32) -> Result<(), Failure> {
        self.sandbox.signal(number.cast_unsigned()).await.map_err(to_failure)
    }

    async fn dial(&self, address: SocketAddr) -> Result<Connection, Failure> {
        if !address.ip().is_loopback()
            && self.address.is_none_or(|pod_address| address.ip() != pod_address)
        {
            return Err(Failure::new(
                FailureKind::Refused,
                "only the pod's own ports can be reached",
            ));
        }
        Ok(Box::new(self.sandbox.dial(address.port()).await.map_err(to_failure)?))
    }

    async fn listen(&self, port: u16) -> Result<Listener, Failure> {
        Ok(Box::new(RemoteListener(self.sandbox.listen(port).await.map_err(to_failure)?)))
    }

    async fn pack(&self, path: String, io: Io) -> Result<Totals, Failure> {
        let mut download = self.sandbox.read_archive(&path).await.map_err(to_failure)?;
        while let Some(bytes) = download.next().await.map_err(to_failure)? {
            if io.output.send(Output::Stdout(bytes)).await.is_err() {
                break;
            }
        }
        Ok(download.totals())
    }

    async fn unpack(&self, path: String, place: Place, io: Io) -> Result<Totals, Failure> {
        let upload = self.sandbox.write_archive(&path, place).await.map_err(to_failure)?;
        // If the input is aborted, the stream must not end: the remote cluster would treat the
        // archive as complete.
        let (abort_sender, mut aborted) = mpsc::channel::<()>(1);
        let archive =
            stream::unfold((io.input, abort_sender), |(mut input, abort_sender)| async move {
                match input.recv().await {
                    Some(Input::Data(bytes)) => Some((bytes, (input, abort_sender))),
                    Some(Input::End) => None,
                    None => {
                        let _ = abort_sender.try_send(());
                        pending().await
                    }
                }
            });
        tokio::select! {
            sent = Box::pin(upload.send(archive)) => sent.map_err(to_failure),
            Some(()) = aborted.recv() => Err(Failure::new(FailureKind::Other, "the archive is truncated")),
        }
    }

    async fn files(&self, request: Bytes) -> Result<Connection, Failure> {
        let start = v1::FileStart::decode(request);
        let start = start.map_err(|error| Failure::new(FailureKind::Other, error.to_string()))?;
        let (relay_end, caller_end) = tokio::io::duplex(CHUNK_BYTES);
        let sandbox = self.sandbox.clone();
        let relay = async move { sandbox.relay_file_operation(start, relay_end).await };
        Tasks::new().spawn("file operation", OnExit::Log, relay);
        Ok(Box::new(caller_end))
    }

    async fn usage(&self) -> Result<Usage, Failure> {
        let key = self.sandbox.key();
        let pod = self.sandbox.pod().await.map_err(to_failure)?;
        let request = v1::UsageRequest {
            node_name: pod.spec.unwrap_or_default().node_name,
            namespace: key.namespace.clone(),
            window_seconds_max: u32::try_from(USAGE_WINDOW.as_secs()).unwrap_or(u32::MAX),
            pod_uid: pod.metadata.unwrap_or_default().uid,
            current_only: true,
            ..v1::UsageRequest::default()
        };
        let response =
            self.client.usage(request).await.map_err(|error| to_failure(error.into()))?;
        let pod = response.pods.into_iter().find(|pod| pod.name == key.name).unwrap_or_default();
        let totals = Some(pod.totals.unwrap_or_default().encode_to_vec());
        let container = pod
            .containers
            .first()
            .ok_or_else(|| Failure::new(FailureKind::NotRunning, "the container has exited"))?;
        let memory_bytes = container.usage.map_or(0, |usage| usage.memory_bytes);
        Ok(Usage { cpu_micros: container.cpu_total_micros, memory_bytes, totals })
    }
}

/// Copies input and output until the process exits, and keeps `offset` at the end of the output so far.
pub(super) async fn exchange(
    process: &mut Process,
    input: &mut mpsc::Receiver<Input>,
    output: &mpsc::Sender<Output>,
    offset: &mut u64,
) -> Result<ExitStatus, Error> {
    let remote = process.input();
    let forward_input = async {
        if let Err(error) = remote.repeat_lost().await {
            let _ = output.send(Output::Stderr(format!("{error}\n").into())).await;
        }
        while let Some(next) = input.recv().await {
            match next {
                // Further input is kept for the next connection.
                Input::Data(bytes) => {
                    if !remote.write(bytes).await {
                        break;
                    }
                }
                Input::End => remote.close().await,
            }
        }
        pending().await
    };
    let read = async {
        loop {
            let next = match process.next().await? {
                Event::Stdout(bytes) => Output::Stdout(bytes),
                Event::Stderr(bytes) => Output::Stderr(bytes),
                Event::Exited(status) => return Ok(status),
            };
            *offset = process.offset();
            let _ = output.send(next).await;
        }
    };
    tokio::select! {
        result = read => result,
        never = forward_input => never,
    }
}

fn command(exec: Exec) -> Command {
    let pairs = exec.env.iter().filter_map(|pair| pair.split_once('='));
    let env: Vec<_> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let terminal = exec.terminal.map(|size| Terminal {
        size: Some(v1::TerminalSize { rows: size.rows, columns: size.columns }),
        term: env
            .iter()
            .rfind(|(name, _)| name == "TERM")
            .map(|pair| pair.1.clone())
            .unwrap_or_default(),
        session: None,
    });
    let Exec { argv: args, working_dir, user, background, .. } = exec;
    Command { args, env, working_dir, user, terminal, background }
}

fn to_exit(status: &ExitStatus) -> Exit {
    match (status.signal(), status.code()) {
        (Some(number), _) => Exit::Signal(number.cast_signed()),
        (None, Some(code)) => Exit::Code(code.into()),
        (None, None) => Exit::Failed(Failure::new(FailureKind::Lost, status.message())),
    }
}

fn to_failure(error: Error) -> Failure {
    let kind = match &error {
        Error::NotRunning(_) | Error::NotFound(_) | Error::Infrastructure(_) => {
            FailureKind::NotRunning
        }
        Error::PortClosed(_) => FailureKind::Refused,
        _ => FailureKind::Other,
    };
    Failure::new(kind, error.to_string())
}
