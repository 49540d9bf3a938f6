//! Cleans up in the remote cluster after a shim has exited: confirms that its pod is not
//! running, and deletes it.

use std::{io, time::Duration};

use boss_client::{Client, Deadlines, DeleteOptions, Error as ApiError, sandbox};
use boss_proto::{intent::RunState, key::Key, kind::Kind, object::Resource};

use super::{
    manifest,
    state::{Record, State, StatusOverride},
    template,
};

/// The timeout of one request. It is short, so that an unreachable cluster fails fast; the engine
/// retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout of a whole attempt, during which the remote node syncs the pod's files to disk.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for rereading the Secret after a failed attempt.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Remote(#[from] sandbox::Error),
    #[error("the request timed out")]
    TimedOut,
}

/// A failed cleanup step, reported in the pod's status.
#[derive(Debug, thiserror::Error)]
pub(super) enum CleanupError {
    #[error("the pod may still run in the remote cluster: {0}")]
    NotStopped(Error),
    #[error("cannot delete the pod in the remote cluster: {0}")]
    NotDeleted(Error),
}

/// Stops the remote pod. `local` is a client of the local cluster.
pub(super) async fn stop(state: &State, local: Option<&Client>) -> Result<(), CleanupError> {
    if state.is_absent() {
        return Ok(());
    }
    let stopped =
        run_with_timeout(state, local, stop_pod(state)).await.map_err(CleanupError::NotStopped);
    match &stopped {
        Ok(()) => state.mark_absent(),
        Err(problem) => {
            state.set_status_override(Some(&StatusOverride::Unknown(problem.to_string())))
        }
    }
    stopped
}

/// Deletes the remote pod with its files.
pub(super) async fn delete(state: &State, local: Option<&Client>) -> Result<(), CleanupError> {
    run_with_timeout(state, local, delete_pod(state)).await.map_err(CleanupError::NotDeleted)
}

async fn run_with_timeout(
    state: &State,
    local: Option<&Client>,
    work: impl Future<Output = Result<(), Error>>,
) -> Result<(), Error> {
    let problem = match tokio::time::timeout(ATTEMPT_TIMEOUT, Box::pin(work)).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => error,
        Err(_elapsed) => Error::TimedOut,
    };
    if let Some(local) = local {
        let _ = tokio::time::timeout(REFRESH_TIMEOUT, state.refresh_token(local)).await;
    }
    Err(problem)
}

fn connect(state: &State) -> io::Result<Client> {
    Ok(state
        .connect()?
        .with_deadlines(Deadlines { overall: REQUEST_TIMEOUT, ..Deadlines::default() }))
}

async fn stop_pod(state: &State) -> Result<(), Error> {
    let Some(record) = state.record()? else { return Ok(()) };
    let client = connect(state)?;
    if !record.was_seen && reserve_name(state, &client, &record).await? {
        return Ok(());
    }
    let sandbox = record.sandbox(&client);
    let stopped = match sandbox.pod().await {
        Ok(pod) if manifest::is_inactive(&pod) => Ok(()),
        // An unscheduled pod has no files, and no node would report it as stopped, so delete it.
        Ok(pod) if pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_empty()) => {
            state.set_record(&Record { was_seen: false, ..record })?;
            sandbox.remove(Some(0)).await
        }
        Ok(_) => sandbox.stop(Some(0)).await,
        Err(error) => Err(error),
    };
    match stopped {
        Ok(()) | Err(sandbox::Error::NotFound(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Reserves the pod's name by creating a stopped pod, so that the shim's create request fails
/// if it is still in flight. Returns `false` if the pod may already exist.
async fn reserve_name(state: &State, client: &Client, record: &Record) -> Result<bool, Error> {
    let spec = state.plan()?.spec;
    // Without a usable template, the shim cannot send a create request either.
    let template = match template::fetch(client, &spec, record).await {
        Ok(template) => template,
        Err(error) if error.is_transient() => return Err(error.into()),
        Err(_) => return Ok(false),
    };
    let Ok(mut pod) = template::pod(&spec, record, template) else { return Ok(false) };
    pod.spec.get_or_insert_default().run_state = RunState::Stopped.to_string();
    match client.create(pod.into_object()).await {
        Ok(_) => Ok(true),
        Err(
            error @ (ApiError::Unavailable(_) | ApiError::Timeout(_) | ApiError::Overloaded(_)),
        ) => Err(sandbox::Error::from(error).into()),
        // If this request is rejected, the shim's create request is also rejected, unless it has
        // already created the pod.
        Err(_) => Ok(false),
    }
}

async fn delete_pod(state: &State) -> Result<(), Error> {
    let Some(record) = state.record()? else { return Ok(()) };
    let client = connect(state)?;
    record.sandbox(&client).delete(Some(0)).await?;
    if !record.has_secret {
        return Ok(());
    }
    let secret = Key::new(Kind::Secret, record.namespace, record.name);
    match client.delete(&secret, &DeleteOptions::default()).await {
        // Forbidden counts as success: a token without access to Secrets cannot have created this
        // Secret.
        Ok(_) | Err(ApiError::NotFound(_) | ApiError::Forbidden(_)) => Ok(()),
        Err(error) => Err(sandbox::Error::from(error).into()),
    }
}
