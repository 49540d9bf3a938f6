//! The `drain` method: returns the plan for a node, and asks the leader to carry it out. The page
//! shows the progress from the node's status.

use std::sync::mpsc;

use boss_client::{
    Client, DeleteOptions,
    drain::{Judgement, Step},
};
use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{NodeDrain, ObjectMeta, Pod},
};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{calls::MethodResult, params::Params, problem::Problem};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Drain {
    force: bool,
    delete_empty_dir_data: bool,
    dry_run: bool,
}

pub(super) async fn drain(client: &Client, mut params: Params) -> MethodResult {
    let Drain { force, delete_empty_dir_data: delete_emptydir_data, dry_run } =
        params.take_args()?;
    let request =
        NodeDrain { force, ignore_daemonsets: true, delete_emptydir_data, ..NodeDrain::default() };
    let nodes = [params.name.clone()];
    let (sender, reported) = mpsc::channel();
    let warn = |text: String| drop(sender.send(text.trim_start_matches("warning: ").to_owned()));
    let plan = Box::pin(client.plan_drain_among(&nodes[0], &nodes, &request, &warn)).await?;
    let mut warnings: Vec<String> = reported.try_iter().collect();
    let is_evicted = |(_, step): &&(Pod, Step)| *step == Step::Judge(Judgement::Delete);
    let evicted: Vec<Pod> = plan.iter().filter(is_evicted).map(|(pod, _)| pod.clone()).collect();
    let eviction = DeleteOptions { dry_run: true, ..DeleteOptions::default() };
    for ObjectMeta { namespace, name, .. } in evicted.iter().filter_map(|pod| pod.metadata.as_ref())
    {
        let key = Key::new(Kind::Pod, &**namespace, &**name);
        if let Err(error) = client.evict(&key, &eviction).await {
            warnings.push(format!("cannot evict {key} now: {error}"));
        }
    }
    warnings.extend(client.claim_warnings(&nodes, &evicted).await);
    match client.remaining_snapshots(&nodes).await {
        Ok(snapshots) => warnings.extend(snapshots.iter().map(ToString::to_string)),
        Err(error) => warnings.push(format!("cannot list the node's snapshots: {error}")),
    }
    match client.remaining_image_indexes(&nodes).await {
        Ok(indexes) => warnings.extend(indexes.iter().map(ToString::to_string)),
        Err(error) => warnings.push(format!("cannot list the node's image indexes: {error}")),
    }
    let is_blocked = plan.iter().any(|(_, step)| matches!(step, Step::Judge(Judgement::Needs(_))));
    if !dry_run && !is_blocked && client.start_drain(&nodes[0], &request).await?.is_none() {
        let message = "not all servers are upgraded yet: use bossctl drain";
        return Err(Problem::new(StatusCode::CONFLICT, message));
    }
    let pods: Vec<Value> = plan.iter().filter_map(|(pod, step)| describe(pod, *step)).collect();
    Ok(json!({ "pods": pods, "warnings": warnings }))
}

fn describe(pod: &Pod, step: Step) -> Option<Value> {
    let state = match step {
        Step::Move | Step::Wait => "moved",
        Step::Judge(Judgement::Delete) => "evicted",
        Step::Judge(Judgement::Leave) => return None,
        Step::Judge(Judgement::Needs("--force")) => "needsForce",
        Step::Judge(Judgement::Needs(_)) => "needsDeleteEmptyDirData",
    };
    let metadata = pod.metadata.as_ref()?;
    Some(json!({ "namespace": metadata.namespace, "name": metadata.name, "state": state }))
}
