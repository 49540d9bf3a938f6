//! Tests of Jobs, in a simulated registry that applies each plan.

use boss_proto::v1::{Job, Pod};
use boss_server_controller::Write;
use boss_server_objects::jobs;
use boss_server_test_cluster::node;

use super::super::testing::TestCluster;

fn job(fields: &str) -> String {
    format!(
        "kind: Job\nmetadata: {{name: sum}}\nspec:\n  {fields}\n  template:
    spec: {{sandboxClass: process, containers: [{{command: [true]}}]}}"
    )
    .replace("[true]", "['true']")
}

fn outcome(world: &TestCluster) -> Option<(String, String)> {
    let status = world.get::<Job>("sum").status;
    jobs::finished_condition(status.as_ref()).map(|end| (end.r#type.clone(), end.reason.clone()))
}

/// Terminates the pending pods, each with the phase that `phase_of` returns for its index. Returns
/// their number.
fn finish_pods(world: &mut TestCluster, phase_of: impl Fn(usize) -> &'static str) -> usize {
    let waiting = world.pods(|phase| phase == "Pending");
    waiting
        .iter()
        .enumerate()
        .for_each(|(position, record)| world.report(record, phase_of(position)));
    world.settle();
    waiting.len()
}

#[test]
fn a_job_runs_exactly_as_many_pods_as_it_needs() {
    let mut world = TestCluster::with(&job("completions: 5\n  parallelism: 2"));
    world.settle();
    let mut rounds = Vec::new();
    while outcome(&world).is_none() {
        rounds.push(finish_pods(&mut world, |_| "Succeeded"));
    }
    assert_eq!(rounds, [2, 2, 1]);
    assert_eq!(outcome(&world), Some(("Complete".into(), "CompletionsReached".into())));
    assert_eq!(
        (world.get::<Job>("sum").status.unwrap().succeeded, world.all::<Pod>().len()),
        (5, 5)
    );
}

#[test]
fn a_counted_pod_still_counts_after_it_is_deleted() {
    let mut world = TestCluster::with(&job("completions: 2"));
    world.settle();
    finish_pods(&mut world, |_| "Succeeded");
    let done = world.pods(|phase| phase == "Succeeded").remove(0);
    world.commit(Write::delete(&done)).unwrap();
    world.settle();
    finish_pods(&mut world, |_| "Succeeded");
    assert_eq!(outcome(&world).unwrap().0, "Complete");
    assert_eq!(world.all::<Pod>().len(), 1);
}

#[test]
fn failures_are_retried_with_exponential_backoff_up_to_the_limit() {
    let mut world = TestCluster::with(&job("backoffLimit: 2"));
    world.settle();
    let mut backoffs = Vec::new();
    finish_pods(&mut world, |_| "Failed");
    while outcome(&world).is_none() {
        let mut backoff = 0;
        while world.pods(|phase| phase == "Pending").is_empty() {
            world.advance(1);
            world.settle();
            backoff += 1;
        }
        backoffs.push(backoff);
        finish_pods(&mut world, |_| "Failed");
    }
    assert_eq!(backoffs, [1, 2]);
    assert_eq!(outcome(&world), Some(("Failed".into(), "BackoffLimitExceeded".into())));
    assert_eq!(world.all::<Pod>().len(), 3);
}

#[test]
fn each_index_of_an_indexed_job_is_completed_once() {
    let mut world =
        TestCluster::with(&job("completions: 4\n  parallelism: 4\n  completionMode: Indexed"));
    world.settle();
    let index = |pod: &Pod| {
        let container = &pod.spec.as_ref().unwrap().containers[0];
        assert_eq!(container.env[0].name, "JOB_COMPLETION_INDEX");
        container.env[0].value.clone()
    };
    let mut indexes: Vec<_> = world.all::<Pod>().iter().map(index).collect();
    indexes.sort();
    assert_eq!(indexes, ["0", "1", "2", "3"]);
    finish_pods(&mut world, |position| if position == 1 { "Failed" } else { "Succeeded" });
    assert_eq!(world.get::<Job>("sum").status.unwrap().completed_indexes, "0,2-3");
    world.advance(1);
    world.settle();
    let retried = world.pods(|phase| phase == "Pending");
    assert_eq!((retried.len(), index(retried[0].pod().unwrap())), (1, "1".to_owned()));
    finish_pods(&mut world, |_| "Succeeded");
    assert_eq!(outcome(&world).unwrap().0, "Complete");
}

#[test]
fn a_job_fails_at_its_deadline_and_is_deleted_after_its_ttl() {
    let mut world =
        TestCluster::with(&job("activeDeadlineSeconds: 30\n  ttlSecondsAfterFinished: 60"));
    world.settle();
    world.run_pods();
    world.advance(30);
    world.settle();
    assert_eq!(outcome(&world).unwrap().1, "DeadlineExceeded");
    assert_eq!(world.all::<Pod>().len(), 0, "running pods were deleted");
    world.advance(60);
    world.settle();
    assert_eq!(world.all::<Job>().len(), 0);
}

#[test]
fn a_suspended_job_has_no_pods_and_resumes_with_its_progress() {
    let mut world = TestCluster::with(&job("completions: 3"));
    world.settle();
    finish_pods(&mut world, |_| "Succeeded");
    world.edit::<Job>("sum", |job| job.spec.as_mut().unwrap().suspend = true);
    world.settle();
    assert_eq!(world.pods(|phase| phase == "Pending").len(), 0);
    world.edit::<Job>("sum", |job| job.spec.as_mut().unwrap().suspend = false);
    world.settle();
    finish_pods(&mut world, |_| "Succeeded");
    finish_pods(&mut world, |_| "Succeeded");
    assert_eq!(
        (outcome(&world).unwrap().0, world.get::<Job>("sum").status.unwrap().succeeded),
        ("Complete".into(), 3)
    );
}

/// Creates a Job whose first pod runs on a node. Returns the world and that pod's name.
fn with_running_pod(manifest: &str) -> (TestCluster, String) {
    let mut world = TestCluster::with(&format!("{}\n---\n{manifest}", node("n1", "")));
    world.settle();
    let name = pod_names(&world).remove(0);
    world.bind(&name, "n1").unwrap();
    world.run_pods();
    world.settle();
    (world, name)
}

fn pod_names(world: &TestCluster) -> Vec<String> {
    world.pods(|_| true).iter().map(|record| record.key.name.clone()).collect()
}

fn failed_count(world: &TestCluster) -> u32 {
    world.get::<Job>("sum").status.unwrap().failed
}

fn exit_status(code: i32, conditions: &str) -> String {
    format!(
        "{{phase: Failed, conditions: [{conditions}],
  containerStatuses: [{{name: main, state: {{terminated: {{exitCode: {code}}}}}}}]}}"
    )
}

const POLICY: &str = "backoffLimit: 1
  podFailurePolicy:
    rules:
    - {action: Ignore, onPodConditions: [{type: DisruptionTarget}]}
    - {action: Count, onExitCodes: {operator: In, values: [1]}}
    - {action: Ignore, onExitCodes: {containerName: main, operator: In, values: [1, 75]}}
    - {action: FailJob, onExitCodes: {operator: NotIn, values: [2]}}";

#[test]
fn a_deleted_pod_counts_as_failed_while_it_still_runs() {
    let (mut world, name) = with_running_pod(&job("backoffLimit: 0"));
    world.delete::<Pod>(&name);
    world.settle();
    assert_eq!((pod_names(&world), failed_count(&world)), (vec![name], 1));
    assert_eq!(outcome(&world).unwrap().1, "BackoffLimitExceeded");
}

#[test]
fn a_pod_that_is_deleted_while_no_controller_runs_is_still_counted() {
    for (phase, expected) in [("Running", "Failed"), ("Succeeded", "Complete")] {
        let mut world = TestCluster::with(&job("backoffLimit: 0"));
        world.settle();
        let pod = world.pods(|_| true).remove(0);
        world.report(&pod, phase);
        // Without a node there is no agent to wait for.
        world.delete::<Pod>(&pod.key.name);
        world.settle();
        assert_eq!((pod_names(&world), outcome(&world).unwrap().0), (vec![], expected.to_owned()));
    }
}

#[test]
fn with_no_retries_the_agent_does_not_restart_a_failed_container() {
    let manifest = job("backoffLimit: 0").replace("{sandbox", "{restartPolicy: OnFailure, sandbox");
    let (world, name) = with_running_pod(&manifest);
    assert_eq!(world.get::<Pod>(&name).spec.unwrap().restart_policy, "Never");
}

#[test]
fn restarts_of_containers_and_init_containers_count_up_to_the_limit() {
    let manifest = job("backoffLimit: 2").replace("{sandbox", "{restartPolicy: OnFailure, sandbox");
    for list in ["containerStatuses", "initContainerStatuses"] {
        let (mut world, name) = with_running_pod(&manifest);
        for (restarts, has_ended) in [(1, false), (2, true)] {
            let status = format!("{{phase: Pending, {list}: [{{restartCount: {restarts}}}]}}");
            world.report_yaml(&name, &status);
            world.settle();
            assert_eq!(outcome(&world).is_some(), has_ended, "{list} {restarts}");
        }
    }
}

#[test]
fn the_first_matching_rule_of_the_failure_policy_decides() {
    let init = "{phase: Failed, initContainerStatuses: [{name: setup, state: {terminated: {exitCode: 75}}}]}";
    for (status, failures, reason) in [
        (exit_status(42, "{type: DisruptionTarget, status: 'True'}"), 0, None),
        (exit_status(42, "{type: DisruptionTarget, status: 'False'}"), 1, Some("PodFailurePolicy")),
        (exit_status(1, ""), 1, None),
        (exit_status(75, ""), 0, None),
        (exit_status(2, ""), 1, None),
        (exit_status(0, ""), 1, None),
        (init.to_owned(), 1, Some("PodFailurePolicy")),
    ] {
        let (mut world, name) = with_running_pod(&job(POLICY));
        world.report_yaml(&name, &status);
        world.settle();
        world.advance(1);
        world.settle();
        let ended = outcome(&world).map(|end| end.1);
        assert_eq!((failed_count(&world), ended.as_deref()), (failures, reason), "{status}");
        assert_eq!(pod_names(&world).len(), if reason.is_some() { 1 } else { 2 }, "{status}");
    }
}

#[test]
fn with_the_replacement_policy_failed_a_deleted_pod_is_replaced_when_it_has_stopped() {
    let indexed = "completions: 2\n  parallelism: 2\n  completionMode: Indexed\n  podReplacementPolicy: Failed";
    for fields in [POLICY, "podReplacementPolicy: Failed", indexed] {
        let (mut world, name) = with_running_pod(&job(fields));
        let before = pod_names(&world);
        world.delete::<Pod>(&name);
        world.advance(3_600);
        world.settle();
        assert_eq!((pod_names(&world), failed_count(&world)), (before.clone(), 0), "{fields}");
        assert_eq!(world.get::<Job>("sum").status.unwrap().terminating, 1);
        world.report_yaml(&name, &exit_status(1, ""));
        world.settle();
        assert_eq!(
            (pod_names(&world).len(), failed_count(&world)),
            (before.len() + 1, 1),
            "{fields}"
        );
    }
}

#[test]
fn a_deleted_pod_without_a_final_status_is_counted_after_its_grace_period() {
    use boss_proto::{raft::v1 as log, v1::Preconditions};

    let (mut world, name) = with_running_pod(&job("podReplacementPolicy: Failed"));
    world.delete::<Pod>(&name);
    let pod = world.record::<Pod>(&name);
    let key = Some(pod.key.to_proto());
    let deletion = log::Delete { key, absence_proven: true, ..Default::default() };
    let uid = Some(pod.metadata().uid.clone());
    let operation = log::Operation {
        action: Some(log::operation::Action::Delete(deletion)),
        preconditions: Some(Preconditions { uid, resource_version: None }),
        ..Default::default()
    };
    world.commit(Write::admitted(operation)).unwrap();
    world.settle();
    assert_eq!((pod_names(&world), failed_count(&world)), (vec![name.clone()], 0));
    world.advance(60);
    world.settle();
    assert_eq!((pod_names(&world).contains(&name), failed_count(&world)), (false, 1));
}

#[test]
fn pods_that_the_job_scales_down_are_not_failures() {
    let mut world = TestCluster::with(&job("backoffLimit: 0\n  completions: 3\n  parallelism: 3"));
    world.settle();
    world.edit::<Job>("sum", |job| job.spec.as_mut().unwrap().parallelism = Some(1));
    world.settle();
    assert_eq!((pod_names(&world).len(), failed_count(&world)), (1, 0));
    world.edit::<Job>("sum", |job| job.spec.as_mut().unwrap().suspend = true);
    world.settle();
    assert_eq!((pod_names(&world).len(), failed_count(&world), outcome(&world)), (0, 0, None));
}

#[test]
fn a_pod_does_not_wait_for_a_deleted_job() {
    let mut world = TestCluster::with(&job(""));
    world.settle();
    world.delete::<Job>("sum");
    let name = &pod_names(&world)[0];
    world.delete::<Pod>(name);
    world.settle();
    assert_eq!(pod_names(&world), [""; 0]);
}

#[test]
fn a_job_adopts_its_orphan_and_releases_a_pod_without_its_labels() {
    let (mut world, name) = with_running_pod(&job(""));
    let metadata = |world: &TestCluster| world.get::<Pod>(&name).metadata.unwrap();
    let before = metadata(&world);
    world.edit::<Pod>(&name, |pod| {
        let metadata = pod.metadata.as_mut().unwrap();
        metadata.owner_references.clear();
        metadata.finalizers.clear();
    });
    world.settle();
    let adopted = metadata(&world);
    assert_eq!((pod_names(&world).len(), adopted.owner_references), (1, before.owner_references));
    assert_eq!(adopted.finalizers, before.finalizers);
    world.edit::<Pod>(&name, |pod| pod.metadata.as_mut().unwrap().labels.clear());
    world.settle();
    let released = metadata(&world);
    assert_eq!((released.owner_references, released.finalizers), (vec![], vec![]));
}

#[test]
fn containers_of_an_indexed_job_have_its_name_and_their_index_as_host_name() {
    let manifest = job("completions: 1\n  completionMode: Indexed")
        .replace("sandboxClass: process, containers: [{", "containers: [{image: worker, ");
    for (name, expected) in [("sum".to_owned(), "sum-0"), ("s".repeat(63), "")] {
        let mut world = TestCluster::with(&manifest.replace("name: sum", &format!("name: {name}")));
        world.settle();
        assert_eq!(world.all::<Pod>().remove(0).spec.unwrap().hostname, expected);
    }
}

#[test]
fn large_pods_are_counted_in_transactions_that_fit_into_the_log() {
    use prost::Message;

    use super::super::{
        plan::{Action, PlanInput},
        reconciler::Workload,
    };

    let manifest = job("completions: 20\n  parallelism: 20").replace("true", &"x".repeat(20_000));
    let mut world = TestCluster::with(&manifest);
    world.settle();
    world.pods(|_| true).iter().for_each(|pod| world.report(pod, "Succeeded"));
    let view = world.view();
    let record = world.record::<Job>("sum");
    let plan =
        super::Jobs::plan(PlanInput { view: &view, record: &record, now_ms: 0, rejected: None });
    let Action::Transaction(job, pods) = &plan.steps[0].action else { panic!("{plan:?}") };
    let bytes = job.encoded_len() + pods.iter().map(|(_, pod)| pod.encoded_len()).sum::<usize>();
    assert!(bytes < 2 * boss_proto::limits::BATCH_BYTES_MAX, "{bytes}");
    world.settle();
    assert_eq!(outcome(&world).unwrap().0, "Complete");
}
