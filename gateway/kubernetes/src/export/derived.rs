//! Fills in values that Kubernetes stores but Boss derives, and hides Boss extension values that
//! import would fill in again.

use boss_proto::{
    annotations, autoscaling,
    image::Reference,
    intent::{Isolation, NetworkMode, SandboxClass},
    kind::Kind,
    kubernetes,
    labels::NAMESPACE_NAME,
    references, security,
    v1::{self, Container, Object, PodSpec, object::Body},
};
use serde_json::Value;

const REVISION: &str = "deployment.kubernetes.io/revision";
const JOB_UID: &str = "batch.kubernetes.io/controller-uid";
const JOB_NAMES: [&str; 2] = ["batch.kubernetes.io/job-name", "job-name"];
/// The only kinds for which Kubernetes tracks `metadata.generation`.
const WITH_GENERATION: &[Kind] = &[
    Kind::CronJob,
    Kind::DaemonSet,
    Kind::Deployment,
    Kind::EndpointSlice,
    Kind::Ingress,
    Kind::IngressClass,
    Kind::Job,
    Kind::MutatingWebhookConfiguration,
    Kind::NetworkPolicy,
    Kind::Pod,
    Kind::PodDisruptionBudget,
    Kind::PriorityClass,
    Kind::ReplicaSet,
    Kind::StatefulSet,
    Kind::ValidatingAdmissionPolicy,
    Kind::ValidatingAdmissionPolicyBinding,
    Kind::ValidatingWebhookConfiguration,
];

/// Fills the derived values into a copy of the object that is being exported.
pub(super) fn fill(object: &mut Object) {
    let Some(body) = &mut object.body else { return };
    if let Some(spec) = body.template_mut().and_then(|template| template.spec.as_mut()) {
        fill_template(spec);
    }
    if let Body::Pod(pod) = body {
        pod.spec.iter_mut().for_each(fill_pod);
    } else if let Body::Event(event) = body {
        event.reason = kubernetes::event_reason(event).to_owned();
    } else if let Body::Job(job) = body {
        fill_job(job);
    } else if let Body::CronJob(job) = body {
        let template = job.spec.as_mut().and_then(|spec| spec.job_template.as_mut()?.spec.as_mut());
        template.into_iter().for_each(hide_job_defaults);
    } else if let Body::StatefulSet(set) = body {
        let strategy = set.spec.as_mut().and_then(|spec| spec.update_strategy.as_mut());
        let rolling_update = strategy.and_then(|strategy| strategy.rolling_update.as_mut());
        rolling_update
            .into_iter()
            .for_each(|rolling_update| clear_if_default(&mut rolling_update.max_unavailable, "1"));
    } else if let Body::HorizontalPodAutoscaler(scaler) = body {
        scaler.spec.iter_mut().for_each(fill_autoscaler);
    }
}

/// Adds the metadata that Kubernetes' own components write.
pub(super) fn add_to_metadata(object: &Object, metadata: &mut Value) {
    hide_own_metadata(object, metadata);
    if object.kind().is_some_and(|kind| kind.is_imported() && !WITH_GENERATION.contains(&kind))
        && let Value::Object(fields) = metadata
    {
        fields.remove("generation");
    }
    if let Some(stored) = object.metadata().filter(|meta| meta.deletion_timestamp.is_some()) {
        let requested =
            stored.annotations.get(annotations::GRACE).and_then(|text| text.parse().ok());
        let pod_spec = references::spec_of(object).filter(|_| object.kind() == Some(Kind::Pod));
        let seconds = pod_spec.and_then(|spec| requested.or(spec.termination_grace_period_seconds));
        metadata["deletionGracePeriodSeconds"] = seconds.unwrap_or(0_u32).into();
    }
    if let Some(Body::Deployment(deployment)) = &object.body
        && let Some(status) = deployment.status.as_ref().filter(|status| status.revision != 0)
    {
        metadata["annotations"][REVISION] = status.revision.to_string().into();
    }
    if let (Some(Body::Namespace(_)), Some(stored)) = (&object.body, object.metadata())
        && !stored.name.is_empty()
    {
        metadata["labels"][NAMESPACE_NAME] = stored.name.as_str().into();
    }
}

/// Hides the label and the annotations that the servers add. Terraform would plan to remove them forever.
fn hide_own_metadata(object: &Object, metadata: &mut Value) {
    let (map, keys): (_, &[&str]) = if object.kind() == Some(Kind::Pod) {
        (
            "annotations",
            &[
                annotations::RESOLVED_CLASS,
                annotations::PROVIDER,
                annotations::SCHEDULING_REASON,
                annotations::MUTATED_BY,
            ],
        )
    } else if object.kind() == Some(Kind::Namespace) {
        ("labels", &[crate::preserved::VERSION_LABEL])
    } else {
        return;
    };
    let Value::Object(fields) = metadata else { return };
    let Some(Value::Object(entries)) = fields.get_mut(map) else { return };
    entries.retain(|key, _| !keys.contains(&key.as_str()));
    if entries.is_empty() {
        fields.remove(map);
    }
}

fn fill_pod(spec: &mut PodSpec) {
    fill_spec(spec);
    let containers = spec.containers.iter_mut().chain(&mut spec.init_containers);
    containers.flat_map(|container| &mut container.resources).for_each(fill_requests);
    spec.priority.get_or_insert(0);
    set_default(&mut spec.preemption_policy, "PreemptLowerPriority");
}

/// A limit also serves as a missing request. Kubernetes shows that in pods, but not in templates.
fn fill_requests(resources: &mut v1::Resources) {
    let Some(limits) = &resources.limits else { return };
    let mut requests = resources.requests.clone().unwrap_or_default();
    set_default(&mut requests.cpu, &limits.cpu);
    set_default(&mut requests.memory, &limits.memory);
    set_default(&mut requests.ephemeral_storage, &limits.ephemeral_storage);
    set_default(&mut requests.gpu, &limits.gpu);
    for (name, limit) in &limits.extended {
        set_default(requests.extended.entry(name.clone()).or_default(), limit);
    }
    if requests != v1::ResourceList::default() {
        resources.requests = Some(requests);
    }
}

pub(super) fn fill_template(spec: &mut PodSpec) {
    fill_spec(spec);
    // Kubernetes defaults this field in pods only, not in templates.
    if is_container(spec) {
        spec.enable_service_links.take_if(|is_enabled| *is_enabled);
    }
}

fn fill_spec(spec: &mut PodSpec) {
    hide_derived_security(spec);
    // The fields below apply only to the sandbox class `container`.
    if !is_container(spec) {
        return;
    }
    clear_if_default(&mut spec.isolation, Isolation::Namespaced.as_str());
    let default_network = if spec.host_network {
        v1::Network {
            mode: NetworkMode::Host.as_str().to_owned(),
            egress: Vec::new(),
            ..Default::default()
        }
    } else {
        kubernetes::open_network()
    };
    spec.network.take_if(|network| *network == default_network);
    spec.enable_service_links.get_or_insert(false);
    set_default(&mut spec.dns_policy, "ClusterFirst");
    spec.containers.iter_mut().chain(&mut spec.init_containers).for_each(fill_container);
}

fn is_container(spec: &PodSpec) -> bool {
    spec.sandbox_class == SandboxClass::Container.as_str()
}

/// Hides `spec.security` unless it differs from what the security contexts imply.
fn hide_derived_security(spec: &mut PodSpec) {
    let Some(stored) = spec.security.take() else { return };
    let network = spec.network.clone();
    security::write_older_fields(spec);
    spec.network = network;
    let derived = spec.security.take().unwrap_or_default();
    spec.security = (stored != derived).then_some(stored);
}

fn fill_container(container: &mut Container) {
    // The default is true in Boss, and false in Kubernetes manifests.
    container.init = container.init.unwrap_or(true).then_some(true);
    set_default(&mut container.termination_message_path, "/dev/termination-log");
    set_default(&mut container.termination_message_policy, "File");
    if container.image_pull_policy.is_empty() {
        pull_policy(&container.image).clone_into(&mut container.image_pull_policy);
    }
}

/// Returns the default pull policy for an image.
#[must_use]
pub fn pull_policy(image: &str) -> &'static str {
    let is_latest = image.parse::<Reference>().is_ok_and(|name| name.is_latest());
    if is_latest { "Always" } else { "IfNotPresent" }
}

/// Fills in a Job's replacement policy, selector and template labels. Clients find a Job's pods by
/// its selector.
fn fill_job(job: &mut v1::Job) {
    let (Some(metadata), Some(spec)) = (&job.metadata, &mut job.spec) else { return };
    let policy = if spec.pod_failure_policy.is_some() { "Failed" } else { "TerminatingOrFailed" };
    set_default(&mut spec.pod_replacement_policy, policy);
    if metadata.uid.is_empty() {
        return;
    }
    let uid = (JOB_UID.to_owned(), metadata.uid.clone());
    // A Job that was created from the export of another Job carries that Job's selector.
    if spec.selector.as_ref().is_none_or(|selector| selector.match_labels.contains_key(JOB_UID)) {
        let match_labels = [uid.clone()].into();
        spec.selector = Some(v1::LabelSelector { match_labels, match_expressions: Vec::new() });
    }
    let labels = &mut spec.template.get_or_insert_default().metadata.get_or_insert_default().labels;
    labels.extend(JOB_NAMES.map(|label| (label.to_owned(), metadata.name.clone())));
    labels.extend([uid]);
}

/// Hides the defaults that Kubernetes fills into a Job but not into a job template.
fn hide_job_defaults(spec: &mut v1::JobSpec) {
    spec.backoff_limit.take_if(|limit| *limit == 6);
    clear_if_default(&mut spec.completion_mode, "NonIndexed");
    // `parallelism` without `completions` means that the number of completions is not fixed.
    if spec.completions.is_some() && spec.parallelism.take_if(|pods| *pods == 1).is_some() {
        spec.completions.take_if(|completions| *completions == 1);
    }
}

fn clear_if_default(field: &mut String, default: &str) {
    if field == default {
        field.clear();
    }
}

fn fill_autoscaler(spec: &mut v1::HorizontalPodAutoscalerSpec) {
    spec.min_replicas = Some(autoscaling::min_replicas(spec));
    spec.metrics = autoscaling::metrics(spec);
    spec.behavior = autoscaling::behavior(spec);
}

fn set_default(field: &mut String, value: &str) {
    if field.is_empty() {
        value.clone_into(field);
    }
}
