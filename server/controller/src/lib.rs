//! The controllers, which run only on the leader. This file lists and starts them. They use the
//! registry directly, not the API.

mod admission;
mod backpressure;
mod builds;
mod conditions;
pub(crate) mod data_keys;
mod driver;
pub(crate) mod events;
mod failures;
pub(crate) mod leader;
pub(crate) mod maintenance;
mod node_changes;
mod round_robin;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod workloads;

use std::{sync::Arc, time::Duration};

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_proto::key::Key;
use boss_raft::{
    Handle,
    state::{Outcome, Rejection},
};

#[cfg(test)]
pub(crate) use self::maintenance::usage::usage_transaction;
use self::{
    backpressure::Backpressure,
    driver::{AnyController, Controller},
    events::{EventWriter, Recorder},
    failures::{FailureConditions, Failures},
    leader::Leader,
};
use crate::{
    controllers::{
        maintenance::{
            bootstrap::Bootstrap, credential_ca::CredentialCa, definitions::Definitions,
            event_retention::EventRetention, garbage::GarbageCollector,
            kubernetes_service::KubernetesService, leases::Leases,
            lifecycle_webhooks::LifecycleWebhooks, membership::Membership, namespaces::Namespaces,
            node_health::NodeHealth, pod_addresses::PodAddresses, revocations::Revocations,
            role_aggregation::RoleAggregation, root_ca::RootCa, sealing::Sealing,
            signing_keys::SigningKeys, token_secrets::TokenSecrets, usage::UsageCollector,
        },
        workloads::{
            autoscaler::Autoscalers,
            cron_job::CronJobs,
            daemon_set::DaemonSets,
            default_accounts::DefaultAccounts,
            deployment::Deployments,
            disruption_budgets::DisruptionBudgets,
            endpoints::ServiceEndpoints,
            evictions::Evictions,
            failing_nodes::FailingNodes,
            fast_sandbox::{FastPools, FastSandboxes},
            finished_pods::FinishedPods,
            ingresses::Ingresses,
            job::{Jobs, OrphanedPods},
            lifetimes::Lifetimes,
            lost_pods::LostPods,
            moves::Moves,
            network_policies::NetworkPolicies,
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
    sealing::Sealer,
    sessions::Sessions,
    webhooks::Webhooks,
    writes::Peers,
};

/// The dependencies of the controllers.
pub struct ControllerDeps {
    /// The Raft handle, which provides the registry and the leadership state.
    pub handle: Handle,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The owner of the controllers' tasks.
    pub tasks: Tasks,
    /// The sessions and heartbeats of nodes.
    pub sessions: Arc<Sessions>,
    /// Seals keys and secrets.
    pub sealer: Sealer,
    /// The other servers.
    pub peers: Peers,
    /// Calls admission webhooks.
    pub webhooks: Webhooks,
    /// Delivers life cycle events. Without it, none are delivered.
    pub dispatcher: Option<Arc<crate::lifecycle::Dispatcher>>,
    /// The scheduler state, shared with the write path so that pods can be bound on creation.
    pub place_on_create: PlaceOnCreate,
    /// The maximum number of terminated pods to keep; 0 for no limit.
    pub terminated_pods_max: usize,
    /// The interval at which usage is collected from the nodes.
    pub usage_interval: Duration,
    /// Provides the CA bundle and verifies tokens. Without it, neither is published.
    pub authenticator: Option<crate::auth::Authenticator>,
    /// The Ingress settings of this server.
    pub ingress: Option<crate::ingress::Settings>,
}

/// The dependencies from which a controller is built for one term.
struct ControllerContext {
    leader: Leader,
    clock: Arc<dyn Clock>,
    sessions: Arc<Sessions>,
    events: Recorder,
    failures: Failures,
    backpressure: Backpressure,
    handle: Handle,
    sealer: Sealer,
    peers: Peers,
    webhooks: Webhooks,
    place_on_create: PlaceOnCreate,
    terminated_pods_max: usize,
    ingress: Option<crate::ingress::Settings>,
}

/// Starts every controller. Each waits until this server leads.
pub fn start(parts: &ControllerDeps) {
    let events = Recorder::new(parts.clock.clone());
    let failures = Failures::new(events.clone(), parts.clock.clone());
    let shared = (events, failures, Backpressure::new(parts.clock.clone()));
    parts.spawn(&shared, FailureConditions::new);
    parts.spawn(&shared, |context| {
        NodeHealth::new(context.leader, context.sessions, context.clock, context.events)
    });
    parts.spawn(&shared, |context| Bootstrap::new(context.leader, context.events));
    parts.spawn(&shared, |context| RoleAggregation::new(context.leader));
    parts.spawn(&shared, |context| PodAddresses::new(context.leader));
    parts.spawn(&shared, |context| {
        Membership::new(
            context.leader,
            context.handle,
            context.clock,
            context.sealer,
            context.peers,
        )
    });
    parts.spawn(&shared, Scheduling::new);
    parts.spawn(&shared, |context| LostPods::new(context.leader, context.clock, context.events));
    parts.spawn(&shared, Reconciler::<ReplicaSets>::new);
    parts.spawn(&shared, Reconciler::<Deployments>::new);
    parts.spawn(&shared, Reconciler::<Jobs>::new);
    parts.spawn(&shared, Reconciler::<OrphanedPods>::new);
    parts.spawn(&shared, Reconciler::<DaemonSets>::new);
    parts.spawn(&shared, Reconciler::<CronJobs>::new);
    parts.spawn(&shared, Reconciler::<StatefulSets>::new);
    parts.spawn(&shared, Reconciler::<SandboxPools>::new);
    parts.spawn(&shared, Reconciler::<FastPools>::new);
    parts.spawn(&shared, Reconciler::<FastSandboxes>::new);
    parts.spawn(&shared, PoolImages::new);
    parts.spawn(&shared, Reconciler::<VolumeClaims>::new);
    parts.spawn(&shared, Reconciler::<Services>::new);
    parts.spawn(&shared, maintenance::api_services::ApiServices::new);
    parts.spawn(&shared, Reconciler::<ServiceEndpoints>::new);
    parts.spawn(&shared, Ingresses::new);
    parts.spawn(&shared, Reconciler::<NetworkPolicies>::new);
    parts.spawn(&shared, Autoscalers::new);
    parts.spawn(&shared, Reconciler::<DefaultAccounts>::new);
    parts.spawn(&shared, |context| DisruptionBudgets::new(context.leader, context.clock));
    parts.spawn(&shared, |context| Evictions::new(context.leader, context.clock, context.events));
    parts
        .spawn(&shared, |context| FailingNodes::new(context.leader, context.clock, context.events));
    parts.spawn(&shared, |context| {
        FinishedPods::new(context.leader, context.clock, context.terminated_pods_max)
    });
    parts.spawn(&shared, Lifetimes::new);
    parts.spawn(&shared, Moves::new);
    parts.spawn(&shared, workloads::moves::MemoryPressure::new);
    parts.spawn(&shared, maintenance::node_groups::NodeGroups::new);
    parts.spawn(&shared, workloads::snapshots::Snapshots::new);
    parts.spawn(&shared, workloads::claim_snapshots::ClaimSnapshots::new);
    parts.spawn(&shared, workloads::recovery::Recovery::new);
    parts.spawn(&shared, builds::Builds::new);
    parts.spawn(&shared, |context| Namespaces::new(context.leader, context.backpressure));
    parts.spawn(&shared, |context| Definitions::new(context.leader));
    parts.spawn(&shared, |context| {
        GarbageCollector::new(context.leader, context.events, context.backpressure)
    });
    parts.spawn(&shared, |context| EventWriter::new(context.leader, context.events));
    parts.spawn(&shared, |context| {
        Sealing::new(context.leader, context.handle, context.clock, context.sealer, context.peers)
    });
    parts.spawn(&shared, |context| SigningKeys::new(context.leader, context.clock, context.sealer));
    parts.spawn(&shared, |context| Revocations::new(context.leader, context.clock));
    parts.spawn(&shared, |context| EventRetention::new(context.leader, context.clock));
    parts.spawn(&shared, |context| Leases::new(context.leader, context.clock));
    parts.spawn(&shared, maintenance::bucket::BucketMaintenance::new);
    parts.spawn(&shared, maintenance::image_indexes::ImageIndexes::new);
    let usage_interval = parts.usage_interval;
    parts.spawn(&shared, move |context| {
        UsageCollector::new(context.leader, context.sessions, context.clock, usage_interval)
    });
    if let Some(dispatcher) = parts.dispatcher.clone() {
        parts.spawn(&shared, move |context| {
            LifecycleWebhooks::new(context.leader, context.clock, dispatcher.clone())
        });
    }
    if let Some(authenticator) = parts.authenticator.clone() {
        let tls = authenticator.tls().clone();
        parts.spawn(&shared, |context| CredentialCa::new(context.leader, context.sealer));
        parts.spawn(&shared, |context| KubernetesService::new(context.leader));
        parts.spawn(&shared, move |context| RootCa::new(context.leader, tls.clone()));
        parts.spawn(&shared, move |context| {
            TokenSecrets::new(context.leader, context.clock, context.sealer, authenticator.clone())
        });
    }
}

impl ControllerDeps {
    fn spawn<C: Controller>(
        &self,
        shared: &(Recorder, Failures, Backpressure),
        build: impl Fn(ControllerContext) -> C + Send + Sync + 'static,
    ) {
        let build = Box::new(move |context| -> Box<dyn AnyController> { Box::new(build(context)) });
        self.spawn_any(C::NAME, C::REPORTS_REJECTIONS, shared, build);
    }

    fn spawn_any(
        &self,
        name: &'static str,
        reports_rejections: bool,
        shared: &(Recorder, Failures, Backpressure),
        build: Box<dyn Fn(ControllerContext) -> Box<dyn AnyController> + Send + Sync>,
    ) {
        let handle = self.handle.clone();
        let clock = self.clock.clone();
        let sessions = self.sessions.clone();
        let (events, failures, backpressure) = shared.clone();
        let raft = self.handle.clone();
        let sealer = self.sealer.clone();
        let peers = self.peers.clone();
        let webhooks = self.webhooks.clone();
        let place_on_create = self.place_on_create.clone();
        let terminated_pods_max = self.terminated_pods_max;
        let ingress = self.ingress.clone();
        let build_for_term = move |term| {
            let mut leader = Leader::new(handle.clone(), term, name);
            if !reports_rejections {
                leader = leader.reporting_to(failures.clone(), name);
            }
            build(ControllerContext {
                leader,
                clock: clock.clone(),
                sessions: sessions.clone(),
                events: events.clone(),
                failures: failures.clone(),
                backpressure: backpressure.clone(),
                handle: raft.clone(),
                sealer: sealer.clone(),
                peers: peers.clone(),
                webhooks: webhooks.clone(),
                place_on_create: place_on_create.clone(),
                terminated_pods_max,
                ingress: ingress.clone(),
            })
        };
        let run = driver::run(
            name,
            self.handle.leadership(),
            self.clock.clone(),
            self.tasks.token(),
            build_for_term,
        );
        self.tasks.spawn(name, OnExit::StopProcess, run);
    }
}

/// Returns whether a controller's write was applied. `false` means that the object changed or was
/// deleted since it was read, which triggers another reconcile. Any other rejection is an error.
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
            Err(driver::Error::Refused { subject: key.to_string(), reason: rejection.to_string() })
        }
    }
}
