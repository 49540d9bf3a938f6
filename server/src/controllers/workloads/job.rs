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
    object::Resource,
    v1::{Condition, Job, JobSpec, JobStatus},
};
use boss_raft::{ApplyVersion, state::Record};

pub(crate) use self::finalizer::OrphanedPods;
pub(super) use self::template::JOB_UID;
use self::{
    counting::{has_succeeded, is_counted, is_stopping},
    template::index_of,
};
use super::{
    claims, indexes,
    plan::{Action, Plan, Seen},
    pods::{self, ended_ms, is_active, millis},
    reconciler::Workload,
};
use crate::controllers::conditions::{self, Said, timestamp};

/// Pods that one plan creates or deletes.
const PODS_PER_PLAN: usize = 512;
/// The first pause after a failure; each further one doubles it, up to the longest.
const PAUSE_MS: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 6 * 60 * 1_000;

pub(super) const COMPLETE: &str = "Complete";
pub(super) const FAILED: &str = "Failed";
const SUSPENDED: &str = "Suspended";

/// Runs jobs.
pub(crate) struct Jobs;

impl Workload for Jobs {
    const NAME: &'static str = "jobs";
    const KIND: Kind = Kind::Job;
    const OWNS: &'static [Kind] = &[Kind::Pod];

    fn plan(seen: Seen<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(job) = Job::from_object(&seen.record.object) else { return plan };
        let Some(spec) = job.spec.as_ref().filter(|_| !seen.record.is_terminating()) else {
            return plan;
        };
        claims::claim(seen.view, seen.record, Kind::Pod, &mut plan);
        if !plan.steps.is_empty() {
            return plan;
        }
        let own = claims::owned(seen.view, seen.record, Kind::Pod);
        let run = Run { seen, job, spec, own: &own };
        if let Some(count) = run.count(&mut plan) {
            plan.add(count);
            return plan;
        }
        let mut status = job.status.clone().unwrap_or_default();
        run.go_on(&mut status, &mut plan);
        if plan.steps.iter().any(|step| matches!(step.action, Action::Together(..))) {
            // That write needs the job as it was seen.
            return plan;
        }
        if job.status.as_ref() != Some(&status) {
            let changed = Job { status: Some(status), ..job.clone() };
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }
}

/// Whether the job has come to its end, and how.
pub(super) fn end_of(status: Option<&JobStatus>) -> Option<&Condition> {
    let is_end = |condition: &&Condition| {
        condition.status == "True" && [COMPLETE, FAILED].contains(&&*condition.r#type)
    };
    status?.conditions.iter().find(is_end)
}

fn is_indexed(spec: &JobSpec) -> bool {
    spec.completion_mode == "Indexed"
}

fn number(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// One look at a job and its pods.
struct Run<'a> {
    seen: Seen<'a>,
    job: &'a Job,
    spec: &'a JobSpec,
    own: &'a [&'a Arc<Record>],
}

impl Run<'_> {
    /// What follows once all ended pods are counted.
    fn go_on(&self, status: &mut JobStatus, plan: &mut Plan) {
        let live = self.own.iter().copied().filter(|record| is_active(record));
        let (dismissed, active): (Vec<_>, Vec<_>) = live.partition(|record| is_counted(record));
        self.stop(&dismissed, plan);
        if self.has_newer_fields() {
            status.terminating = number(self.own.iter().filter(|pod| is_stopping(pod)).count());
        }
        status.active = number(active.len());
        let is_ready = |record: &&&Arc<Record>| record.is_pod_that(|pod| pod.is_ready);
        status.ready = number(active.iter().filter(is_ready).count());
        if end_of(Some(status)).is_some() {
            self.stop(&active, plan);
            self.forget(status, plan);
        } else if let Some((reason, message)) = self.failure(status, &active, plan) {
            self.end(status, FAILED, reason, &message);
        } else if self.is_done(status, &active) {
            status.completion_time = Some(timestamp(self.seen.now_ms));
            self.end(status, COMPLETE, "CompletionsReached", "enough pods have succeeded");
        } else if self.spec.suspend {
            self.say(status, SUSPENDED, "True", "JobSuspended", "the job is suspended");
            status.start_time = None;
            self.dismiss(&active, plan);
        } else {
            if status.conditions.iter().any(|condition| condition.r#type == SUSPENDED) {
                self.say(status, SUSPENDED, "False", "JobResumed", "the job goes on");
            }
            status.start_time.get_or_insert_with(|| timestamp(self.seen.now_ms));
            self.keep(status, &active, plan);
        }
    }

    /// Older servers neither store the newer fields nor remove the finalizer.
    fn has_newer_fields(&self) -> bool {
        self.seen.view.apply_version() >= ApplyVersion::WITH_DISRUPTION_BUDGETS
    }

    /// Why the job cannot succeed any more.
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
        let restarts = active.iter().map(|record| restarts_of(record)).fold(0, u32::saturating_add);
        if restarts >= limit.max(1) {
            let message = format!("the containers have restarted {restarts} times");
            return Some(("BackoffLimitExceeded", message));
        }
        let deadline_s = u64::from(self.spec.active_deadline_seconds?);
        let until = status.start_time.as_ref().map(millis)? + deadline_s * 1_000;
        if until <= self.seen.now_ms {
            let message = format!("the job has run for more than {deadline_s} seconds");
            return Some(("DeadlineExceeded", message));
        }
        plan.look_again(Some(until));
        None
    }

    fn is_done(&self, status: &JobStatus, active: &[&Arc<Record>]) -> bool {
        match self.spec.completions {
            Some(wanted) => status.succeeded >= wanted,
            // The pods agree among themselves when the work is done: the first to succeed says so.
            None => status.succeeded > 0 && active.is_empty(),
        }
    }

    /// Brings the number of running pods to the wanted one.
    fn keep(&self, status: &JobStatus, active: &[&Arc<Record>], plan: &mut Plan) {
        let left = match self.spec.completions {
            Some(wanted) => wanted - status.succeeded.min(wanted),
            None if status.succeeded > 0 => number(active.len()),
            None => u32::MAX,
        };
        let wanted = self.spec.parallelism.unwrap_or(1).min(left);
        let wanted = usize::try_from(wanted).unwrap_or(usize::MAX);
        if active.len() > wanted {
            let ranked = pods::least_missed_first(active);
            let surplus: Vec<_> = ranked.iter().take(active.len() - wanted).collect();
            return self.dismiss(&surplus, plan);
        }
        let stopping = self.own.iter().filter(|pod| self.waits_for_stop() && is_stopping(pod));
        let present: Vec<_> = active.iter().chain(stopping).copied().collect();
        if present.len() < wanted && self.seen.may_create() {
            match self.pause_until() {
                Some(until) => plan.look_again(Some(until)),
                None => {
                    self.start((wanted - present.len()).min(PODS_PER_PLAN), status, &present, plan);
                }
            }
        }
    }

    fn start(&self, count: usize, status: &JobStatus, present: &[&Arc<Record>], plan: &mut Plan) {
        if !is_indexed(self.spec) {
            let pods = (0..count).filter_map(|_| self.new_pod(None));
            return pods.for_each(|pod| plan.create(pod));
        }
        let mut taken: BTreeSet<u32> = indexes::parse(&status.completed_indexes);
        taken.extend(present.iter().filter_map(|record| index_of(record)));
        let free = (0..self.spec.completions.unwrap_or_default()).filter(|at| !taken.contains(at));
        let pods = free.take(count).filter_map(|index| self.new_pod(Some(index)));
        pods.for_each(|pod| plan.create(pod));
    }

    /// After failures in a row the next pod has to wait.
    fn pause_until(&self) -> Option<u64> {
        let ended = self.own.iter().copied().filter(|record| !is_active(record));
        let (good, bad): (Vec<&Arc<Record>>, Vec<_>) =
            ended.partition(|record| has_succeeded(record));
        let last_good = good.iter().map(|record| ended_ms(record)).max().unwrap_or_default();
        let bad = bad.iter().filter(|record| !record.is_terminating());
        let in_a_row: Vec<u64> =
            bad.map(|record| ended_ms(record)).filter(|at| *at > last_good).collect();
        let doublings = number(in_a_row.len()).checked_sub(1)?.min(16);
        let until = in_a_row.iter().max()? + PAUSE_MS_MAX.min(PAUSE_MS << doublings);
        (until > self.seen.now_ms).then_some(until)
    }

    fn stop(&self, active: &[&Arc<Record>], plan: &mut Plan) {
        active.iter().take(PODS_PER_PLAN).for_each(|record| plan.delete(record));
    }

    /// Deletes the ended job when its time has come; its pods go with it.
    fn forget(&self, status: &JobStatus, plan: &mut Plan) {
        let Some(seconds) = self.spec.ttl_seconds_after_finished else { return };
        let ended = end_of(Some(status)).and_then(|end| end.last_transition_time.as_ref());
        let until = ended.map_or(0, millis) + u64::from(seconds) * 1_000;
        if until <= self.seen.now_ms {
            plan.delete(self.seen.record);
        } else {
            plan.look_again(Some(until));
        }
    }

    fn end(&self, status: &mut JobStatus, how: &str, reason: &str, message: &str) {
        self.say(status, how, "True", reason, message);
    }

    fn say(&self, status: &mut JobStatus, what: &str, is: &str, reason: &str, message: &str) {
        let said = Said { r#type: what, status: is, reason, message };
        let generation = self.seen.record.metadata().generation;
        conditions::set(&mut status.conditions, said, generation, self.seen.now_ms);
    }
}

/// Containers that are started again in their pod fail without the pod failing.
fn restarts_of(record: &Record) -> u32 {
    if !record.is_pod_that(|pod| pod.was_restarted || pod.init_was_restarted) {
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
