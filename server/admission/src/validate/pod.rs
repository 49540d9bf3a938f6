//! Validation of pods. Whether any node can run a valid pod is left to the scheduler.

mod container;
mod containers;
mod credentials;
mod downward;
mod ephemeral;
mod gates;
mod lifecycle;
mod network;
mod network_groups;
pub(super) mod placement;
pub(super) mod ports;
mod remote_template;
mod security;
mod sources;
mod virtual_machine;
mod volumes;

use boss_proto::{
    annotations, defaults,
    disk_speed::DiskSpeed,
    features,
    intent::{
        ArtifactType, ClassProblem, Isolation, NetworkMode, OnPartition, PodPhase, Reason,
        RestartPolicy, RunState, SandboxClass, SandboxState,
    },
    kind::Kind,
    labels,
    limits::{CONTAINERS_MAX, GRACE_PERIOD_SECONDS_MAX, VOLUMES_MAX},
    pod_restart,
    quantity::Amounts,
    v1::{self, Pod, PodSpec, PodStatus, Resources, Security},
};

use super::{Report, check_conditions};
use crate::priority::check_preemption_policy;

/// Validates a new or updated pod. An unchanged spec is not validated again, so an admitted pod
/// stays valid.
pub(crate) fn check(stored: Option<&Pod>, pod: &Pod, report: &mut Report) {
    check_disk_speed("metadata", pod.metadata.as_ref(), report);
    let Some(spec) = &pod.spec else {
        report.add("spec", "is missing", "list at least the containers to run");
        return;
    };
    match stored.and_then(|stored| stored.spec.as_ref()) {
        Some(stored) if stored == spec => {}
        stored => {
            check_spec(stored, spec, report);
            check_implemented(stored, spec, report);
        }
    }
}

/// Validates the pod spec of a template at the path `field`, such as `spec.template.spec`. Pod
/// defaults are applied first.
pub(super) fn check_template(field: &str, spec: &PodSpec, report: &mut Report) {
    let mut spec = spec.clone();
    defaults::fill_pod(&mut spec);
    let mut problems = Report::default();
    check_spec(None, &spec, &mut problems);
    check_implemented(None, &spec, &mut problems);
    if !spec.node_name.is_empty() {
        problems.check("spec.nodeName", labels::check_value(&spec.node_name));
    }
    if spec.queue.is_some() {
        let hint = "remove it: a workload retries until its pods fit";
        problems.add("spec.queue", "cannot be set in a template", hint);
    }
    if boss_proto::shared_network::owner(&spec).is_some() {
        let hint = "put the containers into one pod";
        problems.add("spec.network.owner", "cannot be set in a template", hint);
    }
    report.merge(problems, "spec", field);
}

/// Validates the disk speed annotations in the metadata of a pod or a template, at the path
/// `field`.
pub(super) fn check_disk_speed(
    field: &str,
    metadata: Option<&v1::ObjectMeta>,
    report: &mut Report,
) {
    if let Some(Err(error)) = metadata.map(|metadata| DiskSpeed::of(&metadata.annotations)) {
        report.add(format!("{field}.annotations[{:?}]", error.annotation), error, "");
    }
}

/// Reports lists above their length limit. The other checks compare items with each other, so they
/// run only if this one passes.
fn is_within_limits(spec: &PodSpec, report: &mut Report) -> bool {
    let mut within_limits = true;
    for (field, count, max) in [
        ("spec.containers", spec.containers.len(), CONTAINERS_MAX),
        ("spec.initContainers", spec.init_containers.len(), CONTAINERS_MAX),
        ("spec.ephemeralContainers", spec.ephemeral_containers.len(), CONTAINERS_MAX),
        ("spec.volumes", spec.volumes.len(), VOLUMES_MAX),
    ] {
        if count > max {
            report.add(
                field,
                format!("has {count} entries, the limit is {max}"),
                "use several pods",
            );
            within_limits = false;
        }
    }
    within_limits
}

fn check_spec(stored: Option<&PodSpec>, spec: &PodSpec, report: &mut Report) {
    if !is_within_limits(spec, report) {
        return;
    }
    let class = check_class(spec, report);
    report.check_value::<Isolation>("spec.isolation", &spec.isolation);
    report.check_value::<RestartPolicy>("spec.restartPolicy", &spec.restart_policy);
    if let Some(network) = &spec.network {
        report.check_value::<NetworkMode>("spec.network.mode", &network.mode);
    }
    if let Some(artifact) = &spec.artifact {
        check_artifact(artifact, report);
    }
    check_resources("spec.resources", spec.resources.as_ref(), report);
    check_security(spec.security.as_ref(), report);
    placement::check(spec, report);
    gates::check(spec, report);
    check_lifetime(spec, report);
    network::check(spec, report);
    volumes::check(&spec.volumes, report);
    security::check_pod(spec, report);
    containers::check(spec, class, report);
    ephemeral::check(stored, spec, report);
    remote_template::check(stored, spec, report);
    virtual_machine::check(spec, class, report);
    credentials::check(stored, spec, report);
    sources::check(spec, report);
    for (name, value) in &spec.exec_env {
        let field = format!("spec.execEnv[{name:?}]");
        if name.is_empty() || name.contains(['=', '\0']) {
            report.add(
                &*field,
                "is not a valid variable name",
                "use letters, digits and underscores",
            );
        }
        check_text(&field, value, report);
    }
    if !spec.service_account_name.is_empty() {
        let name = labels::check_dns_name(&spec.service_account_name);
        report.check("spec.serviceAccountName", name);
    }
    for (index, secret) in spec.image_pull_secrets.iter().enumerate() {
        let field = format!("spec.imagePullSecrets[{index}].name");
        report.check(field, labels::check_dns_name(&secret.name));
    }
}

/// Rejects features that no provider implements yet, because the pod would stay pending forever.
fn check_implemented(stored: Option<&PodSpec>, spec: &PodSpec, report: &mut Report) {
    let before: Vec<_> = stored.map(features::features_of).unwrap_or_default();
    let is_new = |feature| !before.iter().any(|needed| needed.feature == feature);
    for needed in features::features_of(spec) {
        let is_missing = features::NOT_YET.contains(&needed.feature);
        if is_missing && !needed.feature.is_optional() && is_new(needed.feature) {
            let hint = "remove the field; the release notes will announce support for it";
            report.add(needed.field, "is not supported yet: no provider implements it", hint);
        }
    }
}

/// Validates a pod update. Once a pod is bound, its node has started creating the sandbox, so only
/// its run state and lifetime may change.
pub(crate) fn check_change(stored: &Pod, new: &Pod, report: &mut Report) {
    check_stop_of_job_pod(stored, new, report);
    let was_extendable = is_extendable(stored);
    let is_extendable = is_extendable(new);
    let (Some(stored), Some(new)) = (&stored.spec, &new.spec) else { return };
    check_priority_change(stored, new, report);
    gates::check_change(stored, new, report);
    if new.node_name != stored.node_name {
        report.add(
            "spec.nodeName",
            "can only be set by a binding and cannot change",
            "remove the field",
        );
    } else if !stored.node_name.is_empty() {
        if is_extendable && !was_extendable {
            let field = format!("metadata.annotations[{:?}]", annotations::EXTENDABLE);
            let problem = "cannot be added once the pod is bound to a node";
            report.add(field, problem, "create the pod with it");
        }
        check_deadline_change(stored, new, was_extendable, report);
        check_bound_change(stored, new, report);
    }
}

fn is_extendable(pod: &Pod) -> bool {
    pod.metadata
        .as_ref()
        .is_some_and(|metadata| metadata.annotations.contains_key(annotations::EXTENDABLE))
}

/// Rejects stopping a Job's pod that runs only once: starting it again would rerun the command
/// without the Job counting it.
fn check_stop_of_job_pod(stored: &Pod, new: &Pod, report: &mut Report) {
    let (Some(old_spec), Some(new_spec)) = (&stored.spec, &new.spec) else { return };
    let job = pod_restart::workload(stored).filter(|owner| owner.kind == Kind::Job.as_str());
    let is_stopping = match RunState::of(new_spec) {
        Ok(RunState::Stopped) => true,
        Ok(RunState::Running | RunState::Suspended | RunState::Hibernated) | Err(_) => false,
    };
    if let Some(job) = job
        && is_stopping
        && new_spec.run_state != old_spec.run_state
        && old_spec.restart_policy == RestartPolicy::Never.as_str()
        && !PodPhase::of(stored).is_terminal()
    {
        let problem =
            format!("cannot be Stopped: the pod belongs to Job {} and runs once", job.name);
        report.add("spec.runState", problem, "delete the pod, or suspend the Job");
    }
}

/// As in Kubernetes, a deadline can only be lowered, unless the pod was created as extendable.
fn check_deadline_change(
    stored: &PodSpec,
    new: &PodSpec,
    is_extendable: bool,
    report: &mut Report,
) {
    if let Some(current) = stored.active_deadline_seconds
        && new.active_deadline_seconds.is_none_or(|requested| requested > current && !is_extendable)
    {
        let problem = "cannot be raised or removed once the pod is bound to a node";
        report.add("spec.activeDeadlineSeconds", problem, format!("use {current} or less"));
    }
}

fn check_bound_change(stored: &PodSpec, new: &PodSpec, report: &mut Report) {
    let immutable_fields = PodSpec {
        // Reported by `check_priority_change`.
        priority: stored.priority,
        run_state: stored.run_state.clone(),
        active_deadline_seconds: stored.active_deadline_seconds,
        ephemeral_containers: stored.ephemeral_containers.clone(),
        exec_env: stored.exec_env.clone(),
        // Reported by `check_network_change`.
        network: stored.network.clone(),
        expiry: stored.expiry.clone(),
        idle: stored.idle.clone(),
        recovery: stored.recovery.clone(),
        hibernation: stored.hibernation.clone(),
        move_request: stored.move_request.clone(),
        queue: stored.queue.clone(),
        containers: crate::snapshots::before_restore(stored, new),
        ..new.clone()
    };
    if *stored != immutable_fields {
        report.add(
            "spec",
            "cannot change once the pod is bound to a node",
            "delete the pod and create it again",
        );
    }
}

/// Rejects changes to the priority, which was resolved when the pod was created.
fn check_priority_change(stored: &PodSpec, new: &PodSpec, report: &mut Report) {
    let hint = "delete the pod and create it again";
    if new.priority_class_name != stored.priority_class_name {
        report.add("spec.priorityClassName", "cannot change", hint);
    } else if new.priority != stored.priority {
        report.add("spec.priority", "cannot change", hint);
    }
}

/// Validates a reported pod status.
pub(crate) fn check_status(status: Option<&PodStatus>, report: &mut Report) {
    let Some(status) = status else {
        report.add("status", "is missing", "");
        return;
    };
    report.check_value::<PodPhase>("status.phase", &status.phase);
    report.check_value::<SandboxState>("status.sandboxState", &status.sandbox_state);
    report.check_value::<SandboxClass>("status.class", &status.class);
    check_conditions(&status.conditions, report);
    for (list, containers) in [
        ("containerStatuses", &status.container_statuses),
        ("ephemeralContainerStatuses", &status.ephemeral_container_statuses),
        ("initContainerStatuses", &status.init_container_statuses),
    ] {
        for (index, container) in containers.iter().enumerate() {
            let field = format!("status.{list}[{index}].name");
            report.check(field, labels::check_name(&container.name));
        }
    }
}

fn check_class(spec: &PodSpec, report: &mut Report) -> Option<SandboxClass> {
    match SandboxClass::resolve(spec) {
        Ok(class) => Some(class),
        Err(ClassProblem::Unsupported { field, source }) => {
            report.add_reason(Reason::UnsupportedClass, field, source);
            None
        }
        Err(ClassProblem::Disagree { sandbox, runtime }) => {
            let problem = ClassProblem::Disagree { sandbox, runtime };
            report.add_reason(Reason::InvalidSpec, "spec.runtimeClass", problem);
            None
        }
    }
}

fn check_artifact(artifact: &v1::Artifact, report: &mut Report) {
    if artifact.r#type.is_empty() {
        report.add(
            "spec.artifact.type",
            "is empty",
            format!("use one of {}", ArtifactType::WORDS.join(", ")),
        );
    }
    report.check_value::<ArtifactType>("spec.artifact.type", &artifact.r#type);
    if artifact.uri.is_empty() && artifact.image.is_empty() && artifact.path.is_empty() {
        report.add("spec.artifact", "has no source", "set one of uri, image and path");
    }
    for (name, text) in
        [("uri", &artifact.uri), ("image", &artifact.image), ("path", &artifact.path)]
    {
        check_text(&format!("spec.artifact.{name}"), text, report);
    }
}

fn check_security(security: Option<&Security>, report: &mut Report) {
    let Some(security) = security else { return };
    for (index, device) in security.host_devices.iter().enumerate() {
        let field = format!("spec.security.hostDevices[{index}]");
        if !device.starts_with("/dev/") || device.split('/').any(|part| part == "..") {
            report.add(&*field, format!("{device:?} is not a path below /dev"), "");
        }
        check_text(&field, device, report);
    }
    if !security.syscall_policy.is_empty() {
        report.check("spec.security.syscallPolicy", labels::check_value(&security.syscall_policy));
    }
    for (index, secret) in security.secrets.iter().enumerate() {
        report.check(format!("spec.security.secrets[{index}]"), labels::check_dns_name(secret));
    }
}

/// Validates the fields that control how long a pod runs and what terminates it.
fn check_lifetime(spec: &PodSpec, report: &mut Report) {
    if let Some(seconds) =
        spec.termination_grace_period_seconds.filter(|seconds| *seconds > GRACE_PERIOD_SECONDS_MAX)
    {
        let problem = format!("is {seconds}, the maximum is {GRACE_PERIOD_SECONDS_MAX}");
        report.add("spec.terminationGracePeriodSeconds", problem, "");
    }
    if spec.active_deadline_seconds == Some(0) {
        report.add("spec.activeDeadlineSeconds", "is 0: the pod could never run", "");
    }
    if spec.restart_limit > 0 && spec.restart_policy != RestartPolicy::OnFailure.as_str() {
        let hint = "set restartPolicy to OnFailure, or remove the field";
        report.add("spec.restartLimit", "applies only to the restart policy OnFailure", hint);
    }
    report.check_value::<RunState>("spec.runState", &spec.run_state);
    crate::lifetime::check(spec, report);
    report.check_value::<OnPartition>("spec.onPartition", &spec.on_partition);
    check_preemption_policy("spec.preemptionPolicy", &spec.preemption_policy, report);
    if !spec.priority_class_name.is_empty() {
        let name = labels::check_dns_name(&spec.priority_class_name);
        report.check("spec.priorityClassName", name);
    }
}

pub(super) fn check_resources(field: &str, resources: Option<&Resources>, report: &mut Report) {
    let Some(resources) = resources else { return };
    super::extended_resources::check(field, resources, report);
    let mut parse = |name: &str, list: Option<&v1::ResourceList>| {
        let list = list?;
        match Amounts::try_from(list) {
            Ok(amounts) => Some(amounts),
            Err(error) => {
                report.add(
                    format!("{field}.{name}.{}", error.field),
                    error.source,
                    "use a quantity such as 500m, 2, 64Mi or 1G",
                );
                None
            }
        }
    };
    let requests = parse("requests", resources.requests.as_ref());
    let limits = parse("limits", resources.limits.as_ref());
    let (Some(requests), Some(limits)) = (requests, limits) else { return };
    for ((name, requested), (_, limit)) in requests.fields().into_iter().zip(limits.fields()) {
        if limit != 0 && requested > limit {
            report.add(format!("{field}.requests.{name}"), "is more than the limit", "");
        }
    }
}

/// Rejects NUL bytes, which would truncate the string in a system call.
fn check_text(field: &str, text: &str, report: &mut Report) {
    if text.contains('\0') {
        report.add(field, "contains a NUL byte", "");
    }
}
