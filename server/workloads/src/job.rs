//! Runs pods of a job until enough have succeeded or too many have failed. Pure.

pub(super) mod counting;
mod failure_policy;
mod finalizer;
mod template;

use std::{collections::BTreeSet, sync::Arc};

use boss_base::bugs::{self, Bug};
use boss_proto::{
    intent::RestartPolicy,
    kind::Kind,
    lifetime::unix_ms as millis,
    object::Resource,
    v1::{Job, JobSpec, JobStatus},
};
use boss_raft_state::{ApplyVersion, Record};
use boss_server_controller::conditions::{self, DesiredCondition, timestamp};
use boss_server_objects::{
    jobs::{COMPLETE, FAILED, finished_condition},
    pods::is_active,
};

pub(crate) use self::finalizer::OrphanedPods;
pub(super) use self::template::JOB_UID;
use self::{
    counting::{has_succeeded, is_counted, is_stopping},
    template::index_of,
};
use super::{
    indexes, ownership,
    plan::{Action, Plan, PlanInput},
    pods::{self, ended_ms},
    reconciler::Workload,
};

/// The maximum number of pods that one plan creates or deletes.
const PODS_PER_PLAN: usize = 512;
/// The initial backoff after a failure. Each further failure doubles it, up to the maximum.
const BACKOFF_INITIAL_MS: u64 = 1_000;
const BACKOFF_MAX_MS: u64 = 6 * 60 * 1_000;

const SUSPENDED: &str = "Suspended";
/// The value of `managedBy` that names this controller.
const MANAGER: &str = "kubernetes.io/job-controller";

/// The Job controller.
pub(crate) struct Jobs;

impl Workload for Jobs {
    const NAME: &'static str = "jobs";
    const KIND: Kind = Kind::Job;
    const OWNS: &'static [Kind] = &[Kind::Pod];

    fn plan(input: PlanInput<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(job) = Job::from_object(&input.record.object) else { return plan };
        let Some(spec) = job.spec.as_ref().filter(|_| !input.record.is_terminating()) else {
            return plan;
        };
        if !spec.managed_by.is_empty() && spec.managed_by != MANAGER {
            if let Some(status) = &job.status
                && finished_condition(Some(status)).is_some()
            {
                JobSync { input, job, spec, owned: &[] }.delete_after_ttl(status, &mut plan);
            }
            return plan;
        }
        ownership::claim(input.view, input.record, Kind::Pod, &mut plan);
        if !plan.steps.is_empty() {
            return plan;
        }
        let owned = ownership::owned(input.view, input.record, Kind::Pod);
        let run = JobSync { input, job, spec, owned: &owned };
        if let Some(count) = run.count_terminated(&mut plan) {
            plan.add(count);
            return plan;
        }
        let mut status = job.status.clone().unwrap_or_default();
        run.advance(&mut status, &mut plan);
        if plan.steps.iter().any(|step| matches!(step.action, Action::Transaction(..))) {
            // Skip the status write: the planned transaction requires the Job to be unchanged.
            return plan;
        }
        if job.status.as_ref() != Some(&status) {
            let changed = Job { status: Some(status), ..job.clone() };
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }
}

fn is_indexed(spec: &JobSpec) -> bool {
    spec.completion_mode == "Indexed"
}

fn saturating_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// One reconcile of a Job and its pods.
struct JobSync<'a> {
    input: PlanInput<'a>,
    job: &'a Job,
    spec: &'a JobSpec,
    owned: &'a [&'a Arc<Record>],
}

impl JobSync<'_> {
    /// Continues the reconcile once all terminated pods are counted.
    fn advance(&self, status: &mut JobStatus, plan: &mut Plan) {
        let live = self.owned.iter().copied().filter(|record| is_active(record));
        let (discarded, active): (Vec<_>, Vec<_>) = live.partition(|record| is_counted(record));
        self.delete_pods(&discarded, plan);
        if self.supports_job_tracking() {
            status.terminating =
                saturating_u32(self.owned.iter().filter(|pod| is_stopping(pod)).count());
        }
        status.active = saturating_u32(active.len());
        let is_ready = |record: &&&Arc<Record>| record.is_pod_matching(|pod| pod.is_ready);
        status.ready = saturating_u32(active.iter().filter(is_ready).count());
        let removed = self.drop_removed_indexes(status, &active);
        if finished_condition(Some(status)).is_some() {
            self.delete_pods(&active, plan);
            self.delete_after_ttl(status, plan);
        } else if !removed.is_empty() {
            self.exclude_from_counts(&removed, plan);
        } else if let Some((reason, message)) = self.failure(status, &active, plan) {
            self.finish(status, FAILED, reason, &message);
        } else if self.is_done(status, &active) {
            status.completion_time = Some(timestamp(self.input.now_ms));
            self.finish(status, COMPLETE, "CompletionsReached", "enough pods have succeeded");
        } else if self.spec.suspend {
            self.set_condition(status, SUSPENDED, "True", "JobSuspended", "the job is suspended");
            status.start_time = None;
            self.exclude_from_counts(&active, plan);
        } else {
            if status.conditions.iter().any(|condition| condition.r#type == SUSPENDED) {
                self.set_condition(status, SUSPENDED, "False", "JobResumed", "the job is resumed");
            }
            status.start_time.get_or_insert_with(|| timestamp(self.input.now_ms));
            self.scale(status, &active, plan);
        }
    }

    /// Forgets the indexes that an indexed Job has lost by scaling down, and returns their pods.
    fn drop_removed_indexes<'p>(
        &self,
        status: &mut JobStatus,
        active: &[&'p Arc<Record>],
    ) -> Vec<&'p Arc<Record>> {
        let may_have_scaled = is_indexed(self.spec)
            && self.input.record.metadata().generation > 1
            && finished_condition(Some(status)).is_none();
        let Some(end) = self.spec.completions.filter(|_| may_have_scaled) else {
            return Vec::new();
        };
        let mut completed = indexes::parse(&status.completed_indexes);
        if !completed.split_off(&end).is_empty() {
            status.succeeded = saturating_u32(completed.len());
            status.completed_indexes = indexes::format(&completed);
        }
        active.iter().copied().filter(|pod| index_of(pod) >= Some(end)).collect()
    }

    /// Returns whether all servers store the newer status fields and remove the finalizer.
    fn supports_job_tracking(&self) -> bool {
        self.input.view.apply_version() >= ApplyVersion::WITH_DISRUPTION_BUDGETS
    }

    /// Returns the reason and message if the Job has failed.
    fn failure(
        &self,
        status: &JobStatus,
        active: &[&Arc<Record>],
        plan: &mut Plan,
    ) -> Option<(&'static str, String)> {
        let limit = self.spec.backoff_limit.unwrap_or(6);
        if status.failed > limit.saturating_add(u32::from(bugs::on(Bug::JobRetried))) {
            let message = format!("more than {limit} attempts have failed");
            return Some(("BackoffLimitExceeded", message));
        }
        let restarts =
            active.iter().map(|record| restart_count_of(record)).fold(0, u32::saturating_add);
        if restarts >= limit.max(1) {
            let message = format!("the containers have restarted {restarts} times");
            return Some(("BackoffLimitExceeded", message));
        }
        let deadline_s = u64::from(self.spec.active_deadline_seconds?);
        let deadline_ms = status.start_time.as_ref().map(millis)? + deadline_s * 1_000;
        if deadline_ms <= self.input.now_ms {
            let message = format!("the job has run for more than {deadline_s} seconds");
            return Some(("DeadlineExceeded", message));
        }
        plan.requeue_at(Some(deadline_ms));
        None
    }

    fn is_done(&self, status: &JobStatus, active: &[&Arc<Record>]) -> bool {
        match self.spec.completions {
            Some(completions) => status.succeeded >= completions,
            // Without `completions`, the pods coordinate among themselves, and the first success
            // means that the work is done.
            None => status.succeeded > 0 && active.is_empty(),
        }
    }

    /// Creates or deletes pods to reach the desired number.
    fn scale(&self, status: &JobStatus, active: &[&Arc<Record>], plan: &mut Plan) {
        let remaining = match self.spec.completions {
            Some(completions) => completions - status.succeeded.min(completions),
            None if status.succeeded > 0 => saturating_u32(active.len()),
            None => u32::MAX,
        };
        let desired = self.spec.parallelism.unwrap_or(1).min(remaining);
        let desired = usize::try_from(desired).unwrap_or(usize::MAX);
        if active.len() > desired {
            let ranked = pods::in_deletion_order(active);
            let surplus: Vec<_> = ranked.iter().take(active.len() - desired).collect();
            return self.exclude_from_counts(&surplus, plan);
        }
        let stopping = self.owned.iter().filter(|pod| self.waits_for_stop() && is_stopping(pod));
        let present: Vec<_> = active.iter().chain(stopping).copied().collect();
        if present.len() < desired && self.input.may_create() {
            match self.backoff_until() {
                Some(retry_at_ms) => plan.requeue_at(Some(retry_at_ms)),
                None => {
                    self.create_pods(
                        (desired - present.len()).min(PODS_PER_PLAN),
                        status,
                        &present,
                        plan,
                    );
                }
            }
        }
    }

    fn create_pods(
        &self,
        count: usize,
        status: &JobStatus,
        present: &[&Arc<Record>],
        plan: &mut Plan,
    ) {
        if !is_indexed(self.spec) {
            let pods = (0..count).filter_map(|_| self.new_pod(None));
            return pods.for_each(|pod| plan.create(pod));
        }
        let mut used_indexes: BTreeSet<u32> = indexes::parse(&status.completed_indexes);
        used_indexes.extend(present.iter().filter_map(|record| index_of(record)));
        let free = (0..self.spec.completions.unwrap_or_default())
            .filter(|index| !used_indexes.contains(index));
        let pods = free.take(count).filter_map(|index| self.new_pod(Some(index)));
        pods.for_each(|pod| plan.create(pod));
    }

    /// Returns the end of the backoff after consecutive failures, if it is still running.
    fn backoff_until(&self) -> Option<u64> {
        let terminated = self.owned.iter().copied().filter(|record| !is_active(record));
        let (succeeded, failed): (Vec<&Arc<Record>>, Vec<_>) =
            terminated.partition(|record| has_succeeded(record));
        let last_success =
            succeeded.iter().map(|record| ended_ms(record)).max().unwrap_or_default();
        let failed = failed.iter().filter(|record| !record.is_terminating());
        let failure_times: Vec<u64> =
            failed.map(|record| ended_ms(record)).filter(|at| *at > last_success).collect();
        let doublings = saturating_u32(failure_times.len()).checked_sub(1)?.min(16);
        let retry_at_ms =
            failure_times.iter().max()? + BACKOFF_MAX_MS.min(BACKOFF_INITIAL_MS << doublings);
        (retry_at_ms > self.input.now_ms).then_some(retry_at_ms)
    }

    fn delete_pods(&self, active: &[&Arc<Record>], plan: &mut Plan) {
        active.iter().take(PODS_PER_PLAN).for_each(|record| plan.delete(record));
    }

    /// Deletes the finished Job, and with it its pods, once its TTL has passed.
    fn delete_after_ttl(&self, status: &JobStatus, plan: &mut Plan) {
        let Some(seconds) = self.spec.ttl_seconds_after_finished else { return };
        let finished_at =
            finished_condition(Some(status)).and_then(|end| end.last_transition_time.as_ref());
        let delete_at_ms = finished_at.map_or(0, millis) + u64::from(seconds) * 1_000;
        if delete_at_ms <= self.input.now_ms {
            plan.delete(self.input.record);
        } else {
            plan.requeue_at(Some(delete_at_ms));
        }
    }

    fn finish(&self, status: &mut JobStatus, condition: &str, reason: &str, message: &str) {
        self.set_condition(status, condition, "True", reason, message);
    }

    fn set_condition(
        &self,
        status: &mut JobStatus,
        condition: &str,
        value: &str,
        reason: &str,
        message: &str,
    ) {
        let desired = DesiredCondition { r#type: condition, status: value, reason, message };
        let generation = self.input.record.metadata().generation;
        conditions::set(&mut status.conditions, desired, generation, self.input.now_ms);
    }
}

/// Returns a pod's container restarts under `OnFailure`, where containers fail without the pod
/// failing.
fn restart_count_of(record: &Record) -> u32 {
    if !record.is_pod_matching(|pod| pod.was_restarted || pod.init_was_restarted) {
        return 0;
    }
    let Some(pod) = record.pod() else { return 0 };
    let is_restarted = pod
        .spec
        .as_ref()
        .is_some_and(|spec| spec.restart_policy == RestartPolicy::OnFailure.as_str());
    let statuses = pod
        .status
        .iter()
        .flat_map(|status| status.init_container_statuses.iter().chain(&status.container_statuses));
    let restarts = statuses.map(|status| status.restart_count);
    if is_restarted { restarts.fold(0, u32::saturating_add) } else { 0 }
}

#[cfg(test)]
mod tests;
