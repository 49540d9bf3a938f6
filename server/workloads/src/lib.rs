//! The controllers for workloads, their pods and their Services.
//!
//! It must not depend on the scheduler or the other controller crates.

#![warn(missing_docs)]

mod autoscaler;
mod cron_job;
mod daemon_set;
mod default_accounts;
mod deployment;
mod disruption_budgets;
mod endpoints;
mod evictions;
mod failing_nodes;
mod fast_sandbox;
mod finished_pods;
mod ingresses;
mod job;
mod lost_pods;
mod network_policies;
mod pool_images;
mod reconciler;
mod replica_set;
mod sandbox_pool;
mod service;
mod stateful_set;
mod volume_claims;
mod warm_images;
mod warm_quota;

mod commit;
mod indexes;
mod ownership;
mod pacing;
mod plan;
mod pods;
mod popular_images;
mod revisions;
#[cfg(test)]
mod testing;
mod worklist;

use boss_server_controller::Manager;
use boss_server_objects::ingress::Settings;

use self::{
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
    lost_pods::LostPods,
    network_policies::NetworkPolicies,
    pool_images::PoolImages,
    reconciler::Reconciler,
    replica_set::ReplicaSets,
    sandbox_pool::SandboxPools,
    service::Services,
    stateful_set::StatefulSets,
    volume_claims::VolumeClaims,
};

/// Starts the controllers of this crate. At most `terminated_pods_max` terminated pods are kept,
/// unless it is 0.
pub fn start(manager: &Manager, terminated_pods_max: usize, ingress: Option<Settings>) {
    manager.spawn(|context| LostPods::new(context.leader, context.clock, context.events));
    manager.spawn(Reconciler::<ReplicaSets>::new);
    manager.spawn(Reconciler::<Deployments>::new);
    manager.spawn(Reconciler::<Jobs>::new);
    manager.spawn(Reconciler::<OrphanedPods>::new);
    manager.spawn(Reconciler::<DaemonSets>::new);
    manager.spawn(Reconciler::<CronJobs>::new);
    manager.spawn(Reconciler::<StatefulSets>::new);
    manager.spawn(Reconciler::<SandboxPools>::new);
    manager.spawn(Reconciler::<FastPools>::new);
    manager.spawn(Reconciler::<FastSandboxes>::new);
    manager.spawn(PoolImages::new);
    manager.spawn(|context| warm_quota::WarmQuota(context.leader));
    manager.spawn(Reconciler::<VolumeClaims>::new);
    manager.spawn(Reconciler::<Services>::new);
    manager.spawn(Reconciler::<ServiceEndpoints>::new);
    manager.spawn(move |context| Ingresses::new(context, ingress.clone()));
    manager.spawn(Reconciler::<NetworkPolicies>::new);
    manager.spawn(Autoscalers::new);
    manager.spawn(Reconciler::<DefaultAccounts>::new);
    manager.spawn(|context| DisruptionBudgets::new(context.leader, context.clock));
    manager.spawn(Evictions::new);
    manager.spawn(|context| FailingNodes::new(context.leader, context.clock, context.events));
    manager.spawn(move |context| FinishedPods::new(context, terminated_pods_max));
}
