//! The probes and hooks of a container, converted from the pod spec. Pure: no I/O.

use std::{fmt, time::Duration};

use boss_proto::v1;
use boss_sandbox::variables;

use super::action::Action;

/// The probes and hooks of one container.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Checks {
    pub(super) post_start: Option<Action>,
    pub(super) pre_stop: Option<Action>,
    pub(super) startup: Option<Probe>,
    pub(super) readiness: Option<Probe>,
    pub(super) liveness: Option<Probe>,
}

/// One periodic probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Probe {
    pub(super) kind: Kind,
    pub(super) action: Action,
    /// The delay of the first probe after the container's start.
    pub(super) initial_delay: Duration,
    /// The time after the container's start in which failures before the first success are ignored.
    pub(super) start_period: Option<Duration>,
    pub(super) period: Duration,
    pub(super) timeout: Duration,
    /// The number of consecutive successes, or failures, that change the verdict.
    pub(super) success_threshold: u32,
    pub(super) failure_threshold: u32,
    /// The grace period for stopping the container when this probe fails.
    pub(super) grace: Option<Duration>,
}

/// The purpose of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Startup,
    Readiness,
    Liveness,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Startup => "Startup",
            Self::Readiness => "Readiness",
            Self::Liveness => "Liveness",
        })
    }
}

impl Checks {
    /// Reads the probes and hooks from a container's spec.
    pub fn from_container(container: &v1::Container) -> Self {
        let ports = &container.ports;
        let lifecycle = container.lifecycle.clone().unwrap_or_default();
        let hook = |hook: Option<v1::LifecycleHandler>| Action::from_hook(&hook?, ports);
        let probe =
            |kind, probe: &Option<v1::Probe>| Probe::from_spec(kind, probe.as_ref()?, ports);
        Self {
            post_start: hook(lifecycle.post_start),
            pre_stop: hook(lifecycle.pre_stop),
            startup: probe(Kind::Startup, &container.startup_probe),
            readiness: probe(Kind::Readiness, &container.readiness_probe),
            liveness: probe(Kind::Liveness, &container.liveness_probe),
        }
    }

    /// Replaces `$(NAME)` in the commands of probes, not of hooks. As with the kubelet, only the literal values in `env` count, so
    /// no secret gets into a command line or an event; a variable with `valueFrom` is empty.
    pub fn expand_variables(&mut self, env: &[v1::EnvVar]) {
        let values =
            env.iter().map(|variable| (variable.name.clone(), variable.value.clone())).collect();
        let probes = [&mut self.startup, &mut self.readiness, &mut self.liveness];
        for probe in probes.into_iter().flatten() {
            if let Action::Exec(command) = &mut probe.action {
                command.iter_mut().for_each(|word| *word = variables::expand(word, &values));
            }
        }
    }

    /// Whether the container has a postStart hook.
    pub fn has_post_start(&self) -> bool {
        self.post_start.is_some()
    }

    /// Whether the container has a preStop hook.
    pub fn has_pre_stop(&self) -> bool {
        self.pre_stop.is_some()
    }

    /// Whether the container has neither probes nor a postStart hook.
    pub fn needs_no_worker(&self) -> bool {
        let probes = [&self.startup, &self.readiness, &self.liveness];
        self.post_start.is_none() && probes.into_iter().all(Option::is_none)
    }
}

impl Probe {
    fn from_spec(kind: Kind, probe: &v1::Probe, ports: &[v1::ContainerPort]) -> Option<Self> {
        // Admission fills in the defaults; a zero period would probe continuously.
        let seconds = |count: u32| Duration::from_secs(count.max(1).into());
        Some(Self {
            kind,
            action: Action::from_probe(probe, ports)?,
            initial_delay: Duration::from_secs(probe.initial_delay_seconds.into()),
            start_period: probe.start_period_seconds.map(|count| Duration::from_secs(count.into())),
            period: seconds(probe.period_seconds),
            timeout: seconds(probe.timeout_seconds),
            success_threshold: probe.success_threshold.max(1),
            failure_threshold: probe.failure_threshold.max(1),
            grace: probe
                .termination_grace_period_seconds
                .map(|count| Duration::from_secs(count.into())),
        })
    }
}
