//! Restarts a pod that has exited, as `docker start` does. The pod released its resources when it
//! exited, so it must fit its node like a new pod. The update that requests the restart checks the
//! quota.

use boss_proto::{
    features::Feature,
    intent::{PodPhase, RunState, SandboxState},
    key::Key,
    kind::Kind,
    pod_restart,
    v1::{self, Pod, PodSpec, object::Body},
};

use super::{DecideResult, OperationContext, anti_affinity, claims, fields, invalid};
use crate::{
    annotations, feasible,
    outcome::{Outcome, Rejection},
    record::Record,
    version::{ADMISSION_POLICIES, POD_RESTARTS},
};

/// Whether the update requests a restart. Only a change from Stopped to an explicit Running does,
/// so that reapplying a manifest never reruns a finished pod.
pub(super) fn is_requested(
    context: &OperationContext<'_>,
    stored: &Record,
    object: &v1::Object,
) -> bool {
    let (Some(before), Some(Body::Pod(updated))) = (stored.pod(), &object.body) else {
        return false;
    };
    let has_run_state = |pod: &Pod, state: RunState| {
        pod.spec.as_ref().is_some_and(|spec| spec.run_state == state.as_str())
    };
    context.registry.apply_version() >= POD_RESTARTS
        && PodPhase::of(before).is_terminal()
        && has_run_state(before, RunState::Stopped)
        && has_run_state(updated, RunState::Running)
}

/// Resets the pod in `object` to Pending, or rejects the restart with a reason.
pub(super) fn decide(
    context: &OperationContext<'_>,
    stored: &Record,
    object: &mut v1::Object,
) -> DecideResult<()> {
    let (Some(before), Some(Body::Pod(pod))) = (stored.pod(), object.body.as_mut()) else {
        return Ok(());
    };
    if let Some(owner) = pod_restart::workload(before).or(pod_restart::workload(pod)) {
        let problem = format!("the pod belongs to {} {}", owner.kind, owner.name);
        return Err(restart_rejection(&problem, "a workload replaces its pods by itself"));
    }
    if stored.is_terminating() {
        return Err(restart_rejection(
            "the pod is being deleted",
            "create it again when it is gone",
        ));
    }
    if context.in_txn {
        // Several restarts in one transaction would each count the same free resources.
        return Err(restart_rejection(
            "a transaction cannot restart a pod",
            "update the pod by itself",
        ));
    }
    check_node(context, stored, &pod.spec.clone().unwrap_or_default())?;
    make_pending(context, pod);
    Ok(())
}

fn check_node(context: &OperationContext<'_>, stored: &Record, spec: &PodSpec) -> DecideResult<()> {
    const RECREATE_HINT: &str = "delete the pod and create it again";
    let name = stored
        .bound_to()
        .ok_or_else(|| restart_rejection("the pod was never scheduled", RECREATE_HINT))?;
    let node = context.registry.get(&Key::cluster(Kind::Node, name.as_str()));
    let node = node.and_then(|record| record.node());
    let node = node.ok_or_else(|| {
        restart_rejection(&format!("node {name} no longer exists"), RECREATE_HINT)
    })?;
    let does_not_fit = |reason: &str| {
        let hint = "try again when that has changed, or delete the pod and create it again";
        restart_rejection(&format!("the pod does not fit node {name} ({reason})"), hint)
    };
    let providers = feasible::providers_for(spec, node, &context.registry.used_on(&name))
        .map_err(|rejected| does_not_fit(&feasible::explain(&rejected)))?;
    let provider_name = stored.metadata().annotations.get(annotations::PROVIDER);
    let provider = providers.into_iter().find(|provider| Some(&provider.name) == provider_name);
    let provider = provider.ok_or_else(|| does_not_fit("its provider cannot run it"))?;
    if !provider.features.iter().any(|feature| feature == Feature::Restart.as_str()) {
        let problem = format!("the agent of node {name} cannot restart pods that have exited");
        return Err(restart_rejection(&problem, "upgrade it first"));
    }
    anti_affinity::check(context.registry, stored, node).map_err(|reason| does_not_fit(&reason))?;
    match claims::bind(context, stored, node) {
        Ok(unbound) if unbound.is_empty() => Ok(()),
        Ok(_) => Err(restart_rejection(
            "a PersistentVolumeClaim of the pod was recreated",
            RECREATE_HINT,
        )),
        Err(Outcome::Rejected(Rejection::Infeasible { reason })) => Err(does_not_fit(&reason)),
        Err(other) => Err(other),
    }
}

/// Resets the status to that of a newly bound pod, keeping the restart counts and last exits of its
/// containers.
fn make_pending(context: &OperationContext<'_>, pod: &mut Pod) {
    let now = Some(fields::timestamp(context.registry.object_time_ms()));
    let before = pod.status.take().unwrap_or_default();
    let scheduled =
        before.conditions.into_iter().find(|condition| condition.r#type == pod_restart::CONDITION);
    let restarted = v1::Condition {
        r#type: pod_restart::CONDITION.to_owned(),
        status: "True".to_owned(),
        reason: pod_restart::REASON.to_owned(),
        message: scheduled.map(|condition| condition.message).unwrap_or_default(),
        last_transition_time: now,
        observed_generation: pod.metadata.as_ref().map_or(0, |metadata| metadata.generation),
    };
    // The node reserves the address that the status names.
    let keeps_address = context.registry.apply_version() >= ADMISSION_POLICIES
        && pod.spec.as_ref().is_some_and(|spec| spec.keep_files_on_restart);
    pod.status = Some(v1::PodStatus {
        phase: PodPhase::Pending.to_string(),
        sandbox_state: SandboxState::Pending.to_string(),
        pod_ip: if keeps_address { before.pod_ip } else { String::new() },
        class: before.class,
        provider: before.provider,
        qos_class: before.qos_class,
        sandbox_uid: before.sandbox_uid,
        hibernation: before.hibernation,
        restoring: before.restoring,
        host_ip: before.host_ip,
        attempt: before.attempt,
        scheduled_at: now,
        conditions: vec![restarted],
        container_statuses: before.container_statuses.into_iter().map(to_waiting_status).collect(),
        // Ephemeral containers do not run again.
        ephemeral_container_statuses: before.ephemeral_container_statuses,
        init_container_statuses: before
            .init_container_statuses
            .into_iter()
            .map(to_waiting_status)
            .collect(),
        ..v1::PodStatus::default()
    });
}

fn to_waiting_status(before: v1::ContainerStatus) -> v1::ContainerStatus {
    let waiting = Some(v1::ContainerWaiting::default());
    v1::ContainerStatus {
        state: Some(v1::ContainerState { waiting, ..v1::ContainerState::default() }),
        last_state: before.state.filter(|state| state.terminated.is_some()).or(before.last_state),
        pid: 0,
        ready: false,
        started: Some(false),
        ..before
    }
}

fn restart_rejection(problem: &str, hint: &str) -> Outcome {
    invalid("spec.runState", &format!("cannot be Running: {problem}"), hint)
}
