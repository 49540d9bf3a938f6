//! Authentication: turns a certificate or a token into an identity that can be recorded in the Raft
//! log. Authorization happens separately, against a view of the registry.

mod access_changes;
mod authenticator;
mod cache;
pub mod certificate;
mod identity;
pub mod node_authorizer;
pub mod oidc;
mod scope;
mod token;

pub use access_changes::AccessChanges;
pub use authenticator::Authenticator;
use boss_base::jwt;
use boss_raft_state::credentials::InvalidCredential;
pub use certificate::Principal;
pub(crate) use certificate::Problem as CertificateProblem;
pub use identity::{Identity, Method, Role};
pub use scope::Scope;

pub use self::token::{BossClaims, BoundObject, ISSUER};

/// The group of all authenticated callers.
pub const AUTHENTICATED_GROUP: &str = "system:authenticated";
/// The group of node agents.
pub const NODES_GROUP: &str = "system:nodes";
/// The group of servers.
pub const SERVERS_GROUP: &str = boss_raft_state::rbac::SERVERS_GROUP;
/// The only reserved group that a user's credential may claim. It is bound to the role `admin`.
pub const ADMINS_GROUP: &str = "system:admins";
/// The prefix of the user and group names that only Boss assigns.
pub const RESERVED_PREFIX: &str = "system:";

/// The reason why authentication failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request has neither a certificate nor a token.
    #[error("the call carries neither a client certificate nor a bearer token")]
    Missing,
    /// The header is present but is not a bearer token. It is never treated as absent.
    #[error("the authorization header is malformed: {0}")]
    MalformedHeader(&'static str),
    /// The token failed verification.
    #[error("{0}")]
    Token(jwt::TokenError),
    /// The identity provider's ID token failed verification.
    #[error("the ID token is rejected: {0}")]
    IdToken(jwt::TokenError),
    /// The token's signature is valid, but its claims are not allowed.
    #[error("the token has invalid claims: {0}")]
    TokenClaims(String),
    /// The certificate is not valid for this use.
    #[error("the client certificate is rejected: {0}")]
    Certificate(CertificateProblem),
    /// The credential was revoked, or an object that it is bound to was deleted.
    #[error("{0}")]
    Revoked(InvalidCredential),
    /// The credential has expired, by this server's clock.
    #[error("the {0} has expired")]
    Expired(Method),
    /// The credential is not yet valid, by this server's clock.
    #[error("the {0} is not valid yet")]
    NotYetValid(Method),
}

/// Returns the uid that identifies a service account in requests and revocations.
#[must_use]
pub fn service_account_uid(object_uid: &str) -> String {
    format!("serviceaccount:{object_uid}")
}

/// Rejects an empty name, and reserved names and groups, in a user's credential.
pub fn check_user_names(name: &str, groups: &[String]) -> Result<(), String> {
    if name.is_empty() {
        return Err("the name is empty".to_owned());
    }
    if name.starts_with(RESERVED_PREFIX) {
        return Err(format!("the name {name:?} is reserved"));
    }
    match groups.iter().find(|group| group.starts_with(RESERVED_PREFIX) && *group != ADMINS_GROUP) {
        Some(group) => Err(format!("the group {group:?} is reserved")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
