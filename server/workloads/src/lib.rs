//! The controllers for workloads and their pods.

pub(crate) mod autoscaler;
pub(crate) mod claim_snapshots;
pub(crate) mod cron_job;
pub(crate) mod daemon_set;
pub(crate) mod default_accounts;
pub(crate) mod deployment;
pub(crate) mod disruption_budgets;
pub(crate) mod endpoints;
pub(crate) mod evictions;
pub(crate) mod failing_nodes;
pub(crate) mod fast_sandbox;
pub(crate) mod finished_pods;
pub(crate) mod ingresses;
pub(crate) mod job;
pub(crate) mod lifetimes;
pub(crate) mod lost_pods;
pub(crate) mod moves;
pub(crate) mod network_policies;
pub(crate) mod pool_images;
pub(crate) mod reconciler;
pub(crate) mod recovery;
pub(crate) mod replica_set;
pub(crate) mod sandbox_pool;
pub(crate) mod scheduling;
pub(crate) mod service;
pub(crate) mod snapshots;
pub(crate) mod stateful_set;
pub(crate) mod volume_claims;
pub(crate) mod warm_images;

mod commit;
mod disruption;
mod indexes;
mod ownership;
mod pacing;
mod plan;
mod pods;
mod popular_images;
mod revisions;
#[cfg(test)]
mod testing;
mod timers;
mod worklist;
