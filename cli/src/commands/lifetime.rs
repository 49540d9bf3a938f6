//! `bossctl extend`, `suspend`, `resume`, `move` and `reset`, and the messages of `run` and `wait` about a
//! pod's lifetime.

use std::time::{Duration, UNIX_EPOCH};

use boss_client::{Sandbox, sandbox::Error};
use boss_proto::{
    hibernation::Location,
    lifetime::{self, ExpiryAction, InfrastructureFailure, RecoveryPolicy},
    v1,
};
use bossctl_args::{self as args, OnExpiry};
use bossctl_runtime::{Exit, Failure, NOT_RUN, Session, output, target, terminal};

use super::stop;

/// The time that a reset pod has to start. Its image may have to be pulled on another node.
const READY_TIMEOUT: Duration = Duration::from_secs(300);
/// The default of `--hibernate-after`. It is long, because hibernation ends a pod's connections.
const HIBERNATE_AFTER_SECONDS: u32 = 3_600;
/// The time that the pod's status gets to reflect the exit of a program.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn extend(args: &args::Extend, session: &Session) -> Result<Exit, Failure> {
    let sandbox = find(&args.pod, session).await?;
    let key = sandbox.key();
    let action = format!("cannot extend {key}");
    let expires_at = if args.exact {
        let before = sandbox.origin().and_then(|pod| pod.spec.as_ref()?.expiry.clone());
        let expiry = v1::Expiry {
            expires_at: None,
            after_seconds: args.seconds,
            ..before.unwrap_or_default()
        };
        let expiry_ms = |pod: v1::Pod| lifetime::expires_at_ms(&pod.spec?);
        let written = sandbox.set_expiry(Some(expiry)).await;
        written.map(|pod| expiry_ms(pod).map(|ms| UNIX_EPOCH + Duration::from_millis(ms)))
    } else {
        sandbox.extend(Duration::from_secs(args.seconds.into())).await
    };
    let Some(expires_at) = expires_at.map_err(|error| Failure::from_sandbox(&*action, &error))?
    else {
        let failure = Failure::new(Exit::Conflict, action, "the pod does not expire");
        return Err(failure.with_hint("use --exact to set an expiry, at which the pod is deleted"));
    };
    terminal::print(&format!(
        "{key} expires at {}\n",
        humantime::format_rfc3339_seconds(expires_at)
    ));
    Ok(Exit::Ok)
}

pub(super) async fn suspend(args: &args::Suspend, session: &Session) -> Result<Exit, Failure> {
    let suspend = async |sandbox: &Sandbox| {
        if args.hibernate {
            sandbox.hibernate(args.bucket.then_some(Location::Bucket)).await.map(drop)
        } else {
            sandbox.suspend().await
        }
    };
    for_each_pod(if args.hibernate { "hibernate" } else { "suspend" }, &args.pods, session, suspend)
        .await
}

pub(super) async fn move_pod(args: &args::Move, session: &Session) -> Result<Exit, Failure> {
    let sandbox = find(&args.pod, session).await?;
    let key = sandbox.key();
    let moved = terminal::with_spinner(
        &format!("moving {key}"),
        Box::pin(sandbox.move_to(args.to.as_deref())),
    )
    .await;
    let pod = moved.map_err(|error| Failure::from_sandbox(format!("cannot move {key}"), &error))?;
    terminal::print(&format!(
        "pods/{} moved to {}\n",
        key.name,
        pod.spec.unwrap_or_default().node_name
    ));
    Ok(Exit::Ok)
}

pub(super) async fn resume(args: &args::NamedPods, session: &Session) -> Result<Exit, Failure> {
    for_each_pod("resume", args, session, async |sandbox: &Sandbox| {
        sandbox.resume().await.map(drop)
    })
    .await
}

pub(super) async fn reset(args: &args::NamedPods, session: &Session) -> Result<Exit, Failure> {
    let reset = async |sandbox: &Sandbox| {
        let new = sandbox.reset().await?;
        let timed_out =
            || Error::TimedOut("the pod was recreated, but is not running yet".to_owned());
        let started = tokio::time::timeout(READY_TIMEOUT, Box::pin(new.wait_started())).await;
        started.map_err(|_elapsed| timed_out())?.map(drop)
    };
    for_each_pod("reset", args, session, reset).await
}

async fn for_each_pod(
    verb: &str,
    args: &args::NamedPods,
    session: &Session,
    operation: impl AsyncFn(&Sandbox) -> Result<(), Error>,
) -> Result<Exit, Failure> {
    let run_on_pod = async |pod: &str| {
        let sandbox = find(pod, session).await?;
        let key = sandbox.key();
        let result =
            terminal::with_spinner(&format!("waiting for {key}"), Box::pin(operation(&sandbox)))
                .await;
        result.map_err(|error| {
            Failure::from_sandbox(format!("cannot {verb} {key}"), &error)
                .with_hint(format!("bossctl describe pod {}", key.name))
        })
    };
    stop::for_each_pod(&args.pods, run_on_pod).await
}

pub(super) async fn find(pod: &str, session: &Session) -> Result<Sandbox, Failure> {
    Ok(session.sandbox_of(&target::fetch_pod(&stop::key(pod, session)?, session).await?))
}

/// Writes the options of `run` into its pod.
pub(super) fn apply(args: &args::Lifetime, spec: &mut v1::PodSpec) {
    spec.queue = args
        .queue
        .map(|timeout_seconds| v1::QueueRequest { timeout_seconds, ..Default::default() });
    let action = args.on_expiry.map(|action| match action {
        OnExpiry::Delete => ExpiryAction::Delete,
        OnExpiry::Stop => ExpiryAction::Stop,
        OnExpiry::Suspend => ExpiryAction::Suspend,
    });
    let action = action.map(|action| action.to_string()).unwrap_or_default();
    spec.expiry =
        args.expires.map(|after_seconds| v1::Expiry { expires_at: None, after_seconds, action });
    spec.idle = args.idle.map(|after_seconds| v1::IdlePolicy {
        after_seconds,
        cpu: String::new(),
        hibernate_after_seconds: args.hibernate_after.unwrap_or(HIBERNATE_AFTER_SECONDS),
    });
    spec.recovery = args.recreate_after.map(|seconds| v1::Recovery {
        policy: RecoveryPolicy::Recreate.to_string(),
        after_seconds: Some(seconds),
        ..Default::default()
    });
}

/// Reports the infrastructure failure that terminated a pod's program, if any, and returns the exit
/// code for `run`. Unless the pod has expired, this is the program's own exit code, as with
/// `docker run` after an OOM kill.
pub(super) async fn explain_exit(sandbox: &Sandbox, exit: Exit) -> Exit {
    // A program may exit with 0 when it is signalled on expiry, so exit code 0 skips the status
    // lookup only if the pod has no expiry.
    let expires =
        sandbox.origin().is_some_and(|pod| pod.spec.iter().any(|spec| spec.expiry.is_some()));
    if exit.code() == 0 && !expires {
        return exit;
    }
    let lookup = async {
        // Only the node knows about an OOM kill, and it updates the registry a moment later.
        if exit.code() == 137 {
            let _ = sandbox.wait_exit().await;
        }
        sandbox.failure().await
    };
    let Ok(Ok(Some(failure))) = tokio::time::timeout(STATUS_TIMEOUT, Box::pin(lookup)).await else {
        return exit;
    };
    terminal::note(&output::clean(&format!("{} did not exit by itself: {failure}", sandbox.key())));
    if failure.reason == InfrastructureFailure::Expired { Exit::Program(NOT_RUN) } else { exit }
}

/// Reports the infrastructure failure or the deletion that interrupted a command in the pod, if
/// any.
pub(super) async fn explain_interruption(sandbox: &Sandbox) {
    let reason = match tokio::time::timeout(STATUS_TIMEOUT, Box::pin(sandbox.failure())).await {
        Ok(Ok(Some(failure))) => failure.to_string(),
        Ok(Err(Error::NotFound(_))) => "the pod has been deleted".to_owned(),
        _ => return,
    };
    terminal::note(&output::clean(&format!("{} has ended: {reason}", sandbox.key())));
}
