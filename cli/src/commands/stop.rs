//! `bossctl stop`, `start`, `restart` and `rm`: the life of pods that are there, by their names.

use std::time::Duration;

use boss_client::{DeleteOptions, Error, PatchOptions, WriteOptions};
use boss_proto::{
    annotations,
    intent::{PodPhase, Reason, RunState, SandboxState},
    key::Key,
    kind::Kind,
    limits::GRACE_PERIOD_SECONDS_MAX,
    pod_restart, v1,
};
use serde_json::json;

use super::{attach::Attaching, delete, get, observe, run::stage::Stage, target};
use crate::{
    args,
    failure::{Exit, Failure},
    output,
    session::Session,
    terminal,
};

/// After its grace a program is killed; a node that needs longer than this has other troubles.
const KILL_MAX: Duration = Duration::from_secs(30);
/// Its image is there, but init containers run again.
const START_MAX: Duration = Duration::from_secs(120);
/// The reason of a pod that stands still because that is wanted.
const STOPPED: &str = "Stopped";

pub(super) async fn stop(args: &args::Stop, session: &Session) -> Result<Exit, Failure> {
    let stop = async |pod: &str| {
        let key = key(pod, session)?;
        let metadata = halt(&key, args.grace, session).await?;
        if metadata.annotations.contains_key(annotations::REMOVE_WHEN_STOPPED) {
            remove_stopped(&key, &metadata.uid, session).await?;
        }
        Ok(())
    };
    each(&args.pods, stop).await
}

pub(super) async fn start(args: &args::Start, session: &Session) -> Result<Exit, Failure> {
    if !args.attach && !args.interactive {
        let start = async |pod: &str| go_on(&key(pod, session)?, Output::Logged, session).await;
        return each(&args.pods, async |pod| start(pod).await.map(drop)).await;
    }
    let [pod] = &args.pods[..] else {
        let why = "one can be attached to one pod only";
        return Err(Failure::bad_input("cannot use --attach", why).or_next("name one"));
    };
    let key = key(pod, session)?;
    let is_first = go_on(&key, Output::Awaited, session).await?;
    let attaching = Attaching {
        session,
        pod: &key.name,
        container: "",
        detach_keys: args.detach_keys.clone(),
        stdin: args.interactive,
        passes_signals: true,
        on_disconnect: args.on_disconnect,
        is_first,
    };
    attaching.until_exit().await
}

/// Who gets what a program writes from its start on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    /// Its log alone.
    Logged,
    /// Also this command, for which it is kept.
    Awaited,
}

pub(super) async fn restart(args: &args::Stop, session: &Session) -> Result<Exit, Failure> {
    let both = async |pod: &str| {
        let key = key(pod, session)?;
        halt(&key, args.grace, session).await?;
        go_on(&key, Output::Logged, session).await.map(drop)
    };
    each(&args.pods, both).await
}

pub(super) async fn remove(args: &args::RemovePods, session: &Session) -> Result<Exit, Failure> {
    let mut first = None;
    for pod in &args.pods {
        let removed = async { delete_one(&key(pod, session)?, args.force, session).await };
        match Box::pin(removed).await {
            Ok(true) => terminal::print(&format!("{pod}\n")),
            Ok(false) => terminal::note(&format!("there is no pod {pod}")),
            Err(failure) => {
                terminal::note(&failure.to_string());
                first = first.or(Some(failure.exit));
            }
        }
    }
    Ok(first.unwrap_or(Exit::Ok))
}

/// One after the other; each that worked is named, as scripts expect it, and a failure holds up nobody else.
pub(super) async fn each(
    pods: &[String],
    act: impl AsyncFn(&str) -> Result<(), Failure>,
) -> Result<Exit, Failure> {
    let mut first = None;
    for pod in pods {
        match Box::pin(act(pod)).await {
            Ok(()) => terminal::print(&format!("{pod}\n")),
            Err(failure) => {
                terminal::note(&failure.to_string());
                first = first.or(Some(failure.exit));
            }
        }
    }
    Ok(first.unwrap_or(Exit::Ok))
}

pub(super) fn key(pod: &str, session: &Session) -> Result<Key, Failure> {
    Ok(target::key(session, Kind::Pod, &target::pod(pod)?))
}

/// Returns when its program is over. One that has ended by itself is stopped already.
async fn halt(key: &Key, grace: Option<u32>, session: &Session) -> Result<v1::ObjectMeta, Failure> {
    let what = || format!("cannot stop {key}");
    let known = get::fetch(key, session).await?;
    let pod = observe::pod_of(&known).cloned().unwrap_or_default();
    let metadata = pod.metadata.clone().unwrap_or_default();
    if PodPhase::of(&pod).is_terminal() || is_stopped(&pod) {
        return Ok(metadata);
    }
    if grace.is_some_and(|grace| grace > GRACE_PERIOD_SECONDS_MAX) {
        let why = format!("a program gets {GRACE_PERIOD_SECONDS_MAX} seconds at most");
        return Err(Failure::bad_input(what(), why));
    }
    let stopped = write(key, RunState::Stopped, (grace, Output::Logged), session).await;
    let stopped = stopped.map_err(|error| Failure::from_client(what(), &error))?;
    let own = pod.spec.and_then(|spec| spec.termination_grace_period_seconds);
    let grace = grace.or(own).unwrap_or(GRACE_PERIOD_SECONDS_MAX);
    let patience = Duration::from_secs(grace.into()) + KILL_MAX;
    let over = observe::until(key, &stopped, session, |pod| {
        (is_stopped(pod) || PodPhase::of(pod).is_terminal()).then_some(())
    });
    let over = tokio::time::timeout(patience, over);
    match terminal::waiting(&format!("waiting until {key} has stopped"), over).await {
        Ok(over) => over.map(|_| metadata).map_err(|error| Failure::from_client(what(), &error)),
        Err(_elapsed) => {
            let why = format!("it still runs after {}", humantime::format_duration(patience));
            Err(Failure::new(Exit::Unavailable, what(), why)
                .or_next(format!("bossctl describe pod {}", key.name)))
        }
    }
}

/// Returns when its program runs, and says whether it was stopped or had exited before.
async fn go_on(key: &Key, output: Output, session: &Session) -> Result<bool, Failure> {
    let what = || format!("cannot start {key}");
    let failed = |error: Error| Failure::from_client(what(), &error);
    let name = &key.name;
    let known = get::fetch(key, session).await?;
    let pod = observe::pod_of(&known).cloned().unwrap_or_default();
    let has_exited = PodPhase::of(&pod).is_terminal();
    let final_exit = |why: String| {
        let next = format!("`bossctl cp {name}:PATH .` still gets its files");
        Err(Failure::new(Exit::Conflict, what(), why).or_next(next))
    };
    if has_exited {
        if let Some(owner) = pod_restart::workload(&pod) {
            let v1::OwnerReference { kind, name, .. } = owner;
            return final_exit(format!("it has exited, and pods of {kind} {name} never run twice"));
        }
        if pod.status.as_ref().is_some_and(|status| status.reason == Reason::Evicted.as_str()) {
            terminal::note(&format!(
                "{key} was evicted: it starts without the files that it had written"
            ));
        }
        // The servers restart it when its run state changes from Stopped to Running. With the precondition, this cannot stop a run
        // that another `start` has begun meanwhile.
        let resource_version = known.metadata().map(|metadata| metadata.resource_version);
        let preconditions = Some(v1::Preconditions { resource_version, ..Default::default() });
        let options = PatchOptions { preconditions, ..patch_options() };
        let patch = json!({ "spec": { "runState": RunState::Stopped.as_str() } });
        let stopped = terminal::waiting("writing", session.client.patch(key, &patch, &options));
        stopped.await.map_err(failed)?;
    }
    let started = write(key, RunState::Running, (None, output), session).await.map_err(failed)?;
    if has_exited && observe::pod_of(&started).is_some_and(|pod| PodPhase::of(pod).is_terminal()) {
        return final_exit(
            "it has exited, and not all servers are new enough to restart it".to_owned(),
        );
    }
    let runs = observe::until(key, &started, session, |pod| match Stage::of(pod) {
        _ if is_stopped(pod) => None,
        // Its container still shows the exit of the run before.
        Stage::Runs if has_exited && has_failed_to_start(pod) => {
            Some(Err(output::clean(&pod.status.as_ref()?.message)))
        }
        Stage::Waits(_) => None,
        Stage::Runs => Some(Ok(())),
        Stage::Refused { why, .. } => Some(Err(output::clean(&why))),
    });
    let runs = tokio::time::timeout(START_MAX, runs);
    let (exit, why) = match terminal::waiting(&format!("waiting until {key} runs"), runs).await {
        Ok(seen) => match seen.map_err(failed)? {
            Some(Ok(())) => return Ok(has_exited || is_stopped(&pod)),
            Some(Err(why)) => (Exit::Failed, why),
            None => (Exit::NotFound, "it has been deleted".to_owned()),
        },
        Err(_elapsed) => {
            let waited = humantime::format_duration(START_MAX);
            (Exit::Unavailable, format!("it does not run after {waited}; its node goes on trying"))
        }
    };
    Err(Failure::new(exit, what(), why).or_next(format!("bossctl describe pod {name}")))
}

/// For `run --rm`, whose own command may have been faster.
async fn remove_stopped(key: &Key, uid: &str, session: &Session) -> Result<(), Failure> {
    let options = DeleteOptions { uid: Some(uid.into()), ..DeleteOptions::default() };
    let removed = async {
        session.client.delete(key, &options).await?;
        delete::gone(&session.client, key, uid, KILL_MAX).await
    };
    match terminal::waiting("deleting", removed).await {
        Ok(_) | Err(Error::NotFound(_)) => Ok(()),
        Err(error) => Err(Failure::from_client(format!("cannot remove {key}"), &error)),
    }
}

async fn write(
    key: &Key,
    state: RunState,
    (grace, output): (Option<u32>, Output),
    session: &Session,
) -> Result<v1::Object, Error> {
    // Null takes away what an earlier command has asked for.
    let awaits = (output == Output::Awaited).then_some("true");
    let grace = grace.map(|grace| grace.to_string());
    let patch = json!({
        "metadata": { "annotations": { annotations::GRACE: grace, annotations::AWAITS_ATTACH: awaits } },
        "spec": { "runState": state.as_str() },
    });
    terminal::waiting("writing", session.client.patch(key, &patch, &patch_options())).await
}

fn patch_options() -> PatchOptions {
    let write = WriteOptions { dry_run: false, field_manager: "bossctl".to_owned() };
    PatchOptions { write, ..PatchOptions::default() }
}

fn is_stopped(pod: &v1::Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.reason == STOPPED)
}

fn has_failed_to_start(pod: &v1::Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.sandbox_state == SandboxState::Failed.as_str())
}

/// Whether there was one to delete.
async fn delete_one(key: &Key, force: bool, session: &Session) -> Result<bool, Failure> {
    let what = || format!("cannot remove {key}");
    let failed = |error: Error| Failure::from_client(what(), &error);
    let known = match session.client.get(key).await {
        Err(Error::NotFound(_)) if force => return Ok(false),
        known => known.map_err(failed)?,
    };
    let runs = observe::pod_of(&known).is_some_and(|pod| PodPhase::of(pod) == PodPhase::Running);
    if runs && !force {
        let next = format!("bossctl stop {0}; or bossctl rm -f {0}, which kills it", key.name);
        return Err(Failure::new(Exit::Conflict, what(), "it runs").or_next(next));
    }
    let uid = known.metadata().map(|metadata| metadata.uid.clone()).unwrap_or_default();
    let options = DeleteOptions {
        uid: Some(uid.as_str().into()),
        grace_period_seconds: force.then_some(0),
        ..DeleteOptions::default()
    };
    match terminal::waiting("deleting", session.client.delete(key, &options)).await {
        Ok(deleted) if deleted.gone => return Ok(true),
        Ok(_) => {}
        Err(Error::NotFound(_)) => return Ok(true),
        Err(error) => return Err(failed(error)),
    }
    let gone = delete::gone(&session.client, key, &uid, KILL_MAX);
    match terminal::waiting(&format!("waiting until {key} is gone"), gone).await.map_err(failed)? {
        true => Ok(true),
        false => {
            let why = format!("it is still there after {}", humantime::format_duration(KILL_MAX));
            Err(Failure::new(Exit::Unavailable, what(), why)
                .or_next(format!("bossctl describe pod {}", key.name)))
        }
    }
}
