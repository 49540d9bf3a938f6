//! Terminates running containers: the preStop hook, then the stop signal, all within the grace period.

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_node_runtime as runtime;
use boss_node_services::{
    Sandbox,
    intent::Role,
    probes::{self, Checks, ProbeTarget},
};
use futures_util::future::join_all;

use super::{messages::Progress, resources::PodResources, sandbox_tasks::Reply};

/// The minimum grace period after the preStop hook, however long the hook took. Matches Kubernetes.
const GRACE_AFTER_HOOK_MIN: Duration = Duration::from_secs(2);
/// How long a sandbox may take to end after SIGKILL. A microVM flushes its disk in this time.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const SIGKILL: i32 = 9;

/// The termination of one container.
pub(crate) struct Termination {
    pub(crate) sandbox: Sandbox,
    pub(crate) target: ProbeTarget,
    pub(crate) checks: Arc<Checks>,
    pub(crate) role: Role,
    /// Overrides the container's stop signal.
    pub(crate) signal: Option<i32>,
    pub(crate) resources: PodResources,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Termination {
    /// Runs the hook and stops the container. Returns once none of its processes is left.
    pub(crate) async fn run(&self, grace: Duration, reply: &Reply) -> Result<(), runtime::Error> {
        let started_at = self.clock.monotonic();
        let mut remaining = grace;
        if self.checks.has_pre_stop() && !grace.is_zero() {
            // If the sandbox cannot be resumed, the hook fails and reports an error.
            let _ = self.sandbox.runtime.set_suspended(&self.sandbox.id, false).await;
            let hook = probes::pre_stop(&self.target, &self.checks, grace).await;
            if let Err(cause) = hook {
                let name = &self.sandbox.container;
                reply
                    .report(Progress::HookFailed(format!("preStop hook of {name}: {cause}")))
                    .await;
            }
            let elapsed = self.clock.monotonic().saturating_sub(started_at);
            remaining = grace.saturating_sub(elapsed).max(GRACE_AFTER_HOOK_MIN);
        }
        let sandbox = &self.sandbox;
        if let Some(signal) = self.signal {
            // After any error, the stop below ends the sandbox.
            let _ = sandbox.runtime.set_suspended(&sandbox.id, false).await;
            self.signal_and_wait(signal, std::mem::take(&mut remaining)).await;
            self.signal_and_wait(SIGKILL, KILL_TIMEOUT).await;
        }
        self.resources.stop(&*sandbox.runtime, &sandbox.id, remaining).await
    }

    async fn signal_and_wait(&self, signal: i32, timeout: Duration) {
        if self.target.guest.signal(signal).await.is_ok() {
            let _ =
                tokio::time::timeout(timeout, self.sandbox.runtime.wait(&self.sandbox.id)).await;
        }
    }
}

/// Terminates the containers of one pod: sidecars last, in reverse order. They share the grace
/// period.
pub(crate) async fn terminate_all(
    terminations: Vec<Termination>,
    grace: Duration,
    reply: &Reply,
) -> Result<(), runtime::Error> {
    let Some(clock) = terminations.first().map(|termination| Arc::clone(&termination.clock)) else {
        return Ok(());
    };
    let started_at = clock.monotonic();
    let (sidecars, others): (Vec<_>, Vec<_>) =
        terminations.into_iter().partition(|termination| termination.role == Role::Sidecar);
    let results = join_all(others.iter().map(|termination| termination.run(grace, reply))).await;
    results.into_iter().collect::<Result<(), _>>()?;
    for sidecar in sidecars.iter().rev() {
        let elapsed = clock.monotonic().saturating_sub(started_at);
        sidecar.run(grace.saturating_sub(elapsed), reply).await?;
    }
    Ok(())
}
