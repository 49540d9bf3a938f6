//! Runs pods of a job until enough have succeeded or too many have failed. How a pod ended is counted once, in the same
//! revision in which the pod is marked as counted, so that neither a new leader nor a deleted pod changes the count. Pure.

use std::{collections::BTreeSet, sync::Arc};

use boss_proto::{
    intent::{PodPhase, RestartPolicy},
    kind::Kind,
    object::Resource,
    v1::{Condition, EnvVar, Job, JobSpec, JobStatus, Object, Pod},
};
use boss_raft::state::Record;

use super::{
    claims, indexes,
    plan::{Action, Plan, Seen},
    pods::{self, created_ms, is_active, millis},
    reconciler::Workload,
};
use crate::controllers::conditions::{self, Said, timestamp};

/// Pods that one plan creates or deletes.
const PODS_PER_PLAN: usize = 512;
/// Pods that are counted at once: they share a transaction.
const COUNTED_AT_ONCE: usize = 100;
/// The first pause after a failure; each further one doubles it, up to the longest.
const PAUSE_MS: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 6 * 60 * 1_000;

/// Marks a pod whose end the job has counted.
pub(super) const COUNTED: &str = "boss.dev/counted-by-job";
const JOB_NAME: &str = "batch.kubernetes.io/job-name";
/// The same, as scripts have asked for it longer.
const JOB_NAME_BEFORE: &str = "job-name";
const JOB_UID: &str = "batch.kubernetes.io/controller-uid";
const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";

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
        let own = claims::owned(seen.view, seen.record, Kind::Pod);
        let uncounted: Vec<_> = own
            .iter()
            .copied()
            .filter(|record| is_uncounted(record))
            .take(COUNTED_AT_ONCE)
            .collect();
        if !uncounted.is_empty() {
            plan.add(count(job, spec, &uncounted));
            return plan;
        }
        let mut status = job.status.clone().unwrap_or_default();
        Run { seen, job, spec, own: &own }.go_on(&mut status, &mut plan);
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

/// Whether the pod has ended, and no job has taken that into its count yet.
pub(super) fn is_uncounted(record: &Record) -> bool {
    let has_ended = record.pod().is_some_and(|pod| PodPhase::of(pod).is_terminal());
    has_ended && !record.metadata().annotations.contains_key(COUNTED)
}

fn has_succeeded(record: &Record) -> bool {
    record.pod().is_some_and(|pod| PodPhase::of(pod) == PodPhase::Succeeded)
}

fn index_of(record: &Record) -> Option<u32> {
    record.metadata().annotations.get(COMPLETION_INDEX)?.parse().ok()
}

/// Takes ended pods into the count and marks them, both or neither.
fn count(job: &Job, spec: &JobSpec, ended: &[&Arc<Record>]) -> Action {
    let mut status = job.status.clone().unwrap_or_default();
    let (succeeded, failed): (Vec<&Arc<Record>>, Vec<_>) =
        ended.iter().copied().partition(|record| has_succeeded(record));
    status.failed += number(failed.len());
    if is_indexed(spec) {
        let mut done = indexes::parse(&status.completed_indexes);
        done.extend(succeeded.iter().filter_map(|record| index_of(record)));
        status.succeeded = number(done.len());
        status.completed_indexes = indexes::format(&done);
    } else {
        status.succeeded += number(succeeded.len());
    }
    let marked = ended.iter().map(|record| (Arc::clone(record), mark(record))).collect();
    Action::Together(Job { status: Some(status), ..job.clone() }.into_object(), marked)
}

fn mark(record: &Record) -> Object {
    let mut object = record.object.clone();
    if let Some(metadata) = object.metadata_mut() {
        metadata.annotations.insert(COUNTED.to_owned(), "true".to_owned());
    }
    object
}

fn is_indexed(spec: &JobSpec) -> bool {
    spec.completion_mode == "Indexed"
}

fn number(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// One look at a job all of whose ended pods are counted.
struct Run<'a> {
    seen: Seen<'a>,
    job: &'a Job,
    spec: &'a JobSpec,
    own: &'a [&'a Arc<Record>],
}

impl Run<'_> {
    fn go_on(&self, status: &mut JobStatus, plan: &mut Plan) {
        let active: Vec<_> = self.own.iter().copied().filter(|record| is_active(record)).collect();
        status.active = number(active.len());
        let is_ready = |record: &&&Arc<Record>| record.pod().is_some_and(pods::is_ready);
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
            self.stop(&active, plan);
        } else {
            if status.conditions.iter().any(|condition| condition.r#type == SUSPENDED) {
                self.say(status, SUSPENDED, "False", "JobResumed", "the job goes on");
            }
            status.start_time.get_or_insert_with(|| timestamp(self.seen.now_ms));
            self.keep(status, &active, plan);
        }
    }

    /// Why the job cannot succeed any more.
    fn failure(
        &self,
        status: &JobStatus,
        active: &[&Arc<Record>],
        plan: &mut Plan,
    ) -> Option<(&'static str, String)> {
        let limit = self.spec.backoff_limit.unwrap_or(6);
        let restarts = active.iter().map(|record| restarts_of(record)).sum::<u32>();
        if status.failed.saturating_add(restarts) > limit {
            let message = format!("more than {limit} attempts have failed");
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
            let surplus = active.len() - wanted;
            pods::least_missed_first(active).iter().take(surplus).for_each(|pod| plan.delete(pod));
        } else if active.len() < wanted && self.seen.may_create() {
            match self.pause_until() {
                Some(until) => plan.look_again(Some(until)),
                None => {
                    self.start((wanted - active.len()).min(PODS_PER_PLAN), status, active, plan)
                }
            }
        }
    }

    fn start(&self, count: usize, status: &JobStatus, active: &[&Arc<Record>], plan: &mut Plan) {
        let Some(template) = &self.spec.template else { return };
        let pod = || {
            let mut pod = pods::of_template(self.seen.record, template);
            let metadata = pod.metadata.get_or_insert_default();
            for label in [JOB_NAME, JOB_NAME_BEFORE] {
                metadata.labels.insert(label.to_owned(), self.seen.record.key.name.clone());
            }
            metadata.labels.insert(JOB_UID.to_owned(), self.seen.record.metadata().uid.clone());
            pod
        };
        if !is_indexed(self.spec) {
            return (0..count).for_each(|_| plan.create(pod()));
        }
        let mut taken: BTreeSet<u32> = indexes::parse(&status.completed_indexes);
        taken.extend(active.iter().filter_map(|record| index_of(record)));
        let free = (0..self.spec.completions.unwrap_or_default()).filter(|at| !taken.contains(at));
        free.take(count).for_each(|index| plan.create(with_index(pod(), self.job, index)));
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
    let Some(pod) = record.pod() else { return 0 };
    let is_restarted = pod
        .spec
        .as_ref()
        .is_some_and(|spec| spec.restart_policy == RestartPolicy::OnFailure.as_str());
    let statuses = pod.status.iter().flat_map(|status| &status.container_statuses);
    if is_restarted { statuses.map(|status| status.restart_count).sum() } else { 0 }
}

fn ended_ms(record: &Record) -> u64 {
    record.pod().and_then(pods::ended_ms).unwrap_or_else(|| created_ms(record))
}

/// Tells the pod which part of the work is its own.
fn with_index(mut pod: Pod, job: &Job, index: u32) -> Pod {
    let metadata = pod.metadata.get_or_insert_default();
    for said in [&mut metadata.annotations, &mut metadata.labels] {
        said.insert(COMPLETION_INDEX.to_owned(), index.to_string());
    }
    let name = job.metadata.as_ref().map_or("", |metadata| &metadata.name);
    let index = index.to_string();
    metadata.generate_name = format!("{}{index}-", pods::prefix(name, index.len() + 6));
    let variable =
        EnvVar { name: "JOB_COMPLETION_INDEX".to_owned(), value: index, ..EnvVar::default() };
    let spec = pod.spec.get_or_insert_default();
    for container in spec.init_containers.iter_mut().chain(&mut spec.containers) {
        if !container.env.iter().any(|other| other.name == variable.name) {
            container.env.push(variable.clone());
        }
    }
    pod
}

#[cfg(test)]
mod tests;
