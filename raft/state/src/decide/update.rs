//! Decides updates of an object, and updates of its status alone.

use boss_proto::{
    ids::NodeName,
    intent::{PodPhase, RunState, SandboxClass},
    key::Key,
    kind::Kind,
    limits::GRACE_PERIOD_SECONDS_MAX,
    raft::v1::{Update, UpdateStatus},
    v1::{self, PodSpec, object::Body},
};

use super::{
    DecideResult, OperationContext, PutKind, Verdict, custom, delete, failure, fields, hibernation,
    invalid, qos, restart, uid_mismatch,
};
use crate::{
    annotations,
    feasible::{self, frees_cpu, is_halted},
    outcome::Outcome,
    record::Record,
    version::{
        EXTENSIONS, IMMUTABLE_CONFIG_MAPS, INGRESS_AND_AUTOSCALER_STATUS, STOP_FREES_PORTS,
        STOP_GRACE,
    },
};

/// The group of node agents.
const NODES_GROUP: &str = "system:nodes";

pub(super) fn decide(context: &OperationContext<'_>, update: &Update) -> DecideResult<Verdict> {
    let stored = context.stored()?;
    let mut object = update.object.clone().ok_or_else(|| invalid("object", "is missing", ""))?;
    check_uid(stored, &object)?;
    object.fill_type_meta();
    fields::clear_computed(&mut object);
    let is_custom = context.key.kind.is_custom();
    if has_status(context) && !is_custom {
        object.copy_status_from(&stored.object);
    }
    let grace = stop_grace(&object);
    let keeps_generation = custom::keeps_generation(context.operation, &object);
    preserve_owned_fields(stored, &mut object);
    super::queue::update(context, stored, &mut object);
    super::restore::mark(context.registry, stored, &mut object);
    let has_move_changed = hibernation::record_update(context, stored, update, &mut object);
    if context.registry.apply_version() >= STOP_GRACE && !stored.is_terminating() {
        set_grace(&mut object, grace);
    }
    if context.operation.resize {
        super::resize::check(context, stored, &object)?;
    } else {
        check_immutable(context, stored, &object)?;
    }
    if context.registry.apply_version() >= IMMUTABLE_CONFIG_MAPS {
        check_config_map(stored, &object)?;
    }
    let restarts = restart::is_requested(context, stored, &object);
    if !restarts {
        check_capacity(context, stored, &object)?;
    }
    check_finalizers(stored, &object)?;
    if context.operation.scale && !is_custom {
        check_scale(stored, &object)?;
    }
    if !context.operation.ephemeral_containers {
        check_ephemeral_containers(stored, &object)?;
    }
    let same_spec = fields::same_spec(&mut object, &stored.object);
    if same_spec && !has_move_changed && object.metadata() == Some(stored.metadata()) {
        return Ok(OperationContext::unchanged(stored));
    }
    if !same_spec
        && !keeps_generation
        && let Some(metadata) = object.metadata_mut()
    {
        metadata.generation = metadata.generation.saturating_add(1);
    }
    if restarts {
        restart::decide(context, stored, &mut object)?;
    }
    if stored.is_terminating() && delete::can_be_removed(context.registry, &object) {
        return context.remove(object);
    }
    qos::set_class(context.registry, &mut object);
    failure::derive(context.registry, &mut object);
    context.check_quota(&object)?;
    context.put(object, PutKind::Written)
}

/// Whether the kind has the status subresource at this apply version. Without it, an update writes the status too.
fn has_status(context: &OperationContext<'_>) -> bool {
    let is_recent = matches!(context.key.kind, Kind::Ingress | Kind::HorizontalPodAutoscaler);
    context.key.kind.has_status()
        && (!is_recent || context.registry.apply_version() >= INGRESS_AND_AUTOSCALER_STATUS)
}

pub(super) fn decide_status(
    context: &OperationContext<'_>,
    update: &UpdateStatus,
) -> DecideResult<Verdict> {
    let stored = context.stored()?;
    let desired = update.object.as_ref().ok_or_else(|| invalid("object", "is missing", ""))?;
    check_uid(stored, desired)?;
    let mut object = stored.object.clone();
    if !has_status(context) || !object.copy_status_from(desired) {
        return Err(invalid(
            "status",
            &format!("{} has no status", context.key.kind),
            "use update",
        ));
    }
    if context.operation.status_annotations
        && let Some((metadata, desired)) = object.metadata_mut().zip(desired.metadata())
    {
        metadata.annotations.clone_from(&desired.annotations);
    }
    if context.caller_is_in(NODES_GROUP) {
        preserve_leader_owned_status(stored, &mut object);
    }
    preserve_sandbox_uid(stored, &mut object);
    hibernation::preserve_status(stored, &mut object);
    custom::copy_admitted_fields(desired, &mut object);
    qos::set_class(context.registry, &mut object);
    failure::derive(context.registry, &mut object);
    if object == *stored.object {
        Ok(OperationContext::unchanged(stored))
    } else {
        context.put(object, PutKind::Written)
    }
}

/// If the object names a uid, it must be that of the stored object.
fn check_uid(stored: &Record, desired: &v1::Object) -> DecideResult<()> {
    let uid = desired.metadata().map_or("", |metadata| &metadata.uid);
    if uid.is_empty() || uid == stored.metadata().uid { Ok(()) } else { Err(uid_mismatch(stored)) }
}

fn preserve_owned_fields(stored: &Record, object: &mut v1::Object) {
    if let Some(metadata) = object.metadata_mut() {
        fields::keep_owned_metadata(stored.metadata(), metadata);
    }
    // A manifest does not say where its pod runs, so an empty node name keeps the binding.
    if let (Some(Body::Pod(pod)), Some(node)) = (object.body.as_mut(), stored.bound_to()) {
        let spec = pod.spec.get_or_insert_default();
        if spec.node_name.is_empty() {
            node.as_str().clone_into(&mut spec.node_name);
        }
    }
}

/// The grace period of a stop request, which overrides the grace period in the pod's spec.
fn stop_grace(object: &v1::Object) -> Option<u32> {
    let Some(Body::Pod(pod)) = &object.body else { return None };
    let is_stopped = pod.spec.as_ref().map(RunState::of) == Some(Ok(RunState::Stopped));
    let requested = pod.metadata.as_ref()?.annotations.get(annotations::DELETION_GRACE_PERIOD)?;
    requested.parse().ok().filter(|seconds| is_stopped && *seconds <= GRACE_PERIOD_SECONDS_MAX)
}

fn set_grace(object: &mut v1::Object, seconds: Option<u32>) {
    let Some(metadata) = object.metadata_mut() else { return };
    let key = annotations::DELETION_GRACE_PERIOD;
    metadata.annotations.remove(key);
    metadata.annotations.extend(seconds.map(|seconds| (key.to_owned(), seconds.to_string())));
}

/// No status update changes the sandbox id, because access tokens are bound to it. It is empty
/// before apply version 10, so this needs no version check.
fn preserve_sandbox_uid(stored: &Record, object: &mut v1::Object) {
    let (Some(before), Some(Body::Pod(pod))) = (stored.pod(), &mut object.body) else { return };
    let uid = before.status.as_ref().map_or("", |status| &status.sandbox_uid);
    if pod.status.is_some() || !uid.is_empty() {
        uid.clone_into(&mut pod.status.get_or_insert_default().sandbox_uid);
    }
}

/// Agents report what they observe, but node readiness and pod scheduling belong to the leader.
fn preserve_leader_owned_status(stored: &Record, object: &mut v1::Object) {
    match (&stored.object.body, object.body.as_mut()) {
        (Some(Body::Node(stored)), Some(Body::Node(node))) => {
            let conditions = stored.status.as_ref().map_or(&[][..], |status| &status.conditions);
            fields::keep_condition(
                conditions,
                &mut node.status.get_or_insert_default().conditions,
                "Ready",
            );
        }
        (Some(Body::Pod(stored)), Some(Body::Pod(pod))) => {
            let Some(stored_status) = &stored.status else { return };
            let status = pod.status.get_or_insert_default();
            fields::keep_condition(
                &stored_status.conditions,
                &mut status.conditions,
                "PodScheduled",
            );
            status.scheduled_at.clone_from(&stored_status.scheduled_at);
        }
        _ => {}
    }
}

/// Checks that a pod that is to run again still fits its node, because other pods may have taken
/// its resources.
fn check_capacity(
    context: &OperationContext<'_>,
    stored: &Record,
    object: &v1::Object,
) -> DecideResult<()> {
    let (Some(pod), Some(Body::Pod(updated)), Some(name)) =
        (stored.pod(), &object.body, stored.bound_to())
    else {
        return Ok(());
    };
    let Some(spec) = &updated.spec else { return Ok(()) };
    match RunState::of(spec) {
        Ok(RunState::Stopped | RunState::Hibernated) => return Ok(()),
        Ok(RunState::Running | RunState::Suspended) | Err(_) => {}
    }
    let node = context.registry.get(&Key::cluster(Kind::Node, name.as_str()));
    let needs_more_resources = is_halted(pod) || (frees_cpu(pod) && !frees_cpu(updated));
    let Some(node) = node.filter(|_| needs_more_resources).and_then(|record| record.node()) else {
        return Ok(());
    };
    let provider =
        stored.metadata().annotations.get(annotations::PROVIDER).map_or("", String::as_str);
    if is_halted(pod) && context.registry.apply_version() >= STOP_FREES_PORTS {
        check_ports(context, stored, spec, &name)?;
    }
    let mut used = context.registry.used_on(&name);
    used.release(pod, provider);
    feasible::check_capacity(spec, node, &used, provider).map_err(|rejected| {
        let reason = feasible::explain(&rejected);
        let problem = format!("cannot be Running now: node {name} has too little room ({reason})");
        let hint = if boss_proto::hibernation::is_requested(pod) {
            "use bossctl resume, which wakes it on another node"
        } else {
            "suspend, stop or delete other pods there, or delete this one and create it again"
        };
        invalid("spec.runState", &problem, hint)
    })
}

/// Checks for host port conflicts. Pods of other namespaces are not named, because the caller may
/// not be allowed to see them.
fn check_ports(
    context: &OperationContext<'_>,
    stored: &Record,
    spec: &PodSpec,
    node: &NodeName,
) -> DecideResult<()> {
    let conflict = context.registry.pods_on_node(node).find_map(|other| {
        let pod = other.pod().filter(|pod| !is_halted(pod) && !PodPhase::of(pod).is_terminal())?;
        Some((feasible::common_port(spec, pod.spec.as_ref()?)?, &other.key))
    });
    let Some((port, key)) = conflict else { return Ok(()) };
    let holder = if key.namespace == stored.key.namespace {
        format!("pod {}", key.name)
    } else {
        "a pod of another namespace".to_owned()
    };
    let problem =
        format!("cannot be Running now: port {port} of node {node} is in use by {holder}");
    Err(invalid("spec.runState", &problem, "stop that pod, or delete this one and create it again"))
}

fn check_finalizers(stored: &Record, object: &v1::Object) -> DecideResult<()> {
    let before = &stored.metadata().finalizers;
    let updated = object.metadata().map_or(&[][..], |metadata| &metadata.finalizers);
    if stored.is_terminating() && updated.iter().any(|finalizer| !before.contains(finalizer)) {
        return Err(invalid(
            "metadata.finalizers",
            "cannot grow: the object is being deleted",
            "only remove some",
        ));
    }
    Ok(())
}

/// A scale request may change only the number of replicas.
fn check_scale(stored: &Record, object: &v1::Object) -> DecideResult<()> {
    let mut scaled = stored.object.clone();
    let Some(replicas) = scaled.replicas_mut() else {
        return Err(invalid("scale", "applies only to objects with replicas", ""));
    };
    *replicas = object.replicas();
    // Scaling also changes the field manager of the replica count.
    let owners = object.metadata().map(|metadata| metadata.managed_fields.clone());
    if let Some(metadata) = scaled.metadata_mut() {
        metadata.managed_fields = owners.unwrap_or_default();
    }
    if scaled == *object {
        return Ok(());
    }
    Err(invalid("scale", "would change more than spec.replicas", "update the object itself"))
}

/// The list is empty before apply version 11, so this needs no version check.
fn check_ephemeral_containers(stored: &Record, object: &v1::Object) -> DecideResult<()> {
    let (Some(before), Some(Body::Pod(after))) = (stored.pod(), &object.body) else {
        return Ok(());
    };
    match (&before.spec, &after.spec) {
        (Some(before), Some(after))
            if before.ephemeral_containers != after.ephemeral_containers =>
        {
            Err(invalid(
                "spec.ephemeralContainers",
                "can change only through the ephemeralcontainers subresource",
                "use kubectl debug",
            ))
        }
        _ => Ok(()),
    }
}

fn check_immutable(
    context: &OperationContext<'_>,
    stored: &Record,
    object: &v1::Object,
) -> DecideResult<()> {
    match (&stored.object.body, &object.body) {
        (Some(Body::Pod(before)), Some(Body::Pod(updated))) => {
            let empty = PodSpec::default();
            check_pod(
                context,
                before.spec.as_ref().unwrap_or(&empty),
                updated.spec.as_ref().unwrap_or(&empty),
            )
        }
        (Some(Body::RoleBinding(before)), Some(Body::RoleBinding(updated)))
            if before.role_ref != updated.role_ref =>
        {
            Err(immutable_field("roleRef", "delete the binding and create it again"))
        }
        (Some(Body::ClusterRoleBinding(before)), Some(Body::ClusterRoleBinding(updated)))
            if before.role_ref != updated.role_ref =>
        {
            Err(immutable_field("roleRef", "delete the binding and create it again"))
        }
        _ => Ok(()),
    }
}

/// Enforces ConfigMap immutability here, not in admission, because an update may have been admitted
/// before the ConfigMap became immutable.
fn check_config_map(stored: &Record, object: &v1::Object) -> DecideResult<()> {
    let (Some(Body::ConfigMap(before)), Some(Body::ConfigMap(updated))) =
        (&stored.object.body, &object.body)
    else {
        return Ok(());
    };
    let field = if !before.immutable {
        return Ok(());
    } else if before.data != updated.data {
        "data"
    } else if before.binary_data != updated.binary_data {
        "binaryData"
    } else if !updated.immutable {
        "immutable"
    } else {
        return Ok(());
    };
    Err(invalid(
        field,
        "cannot change: the config map is immutable",
        "delete the config map and create it again",
    ))
}

/// The fields that determined a bound pod's placement are immutable.
fn check_pod(
    context: &OperationContext<'_>,
    before: &PodSpec,
    updated: &PodSpec,
) -> DecideResult<()> {
    if before.node_name != updated.node_name {
        return Err(invalid(
            "spec.nodeName",
            "is set by binding only and never changes",
            "leave it out",
        ));
    }
    if before.node_name.is_empty() {
        return Ok(());
    }
    let resources = before.containers.iter().map(|container| &container.resources);
    let same_resources =
        resources.eq(updated.containers.iter().map(|container| &container.resources));
    let same_network = match (&before.network, &updated.network) {
        (Some(before), Some(updated)) if context.registry.apply_version() >= EXTENSIONS => {
            before.mode == updated.mode
        }
        (before, updated) => before == updated,
    };
    let placement_fields = [
        ("spec.sandboxClass", SandboxClass::resolve(before) != SandboxClass::resolve(updated)),
        ("spec.artifact.type", artifact_type(before) != artifact_type(updated)),
        ("spec.isolation", before.isolation != updated.isolation),
        ("spec.resources", before.resources != updated.resources),
        ("spec.network", !same_network),
        ("spec.nodeSelector", before.node_selector != updated.node_selector),
        ("spec.affinity", before.affinity != updated.affinity),
        ("spec.region", before.region != updated.region),
        ("spec.containers[].resources", !same_resources),
    ];
    match placement_fields.iter().find(|(_, changed)| *changed) {
        Some((field, _)) => {
            Err(immutable_field(field, "the pod is bound: delete it and create it again"))
        }
        None => Ok(()),
    }
}

fn artifact_type(spec: &PodSpec) -> &str {
    spec.artifact.as_ref().map_or("", |artifact| &artifact.r#type)
}

fn immutable_field(field: &str, hint: &str) -> Outcome {
    invalid(field, "cannot be changed", hint)
}
