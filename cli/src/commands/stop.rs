//! `bossctl stop`, `start`, `restart` and `rm`: lifecycle commands for existing pods.

use boss_client::sandbox::{Error, StartOptions};
use boss_proto::{
    annotations,
    intent::{PodPhase, Reason},
    key::Key,
    kind::Kind,
    pod_restart, v1,
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, target, terminal};

use super::attach::Attachment;

pub(super) async fn stop(args: &args::Stop, session: &Session) -> Result<Exit, Failure> {
    let stop = async |pod: &str| {
        let key = key(pod, session)?;
        let pod = stop_pod(&key, args.grace, session).await?;
        let annotations = pod.metadata.as_ref().map(|metadata| &metadata.annotations);
        if annotations.is_some_and(|all| all.contains_key(annotations::REMOVE_WHEN_STOPPED)) {
            remove_stopped(&key, &pod, session).await?;
        }
        Ok(())
    };
    for_each_pod(&args.pods, stop).await
}

pub(super) async fn start(args: &args::Start, session: &Session) -> Result<Exit, Failure> {
    if !args.attach && !args.interactive {
        let start = async |pod: &str| {
            start_pod(&key(pod, session)?, StartOptions::default(), session).await
        };
        return for_each_pod(&args.pods, async |pod| start(pod).await.map(drop)).await;
    }
    let [pod] = &args.pods[..] else {
        let reason = "only one pod can be attached to";
        return Err(
            Failure::bad_input("cannot use --attach", reason).with_hint("specify a single pod")
        );
    };
    let key = key(pod, session)?;
    let was_stopped = start_pod(&key, StartOptions { awaits_attach: true }, session).await?;
    let attachment = Attachment {
        sandbox: session.sandbox(&key.name),
        detach_keys: args.detach_keys.clone(),
        stdin: args.interactive,
        forwards_signals: true,
        on_disconnect: args.on_disconnect,
        from_start: was_stopped,
    };
    attachment.run_until_exit().await
}

pub(super) async fn restart(args: &args::Stop, session: &Session) -> Result<Exit, Failure> {
    let restart_pod = async |pod: &str| {
        let key = key(pod, session)?;
        stop_pod(&key, args.grace, session).await?;
        start_pod(&key, StartOptions::default(), session).await.map(drop)
    };
    for_each_pod(&args.pods, restart_pod).await
}

pub(super) async fn remove(args: &args::RemovePods, session: &Session) -> Result<Exit, Failure> {
    let mut first_failure = None;
    for pod in &args.pods {
        let removed = async { delete_one(&key(pod, session)?, args.force, session).await };
        match removed.await {
            Ok(true) => terminal::print(&format!("{pod}\n")),
            Ok(false) => terminal::note(&format!("pod {pod} not found")),
            Err(failure) => {
                terminal::note(&failure.to_string());
                first_failure = first_failure.or(Some(failure.exit));
            }
        }
    }
    Ok(first_failure.unwrap_or(Exit::Ok))
}

/// Runs `act` on each pod in turn and prints the name of each that succeeded, as scripts expect. A
/// failure does not stop the rest.
pub(super) async fn for_each_pod(
    pods: &[String],
    act: impl AsyncFn(&str) -> Result<(), Failure>,
) -> Result<Exit, Failure> {
    let mut first_failure = None;
    for pod in pods {
        match act(pod).await {
            Ok(()) => terminal::print(&format!("{pod}\n")),
            Err(failure) => {
                terminal::note(&failure.to_string());
                first_failure = first_failure.or(Some(failure.exit));
            }
        }
    }
    Ok(first_failure.unwrap_or(Exit::Ok))
}

pub(super) fn key(pod: &str, session: &Session) -> Result<Key, Failure> {
    Ok(target::key(session, Kind::Pod, &target::pod(pod)?))
}

/// Stops the pod and waits for its program to exit. Returns the pod as it was before.
async fn stop_pod(key: &Key, grace: Option<u32>, session: &Session) -> Result<v1::Pod, Failure> {
    let pod = target::fetch_pod(key, session).await?;
    let sandbox = session.sandbox_of(&pod);
    let stopped =
        terminal::with_spinner(&format!("waiting for {key} to stop"), sandbox.stop(grace)).await;
    stopped.map_err(|error| to_failure("stop", key, &error))?;
    Ok(pod)
}

/// Starts the pod and waits until its program runs. Returns whether it was stopped or had exited
/// before.
async fn start_pod(key: &Key, options: StartOptions, session: &Session) -> Result<bool, Failure> {
    let pod = target::fetch_pod(key, session).await?;
    let is_evicted =
        pod.status.as_ref().is_some_and(|status| status.reason == Reason::Evicted.as_str());
    if is_evicted && PodPhase::of(&pod).is_terminal() && pod_restart::workload(&pod).is_none() {
        terminal::note(&format!(
            "{key} was evicted: it starts without the files that it had written"
        ));
    }
    let sandbox = session.sandbox_of(&pod);
    let started = terminal::with_spinner(
        &format!("waiting for {key} to start"),
        Box::pin(sandbox.start(options)),
    )
    .await;
    started.map_err(|error| to_failure("start", key, &error))
}

/// Deletes a pod created by `run --rm`. That command may have deleted it already.
async fn remove_stopped(key: &Key, pod: &v1::Pod, session: &Session) -> Result<(), Failure> {
    match terminal::with_spinner("deleting", session.sandbox_of(pod).remove(None)).await {
        Ok(()) | Err(Error::TimedOut(_)) => Ok(()),
        Err(error) => Err(to_failure("remove", key, &error)),
    }
}

/// Deletes the pod and returns whether it existed.
async fn delete_one(key: &Key, force: bool, session: &Session) -> Result<bool, Failure> {
    let action = || format!("cannot remove {key}");
    let pod = match session.sandbox(&key.name).pod().await {
        Err(Error::NotFound(_)) if force => return Ok(false),
        result => result.map_err(|error| Failure::from_sandbox(action(), &error))?,
    };
    if PodPhase::of(&pod) == PodPhase::Running && !force {
        let hint = format!("bossctl stop {0}; or bossctl rm -f {0}, which kills it", key.name);
        return Err(Failure::new(Exit::Conflict, action(), "it is running").with_hint(hint));
    }
    let sandbox = session.sandbox_of(&pod);
    let removal = sandbox.remove(force.then_some(0));
    let result = terminal::with_spinner(&format!("waiting for {key} to be deleted"), removal).await;
    result.map(|()| true).map_err(|error| to_failure("remove", key, &error))
}

fn to_failure(verb: &str, key: &Key, error: &Error) -> Failure {
    let failure = Failure::from_sandbox(format!("cannot {verb} {key}"), error);
    let name = &key.name;
    match error {
        Error::NotRestartable(_) => {
            failure.with_hint(format!("`bossctl cp {name}:PATH .` can still copy its files"))
        }
        Error::NotStarted(_) | Error::NotFound(_) | Error::TimedOut(_) => {
            failure.with_hint(format!("bossctl describe pod {name}"))
        }
        _ => failure,
    }
}
