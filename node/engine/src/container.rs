//! The engine's state for one container of a pod.

mod traces;

use std::{sync::Arc, time::Duration};

use boss_node_runtime::WaitReason;
use boss_node_services::{
    intent::{Role, is_temporary},
    probes::{Checks, Health},
};
use boss_proto::{intent::RestartPolicy, v1};
use boss_sandbox::{
    Spec, Values,
    files::{Exit, Running},
};
use boss_trace::Span;
use tokio_util::sync::DropGuard;

use crate::{lifecycle::Phase, order::OrderState, resize::ResizeState};

/// The state of one container.
pub(crate) struct Container {
    pub(crate) name: String,
    pub(crate) role: Role,
    pub(crate) policy: RestartPolicy,
    pub(crate) phase: Phase,
    /// The number of the current execution, counted per pod; 0 before the first.
    pub(crate) attempt: u32,
    /// The number of executions so far, including the current one.
    pub(crate) runs: u32,
    /// The number of consecutive quick failures before the current execution.
    pub(crate) failures: u32,
    pub(crate) spec: Option<Spec>,
    /// The environment values for the next execution, held from preparation until start.
    pub(crate) values: Values,
    /// The reason why the container cannot start yet.
    pub(crate) wait_reason: Option<WaitReason>,
    /// The number of failed preparation attempts.
    pub(crate) retries: u32,
    /// The progress of the image pull.
    pub(crate) pull_progress: Option<String>,
    /// Cancels the preparation when it is dropped.
    pub(crate) preparation_guard: Option<DropGuard>,
    pub(crate) running: Option<Running>,
    pub(crate) last_exit: Option<Exit>,
    /// The termination message of `last_exit`.
    pub(crate) termination_message: String,
    /// Whether `terminationMessagePolicy` is `FallbackToLogsOnError`.
    pub(crate) falls_back_to_logs: bool,
    /// The delay before the next execution.
    pub(crate) backoff: Duration,
    /// The container's probes and hooks.
    pub(crate) checks: Arc<Checks>,
    pub(crate) health: Health,
    /// Whether the container has been up since the pod was last started.
    pub(crate) has_started: bool,
    /// Stops the probes when it is dropped.
    pub(crate) probe_guard: Option<DropGuard>,
    pub(crate) stop_reason: Option<StopReason>,
    pub(crate) resize: ResizeState,
    /// The state of a remote sandbox that has not started yet or is unreachable.
    pub(crate) remote: Option<boss_node_runtime::remote::StatusOverride>,
    /// Whether the next execution starts without the writable layer of the previous execution.
    pub(crate) has_lost_files: bool,
    /// Whether the current execution continues the processes of a checkpoint.
    pub(crate) is_resumed: bool,
    /// Whether the container was adopted at agent startup and its exit is not being watched yet.
    pub(crate) is_unwatched: bool,
    /// Whether the container's spec has been read from the pod object.
    pub(crate) has_spec: bool,
    /// The span of the start that is in progress.
    pub(crate) start_span: Span,
    /// The span of the current phase of that start.
    pub(crate) phase_span: Span,
}

/// The reason why a container was asked to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// The container is no longer needed.
    Final,
    /// The container is unhealthy. The exit counts as a failure, and the restart policy applies.
    Unhealthy,
}

impl Container {
    pub(crate) fn new(name: &str) -> Self {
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
            wait_reason: None,
            retries: 0,
            pull_progress: None,
            preparation_guard: None,
            running: None,
            last_exit: None,
            termination_message: String::new(),
            falls_back_to_logs: false,
            backoff: Duration::ZERO,
            checks: Arc::default(),
            health: Health::default(),
            has_started: false,
            probe_guard: None,
            stop_reason: None,
            resize: ResizeState::default(),
            remote: None,
            has_lost_files: false,
            is_resumed: false,
            is_unwatched: false,
            has_spec: false,
            start_span: Span::default(),
            phase_span: Span::default(),
        }
    }

    /// Copies the container's settings from the pod spec. They do not change while the pod is on
    /// this node.
    pub(crate) fn apply_spec(
        &mut self,
        container: &v1::Container,
        role: Role,
        restart_policy: RestartPolicy,
        is_container: bool,
    ) {
        self.role = role;
        self.policy = role.restart_policy(restart_policy);
        if !std::mem::replace(&mut self.has_spec, true) {
            let mut checks = Checks::from_container(container);
            // Commands of process pods are taken literally.
            if is_container {
                checks.expand_variables(&container.env);
            }
            self.checks = Arc::new(checks);
            self.falls_back_to_logs =
                container.termination_message_policy == "FallbackToLogsOnError";
        }
    }

    /// Resets the container for a new start of its pod.
    pub(crate) fn reset(&mut self) {
        let is_spent = self.role == Role::Ephemeral && self.runs > 0;
        self.phase = if is_spent { Phase::Ended } else { Phase::Waiting };
        self.has_started = false;
        self.failures = 0;
    }

    /// Begins the execution with the given attempt number.
    pub(crate) fn begin_execution(&mut self, attempt: u32) {
        self.attempt = attempt;
        self.stop_reason = None;
        self.resize = ResizeState::default();
        self.health = Health::default();
        self.is_unwatched = false;
        self.runs += 1;
    }

    pub(crate) fn order_state(&self) -> OrderState {
        OrderState {
            role: self.role,
            phase: self.phase,
            has_started: self.has_started,
            has_failed: self.last_exit.as_ref().is_none_or(|exit| !exit.is_success()),
            is_stopping: self.stop_reason == Some(StopReason::Final),
            blocks_later: self.blocks_later(),
        }
    }

    /// Whether a running or upcoming postStart hook blocks later containers. As with the kubelet, a
    /// container that cannot start blocks no other.
    pub(crate) fn blocks_later(&self) -> bool {
        self.checks.has_post_start()
            && match self.phase {
                Phase::Waiting | Phase::Starting => true,
                Phase::Preparing => self.wait_reason.is_none(),
                Phase::Running => self.health.is_in_hook,
                _ => false,
            }
    }

    /// Whether the container uses resources of the machine.
    pub(crate) fn is_active(&self) -> bool {
        let waits_for_provider =
            self.wait_reason.as_ref().is_some_and(|wait| is_temporary(wait.reason));
        matches!(self.phase, Phase::Preparing | Phase::Starting | Phase::Running)
            && !waits_for_provider
    }
}
