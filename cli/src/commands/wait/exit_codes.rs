//! `bossctl wait POD...` without `--for`: waits until containers exit and prints their exit codes, like `docker wait`.

use boss_proto::{annotations, intent::PodPhase, key::Key, kind::Kind, v1};
use futures_util::{StreamExt, stream::FuturesOrdered};

use crate::{
    commands::{get, observe, target},
    failure::{Exit, Failure},
    output,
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
    let known = get::fetch(&key, session).await;
    let known = known.map_err(|failure| match Kind::from_user(pod) {
        Some(_) => failure.or_next(format!("name the pod without its kind; {other_kinds}")),
        None => failure,
    })?;
    let exited = until_exit(&key, &known, session);
    let Some(patience) = session.timeout_given else { return exited.await };
    let exited = tokio::time::timeout(patience, exited).await;
    exited.map_err(|_elapsed| super::too_late(&key, patience, session))?
}

async fn until_exit(key: &Key, known: &v1::Object, session: &Session) -> Result<u8, Failure> {
    let what = format!("cannot wait for {key}");
    let restarts = observe::pod_of(known).and_then(container).map_or(0, |it| it.restart_count);
    let exited = observe::until(key, known, session, |pod| exit_code(pod, restarts)).await;
    match exited.map_err(|error| Failure::from_client(&*what, &error))? {
        Some(Ok(code)) => Ok(code),
        Some(Err(why)) => {
            let why = format!("it has no exit code: {}", output::clean(&why));
            Err(Failure::new(Exit::Failed, what, why)
                .or_next(format!("bossctl describe {}", target::words(key, session))))
        }
        None => {
            Err(Failure::new(Exit::NotFound, what, "it was deleted before it had an exit code"))
        }
    }
}

/// The container that commands mean when they name none.
fn container(pod: &v1::Pod) -> Option<&v1::ContainerStatus> {
    let all = &pod.status.as_ref()?.container_statuses;
    let default = pod.metadata.as_ref()?.annotations.get(annotations::DEFAULT_CONTAINER);
    all.iter().find(|it| Some(&it.name) == default).or(all.first())
}

/// `None` until the container has exited, or has been restarted more often than `restarts`. An error says why it has no code.
fn exit_code(pod: &v1::Pod, restarts: u32) -> Option<Result<u8, String>> {
    let end = container(pod).and_then(|container| {
        let state = container.state.as_ref()?;
        let is_over = state.running.is_none() || container.restart_count > restarts;
        let last = container.last_state.as_ref().and_then(|last| last.terminated.as_ref());
        state.terminated.as_ref().or(last.filter(|_| is_over))
    });
    match end {
        Some(end) => Some(u8::try_from(end.exit_code).map_err(|_| end.message.clone())),
        None if PodPhase::of(pod).is_terminal() => {
            Some(Err(pod.status.as_ref().map(|it| it.message.clone()).unwrap_or_default()))
        }
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::manifest;

    use super::*;

    #[test]
    fn the_exit_code_is_that_of_the_execution_that_was_waited_for() {
        let last = "lastState: {terminated: {exitCode: 4}}";
        let lost = "state: {terminated: {exitCode: -1, message: lost}}";
        for (phase, container, expected) in [
            ("Pending", "state: {waiting: {}}".to_owned(), None),
            ("Running", "state: {running: {}}".to_owned(), None),
            ("Running", format!("state: {{running: {{}}}}, restartCount: 1, {last}"), None),
            ("Running", format!("state: {{running: {{}}}}, restartCount: 2, {last}"), Some(Ok(4))),
            ("Running", format!("state: {{waiting: {{}}}}, restartCount: 1, {last}"), Some(Ok(4))),
            ("Failed", format!("state: {{terminated: {{exitCode: 137}}}}, {last}"), Some(Ok(137))),
            ("Failed", lost.to_owned(), Some(Err("lost".to_owned()))),
            ("Failed", "state: {waiting: {}}".to_owned(), Some(Err("init failed".to_owned()))),
        ] {
            let text = format!(
                "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p}}\n\
                 status: {{phase: {phase}, message: init failed, containerStatuses: [{{{container}}}]}}\n"
            );
            let object = manifest::from_yaml(&text).unwrap().remove(0);
            assert_eq!(exit_code(observe::pod_of(&object).unwrap(), 1), expected, "{text}");
        }
    }
}
