//! The gRPC services, which translate requests into reads and writes, and their results into
//! responses, and the middleware in front of them.
//!
//! It must not depend on the controllers or the scheduler.

#![warn(missing_docs)]

mod fast_path;
#[cfg(test)]
mod fuzz;
mod lifecycle;
pub mod middleware;
pub mod permissions;
mod services;

mod accounting;
mod audit;
mod auth;
mod builds;
mod certificates;
mod cluster;
mod discovery;
mod forward;
mod health;
mod history;
mod join;
mod pools;
mod registry;
mod sandboxes;
mod tokens;

use self::{
    accounting::AccountingService,
    audit::AuditService,
    auth::AuthService,
    builds::BuildsService,
    certificates::CertificatesService,
    cluster::ClusterService,
    forward::{ForwardParts, ForwardService},
    health::HealthService,
    join::JoinService,
    pools::PoolsService,
    registry::RegistryService,
    sandboxes::SandboxesService,
    tokens::{TokensParts, TokensService},
};
pub use self::{
    discovery::DiscoveryService,
    middleware::{AuthorizeLayer, ListenerKind},
    services::Services,
};
