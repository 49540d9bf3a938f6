//! Tests of who may set a terminal pod phase.

use super::*;

const TERMINATED: &str = r#"
---
kind: Pod
metadata: {name: ended, namespace: default}
spec: {nodeName: n1, sandboxClass: process, containers: [{name: main, command: [sleep]}]}
"#;

/// Returns a cluster with a pod on n1 that a server has marked as failed.
fn view() -> View {
    let message = "node n1 no longer exists".to_owned();
    view_with(v1::PodStatus { phase: "Failed".into(), message, ..Default::default() })
}

fn view_with(status: v1::PodStatus) -> View {
    let mut state = registry(&format!("{}{TERMINATED}", CLUSTER.trim_end())).to_state();
    let servers = log::Caller {
        uid: "server:1".into(),
        groups: vec![SERVERS_GROUP.into()],
        ..Default::default()
    };
    let mut terminated = object(TERMINATED.trim_start_matches("\n---\n"));
    take_node_name(&mut terminated);
    if let Some(v1::object::Body::Pod(pod)) = &mut terminated.body {
        pod.status = Some(status);
    }
    let action = Proposed::UpdateStatus(log::UpdateStatus { object: Some(terminated) });
    let index = state.applied_index() + 1;
    propose(&mut state, index, &servers, action);
    state.view()
}

fn report_phase(
    view: &View,
    caller: &Identity,
    pod: &str,
    phase: &str,
) -> Result<v1::PodStatus, Refusal> {
    let yaml =
        format!("kind: Pod\nmetadata: {{name: {pod}}}\nstatus: {{phase: {phase}, hostIp: h}}");
    let request = v1::UpdateRequest { object: Some(object(&yaml)), ..Default::default() };
    match admit(view, caller, Write::UpdateStatus(request), leader_inputs())?.action {
        Some(Proposed::UpdateStatus(log::UpdateStatus { object: Some(object) })) => {
            match object.body {
                Some(v1::object::Body::Pod(pod)) => Ok(pod.status.unwrap()),
                other => panic!("{other:?}"),
            }
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_the_agent_sets_a_terminal_phase_on_a_bound_pod() {
    let view = view();
    for phase in ["Succeeded", "Failed"] {
        let refused = report_phase(&view, &admin(), "mine", phase).unwrap_err().to_string();
        assert!(refused.contains("only the agent of the pod's node may set"), "{refused}");
        assert_eq!(report_phase(&view, &agent(), "mine", phase).unwrap().phase, phase);
        report_phase(&view, &admin(), "theirs", phase).expect("the pod is not bound");
    }
    report_phase(&view, &admin(), "mine", "Running").expect("the phase is not terminal");
}

#[test]
fn no_caller_can_revive_a_terminated_pod() {
    let view = view();
    let refused = report_phase(&view, &admin(), "ended", "Running").unwrap_err().to_string();
    assert!(refused.contains("has ended as Failed, which is final"), "{refused}");
    for phase in ["Running", "Succeeded"] {
        let status = report_phase(&view, &agent(), "ended", phase).unwrap();
        assert_eq!(
            (&*status.phase, &*status.message, &*status.host_ip),
            ("Failed", "node n1 no longer exists", "h"),
            "the rest of the agent's status is accepted"
        );
    }
}

#[test]
fn a_late_report_of_the_previous_run_does_not_terminate_a_restarted_pod() {
    let restarted = v1::Condition {
        r#type: boss_proto::pod_restart::CONDITION.into(),
        reason: boss_proto::pod_restart::REASON.into(),
        status: "True".into(),
        observed_generation: 3,
        ..Default::default()
    };
    let conditions = vec![restarted];
    let view =
        view_with(v1::PodStatus { phase: "Pending".into(), conditions, ..Default::default() });
    let phase_after = |phase: &str| report_phase(&view, &agent(), "ended", phase).unwrap().phase;
    assert_eq!(phase_after("Failed, observedGeneration: 2"), "Pending");
    assert_eq!(phase_after("Failed, observedGeneration: 3"), "Failed");
}
