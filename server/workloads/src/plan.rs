//! The plan of a workload controller for one object: a list of writes, and when to reconcile again.
//! Plans are plain values, so that every decision can be tested without committing it.

use std::sync::Arc;

use boss_proto::{
    kind::Kind,
    v1::{ClaimRequest, Object},
};
use boss_raft_state::{Record, View};

/// The input of a plan.
#[derive(Clone, Copy)]
pub(crate) struct PlanInput<'a> {
    /// The registry.
    pub(super) view: &'a View,
    /// The workload.
    pub(super) record: &'a Arc<Record>,
    /// The current time, on the same clock as the timestamps in the registry.
    pub(super) now_ms: u64,
    /// The last rejected write, if any.
    pub(super) rejected: Option<&'a RejectedWrite>,
}

impl PlanInput<'_> {
    /// Returns whether objects may be created now. After a rejection, creation is retried with
    /// backoff.
    pub(super) fn may_create(&self) -> bool {
        self.rejected.is_none_or(|rejection| rejection.retry_at_ms <= self.now_ms)
    }
}

/// A rejected write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RejectedWrite {
    /// The reason of the workload's event and condition.
    pub(super) reason: &'static str,
    /// The cause of the rejection.
    pub(super) message: String,
    /// The number of consecutive rejections.
    pub(super) count: u32,
    /// Whether the write was the workload's own status.
    pub(super) is_status: bool,
    /// The time of the next attempt.
    pub(super) retry_at_ms: u64,
}

/// The writes to make now.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(super) steps: Vec<Step>,
    /// The time of the next reconcile if nothing changes before.
    pub(super) requeue_at_ms: Option<u64>,
    /// The number of pods and other objects visited for this plan.
    pub(super) visited: usize,
    /// The number of bytes that its writes cause the servers to send to nodes.
    pub(super) broadcast_bytes: usize,
}

/// One write, with the event that reports it.
#[derive(Debug)]
pub(crate) struct Step {
    pub(super) action: Action,
    /// The event's reason, in CamelCase, and its message.
    pub(super) event: Option<(&'static str, String)>,
}

/// One write.
#[derive(Debug)]
pub(crate) enum Action {
    /// Creates an object, subject to admission.
    Create(Object),
    /// Claims one pod from a pool, subject to admission.
    Claim(Box<ClaimRequest>),
    /// Replaces an object unless it has changed.
    Update(Arc<Record>, Object),
    /// Replaces the status of the workload itself unless it has changed.
    Status(Object),
    /// Deletes the object with this uid.
    Delete(Arc<Record>),
    /// Deletes the object unless it has changed.
    DeleteUnchanged(Arc<Record>),
    /// Writes the workload's status and these objects in one transaction.
    Transaction(Object, Vec<(Arc<Record>, Object)>),
}

impl Plan {
    pub(super) fn add(&mut self, action: Action) {
        self.steps.push(Step { action, event: None });
    }

    pub(super) fn add_with_event(&mut self, action: Action, reason: &'static str, message: String) {
        self.steps.push(Step { action, event: Some((reason, message)) });
    }

    pub(super) fn create(&mut self, object: impl Into<Object>) {
        self.add(Action::Create(object.into()));
    }

    pub(super) fn delete(&mut self, record: &Arc<Record>) {
        let message = format!("deleted {}", display_name(record.kind(), &record.key.name));
        self.add_with_event(Action::Delete(record.clone()), "SuccessfulDelete", message);
    }

    /// Schedules a reconcile at this time, unless an earlier one is scheduled.
    pub(super) fn requeue_at(&mut self, at_ms: Option<u64>) {
        self.requeue_at_ms = [self.requeue_at_ms, at_ms].into_iter().flatten().min();
    }
}

impl Step {
    /// Returns whether the step creates or deletes a pod, which causes work on a node.
    pub(super) fn starts_or_stops_pod(&self) -> bool {
        match &self.action {
            Action::Create(object) => object.kind() == Some(Kind::Pod),
            Action::Delete(record) | Action::DeleteUnchanged(record) => record.kind() == Kind::Pod,
            Action::Claim(_) => true,
            Action::Update(..) | Action::Status(_) | Action::Transaction(..) => false,
        }
    }
}

/// Names an object in messages, such as `pod web-x`.
pub(super) fn display_name(kind: Kind, name: &str) -> String {
    let kind_name = match kind {
        Kind::ReplicaSet => "replica set",
        Kind::Pod => "pod",
        Kind::Job => "job",
        other => other.as_str(),
    };
    format!("{kind_name} {name}")
}
