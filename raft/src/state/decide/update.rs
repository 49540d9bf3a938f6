//! Replacing an object's wanted part, or its status alone.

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
    Answer, Case, Refused, Verdict, delete, failure, fields, invalid, qos, restart, uid_mismatch,
};
use crate::state::{
    annotations,
    feasible::{self, frees_cpu, is_halted},
    outcome::Outcome,
    record::Record,
    version::{IMMUTABLE_CONFIG_MAPS, INGRESS_AND_AUTOSCALER_STATUS, STOP_FREES_PORTS, STOP_GRACE},
};

/// Agents of nodes.
const NODES_GROUP: &str = "system:nodes";

pub(super) fn decide(case: &Case<'_>, update: &Update) -> Refused<Verdict> {
    let stored = case.stored()?;
    let mut object = update.object.clone().ok_or_else(|| invalid("object", "is missing", ""))?;
    check_uid(stored, &object)?;
    object.fill_type_meta();
    fields::clear_computed(&mut object);
    if has_status(case) {
        object.copy_status_from(&stored.object);
    }
    let grace = stop_grace(&object);
    keep_what_updates_do_not_touch(stored, &mut object);
    if case.registry.apply_version() >= STOP_GRACE && !stored.is_terminating() {
        set_grace(&mut object, grace);
    }
    check_immutable(stored, &object)?;
    if case.registry.apply_version() >= IMMUTABLE_CONFIG_MAPS {
        check_config_map(stored, &object)?;
    }
    let restarts = restart::is_asked(case, stored, &object);
    if !restarts {
        check_room(case, stored, &object)?;
    }
    check_finalizers(stored, &object)?;
    if case.operation.scale {
        check_scale(stored, &object)?;
    }
    let same_spec = fields::same_spec(&mut object, &stored.object);
    if same_spec && object.metadata() == Some(stored.metadata()) {
        return Ok(Case::unchanged(stored));
    }
    if !same_spec && let Some(metadata) = object.metadata_mut() {
        metadata.generation = metadata.generation.saturating_add(1);
    }
    if restarts {
        restart::decide(case, stored, &mut object)?;
    }
    if stored.is_terminating() && delete::may_go_now(case.registry, &object) {
        return case.remove(object);
    }
    qos::set_class(case.registry, &mut object);
    failure::derive(case.registry, &mut object);
    case.check_quota(&object)?;
    case.put(object, Answer::Written)
}

/// Whether the kind has the status subresource at this apply version. Without it, an update writes the status too.
fn has_status(case: &Case<'_>) -> bool {
    let is_recent = matches!(case.key.kind, Kind::Ingress | Kind::HorizontalPodAutoscaler);
    case.key.kind.has_status()
        && (!is_recent || case.registry.apply_version() >= INGRESS_AND_AUTOSCALER_STATUS)
}

pub(super) fn decide_status(case: &Case<'_>, update: &UpdateStatus) -> Refused<Verdict> {
    let stored = case.stored()?;
    let wanted = update.object.as_ref().ok_or_else(|| invalid("object", "is missing", ""))?;
    check_uid(stored, wanted)?;
    let mut object = stored.object.clone();
    if !has_status(case) || !object.copy_status_from(wanted) {
        return Err(invalid("status", &format!("{} has no status", case.key.kind), "use update"));
    }
    if case.caller_is_in(NODES_GROUP) {
        keep_what_agents_do_not_write(stored, &mut object);
    }
    qos::set_class(case.registry, &mut object);
    failure::derive(case.registry, &mut object);
    if object == *stored.object {
        Ok(Case::unchanged(stored))
    } else {
        case.put(object, Answer::Written)
    }
}

/// An object that names a uid means that one, whatever else the name stands for now.
fn check_uid(stored: &Record, wanted: &v1::Object) -> Refused<()> {
    let uid = wanted.metadata().map_or("", |metadata| &metadata.uid);
    if uid.is_empty() || uid == stored.metadata().uid { Ok(()) } else { Err(uid_mismatch(stored)) }
}

fn keep_what_updates_do_not_touch(stored: &Record, object: &mut v1::Object) {
    if let Some(metadata) = object.metadata_mut() {
        fields::keep_owned_metadata(stored.metadata(), metadata);
    }
    // A manifest does not say where its pod runs: silence keeps the binding.
    if let (Some(Body::Pod(pod)), Some(node)) = (object.body.as_mut(), stored.bound_to()) {
        let spec = pod.spec.get_or_insert_default();
        if spec.node_name.is_empty() {
            node.as_str().clone_into(&mut spec.node_name);
        }
    }
}

/// The grace period that a stop asks for in place of the pod's own.
fn stop_grace(object: &v1::Object) -> Option<u32> {
    let Some(Body::Pod(pod)) = &object.body else { return None };
    let is_stopped = pod.spec.as_ref().map(RunState::of) == Some(Ok(RunState::Stopped));
    let asked = pod.metadata.as_ref()?.annotations.get(annotations::DELETION_GRACE_PERIOD)?;
    asked.parse().ok().filter(|seconds| is_stopped && *seconds <= GRACE_PERIOD_SECONDS_MAX)
}

fn set_grace(object: &mut v1::Object, seconds: Option<u32>) {
    let Some(metadata) = object.metadata_mut() else { return };
    let key = annotations::DELETION_GRACE_PERIOD;
    metadata.annotations.remove(key);
    metadata.annotations.extend(seconds.map(|seconds| (key.to_owned(), seconds.to_string())));
}

/// Agents write what they see; readiness of nodes and the scheduling of pods is the leader's.
fn keep_what_agents_do_not_write(stored: &Record, object: &mut v1::Object) {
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
            let Some(kept) = &stored.status else { return };
            let status = pod.status.get_or_insert_default();
            fields::keep_condition(&kept.conditions, &mut status.conditions, "PodScheduled");
            status.scheduled_at.clone_from(&kept.scheduled_at);
        }
        _ => {}
    }
}

/// What a pod had of its node while it ran may be taken by now.
fn check_room(case: &Case<'_>, stored: &Record, object: &v1::Object) -> Refused<()> {
    let (Some(pod), Some(Body::Pod(now)), Some(name)) =
        (stored.pod(), &object.body, stored.bound_to())
    else {
        return Ok(());
    };
    let Some(spec) = &now.spec else { return Ok(()) };
    match RunState::of(spec) {
        Ok(RunState::Stopped) => return Ok(()),
        Ok(RunState::Running | RunState::Suspended) | Err(_) => {}
    }
    let node = case.registry.get(&Key::cluster(Kind::Node, name.as_str()));
    let needs_more = is_halted(pod) || (frees_cpu(pod) && !frees_cpu(now));
    let Some(node) = node.filter(|_| needs_more).and_then(|record| record.node()) else {
        return Ok(());
    };
    let provider =
        stored.metadata().annotations.get(annotations::PROVIDER).map_or("", String::as_str);
    if is_halted(pod) && case.registry.apply_version() >= STOP_FREES_PORTS {
        check_ports(case, stored, spec, &name)?;
    }
    let mut used = case.registry.used_on(&name);
    used.release(pod, provider);
    feasible::has_room(spec, node, &used, provider).map_err(|rejected| {
        let why = feasible::explain(&rejected);
        let problem = format!("cannot be Running now: node {name} has too little room ({why})");
        let hint =
            "suspend, stop or delete other pods there, or delete this one and create it anew";
        invalid("spec.runState", &problem, hint)
    })
}

/// Pods of other namespaces are not named: the caller may not be allowed to see them.
fn check_ports(case: &Case<'_>, stored: &Record, spec: &PodSpec, node: &NodeName) -> Refused<()> {
    let taken = case.registry.pods_on_node(node).find_map(|other| {
        let pod = other.pod().filter(|pod| !is_halted(pod) && !PodPhase::of(pod).is_terminal())?;
        Some((feasible::common_port(spec, pod.spec.as_ref()?)?, &other.key))
    });
    let Some((port, key)) = taken else { return Ok(()) };
    let holder = match key.namespace == stored.key.namespace {
        true => format!("pod {}", key.name),
        false => "a pod of another namespace".to_owned(),
    };
    let problem =
        format!("cannot be Running now: port {port} of node {node} is in use by {holder}");
    Err(invalid("spec.runState", &problem, "stop that pod, or delete this one and create it anew"))
}

fn check_finalizers(stored: &Record, object: &v1::Object) -> Refused<()> {
    let before = &stored.metadata().finalizers;
    let now = object.metadata().map_or(&[][..], |metadata| &metadata.finalizers);
    if stored.is_terminating() && now.iter().any(|finalizer| !before.contains(finalizer)) {
        return Err(invalid(
            "metadata.finalizers",
            "cannot grow: the object is being deleted",
            "only remove some",
        ));
    }
    Ok(())
}

/// Who may only scale changes the number of pods and nothing else.
fn check_scale(stored: &Record, object: &v1::Object) -> Refused<()> {
    let mut scaled = stored.object.clone();
    let Some(replicas) = scaled.replicas_mut() else {
        return Err(invalid("scale", "is for what has a number of pods", ""));
    };
    *replicas = object.replicas();
    // Who owns the field changes with it.
    let owners = object.metadata().map(|now| now.managed_fields.clone());
    if let Some(metadata) = scaled.metadata_mut() {
        metadata.managed_fields = owners.unwrap_or_default();
    }
    if scaled == *object {
        return Ok(());
    }
    Err(invalid("scale", "would change more than spec.replicas", "update the object itself"))
}

fn check_immutable(stored: &Record, object: &v1::Object) -> Refused<()> {
    match (&stored.object.body, &object.body) {
        (Some(Body::Pod(before)), Some(Body::Pod(now))) => {
            let empty = PodSpec::default();
            check_pod(before.spec.as_ref().unwrap_or(&empty), now.spec.as_ref().unwrap_or(&empty))
        }
        (Some(Body::RoleBinding(before)), Some(Body::RoleBinding(now)))
            if before.role_ref != now.role_ref =>
        {
            Err(fixed("roleRef", "delete the binding and create it anew"))
        }
        (Some(Body::ClusterRoleBinding(before)), Some(Body::ClusterRoleBinding(now)))
            if before.role_ref != now.role_ref =>
        {
            Err(fixed("roleRef", "delete the binding and create it anew"))
        }
        _ => Ok(()),
    }
}

/// Checked here and not by admission: an update of a config map may have been admitted before it became immutable.
fn check_config_map(stored: &Record, object: &v1::Object) -> Refused<()> {
    let (Some(Body::ConfigMap(before)), Some(Body::ConfigMap(now))) =
        (&stored.object.body, &object.body)
    else {
        return Ok(());
    };
    let field = match () {
        () if !before.immutable => return Ok(()),
        () if before.data != now.data => "data",
        () if before.binary_data != now.binary_data => "binaryData",
        () if !now.immutable => "immutable",
        () => return Ok(()),
    };
    Err(invalid(
        field,
        "cannot change: the config map is immutable",
        "delete the config map and create it again",
    ))
}

/// A bound pod keeps everything that its place was chosen by.
fn check_pod(before: &PodSpec, now: &PodSpec) -> Refused<()> {
    if before.node_name != now.node_name {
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
    let same_resources = resources.eq(now.containers.iter().map(|container| &container.resources));
    let placed_by = [
        ("spec.sandboxClass", SandboxClass::resolve(before) != SandboxClass::resolve(now)),
        ("spec.artifact.type", artifact_type(before) != artifact_type(now)),
        ("spec.isolation", before.isolation != now.isolation),
        ("spec.resources", before.resources != now.resources),
        ("spec.network", before.network != now.network),
        ("spec.nodeSelector", before.node_selector != now.node_selector),
        ("spec.affinity", before.affinity != now.affinity),
        ("spec.region", before.region != now.region),
        ("spec.containers[].resources", !same_resources),
    ];
    match placed_by.iter().find(|(_, changed)| *changed) {
        Some((field, _)) => Err(fixed(field, "the pod is bound: delete it and create it anew")),
        None => Ok(()),
    }
}

fn artifact_type(spec: &PodSpec) -> &str {
    spec.artifact.as_ref().map_or("", |artifact| &artifact.r#type)
}

fn fixed(field: &str, hint: &str) -> Outcome {
    invalid(field, "cannot be changed", hint)
}
