//! Creates a Job for each scheduled time of a CronJob. The Job's name is derived from that time, so
//! no time gets two Jobs. Pure.

use std::sync::Arc;

use boss_proto::{
    key::Key,
    kind::Kind,
    lifetime::unix_ms as millis,
    object::Resource,
    v1::{CronJob, CronJobSpec, CronJobStatus, Job, ObjectMeta},
};
use boss_raft_state::{ApplyVersion, Record};
use boss_server_controller::{conditions::timestamp, events::reference};
use boss_server_objects::{
    jobs::{COMPLETE, finished_condition},
    schedule::Schedule,
};

use super::{
    ownership,
    plan::{Action, Plan, PlanInput},
    pods::{controlled_by, created_ms, name_prefix},
    reconciler::Workload,
};

/// The length of the name suffix: a dash and the minutes since the Unix epoch.
const NAME_SUFFIX_LEN: usize = 9;

/// The CronJob controller.
pub(crate) struct CronJobs;

impl Workload for CronJobs {
    const NAME: &'static str = "cron-jobs";
    const KIND: Kind = Kind::CronJob;
    const OWNS: &'static [Kind] = &[Kind::Job];

    fn plan(input: PlanInput<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(cron) = CronJob::from_object(&input.record.object) else { return plan };
        let Some(spec) = cron.spec.as_ref().filter(|_| !input.record.is_terminating()) else {
            return plan;
        };
        let jobs = ownership::owned(input.view, input.record, Kind::Job);
        let mut status = cron.status.clone().unwrap_or_default();
        observe_jobs(&jobs, &mut status);
        if input.view.apply_version() >= ApplyVersion::WITH_DISRUPTION_BUDGETS {
            observe_schedule(spec, input.now_ms, &mut status);
        }
        prune_history(spec, &jobs, &mut plan);
        if let Some(schedule) = schedule_of(spec) {
            create_due_job(input, spec, &schedule, &jobs, &mut status, &mut plan);
        }
        if cron.status.as_ref() != Some(&status) {
            let changed = CronJob { status: Some(status), ..cron.clone() };
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }
}

/// Records when the schedule changes, so that earlier times of the new schedule do not count as
/// missed.
fn observe_schedule(spec: &CronJobSpec, now_ms: u64, status: &mut CronJobStatus) {
    let zone = if spec.time_zone.is_empty() { "UTC" } else { &spec.time_zone };
    let schedule = format!("{} {zone}", spec.schedule);
    if !status.observed_schedule.is_empty() && status.observed_schedule != schedule {
        status.schedule_change_time = Some(timestamp(now_ms));
    }
    status.observed_schedule = schedule;
}

/// Returns the schedule; `None` while suspended. Validation has rejected unparsable ones.
fn schedule_of(spec: &CronJobSpec) -> Option<Schedule> {
    if spec.suspend { None } else { Schedule::parse(&spec.schedule, &spec.time_zone).ok() }
}

fn is_finished(record: &Record) -> bool {
    Job::from_object(&record.object)
        .is_some_and(|job| finished_condition(job.status.as_ref()).is_some())
}

fn has_succeeded(record: &Record) -> bool {
    let job = Job::from_object(&record.object);
    job.and_then(|job| finished_condition(job.status.as_ref()))
        .is_some_and(|end| end.r#type == COMPLETE)
}

/// Updates the status from the Jobs.
fn observe_jobs(jobs: &[&Arc<Record>], status: &mut CronJobStatus) {
    let active = jobs.iter().filter(|record| !is_finished(record) && !record.is_terminating());
    status.active = active.map(|record| reference(record)).collect();
    let completed = jobs
        .iter()
        .filter(|record| has_succeeded(record))
        .filter_map(|record| Job::from_object(&record.object)?.status.as_ref()?.completion_time);
    let last = completed.chain(status.last_successful_time).max_by_key(millis);
    status.last_successful_time = last;
}

/// Creates the Job for the most recent scheduled time, unless it exists.
fn create_due_job(
    input: PlanInput<'_>,
    spec: &CronJobSpec,
    schedule: &Schedule,
    jobs: &[&Arc<Record>],
    status: &mut CronJobStatus,
    plan: &mut Plan,
) {
    let since = status.last_schedule_time.as_ref().map(millis);
    let since = since.unwrap_or_else(|| created_ms(input.record));
    let since = since.max(status.schedule_change_time.as_ref().map_or(0, millis));
    plan.requeue_at(schedule.next_ms(since, input.now_ms));
    let Some(due) = schedule.last_ms(since, input.now_ms) else { return };
    let name = job_name(input.record, due);
    let key = Key::new(Kind::Job, &*input.record.key.namespace, &*name);
    if input.view.get(&key).is_some() {
        status.last_schedule_time = Some(timestamp(due));
        return;
    }
    let late_ms = input.now_ms - due;
    let deadline_ms = spec.starting_deadline_seconds.map(|seconds| u64::from(seconds) * 1_000);
    if deadline_ms.is_some_and(|deadline_ms| late_ms > deadline_ms) || !input.may_create() {
        return;
    }
    let running = jobs.iter().filter(|record| !is_finished(record) && !record.is_terminating());
    let running: Vec<_> = running.collect();
    match spec.concurrency_policy.as_str() {
        // The Job is created once the previous one has finished.
        "Forbid" if !running.is_empty() => return,
        "Replace" => running.iter().for_each(|record| plan.delete(record)),
        _ => {}
    }
    plan.create(new_job(input.record, spec, name));
}

fn job_name(cron: &Record, due_ms: u64) -> String {
    format!("{}{}", name_prefix(&cron.key.name, NAME_SUFFIX_LEN), due_ms / 60_000)
}

fn new_job(cron: &Record, spec: &CronJobSpec, name: String) -> Job {
    let template = spec.job_template.clone().unwrap_or_default();
    let template_metadata = template.metadata.unwrap_or_default();
    let metadata = ObjectMeta {
        name,
        namespace: cron.key.namespace.clone(),
        labels: template_metadata.labels,
        annotations: template_metadata.annotations,
        owner_references: vec![controlled_by(cron)],
        ..ObjectMeta::default()
    };
    Job { metadata: Some(metadata), spec: template.spec, ..Job::default() }
}

/// Deletes finished Jobs beyond the history limits for successful and failed ones.
fn prune_history(spec: &CronJobSpec, jobs: &[&Arc<Record>], plan: &mut Plan) {
    let finished =
        jobs.iter().copied().filter(|record| is_finished(record) && !record.is_terminating());
    let (mut succeeded, mut failed): (Vec<_>, Vec<_>) =
        finished.partition(|record| has_succeeded(record));
    let limits = [
        (&mut succeeded, spec.successful_jobs_history_limit.unwrap_or(3)),
        (&mut failed, spec.failed_jobs_history_limit.unwrap_or(1)),
    ];
    for (jobs, limit) in limits {
        jobs.sort_by_key(|record| created_ms(record));
        let keep_count = usize::try_from(limit).unwrap_or(usize::MAX);
        jobs[..jobs.len().saturating_sub(keep_count)].iter().for_each(|record| plan.delete(record));
    }
}

#[cfg(test)]
mod tests;
