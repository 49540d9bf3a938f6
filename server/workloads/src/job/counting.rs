//! Counts the outcomes of a Job's pods. Each pod is counted exactly once, in the revision that
//! marks it as counted and removes its finalizer, so that neither a new leader nor a deletion
//! changes the count. Pure.

use std::sync::Arc;

use boss_proto::{
    intent::PodPhase,
    limits::{FINALIZERS_MAX, OBJECT_BYTES_MAX},
    object::Resource,
    v1::{Job, JobStatus, ObjectMeta},
};
use boss_raft_state::{Record, annotations::ABSENCE_PROVEN, summary};
use boss_server_objects::jobs::{COMPLETE, FAILED, finished_condition};

use super::{
    Action, JobSync, Plan,
    failure_policy::{self, Verdict},
    finalizer, index_of, indexes, is_indexed, millis, saturating_u32,
};

/// The annotation on a pod that its Job has counted, or will never count.
pub(crate) const COUNTED: &str = summary::COUNTED_BY_JOB;
/// The maximum number of pods in one transaction.
const PODS_PER_WRITE: usize = 100;
/// How long to wait for a deleted pod's final status after its grace period.
const FINAL_STATUS_TIMEOUT_MS: u64 = 5_000;

impl JobSync<'_> {
    /// Returns the write that counts terminated pods, or else adds missing finalizers. This write
    /// must precede all other writes for the Job.
    pub(super) fn count_terminated(&self, plan: &mut Plan) -> Option<Action> {
        let mut terminated = Vec::new();
        let mut untracked = Vec::new();
        for pod in self.owned.iter().copied().filter(|pod| !is_counted(pod)) {
            match self.countable_at_ms(pod) {
                Some(at) if at <= self.input.now_ms => terminated.push(pod),
                Some(at) => plan.requeue_at(Some(at)),
                None if self.supports_job_tracking() && can_get_finalizer(pod) => {
                    untracked.push(pod)
                }
                None => {}
            }
        }
        let mut status = self.job.status.clone().unwrap_or_default();
        if terminated.is_empty() {
            return self
                .transaction(status, batch(&untracked), |metadata| finalizer::set(metadata, true));
        }
        let terminated = batch(&terminated);
        self.add_outcomes(terminated, &mut status);
        self.transaction(status, terminated, mark_counted)
    }

    /// Marks pods that the Job no longer needs, so that their deletion does not count as a failure.
    /// The next plan deletes them.
    pub(super) fn exclude_from_counts(&self, pods: &[&Arc<Record>], plan: &mut Plan) {
        let status = self.job.status.clone().unwrap_or_default();
        self.transaction(status, batch(pods), mark_counted)
            .into_iter()
            .for_each(|write| plan.add(write));
    }

    /// Returns whether a deleted pod is counted and replaced only after it has stopped.
    pub(super) fn waits_for_stop(&self) -> bool {
        self.spec.pod_failure_policy.is_some() || self.spec.pod_replacement_policy == "Failed"
    }

    /// Returns the time from which the pod can be counted; `None` while it may be running.
    fn countable_at_ms(&self, record: &Record) -> Option<u64> {
        if is_terminated(record) {
            return Some(0);
        }
        if !record.is_terminating() {
            return None;
        }
        let deleted_ms = record.metadata().deletion_timestamp.as_ref().map(millis)?;
        if !self.waits_for_stop() || record.bound_to().is_none() {
            return Some(0);
        }
        let pod = record.pod().filter(|_| has_left_node(record))?;
        if PodPhase::of(pod) == PodPhase::Pending {
            return Some(0);
        }
        // The agent may confirm the pod's removal before it reports the exit codes, which never
        // arrive if the agent restarts in between.
        let grace = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
        Some(deleted_ms + u64::from(grace.unwrap_or_default()) * 1_000 + FINAL_STATUS_TIMEOUT_MS)
    }

    fn add_outcomes(&self, terminated: &[&Arc<Record>], status: &mut JobStatus) {
        let (succeeded, failed): (Vec<&Arc<Record>>, Vec<_>) =
            terminated.iter().copied().partition(|record| has_succeeded(record));
        if is_indexed(self.spec) {
            let mut completed = indexes::parse(&status.completed_indexes);
            completed.extend(succeeded.iter().filter_map(|record| index_of(record)));
            status.succeeded = saturating_u32(completed.len());
            status.completed_indexes = indexes::format(&completed);
        } else {
            status.succeeded = status.succeeded.saturating_add(saturating_u32(succeeded.len()));
        }
        if finished_condition(Some(status)).is_some_and(|end| end.r#type == COMPLETE) {
            return;
        }
        for pod in failed.iter().filter_map(|record| record.pod()) {
            match failure_policy::evaluate(self.spec.pod_failure_policy.as_ref(), pod) {
                Verdict::Ignore => continue,
                Verdict::FailJob(message) if finished_condition(Some(status)).is_none() => {
                    self.finish(status, FAILED, "PodFailurePolicy", &message);
                }
                Verdict::FailJob(_) | Verdict::Count => {}
            }
            status.failed = status.failed.saturating_add(1);
        }
    }

    /// Returns a transaction that writes the status and changes the pods; `None` if there are no
    /// pods.
    fn transaction(
        &self,
        status: JobStatus,
        pods: &[&Arc<Record>],
        change: fn(&mut ObjectMeta),
    ) -> Option<Action> {
        let changed = pods.iter().map(|record| {
            let mut object = record.object.clone();
            object.metadata_mut().into_iter().for_each(change);
            (Arc::clone(record), object)
        });
        (!pods.is_empty()).then(|| {
            let job = Job { status: Some(status), ..self.job.clone() };
            Action::Transaction(job.into_object(), changed.collect())
        })
    }
}

/// Returns as many of the first pods as fit into one log entry together with the Job.
fn batch<'a, 'v>(pods: &'a [&'v Arc<Record>]) -> &'a [&'v Arc<Record>] {
    let mut bytes = 0;
    let fitting = pods.iter().take(PODS_PER_WRITE).take_while(|pod| {
        let is_first = bytes == 0;
        bytes += pod.encoded().len();
        is_first || bytes <= OBJECT_BYTES_MAX
    });
    &pods[..fitting.count()]
}

fn mark_counted(metadata: &mut ObjectMeta) {
    metadata.annotations.insert(COUNTED.to_owned(), "true".to_owned());
    finalizer::set(metadata, false);
}

/// Returns whether the finalizer can be added. Adopted pods lack it, as do those created by an
/// older server.
fn can_get_finalizer(pod: &Record) -> bool {
    !finalizer::is_present(pod)
        && !pod.is_terminating()
        && pod.metadata().finalizers.len() < FINALIZERS_MAX
}

/// Returns whether the pod no longer affects the counts of its Job.
pub(super) fn is_counted(pod: &Record) -> bool {
    pod.is_pod_matching(|pod| pod.is_counted)
}

/// Returns whether the pod has terminated and has not been counted yet.
pub(crate) fn is_uncounted(pod: &Record) -> bool {
    is_terminated(pod) && !is_counted(pod)
}

/// Returns whether the pod is being deleted and is not known to have stopped.
pub(super) fn is_stopping(pod: &Record) -> bool {
    !is_terminated(pod) && if is_counted(pod) { !has_left_node(pod) } else { pod.is_terminating() }
}

/// Returns whether the pod's phase is Succeeded.
pub(super) fn has_succeeded(record: &Record) -> bool {
    record.is_pod_matching(|pod| pod.phase == PodPhase::Succeeded)
}

fn is_terminated(record: &Record) -> bool {
    record.is_pod_matching(|pod| pod.phase.is_terminal())
}

fn has_left_node(pod: &Record) -> bool {
    pod.metadata().annotations.contains_key(ABSENCE_PROVEN)
}
