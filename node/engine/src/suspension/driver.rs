//! The task that suspends and resumes one pod. A wake passes through neither the engine's loop nor the servers.

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_node_runtime as runtime;
use boss_node_services::{Activity, Sandbox, WakeState};
use boss_proto::lifetime::Suspension;
use boss_sandbox::SandboxId;
use futures_util::future::join_all;
use tokio::sync::{Mutex, watch};

use crate::{messages::Progress, sandbox_tasks::Reply};

/// The delay before retrying a failed suspend or resume.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The number of usage samples per idle period.
const SAMPLES: u32 = 4;
const SAMPLE_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// A guest that takes longer to report its CPU time counts as busy.
const USAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The state that the driver should bring a pod to.
#[derive(Clone)]
pub(super) struct SuspensionTarget {
    pub(super) mode: Mode,
    /// The pod's running sandboxes.
    pub(super) sandboxes: Vec<Sandbox>,
}

impl SuspensionTarget {
    pub(super) fn ids(&self) -> Vec<SandboxId> {
        self.sandboxes.iter().map(|sandbox| sandbox.id.clone()).collect()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Run,
    Suspend,
    /// Suspend once the pod has been unused for `after`, with a CPU usage of at most `cpu_millis`
    /// millicores.
    Idle {
        after: Duration,
        cpu_millis: u64,
    },
}

/// An event that the driver sends to the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SuspensionEvent {
    Suspending,
    Suspended(Suspension),
    Resumed,
    /// The suspend failed, and the pod is still running.
    SuspendFailed(String),
    /// The resume failed, and the pod is still suspended.
    ResumeFailed(String),
}

pub(super) struct Driver {
    /// Closed when the pod finishes or stops. The stop itself resumes the pod.
    pub(super) target: watch::Receiver<SuspensionTarget>,
    pub(super) activity: Activity,
    pub(super) serial: Arc<Mutex<()>>,
    pub(super) reply: Reply,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) cause: Option<Suspension>,
    /// The sandboxes that this task has suspended.
    pub(super) suspended: Vec<SandboxId>,
}

impl Driver {
    pub(super) async fn run(mut self) {
        while self.target.has_changed().is_ok() {
            let target = self.target.borrow_and_update().clone();
            self.step(&target).await;
        }
        self.activity.set(WakeState::Active);
    }

    async fn step(&mut self, target: &SuspensionTarget) {
        let all_suspended = self.suspended == target.ids();
        match (self.cause, target.mode) {
            (None, Mode::Run) => drop(self.target.changed().await),
            (Some(Suspension::Requested), Mode::Suspend) if all_suspended => {
                drop(self.target.changed().await);
            }
            (_, Mode::Suspend) => {
                self.activity.set(WakeState::Suspended);
                self.suspend(target, Suspension::Requested).await;
            }
            (None, Mode::Idle { after, cpu_millis }) => {
                let idle = wait_until_idle(&self.activity, target, after, cpu_millis, &*self.clock);
                let is_idle = tokio::select! {
                    () = idle => true,
                    _ = self.target.changed() => false,
                };
                if is_idle {
                    self.suspend(target, Suspension::Idle).await;
                }
            }
            // The previous agent may have died after suspending only some of the sandboxes.
            (Some(Suspension::Idle), Mode::Idle { .. }) if !all_suspended => {
                self.suspend(target, Suspension::Idle).await;
            }
            (Some(Suspension::Idle), Mode::Idle { .. }) => {
                let is_used = tokio::select! {
                    () = self.activity.wake_requested() => true,
                    _ = self.target.changed() => false,
                };
                if is_used {
                    self.resume(target).await;
                }
            }
            (Some(_), Mode::Run | Mode::Idle { .. }) => self.resume(target).await,
        }
    }

    async fn suspend(&mut self, target: &SuspensionTarget, cause: Suspension) {
        if self.cause.replace(cause).is_none() {
            self.send_event(SuspensionEvent::Suspending).await;
        }
        let guard = Arc::clone(&self.serial).lock_owned().await;
        if self.target.has_changed().is_err() {
            return;
        }
        let requests =
            target.sandboxes.iter().map(|sandbox| sandbox.runtime.set_suspended(&sandbox.id, true));
        let result: Result<(), runtime::Error> = join_all(requests).await.into_iter().collect();
        drop(guard);
        self.suspended = target.ids();
        let Err(error) = result else {
            return self.send_event(SuspensionEvent::Suspended(cause)).await;
        };
        self.resume(target).await;
        if self.cause.is_none() {
            self.send_event(SuspensionEvent::SuspendFailed(error.to_string())).await;
            if tokio::time::timeout(RETRY_DELAY, self.target.changed()).await.is_ok() {
                // The target has changed, so the failure no longer applies.
                self.send_event(SuspensionEvent::Resumed).await;
            }
        }
    }

    async fn resume(&mut self, target: &SuspensionTarget) {
        let requests = target
            .sandboxes
            .iter()
            .map(|sandbox| sandbox.runtime.set_suspended(&sandbox.id, false));
        let result: Result<(), runtime::Error> = join_all(requests).await.into_iter().collect();
        if let Err(error) = result {
            self.activity.set(WakeState::Failed(error.to_string()));
            self.send_event(SuspensionEvent::ResumeFailed(error.to_string())).await;
            return tokio::select! {
                () = self.activity.wake_requested() => {}
                _ = tokio::time::timeout(RETRY_DELAY, self.target.changed()) => {}
            };
        }
        self.cause = None;
        self.suspended.clear();
        self.activity.set(WakeState::Active);
        self.send_event(SuspensionEvent::Resumed).await;
    }

    async fn send_event(&self, event: SuspensionEvent) {
        self.reply.report(Progress::Suspension(event)).await;
    }
}

/// Resolves when the pod has been idle for `after`. From then on, any use waits for the pod to
/// wake.
async fn wait_until_idle(
    activity: &Activity,
    target: &SuspensionTarget,
    after: Duration,
    cpu_millis: u64,
    clock: &dyn Clock,
) {
    let interval = (after / SAMPLES).min(SAMPLE_INTERVAL_MAX);
    let mut cpu_before = cpu_time(&target.sandboxes).await;
    let mut uses_before = activity.uses();
    let mut sampled_at = clock.monotonic();
    let mut idle_since = sampled_at;
    loop {
        tokio::time::sleep(interval).await;
        let cpu = cpu_time(&target.sandboxes).await;
        let uses = activity.uses();
        let now = clock.monotonic();
        let allowed_us = now.saturating_sub(sampled_at).as_millis() * u128::from(cpu_millis);
        let used = cpu.zip(cpu_before).map(|(cpu, before)| cpu.saturating_sub(before));
        let is_quiet = used.is_some_and(|used| used.as_micros() <= allowed_us)
            && !target.sandboxes.iter().any(Sandbox::has_running_command);
        match uses.filter(|_| is_quiet && uses == uses_before) {
            Some(uses) if now.saturating_sub(idle_since) >= after && activity.try_idle(uses) => {
                return;
            }
            Some(_) => {}
            None => idle_since = now,
        }
        uses_before = uses;
        cpu_before = cpu;
        sampled_at = now;
    }
}

/// Sums the CPU time of the sandboxes; `None` if a guest does not respond in time. A guest that
/// cannot report it counts as zero.
async fn cpu_time(sandboxes: &[Sandbox]) -> Option<Duration> {
    let mut total = Duration::ZERO;
    for sandbox in sandboxes {
        let guest = sandbox.guest();
        let usage = tokio::time::timeout(USAGE_TIMEOUT, guest.usage()).await.ok()?;
        total = total.saturating_add(usage.map(|usage| usage.cpu_time).unwrap_or_default());
    }
    Some(total)
}
