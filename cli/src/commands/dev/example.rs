//! The example of `dev up`: applies it, waits until its pods are running, and suggests commands to
//! try next.

use std::{path::Path, time::Duration};

use boss_base::clock::{Clock, SystemClock};
use boss_client::{DeleteOptions, Error, Query, Sandbox, sandbox, watch::Item};
use boss_proto::{
    hibernation,
    intent::PodPhase,
    key::Key,
    kind::Kind,
    v1::{self, object::Body},
};
use bossctl_args as args;
use bossctl_bootstrap::dev::Local;
use bossctl_runtime::{
    Exit, Failure, Session, deletion, manifests,
    output::{self, Format, Scope},
    terminal,
};
use tokio::time::{sleep, timeout};

use crate::commands::apply;

/// The time that an example's pod has to start running.
const RUNNING_TIMEOUT: Duration = Duration::from_secs(30);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
const STATUS_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(
    file: &Path,
    local: &mut Local,
    session: &Session,
    started: Duration,
) -> Result<(), Failure> {
    tokio::select! {
        crashed = local.wait_for_crash() => Err(crashed.into()),
        result = apply_and_show(file, session, started) => result,
    }
}

async fn apply_and_show(file: &Path, session: &Session, started: Duration) -> Result<(), Failure> {
    let action = || format!("cannot run the example {}", file.display());
    let files = [file.to_owned()];
    remove_finished(&files, session).await?;
    let (keys, failed) =
        apply::apply_files(&args::Apply::with_defaults(files.to_vec()), session).await;
    if let Some(exit) = failed {
        return Err(Failure::new(exit, action(), "see above"));
    }
    let mut pods = Vec::new();
    for key in keys.iter().filter(|key| key.kind == Kind::Pod) {
        let running = terminal::with_spinner(
            &format!("waiting until {key} is running"),
            timeout(RUNNING_TIMEOUT, wait_until_running(key, session)),
        )
        .await;
        let timed_out = |_| {
            let reason = format!("{key} is not running after {} s", RUNNING_TIMEOUT.as_secs());
            Failure::new(Exit::Unavailable, action(), reason)
                .with_hint(format!("bossctl describe pod {}", key.name))
        };
        pods.push(running.map_err(timed_out)??);
    }
    let elapsed = SystemClock.monotonic().saturating_sub(started);
    terminal::note(&format!(
        "example running {:.1} s after the first process was started\n",
        elapsed.as_secs_f64()
    ));
    terminal::print(&output::list(&pods, Format::Wide, Scope::OneNamespace, session.now()));
    if let Some(key) = keys.iter().find(|key| key.kind == Kind::Pod) {
        terminal::note(&next_steps(key, file));
    }
    Ok(())
}

/// Deletes finished pods of an earlier run, which would never restart by themselves.
async fn remove_finished(files: &[std::path::PathBuf], session: &Session) -> Result<(), Failure> {
    for object in manifests::objects(files) {
        let Ok(mut object) = object else { continue };
        let key = manifests::resolve_key(&mut object, session)?;
        if key.kind != Kind::Pod {
            continue;
        }
        let failed = |error: Error| Failure::from_client(format!("cannot replace {key}"), &error);
        // A pod that stays unconfirmed is reported by the wait that follows.
        let Ok(found) = timeout(RUNNING_TIMEOUT, confirmed_pod(&key, session)).await else {
            continue;
        };
        let pod = match found {
            Err(Error::NotFound(_)) => continue,
            result => result.map_err(failed)?,
        };
        let metadata = pod.metadata.clone().unwrap_or_default();
        if !PodPhase::of(&pod).is_terminal() && metadata.deletion_timestamp.is_none() {
            continue;
        }
        match session.client.delete(&key, &DeleteOptions::default()).await {
            Err(Error::NotFound(_)) => continue,
            deleted => deleted.map_err(failed)?,
        };
        let deleted =
            deletion::wait_for_deletion(&session.client, &key, &metadata.uid, REMOVAL_TIMEOUT);
        terminal::with_spinner(&format!("waiting until the old {key} is deleted"), deleted)
            .await
            .map_err(failed)?;
    }
    Ok(())
}

/// Returns a pod once its status is current. An agent stops its sandboxes when it exits, and they
/// stay Running until the next agent has reported that.
async fn confirmed_pod(key: &Key, session: &Session) -> Result<v1::Pod, Error> {
    loop {
        let pod = session.client.api::<v1::Pod>(&key.namespace).get(&key.name).await?;
        // A call would wake a hibernated pod.
        if PodPhase::of(&pod) != PodPhase::Running || hibernation::summary(&pod).is_some() {
            return Ok(pod);
        }
        let is_running = |process: &v1::Command| process.state() == v1::command::State::Running;
        match Box::pin(Sandbox::of(&session.client, pod.clone()).processes()).await {
            Ok(processes) if processes.iter().any(is_running) => return Ok(pod),
            Ok(_) | Err(sandbox::Error::NotRunning(_) | sandbox::Error::NotFound(_)) => {}
            Err(error) if error.is_transient() => {}
            // Its class does not list processes.
            Err(_) => return Ok(pod),
        }
        sleep(STATUS_INTERVAL).await;
    }
}

async fn wait_until_running(key: &Key, session: &Session) -> Result<v1::Object, Failure> {
    let mut watch =
        session.client.watch(Query::all(key.kind).in_namespace(&*key.namespace).named(&*key.name));
    loop {
        let item = watch
            .next()
            .await
            .map_err(|error| Failure::from_client(format!("cannot watch {key}"), &error))?;
        let object = match item {
            Item::Restarted { mut objects, .. } if !objects.is_empty() => objects.remove(0),
            Item::Event { object, .. } => object,
            _ => continue,
        };
        match phase(&object) {
            Some(PodPhase::Running | PodPhase::Succeeded) => return Ok(object),
            Some(PodPhase::Failed) => {
                let failed =
                    Failure::new(Exit::Failed, format!("cannot run {key}"), "the pod has failed");
                return Err(failed
                    .with_hint(format!("bossctl describe pod {0}; bossctl logs {0}", key.name)));
            }
            _ => {}
        }
    }
}

fn phase(object: &v1::Object) -> Option<PodPhase> {
    match &object.body {
        Some(Body::Pod(pod)) => Some(PodPhase::of(pod)),
        _ => None,
    }
}

fn next_steps(key: &Key, file: &Path) -> String {
    let name = &key.name;
    format!(
        "\nTry, in another terminal:\n  \
           bossctl get pods -A -w\n  \
           bossctl describe pod {name}\n  \
           bossctl logs {name}\n  \
           bossctl cluster status          # then kill -9 the leader's process and check again\n  \
           bossctl delete pod {name}\n  \
           bossctl apply -f {}\n",
        file.display()
    )
}
