//! Predicts which moves of a drain would fail, by the checks of the controller that makes them.

use std::sync::Arc;

use boss_proto::{
    ids::NodeName,
    kind::Kind,
    v1::{PlanMovesRequest, PlanMovesResponse, PodMove},
};
use boss_raft_state::{Record, rbac::Attributes};
use boss_server_access::{
    auth::Identity,
    error::{Error, Refusal},
};
use boss_server_admission::authorize;
use boss_server_controller::{Admission, Controller};
use boss_server_objects::{moves::obstacle, pods::shared_network_obstacle, scan::scan};
use boss_server_registry::reads::Consistency;
use boss_server_scheduler::explanation::drain_planner;

use super::PlacementService;
use crate::moves::{Moves, successor};

impl PlacementService {
    pub(super) async fn move_obstacles(
        &self,
        identity: &Identity,
        PlanMovesRequest { node_name, cordoned_nodes }: &PlanMovesRequest,
    ) -> Result<PlanMovesResponse, Error> {
        let view = self.reads.at(Consistency::Linearizable).await?;
        for kind in [Kind::Node, Kind::Pod] {
            authorize(&view, identity, &Attributes::for_collection("list", kind, ""))?;
        }
        let admission =
            Admission::new(Moves::NAME, self.reads.sealer().clone(), Arc::clone(&self.clock));
        let refusal = |record: &Record| {
            let successor = successor(&view, record.pod()?, self.clock.unix_millis());
            match admission.create(&view, successor.into()) {
                Ok(_) | Err(Refusal::WebhookPending { .. }) => None,
                Err(refusal) => Some(refusal.to_string()),
            }
        };
        let progress = PodMove { source_node: node_name.clone(), ..PodMove::default() };
        Ok(scan(&view, || {
            let mut plan = PlanMovesResponse::default();
            let mut finds_room = drain_planner(&view, cordoned_nodes);
            for record in view.pods_on_node(&NodeName::new(&**node_name)) {
                // The drain first evicts the pods that use this one's network.
                let is_shared = shared_network_obstacle(&view, record).is_some();
                let problem = obstacle(&view, record, &progress)
                    .filter(|_| !is_shared)
                    .or_else(|| refusal(record));
                match problem.map_or_else(|| finds_room(record), Err) {
                    Ok(true) => {}
                    Ok(false) => plan.queued.push(record.uid().to_string()),
                    Err(problem) => drop(plan.obstacles.insert(record.uid().to_string(), problem)),
                }
            }
            plan
        }))
    }
}
