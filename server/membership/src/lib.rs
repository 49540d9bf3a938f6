//! Operations on cluster membership and credentials, executed on the leader. A membership change is
//! first recorded, and then carried out by the membership controller of whichever server is the
//! leader.
//!
//! It also issues certificates and tokens. It must not depend on node sessions, the API
//! services or the controllers.

#![warn(missing_docs)]

mod audit;
mod calls;
mod certificate_manager;
mod changes;
pub mod control_plane;
#[cfg(test)]
mod fuzz;
mod joining;
mod maintenance;
mod node_certificates;
mod node_joins;
mod on_behalf_of;
pub mod pki;
mod quorum;
mod revocations;
mod rotation;
mod signers;
mod store;
pub mod token_issuer;
mod tokens;
mod user_certificates;

use std::{collections::BTreeSet, sync::Arc};

use boss_base::{clock::Clock, tls};
use boss_proto::{
    ids::{ClusterId, ServerId},
    limits::CATCH_UP_ENTRIES_MAX,
    v1::ServerStatus,
};
use boss_raft::{Handle, Health, Member};
use boss_server_access::{audit::Audit, auth::Authenticator};
use boss_server_registry::{bucket::Storage, writes::Peers};

use self::signers::SigningRequest;
pub use self::{
    calls::{CLUSTER_HASHES_PATH, LeaderRpc},
    certificate_manager::CertificateManager,
    control_plane::{CANCELLED, CANCELLING, finish, spec_of},
    pki::signing::{Lifetimes, Signer},
    quorum::{check_quorum, voters_after},
    signers::sign_user_response,
};

/// The dependencies of the membership operations.
pub struct MembersDeps {
    /// The Raft handle, used to read and write the registry.
    pub raft: Handle,
    /// The other servers.
    pub peers: Peers,
    /// Authenticates the caller of a request that another server has forwarded.
    pub authenticator: Authenticator,
    /// The clock, which is also the source of random numbers.
    pub clock: Arc<dyn Clock>,
    /// Signs the certificates of joining servers, if this server has a CA key.
    pub signer: Option<Signer>,
    /// This server's certificate and trusted CAs.
    pub identity: tls::Identity,
    /// The cluster's id.
    pub cluster_id: ClusterId,
    /// The settings sent to a joining server.
    pub join_settings: JoinSettings,
    /// The audit log.
    pub audit: Audit,
    /// The bucket, which receives backups.
    pub storage: Storage,
}

/// The settings that a joining server needs besides its certificate.
#[derive(Debug, Clone, Default)]
pub struct JoinSettings {
    /// The public keys that verify users' tokens, in PEM.
    pub token_keys: Vec<String>,
    /// The election timing profile.
    pub profile: String,
}

/// The membership operations. Cheap to clone.
#[derive(Clone)]
pub struct Members(Arc<MembersDeps>, Arc<node_joins::PendingJoins>);

boss_proto::declare_send_sync!(Members { 0, 1 });

impl Members {
    /// Adds the state of this server's certificate, audit log and bucket to its status.
    pub fn describe(&self, status: &mut ServerStatus) {
        self.describe_certificate(status);
        self.describe_audit(status);
        self.0.storage.describe(status);
    }

    /// Creates the operations from their dependencies.
    #[must_use]
    pub fn new(deps: MembersDeps) -> Self {
        Self(Arc::new(deps), Arc::default())
    }

    /// Whether this server can sign certificates.
    #[must_use]
    pub fn can_sign(&self) -> bool {
        self.0.signer.is_some()
    }
}

/// Returns the members that have just responded and whose logs are close enough to count as caught
/// up.
pub fn caught_up(health: &[Health], last_log_index: u64) -> BTreeSet<ServerId> {
    let is_close = |index: u64| index.saturating_add(CATCH_UP_ENTRIES_MAX) >= last_log_index;
    let members = health
        .iter()
        .filter(|member| member.last_log_index.as_ref().is_ok_and(|index| is_close(*index)));
    members.map(|member| member.member.id).collect()
}

/// Converts a member from its protobuf message.
pub fn member_from_proto(wire: &boss_proto::v1::Member) -> Member {
    let name = wire.name.clone();
    let peer = wire.peer_address.clone();
    let api = wire.api_address.clone();
    Member { id: ServerId(wire.id), name, peer, api }
}

#[cfg(test)]
mod tests;
