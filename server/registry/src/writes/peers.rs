//! One channel to each other server, created on first use.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
};

use boss_proto::{
    ids::ServerId, limits::MESSAGE_BYTES_MAX, peer::v1::forward_client::ForwardClient,
};
use boss_raft::{Handle, Member, PeerDialer};
use tonic::{service::interceptor::InterceptedService, transport::Channel};

use super::IncarnationInterceptor;

/// A gRPC client for another server.
pub type PeerClient = ForwardClient<InterceptedService<Channel, IncarnationInterceptor>>;

/// A server cannot be dialled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("server {id} cannot be reached: {problem}")]
pub struct Unreachable {
    /// The server's id.
    pub id: ServerId,
    /// The cause.
    pub problem: String,
}

/// The connections to the other servers. Cheap to clone.
#[derive(Clone)]
pub struct Peers(Arc<PeersState>);

struct PeersState {
    raft: Handle,
    dialer: PeerDialer,
    /// The members from the configuration, used until the registry has any.
    configured: Vec<Member>,
    /// The channels, with the member that each was created for. A member with a new address gets a
    /// new channel.
    channels: Mutex<HashMap<ServerId, (Member, Channel)>>,
}

impl Peers {
    /// Creates the peers from the members that `raft` knows, falling back to `configured`.
    #[must_use]
    pub fn new(raft: Handle, dialer: PeerDialer, configured: Vec<Member>) -> Self {
        Self(Arc::new(PeersState { raft, dialer, configured, channels: Mutex::default() }))
    }

    /// Returns a client for another server. Its channel connects on first use and reconnects
    /// automatically.
    pub fn client(&self, id: ServerId) -> Result<PeerClient, Unreachable> {
        let channel = self.channel(self.member(id)?)?;
        Ok(self.client_for(channel))
    }

    /// Returns a client with a new connection, which presents this server's current certificate. An
    /// existing connection may use an earlier one.
    pub fn fresh_client(&self, id: ServerId) -> Result<PeerClient, Unreachable> {
        let channel = self.dial(&self.member(id)?)?;
        Ok(self.client_for(channel))
    }

    fn member(&self, id: ServerId) -> Result<Member, Unreachable> {
        let members = self.0.raft.members();
        // The configuration dates from when the cluster was formed, so the membership takes
        // precedence.
        let candidates = if members.is_empty() { &self.0.configured } else { &members };
        let member = candidates.iter().find(|member| member.id == id).cloned();
        member.ok_or_else(|| Unreachable {
            id,
            problem: "it is not a member of the cluster".to_owned(),
        })
    }

    fn client_for(&self, channel: Channel) -> PeerClient {
        ForwardClient::with_interceptor(channel, IncarnationInterceptor(self.0.raft.clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn dial(&self, member: &Member) -> Result<Channel, Unreachable> {
        self.0
            .dialer
            .dial(member)
            .map_err(|error| Unreachable { id: member.id, problem: error.to_string() })
    }

    fn channel(&self, member: Member) -> Result<Channel, Unreachable> {
        let id = member.id;
        let mut channels = self.0.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((cached, channel)) = channels.get(&id)
            && *cached == member
        {
            return Ok(channel.clone());
        }
        let channel = self.dial(&member)?;
        channels.insert(id, (member, channel.clone()));
        Ok(channel)
    }
}
