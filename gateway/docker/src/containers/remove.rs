//! Removes containers: on request, by pruning, and after their exit.

use std::time::Duration;

use axum::{extract::State, response::Response};
use boss_proto::{hibernation, lifetime, snapshots, v1};
use http::StatusCode;
use serde_json::json;

use super::{lifecycle::KILL, to_completion};
use crate::{
    binds::{self, Changes},
    container::{Container, Status},
    engine::Engine,
    error::{Error, Result},
    filters::Filters,
    mounts, ports,
    request::Params,
    response,
};

/// How long a forced removal waits for the container to stop. A lost node never reports it.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn remove(
    State(engine): State<Engine>,
    container: Container,
    params: Params,
) -> Result<Response> {
    if params.flag("link") {
        return Err(Error::unsupported("link", "use docker network disconnect"));
    }
    if container.status().is_running() && !params.flag("force") {
        return Err(Error::conflict(format!(
            "cannot remove container \"/{}\": container is {}: stop the container before removing or force remove",
            container.name,
            container.status().as_str(),
        )));
    }
    let with_volumes = params.flag("v") || has_auto_remove(&container);
    let owner = engine.clone();
    let removal = async move {
        // Without this, the exit would start an automatic removal as well.
        let session = engine.containers.sessions.get(&container.id);
        let _starting = session.starting.try_lock();
        save_binds(&engine, &container, params.flag("force")).await?;
        delete(&engine, &container, with_volumes).await
    };
    to_completion(owner, Box::pin(removal)).await?;
    Ok(response::no_content())
}

async fn delete(engine: &Engine, container: &Container, with_volumes: bool) -> Result<()> {
    container.sandbox(engine).remove(Some(0)).await?;
    binds::forget(engine, container);
    ports::release(engine, container);
    if with_volumes {
        mounts::remove_anonymous(engine, container).await?;
    }
    Ok(())
}

/// Copies what the container has written. It is killed first, because a file that changes during its
/// copy would get a state that it never had.
async fn save_binds(engine: &Engine, container: &Container, force: bool) -> Result<()> {
    if !binds::are_used(&container.pod) || container.status() == Status::Created {
        return Ok(());
    }
    if container.status().is_running() {
        let sandbox = container.sandbox(engine);
        let _ = tokio::time::timeout(KILL_TIMEOUT, Box::pin(sandbox.stop_with(KILL))).await;
    }
    let Err(mut error) = binds::flush(engine, container, Changes::All).await else { return Ok(()) };
    // A lost node must not keep it from being removed.
    let is_disk_full = error.status == StatusCode::INSUFFICIENT_STORAGE;
    if force || !(is_disk_full || error.status == binds::INCOMPLETE) {
        engine.warn_about(container, format_args!("its last changes may be lost: {error}"));
        return Ok(());
    }
    let remedy = if is_disk_full { "make room" } else { "correct that" };
    error.message += &format!(
        "; {remedy} and run docker rm {}, or add --force to discard its changes",
        container.name
    );
    Err(error)
}

pub(super) async fn prune(State(engine): State<Engine>, params: Params) -> Result<Response> {
    let filters = Filters::parse(&params, &["label", "label!", "until"])?;
    let until = filters.until_ms(engine.clock.unix_millis())?.unwrap_or(u64::MAX);
    let mut deleted = Vec::new();
    for container in Container::list(&engine).await? {
        if !container.status().is_running()
            && container.created_ms() < until
            && filters.matches_labels(&container.labels())
        {
            match delete_unless_running(&engine, &container, false).await {
                Ok(true) => deleted.push(container.id),
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
        }
    }
    // Nodes do not measure the files of stopped pods.
    Ok(response::ok(&json!({ "ContainersDeleted": deleted, "SpaceReclaimed": 0 })))
}

/// Returns false if the container has been started again meanwhile.
async fn delete_unless_running(
    engine: &Engine,
    container: &Container,
    with_volumes: bool,
) -> Result<bool> {
    let session = engine.containers.sessions.get(&container.id);
    let _starting = session.starting.lock().await;
    let pod = Box::new(container.sandbox(engine).pod().await?);
    if Status::of(&pod).is_running() {
        return Ok(false);
    }
    let container = Container { pod, ..container.clone() };
    save_binds(engine, &container, false).await?;
    delete(engine, &container, with_volumes).await.map(|()| true)
}

fn has_auto_remove(container: &Container) -> bool {
    container.config["HostConfig"]["AutoRemove"] == true
}

/// Removes a container that has `AutoRemove` as soon as it is not running.
pub(super) fn remove_after_exit(engine: &Engine, container: Container) {
    if !has_auto_remove(&container) {
        return;
    }
    let owned = engine.clone();
    engine.spawn("docker auto-remove", async move {
        if let Err(error) = auto_remove(&owned, &container).await
            && !error.is_not_found()
        {
            owned.warn_about(&container, format_args!("cannot remove it: {error}"));
            owned.containers.sessions.get(&container.id).removal_error.send_replace(Some(error));
        }
    });
}

async fn auto_remove(engine: &Engine, container: &Container) -> Result<()> {
    let sandbox = container.sandbox(engine);
    let session = engine.containers.sessions.get(&container.id);
    let has_exited = |pod: &v1::Pod| {
        Some(Status::of(pod)).filter(|status| !status.is_running() && !is_between_pods(pod))
    };
    loop {
        let pod = Box::new(sandbox.pod().await?);
        if sandbox.watch_until(&pod, has_exited).await? == Status::Exited {
            // The output is deleted with the pod.
            session.readers.closed().await;
        }
        if delete_unless_running(engine, container, true).await? {
            return Ok(());
        }
    }
}

/// Whether a restore or a reset is replacing the container's pod, which is not an exit.
fn is_between_pods(pod: &v1::Pod) -> bool {
    let is_successor = hibernation::annotation(pod, lifetime::REPLACES).is_some();
    snapshots::is_restoring(pod) || (is_successor && Status::of(pod) == Status::Created)
}

/// Takes over the `AutoRemove` containers that an earlier `bossctl serve` has started. Attached
/// ones are left to their TTL or their user, because another process may still be relaying their output.
pub(crate) async fn resume_auto_removal(engine: Engine) {
    for container in Container::list(&engine).await.unwrap_or_default() {
        let has_started = container.status() != Status::Created || is_between_pods(&container.pod);
        if has_started && container.config["AttachStdout"] != true {
            remove_after_exit(&engine, container);
        }
    }
}
