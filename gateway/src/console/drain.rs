//! The `drain` method: returns the plan for a node, and asks the leader to carry it out. The page
//! shows the progress from the node's status.

use boss_client::{
    Client,
    drain::{Judgement, Step},
};
use boss_proto::v1::{NodeDrain, Pod};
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
    let plan = Box::pin(client.plan_drain(&nodes[0], &request)).await?;
    let is_evicted = |(_, step): &&(Pod, Step)| *step == Step::Judge(Judgement::Delete);
    let evicted: Vec<Pod> = plan.iter().filter(is_evicted).map(|(pod, _)| pod.clone()).collect();
    let mut warnings = client.claim_warnings(&nodes, &evicted).await;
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
