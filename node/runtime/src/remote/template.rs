//! Completes the remote pod of a `RemoteTemplate` from the pod template of a pool in the remote
//! cluster. The network and the privileges always come from the local pod, which local policies
//! have checked.

use std::mem;

use boss_client::{Client, sandbox};
use boss_guest::protocol::{Failure, FailureKind};
use boss_proto::{defaults::IMAGE_CLASSES, intent::ArtifactType, v1};
use boss_sandbox::{Spec, Workload};

use super::{manifest, state::Record};

/// Reads the template that the sandbox names, if any.
pub(super) async fn fetch(
    client: &Client,
    spec: &Spec,
    record: &Record,
) -> Result<Option<v1::PodSpec>, sandbox::Error> {
    let Workload::Container(container) = &spec.workload else { return Ok(None) };
    let Some(artifact) = &container.artifact else { return Ok(None) };
    if artifact.kind != ArtifactType::RemoteTemplate.as_str() {
        return Ok(None);
    }
    let pools = client.api::<v1::SandboxPool>(record.namespace.clone());
    let pool = pools.get(artifact.uri.trim_start_matches("pool:")).await?;
    Ok(Some(pool.spec.and_then(|spec| spec.template?.spec).unwrap_or_default()))
}

/// Builds the remote pod, with the template's values for the fields that the local pod omits.
pub(super) fn pod(
    spec: &Spec,
    record: &Record,
    template: Option<v1::PodSpec>,
) -> Result<v1::Pod, Failure> {
    let mut pod = manifest::pod(spec, record);
    let Some(mut template) = template else { return Ok(pod) };
    if template.containers.len() != 1
        || !template.init_containers.is_empty()
        || !template.volumes.is_empty()
        || !IMAGE_CLASSES.iter().any(|class| class.as_str() == template.sandbox_class)
    {
        let message = "spec.artifact.uri: the pool's template must have the class container or \
                       microvm, one container, and no volumes";
        return Err(Failure::new(FailureKind::Other, message));
    }
    let mut defaults = template.containers.remove(0);
    // The local pod's secret values arrive by `envFrom`, which `env` would override.
    defaults.env.retain(|variable| !spec.start_time_variables.contains(&variable.name));
    let mut local = pod.spec.take().unwrap_or_default();
    fill_container(&mut local.containers[0], defaults);
    pod.spec = Some(v1::PodSpec {
        sandbox_class: template.sandbox_class,
        candidate_classes: template.candidate_classes,
        isolation: template.isolation,
        runtime_class_name: template.runtime_class_name,
        node_selector: template.node_selector,
        image_pull_secrets: template.image_pull_secrets,
        resources: template.resources,
        ..local
    });
    Ok(pod)
}

fn fill_container(container: &mut v1::Container, mut defaults: v1::Container) {
    container.image = defaults.image;
    container.image_pull_policy = defaults.image_pull_policy;
    // As with an image's entrypoint, a command also replaces the default arguments.
    if container.command.is_empty() {
        container.command = defaults.command;
        if container.args.is_empty() {
            container.args = defaults.args;
        }
    }
    if container.working_dir.is_empty() {
        container.working_dir = defaults.working_dir;
    }
    defaults.env.retain(|variable| container.env.iter().all(|local| local.name != variable.name));
    container.env = [defaults.env, mem::take(&mut container.env)].concat();
    container.env_from = [defaults.env_from, mem::take(&mut container.env_from)].concat();
    let sets_resources = container
        .resources
        .iter()
        .flat_map(|resources| resources.requests.iter().chain(&resources.limits))
        .any(|list| *list != v1::ResourceList::default());
    if !sets_resources {
        container.resources = defaults.resources;
    }
}
