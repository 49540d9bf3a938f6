//! What the engine keeps of one container of a pod. Decides nothing.

use std::{sync::Arc, time::Duration};

use boss_proto::{intent::RestartPolicy, v1};
use boss_sandbox::{
    Spec, Values,
    files::{Exit, Running},
    lifecycle::Phase,
};
use tokio_util::sync::DropGuard;

use crate::{
    agent::{
        health::{Checks, Health},
        intent::is_temporary,
        order::{Role, Standing},
    },
    runtime::Lack,
};

/// One container.
pub(super) struct Member {
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) policy: RestartPolicy,
    pub(super) phase: Phase,
    /// Its current execution, by the pod's count; 0 before the first.
    pub(super) attempt: u32,
    /// How many executions it has had, the current one included.
    pub(super) runs: u32,
    /// Quick failures in a row before the current execution.
    pub(super) failures: u32,
    pub(super) spec: Option<Spec>,
    /// What the next execution is given, from when it is ready until it is started.
    pub(super) values: Values,
    /// What it needs and is not there; the pod waits for it.
    pub(super) missing: Option<Lack>,
    /// How often that was looked for in vain.
    pub(super) looks: u32,
    /// What takes a while before it can start.
    pub(super) doing: Option<String>,
    /// Calls the preparing off when it is dropped.
    pub(super) preparing: Option<DropGuard>,
    pub(super) running: Option<Running>,
    pub(super) last_exit: Option<Exit>,
    /// Why that was, in the program's own words.
    pub(super) last_message: String,
    /// Without any, the end of its log counts as such if it has failed.
    pub(super) tells_by_log: bool,
    /// Wait before the next execution.
    pub(super) backoff: Duration,
    /// What its pod wants to be asked and done.
    pub(super) checks: Arc<Checks>,
    pub(super) health: Health,
    /// It has been up in this life of the pod.
    pub(super) has_started: bool,
    /// Ends the probes when it is dropped.
    pub(super) probing: Option<DropGuard>,
    pub(super) ending: Option<Ending>,
    /// Found on disk at the start of the agent, and nobody waits for its end yet.
    pub(super) is_unwatched: bool,
    /// Its pod's object has been seen.
    pub(super) is_known: bool,
}

/// Why a container was asked to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// It is not needed any more.
    ForGood,
    /// It does not do its work: its restart policy decides, and it counts as a failure.
    Unhealthy,
}

impl Member {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            role: Role::Main,
            policy: RestartPolicy::Never,
            phase: Phase::Waiting,
            attempt: 0,
            runs: 0,
            failures: 0,
            spec: None,
            values: Values::default(),
            missing: None,
            looks: 0,
            doing: None,
            preparing: None,
            running: None,
            last_exit: None,
            last_message: String::new(),
            tells_by_log: false,
            backoff: Duration::ZERO,
            checks: Arc::default(),
            health: Health::default(),
            has_started: false,
            probing: None,
            ending: None,
            is_unwatched: false,
            is_known: false,
        }
    }

    /// Takes over what its pod says of it, which does not change while the pod is here.
    pub(super) fn learn(
        &mut self,
        container: &v1::Container,
        role: Role,
        restart_policy: RestartPolicy,
        is_container: bool,
    ) {
        self.role = role;
        self.policy = role.restart_policy(restart_policy);
        if !std::mem::replace(&mut self.is_known, true) {
            let mut checks = Checks::of(container);
            // Commands of process pods are taken literally.
            if is_container {
                checks.expand_variables(&container.env);
            }
            self.checks = Arc::new(checks);
            self.tells_by_log = container.termination_message_policy == "FallbackToLogsOnError";
        }
    }

    /// Nothing of it has run since its pod has begun.
    pub(super) fn begin_life(&mut self) {
        self.phase = Phase::Waiting;
        self.has_started = false;
    }

    /// It is about to run, as the execution of this number.
    pub(super) fn begin_execution(&mut self, attempt: u32) {
        self.attempt = attempt;
        self.ending = None;
        self.health = Health::default();
        self.is_unwatched = false;
        self.runs += 1;
    }

    pub(super) fn standing(&self) -> Standing {
        Standing {
            role: self.role,
            phase: self.phase,
            has_started: self.has_started,
            has_failed: self.last_exit.as_ref().is_none_or(|exit| !exit.is_success()),
            is_ending: self.ending == Some(Ending::ForGood),
            holds_back: self.holds_back(),
        }
    }

    /// Whether its postStart hook runs, or is about to. As with the kubelet, a container that cannot start holds back no other.
    pub(super) fn holds_back(&self) -> bool {
        self.checks.has_post_start()
            && match self.phase {
                Phase::Waiting | Phase::Starting => true,
                Phase::Preparing => self.missing.is_none(),
                Phase::Running => self.health.is_in_hook,
                _ => false,
            }
    }

    /// Whether it takes something of the machine.
    pub(super) fn is_active(&self) -> bool {
        let waits_for_provider = self.missing.as_ref().is_some_and(|it| is_temporary(it.reason));
        matches!(self.phase, Phase::Preparing | Phase::Starting | Phase::Running)
            && !waits_for_provider
    }
}
