//! The gRPC services, which translate requests into reads and writes, and their results into
//! responses.

pub(crate) mod lifecycle;
pub mod middleware;
pub mod permissions;

mod accounting;
mod audit;
mod auth;
mod builds;
mod certificates;
mod cluster;
pub(crate) mod discovery;
mod forward;
mod health;
pub(crate) mod history;
mod impersonation;
mod join;
mod placement;
mod pools;
mod registry;
mod sandboxes;
mod tokens;

pub(crate) use self::tokens::Issuer as TokenIssuer;
pub use self::{
    accounting::AccountingService,
    audit::AuditService,
    auth::AuthService,
    builds::BuildsService,
    certificates::CertificatesService,
    cluster::ClusterService,
    forward::{ForwardParts, ForwardService},
    health::HealthService,
    join::JoinService,
    placement::PlacementService,
    pools::PoolsService,
    registry::RegistryService,
    sandboxes::SandboxesService,
    tokens::{LoginService, TokensParts, TokensService},
};
pub use crate::error::{Error, status};
#[cfg(any(test, fuzzing))]
pub use registry::fuzz_requests;
