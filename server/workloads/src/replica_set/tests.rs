//! Tests of the ReplicaSet controller against an in-memory registry that applies its plans.

use boss_proto::v1::{Pod, ReplicaSet};
use boss_server_controller::{Write, conditions};

use super::super::testing::TestCluster;

const WEB: &str = "kind: ReplicaSet
metadata: {name: web}
spec:
  replicas: 3
  template:
    metadata: {labels: {app: web}}
    spec: {sandboxClass: process, containers: [{command: [sleep, '9']}]}";

fn status(world: &TestCluster) -> [u32; 4] {
    let status = world.get::<ReplicaSet>("web").status.unwrap();
    [status.replicas, status.ready_replicas, status.available_replicas, status.terminating_replicas]
}

#[test]
fn missing_pods_are_created_with_an_owner_and_defaults() {
    let mut world = TestCluster::with(WEB);
    world.settle();
    let pods: Vec<Pod> = world.all();
    assert_eq!((pods.len(), status(&world)), (3, [3, 0, 0, 0]));
    let metadata = pods[0].metadata.as_ref().unwrap();
    assert!(metadata.name.starts_with("web-") && metadata.owner_references[0].controller);
    let spec = pods[0].spec.as_ref().unwrap();
    assert_eq!((&*spec.restart_policy, &*spec.isolation), ("Always", "sharedHost"));
    world.run_pods();
    world.settle();
    assert_eq!(status(&world), [3, 3, 3, 0]);
}

#[test]
fn a_set_scales_up_and_down_and_keeps_its_running_pods() {
    let mut world = TestCluster::with(WEB);
    world.settle();
    world.run_pods();
    world.edit::<ReplicaSet>("web", |set| set.spec.as_mut().unwrap().replicas = Some(5));
    world.settle();
    assert_eq!(world.all::<Pod>().len(), 5);
    world.edit::<ReplicaSet>("web", |set| set.spec.as_mut().unwrap().replicas = Some(3));
    world.settle();
    assert_eq!(world.pods(|phase| phase == "Running").len(), 3, "the pending pods were deleted");
    assert_eq!(world.all::<Pod>().len(), 3);
}

#[test]
fn failed_pods_are_replaced_with_backoff_and_pruned() {
    let mut world = TestCluster::with(&WEB.replace("replicas: 3", "replicas: 1"));
    world.settle();
    let mut backoffs = Vec::new();
    for _ in 0..12 {
        let record = world.pods(|phase| phase == "Pending").remove(0);
        world.report(&record, "Failed");
        world.settle();
        let mut backoff = 0;
        while world.pods(|phase| phase == "Pending").is_empty() {
            world.advance(1);
            world.settle();
            backoff += 1;
        }
        backoffs.push(backoff);
    }
    assert_eq!(backoffs[..4], [1, 2, 4, 8]);
    assert!(backoffs.iter().all(|pause| *pause <= 128), "{backoffs:?}");
    assert!(world.pods(|phase| phase == "Failed").len() <= super::FAILED_PODS_MAX);
}

#[test]
fn pods_are_adopted_and_released_by_their_labels() {
    let pod = "kind: Pod\nmetadata: {name: lone, labels: {app: web}}
spec: {sandboxClass: process, containers: [{command: [sleep]}]}\n---\n";
    let mut world = TestCluster::with(&format!("{pod}{WEB}"));
    world.settle();
    assert_eq!(world.all::<Pod>().len(), 3, "the existing pod was adopted");
    let owners = |world: &TestCluster| world.get::<Pod>("lone").metadata.unwrap().owner_references;
    assert_eq!(owners(&world)[0].name, "web");
    world.edit::<Pod>("lone", |pod| {
        pod.metadata.as_mut().unwrap().labels.insert("app".into(), "debug".into());
    });
    world.settle();
    assert_eq!((owners(&world).len(), world.all::<Pod>().len()), (0, 4));
}

#[test]
fn a_pod_counts_as_available_once_it_was_ready_for_long_enough() {
    let mut world =
        TestCluster::with(&WEB.replace("replicas: 3", "replicas: 1\n  minReadySeconds: 10"));
    world.settle();
    let pod = world.pods(|_| true).remove(0);
    let mut running = pod.pod().unwrap().clone();
    let status_of_pod = running.status.get_or_insert_default();
    status_of_pod.phase = "Running".into();
    let now = boss_base::clock::Clock::unix_millis(&*world.clock);
    status_of_pod.start_time = Some(conditions::timestamp(now));
    world.commit(Write::status(&pod, running)).unwrap();
    world.settle();
    assert_eq!(status(&world), [1, 1, 0, 0]);
    world.advance(10);
    world.settle();
    assert_eq!(status(&world), [1, 1, 1, 0]);
}

#[test]
fn the_size_of_a_plan_includes_adoptable_pods_but_not_those_of_other_workloads() {
    let mut world = TestCluster::with(WEB);
    world.create(&WEB.replace("web", "other"));
    world.settle();
    let size = |world: &TestCluster| {
        let set = world.record::<ReplicaSet>("web");
        (0..9).find(|count| super::ownership::has_at_most(&world.view(), &set, *count))
    };
    assert_eq!(size(&world), Some(3));
    world.create(
        "kind: Pod\nmetadata: {name: a, labels: {app: web}}\nspec: {containers: [{image: web}]}",
    );
    assert_eq!(size(&world), Some(4));
}
