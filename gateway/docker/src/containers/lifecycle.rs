//! Starts, stops, signals and pauses containers.

use std::{sync::Arc, time::Duration};

use axum::{
    extract::State,
    response::{IntoResponse, Response},
};
use boss_client::sandbox::{Error as SandboxError, NotStarted, StartOptions, StopOptions};
use boss_proto::bind_mounts::awaits_copy;
use http::StatusCode;

use super::{config, remove, session::Session, to_completion};
use crate::{
    binds::{self, Changes},
    container::{Container, Status, is_outlived_by_sidecar},
    engine::Engine,
    error::{Error, Result},
    events, images, networks, ports,
    request::Params,
    response,
};

/// How long to wait for the stop after a failed start. A pod without a node never reports it.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between attempts to start a restored container.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const SIGKILL: u32 = 9;
const SIGRTMIN: u32 = 34;
const SIGRTMAX: u32 = 64;
pub(super) const KILL: StopOptions = StopOptions { grace_seconds: Some(0), signal: Some(SIGKILL) };

pub(super) async fn start(State(engine): State<Engine>, container: Container) -> Result<Response> {
    match container.status() {
        Status::Paused => {
            Err(Error::conflict("cannot start a paused container, try unpause instead"))
        }
        Status::Running | Status::Restarting => Ok(StatusCode::NOT_MODIFIED.into_response()),
        Status::Created | Status::Exited => run(engine, container, None).await,
    }
}

pub(super) async fn restart(
    State(engine): State<Engine>,
    container: Container,
    params: Params,
) -> Result<Response> {
    let stop = container.status().is_running().then_some(stop_options(&container, &params)?);
    let response = run(engine.clone(), container.clone(), stop).await?;
    events::container(&engine, &container, "restart", &[]);
    Ok(response)
}

/// Starts the container, after stopping it if there are options for that.
async fn run(engine: Engine, container: Container, stop: Option<StopOptions>) -> Result<Response> {
    to_completion(
        engine.clone(),
        Box::pin(async move {
            let session = engine.containers.sessions.get(&container.id);
            let _starting = session.starting.lock().await;
            if let Some(options) = stop {
                container.sandbox(&engine).stop_with(options).await?;
            }
            let started = start_pod(&engine, &container, &session).await;
            if started.is_err() {
                ports::release(&engine, &container);
            }
            if stop.is_none() {
                remove::remove_after_exit(&engine, container);
            }
            started.map(|()| response::no_content())
        }),
    )
    .await
}

/// Starts a restored container in the background, if it waits for the copy of its bind mounts.
pub(crate) fn start_if_restored(engine: &Engine, container: &Container) {
    let is_waiting = |now: &Container| now.status() == Status::Created && awaits_copy(&now.pod);
    if !is_waiting(container) || !binds::follow(engine, container) {
        return;
    }
    let (owner, container) = (Arc::clone(engine), container.clone());
    engine.spawn("restored container", async move {
        let session = owner.containers.sessions.get(&container.id);
        let start = async || {
            // The long copy comes first, so that a stop during it prevents the start.
            let copied = async {
                container.scheduled_sandbox(&owner).await?;
                binds::flush(&owner, &container, Changes::Reported).await
            };
            let copied = copied.await;
            let _starting = session.starting.lock().await;
            let now = Container::find(&owner, &container.id).await?;
            if is_waiting(&now) {
                copied?;
                start_pod(&owner, &now, &session).await?;
            }
            Ok::<_, Error>(())
        };
        let mut reported = None;
        while let Err(error) = start().await {
            if !binds::are_available(&owner, &container) {
                return;
            }
            if reported.replace(error.clone()).as_ref() != Some(&error) {
                owner.warn_about(&container, format_args!("cannot start after a restore: {error}"));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    });
}

async fn start_pod(engine: &Engine, container: &Container, session: &Session) -> Result<()> {
    if !binds::are_available(engine, container) {
        return Err(Error::conflict(
            "its bind mounts are those of another machine or user: create the container again",
        ));
    }
    images::require_same_image(engine, container).await?;
    networks::shared::require_owner(engine, container).await?;
    networks::require_free_addresses(engine, container).await?;
    match binds::flush(engine, container, Changes::All).await {
        // The container keeps those files.
        Err(error) if error.status == binds::INCOMPLETE => {}
        result => result?,
    }
    ports::publish(engine, container).await?;
    let sandbox = container.sandbox(engine);
    if is_outlived_by_sidecar(&container.pod) {
        sandbox.stop_with(KILL).await?;
    }
    let options = StartOptions { awaits_attach: !session.attached.is_closed() };
    let mut result = sandbox.start_after_copy(options).await;
    // The first start pulls the image if the node lacks it, which has no time limit.
    if matches!(result, Err(SandboxError::TimedOut(_))) && container.status() == Status::Created {
        result = sandbox.wait_started().await.map(|_| true);
    }
    let Err(error) = result else { return Ok(()) };
    let SandboxError::NotStarted(NotStarted { message, exit_code, .. }) = error else {
        return Err(error.into());
    };
    // The cluster would keep trying, but the client is told that the container is not running.
    let _ = tokio::time::timeout(CANCEL_TIMEOUT, sandbox.stop_with(KILL)).await;
    // The docker CLI derives its exit code from these phrases.
    Err(match exit_code {
        Some(127) => Error::invalid(format!("executable file not found: {message}")),
        Some(126) => Error::invalid(format!("permission denied: {message}")),
        _ => Error::internal(message),
    })
}

pub(super) async fn stop(
    State(engine): State<Engine>,
    container: Container,
    params: Params,
) -> Result<Response> {
    let options = stop_options(&container, &params)?;
    if awaits_copy(&container.pod) {
        let session = engine.containers.sessions.get(&container.id);
        let _starting = session.starting.lock().await;
        container.sandbox(&engine).stop_with(options).await?;
        ports::release(&engine, &container);
        return Ok(response::no_content());
    }
    if !container.status().is_running() {
        return Ok(StatusCode::NOT_MODIFIED.into_response());
    }
    stop_pod(&engine, &container, options).await?;
    events::container(&engine, &container, "stop", &[]);
    Ok(response::no_content())
}

async fn stop_pod(engine: &Engine, container: &Container, options: StopOptions) -> Result<()> {
    container.sandbox(engine).stop_with(options).await?;
    ports::release(engine, container);
    binds::flush(engine, container, Changes::All).await
}

pub(super) async fn kill(
    State(engine): State<Engine>,
    container: Container,
    params: Params,
) -> Result<Response> {
    let signal = params.get("signal").map_or(Ok(SIGKILL), parse_signal)?;
    if signal != SIGKILL || !container.status().is_running() {
        container.require_running()?;
    }
    events::container(&engine, &container, "kill", &[("signal", &signal.to_string())]);
    if signal == SIGKILL {
        // A stop also overrides the restart policy.
        stop_pod(&engine, &container, KILL).await?;
    } else {
        container.sandbox(&engine).signal(signal).await?;
    }
    Ok(response::no_content())
}

pub(super) async fn pause(State(engine): State<Engine>, container: Container) -> Result<Response> {
    container.require_running()?;
    container.sandbox(&engine).suspend().await?;
    Ok(response::no_content())
}

pub(super) async fn unpause(
    State(engine): State<Engine>,
    container: Container,
) -> Result<Response> {
    if container.status() != Status::Paused {
        return Err(Error::conflict(format!("container {} is not paused", container.id)));
    }
    container.sandbox(&engine).resume().await?;
    Ok(response::no_content())
}

/// The signal is always explicit, because only then does the main process alone receive it.
fn stop_options(container: &Container, params: &Params) -> Result<StopOptions> {
    let configured = container.config["StopSignal"].as_str().filter(|name| !name.is_empty());
    Ok(StopOptions {
        grace_seconds: params.number("t")?.map(config::grace_seconds),
        signal: Some(parse_signal(params.get("signal").or(configured).unwrap_or("TERM"))?),
    })
}

pub(super) fn parse_signal(text: &str) -> Result<u32> {
    let name = text.to_ascii_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    let real_time = |prefix: &str, base: u32| match name.strip_prefix(prefix)? {
        "" => Some(base),
        offset => base.checked_add_signed(offset.parse().ok()?),
    };
    boss_client::signal::number(name)
        .or_else(|| real_time("RTMIN", SIGRTMIN))
        .or_else(|| real_time("RTMAX", SIGRTMAX))
        .or_else(|| text.parse().ok())
        .filter(|number| (1..=SIGRTMAX).contains(number))
        .ok_or_else(|| Error::invalid(format!("invalid signal: {text:?}")))
}
