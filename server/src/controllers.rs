//! The loops that only the leader runs, and the one place that lists them. Each knows the registry and its own kinds,
//! none knows the API.

mod admission;
mod backpressure;
mod conditions;
mod driver;
mod events;
mod leader;
mod node_changes;
#[cfg(test)]
pub(crate) mod testing;
mod turns;
mod upkeep;
mod workloads;

use std::sync::Arc;

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_proto::key::Key;
use boss_raft::{
    Handle,
    state::{Outcome, Rejection},
};

use self::{
    backpressure::Backpressure,
    driver::Controller,
    events::{EventWriter, Recorder},
    leader::Leader,
};
use crate::{
    controllers::{
        upkeep::{
            bootstrap::Bootstrap, event_retention::EventRetention, garbage::Garbage,
            leases::Leases, membership::Membership, namespaces::Namespaces,
            node_health::NodeHealth, pod_addresses::PodAddresses, revocations::Revocations,
            sealing::Sealing, signing_keys::SigningKeys,
        },
        workloads::{
            autoscaler::Autoscalers,
            cron_job::CronJobs,
            daemon_set::DaemonSets,
            default_accounts::DefaultAccounts,
            deployment::Deployments,
            disruption_budgets::DisruptionBudgets,
            evictions::Evictions,
            failing_nodes::FailingNodes,
            finished_pods::FinishedPods,
            ingresses::Ingresses,
            job::{Jobs, OrphanedPods},
            lifetimes::Lifetimes,
            lost_pods::LostPods,
            network_policies::NetworkPolicies,
            pod_snapshots::PodSnapshots,
            pool_images::PoolImages,
            reconciler::Reconciler,
            replica_set::ReplicaSets,
            sandbox_pool::SandboxPools,
            scheduling::Scheduling,
            service::Services,
            stateful_set::StatefulSets,
            volume_claims::VolumeClaims,
        },
    },
    scheduler::place_on_create::PlaceOnCreate,
    sealing::Vault,
    sessions::Sessions,
    writes::Peers,
};

/// What the controllers stand on.
pub struct Parts {
    /// The registry and who leads.
    pub handle: Handle,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Owner of the loops.
    pub tasks: Tasks,
    /// What was heard of the nodes.
    pub sessions: Arc<Sessions>,
    /// Seals keys and secrets.
    pub vault: Vault,
    /// The other servers.
    pub peers: Peers,
    /// Shared with the writes that create pods.
    pub placing: PlaceOnCreate,
    /// So many pods that have ended may stay; 0 for any number.
    pub ended_pods_max: usize,
    /// Which Ingresses this server serves, and at which address.
    pub ingress: Option<crate::ingress::Settings>,
}

/// What a controller is made from in one term.
struct Kit {
    leader: Leader,
    clock: Arc<dyn Clock>,
    sessions: Arc<Sessions>,
    events: Recorder,
    backpressure: Backpressure,
    handle: Handle,
    vault: Vault,
    peers: Peers,
    placing: PlaceOnCreate,
    ended_pods_max: usize,
    ingress: Option<crate::ingress::Settings>,
}

/// Starts every controller. Each waits until this server leads.
pub fn start(parts: &Parts) {
    let shared = (Recorder::new(parts.clock.clone()), Backpressure::new(parts.clock.clone()));
    parts.spawn(&shared, |kit| NodeHealth::new(kit.leader, kit.sessions, kit.clock, kit.events));
    parts.spawn(&shared, |kit| Bootstrap::new(kit.leader));
    parts.spawn(&shared, |kit| PodAddresses::new(kit.leader));
    parts.spawn(&shared, |kit| {
        Membership::new(kit.leader, kit.handle, kit.clock, kit.vault, kit.peers)
    });
    parts.spawn(&shared, Scheduling::new);
    parts.spawn(&shared, |kit| LostPods::new(kit.leader, kit.clock, kit.events));
    parts.spawn(&shared, Reconciler::<ReplicaSets>::new);
    parts.spawn(&shared, Reconciler::<Deployments>::new);
    parts.spawn(&shared, Reconciler::<Jobs>::new);
    parts.spawn(&shared, Reconciler::<OrphanedPods>::new);
    parts.spawn(&shared, Reconciler::<DaemonSets>::new);
    parts.spawn(&shared, Reconciler::<CronJobs>::new);
    parts.spawn(&shared, Reconciler::<StatefulSets>::new);
    parts.spawn(&shared, Reconciler::<SandboxPools>::new);
    parts.spawn(&shared, PoolImages::new);
    parts.spawn(&shared, Reconciler::<VolumeClaims>::new);
    parts.spawn(&shared, Reconciler::<Services>::new);
    parts.spawn(&shared, Ingresses::new);
    parts.spawn(&shared, Reconciler::<NetworkPolicies>::new);
    parts.spawn(&shared, Autoscalers::new);
    parts.spawn(&shared, Reconciler::<DefaultAccounts>::new);
    parts.spawn(&shared, |kit| DisruptionBudgets::new(kit.leader, kit.clock));
    parts.spawn(&shared, |kit| Evictions::new(kit.leader, kit.clock, kit.events));
    parts.spawn(&shared, |kit| FailingNodes::new(kit.leader, kit.clock, kit.events));
    parts.spawn(&shared, |kit| FinishedPods::new(kit.leader, kit.clock, kit.ended_pods_max));
    parts.spawn(&shared, Lifetimes::new);
    parts.spawn(&shared, PodSnapshots::new);
    parts.spawn(&shared, |kit| Namespaces::new(kit.leader, kit.backpressure));
    parts.spawn(&shared, |kit| Garbage::new(kit.leader, kit.events, kit.backpressure));
    parts.spawn(&shared, |kit| EventWriter::new(kit.leader, kit.events));
    parts.spawn(&shared, |kit| {
        Sealing::new(kit.leader, kit.handle, kit.clock, kit.vault, kit.peers)
    });
    parts.spawn(&shared, |kit| SigningKeys::new(kit.leader, kit.clock, kit.vault));
    parts.spawn(&shared, |kit| Revocations::new(kit.leader, kit.clock));
    parts.spawn(&shared, |kit| EventRetention::new(kit.leader, kit.clock));
    parts.spawn(&shared, |kit| Leases::new(kit.leader, kit.clock));
}

impl Parts {
    fn spawn<C: Controller>(&self, shared: &(Recorder, Backpressure), make: fn(Kit) -> C) {
        let handle = self.handle.clone();
        let clock = self.clock.clone();
        let sessions = self.sessions.clone();
        let (events, backpressure) = shared.clone();
        let raft = self.handle.clone();
        let vault = self.vault.clone();
        let peers = self.peers.clone();
        let placing = self.placing.clone();
        let ended_pods_max = self.ended_pods_max;
        let ingress = self.ingress.clone();
        let make = move |term| {
            let leader = Leader::new(handle.clone(), term, C::NAME);
            make(Kit {
                leader,
                clock: clock.clone(),
                sessions: sessions.clone(),
                events: events.clone(),
                backpressure: backpressure.clone(),
                handle: raft.clone(),
                vault: vault.clone(),
                peers: peers.clone(),
                placing: placing.clone(),
                ended_pods_max,
                ingress: ingress.clone(),
            })
        };
        let run =
            driver::run(self.handle.leadership(), self.clock.clone(), self.tasks.token(), make);
        self.tasks.spawn(C::NAME, OnExit::StopProcess, run);
    }
}

/// Whether a controller's own write took place; `false` when the object has changed or gone since it was looked at,
/// which wakes the controller up again. Any other refusal is an error.
fn was_written(outcome: &Outcome, key: &Key) -> Result<bool, driver::Error> {
    match outcome {
        Outcome::Written { .. } | Outcome::Deleted { .. } | Outcome::Txn { .. } => Ok(true),
        Outcome::Readmit
        | Outcome::Rejected(
            Rejection::Conflict { .. }
            | Rejection::NotFound
            | Rejection::UidMismatch { .. }
            | Rejection::AlreadyExists { .. }
            | Rejection::NamespaceMissing { .. }
            | Rejection::NamespaceTerminating { .. },
        ) => Ok(false),
        Outcome::Rejected(rejection) => {
            Err(driver::Error::Refused { what: key.to_string(), why: rejection.to_string() })
        }
    }
}
