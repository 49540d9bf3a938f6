//! Tests of DaemonSets as nodes are added, changed and removed.

use boss_proto::{
    kind::Kind,
    v1::{DaemonSet, Node, NodeStatus, Pod, Taint},
};
use boss_server_controller::Write;
use boss_server_test_cluster::node;

use super::{
    super::{reconciler::affected_workloads, testing::TestCluster},
    DaemonSets,
};

const SET: &str = "kind: DaemonSet
metadata: {name: logs}
spec:
  template:
    metadata: {labels: {app: logs}}
    spec: {sandboxClass: process, nodeSelector: {disk: fast}, containers: [{command: [sleep, '1']}]}";

fn cluster() -> TestCluster {
    let nodes = [
        node("n1", ", labels: {disk: fast}"),
        node("n2", ", labels: {disk: fast}"),
        node("n3", ""),
    ];
    let mut world = TestCluster::with(&format!("{}\n---\n{SET}", nodes.join("\n---\n")));
    world.settle();
    world
}

fn selected_nodes(world: &TestCluster) -> Vec<String> {
    let selected_node =
        |pod: &Pod| pod.spec.as_ref().unwrap().node_selector[super::HOSTNAME].clone();
    let mut nodes: Vec<_> = world.all::<Pod>().iter().map(selected_node).collect();
    nodes.sort();
    nodes
}

#[test]
fn every_eligible_node_gets_one_pod_including_nodes_added_later() {
    let mut world = cluster();
    assert_eq!(selected_nodes(&world), ["n1", "n2"]);
    world.create(&node("n4", ", labels: {disk: fast}"));
    world.settle();
    assert_eq!(selected_nodes(&world), ["n1", "n2", "n4"]);
    let view = world.view();
    let label = |name: &str| {
        let key = boss_proto::key::Key::cluster(Kind::Node, name);
        view.get(&key).unwrap().metadata().labels[super::HOSTNAME].clone()
    };
    assert_eq!(label("n4"), "n4");
    let status = world.get::<DaemonSet>("logs").status.unwrap();
    assert_eq!((status.desired_number_scheduled, status.number_ready), (3, 0));
    let record = view.list(Kind::Node, None).next().unwrap();
    assert!(
        boss_proto::object::Resource::from_object(&record.object)
            .is_some_and(|node: &Node| node.metadata.is_some())
    );
}

#[test]
fn a_new_template_is_rolled_out_one_node_at_a_time() {
    let mut world = cluster();
    world.run_pods();
    world.settle();
    world.edit::<DaemonSet>("logs", |set| {
        let template = set.spec.as_mut().unwrap().template.as_mut().unwrap();
        template.spec.as_mut().unwrap().containers[0].command[1] = "2".into();
    });
    let mut min_running = usize::MAX;
    for _ in 0..10 {
        world.settle();
        min_running = min_running.min(world.pods(|phase| phase == "Running").len());
        world.run_pods();
    }
    let commands: Vec<_> = world
        .all::<Pod>()
        .iter()
        .map(|pod| pod.spec.as_ref().unwrap().containers[0].command[1].clone())
        .collect();
    assert_eq!((min_running, commands), (1, vec!["2".to_owned(); 2]));
}

#[test]
fn without_a_probe_a_new_pod_must_keep_running_before_the_next_one_is_replaced() {
    let mut world = cluster();
    world.run_pods();
    world.settle();
    world.edit::<DaemonSet>("logs", |set| {
        let template = set.spec.as_mut().unwrap().template.as_mut().unwrap();
        template.spec.as_mut().unwrap().containers[0].command[1] = "2".into();
    });
    let old_pod_count = |world: &TestCluster| {
        let is_old = |pod: &Pod| pod.spec.as_ref().unwrap().containers[0].command[1] == "1";
        world.all::<Pod>().iter().filter(|pod| is_old(pod)).count()
    };
    world.settle();
    world.start_pods();
    world.settle();
    assert_eq!(old_pod_count(&world), 1);
    world.advance(2);
    world.settle();
    assert_eq!(old_pod_count(&world), 0);
}

fn taint(world: &mut TestCluster, name: &str, effect: &str) {
    world.edit::<Node>(name, |node| {
        let taint = Taint { key: "repair".into(), value: String::new(), effect: effect.into() };
        node.spec.get_or_insert_default().taints = vec![taint];
    });
    world.settle();
}

/// Writes a node's status, and returns whether that triggers the controller.
fn report_node(world: &mut TestCluster, name: &str, change: impl FnOnce(&mut NodeStatus)) -> bool {
    let before = world.view().revision();
    let record = world.record::<Node>(name);
    let mut node = record.node().unwrap().clone();
    change(node.status.as_mut().unwrap());
    world.commit(Write::status(&record, node)).unwrap();
    let view = world.view();
    view.history()
        .all_after(before)
        .any(|event| !affected_workloads::<DaemonSets>(&view, event).is_empty())
}

#[test]
fn a_node_that_reports_its_providers_after_it_registered_wakes_the_controller() {
    let mut world = cluster();
    let providers = world.record::<Node>("n1").node().unwrap().status.clone().unwrap();
    world.create("kind: Node\nmetadata: {name: n4, labels: {disk: fast}}\nstatus: {}");
    world.settle();
    assert_eq!(selected_nodes(&world), ["n1", "n2"]);
    assert!(report_node(&mut world, "n4", |status| *status = providers));
    world.settle();
    assert_eq!(selected_nodes(&world), ["n1", "n2", "n4"]);
    assert!(!report_node(&mut world, "n4", |status| status.images.push(Default::default())));
}

#[test]
fn no_schedule_keeps_new_pods_away_and_only_no_execute_removes_one() {
    let mut world = cluster();
    world.run_pods();
    taint(&mut world, "n2", "NoSchedule");
    assert_eq!(selected_nodes(&world), ["n1", "n2"]);
    let status = world.get::<DaemonSet>("logs").status.unwrap();
    assert_eq!((status.desired_number_scheduled, status.number_misscheduled), (1, 1));
    taint(&mut world, "n2", "NoExecute");
    assert_eq!(selected_nodes(&world), ["n1"]);
    taint(&mut world, "n2", "NoSchedule");
    assert_eq!(selected_nodes(&world), ["n1"]);
}

#[test]
fn a_pod_stays_while_its_provider_is_unhealthy_and_is_deleted_when_the_labels_change() {
    let mut world = cluster();
    report_node(&mut world, "n2", |status| {
        status.runtime_capabilities.as_mut().unwrap().providers[0].healthy = false;
    });
    world.settle();
    assert_eq!(selected_nodes(&world), ["n1", "n2"]);
    world.edit::<Node>("n2", |node| drop(node.metadata.as_mut().unwrap().labels.remove("disk")));
    world.settle();
    assert_eq!(selected_nodes(&world), ["n1"]);
}

#[test]
fn a_cordoned_node_gets_its_pod_and_every_update() {
    let mut world =
        TestCluster::with(&format!("{}\n---\n{SET}", node("n1", ", labels: {disk: fast}")));
    world.edit::<Node>("n1", |node| node.spec.get_or_insert_default().unschedulable = true);
    world.settle();
    let first = world.pods(|_| true).remove(0).key.name.clone();
    world.bind(&first, "n1").unwrap();
    world.edit::<DaemonSet>("logs", |set| {
        let template = set.spec.as_mut().unwrap().template.as_mut().unwrap();
        template.spec.as_mut().unwrap().containers[0].command[1] = "2".into();
    });
    world.settle();
    assert!(world.record::<Pod>(&first).is_terminating());
}

#[test]
fn with_a_surge_one_node_at_a_time_has_two_pods_and_none_has_no_pod() {
    let mut world = cluster();
    world.run_pods();
    world.settle();
    world.edit::<DaemonSet>("logs", |set| {
        let spec = set.spec.as_mut().unwrap();
        let steps = spec.update_strategy.as_mut().unwrap().rolling_update.as_mut().unwrap();
        (steps.max_surge, steps.max_unavailable) = ("1".into(), "0".into());
        let template = spec.template.as_mut().unwrap();
        template.spec.as_mut().unwrap().containers[0].command[1] = "2".into();
    });
    let (mut min_running, mut max_pods) = (usize::MAX, 0);
    for _ in 0..10 {
        world.settle();
        min_running = min_running.min(world.pods(|phase| phase == "Running").len());
        max_pods = max_pods.max(world.all::<Pod>().len());
        world.run_pods();
    }
    let is_new = |pod: &Pod| pod.spec.as_ref().unwrap().containers[0].command[1] == "2";
    assert!(world.all::<Pod>().iter().all(is_new));
    assert_eq!((min_running, max_pods), (2, 3));
    assert_eq!(selected_nodes(&world), ["n1", "n2"]);
}
