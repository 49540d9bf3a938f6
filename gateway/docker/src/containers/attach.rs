//! Attaches to the main process of a container, usually before it starts.

use std::future::pending;

use axum::{
    extract::{Request, State},
    response::Response,
};
use boss_client::{
    Sandbox,
    sandbox::{self, AttachOptions, Event, Process},
};
use boss_proto::v1;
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
                Box::pin(logs::replay(&sandbox, follow, &output)).await?;
                if follow || !container.status().is_running() {
                    return Ok(());
                }
            }
            if !params.flag("stream") {
                return Ok(());
            }
            let relayed = async {
                let process = Box::pin(connect(&sandbox, &container)).await?;
                let stdin = process.input();
                tokio::select! {
                    result = Box::pin(copy_output(process, &output)) => result,
                    () = copy_input(input, keys, &stdin) => Ok(()),
                    () = copy_sizes(sizes, &stdin) => Ok(()),
                }
            };
            match relayed.await {
                Err(sandbox::Error::NotFound(_) | sandbox::Error::NotRunning(_)) => Ok(()),
                result => result.map_err(Error::from),
            }
        };
        output.run(Box::pin(work)).await;
    });
    Ok(response)
}

/// Attaches to the current run, or to the next one from its first byte.
async fn connect(sandbox: &Sandbox, container: &Container) -> Result<Process, sandbox::Error> {
    let mut options = AttachOptions::default();
    if container.status() != Status::Running {
        let has_started = |pod: &v1::Pod| {
            (Status::of(pod) == Status::Running || has_exited_since(&container.pod, pod))
                .then_some(())
        };
        Box::pin(sandbox.watch_until(&container.pod, has_started)).await?;
        options.after = Some(0);
        options.size = console_size(&container.config["HostConfig"]["ConsoleSize"]);
    }
    Box::pin(sandbox.attach(options)).await
}

async fn copy_output(mut process: Process, output: &Output) -> Result<(), sandbox::Error> {
    loop {
        match process.next().await? {
            Event::Stdout(bytes) => output.send(Channel::Stdout, bytes).await,
            Event::Stderr(bytes) => output.send(Channel::Stderr, bytes).await,
            Event::Exited(_) => return Ok(()),
        }
    }
}

/// Never returns: after a detach, the node ends the output once it has all earlier input.
async fn copy_input(input: Option<Input>, mut keys: DetachKeys, stdin: &sandbox::Input) {
    if let Some(mut input) = input {
        let mut closes_stdin = true;
        while let Some(chunk) = input.recv().await {
            let (bytes, is_detached) = keys.scan(chunk);
            stdin.write(bytes).await;
            if is_detached {
                closes_stdin = false;
                break;
            }
        }
        if closes_stdin { stdin.close().await } else { stdin.detach().await }
    }
    pending().await
}

async fn copy_sizes(mut sizes: Sizes, stdin: &sandbox::Input) {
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
            Box::pin(container.sandbox(&engine).attach(options)).await?.attach_info().await?;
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
