//! The loops that only the leader runs, and the one place that lists them. Each knows the registry and its own kinds,
//! none knows the API.

mod admission;
mod conditions;
mod driver;
mod events;
mod leader;
mod node_changes;
#[cfg(test)]
pub(crate) mod testing;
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
    handle: Handle,
    vault: Vault,
    peers: Peers,
    placing: PlaceOnCreate,
    ended_pods_max: usize,
    ingress: Option<crate::ingress::Settings>,
}

/// Starts every controller. Each waits until this server leads.
pub fn start(parts: &Parts) {
    let events = Recorder::new(parts.clock.clone());
    parts.spawn(&events, |kit| NodeHealth::new(kit.leader, kit.sessions, kit.clock, kit.events));
    parts.spawn(&events, |kit| Bootstrap::new(kit.leader));
    parts.spawn(&events, |kit| PodAddresses::new(kit.leader));
    parts.spawn(&events, |kit| {
        Membership::new(kit.leader, kit.handle, kit.clock, kit.vault, kit.peers)
    });
    parts.spawn(&events, |kit| Scheduling::new(kit.leader, kit.clock, kit.events, kit.placing));
    parts.spawn(&events, |kit| LostPods::new(kit.leader, kit.clock, kit.events));
    parts.spawn(&events, Reconciler::<ReplicaSets>::new);
    parts.spawn(&events, Reconciler::<Deployments>::new);
    parts.spawn(&events, Reconciler::<Jobs>::new);
    parts.spawn(&events, Reconciler::<OrphanedPods>::new);
    parts.spawn(&events, Reconciler::<DaemonSets>::new);
    parts.spawn(&events, Reconciler::<CronJobs>::new);
    parts.spawn(&events, Reconciler::<StatefulSets>::new);
    parts.spawn(&events, Reconciler::<SandboxPools>::new);
    parts.spawn(&events, PoolImages::new);
    parts.spawn(&events, Reconciler::<VolumeClaims>::new);
    parts.spawn(&events, Reconciler::<Services>::new);
    parts.spawn(&events, Ingresses::new);
    parts.spawn(&events, Reconciler::<NetworkPolicies>::new);
    parts.spawn(&events, Autoscalers::new);
    parts.spawn(&events, Reconciler::<DefaultAccounts>::new);
    parts.spawn(&events, |kit| DisruptionBudgets::new(kit.leader, kit.clock));
    parts.spawn(&events, |kit| Evictions::new(kit.leader, kit.clock, kit.events));
    parts.spawn(&events, |kit| FailingNodes::new(kit.leader, kit.clock, kit.events));
    parts.spawn(&events, |kit| FinishedPods::new(kit.leader, kit.clock, kit.ended_pods_max));
    parts.spawn(&events, Lifetimes::new);
    parts.spawn(&events, PodSnapshots::new);
    parts.spawn(&events, |kit| Namespaces::new(kit.leader));
    parts.spawn(&events, |kit| Garbage::new(kit.leader, kit.events));
    parts.spawn(&events, |kit| EventWriter::new(kit.leader, kit.events));
    parts.spawn(&events, |kit| {
        Sealing::new(kit.leader, kit.handle, kit.clock, kit.vault, kit.peers)
    });
    parts.spawn(&events, |kit| SigningKeys::new(kit.leader, kit.clock, kit.vault));
    parts.spawn(&events, |kit| Revocations::new(kit.leader, kit.clock));
    parts.spawn(&events, |kit| EventRetention::new(kit.leader, kit.clock));
    parts.spawn(&events, |kit| Leases::new(kit.leader, kit.clock));
}

impl Parts {
    fn spawn<C: Controller>(&self, events: &Recorder, make: fn(Kit) -> C) {
        let handle = self.handle.clone();
        let clock = self.clock.clone();
        let sessions = self.sessions.clone();
        let events = events.clone();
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
