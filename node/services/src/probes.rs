//! Runs a container's probes and lifecycle hooks by the rules of Kubernetes. Reports changes, and
//! leaves all decisions about the container to the engine.

mod action;
mod checks;
mod error;
mod grpc;
mod http;
mod prober;
mod thresholds;
mod url;

use std::{net::IpAddr, sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_node_runtime::guest::Guest;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;

use crate::freezes::Freezes;
use checks::{Kind, Probe};
use error::{Error, Failure};
use thresholds::{ThresholdCounter, Verdict};

pub use checks::Checks;
pub use prober::pre_stop;

/// A postStart hook that takes longer than this is considered hung.
const POST_START_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The delay before the first extra readiness probe. Each further one waits half the time that has
/// passed since the first probe.
const EXTRA_PROBE_DELAY: Duration = Duration::from_millis(10);

/// The probe state of a running container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// The container is ready for requests.
    pub is_ready: bool,
    /// The container has passed its postStart hook and startup probe.
    pub has_started: bool,
    /// The postStart hook is running.
    pub is_in_hook: bool,
    /// The latest reason why the container is not started or not ready.
    pub problem: Option<String>,
}

/// A running container, as the target of probes and hooks.
#[derive(Clone)]
pub struct ProbeTarget {
    /// Runs commands and dials ports in the container.
    pub guest: Arc<dyn Guest>,
    /// Unix time in microseconds.
    pub started_at_us: u64,
    /// The addresses that the container listens on, as seen from inside it.
    pub addresses: Vec<IpAddr>,
}

/// A change in a container's probe state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeEvent {
    /// The postStart hook has succeeded.
    HookSucceeded,
    /// The container has started up.
    Started,
    /// The container has become ready.
    Ready,
    /// The container is not ready, for this reason.
    Unready(String),
    /// A probe has failed once, which may be transient.
    Failed(String),
    /// The container is unhealthy and must be stopped.
    Unhealthy {
        /// The reason for the event.
        reason: &'static str,
        /// The failure of the probe or hook.
        message: String,
        /// The probe's grace period, if it overrides the pod's.
        grace: Option<Duration>,
    },
}

/// Runs all probes and the postStart hook for one execution of a container.
pub struct ProbeWorker {
    /// The container to probe.
    pub target: ProbeTarget,
    /// Its probes and hooks.
    pub checks: Arc<Checks>,
    /// The health at the start of the worker.
    pub initial: Health,
    /// A previous agent started the container.
    pub is_adopted: bool,
    /// Probe results are ignored while any container of the pod is frozen.
    pub freezes: Freezes,
    /// The clock.
    pub clock: Arc<dyn Clock>,
}

impl Health {
    /// The health of a container that has just been started.
    pub fn at_start(checks: &Checks) -> Self {
        let has_started = checks.post_start.is_none() && checks.startup.is_none();
        let is_ready = has_started && checks.readiness.is_none();
        Self { is_ready, has_started, is_in_hook: checks.has_post_start(), problem: None }
    }

    /// The value of `readinessFailure` in the container's status.
    pub fn readiness_failure(&self, checks: &Checks) -> String {
        let is_reported =
            checks.readiness.as_ref().is_some_and(|probe| probe.start_period.is_some());
        self.problem.clone().filter(|_| is_reported && self.has_started).unwrap_or_default()
    }

    /// Applies a probe event.
    pub fn apply_event(&mut self, event: &ProbeEvent, checks: &Checks) {
        // Events only occur once the hook has finished.
        self.is_in_hook = false;
        match event {
            ProbeEvent::Started => {
                self.has_started = true;
                self.is_ready = checks.readiness.is_none();
                self.problem = None;
            }
            ProbeEvent::Ready => {
                self.is_ready = true;
                self.problem = None;
            }
            ProbeEvent::Unready(cause) => {
                self.is_ready = false;
                self.problem = Some(cause.clone());
            }
            ProbeEvent::Unhealthy { message: cause, .. } => {
                self.is_ready = false;
                self.problem = Some(cause.clone());
            }
            ProbeEvent::HookSucceeded | ProbeEvent::Failed(_) => {}
        }
    }
}

impl ProbeWorker {
    /// Runs until the container must be stopped or no probe is left. The caller drops the future
    /// when the container exits.
    pub fn run(self, events: mpsc::Sender<ProbeEvent>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if !self.initial.has_started && !self.wait_for_startup(&events).await {
                return;
            }
            tokio::join!(self.watch_readiness(&events), self.watch_liveness(&events));
        })
    }

    async fn wait_for_startup(&self, events: &mpsc::Sender<ProbeEvent>) -> bool {
        // Skip the hook of an adopted container: it may already have run.
        if let Some(hook) = self.checks.post_start.as_ref().filter(|_| !self.is_adopted) {
            if let Err(error) = prober::run(hook, &self.target, POST_START_TIMEOUT).await {
                let cause = format!("postStart hook failed: {error}");
                let event = ProbeEvent::Unhealthy {
                    reason: "FailedPostStartHook",
                    message: cause,
                    grace: None,
                };
                let _ = events.send(event).await;
                return false;
            }
            let _ = events.send(ProbeEvent::HookSucceeded).await;
        }
        if let Some(probe) = &self.checks.startup
            && let Verdict::Failed(cause) = self.probe_loop(probe).next(events).await
        {
            let _ = events.send(probe.unhealthy_event(cause)).await;
            return false;
        }
        events.send(ProbeEvent::Started).await.is_ok()
    }

    async fn watch_readiness(&self, events: &mpsc::Sender<ProbeEvent>) {
        let Some(probe) = &self.checks.readiness else { return };
        let mut probe_loop = self.probe_loop(probe);
        loop {
            let event = match probe_loop.next(events).await {
                Verdict::Passed => ProbeEvent::Ready,
                Verdict::Failed(cause) => ProbeEvent::Unready(probe.failure_message(&cause)),
            };
            if events.send(event).await.is_err() {
                return;
            }
        }
    }

    async fn watch_liveness(&self, events: &mpsc::Sender<ProbeEvent>) {
        let Some(probe) = &self.checks.liveness else { return };
        let mut probe_loop = self.probe_loop(probe);
        loop {
            if let Verdict::Failed(cause) = probe_loop.next(events).await {
                let _ = events.send(probe.unhealthy_event(cause)).await;
                return;
            }
        }
    }

    fn probe_loop<'a>(&'a self, probe: &'a Probe) -> ProbeLoop<'a> {
        let age_ms = self.clock.unix_millis().saturating_sub(self.target.started_at_us / 1_000);
        let wait = probe.initial_delay.saturating_sub(Duration::from_millis(age_ms));
        // Without jitter, a new agent would probe all of its node's containers at once.
        let jitter = if self.is_adopted {
            probe.period.mul_f64((self.clock.random_u64() % 1_000) as f64 / 1_000.0)
        } else {
            Duration::ZERO
        };
        // With a success threshold above 1, successes must be a full period apart, so the probe is
        // not retried early.
        let is_eager =
            probe.kind == Kind::Readiness && probe.success_threshold <= 1 && !self.is_adopted;
        let counter = ThresholdCounter::new(probe);
        let next_delay = wait.max(jitter);
        ProbeLoop { worker: self, probe, counter, next_delay, is_eager, is_first: true }
    }
}

/// The periodic execution of one probe.
struct ProbeLoop<'a> {
    worker: &'a ProbeWorker,
    probe: &'a Probe,
    counter: ThresholdCounter,
    /// The delay before the next probe.
    next_delay: Duration,
    /// After a first failure, the probe is repeated before its period is over.
    is_eager: bool,
    is_first: bool,
}

impl ProbeLoop<'_> {
    /// Probes until the verdict changes.
    async fn next(&mut self, events: &mpsc::Sender<ProbeEvent>) -> Verdict {
        let ProbeWorker { target, clock, initial, freezes, .. } = self.worker;
        let mut is_reported = false;
        loop {
            let is_early = !std::mem::take(&mut self.is_first)
                && std::mem::take(&mut self.is_eager)
                && self.counter.has_passed() != Some(true);
            if is_early {
                if self.passes_early().await
                    && let Some(verdict) = self.counter.record(Verdict::Passed)
                {
                    self.next_delay = self.probe.period;
                    return verdict;
                }
            // Even a zero-length sleep takes a millisecond.
            } else if !self.next_delay.is_zero() {
                tokio::time::sleep(self.next_delay).await;
            }
            let started_at = clock.monotonic();
            let probe = self.probe;
            let is_starting = self.is_in_start_period();
            let result =
                freezes.retry_if_frozen(|| prober::run(&probe.action, target, probe.timeout)).await;
            self.next_delay =
                self.probe.period.saturating_sub(clock.monotonic().saturating_sub(started_at));
            if result.is_err() && is_starting {
                continue;
            }
            if let Err(failure @ Failure { cause: Error::NotRun(_), .. }) = &result {
                if !std::mem::replace(&mut is_reported, true) {
                    let message = format!("{} probe could not be run: {failure}", self.probe.kind);
                    let _ = events.send(ProbeEvent::Failed(message.clone())).await;
                    let passes = self.counter.has_passed().unwrap_or(initial.is_ready);
                    if self.probe.kind != Kind::Liveness && !passes {
                        let _ = events.send(ProbeEvent::Unready(message)).await;
                    }
                }
                continue;
            }
            is_reported = false;
            let result = result
                .map_or_else(|failure| Verdict::Failed(failure.to_string()), |()| Verdict::Passed);
            let changed = self.counter.record(result);
            if let Some(cause) = self.counter.first_failure() {
                let _ = events.send(ProbeEvent::Failed(self.probe.failure_message(cause))).await;
            }
            if let Some(verdict) = changed {
                return verdict;
            }
        }
    }

    fn is_in_start_period(&self) -> bool {
        let ProbeWorker { target, clock, initial, .. } = self.worker;
        let age_ms = clock.unix_millis().saturating_sub(target.started_at_us / 1_000);
        !initial.is_ready
            && self.counter.has_passed().is_none()
            && self.probe.start_period.is_some_and(|period| Duration::from_millis(age_ms) < period)
    }

    /// Probes at growing intervals until one passes or the period is over. The first probe follows
    /// the start within milliseconds, when few servers are listening yet. These failures are not
    /// counted.
    async fn passes_early(&self) -> bool {
        let ProbeWorker { target, clock, .. } = self.worker;
        let started_at = clock.monotonic();
        loop {
            let elapsed = clock.monotonic().saturating_sub(started_at);
            let delay = EXTRA_PROBE_DELAY.max(elapsed / 2);
            let remaining = self.next_delay.saturating_sub(elapsed);
            tokio::time::sleep(delay.min(remaining)).await;
            if delay >= remaining {
                return false;
            }
            if prober::run(&self.probe.action, target, self.probe.timeout).await.is_ok() {
                return true;
            }
        }
    }
}

impl Probe {
    /// Formats a failure for events and statuses.
    fn failure_message(&self, cause: &str) -> String {
        format!("{} probe failed: {cause}", self.kind)
    }

    fn unhealthy_event(&self, cause: String) -> ProbeEvent {
        let description = match self.kind {
            Kind::Startup => {
                format!("{}; it may need a higher failureThreshold", self.failure_message(&cause))
            }
            Kind::Readiness | Kind::Liveness => self.failure_message(&cause),
        };
        ProbeEvent::Unhealthy { reason: "Unhealthy", message: description, grace: self.grace }
    }
}

#[cfg(test)]
mod tests;
