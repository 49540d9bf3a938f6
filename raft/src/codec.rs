//! Converts log ids, votes, memberships and entries to and from protobuf, for the log, snapshots
//! and peer RPCs.

use std::collections::{BTreeMap, BTreeSet};

use boss_proto::raft::v1;
use boss_raft_state::Digest;
use openraft::EntryPayload;

use crate::storage::HashCheckpoint;

use crate::types::{
    Address, BadProposal, Entry, LogId, Membership, Payload, Proposal, StoredMembership, Vote,
};

/// An error in decoding or validating a message.
#[derive(Debug, thiserror::Error)]
pub enum BadMessage {
    /// The bytes are not a valid encoding of the message.
    #[error("not a {message_type}")]
    Decode {
        /// The expected message type.
        message_type: &'static str,
        /// The decoder's error.
        #[source]
        source: prost::DecodeError,
    },
    /// A required field is missing.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// The membership is inconsistent.
    #[error("invalid membership: {0}")]
    Membership(String),
    /// The command is invalid.
    #[error("invalid command: {0}")]
    Command(#[from] BadProposal),
}

/// Converts a log id to protobuf.
#[must_use]
pub fn log_id_to_proto(id: &LogId) -> v1::LogId {
    v1::LogId { term: id.leader_id.term, index: id.index }
}

/// The inverse of [`log_id_to_proto`].
#[must_use]
pub fn log_id_from_proto(id: v1::LogId) -> LogId {
    LogId::new_term_index(id.term, id.index)
}

/// Converts a state hash and its log id to protobuf.
#[must_use]
pub fn checkpoint_to_proto(checkpoint: &HashCheckpoint) -> v1::StateMark {
    v1::StateMark {
        log_id: Some(log_id_to_proto(&checkpoint.log_id)),
        hash: checkpoint.hash.to_bytes().to_vec().into(),
    }
}

/// The inverse of [`checkpoint_to_proto`].
pub fn checkpoint_from_proto(checkpoint: v1::StateMark) -> Result<HashCheckpoint, BadMessage> {
    let log_id = log_id_from_proto(checkpoint.log_id.ok_or(BadMessage::Missing("log_id"))?);
    let hash = Digest::from_bytes(&checkpoint.hash).ok_or(BadMessage::Missing("hash"))?;
    Ok(HashCheckpoint { log_id, hash })
}

/// Converts a vote to protobuf.
#[must_use]
pub fn vote_to_proto(vote: &Vote) -> v1::Vote {
    v1::Vote {
        term: vote.leader_id.term,
        server_id: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

/// The inverse of [`vote_to_proto`].
#[must_use]
pub fn vote_from_proto(vote: v1::Vote) -> Vote {
    if vote.committed {
        Vote::new_committed(vote.term, vote.server_id)
    } else {
        Vote::new(vote.term, vote.server_id)
    }
}

/// Converts a membership to protobuf.
#[must_use]
pub fn membership_to_proto(membership: &Membership) -> v1::Membership {
    let voters = |ids: &BTreeSet<u64>| v1::Voters { ids: ids.iter().copied().collect() };
    let member = |(id, member): (&u64, &Address)| v1::Member {
        id: *id,
        name: member.name.clone(),
        peer_address: member.peer.clone(),
        api_address: member.api.clone(),
        storage_id: member.storage_id.clone(),
    };
    v1::Membership {
        configs: membership.get_joint_config().iter().map(voters).collect(),
        members: membership.nodes().map(member).collect(),
    }
}

/// The inverse of [`membership_to_proto`]. An empty membership belongs to a server that has not
/// joined yet.
pub fn membership_from_proto(membership: v1::Membership) -> Result<Membership, BadMessage> {
    if membership.configs.is_empty() && membership.members.is_empty() {
        return Ok(Membership::default());
    }
    let configs =
        membership.configs.into_iter().map(|voters| voters.ids.into_iter().collect()).collect();
    let nodes: BTreeMap<u64, Address> = membership
        .members
        .into_iter()
        .map(|member| {
            let v1::Member { id, name, peer_address: peer, api_address: api, storage_id } = member;
            (id, Address { name, peer, api, storage_id })
        })
        .collect();
    Membership::new(configs, nodes).map_err(|error| BadMessage::Membership(error.to_string()))
}

/// Converts a membership and its log id to protobuf.
#[must_use]
pub fn stored_membership_to_proto(stored: &StoredMembership) -> v1::StoredMembership {
    v1::StoredMembership {
        log_id: stored.log_id().as_ref().map(log_id_to_proto),
        membership: Some(membership_to_proto(stored.membership())),
    }
}

/// The inverse of [`stored_membership_to_proto`].
pub fn stored_membership_from_proto(
    stored: v1::StoredMembership,
) -> Result<StoredMembership, BadMessage> {
    let membership = membership_from_proto(stored.membership.unwrap_or_default())?;
    Ok(StoredMembership::new(stored.log_id.map(log_id_from_proto), membership))
}

/// Converts an entry to protobuf. The command's bytes are shared, not copied.
#[must_use]
pub fn entry_to_proto(entry: &Entry) -> v1::LogEntry {
    let payload = match &entry.payload {
        EntryPayload::Blank => None,
        EntryPayload::Normal(proposal) => {
            Some(v1::log_entry::Payload::Command(proposal.encoded().clone()))
        }
        EntryPayload::Membership(membership) => {
            Some(v1::log_entry::Payload::Membership(membership_to_proto(membership)))
        }
    };
    v1::LogEntry { log_id: Some(log_id_to_proto(&entry.log_id)), payload }
}

/// The inverse of [`entry_to_proto`]. Copies the command's bytes out of the receive buffer.
pub fn entry_from_proto(entry: v1::LogEntry) -> Result<Entry, BadMessage> {
    let log_id = log_id_from_proto(entry.log_id.ok_or(BadMessage::Missing("log_id"))?);
    let payload: Payload = match entry.payload {
        None => EntryPayload::Blank,
        Some(v1::log_entry::Payload::Command(bytes)) => {
            EntryPayload::Normal(Proposal::decode(&bytes)?)
        }
        Some(v1::log_entry::Payload::Membership(membership)) => {
            EntryPayload::Membership(membership_from_proto(membership)?)
        }
    };
    Ok(Entry { log_id, payload })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(id: u64) -> Address {
        Address {
            name: format!("server-{id}"),
            peer: format!("h{id}:1"),
            api: format!("h{id}:2"),
            storage_id: format!("s{id}"),
        }
    }

    #[test]
    fn a_joint_membership_round_trips() {
        let nodes: BTreeMap<u64, Address> = (1..=4).map(|id| (id, address(id))).collect();
        let configs = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3, 4])];
        let membership = Membership::new(configs, nodes).unwrap();
        let stored = StoredMembership::new(Some(LogId::new_term_index(3, 9)), membership);
        assert_eq!(
            stored_membership_from_proto(stored_membership_to_proto(&stored)).unwrap(),
            stored
        );
    }

    #[test]
    fn the_membership_of_a_server_that_never_joined_round_trips() {
        let stored = StoredMembership::default();
        assert_eq!(
            stored_membership_from_proto(stored_membership_to_proto(&stored)).unwrap(),
            stored
        );
    }

    #[test]
    fn a_voter_without_an_address_is_refused() {
        let membership =
            v1::Membership { configs: vec![v1::Voters { ids: vec![1] }], members: vec![] };
        assert!(matches!(membership_from_proto(membership), Err(BadMessage::Membership(_))));
    }

    #[test]
    fn votes_round_trip() {
        for vote in [Vote::new(7, 2), Vote::new_committed(8, 3)] {
            assert_eq!(vote_from_proto(vote_to_proto(&vote)), vote);
        }
    }

    #[test]
    fn an_undecodable_command_is_rejected() {
        let entry = v1::LogEntry {
            log_id: Some(v1::LogId { term: 1, index: 1 }),
            payload: Some(v1::log_entry::Payload::Command(vec![0xff; 9].into())),
        };
        assert!(matches!(entry_from_proto(entry), Err(BadMessage::Command(_))));
    }
}
