//! The `drain` method: cordons a node and tries once to evict its pods. The page repeats the call
//! while a disruption budget blocks some.

use boss_client::{
    Client, DeleteOptions, Error, PatchOptions, Query, WriteOptions,
    drain::{Judgement, Options},
};
use boss_proto::{key::Key, kind::Kind, object::Resource, v1::Pod};
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{calls::MethodResult, params::Params};

const CONCURRENT_EVICTIONS: usize = 16;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Drain {
    force: bool,
    delete_empty_dir_data: bool,
    dry_run: bool,
}

pub(super) async fn drain(client: &Client, mut params: Params) -> MethodResult {
    let Drain { force, delete_empty_dir_data, dry_run } = params.take_args()?;
    let options =
        Options { force, ignore_daemonsets: true, delete_emptydir_data: delete_empty_dir_data };
    let node = Key::cluster(Kind::Node, params.name.as_str());
    // A blank name would select the pods that have no node.
    client.get(&node).await?;
    let (mut evictable, mut blocked) = plan(client, &node, options).await?;
    if blocked.is_empty() && !dry_run {
        let write = WriteOptions { dry_run: false, field_manager: "bossctl-cordon".to_owned() };
        let patch_options = PatchOptions { write, ..PatchOptions::default() };
        let patch = json!({ "spec": { "unschedulable": true } });
        client.patch(&node, &patch, &patch_options).await?;
        // Pods may have been scheduled before the cordon.
        (evictable, blocked) = plan(client, &node, options).await?;
    }
    let nodes = [node.name];
    let mut warnings = client.claim_warnings(&nodes, &evictable).await;
    match client.remaining_snapshots(&nodes).await {
        Ok(snapshots) => warnings.extend(snapshots.iter().map(ToString::to_string)),
        Err(error) => warnings.push(format!("cannot list the node's snapshots: {error}")),
    }
    match client.remaining_image_indexes(&nodes).await {
        Ok(indexes) => warnings.extend(indexes.iter().map(ToString::to_string)),
        Err(error) => warnings.push(format!("cannot list the node's image indexes: {error}")),
    }
    let should_evict = dry_run || blocked.is_empty();
    let mut pods = blocked;
    if should_evict {
        for batch in evictable.chunks(CONCURRENT_EVICTIONS) {
            let evictions: Vec<_> = batch.iter().map(|pod| evict(client, pod, dry_run)).collect();
            pods.extend(join_all(evictions).await);
        }
    }
    Ok(json!({ "pods": pods, "warnings": warnings }))
}

/// Returns the pods to evict, and a result for each pod that `options` does not allow evicting.
async fn plan(
    client: &Client,
    node: &Key,
    options: Options,
) -> Result<(Vec<Pod>, Vec<Value>), Error> {
    let query = Query::all(Kind::Pod).fields(format!("spec.nodeName={}", node.name));
    let listed = client.list(&query).await?;
    let mut evictable = Vec::new();
    let mut blocked = Vec::new();
    for pod in listed.objects.iter().filter_map(Pod::from_object) {
        match options.judge(pod) {
            Judgement::Delete => evictable.push(pod.clone()),
            Judgement::Leave => {}
            Judgement::Needs("--force") => blocked.push(outcome(pod, "needsForce", None)),
            Judgement::Needs(_) => blocked.push(outcome(pod, "needsDeleteEmptyDirData", None)),
        }
    }
    Ok((evictable, blocked))
}

async fn evict(client: &Client, pod: &Pod, dry_run: bool) -> Value {
    let metadata = pod.metadata.clone().unwrap_or_default();
    let uid = Some(metadata.uid.as_str().into());
    let key = Key::new(Kind::Pod, metadata.namespace, metadata.name);
    let options = DeleteOptions { uid, dry_run, ..DeleteOptions::default() };
    match client.evict(&key, &options).await {
        Err(error) if error.detail().reason == "DISRUPTION_BUDGET" => {
            outcome(pod, "blocked", Some(&error))
        }
        // The only precondition is the uid, so after a conflict another pod has the name.
        Ok(_) | Err(Error::NotFound(_) | Error::Conflict { .. }) => outcome(pod, "evicted", None),
        Err(error) => outcome(pod, "failed", Some(&error)),
    }
}

fn outcome(pod: &Pod, state: &str, error: Option<&Error>) -> Value {
    let (namespace, name) =
        pod.metadata.as_ref().map(|metadata| (&metadata.namespace, &metadata.name)).unzip();
    let message = error.map(ToString::to_string);
    json!({ "namespace": namespace, "name": name, "state": state, "message": message })
}
