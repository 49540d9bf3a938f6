//! Waits for a container to exit or to be removed.

use axum::{extract::State, response::Response};
use boss_proto::{intent::PodPhase, v1};
use futures_util::stream;
use serde_json::{Value, json};

use crate::{
    binds::{self, Changes},
    container::{Container, Status, exit_code, last_exit},
    engine::Engine,
    error::{Error, Result},
    request::Params,
    response,
};

/// The exit code of a container that is removed while it runs.
const KILLED: i32 = 137;

pub(super) async fn wait(
    State(engine): State<Engine>,
    container: Container,
    params: Params,
) -> Result<Response> {
    let until_removed = match params.get("condition").unwrap_or("not-running") {
        "not-running" if !container.status().is_running() => {
            if container.status() == Status::Exited {
                binds::flush(&engine, &container, Changes::All).await?;
            }
            return Ok(response::ok(&json!({ "StatusCode": container.exit_code() })));
        }
        "not-running" | "next-exit" => false,
        "removed" => true,
        other => {
            let choices = "use not-running, next-exit or removed";
            return Err(Error::invalid(format!("invalid condition {other:?}: {choices}")));
        }
    };
    // The docker CLI starts the container only when it has the headers of this response.
    Ok(response::json_lines(stream::once(outcome(engine, container, until_removed))))
}

async fn outcome(engine: Engine, container: Container, until_removed: bool) -> Value {
    let mut code = 0;
    let check = |pod: &v1::Pod| {
        let is_done = !until_removed && has_exited_since(&container.pod, pod);
        code = if !is_done && Status::of(pod).is_running() { KILLED } else { exit_code(pod) };
        is_done.then_some(())
    };
    let (sandbox, session) =
        (container.sandbox(&engine), engine.containers.sessions.get(&container.id));
    let mut removal_error = session.removal_error.subscribe();
    let result = tokio::select! {
        result = Box::pin(sandbox.watch_until(&container.pod, check)) => match result {
            Ok(()) => binds::flush(&engine, &container, Changes::All).await,
            Err(error) => Err(error.into()),
        },
        _ = removal_error.changed(), if until_removed => {
            removal_error.borrow().clone().map_or(Ok(()), Err)
        }
    };
    match result {
        Err(error) if !error.is_not_found() && binds::are_available(&engine, &container) => {
            json!({ "StatusCode": -1, "Error": { "Message": error.to_string() } })
        }
        _ => json!({ "StatusCode": code }),
    }
}

/// Whether a run has ended between two versions of a pod.
pub(super) fn has_exited_since(earlier: &v1::Pod, pod: &v1::Pod) -> bool {
    let finished_at = |pod: &v1::Pod| last_exit(pod).map(|exit| exit.finished_at);
    (finished_at(pod).is_some() && finished_at(pod) != finished_at(earlier))
        || (PodPhase::of(pod).is_terminal() && !PodPhase::of(earlier).is_terminal())
}
