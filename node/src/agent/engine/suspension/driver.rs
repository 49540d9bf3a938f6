//! The task that suspends and resumes one pod. A wake passes through neither the engine's loop nor the servers.

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::lifetime::Suspension;
use boss_sandbox::SandboxId;
use futures_util::future::join_all;
use tokio::sync::{Mutex, watch};

use crate::{
    agent::{
        activity::{Activity, Gate},
        engine::{messages::Progress, sandbox_tasks::Reply},
        sandbox::Sandbox,
    },
    runtime,
};

/// After a suspend or a resume has failed.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Looks at a pod's use within its idle time, and the longest pause between two.
const SAMPLES: u32 = 4;
const SAMPLE_PAUSE_MAX: Duration = Duration::from_secs(15);
/// A guest that takes longer to tell its CPU time is busy.
const USAGE_MAX: Duration = Duration::from_secs(2);

/// What the engine wants of a pod.
#[derive(Clone)]
pub(super) struct Wanted {
    pub(super) mode: Mode,
    /// Its containers that run.
    pub(super) sandboxes: Vec<Sandbox>,
}

impl Wanted {
    pub(super) fn ids(&self) -> Vec<SandboxId> {
        self.sandboxes.iter().map(|sandbox| sandbox.id.clone()).collect()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Run,
    Suspend,
    /// Suspended after so long without use, and with at most so many thousandths of a core.
    Idle {
        after: Duration,
        cpu_millis: u64,
    },
}

/// What the engine is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum News {
    Suspending,
    Suspended(Suspension),
    Resumed,
    /// It runs.
    SuspendFailed(String),
    /// It is still suspended.
    ResumeFailed(String),
}

pub(super) struct Driver {
    /// Closed when the pod ends or stops: its stop resumes it.
    pub(super) wanted: watch::Receiver<Wanted>,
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
        while self.wanted.has_changed().is_ok() {
            let wanted = self.wanted.borrow_and_update().clone();
            self.step(&wanted).await;
        }
        self.activity.set(Gate::Open);
    }

    async fn step(&mut self, wanted: &Wanted) {
        let is_whole = self.suspended == wanted.ids();
        match (self.cause, wanted.mode) {
            (None, Mode::Run) => drop(self.wanted.changed().await),
            (Some(Suspension::Requested), Mode::Suspend) if is_whole => {
                drop(self.wanted.changed().await);
            }
            (_, Mode::Suspend) => {
                self.activity.set(Gate::Closed);
                self.suspend(wanted, Suspension::Requested).await;
            }
            (None, Mode::Idle { after, cpu_millis }) => {
                let idle = until_idle(&self.activity, wanted, after, cpu_millis, &*self.clock);
                let is_idle = tokio::select! {
                    () = idle => true,
                    _ = self.wanted.changed() => false,
                };
                if is_idle {
                    self.suspend(wanted, Suspension::Idle).await;
                }
            }
            // The agent before this one may have died half-way.
            (Some(Suspension::Idle), Mode::Idle { .. }) if !is_whole => {
                self.suspend(wanted, Suspension::Idle).await;
            }
            (Some(Suspension::Idle), Mode::Idle { .. }) => {
                let is_used = tokio::select! {
                    () = self.activity.wanted() => true,
                    _ = self.wanted.changed() => false,
                };
                if is_used {
                    self.resume(wanted).await;
                }
            }
            (Some(_), Mode::Run | Mode::Idle { .. }) => self.resume(wanted).await,
        }
    }

    async fn suspend(&mut self, wanted: &Wanted, cause: Suspension) {
        if self.cause.replace(cause).is_none() {
            self.tell(News::Suspending).await;
        }
        let turn = Arc::clone(&self.serial).lock_owned().await;
        if self.wanted.has_changed().is_err() {
            return;
        }
        let each = wanted.sandboxes.iter().map(|it| it.runtime.set_suspended(&it.id, true));
        let done: Result<(), runtime::Error> = join_all(each).await.into_iter().collect();
        drop(turn);
        self.suspended = wanted.ids();
        let Err(error) = done else { return self.tell(News::Suspended(cause)).await };
        self.resume(wanted).await;
        if self.cause.is_none() {
            self.tell(News::SuspendFailed(error.to_string())).await;
            if tokio::time::timeout(RETRY_DELAY, self.wanted.changed()).await.is_ok() {
                // That failure is not one of what is wanted now.
                self.tell(News::Resumed).await;
            }
        }
    }

    async fn resume(&mut self, wanted: &Wanted) {
        let each = wanted.sandboxes.iter().map(|it| it.runtime.set_suspended(&it.id, false));
        let done: Result<(), runtime::Error> = join_all(each).await.into_iter().collect();
        if let Err(error) = done {
            self.activity.set(Gate::Failed(error.to_string()));
            self.tell(News::ResumeFailed(error.to_string())).await;
            return tokio::select! {
                () = self.activity.wanted() => {}
                _ = tokio::time::timeout(RETRY_DELAY, self.wanted.changed()) => {}
            };
        }
        self.cause = None;
        self.suspended.clear();
        self.activity.set(Gate::Open);
        self.tell(News::Resumed).await;
    }

    async fn tell(&self, news: News) {
        self.reply.tell(Progress::Suspension(news)).await;
    }
}

/// Resolves when the pod has been idle for `after`. From then on its uses wait for a wake.
async fn until_idle(
    activity: &Activity,
    wanted: &Wanted,
    after: Duration,
    cpu_millis: u64,
    clock: &dyn Clock,
) {
    let pause = (after / SAMPLES).min(SAMPLE_PAUSE_MAX);
    let mut cpu_before = cpu_time(&wanted.sandboxes).await;
    let (mut uses_before, mut before) = (activity.uses(), clock.monotonic());
    let mut quiet_since = before;
    loop {
        tokio::time::sleep(pause).await;
        let cpu = cpu_time(&wanted.sandboxes).await;
        let (uses, now) = (activity.uses(), clock.monotonic());
        let allowed_us = now.saturating_sub(before).as_millis() * u128::from(cpu_millis);
        let used = cpu.zip(cpu_before).map(|(cpu, before)| cpu.saturating_sub(before));
        let is_quiet = used.is_some_and(|used| used.as_micros() <= allowed_us)
            && !wanted.sandboxes.iter().any(Sandbox::runs_command);
        match uses.filter(|_| is_quiet && uses == uses_before) {
            Some(uses) if now.saturating_sub(quiet_since) >= after && activity.try_idle(uses) => {
                return;
            }
            Some(_) => {}
            None => quiet_since = now,
        }
        (uses_before, cpu_before, before) = (uses, cpu, now);
    }
}

/// `None` when a guest does not answer in time. One that cannot tell counts nothing.
async fn cpu_time(sandboxes: &[Sandbox]) -> Option<Duration> {
    let mut total = Duration::ZERO;
    for sandbox in sandboxes {
        let guest = sandbox.guest();
        let usage = tokio::time::timeout(USAGE_MAX, guest.usage()).await.ok()?;
        total = total.saturating_add(usage.map(|usage| usage.cpu_time).unwrap_or_default());
    }
    Some(total)
}
