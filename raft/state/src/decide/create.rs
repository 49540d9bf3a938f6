//! Decides the creation of an object.

use boss_proto::{
    intent::PodPhase,
    key::Key,
    kind::Kind,
    raft::v1::Create,
    v1::{self, PodStatus, object::Body},
};

use super::{DecideResult, OperationContext, PutKind, Verdict, fields, invalid, qos, replace};
use crate::{
    annotations,
    bugs::{self, Bug},
    outcome::{Outcome, Rejection},
    rbac::SERVERS_GROUP,
    registry::Registry,
    version::SANDBOX_API,
};

pub(super) fn decide(context: &OperationContext<'_>, create: &Create) -> DecideResult<Verdict> {
    if let Some(stored) = context.stored.filter(|stored| !replace::is_requested(context, stored)) {
        return Err(Outcome::Rejected(Rejection::AlreadyExists { current: stored.revision }));
    }
    check_namespace(context.registry, &context.key)?;
    super::custom::check_definition(context.registry, context.key.kind)?;
    let mut object = create.object.clone().ok_or_else(|| invalid("object", "is missing", ""))?;
    object.fill_type_meta();
    fields::clear_computed(&mut object);
    if let Some(metadata) = object.metadata_mut() {
        if metadata.uid.is_empty() {
            return Err(invalid(
                "metadata.uid",
                "is empty",
                "the leader sets it before it proposes",
            ));
        }
        metadata.generation = 1;
        let skew_ms = u64::from(bugs::on(Bug::StateDiffers));
        metadata.creation_timestamp =
            Some(fields::timestamp(context.registry.object_time_ms() + skew_ms));
        metadata.deletion_timestamp = None;
        metadata.annotations.retain(|key, _| !annotations::OWNED.contains(&&**key));
    }
    set_initial_status(context, &mut object)?;
    super::queue::enqueue(context, &mut object)?;
    qos::set_class(context.registry, &mut object);
    context.check_quota(&object)?;
    let created = context.put(object, PutKind::Written)?;
    match context.stored {
        Some(stored) => replace::decide(context, stored, created),
        None => Ok(created),
    }
}

/// Sets the initial status of an object. A creator cannot set status that other components report.
fn set_initial_status(context: &OperationContext<'_>, object: &mut v1::Object) -> DecideResult<()> {
    let trusted = context.caller_is_in(SERVERS_GROUP);
    match object.body.as_mut() {
        Some(Body::Pod(pod)) => {
            if pod.spec.as_ref().is_some_and(|spec| !spec.node_name.is_empty()) {
                return Err(invalid(
                    "spec.nodeName",
                    "is set by binding only",
                    "use nodeSelector to choose a node",
                ));
            }
            let phase = PodPhase::Pending.to_string();
            // Admission clears the sandbox id, so only the leader can have set it.
            let has_ids = context.registry.apply_version() >= SANDBOX_API;
            let proposed = pod.status.take().filter(|_| has_ids);
            let mut proposed = proposed.unwrap_or_default();
            let sandbox_uid = std::mem::take(&mut proposed.sandbox_uid);
            pod.status = Some(PodStatus { phase, sandbox_uid, ..PodStatus::default() });
            super::hibernation::set_initial_status(context, pod, proposed);
            report_gates(context.registry, pod);
        }
        Some(Body::Node(node)) => {
            if let Some(status) = node.status.as_mut().filter(|_| !trusted) {
                status.conditions.retain(|condition| condition.r#type != "Ready");
            }
        }
        Some(Body::Namespace(namespace)) => {
            "Active".clone_into(&mut namespace.status.get_or_insert_default().phase)
        }
        Some(Body::PersistentVolumeClaim(claim)) => {
            super::claims::set_initial_status(context, claim)?
        }
        Some(Body::HorizontalPodAutoscaler(scaler)) => scaler.status = None,
        _ => object.clear_status(),
    }
    Ok(())
}

/// There are no gates before apply version 15, so this needs no version check.
fn report_gates(registry: &Registry, pod: &mut v1::Pod) {
    if pod.spec.as_ref().is_some_and(|spec| !spec.scheduling_gates.is_empty()) {
        pod.status.get_or_insert_default().conditions.push(v1::Condition {
            r#type: "PodScheduled".to_owned(),
            status: "False".to_owned(),
            reason: boss_proto::scheduling::GATED.to_owned(),
            message: "Scheduling is blocked due to non-empty scheduling gates".to_owned(),
            last_transition_time: Some(fields::timestamp(registry.object_time_ms())),
            ..v1::Condition::default()
        });
    }
}

fn check_namespace(registry: &Registry, key: &Key) -> DecideResult<()> {
    if !key.kind.is_namespaced() {
        return Ok(());
    }
    let namespace = key.namespace.clone();
    match registry.get(&Key::cluster(Kind::Namespace, &*namespace)) {
        None => Err(Outcome::Rejected(Rejection::NamespaceMissing { namespace })),
        Some(record) if record.is_terminating() => {
            Err(Outcome::Rejected(Rejection::NamespaceTerminating { namespace }))
        }
        Some(_) => Ok(()),
    }
}
