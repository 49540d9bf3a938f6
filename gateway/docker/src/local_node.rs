//! Schedules a container on the client's machine, for the options that refer to that machine.

use boss_base::proc_stat;
use boss_client::{Error as ApiError, WriteOptions, drain::is_ready};
use boss_proto::{extended_resources, object::Resource, references, shared_network, v1};

use crate::{
    engine::Engine,
    error::{Error, Result},
};

/// The node label with the node's name.
pub(crate) const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

/// Restricts a pod to the nodes on this machine, and returns them. If there is none, it refuses
/// `option` and names the `alternatives`.
pub(crate) async fn require(
    engine: &Engine,
    pod: &mut v1::Pod,
    option: &str,
    alternatives: &str,
) -> Result<Vec<v1::Node>> {
    let refusal = |reason: &str| {
        Error::invalid(format!(
            "{option} needs a node on this machine, but {reason}: {alternatives}"
        ))
    };
    let mut nodes = match engine.client.api::<v1::Node>("").list().await {
        Err(ApiError::Forbidden(_)) => return Err(refusal("you may not list nodes")),
        list => list?.items,
    };
    // Containers on one kernel share the boot id, but not their files.
    let boot_id = proc_stat::boot_id();
    let hostname = hostname();
    nodes.retain(|node| {
        let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
        info.is_some_and(|info| info.boot_id == boot_id && info.hostname == hostname)
    });
    if nodes.is_empty() {
        return Err(refusal("the cluster has none"));
    }
    let requirement = v1::LabelRequirement {
        key: HOSTNAME_LABEL.to_owned(),
        operator: "In".to_owned(),
        values: nodes
            .iter()
            .filter_map(|node| Some(node.metadata.as_ref()?.name.clone()))
            .collect(),
    };
    pod.spec.get_or_insert_default().affinity.get_or_insert_default().required =
        vec![v1::NodeSelectorTerm { match_expressions: vec![requirement] }];
    Ok(nodes)
}

/// Whether the pod cannot run on the `local` nodes, and the cluster has others.
pub(crate) async fn needs_other_node(
    engine: &Engine,
    spec: &v1::PodSpec,
    local: &[v1::Node],
) -> Result<bool> {
    // The nodes of the pod's claims, and of the pod whose network it joins. A claim may not exist yet.
    let mut required = Vec::new();
    for name in references::claims(spec) {
        let claim =
            engine.client.api::<v1::PersistentVolumeClaim>(&engine.namespace).get(name).await;
        required.extend(claim.ok().and_then(|claim| Some(claim.status?.node_name)));
    }
    if let Some(owner) = shared_network::owner(spec) {
        let owner = engine.client.api::<v1::Pod>(&engine.namespace).get(&owner.name).await?;
        required.extend(owner.spec.map(|spec| spec.node_name));
    }
    required.retain(|name| !name.is_empty());
    if local.iter().any(|node| can_run(node, spec, &required)) {
        return Ok(false);
    }
    Ok(engine.client.api::<v1::Node>("").list().await?.items.len() > local.len())
}

/// Whether the node accepts the pod once it has room. A container has no tolerations.
fn can_run(node: &v1::Node, pod: &v1::PodSpec, required: &[String]) -> bool {
    let (Some(metadata), Some(status)) = (&node.metadata, &node.status) else { return false };
    let is_schedulable = node.spec.iter().all(|spec| {
        !spec.unschedulable && spec.taints.iter().all(|taint| taint.effect == "PreferNoSchedule")
    });
    let mut providers = status.runtime_capabilities.iter().flat_map(|all| &all.providers);
    let has_resource =
        |name: &str| status.allocatable.iter().any(|list| list.extended.contains_key(name));
    is_ready(node)
        && is_schedulable
        && required.iter().all(|name| *name == metadata.name)
        && pod.node_selector.iter().all(|(key, value)| metadata.labels.get(key) == Some(value))
        && providers
            .any(|provider| provider.healthy && provider.classes.contains(&pod.sandbox_class))
        && extended_resources::requested(pod).into_keys().all(has_resource)
}

/// Whether admission refuses this field, which `candidate` adds to `pod`. The real request reports all
/// other problems.
pub(crate) async fn is_denied(
    engine: &Engine,
    pod: &v1::Pod,
    candidate: &v1::Pod,
    field: &str,
) -> bool {
    let options = WriteOptions { dry_run: true, ..Default::default() };
    let admit = async |pod: &v1::Pod| {
        Box::pin(engine.client.create_with(pod.clone().into_object(), &options)).await.err()
    };
    match admit(candidate).await {
        Some(ApiError::Invalid { field: path, .. }) => path.split('.').any(|name| name == field),
        // A policy names no field.
        Some(ApiError::Forbidden(_)) => !matches!(admit(pod).await, Some(ApiError::Forbidden(_))),
        _ => false,
    }
}

pub(crate) fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
