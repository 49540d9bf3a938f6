//! Tests of StatefulSet updates and scale-downs during which pods fail or are deleted.

use boss_base::clock::Clock;
use boss_proto::v1::{Pod, StatefulSet, StatefulSetSpec};
use boss_raft_state::summary::is_ready;
use boss_server_controller::conditions::{self, DesiredCondition};
use proptest::prelude::*;

use super::super::testing::TestCluster;

const POLICIES: [&str; 2] = ["OrderedReady", "Parallel"];

fn new_set(replicas: usize, policy: &str, unavailable_max: usize) -> TestCluster {
    let mut world = TestCluster::with(&format!(
        "kind: StatefulSet\nmetadata: {{name: db}}\nspec:
  replicas: {replicas}
  podManagementPolicy: {policy}
  updateStrategy: {{rollingUpdate: {{maxUnavailable: '{unavailable_max}'}}}}
  template: {{metadata: {{labels: {{app: db}}}}, spec: {{containers: [{{image: v1}}]}}}}"
    ));
    world.settle();
    world
}

/// Creates a set whose pods are all available.
fn available_set(replicas: usize, policy: &str, unavailable_max: usize) -> TestCluster {
    let mut world = new_set(replicas, policy, unavailable_max);
    run_rounds(&mut world, "v1");
    world
}

/// Runs several rounds in which pods with the given image become ready as soon as they exist.
fn run_rounds(world: &mut TestCluster, working_image: &str) {
    for _ in 0..6 {
        for record in world.pods(|phase| phase == "Pending") {
            if image(record.pod().unwrap()) == working_image {
                set_ready(world, &record.key.name, true);
            }
        }
        world.advance(2);
        world.settle();
    }
}

fn set_ready(world: &mut TestCluster, name: &str, is_ready: bool) {
    let mut pod: Pod = world.get(name);
    let status = pod.status.get_or_insert_default();
    status.phase = "Running".to_owned();
    let ready_status = if is_ready { "True" } else { "False" };
    let condition =
        DesiredCondition { r#type: "Ready", status: ready_status, reason: "", message: "" };
    conditions::set(&mut status.conditions, condition, 1, world.clock.unix_millis());
    let record = world.record::<Pod>(name);
    world.report_status(&record, pod);
}

fn edit(world: &mut TestCluster, change: impl FnOnce(&mut StatefulSetSpec)) {
    world.edit::<StatefulSet>("db", |set| change(set.spec.as_mut().unwrap()));
    world.settle();
}

fn set_image(spec: &mut StatefulSetSpec, image: &str) {
    spec.template.as_mut().unwrap().spec.as_mut().unwrap().containers[0].image = image.to_owned();
}

fn image(pod: &Pod) -> String {
    pod.spec.as_ref().unwrap().containers[0].image.clone()
}

fn images(world: &TestCluster) -> Vec<String> {
    world.all::<Pod>().iter().map(image).collect()
}

fn ready_count(world: &TestCluster) -> usize {
    world.all::<Pod>().iter().filter(|pod| is_ready(pod)).count()
}

#[test]
fn pods_that_a_stalled_update_has_not_reached_keep_their_revision() {
    for policy in POLICIES {
        let mut world = available_set(3, policy, 1);
        edit(&mut world, |spec| set_image(spec, "bad"));
        set_ready(&mut world, "db-0", false);
        world.advance(3_600);
        world.settle();
        assert_eq!(images(&world), ["v1", "v1", "bad"], "{policy}");
        world.delete::<Pod>("db-0");
        world.delete::<Pod>("db-1");
        run_rounds(&mut world, "v1");
        assert_eq!(images(&world), ["v1", "v1", "bad"], "{policy}");
    }
}

#[test]
fn a_deleted_pod_returns_with_its_own_revision_among_three() {
    for policy in POLICIES {
        let mut world = available_set(3, policy, 1);
        edit(&mut world, |spec| set_image(spec, "v2"));
        set_ready(&mut world, "db-2", true);
        world.advance(2);
        world.settle();
        set_ready(&mut world, "db-1", true);
        world.advance(2);
        edit(&mut world, |spec| set_image(spec, "bad"));
        assert_eq!(images(&world), ["v1", "v2", "bad"], "{policy}");
        world.delete::<Pod>("db-1");
        world.settle();
        assert_eq!(images(&world), ["v1", "v2", "bad"], "{policy}");
    }
}

#[test]
fn raising_min_ready_seconds_or_the_partition_replaces_no_pod() {
    for policy in POLICIES {
        let mut world = available_set(3, policy, 1);
        edit(&mut world, |spec| {
            set_image(spec, "v2");
            spec.min_ready_seconds = 600;
        });
        assert_eq!(ready_count(&world), 3, "{policy}");
        edit(&mut world, |spec| spec.min_ready_seconds = 0);
        edit(&mut world, |spec| {
            spec.update_strategy.as_mut().unwrap().rolling_update.as_mut().unwrap().partition = 3;
        });
        assert_eq!(images(&world), ["v1", "v1", "v2"], "{policy}");
    }
}

#[test]
fn an_update_repairs_a_set_that_never_worked() {
    for policy in POLICIES {
        let mut world = new_set(3, policy, 1);
        edit(&mut world, |spec| set_image(spec, "v2"));
        run_rounds(&mut world, "v2");
        assert_eq!(ready_count(&world), 3, "{policy}");
    }
}

#[test]
fn a_pod_that_blocks_an_update_for_long_is_updated_first() {
    for policy in POLICIES {
        let mut world = available_set(3, policy, 1);
        set_ready(&mut world, "db-0", false);
        edit(&mut world, |spec| set_image(spec, "v2"));
        run_rounds(&mut world, "v2");
        assert_eq!(images(&world), ["v1"; 3], "{policy}");
        world.advance(60);
        world.settle();
        assert_eq!(images(&world), ["v2", "v1", "v1"], "{policy}");
        run_rounds(&mut world, "v2");
        assert_eq!(images(&world), ["v2"; 3], "{policy}");
    }
}

#[test]
fn a_pod_in_a_long_crash_loop_does_not_block_an_update() {
    for (restarts, expected) in [(6, "v1"), (7, "v2")] {
        let mut world = available_set(3, "OrderedReady", 1);
        let container = format!("{{restartCount: {restarts}, state: {{waiting: {{}}}}}}");
        world.report_yaml("db-0", &format!("{{phase: Running, containerStatuses: [{container}]}}"));
        edit(&mut world, |spec| set_image(spec, "v2"));
        assert_eq!(images(&world), [expected, "v1", "v1"]);
    }
}

#[test]
fn an_ordered_scale_down_halts_while_pods_are_unhealthy() {
    let mut world = available_set(3, "OrderedReady", 1);
    let names = ["db-0", "db-1", "db-2"];
    names.iter().for_each(|name| set_ready(&mut world, name, false));
    edit(&mut world, |spec| spec.replicas = Some(0));
    assert_eq!(images(&world).len(), 3);
    // The last pod may be the unhealthy one.
    names[..2].iter().for_each(|name| set_ready(&mut world, name, true));
    world.settle();
    assert_eq!(images(&world).len(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn no_update_exceeds_max_unavailable_and_each_one_finishes(
        policy in proptest::sample::select(&POLICIES[..]),
        unavailable_max in 1_usize..3,
        events in proptest::collection::vec((0..7, 0_usize..4), 1..16),
    ) {
        const REPLICAS: usize = 4;
        let mut world = available_set(REPLICAS, policy, unavailable_max);
        for (event, number) in events {
            let name = format!("db-{number}");
            let exists = world.pods(|_| true).iter().any(|pod| pod.key.name == name);
            match event {
                0 | 1 if exists => set_ready(&mut world, &name, event == 0),
                2 if exists => world.delete::<Pod>(&name),
                3 => world.advance([1, 2, 30, 90][number]),
                4 => world.start_pods(),
                _ => world.edit::<StatefulSet>("db", |set| {
                    let spec = set.spec.as_mut().unwrap();
                    set_image(spec, &format!("v{number}"));
                    spec.min_ready_seconds = if event == 5 { 20 } else { 0 };
                }),
            }
            let min_ready = ready_count(&world).min(REPLICAS - unavailable_max);
            world.settle();
            prop_assert!(ready_count(&world) >= min_ready, "{:?}", images(&world));
        }
        edit(&mut world, |spec| {
            set_image(spec, "last");
            spec.min_ready_seconds = 0;
        });
        for _ in 0..=REPLICAS {
            world.advance(60);
            run_rounds(&mut world, "last");
        }
        prop_assert_eq!((ready_count(&world), images(&world)), (REPLICAS, vec!["last".to_owned(); REPLICAS]));
    }
}
