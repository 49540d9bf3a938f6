//! Schedules a container on the client's machine, for the options that refer to that machine.

use boss_base::proc_stat;
use boss_client::{Error as ApiError, WriteOptions};
use boss_proto::{object::Resource, v1};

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
