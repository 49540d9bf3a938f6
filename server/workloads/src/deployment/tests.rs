//! Tests of Deployments and their ReplicaSets, in a simulated registry that applies each plan.

use boss_proto::v1::{Deployment, Pod, ReplicaSet};

use super::super::testing::TestCluster;

const WEB: &str = "kind: Deployment
metadata: {name: web}
spec:
  replicas: 4
  template:
    metadata: {labels: {app: web}}
    spec: {sandboxClass: process, containers: [{command: [sleep, '1']}]}";

fn set_command(world: &mut TestCluster, text: &str) {
    world.edit::<Deployment>("web", |deployment| {
        let template = deployment.spec.as_mut().unwrap().template.as_mut().unwrap();
        template.spec.as_mut().unwrap().containers[0].command[1] = text.to_owned();
    });
}

fn condition(world: &TestCluster, name: &str) -> (String, String) {
    let status = world.get::<Deployment>("web").status.unwrap();
    let condition =
        status.conditions.into_iter().find(|condition| condition.r#type == name).unwrap();
    (condition.status, condition.reason)
}

fn commands(world: &TestCluster) -> Vec<String> {
    let pods: Vec<Pod> = world.all();
    let mut commands: Vec<_> = pods
        .iter()
        .map(|pod| pod.spec.as_ref().unwrap().containers[0].command[1].clone())
        .collect();
    commands.sort();
    commands
}

/// Runs the rollout until every pod runs and nothing changes. Returns the minimum number of running
/// pods and the maximum number of pods.
fn run_rollout(world: &mut TestCluster) -> (usize, usize) {
    let mut min_running = usize::MAX;
    let mut max_total = 0;
    for _ in 0..50 {
        world.settle();
        let waiting = world.pods(|phase| phase == "Pending");
        min_running = min_running.min(world.pods(|phase| phase == "Running").len());
        max_total = max_total.max(world.all::<Pod>().len());
        let Some(next) = waiting.first() else { return (min_running, max_total) };
        world.report(next, "Running");
    }
    panic!("the rollout did not complete");
}

#[test]
fn a_new_template_replaces_pods_gradually_and_a_rollback_reuses_the_old_set() {
    let mut world = TestCluster::with(WEB);
    run_rollout(&mut world);
    assert_eq!(
        (commands(&world), condition(&world, "Available").0),
        (vec!["1".to_owned(); 4], "True".into())
    );
    set_command(&mut world, "2");
    assert_eq!(
        run_rollout(&mut world),
        (3, 5),
        "at most one pod above and one below the desired count"
    );
    assert_eq!(commands(&world), ["2"; 4]);
    assert_eq!(condition(&world, "Progressing").1, "NewReplicaSetAvailable");
    set_command(&mut world, "1");
    run_rollout(&mut world);
    assert_eq!(commands(&world), ["1"; 4]);
    let sets: Vec<ReplicaSet> = world.all();
    let mut revisions: Vec<_> = sets
        .iter()
        .map(|set| set.metadata.as_ref().unwrap().annotations[super::REVISION].clone())
        .collect();
    revisions.sort();
    assert_eq!(revisions, ["2", "3"], "the first set is the newest again");
}

#[test]
fn recreate_starts_nothing_new_before_the_last_old_pod_is_gone() {
    let mut world = TestCluster::with(
        &format!("{WEB}\n  strategy: {{type: Recreate}}")
            .replace("metadata: {labels", "metadata: {finalizers: [test/slow], labels"),
    );
    run_rollout(&mut world);
    set_command(&mut world, "2");
    world.settle();
    let stopping = world.pods(|_| true);
    assert_eq!(commands(&world), ["1"; 4]);
    assert!(stopping.iter().all(|pod| pod.is_terminating()));
    for record in stopping {
        let name = record.key.name.clone();
        assert_eq!(commands(&world).iter().filter(|command| *command == "2").count(), 0);
        world.edit::<Pod>(&name, |pod| pod.metadata.as_mut().unwrap().finalizers.clear());
        world.settle();
    }
    run_rollout(&mut world);
    assert_eq!(commands(&world), ["2"; 4]);
}

#[test]
fn a_broken_template_keeps_enough_old_pods_and_is_reported_after_its_deadline() {
    let mut world = TestCluster::with(&format!("{WEB}\n  progressDeadlineSeconds: 60"));
    run_rollout(&mut world);
    set_command(&mut world, "broken");
    world.settle();
    assert_eq!(world.pods(|phase| phase == "Running").len(), 3);
    assert_eq!(condition(&world, "Progressing").0, "True");
    world.advance(61);
    world.settle();
    assert_eq!(
        condition(&world, "Progressing"),
        ("False".into(), "ProgressDeadlineExceeded".into())
    );
    assert_eq!(world.pods(|phase| phase == "Running").len(), 3);
    world.edit::<Deployment>("web", |deployment| {
        deployment.spec.as_mut().unwrap().replicas = Some(8);
    });
    world.settle();
    assert!(
        commands(&world).iter().filter(|command| *command == "1").count() >= 5,
        "{:?}",
        commands(&world)
    );
    set_command(&mut world, "1");
    run_rollout(&mut world);
    assert_eq!(commands(&world), ["1"; 8]);
}

#[test]
fn a_paused_deployment_is_scaled_but_not_rolled() {
    let mut world = TestCluster::with(WEB);
    run_rollout(&mut world);
    world.edit::<Deployment>("web", |deployment| deployment.spec.as_mut().unwrap().paused = true);
    set_command(&mut world, "2");
    run_rollout(&mut world);
    assert_eq!(
        (commands(&world), condition(&world, "Progressing").0),
        (vec!["1".to_owned(); 4], "Unknown".into())
    );
    world.edit::<Deployment>("web", |deployment| {
        deployment.spec.as_mut().unwrap().replicas = Some(6);
    });
    run_rollout(&mut world);
    assert_eq!(commands(&world), ["1"; 6]);
    world.edit::<Deployment>("web", |deployment| deployment.spec.as_mut().unwrap().paused = false);
    run_rollout(&mut world);
    assert_eq!(commands(&world), ["2"; 6]);
}

#[test]
fn old_sets_are_kept_up_to_the_revision_history_limit() {
    let mut world = TestCluster::with(&format!("{WEB}\n  revisionHistoryLimit: 2"));
    for number in 1..6 {
        set_command(&mut world, &number.to_string());
        run_rollout(&mut world);
    }
    assert_eq!(world.all::<ReplicaSet>().len(), 3);
}

#[test]
fn a_deployment_can_be_scaled_to_zero_and_back() {
    let mut world = TestCluster::with(WEB);
    run_rollout(&mut world);
    for replicas in [0, 7, 1] {
        world.edit::<Deployment>("web", |deployment| {
            deployment.spec.as_mut().unwrap().replicas = Some(replicas);
        });
        run_rollout(&mut world);
        assert_eq!(commands(&world).len(), usize::try_from(replicas).unwrap());
    }
}

#[test]
fn a_paused_deployment_scales_up_from_zero_with_the_template_that_it_ran() {
    for strategy in ["RollingUpdate", "Recreate"] {
        let spec = format!("replicas: 4\n  strategy: {{type: {strategy}}}");
        let mut world = TestCluster::with(&WEB.replace("replicas: 4", &spec));
        run_rollout(&mut world);
        world.edit::<Deployment>("web", |deployment| {
            deployment.spec.as_mut().unwrap().paused = true
        });
        set_command(&mut world, "2");
        for replicas in [0, 2, 3] {
            world.edit::<Deployment>("web", |deployment| {
                deployment.spec.as_mut().unwrap().replicas = Some(replicas);
            });
            run_rollout(&mut world);
            assert_eq!(commands(&world), vec!["1"; replicas as usize], "{strategy}");
        }
    }
}

#[test]
fn the_current_set_follows_the_annotations_and_preserved_fields_without_a_rollout() {
    let mut world = TestCluster::with(WEB);
    run_rollout(&mut world);
    world.edit::<Deployment>("web", |deployment| {
        let metadata = deployment.metadata.as_mut().unwrap();
        metadata.annotations.insert("team".into(), "a".into());
        metadata
            .preserved_fields
            .insert("/spec/template/spec/os".into(), r#"{"name":"linux"}"#.into());
    });
    world.settle();
    let deployment = world.get::<Deployment>("web");
    let sets = world.all::<ReplicaSet>();
    let [set] = &sets[..] else { panic!("{sets:?}") };
    let deployment_metadata = deployment.metadata.unwrap();
    let inherited = set.metadata.as_ref().unwrap();
    assert_eq!((&*inherited.annotations["team"], inherited.preserved_fields.len()), ("a", 1));
    assert_eq!(inherited.preserved_fields, deployment_metadata.preserved_fields);
    assert_eq!(deployment.status.unwrap().revision, 1);
}
