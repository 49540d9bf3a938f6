//! The services that explain why a pod is on its node or fits none, and that list the queue and
//! the sandbox classes.

mod explain;
mod plan_moves;
mod queue;

use std::sync::Arc;

use boss_base::clock::Clock;
use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    limits::REQUEST_BYTES_MAX,
    v1::{
        ExplainPlacementRequest, ExplainPlacementResponse, ListQueueRequest, ListQueueResponse,
        ListSandboxClassesRequest, ListSandboxClassesResponse, NodeVerdict, PlacementTerms,
        PlanMovesRequest, PlanMovesResponse, PodReference,
        placement_server::{Placement, PlacementServer},
        sandbox_classes_server::{SandboxClasses, SandboxClassesServer},
    },
};
use boss_server_access::{auth::Identity, error::Error};
use boss_server_registry::reads::Reads;
use boss_server_scheduler::{
    cluster::priority_of,
    explanation::{Explanation, Verdict},
};
use tonic::{Request, Response, Status, service::Routes};

use self::queue::QueueCache;

/// The maximum number of nodes in a response. The best fits and the nearest misses come first.
const NODES_MAX: usize = 1_000;

/// Returns the services `boss.v1.Placement` and `boss.v1.SandboxClasses`.
#[must_use]
pub fn routes(reads: Reads, clock: Arc<dyn Clock>) -> Routes {
    let service =
        PlacementService { reads, queue: Arc::new(QueueCache::new(Arc::clone(&clock))), clock };
    let placement = PlacementServer::new(service.clone());
    let classes = SandboxClassesServer::new(service);
    Routes::default()
        .add_service(placement.max_decoding_message_size(REQUEST_BYTES_MAX))
        .add_service(classes.max_decoding_message_size(REQUEST_BYTES_MAX))
}

/// Serves placement queries.
#[derive(Clone)]
struct PlacementService {
    reads: Reads,
    queue: Arc<QueueCache>,
    clock: Arc<dyn Clock>,
}

impl PlacementService {
    async fn do_explain(
        &self,
        identity: &Identity,
        request: ExplainPlacementRequest,
    ) -> Result<ExplainPlacementResponse, Error> {
        let ExplainPlacementRequest { namespace, name } = request;
        // The key is not validated here, because authorization comes first.
        let key = Key::new(Kind::Pod, namespace, name);
        let (record, explanation) = self.explain_placement(identity, key).await?;
        Ok(ExplainPlacementResponse { pod: record.pod().cloned(), ..to_response(explanation) })
    }
}

fn to_response(explanation: Explanation) -> ExplainPlacementResponse {
    let nodes_fitting = explanation.fitting;
    let nodes_total = explanation.total;
    let victims = explanation.preemption.iter().flat_map(|preemption| {
        preemption.victims.iter().map(|victim| PodReference {
            namespace: victim.key.namespace.clone(),
            name: victim.key.name.clone(),
            node: preemption.node.to_string(),
            priority: priority_of(victim),
        })
    });
    ExplainPlacementResponse {
        pod: None,
        summary: explanation.summary,
        nodes_total,
        nodes_fitting,
        victims: victims.collect(),
        nodes: explanation.verdicts.into_iter().take(NODES_MAX).map(verdict).collect(),
        remedies: explanation.remedies,
    }
}

fn verdict((node, verdict): (NodeName, Verdict)) -> NodeVerdict {
    let node = node.to_string();
    match verdict {
        Verdict::Rejected(reasons) => {
            let reasons = reasons.iter().map(ToString::to_string).collect();
            NodeVerdict { node, reasons, ..NodeVerdict::default() }
        }
        Verdict::Fits { provider, score, estimate } => {
            let terms = PlacementTerms {
                avoided: score.penalty,
                start_ms: millis(estimate.start_us),
                queue_ms: millis(estimate.queue_us),
                fetch_ms: millis(estimate.fetch_us),
                in_use_percent: u32::try_from(score.utilization / 10).unwrap_or(u32::MAX),
                pods: score.pod_count,
            };
            NodeVerdict { node, provider, terms: Some(terms), reasons: Vec::new() }
        }
    }
}

/// Converts microseconds to milliseconds. Saturates after about an hour, which is longer than any
/// useful estimate.
fn millis(us: u64) -> f64 {
    f64::from(u32::try_from(us).unwrap_or(u32::MAX)) / 1_000.0
}

#[boss_service::grpc_service]
impl Placement for PlacementService {
    async fn list_queue(
        &self,
        request: Request<ListQueueRequest>,
    ) -> Result<Response<ListQueueResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.waiting_pods(&identity, request.get_ref()).await?))
    }

    async fn plan_moves(
        &self,
        request: Request<PlanMovesRequest>,
    ) -> Result<Response<PlanMovesResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.move_obstacles(&identity, request.get_ref()).await?))
    }

    async fn explain(
        &self,
        request: Request<ExplainPlacementRequest>,
    ) -> Result<Response<ExplainPlacementResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.do_explain(&identity, request.into_inner()).await?))
    }
}

#[boss_service::grpc_service]
impl SandboxClasses for PlacementService {
    async fn list(
        &self,
        request: Request<ListSandboxClassesRequest>,
    ) -> Result<Response<ListSandboxClassesResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.sandbox_classes(&identity).await.map_err(Error::from)?))
    }
}
