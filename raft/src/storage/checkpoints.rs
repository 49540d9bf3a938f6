//! Records the state hash after the same entries on every server, so that states can be compared at
//! equal positions.

use std::{
    collections::VecDeque,
    sync::{Mutex, PoisonError},
};

use boss_raft_state::Digest;
use openraft::EntryPayload;

use crate::types::{Entry, LogId};

/// The interval between checkpoints, in entries. A checkpoint hashes only a few numbers, so it is
/// nearly free.
const CHECKPOINT_INTERVAL_ENTRIES: u64 = 1_024;
/// The number of retained checkpoints, which covers far more than a follower can lag when it is
/// queried.
const RETAINED_CHECKPOINTS: usize = 64;

/// The state hash right after an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashCheckpoint {
    /// The id of the entry.
    pub log_id: LogId,
    /// The state hash.
    pub hash: Digest,
}

/// The latest checkpoints of this process.
#[derive(Debug, Default)]
pub(super) struct HashCheckpoints(Mutex<CheckpointLog>);

#[derive(Debug, Default)]
struct CheckpointLog {
    latest: VecDeque<HashCheckpoint>,
    /// An offset added to each hash. It is zero unless corruption was detected.
    poison: Digest,
}

impl HashCheckpoints {
    /// Whether a checkpoint follows this entry. A command without operations requests one.
    pub(super) fn is_due(entry: &Entry) -> bool {
        let is_requested = matches!(&entry.payload, EntryPayload::Normal(proposal) if proposal.command().operations.is_empty());
        is_requested || entry.log_id.index.is_multiple_of(CHECKPOINT_INTERVAL_ENTRIES)
    }

    pub(super) fn record(&self, checkpoint: HashCheckpoint) {
        let mut log = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let hash = checkpoint.hash.plus(log.poison);
        log.latest.push_back(HashCheckpoint { hash, ..checkpoint });
        while log.latest.len() > RETAINED_CHECKPOINTS {
            log.latest.pop_front();
        }
    }

    /// Marks the state as corrupt. From now on the checkpoints match no other server's, not even
    /// one with the same corruption.
    pub(super) fn mark_corrupt(&self) {
        let poison = Digest::of(&[&rand::random::<u64>().to_le_bytes()]);
        self.0.lock().unwrap_or_else(PoisonError::into_inner).poison = poison;
    }

    /// All checkpoints, oldest first.
    pub(super) fn all(&self) -> Vec<HashCheckpoint> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).latest.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::raft::v1::{Command, Operation};

    use super::*;
    use crate::types::Proposal;

    fn entry(index: u64, operations: usize) -> Entry {
        let command = Command {
            format: 1,
            operations: vec![Operation::default(); operations],
            ..Command::default()
        };
        let payload = EntryPayload::Normal(Proposal::new(command).unwrap());
        Entry { log_id: LogId::new_term_index(1, index), payload }
    }

    #[test]
    fn every_1024th_entry_and_every_empty_command_gets_a_checkpoint() {
        let due: Vec<_> =
            (1..=3_000).filter(|index| HashCheckpoints::is_due(&entry(*index, 1))).collect();
        assert_eq!(due, [1_024, 2_048]);
        assert!(HashCheckpoints::is_due(&entry(7, 0)));
    }

    #[test]
    fn only_the_latest_checkpoints_are_kept() {
        let checkpoints = HashCheckpoints::default();
        for index in 0..200 {
            checkpoints.record(HashCheckpoint {
                log_id: LogId::new_term_index(1, index),
                hash: Digest::default(),
            });
        }
        let retained: Vec<_> =
            checkpoints.all().iter().map(|checkpoint| checkpoint.log_id.index).collect();
        assert_eq!(retained, (200 - RETAINED_CHECKPOINTS as u64..200).collect::<Vec<_>>());
    }
}
