//! `bossctl wait POD...` without `--for`: waits until containers exit and prints their exit codes, like `docker wait`.

use boss_client::sandbox::Error;
use boss_proto::{key::Key, kind::Kind, v1};
use futures_util::{StreamExt, stream::FuturesOrdered};

use crate::{
    commands::{lifetime, observe, target},
    failure::{Exit, Failure},
    session::Session,
    terminal,
};

pub(super) async fn run(pods: &[String], session: &Session) -> Result<Exit, Failure> {
    // All at once: a pod of `run --rm` is deleted soon after its exit.
    let mut waits: FuturesOrdered<_> =
        pods.iter().map(|pod| Box::pin(wait(pod, session))).collect();
    let mut first_failure = None;
    while let Some(result) = terminal::waiting("waiting for the exit", waits.next()).await {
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

/// Without a time limit, unless the command line has one.
async fn wait(pod: &str, session: &Session) -> Result<u8, Failure> {
    let other_kinds = "for other objects name a goal: --for=condition=NAME";
    let name = target::pod(pod).map_err(|failure| failure.or_next(other_kinds))?;
    let key = target::key(session, Kind::Pod, &name);
    let known = observe::fetch_pod(&key, session).await;
    let known = known.map_err(|failure| match Kind::from_user(pod) {
        Some(_) => failure.or_next(format!("name the pod without its kind; {other_kinds}")),
        None => failure,
    })?;
    let exited = until_exit(&key, &known, session);
    let Some(patience) = session.timeout_given else { return exited.await };
    let exited = tokio::time::timeout(patience, exited).await;
    exited.map_err(|_elapsed| super::too_late(&key, patience, session))?
}

async fn until_exit(key: &Key, known: &v1::Pod, session: &Session) -> Result<u8, Failure> {
    let what = format!("cannot wait for {key}");
    let sandbox = session.sandbox_of(known);
    let waited = sandbox.wait_exit_after(known).await;
    lifetime::explain_exit(
        &sandbox,
        waited.as_ref().map_or(Exit::Failed, |code| Exit::Program(*code)),
    )
    .await;
    waited.map_err(|error| match error {
        Error::NotFound(_) => {
            Failure::new(Exit::NotFound, what, "it was deleted before it had an exit code")
        }
        Error::NoExitCode(_) => Failure::from_sandbox(what, &error)
            .or_next(format!("bossctl describe {}", target::words(key, session))),
        _ => Failure::from_sandbox(what, &error),
    })
}
