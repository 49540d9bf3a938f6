//! Fills in the defaults of objects. They depend only on the object, so a manifest means the same
//! to the servers as to tools that test policies offline.

mod class;
mod endpoints;
pub mod kubernetes;
mod quantities;
mod webhooks;
mod workload;

use std::collections::btree_map::Entry;

use serde_json::Value;

use self::class::specifies_class;
pub use self::class::{IMAGE_CLASSES, class_of, isolation_of, keep_class, open_class};
use crate::{
    intent::{RestartPolicy, SandboxClass},
    kind::Kind,
    limits::GRACE_PERIOD_SECONDS_DEFAULT,
    references, security,
    v1::{self, Object, object::Body},
};

/// The default container name.
const CONTAINER_NAME: &str = "main";
/// The default type of a Secret.
const SECRET_TYPE: &str = "Opaque";

/// Fills in omitted fields. Invalid values are left for validation to report.
pub fn fill(object: &mut Object) {
    object.body.iter_mut().for_each(quantities::round);
    match object.body.as_mut() {
        Some(Body::Pod(pod)) => pod.spec.iter_mut().for_each(fill_pod),
        Some(Body::Node(node)) => {
            node.spec.get_or_insert_default();
        }
        Some(Body::AdmissionPolicy(policy)) => policy.spec.iter_mut().for_each(fill_policy),
        Some(Body::Event(event)) => event.count = event.count.max(1),
        Some(Body::Secret(secret)) => {
            fill_secret(secret);
            set_if_empty(&mut secret.r#type, SECRET_TYPE);
        }
        Some(
            Body::Namespace(_)
            | Body::ConfigMap(_)
            | Body::Custom(_)
            | Body::Lease(_)
            | Body::CertificateSigningRequest(_)
            | Body::ResourceQuota(_)
            | Body::LimitRange(_)
            | Body::AuditHead(_)
            | Body::UsageRecord(_)
            | Body::BuildCacheEntry(_)
            | Body::ImageIndex(_)
            | Body::ImageTag(_)
            | Body::ControlPlane(_)
            | Body::ServiceAccount(_)
            | Body::SigningKey(_)
            | Body::SealingKey(_)
            | Body::Revocation(_)
            | Body::Role(_)
            | Body::ClusterRole(_)
            | Body::RoleBinding(_)
            | Body::ClusterRoleBinding(_)
            | Body::Ingress(_)
            | Body::PodDisruptionBudget(_)
            | Body::HorizontalPodAutoscaler(_)
            // Controllers write these from templates that already have their defaults.
            | Body::ControllerRevision(_),
        )
        | None => {}
        Some(
            body @ (Body::ReplicaSet(_)
            | Body::Deployment(_)
            | Body::Job(_)
            | Body::DaemonSet(_)
            | Body::CronJob(_)
            | Body::SandboxPool(_)
            | Body::Build(_)
            | Body::StatefulSet(_)),
        ) => workload::fill(body),
        Some(Body::PodSnapshot(snapshot)) => {
            let spec = snapshot.spec.get_or_insert_default();
            spec.replicas.get_or_insert(crate::snapshots::REPLICAS_DEFAULT);
        }
        Some(Body::PersistentVolumeClaim(claim)) => fill_claim(claim),
        Some(Body::StorageClass(class)) => fill_storage_class(class),
        Some(Body::StorageSnapshot(snapshot)) => {
            set_if_empty(&mut snapshot.spec.get_or_insert_default().location, "Peers");
        }
Some(Body::Endpoints(object)) => endpoints::fill(object),
Some(Body::EndpointSlice(slice)) => endpoints::fill_slice(slice),
Some(Body::IngressClass(class)) => {
if let Some(parameters) = &mut class.spec.get_or_insert_default().parameters { set_if_empty(&mut parameters.scope, "Cluster"); }
}
        Some(Body::Service(service)) => fill_service(service),
        Some(Body::NetworkPolicy(policy)) => fill_network_policy(policy),
        Some(Body::RuntimeClass(class)) => {
            let scheduling = class.scheduling.iter_mut();
            for toleration in scheduling.flat_map(|scheduling| &mut scheduling.tolerations) {
                set_if_empty(&mut toleration.operator, "Equal");
            }
        }
        Some(Body::MutatingWebhookConfiguration(configuration)) => {
            configuration.webhooks.iter_mut().for_each(webhooks::fill_mutating);
        }
        Some(Body::ValidatingWebhookConfiguration(configuration)) => {
            configuration.webhooks.iter_mut().for_each(webhooks::fill_validating);
        }
        Some(Body::ValidatingAdmissionPolicy(policy)) => webhooks::fill_policy(policy),
        Some(Body::ValidatingAdmissionPolicyBinding(binding)) => webhooks::fill_binding(binding),
        Some(Body::ApiService(api)) => webhooks::fill_api_service(api),
        Some(Body::NodeGroup(group)) => crate::node_groups::fill(group.spec.get_or_insert_default()),
        Some(Body::LifecycleWebhook(webhook)) => {
            let format = &mut webhook.spec.get_or_insert_default().format;
            set_if_empty(format, crate::lifecycle::Format::Standard.as_str());
        }
        Some(Body::PriorityClass(class)) => {
            set_if_empty(&mut class.preemption_policy, "PreemptLowerPriority");
        }
    }
}

fn fill_claim(claim: &mut v1::PersistentVolumeClaim) {
    let spec = claim.spec.get_or_insert_default();
    if spec.access_modes.is_empty() {
        spec.access_modes.push("ReadWriteOnce".to_owned());
    }
    set_if_empty(&mut spec.volume_mode, "Filesystem");
}

fn fill_network_policy(policy: &mut v1::NetworkPolicy) {
    let spec = policy.spec.get_or_insert_default();
    spec.pod_selector.get_or_insert_default();
    if spec.policy_types.is_empty() {
        spec.policy_types.push("Ingress".to_owned());
        spec.policy_types.extend((!spec.egress.is_empty()).then(|| "Egress".to_owned()));
    }
    let ingress = spec.ingress.iter_mut().flat_map(|rule| &mut rule.ports);
    for port in ingress.chain(spec.egress.iter_mut().flat_map(|rule| &mut rule.ports)) {
        set_if_empty(&mut port.protocol, "TCP");
    }
}

fn fill_service(service: &mut v1::Service) {
    let Some(spec) = &mut service.spec else { return };
    set_if_empty(&mut spec.r#type, "ClusterIP");
    set_if_empty(&mut spec.session_affinity, "None");
    set_if_empty(&mut spec.external_traffic_policy, "Cluster");
    set_if_empty(&mut spec.internal_traffic_policy, "Cluster");
    for port in &mut spec.ports {
        set_if_empty(&mut port.protocol, "TCP");
        if port.target_port.is_empty() {
            port.target_port = port.port.to_string();
        }
    }
}

/// Converts a manifest to the form that the registry stores: resolves aliases and names unnamed
/// items. Adds no field that the manifest does not mention.
pub fn normalize(object: &mut Object) {
    object.body.iter_mut().for_each(quantities::round);
    match object.body.as_mut() {
        Some(Body::Pod(pod)) => {
            pod.spec.iter_mut().for_each(normalize_pod);
            pod.spec.iter_mut().for_each(class::resolve_network_alias);
        }
        Some(Body::Secret(secret)) => fill_secret(secret),
        Some(body) => workload::normalize(body),
        None => {}
    }
}

/// Merges `stringData` into `data`. Keys that are in both are left for validation to report.
fn fill_storage_class(class: &mut v1::StorageClass) {
    set_if_empty(&mut class.reclaim_policy, "Delete");
    if let Some(policy) = &mut class.snapshots {
        policy.retain.get_or_insert(crate::storage_snapshots::RETAIN_DEFAULT);
        set_if_empty(&mut policy.location, "Peers");
    }
}

fn fill_secret(secret: &mut v1::Secret) {
    let texts = std::mem::take(&mut secret.string_data);
    for (key, text) in texts {
        match secret.data.entry(key) {
            Entry::Vacant(entry) => {
                entry.insert(text.into());
            }
            Entry::Occupied(entry) => {
                secret.string_data.insert(entry.key().clone(), text);
            }
        }
    }
}

fn normalize_pod(spec: &mut v1::PodSpec) {
    if specifies_class(spec)
        && let Ok(class) = SandboxClass::resolve(spec)
    {
        class.as_str().clone_into(&mut spec.sandbox_class);
        spec.runtime_class.clear();
    }
    for container in &mut spec.containers {
        set_if_empty(&mut container.name, CONTAINER_NAME);
    }
}

/// Clears the legacy fields that were derived from security settings that an update has removed.
/// Fields that are set explicitly in `written`, the manifest or patch, are kept.
pub fn forget_older_fields(stored: &Object, object: &mut Object, written: &Value) {
    let (Some(before), Some(body)) = (references::spec_of(stored), &mut object.body) else {
        return;
    };
    let written = stored
        .kind()
        .into_iter()
        .flat_map(Kind::template_path)
        .fold(written, |value, field| &value[field]);
    let spec = match body {
        Body::Pod(pod) => pod.spec.as_mut(),
        body => body.template_mut().and_then(|template| template.spec.as_mut()),
    };
    if let Some(spec) = spec {
        security::clear_stale_legacy_fields(before, spec, &written["spec"]);
        if !written["spec"]["sandboxClass"].is_null()
            && written["spec"]["candidateClasses"].is_null()
        {
            spec.candidate_classes.clear();
        }
    }
}

/// Fills in the defaults of a pod spec.
pub fn fill_pod(spec: &mut v1::PodSpec) {
    fill_template_spec(spec);
    class::resolve_network_alias(spec);
}

/// A template keeps the alias of its network mode, because a stored template must keep its hash.
fn fill_template_spec(spec: &mut v1::PodSpec) {
    security::write_older_fields(spec);
    class::fill(spec);
    set_if_empty(&mut spec.restart_policy, RestartPolicy::Never.as_str());
    spec.termination_grace_period_seconds.get_or_insert(GRACE_PERIOD_SECONDS_DEFAULT);
    for container in &mut spec.containers {
        set_if_empty(&mut container.name, CONTAINER_NAME);
    }
    for container in spec.containers.iter_mut().chain(&mut spec.init_containers) {
        fill_container(container);
    }
    for toleration in &mut spec.tolerations {
        set_if_empty(&mut toleration.operator, "Equal");
    }
    for constraint in &mut spec.topology_spread_constraints {
        set_if_empty(&mut constraint.when_unsatisfiable, "DoNotSchedule");
    }
}

fn fill_container(container: &mut v1::Container) {
    for port in &mut container.ports {
        set_if_empty(&mut port.protocol, "TCP");
    }
    let probes = [
        &mut container.startup_probe,
        &mut container.readiness_probe,
        &mut container.liveness_probe,
    ];
    for probe in probes.into_iter().flatten() {
        fill_probe(probe);
    }
}

fn fill_probe(probe: &mut v1::Probe) {
    for (field, value) in [
        (&mut probe.timeout_seconds, 1),
        (&mut probe.period_seconds, 10),
        (&mut probe.success_threshold, 1),
        (&mut probe.failure_threshold, 3),
    ] {
        if *field == 0 {
            *field = value;
        }
    }
    if let Some(http) = &mut probe.http_get {
        set_if_empty(&mut http.path, "/");
        set_if_empty(&mut http.scheme, "HTTP");
    }
}

fn fill_policy(spec: &mut v1::AdmissionPolicySpec) {
    set_if_empty(&mut spec.action, "deny");
    set_if_empty(&mut spec.failure_policy, "fail");
    let matching = spec.r#match.get_or_insert_default();
    if matching.operations.is_empty() {
        matching.operations = vec!["create".to_owned(), "update".to_owned()];
    }
}

fn set_if_empty(field: &mut String, value: &str) {
    if field.is_empty() {
        value.clone_into(field);
    }
}

/// Returns the spec of a pod, or of a workload's template.
pub fn spec_mut(object: &mut Object) -> Option<&mut v1::PodSpec> {
    match object.body.as_mut()? {
        Body::Pod(pod) => pod.spec.as_mut(),
        body => body.template_mut()?.spec.as_mut(),
    }
}
