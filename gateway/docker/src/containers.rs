//! The routes of containers and their exec instances.

mod archive;
mod attach;
mod config;
mod create;
mod detach_keys;
mod exec;
mod hijack;
mod host_config;
mod inspect;
mod lifecycle;
mod list;
mod logs;
mod remove;
mod session;
mod stats;
mod update;
mod wait;

use axum::{
    Router,
    extract::{FromRequestParts, Path},
    routing::{delete, get, post},
};
use boss_client::Sandbox;
use boss_proto::{start_failure::StartFailureKind, v1};
use http::request::Parts;

pub(crate) use self::{
    attach::wait_for_output, lifecycle::start_if_restored, list::summary,
    remove::resume_auto_removal,
};
use crate::{
    container::{Container, Status},
    engine::Engine,
    error::{Error, Result},
};

/// The state of containers that exists only in this process.
#[derive(Default)]
pub(crate) struct Shared {
    sessions: session::Registry<session::Session>,
    /// Serializes the creates and renames that ask for the same name.
    names: session::Registry<tokio::sync::Mutex<()>>,
    execs: exec::Instances,
}

pub(crate) fn routes() -> Router<Engine> {
    Router::new()
        .route("/containers/json", get(list::list))
        .route("/containers/create", post(create::create))
        .route("/containers/prune", post(remove::prune))
        .route("/containers/{id}", delete(remove::remove))
        .route("/containers/{id}/json", get(inspect::inspect))
        .route("/containers/{id}/rename", post(create::rename))
        .route("/containers/{id}/update", post(update::update))
        .route("/containers/{id}/start", post(lifecycle::start))
        .route("/containers/{id}/stop", post(lifecycle::stop))
        .route("/containers/{id}/restart", post(lifecycle::restart))
        .route("/containers/{id}/kill", post(lifecycle::kill))
        .route("/containers/{id}/pause", post(lifecycle::pause))
        .route("/containers/{id}/unpause", post(lifecycle::unpause))
        .route("/containers/{id}/wait", post(wait::wait))
        .route("/containers/{id}/attach", post(attach::attach))
        .route("/containers/{id}/resize", post(attach::resize))
        .route("/containers/{id}/logs", get(logs::logs))
        .route("/containers/{id}/archive", get(archive::get).head(archive::head).put(archive::put))
        .route("/containers/{id}/stats", get(stats::stats))
        .route("/containers/{id}/top", get(stats::top))
        .route("/containers/{id}/exec", post(exec::create))
        .route("/exec/{id}/start", post(exec::start))
        .route("/exec/{id}/resize", post(exec::resize))
        .route("/exec/{id}/json", get(exec::inspect))
}

impl FromRequestParts<Engine> for Container {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, engine: &Engine) -> Result<Self> {
        let path = Path::<String>::from_request_parts(parts, engine).await;
        let Path(reference) = path.map_err(Error::invalid)?;
        Self::find(engine, &reference).await
    }
}

impl Container {
    /// Fails, with the messages that clients match, unless the container's processes are running.
    fn require_running(&self) -> Result<()> {
        let problem = match self.status() {
            Status::Running => return Ok(()),
            Status::Paused => "is paused, unpause the container first",
            Status::Restarting => "is restarting, wait until the container is running",
            Status::Created | Status::Exited => "is not running",
        };
        Err(Error::conflict(format!("container {} {problem}", self.id)))
    }

    /// Waits until the pod has a node, which holds its files.
    pub(crate) async fn scheduled_sandbox(&self, engine: &Engine) -> Result<Sandbox> {
        let check = |pod: &v1::Pod| {
            if !pod.spec.as_ref()?.node_name.is_empty() {
                return Some(Ok(()));
            }
            StartFailureKind::of(pod)?;
            Some(Err(Error::conflict(&pod.status.as_ref()?.message)))
        };
        let sandbox = self.sandbox(engine);
        sandbox.watch_until(&self.pod, check).await??;
        Ok(sandbox)
    }
}

/// Runs an operation of several steps to its end, even if the client disconnects.
async fn to_completion<T: Send + 'static>(
    engine: Engine,
    work: futures_util::future::BoxFuture<'static, Result<T>>,
) -> Result<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    engine.spawn("docker request", async move {
        let _ = sender.send(work.await);
    });
    result.await.map_err(|_| Error::internal("bossctl serve is shutting down"))?
}
