//! `boss-node remote DIR`: starts the pod in the remote cluster, relays its input, output and
//! signals, and exits with its exit status. Waits while the remote cluster is unreachable.

use std::{
    cell::{Cell, RefCell},
    ffi::OsString,
    future::pending,
    io,
    path::Path,
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use boss_client::{
    Client, Error as ApiError, Sandbox,
    sandbox::{AttachOptions, Error, InputHistory, LogOptions, StartOptions},
};
use boss_guest::{
    process::{Control, Input, Io, Output},
    protocol::{Exec, Exit, Failure, FailureKind},
    server,
    shim::{Shim, Status},
    stdio,
};
use boss_proto::{intent::PodPhase, object::Resource, v1};
use boss_sandbox::Spec;
use bytes::Bytes;
use futures_util::TryFutureExt;
use nix::libc;
use tokio::{
    net::UnixListener,
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{
    backend::{self, RemoteBackend},
    manifest, ports,
    state::{Record, State, StatusOverride},
    template,
};

/// The first argument of `boss-node`.
pub const COMMAND: &str = "remote";

/// The interval at which the remote pod is polled.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Runs the shim until the sandbox exits. The only argument is the sandbox's directory.
pub fn run(args: &mut dyn Iterator<Item = OsString>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (Some(dir), Ok(runtime)) = (args.next(), runtime) else { return ExitCode::FAILURE };
    runtime.block_on(Box::pin(async {
        let Ok(Shim { main, listener, mut status }) = Shim::inherit() else {
            return ExitCode::FAILURE;
        };
        let state = State::new(Path::new(&dir));
        let result = follow(&state, &main, listener, &mut status).await;
        status.exit(result.unwrap_or_else(Exit::Failed))
    }))
}

async fn follow(
    state: &State,
    main: &Exec,
    listener: UnixListener,
    status: &mut Status,
) -> Result<Exit, Failure> {
    let client = state.connect()?;
    let spec = state.plan()?.spec;
    if spec.namespace.is_empty() {
        return trial(&client).await;
    }
    let record = match state.record()? {
        Some(record) => record,
        None => Record {
            namespace: state.settings()?.remote_namespace,
            name: format!("remote-{}", spec.id),
            was_seen: false,
            has_secret: !spec.start_time_variables.is_empty(),
        },
    };
    let remote = RemotePod { state, client, spec, record, has_started: Cell::new(false) };
    let (io, output_task) = stdio::bridge(main.terminal.is_some())?;
    let run = async {
        tokio::select! {
            result = Box::pin(remote.run(main, io, listener, status)) => result,
            never = Box::pin(remote.poll_remote_status()) => never,
        }
    };
    tokio::join!(run, output_task).0
}

/// The provider's self-test. A node has no credentials for the remote cluster, but an
/// authentication error proves that a server is reachable and has a certificate from the configured
/// CA.
async fn trial(client: &Client) -> Result<Exit, Failure> {
    let problem = match timeout(RESPONSE_TIMEOUT, Box::pin(client.who_am_i())).await {
        Ok(Ok(_) | Err(ApiError::Unauthenticated(_))) => return Ok(Exit::Code(0)),
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => "no server responds".to_owned(),
    };
    let message = format!("cannot reach the cluster of [providers.remote]: {problem}");
    Err(Failure::new(FailureKind::Other, message))
}

struct RemotePod<'a> {
    state: &'a State,
    client: Client,
    spec: Spec,
    record: Record,
    has_started: Cell<bool>,
}

impl RemotePod<'_> {
    async fn run(
        &self,
        main: &Exec,
        io: Io,
        listener: UnixListener,
        status: &mut Status,
    ) -> Result<Exit, Failure> {
        let Io { mut input, mut control, output } = io;
        let network = self.state.settings()?.network;
        let local_ports =
            network.as_ref().map(|network| ports::listen(&network.namespace)).transpose()?;
        let sandbox = tokio::select! {
            started = Box::pin(self.start(main)) => started?,
            number = next_signal(&mut control) => return Ok(Exit::Signal(number)),
        };
        self.has_started.set(true);
        self.state.set_status_override(None);
        status.started();

        let backend =
            RemoteBackend::new(&self.client, &sandbox, network.map(|network| network.address));
        let terminal = Terminal::default();
        let mut copying = Box::pin(async {
            if manifest::is_interactive(&self.spec) {
                copy_attached(&sandbox, &mut input, &output, &terminal).await
            } else {
                copy_log(&sandbox, &output).await
            }
        });
        let mut is_copied = false;
        let result = tokio::select! {
            result = Box::pin(wait_until_inactive(&sandbox)) => result,
            never = async { copying.as_mut().await; is_copied = true; pending().await } => never,
            never = Box::pin(forward_control(&sandbox, &mut control, &terminal)) => never,
            never = server::serve(listener, Arc::new(backend)) => match never {},
            never = Box::pin(ports::forward(local_ports, &sandbox)) => match never {},
        };
        self.state.mark_absent();
        let pod =
            result.ok_or_else(|| lost_failure("the pod was deleted in the remote cluster"))?;
        match (is_copied, manifest::is_stopped(&pod)) {
            (true, _) => {}
            // The log stream of a stopped pod never ends.
            (false, true) => drop(timeout(RESPONSE_TIMEOUT, copying).await),
            (false, false) => copying.await,
        }
        Ok(manifest::pod_exit(&pod))
    }

    /// Creates the remote pod, or starts the stopped one that an earlier sandbox left behind with
    /// its files.
    async fn start(&self, main: &Exec) -> Result<Sandbox, Failure> {
        let handle = self.record.sandbox(&self.client);
        // Detects an old cluster, an invalid token or a missing permission before anything is
        // created.
        match retry(|| handle.token(Duration::from_secs(1))).await {
            Err(Error::Api(ApiError::Internal(detail))) if detail.reason == "UNIMPLEMENTED" => {
                let message = "the remote cluster is older than Boss 0.3.0: upgrade it";
                return Err(Failure::new(FailureKind::Other, message));
            }
            Ok(_) | Err(Error::NotFound(_)) => {}
            Err(error) => return Err(remote_failure(&error)),
        }
        let existing = match retry(|| handle.pod()).await {
            Ok(pod) => Some(pod),
            Err(Error::NotFound(_)) => None,
            Err(error) => return Err(remote_failure(&error)),
        };
        self.set_seen(existing.is_some())?;
        if existing.is_none() && self.record.was_seen {
            return Err(lost_failure("the pod in the remote cluster was deleted, with its files"));
        }
        if self.record.has_secret {
            self.create(self.secret(main)).await?;
        }
        if let Some(pod) = existing {
            let sandbox = Sandbox::of(&self.client, pod);
            let options = StartOptions { awaits_attach: manifest::is_interactive(&self.spec) };
            // Never retried: the program may have run in the meantime.
            sandbox.start(options).await.map_err(|error| remote_failure(&error))?;
            return Ok(sandbox);
        }
        let fetch = || template::fetch(&self.client, &self.spec, &self.record);
        let template = retry(fetch).await.map_err(|error| remote_failure(&error))?;
        let object = template::pod(&self.spec, &self.record, template)?.into_object();
        self.create(object).await?;
        let pod = retry(|| handle.pod()).await.map_err(|error| remote_failure(&error))?;
        let sandbox = Sandbox::of(&self.client, pod);
        self.set_seen(true)?;
        retry(|| sandbox.wait_started()).await.map_err(|error| remote_failure(&error))?;
        Ok(sandbox)
    }

    fn set_seen(&self, was_seen: bool) -> io::Result<()> {
        self.state.set_record(&Record { was_seen, ..self.record.clone() })
    }

    /// Builds the remote Secret with the variables that this node has read from Secrets and
    /// ConfigMaps.
    fn secret(&self, main: &Exec) -> v1::Object {
        let pairs = main.env.iter().filter_map(|pair| pair.split_once('='));
        let injected = pairs.filter(|(name, _)| {
            self.spec.start_time_variables.iter().any(|injected| injected == name)
        });
        let data = injected.map(|(name, value)| (name.to_owned(), Bytes::from(value.to_owned())));
        let metadata = Some(manifest::metadata(&self.spec, &self.record));
        v1::Secret { metadata, data: data.collect(), ..Default::default() }.into_object()
    }

    /// Creates an object. The name is unique to this sandbox, so an existing object is from an
    /// earlier attempt.
    async fn create(&self, object: v1::Object) -> Result<(), Failure> {
        match retry(|| self.client.create(object.clone()).err_into::<Error>()).await {
            Ok(_) | Err(Error::Api(ApiError::AlreadyExists(_))) => Ok(()),
            Err(error) => Err(remote_failure(&error)),
        }
    }

    /// Polls the remote pod forever and keeps the status override up to date.
    async fn poll_remote_status<T>(&self) -> T {
        let sandbox = self.record.sandbox(&self.client);
        loop {
            let unknown = |reason: &str| {
                Some(StatusOverride::Unknown(format!("{reason}; the pod may still run there")))
            };
            let starting = |message: String| {
                (!self.has_started.get()).then_some(StatusOverride::Starting(message))
            };
            let status_override = match timeout(RESPONSE_TIMEOUT, Box::pin(sandbox.pod())).await {
                Ok(Ok(pod)) if PodPhase::of(&pod) == PodPhase::Unknown => {
                    unknown("its node in the remote cluster does not answer")
                }
                Ok(Ok(pod)) => starting(pod.status.unwrap_or_default().message),
                Ok(Err(Error::NotFound(_))) => starting(String::new()),
                Ok(Err(error)) => unknown(&format!("remote cluster error: {error}")),
                Err(_elapsed) => unknown("the remote cluster cannot be reached"),
            };
            self.state.set_status_override(status_override.as_ref());
            sleep(CHECK_INTERVAL).await;
        }
    }
}

fn lost_failure(message: &str) -> Failure {
    Failure::new(FailureKind::Lost, message)
}

fn remote_failure(error: &Error) -> Failure {
    let kind = match error {
        Error::NotStarted(details) if details.exit_code == Some(127) => FailureKind::NotFound,
        Error::NotStarted(details) if details.exit_code == Some(126) => FailureKind::NotExecutable,
        _ => FailureKind::Other,
    };
    Failure::new(kind, format!("in the remote cluster: {error}"))
}

/// Retries a request for as long as the cluster is unreachable.
async fn retry<T, F: Future<Output = Result<T, Error>>>(call: impl Fn() -> F) -> Result<T, Error> {
    loop {
        match call().await {
            Err(error) if error.is_transient() => sleep(RETRY_BACKOFF).await,
            result => return result,
        }
    }
}

/// Waits until the pod has stopped or terminated. Returns `None` if it was deleted. Retries on all
/// other errors, such as an expired token that has not been replaced yet.
async fn wait_until_inactive(sandbox: &Sandbox) -> Option<v1::Pod> {
    loop {
        let watched = async {
            let inactive = |pod: &v1::Pod| manifest::is_inactive(pod).then(|| pod.clone());
            sandbox.watch_until(&sandbox.pod().await?, inactive).await
        };
        match watched.await {
            Ok(pod) => return Some(pod),
            Err(Error::NotFound(_)) => return None,
            Err(_) => sleep(RETRY_BACKOFF).await,
        }
    }
}

/// Waits for the next signal that would terminate a process.
async fn next_signal(control: &mut mpsc::Receiver<Control>) -> i32 {
    loop {
        match control.recv().await {
            Some(Control::Signal(libc::SIGWINCH | libc::SIGCONT | libc::SIGTSTP)) => {}
            Some(Control::Signal(number)) => return number,
            Some(Control::Resize(_) | Control::Detach) => {}
            None => return pending().await,
        }
    }
}

/// The current connection to an interactive main process.
type Terminal = RefCell<Option<boss_client::sandbox::Input>>;

async fn forward_control<T>(
    sandbox: &Sandbox,
    control: &mut mpsc::Receiver<Control>,
    terminal: &Terminal,
) -> T {
    while let Some(next) = control.recv().await {
        match next {
            Control::Signal(number) => drop(retry(|| sandbox.signal(number.cast_unsigned())).await),
            Control::Resize(size) => {
                let input = terminal.borrow().clone();
                if let Some(input) = input {
                    input.resize(size.rows, size.columns).await;
                }
            }
            Control::Detach => {}
        }
    }
    pending().await
}

/// Copies the pod's log until it ends. After an interruption, resumes after the last record.
async fn copy_log(sandbox: &Sandbox, output: &mpsc::Sender<Output>) {
    let mut last = None;
    loop {
        let copied = async {
            let mut log =
                sandbox.logs(LogOptions { follow: true, ..LogOptions::default() }).await?;
            while let Some(record) = log.next().await? {
                if last >= Some(record.sequence) {
                    continue;
                }
                last = Some(record.sequence);
                let line_end: &[u8] = if record.partial { b"" } else { b"\n" };
                let bytes = [&record.content[..], line_end].concat().into();
                let next = if record.stream == "stderr" {
                    Output::Stderr(bytes)
                } else {
                    Output::Stdout(bytes)
                };
                let _ = output.send(next).await;
            }
            Ok(())
        };
        match copied.await {
            Ok(()) | Err(Error::NotFound(_)) => return,
            Err(_) => sleep(RETRY_BACKOFF).await,
        }
    }
}

/// Copies input and output until the process exits. After an interruption, resumes with the output
/// that the remote node still has.
async fn copy_attached(
    sandbox: &Sandbox,
    input: &mut mpsc::Receiver<Input>,
    output: &mpsc::Sender<Output>,
    terminal: &Terminal,
) {
    let (mut after_offset, history) = (None, InputHistory::default());
    loop {
        let copied = async {
            let size = rustix::termios::tcgetwinsize(io::stdout()).ok();
            let size = size.map(|size| v1::TerminalSize {
                rows: size.ws_row.into(),
                columns: size.ws_col.into(),
            });
            let mut process = sandbox
                .attach_with_history(
                    AttachOptions { size, after: after_offset, ..Default::default() },
                    &history,
                )
                .await?;
            let offset =
                after_offset.insert(process.attach_info().await?.map_or(0, |info| info.offset));
            terminal.replace(Some(process.input()));
            backend::exchange(&mut process, input, output, offset).await
        };
        match copied.await {
            Ok(_) | Err(Error::NotFound(_) | Error::NotRunning(_)) => return,
            Err(_) => sleep(RETRY_BACKOFF).await,
        }
    }
}
