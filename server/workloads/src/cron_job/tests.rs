//! Tests of CronJobs in simulated time.

use boss_proto::v1::{CronJob, Job};

use super::super::testing::TestCluster;

fn cron(fields: &str) -> String {
    format!(
        "kind: CronJob\nmetadata: {{name: tick}}\nspec:\n  schedule: '*/10 * * * *'\n  {fields}
  jobTemplate:\n    spec:\n      template:
        spec: {{sandboxClass: process, containers: [{{command: [sleep, '1']}}]}}"
    )
}

/// Advances the clock by ten minutes, and returns the number of Jobs.
fn advance_one_period(world: &mut TestCluster) -> usize {
    world.advance(600);
    world.settle();
    world.all::<Job>().len()
}

fn complete_pods(world: &mut TestCluster) {
    for record in world.pods(|phase| phase == "Pending") {
        world.report(&record, "Succeeded");
    }
    world.settle();
}

#[test]
fn each_scheduled_time_creates_one_job_and_history_is_pruned() {
    let mut world = TestCluster::with(&cron("concurrencyPolicy: Allow"));
    world.settle();
    assert_eq!(world.all::<Job>().len(), 0, "no job is due yet");
    let mut counts = Vec::new();
    for _ in 0..6 {
        counts.push(advance_one_period(&mut world));
        complete_pods(&mut world);
    }
    assert_eq!(counts, [1, 2, 3, 4, 4, 4]);
    assert_eq!(world.all::<Job>().len(), 3);
    let status = world.get::<CronJob>("tick").status.unwrap();
    assert!(status.active.is_empty() && status.last_successful_time.is_some());
}

#[test]
fn the_concurrency_policy_allows_forbids_or_replaces_a_running_job() {
    for (policy, expected) in [("Allow", 2), ("Forbid", 1), ("Replace", 1)] {
        let mut world = TestCluster::with(&cron(&format!("concurrencyPolicy: {policy}")));
        world.settle();
        advance_one_period(&mut world);
        let first = world.all::<Job>().remove(0).metadata.unwrap().name;
        assert_eq!(advance_one_period(&mut world), expected, "{policy}");
        let still_exists =
            world.all::<Job>().iter().any(|job| job.metadata.as_ref().unwrap().name == first);
        assert_eq!(still_exists, policy != "Replace", "{policy}");
        if policy == "Forbid" {
            complete_pods(&mut world);
            assert_eq!(world.all::<Job>().len(), 2, "the delayed job is created");
        }
    }
}

#[test]
fn only_the_last_missed_time_runs_and_only_within_its_deadline() {
    let mut world = TestCluster::with(&cron("suspend: true"));
    let resume = |world: &mut TestCluster| {
        world.edit::<CronJob>("tick", |cron| cron.spec.as_mut().unwrap().suspend = false);
        world.settle();
        world.all::<Job>().len()
    };
    world.settle();
    world.advance(6_000);
    world.settle();
    assert_eq!(resume(&mut world), 1);
    let mut world = TestCluster::with(&cron("suspend: true\n  startingDeadlineSeconds: 5"));
    // Ten seconds after one of the schedule's times.
    world.advance(610 - 1_000 % 600);
    assert_eq!(resume(&mut world), 0);
    assert_eq!(advance_one_period(&mut world), 0);
    world.advance(590);
    world.settle();
    assert_eq!(world.all::<Job>().len(), 1);
}

#[test]
fn a_changed_schedule_or_time_zone_first_runs_at_its_next_time() {
    for (schedule, zone) in [("0 1 * * *", ""), ("0 3 * * *", "Etc/GMT-2")] {
        let mut world = TestCluster::with(&cron("").replace("*/10 * * * *", "0 3 * * *"));
        world.settle();
        world.advance(2 * 3_600);
        world.edit::<CronJob>("tick", |cron| {
            let spec = cron.spec.as_mut().unwrap();
            (spec.schedule, spec.time_zone) = (schedule.into(), zone.into());
        });
        assert_eq!(advance_one_period(&mut world), 0, "{schedule} {zone}");
        world.advance(23 * 3_600);
        assert_eq!(advance_one_period(&mut world), 1, "{schedule} {zone}");
    }
}

#[test]
fn an_interval_counts_from_the_creation_and_does_not_drift() {
    let mut world = TestCluster::with(&cron(""));
    world
        .edit::<CronJob>("tick", |cron| cron.spec.as_mut().unwrap().schedule = "@every 15m".into());
    world.settle();
    assert_eq!([(); 6].map(|()| advance_one_period(&mut world)), [0, 1, 2, 2, 3, 4]);
}

#[test]
fn a_schedule_that_never_fires_creates_no_job() {
    let mut world = TestCluster::with(&cron("").replace("*/10 * * * *", "0 0 31 2 *"));
    world.advance(400 * 24 * 3_600);
    assert_eq!(advance_one_period(&mut world), 0);
}
