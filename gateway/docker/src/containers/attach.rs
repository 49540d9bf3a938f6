//! Attaches to the main process of a container, usually before it starts.

use std::{future::pending, time::Duration};

use axum::{
    extract::{Request, State},
    response::Response,
};
use boss_client::{
    Sandbox,
    sandbox::{self, AttachOptions, Event, Process},
};
use boss_proto::{commands::skipped_notice, v1};
use http::StatusCode;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::watch;

use super::{
    detach_keys::DetachKeys,
    hijack::{self, Channel, Input, Output},
    logs,
    wait::has_exited_since,
};
use crate::{
    container::{Container, Status},
    engine::Engine,
    error::{Error, Result},
    events,
    request::Params,
};

const RETRY_DELAY: Duration = Duration::from_millis(500);
/// A client waits for at least ten minutes without output while the cluster cannot be reached.
const RETRIES_MAX: u32 = 1_200;
/// How long a client that does not read its output can delay the event `die`.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(10);

type Sizes = watch::Receiver<Option<v1::TerminalSize>>;

pub(super) async fn attach(
    State(engine): State<Engine>,
    container: Container,
    params: Params,
    mut request: Request,
) -> Result<Response> {
    if container.status() == Status::Paused {
        container.require_running()?;
    }
    let keys = DetachKeys::parse(params.get("detachKeys").unwrap_or(""), container.has_tty())?;
    let format = logs::format(&container, &params);
    let (response, input, output) =
        hijack::open(&engine, request.extensions_mut().remove(), format);
    let input = (params.flag("stdin") && container.config["OpenStdin"] == true).then_some(input);
    let session = engine.containers.sessions.get(&container.id);
    let (sizes, reader) = (session.attached.subscribe(), session.readers.subscribe());
    let sandbox = container.sandbox(&engine);
    events::container(&engine, &container, "attach", &[]);
    engine.spawn("docker attach", async move {
        let _held = (session, reader);
        let work = async {
            if params.flag("logs") && container.status() != Status::Created {
                // Following the log leaves no gap between earlier and new output.
                let follow = params.flag("stream") && input.is_none() && !container.has_tty();
                logs::replay(&sandbox, follow, &output).await?;
                if follow || !container.status().is_running() {
                    return Ok(());
                }
            }
            if !params.flag("stream") {
                return Ok(());
            }
            let mut client = Client { input, keys, sizes, offset: None };
            match client.relay(&sandbox, &container, &output).await {
                Err(sandbox::Error::NotFound(_) | sandbox::Error::NotRunning(_)) => Ok(()),
                result => result.map_err(Error::from),
            }
        };
        output.run(Box::pin(work)).await;
    });
    Ok(response)
}

/// Waits until the attached clients of a container that has exited have its output.
pub(crate) async fn wait_for_output(engine: &Engine, id: &str) {
    let session = engine.containers.sessions.get(id);
    if !session.attached.is_closed() {
        let _ = tokio::time::timeout(OUTPUT_TIMEOUT, session.readers.closed()).await;
    }
}

/// The state of an attached client that outlives its connections to the cluster.
struct Client {
    input: Option<Input>,
    keys: DetachKeys,
    sizes: Sizes,
    /// The offset of the next output, once it is known.
    offset: Option<u64>,
}

impl Client {
    /// Relays the streams until the process exits, also across restarts of servers and agents.
    async fn relay(
        &mut self,
        sandbox: &Sandbox,
        container: &Container,
        output: &Output,
    ) -> Result<(), sandbox::Error> {
        let mut options = await_run(sandbox, container).await?;
        self.offset = options.after;
        let (mut failures, history) = (0, sandbox::InputHistory::default());
        loop {
            let mut is_detached = false;
            let connection = async {
                let mut process = sandbox.attach_with_history(options.clone(), &history).await?;
                let info = process.attach_info().await?;
                let stdin = process.input();
                let input = async {
                    stdin.repeat_lost().await?;
                    is_detached = copy_input(self.input.as_mut(), &mut self.keys, &stdin).await;
                    // After a detach, the node ends the output once it has all earlier input.
                    pending().await
                };
                tokio::select! {
                    result = Box::pin(copy_output(process, info, &mut self.offset, output)) => result,
                    result = input => result,
                    () = copy_sizes(&mut self.sizes, &stdin) => Ok(()),
                }
            };
            let result = connection.await;
            failures = if self.offset.is_none() || self.offset == options.after {
                failures + 1
            } else {
                0
            };
            options.after = self.offset.or(options.after);
            match result {
                Err(error) if error.is_transient() && !is_detached && failures < RETRIES_MAX => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                result => return result,
            }
        }
    }
}

/// Returns the options for the current run, or waits for the next one and attaches to its first byte.
async fn await_run(
    sandbox: &Sandbox,
    container: &Container,
) -> Result<AttachOptions, sandbox::Error> {
    let mut options = AttachOptions::default();
    if container.status() != Status::Running {
        let has_started = |pod: &v1::Pod| {
            (Status::of(pod) == Status::Running || has_exited_since(&container.pod, pod))
                .then_some(())
        };
        sandbox.watch_until(&container.pod, has_started).await?;
        options.after = Some(0);
        options.size = console_size(&container.config["HostConfig"]["ConsoleSize"]);
    }
    Ok(options)
}

async fn copy_output(
    mut process: Process,
    info: Option<sandbox::AttachInfo>,
    offset: &mut Option<u64>,
    output: &Output,
) -> Result<(), sandbox::Error> {
    if let Some(info) = info {
        let missed = offset.map_or(0, |expected| info.offset.saturating_sub(expected));
        if missed > 0 {
            output.send(Channel::Stderr, skipped_notice(missed).into()).await;
        }
        *offset = Some(info.offset);
    }
    loop {
        match process.next().await? {
            Event::Stdout(bytes) => output.send(Channel::Stdout, bytes).await,
            Event::Stderr(bytes) => output.send(Channel::Stderr, bytes).await,
            Event::Exited(_) => return Ok(()),
        }
        *offset = Some(process.offset());
    }
}

/// Returns whether the client has detached.
async fn copy_input(
    input: Option<&mut Input>,
    keys: &mut DetachKeys,
    stdin: &sandbox::Input,
) -> bool {
    let Some(input) = input else { return false };
    while let Some(chunk) = input.recv().await {
        let (bytes, is_detached) = keys.scan(chunk);
        // Further input is kept for the next connection.
        if !stdin.write(bytes).await && !is_detached {
            return false;
        }
        if is_detached {
            stdin.detach().await;
            return true;
        }
    }
    stdin.close().await;
    false
}

async fn copy_sizes(sizes: &mut Sizes, stdin: &sandbox::Input) {
    while sizes.changed().await.is_ok() {
        let size = sizes.borrow_and_update().unwrap_or_default();
        stdin.resize(size.rows, size.columns).await;
    }
}

pub(super) async fn resize(
    State(engine): State<Engine>,
    container: Container,
    params: Params,
) -> Result<StatusCode> {
    let size = Some(requested_size(&params)?);
    if engine.containers.sessions.get(&container.id).attached.send(size).is_err() {
        container.require_running()?;
        if container.has_tty() {
            let options = AttachOptions { size, ..Default::default() };
            container.sandbox(&engine).attach(options).await?.attach_info().await?;
        }
    }
    Ok(StatusCode::OK)
}

pub(super) fn requested_size(params: &Params) -> Result<v1::TerminalSize> {
    match (params.number::<u16>("h")?, params.number::<u16>("w")?) {
        (Some(h), Some(w)) => Ok(v1::TerminalSize { rows: h.into(), columns: w.into() }),
        _ => Err(Error::invalid("h and w are required")),
    }
}

pub(super) fn console_size(value: &Value) -> Option<v1::TerminalSize> {
    let [rows, columns] = <[u32; 2]>::deserialize(value).ok()?;
    (rows > 0 && columns > 0).then_some(v1::TerminalSize { rows, columns })
}
