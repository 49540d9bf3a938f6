//! The pod workload of a simulation, which checks the scheduler across leader changes. The nodes
//! have no agents, so pods are bound but never run.

use std::sync::{Mutex, PoisonError};

use boss_proto::{ids::Revision, v1};
use boss_verify::{
    checkers::{Verdict, generate::Random, violation},
    run::Target,
    workload::{
        Stop,
        horizon::{Horizon, Retention},
        retry::with_retries,
    },
};
use futures_util::future::{Either, select};
use tonic::Status;

use super::CheckResult;
use boss_chaos_tests::{
    api::Api,
    checkers::bindings::{self, Binding},
    manifests::pod,
    workload::binding_watch,
};

/// The number of nodes, enough for a new leader to choose differently.
const NODES: usize = 3;
/// The maximum number of pods. The scheduler binds many in one entry, so more add no coverage.
const PODS_MAX: usize = 60;

/// Creates Ready nodes as their agents would. Returns the revision from which to watch pods.
pub(super) async fn prepare(api: &Api) -> Result<Revision, Status> {
    let mut last = Revision::ZERO;
    for number in 0..NODES {
        let metadata =
            v1::ObjectMeta { name: format!("node-{number}"), ..v1::ObjectMeta::default() };
        let node = v1::Node { metadata: Some(metadata), ..v1::Node::default() };
        api.create(node.clone()).await?;
        last = api.update_status(v1::Node { status: Some(ready()), ..node }).await?.revision;
    }
    Ok(last)
}

fn ready() -> v1::NodeStatus {
    let to_strings = |words: &[&str]| words.iter().map(ToString::to_string).collect();
    let provider = v1::Provider {
        name: "process".to_owned(),
        classes: to_strings(&["process"]),
        artifact_types: to_strings(&["Executable"]),
        network_modes: to_strings(&["host"]),
        isolation_levels: to_strings(&["sharedHost"]),
        healthy: true,
        ..v1::Provider::default()
    };
    let condition = v1::Condition {
        r#type: "Ready".to_owned(),
        status: "True".to_owned(),
        ..v1::Condition::default()
    };
    let allocatable = v1::ResourceList {
        cpu: "64".to_owned(),
        memory: "64Gi".to_owned(),
        ..v1::ResourceList::default()
    };
    v1::NodeStatus {
        allocatable: Some(allocatable),
        runtime_capabilities: Some(v1::RuntimeCapabilities { providers: vec![provider] }),
        conditions: vec![condition],
        ..v1::NodeStatus::default()
    }
}

/// Creates pods until it is stopped.
pub(super) async fn create(seed: u64, target: &Target, stop: &Stop) {
    let mut random = Random(seed.wrapping_add(2_000));
    let servers = &target.servers[..];
    for number in 0..PODS_MAX {
        if !stop.acquire().await {
            return;
        }
        let id = servers[0].observed_revision().request_id();
        let pod = pod(&format!("pod-{number}"), &["true"]);
        // Ignore the outcome: the watch sees the pod if it was created.
        drop(
            with_retries(&mut random, servers, async |api: &Api| {
                api.create_with_id(pod.clone(), id.clone()).await
            })
            .await,
        );
    }
}

/// Watches pods until `finished` completes, and checks their bindings.
pub(super) async fn watch(
    target: &Target,
    start: Revision,
    finished: impl Future<Output = ()>,
) -> CheckResult {
    let observed = Mutex::default();
    let horizon = Horizon::default();
    let watching = binding_watch::watch_pods(
        &target.clients[0],
        start,
        &observed,
        horizon.register(Retention::Everything, start),
    );
    let watch_verdict = match select(Box::pin(watching), Box::pin(finished)).await {
        Either::Left((problem, finished)) => {
            finished.await;
            violation(problem)
        }
        Either::Right(_) => Verdict::Valid,
    };
    CheckResult {
        guarantee: "a pod is bound once",
        verdict: watch_verdict.and(check_bindings(&observed)),
    }
}

fn check_bindings(observed: &Mutex<Vec<Binding>>) -> Verdict {
    let observed = observed.lock().unwrap_or_else(PoisonError::into_inner);
    if observed.iter().all(|pod| pod.node.is_empty()) {
        return Verdict::Unknown("no pod was bound".to_owned());
    }
    bindings::check(&observed)
}
