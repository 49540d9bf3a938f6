//! The type configuration for openraft: the log payload, the response, and the member types.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use boss_proto::{
    ids::ServerId,
    limits::{COMMAND_BYTES_MAX, COMMAND_OPERATIONS_MAX},
    raft::v1::{Command, Operation, operation::Action},
    wire::{Input, Wire},
};
use boss_raft_state::{ApplyVersion, Outcome, record::may_share_buffer};
use bytes::Bytes;

/// The maximum encoded size of a command before apply version 9.
pub(crate) const SMALL_COMMAND_BYTES_MAX: usize = 256 * 1024;

openraft::declare_raft_types!(
    /// The openraft type configuration. Each term has at most one leader, so the term alone is a
    /// fencing token.
    pub TypeConfig:
        D = Proposal,
        R = Outcomes,
        NodeId = u64,
        Node = Address,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
);

/// Position of an entry: its term and index.
pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
/// One entry of the log.
pub type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
/// The payload of an entry.
pub type Payload = openraft::type_config::alias::PayloadOf<TypeConfig>;
/// The vote of this server, kept durable in the log.
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
/// The membership with the log id of its entry.
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
/// The voters and learners of the cluster.
pub type Membership = openraft::Membership<u64, Address>;
/// The last log id and the membership of a snapshot.
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// A command as the log carries it: its encoding, and a decoded form that is shared until it is
/// applied.
#[derive(Clone)]
pub struct Proposal {
    command: OnceLock<Arc<Command>>,
    encoded: Bytes,
}

/// The reason bytes or a command cannot be a proposal.
#[derive(Debug, thiserror::Error)]
pub enum BadProposal {
    /// The bytes are not the encoding of a command.
    #[error("the bytes are not a valid command")]
    Decode(#[source] prost::DecodeError),
    /// The command has a newer apply version than this build supports.
    #[error(
        "the command has apply version {found}, but this build supports up to {}: use a newer build",
        ApplyVersion::NEWEST
    )]
    NewerApplyVersion {
        /// Version of the command.
        found: ApplyVersion,
    },
    /// The command exceeds the size limit.
    #[error("the command has {bytes} bytes, the limit is {max}")]
    TooManyBytes {
        /// Encoded size.
        bytes: usize,
        /// The limit at the command's apply version.
        max: usize,
    },
    /// The command has too many operations.
    #[error("the command has {operations} operations, the limit is {COMMAND_OPERATIONS_MAX}")]
    TooManyOperations {
        /// Number of operations.
        operations: usize,
    },
}

impl Proposal {
    /// Encodes a command that is about to be proposed, and checks its limits.
    pub fn new(mut command: Command) -> Result<Self, BadProposal> {
        let operations = command.operations.len();
        if operations > COMMAND_OPERATIONS_MAX {
            return Err(BadProposal::TooManyOperations { operations });
        }
        let encoded = Bytes::from(command.to_vec());
        let may_be_large =
            ApplyVersion::from_number(command.format) >= ApplyVersion::WITH_LARGE_OBJECTS;
        let max = if may_be_large { COMMAND_BYTES_MAX } else { SMALL_COMMAND_BYTES_MAX };
        if encoded.len() > max {
            return Err(BadProposal::TooManyBytes { bytes: encoded.len(), max });
        }
        // `bytes` fields from a request are slices of the connection's receive buffer, and would
        // pin it as long as any part of the command is kept. Usually only the request ids have such
        // fields, and copying the ids is enough. Any other command is decoded again from its own
        // encoding.
        if command.operations.iter().any(writes_bytes) {
            return Self::from_owned(encoded);
        }
        for id in
            command.operations.iter_mut().filter_map(|operation| operation.request_id.as_mut())
        {
            id.nonce = Bytes::copy_from_slice(&id.nonce);
        }
        Self::assemble(command, encoded)
    }

    /// Decodes a command from the log or from another server. Copies the bytes once.
    pub fn decode(encoded: &[u8]) -> Result<Self, BadProposal> {
        Self::from_owned(Bytes::copy_from_slice(encoded))
    }

    fn from_owned(encoded: Bytes) -> Result<Self, BadProposal> {
        // Most commands have one operation, but a vector's first growth allocates four.
        let mut command = Command { operations: Vec::with_capacity(1), ..Command::default() };
        command.merge_input(Input::shared(&encoded)).map_err(BadProposal::Decode)?;
        Self::assemble(command, encoded)
    }

    fn assemble(command: Command, encoded: Bytes) -> Result<Self, BadProposal> {
        let found = ApplyVersion::from_number(command.format);
        if found > ApplyVersion::NEWEST {
            return Err(BadProposal::NewerApplyVersion { found });
        }
        Ok(Self { command: OnceLock::from(Arc::new(command)), encoded })
    }

    /// The command, decoded on first access.
    #[must_use]
    pub fn command(&self) -> &Arc<Command> {
        self.command.get_or_init(|| {
            let command = Command::from_bytes(&self.encoded);
            Arc::new(command.expect("a proposal's bytes have been decoded before"))
        })
    }

    /// The command, if it is currently decoded.
    pub(crate) fn decoded(&self) -> Option<&Arc<Command>> {
        self.command.get()
    }

    /// Drops the decoded command, which takes several times the memory of its encoding.
    pub(crate) fn drop_decoded(&mut self) {
        self.command = OnceLock::new();
    }

    /// The bytes that the log and the network carry.
    #[must_use]
    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }
}

/// Whether an operation may have `bytes` fields other than its request id.
fn writes_bytes(operation: &Operation) -> bool {
    let object = match &operation.action {
        Some(Action::Create(create)) => &create.object,
        Some(Action::Update(update)) => &update.object,
        Some(Action::UpdateStatus(update)) => &update.object,
        // Assume that a transaction has some. Transactions are rare.
        Some(Action::Txn(_)) => return true,
        Some(
            Action::Delete(_)
            | Action::Bind(_)
            | Action::Claim(_)
            | Action::Compact(_)
            | Action::Read(_),
        )
        | None => {
            return false;
        }
    };
    object.as_ref().is_some_and(may_share_buffer)
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the number of operations, which would require decoding the command just for a log
        // line.
        write!(f, "a command of {} bytes", self.encoded.len())
    }
}

impl PartialEq for Proposal {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

/// One outcome per operation of a command, in order. Empty for entries without a command.
#[derive(Debug, Clone, Default)]
pub struct Outcomes(pub Vec<Outcome>);

/// A member's name and addresses, as the membership stores them under its id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Address {
    /// The member's display name.
    pub name: String,
    /// The address for other servers, as `host:port`.
    pub peer: String,
    /// The address for clients, as `host:port`.
    pub api: String,
    /// The unique id of the member's data directory. Empty until it is known.
    pub storage_id: String,
}

/// A control plane replica, as recorded in the membership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Member {
    /// The server id, which is never reused.
    pub id: ServerId,
    /// The member's display name.
    pub name: String,
    /// The address for other servers, as `host:port`.
    pub peer: String,
    /// The address for clients, as `host:port`.
    pub api: String,
}

impl Member {
    /// Creates a member from its entry in the membership.
    #[must_use]
    pub fn new(id: u64, address: Address) -> Self {
        Self { id: ServerId(id), name: address.name, peer: address.peer, api: address.api }
    }

    /// The member's entry for the membership, without a storage id.
    #[must_use]
    pub fn address(&self) -> Address {
        let name = self.name.clone();
        let peer = self.peer.clone();
        let api = self.api.clone();
        Address { name, peer, api, storage_id: String::new() }
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::{
        raft::v1::Txn,
        v1::{self, RequestId},
    };
    use boss_raft_state::{Position, State, apply};
    use proptest::{collection::vec, prelude::*};
    use prost::Message;

    use super::*;
    use crate::testing::{
        create, meta,
        steps::{Run, small_limits, step},
    };

    /// A command with this many operations, the first of which has this many bytes of padding.
    fn command(operations: usize, padding: usize) -> Command {
        let mut command = Command {
            format: 1,
            proposed_at_ms: 1,
            operations: vec![Operation::default(); operations],
        };
        let nonce = vec![1; padding].into();
        command.operations[0].request_id = Some(RequestId { nonce, ..RequestId::default() });
        command
    }

    #[test]
    fn one_operation_over_the_limit_is_rejected() {
        assert!(Proposal::new(command(COMMAND_OPERATIONS_MAX, 0)).is_ok());
        let error = Proposal::new(command(COMMAND_OPERATIONS_MAX + 1, 0)).unwrap_err();
        assert!(
            error.to_string().contains(&format!("the limit is {COMMAND_OPERATIONS_MAX}")),
            "{error}"
        );
    }

    #[test]
    fn one_byte_over_the_limit_is_rejected() {
        for (version, max) in [
            (ApplyVersion::WITH_DISRUPTION_BUDGETS, SMALL_COMMAND_BYTES_MAX),
            (ApplyVersion::WITH_LARGE_OBJECTS, COMMAND_BYTES_MAX),
        ] {
            let padded = |padding| Command { format: version.number(), ..command(1, padding) };
            // All enclosing length prefixes take three bytes here, so one more byte of padding adds
            // exactly one byte.
            let overhead = padded(max - 100).encoded_len() - (max - 100);
            assert!(Proposal::new(padded(max - overhead)).is_ok());
            let error = Proposal::new(padded(max - overhead + 1)).unwrap_err().to_string();
            assert_eq!(error, format!("the command has {} bytes, the limit is {max}", max + 1));
        }
    }

    #[test]
    fn a_proposal_does_not_pin_the_buffer_of_its_request() {
        let message = Bytes::from(vec![7; 4096]);
        let map = |binary_data| {
            create(
                v1::ConfigMap { metadata: meta("n", "m"), binary_data, ..Default::default() }
                    .into(),
            )
        };
        let binary = || map([("b".to_owned(), message.slice(100..200))].into());
        let inner = Operation { action: Some(binary()), ..Operation::default() };
        let txn = Action::Txn(Txn { success: vec![inner], ..Txn::default() });
        let proposals = [map(Default::default()), binary(), txn].map(|action| {
            let request_id = Some(RequestId { nonce: message.slice(..16), ..RequestId::default() });
            let operations =
                vec![Operation { request_id, action: Some(action), ..Operation::default() }];
            Proposal::new(Command { format: 1, operations, ..Command::default() }).unwrap()
        });
        assert!(message.is_unique(), "a command shares the message's buffer");
        for proposal in &proposals {
            assert_eq!(proposal.command(), Proposal::decode(proposal.encoded()).unwrap().command());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// The leader applies the command that it proposed, and the followers apply their decoded
        /// copy.
        #[test]
        fn a_command_and_its_decoded_copy_give_the_same_state_and_outcomes(steps in vec(step(), 1..60)) {
            let run = Run::from_steps(&steps, small_limits());
            let mut leader = State::with_limits(small_limits());
            let mut other = State::with_limits(small_limits());
            for (index, command) in (1..).zip(run.cluster.log) {
                let original = Proposal::new(command).unwrap();
                let decoded = Proposal::decode(original.encoded()).unwrap();
                prop_assert_eq!(original.command(), decoded.command());
                let at = Position { term: 1, index };
                let original = apply(&mut leader, at, original.command());
                let decoded = apply(&mut other, at, decoded.command());
                prop_assert_eq!(original.outcomes, decoded.outcomes);
                prop_assert_eq!(original.changes, decoded.changes);
                prop_assert_eq!(leader.hash(), other.hash());
            }
        }
    }
}
