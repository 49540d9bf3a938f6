//! The usage history of a pod or node, and the usage totals of namespaces.

use boss_client::Client;
use boss_proto::v1;
use pbjson_types::Timestamp;
use serde::Deserialize;
use serde_json::json;

use super::{calls::MethodResult, params::Params};

/// All the history that a node keeps.
const HISTORY_SECONDS: u32 = 3_600;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct History {
    node: String,
}

/// Returns the samples of the pod with the given namespace and uid, or else those of the node.
pub(super) async fn history(client: &Client, mut params: Params) -> MethodResult {
    let History { node } = params.take_args()?;
    let request = v1::UsageRequest {
        node_name: node,
        namespace: params.namespace,
        pod_uid: params.uid.clone(),
        history_seconds: HISTORY_SECONDS,
        ..Default::default()
    };
    let v1::UsageResponse { pods, node_history, .. } = client.usage(request).await?;
    // Older agents return every pod of the namespace.
    let pod = pods.into_iter().find(|pod| pod.uid == params.uid);
    Ok(json!({ "samples": pod.map_or(node_history, |pod| pod.history) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Report {
    since: Option<Timestamp>,
}

/// Returns what `bossctl usage` prints.
pub(super) async fn report(client: &Client, mut params: Params) -> MethodResult {
    let Report { since } = params.take_args()?;
    let request = v1::GetUsageRequest { namespace: params.namespace, since, until: None };
    let report = client.usage_report(request).await?;
    Ok(json!(report))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Disk {
    #[serde(default)]
    node: String,
}

/// Returns what `bossctl df` prints.
pub(super) async fn disk(client: &Client, mut params: Params) -> MethodResult {
    let Disk { node } = params.take_args()?;
    let request = v1::GetDiskUsageRequest { namespace: params.namespace, node_name: node };
    let report = client.disk_usage(request).await?;
    Ok(json!(report))
}
