//! Terminates running containers: the preStop hook, then the stop signal, all within the grace period.

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use futures_util::future::join_all;

use super::{messages::Progress, order::Role, resources::PodResources, sandbox_tasks::Reply};
use crate::agent::{
    probes::{self, Checks, Subject},
    sandbox::Sandbox,
};
use crate::runtime;

/// What a program has at least after its hook, whatever that has taken. As with Kubernetes.
const AFTER_HOOK: Duration = Duration::from_secs(2);

/// A container that is to end.
pub(crate) struct Termination {
    pub(crate) sandbox: Sandbox,
    pub(crate) subject: Subject,
    pub(crate) checks: Arc<Checks>,
    pub(crate) role: Role,
    pub(crate) resources: PodResources,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Termination {
    /// Answers when nothing of it is left.
    pub(crate) async fn end(&self, grace: Duration, reply: &Reply) -> Result<(), runtime::Error> {
        let began = self.clock.monotonic();
        let mut left = grace;
        if self.checks.has_pre_stop() && !grace.is_zero() {
            // If this fails, so does the hook.
            let _ = self.sandbox.runtime.set_suspended(&self.sandbox.id, false).await;
            let hook = probes::pre_stop(&self.subject, &self.checks, grace).await;
            if let Err(why) = hook {
                let name = &self.sandbox.container;
                reply.tell(Progress::HookFailed(format!("preStop hook of {name}: {why}"))).await;
            }
            let took = self.clock.monotonic().saturating_sub(began);
            left = grace.saturating_sub(took).max(AFTER_HOOK);
        }
        let sandbox = &self.sandbox;
        self.resources.stop(&*sandbox.runtime, &sandbox.id, left).await
    }
}

/// Those of one pod: sidecars after the others, the last one first. They share the grace.
pub(crate) async fn end_all(
    all: Vec<Termination>,
    grace: Duration,
    reply: &Reply,
) -> Result<(), runtime::Error> {
    let Some(clock) = all.first().map(|one| Arc::clone(&one.clock)) else { return Ok(()) };
    let began = clock.monotonic();
    let (sidecars, others): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|one| one.role == Role::Sidecar);
    let ended = join_all(others.iter().map(|one| one.end(grace, reply))).await;
    ended.into_iter().collect::<Result<(), _>>()?;
    for sidecar in sidecars.iter().rev() {
        let took = clock.monotonic().saturating_sub(began);
        sidecar.end(grace.saturating_sub(took), reply).await?;
    }
    Ok(())
}
