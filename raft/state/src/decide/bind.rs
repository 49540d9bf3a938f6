//! Binds a pod to a node. A pod is bound only once.

use boss_proto::{
    ids::NodeName,
    intent::{PodPhase, SandboxClass},
    key::Key,
    kind::Kind,
    raft::v1::Bind,
    v1::{self, Node, PodSpec, Provider, object::Body},
};

use super::{
    DecideResult, OperationContext, Verdict, anti_affinity, claims, fields, invalid, uid_mismatch,
};
use crate::{
    annotations,
    bugs::{self, Bug},
    feasible,
    outcome::{Outcome, Rejection},
    record::Record,
    version::CORDON_TOLERATED,
};

pub(super) fn decide(context: &OperationContext<'_>, bind: &Bind) -> DecideResult<Verdict> {
    let stored = context.stored()?;
    let spec = check_pod(stored, bind)?;
    let node_name = NodeName::new(&*bind.node_name);
    let node = context
        .registry
        .get(&Key::cluster(Kind::Node, &*bind.node_name))
        .and_then(|record| record.node());
    let node = node.ok_or_else(|| infeasible(format!("node {node_name} does not exist")))?;
    let provider = check_fit(context, spec, node, bind)?;
    anti_affinity::check(context.registry, stored, node).map_err(infeasible)?;
    let claims = claims::bind(context, stored, node)?;
    let mut object = stored.object.clone();
    write_binding(context, bind, spec, provider, &mut object);
    super::queue::admit(context, &mut object)?;
    super::failure::derive_start_failure(context.registry, &mut object);
    Ok(Verdict::Bind { pod: context.record(object)?, claims })
}

fn check_pod<'r>(stored: &'r Record, bind: &Bind) -> DecideResult<&'r PodSpec> {
    let pod = stored.pod().ok_or_else(|| invalid("pod", "is no pod", ""))?;
    if bind.pod_uid != stored.metadata().uid {
        return Err(uid_mismatch(stored));
    }
    if let Some(node) = stored.bound_to().filter(|_| !bugs::on(Bug::DoubleBind)) {
        return Err(Outcome::Rejected(Rejection::AlreadyBound { node }));
    }
    if stored.is_terminating() {
        return Err(infeasible("the pod is being deleted".to_owned()));
    }
    if pod.spec.as_ref().is_some_and(|spec| !spec.scheduling_gates.is_empty()) {
        return Err(infeasible("the pod has scheduling gates".to_owned()));
    }
    if PodPhase::of(pod).is_terminal() {
        return Err(infeasible("the pod has ended".to_owned()));
    }
    pod.spec.as_ref().ok_or_else(|| invalid("spec", "is missing", ""))
}

/// Returns the provider that the scheduler chose, after checking that it can run the pod.
pub(super) fn check_fit<'n>(
    context: &OperationContext<'_>,
    spec: &PodSpec,
    node: &'n Node,
    bind: &Bind,
) -> DecideResult<&'n Provider> {
    if context.registry.apply_version() < CORDON_TOLERATED && feasible::is_cordoned(node) {
        return Err(infeasible(feasible::Rejected::Unschedulable.to_string()));
    }
    let used = context.registry.used_on(&NodeName::new(&*bind.node_name));
    let used = used.at_version(context.registry.apply_version());
    let feasible_providers = feasible::providers_for(spec, node, &used)
        .map_err(|rejected| infeasible(feasible::explain(&rejected)))?;
    let provider = feasible_providers
        .iter()
        .find(|provider| bind.provider.is_empty() || provider.name == bind.provider);
    match provider {
        Some(provider) => Ok(*provider),
        None => {
            Err(infeasible(format!("provider {} of the node cannot run the pod", bind.provider)))
        }
    }
}

pub(super) fn write_binding(
    context: &OperationContext<'_>,
    bind: &Bind,
    spec: &PodSpec,
    provider: &Provider,
    object: &mut v1::Object,
) {
    let class = feasible::class_for(spec, provider).map(SandboxClass::as_str).unwrap_or_default();
    let provider = provider.name.as_str();
    let has_candidates = !spec.candidate_classes.is_empty();
    let reason = if has_candidates {
        format!("class {class} is ready first with isolation {}; {}", spec.isolation, bind.reason)
    } else {
        bind.reason.clone()
    };
    let now = fields::timestamp(context.registry.object_time_ms());
    if let Some(metadata) = object.metadata_mut() {
        let mut annotate =
            |key: &str, value: &str| metadata.annotations.insert(key.to_owned(), value.to_owned());
        annotate(annotations::RESOLVED_CLASS, class);
        annotate(annotations::PROVIDER, provider);
        annotate(annotations::SCHEDULING_REASON, &reason);
    }
    let Some(Body::Pod(pod)) = object.body.as_mut() else { return };
    let bound = pod.spec.get_or_insert_default();
    bound.node_name.clone_from(&bind.node_name);
    if has_candidates {
        class.clone_into(&mut bound.sandbox_class);
        bound.candidate_classes.clear();
        // Admission added the overhead of a virtual machine, which a container does not need.
        if class == SandboxClass::Container.as_str() {
            bound.overhead = None;
        }
    }
    let status = pod.status.get_or_insert_default();
    class.clone_into(&mut status.class);
    provider.clone_into(&mut status.provider);
    status.scheduled_at = Some(now);
    status.reason.clear();
    status.message.clear();
    let scheduled = v1::Condition {
        r#type: "PodScheduled".to_owned(),
        status: "True".to_owned(),
        reason: "Bound".to_owned(),
        message: reason,
        last_transition_time: Some(now),
        observed_generation: pod.metadata.as_ref().map_or(0, |metadata| metadata.generation),
    };
    fields::keep_condition(&[scheduled], &mut status.conditions, "PodScheduled");
}

pub(super) fn infeasible(reason: String) -> Outcome {
    Outcome::Rejected(Rejection::Infeasible { reason })
}
