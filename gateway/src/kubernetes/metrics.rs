//! The metrics API, for `kubectl top`. It stores nothing: each request queries the nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use axum::body::Body;
use boss_client::{Client, Error, PageOptions};
use boss_proto::{
    intent::PodPhase,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Object, Pod, PodUsage, Usage, UsageRequest, UsageResponse},
};
use futures_util::{StreamExt, stream};
use http::{Response, StatusCode};
use serde_json::{Value, json};

use super::{list::collection_error, request::ApiRequest, response, selectors, status::Status};

pub(super) const API_VERSION: &str = "metrics.k8s.io/v1beta1";

/// The number of nodes that one request queries concurrently.
const CONCURRENT_NODES: usize = 64;
/// The longest time over which a node may average CPU usage. Without a sample that recent, it
/// measures for one second.
const WINDOW_SECONDS_MAX: u32 = 60;
/// A node that takes longer is left out, like one that is down.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// A node or a running pod whose metrics are requested.
struct MetricsTarget {
    key: Key,
    node: String,
    /// The name of the pod's first container. Older agents report only the pod's total usage, which
    /// is attributed to this container.
    first_container: String,
    metadata: Value,
}

pub(super) async fn get(call: &ApiRequest, key: &Key) -> Result<Response<Body>, Status> {
    let targets = list_targets(call, key).await.map_err(|error| collection_error(&error, key))?;
    let nodes = targets.iter().map(|target| target.node.clone()).collect();
    let usage = query_nodes(&call.client, nodes, &key.namespace)
        .await
        .map_err(|error| Status::for_object(&error, key))?;
    let pods = usage.iter().flat_map(|(node, usage)| {
        usage.pods.iter().map(move |pod| ((&**node, &*pod.namespace, &*pod.name), pod))
    });
    let pods: BTreeMap<_, _> = pods.collect();
    let now = response::time(call.api.config.clock.unix_seconds().cast_signed());
    let mut items = targets.iter().filter_map(|target| {
        let mut item = if key.kind == Kind::Node {
            json!({ "kind": "NodeMetrics", "window": "1s", "usage": quantities(usage.get(&target.node)?.node.as_ref()?) })
        } else {
            pod_metrics(pods.get(&(&*target.node, &*target.key.namespace, &*target.key.name))?, &target.first_container)
        };
        item["apiVersion"] = API_VERSION.into();
        item["metadata"] = target.metadata.clone();
        item["timestamp"] = now.clone();
        Some(item)
    });
    let body = if key.name.is_empty() {
        let kind = format!("{}MetricsList", key.kind);
        json!({ "kind": kind, "apiVersion": API_VERSION, "metadata": {}, "items": items.collect::<Vec<_>>() })
    } else {
        items
            .next()
            .ok_or_else(|| Status::not_found(format!("metrics are not available for {key}")))?
    };
    Ok(response::json(StatusCode::OK, &body))
}

async fn list_targets(call: &ApiRequest, key: &Key) -> Result<Vec<MetricsTarget>, Error> {
    if !key.name.is_empty() {
        return Ok(MetricsTarget::from_object(&call.client.get(key).await?).into_iter().collect());
    }
    let query = selectors::read_query(key, &call.params);
    let mut options = PageOptions::default();
    let mut targets = Vec::new();
    loop {
        let page = call.client.list_page(&query, &options).await?;
        targets.extend(page.objects.iter().filter_map(MetricsTarget::from_object));
        let Some(token) = page.continue_token else { return Ok(targets) };
        options.continue_token = token;
    }
}

impl MetricsTarget {
    fn from_object(object: &Object) -> Option<Self> {
        let key = object.key()?;
        let stored = object.metadata()?;
        let created = stored.creation_timestamp.map(|time| response::time(time.seconds));
        let mut metadata =
            json!({ "name": key.name, "labels": stored.labels, "creationTimestamp": created });
        let Some(pod) = Pod::from_object(object) else {
            return Some(Self {
                node: key.name.clone(),
                key,
                first_container: String::new(),
                metadata,
            });
        };
        metadata["namespace"] = key.namespace.clone().into();
        let spec = pod.spec.as_ref().filter(|_| PodPhase::of(pod) == PodPhase::Running)?;
        Some(Self {
            key,
            node: spec.node_name.clone(),
            first_container: spec.containers.first()?.name.clone(),
            metadata,
        })
    }
}

/// Queries the nodes, and returns the responses of those that respond. Only an authentication or
/// permission error fails the request.
async fn query_nodes(
    client: &Client,
    nodes: BTreeSet<String>,
    namespace: &str,
) -> Result<BTreeMap<String, UsageResponse>, Error> {
    let requests = stream::iter(nodes).map(|node| {
        let request = UsageRequest {
            node_name: node.clone(),
            namespace: namespace.to_owned(),
            window_seconds_max: WINDOW_SECONDS_MAX,
            ..UsageRequest::default()
        };
        let client = client.clone();
        async move { (node, tokio::time::timeout(NODE_TIMEOUT, client.usage(request)).await) }
    });
    let mut pending = requests.buffer_unordered(CONCURRENT_NODES);
    let mut responses = BTreeMap::new();
    while let Some((node, result)) = pending.next().await {
        match result {
            Ok(Ok(usage)) => drop(responses.insert(node, usage)),
            Ok(Err(error @ (Error::Forbidden(_) | Error::Unauthenticated(_)))) => {
                return Err(error);
            }
            Ok(Err(_)) | Err(_) => tracing::debug!(node, "failed to get node metrics"),
        }
    }
    Ok(responses)
}

fn pod_metrics(pod: &PodUsage, first_container: &str) -> Value {
    let container = |name: &str, usage: Option<&Usage>| json!({ "name": name, "usage": quantities(usage.unwrap_or(&Usage::default())) });
    let mut containers: Vec<_> =
        pod.containers.iter().map(|entry| container(&entry.name, entry.usage.as_ref())).collect();
    if containers.is_empty() {
        containers.push(container(first_container, pod.usage.as_ref()));
    }
    json!({ "kind": "PodMetrics", "window": format!("{}ms", pod.window_millis.max(1_000)), "containers": containers })
}

fn quantities(usage: &Usage) -> Value {
    json!({ "cpu": format!("{}m", usage.cpu_millis), "memory": format!("{}Ki", usage.memory_bytes / 1024) })
}
