//! Operations on cluster membership and credentials, executed on the leader. A membership change is
//! first recorded, and then carried out by the membership controller of whichever server is the
//! leader.

mod audit;
pub(crate) mod calls;
pub(crate) mod certificate_manager;
pub(crate) mod changes;
pub(crate) mod control_plane;
pub(crate) mod joining;
mod maintenance;
mod node_certificates;
mod node_joins;
pub(crate) mod on_behalf_of;
pub(crate) mod quorum;
pub(crate) mod revocations;
mod rotation;
mod signers;
pub(crate) mod store;
pub(crate) mod tokens;
mod user_certificates;

use std::{collections::BTreeSet, sync::Arc};

use boss_base::{clock::Clock, tls};
use boss_proto::{
    ids::{ClusterId, ServerId},
    limits::CATCH_UP_ENTRIES_MAX,
};
use boss_raft::{Handle, Health, Member};

pub use self::quorum::QuorumLost;
pub(crate) use self::{
    calls::LeaderRpc,
    control_plane::{CANCELLED, CANCELLING, finish, spec_of},
    quorum::{check_quorum, voters_after},
    signers::{SigningRequest, sign_user_response},
};
pub use crate::pki::signing::{Lifetimes, Signer};
use crate::{audit::Audit, auth::Authenticator, writes::Peers};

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
    pub storage: crate::bucket::Storage,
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
pub struct Members(pub(crate) Arc<MembersDeps>, Arc<node_joins::PendingJoins>);

boss_proto::declare_send_sync!(Members { 0, 1 });

impl Members {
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
pub(crate) fn caught_up(health: &[Health], last_log_index: u64) -> BTreeSet<ServerId> {
    let is_close = |index: u64| index.saturating_add(CATCH_UP_ENTRIES_MAX) >= last_log_index;
    let members = health
        .iter()
        .filter(|member| member.last_log_index.as_ref().is_ok_and(|index| is_close(*index)));
    members.map(|member| member.member.id).collect()
}

/// Converts a member from its protobuf message.
pub(crate) fn member_from_proto(wire: &boss_proto::v1::Member) -> Member {
    let name = wire.name.clone();
    let peer = wire.peer_address.clone();
    let api = wire.api_address.clone();
    Member { id: ServerId(wire.id), name, peer, api }
}

#[cfg(test)]
mod tests;
