//! `bossctl wait POD...` without `--for`: waits until containers exit and prints their exit codes, like `docker wait`.

use boss_client::sandbox::Error;
use boss_proto::{key::Key, kind::Kind, v1};
use bossctl_runtime::{Exit, Failure, Session, target, terminal};
use futures_util::{StreamExt, stream::FuturesOrdered};

use crate::commands::lifetime;

pub(super) async fn run(pods: &[String], session: &Session) -> Result<Exit, Failure> {
    // Wait concurrently: a pod of `run --rm` is deleted soon after it exits.
    let mut waits: FuturesOrdered<_> =
        pods.iter().map(|pod| Box::pin(wait(pod, session))).collect();
    let mut first_failure = None;
    while let Some(result) = terminal::with_spinner("waiting for the exit", waits.next()).await {
        match result {
            Ok(code) => terminal::print(&format!("{code}\n")),
            Err(failure) => {
                terminal::note(&failure.to_string());
                first_failure = first_failure.or(Some(failure.exit));
            }
        }
    }
    Ok(first_failure.unwrap_or(Exit::Ok))
}

/// Waits for one pod's exit code. There is no timeout unless the command line sets one.
async fn wait(pod: &str, session: &Session) -> Result<u8, Failure> {
    let other_kinds_hint = "for other objects, specify a condition: --for=condition=NAME";
    let name = target::pod(pod).map_err(|failure| failure.with_hint(other_kinds_hint))?;
    let key = target::key(session, Kind::Pod, &name);
    let fetched = target::fetch_pod(&key, session).await;
    let initial_state = fetched.map_err(|failure| match Kind::from_user(pod) {
        Some(_) => {
            failure.with_hint(format!("specify the pod without its kind; {other_kinds_hint}"))
        }
        None => failure,
    })?;
    let exited = wait_for_exit(&key, &initial_state, session);
    let Some(timeout) = session.timeout_given else { return exited.await };
    let exited = tokio::time::timeout(timeout, exited).await;
    exited.map_err(|_elapsed| super::timed_out(&key, timeout, session))?
}

async fn wait_for_exit(key: &Key, pod: &v1::Pod, session: &Session) -> Result<u8, Failure> {
    let action = format!("cannot wait for {key}");
    let sandbox = session.sandbox_of(pod);
    let waited = sandbox.wait_exit_after(pod).await;
    lifetime::explain_exit(
        &sandbox,
        waited.as_ref().map_or(Exit::Failed, |code| Exit::Program(*code)),
    )
    .await;
    waited.map_err(|error| match error {
        Error::NotFound(_) => {
            Failure::new(Exit::NotFound, action, "it was deleted before it had an exit code")
        }
        Error::NoExitCode(_) => Failure::from_sandbox(action, &error)
            .with_hint(format!("bossctl describe {}", target::to_args(key, session))),
        _ => Failure::from_sandbox(action, &error),
    })
}
