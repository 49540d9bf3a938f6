//! Tracks the highest index that each peer has acknowledged, to detect a peer that has lost
//! acknowledged entries.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
};

use boss_proto::ids::ServerId;
use openraft::raft::AppendError;

use super::{AppendResult, failure::unreachable};
use crate::types::TypeConfig;

/// The acknowledged index of every peer. Clones share the map.
#[derive(Clone, Default)]
pub(super) struct AckTracker(Arc<Mutex<HashMap<ServerId, AckedIndex>>>);

impl AckTracker {
    /// Validates an append result before the Raft core sees it. A log conflict at an index that the
    /// peer has already acknowledged would crash this leader and each later leader. Such a peer is
    /// reported as unreachable until it is replaced.
    pub(super) fn validate(
        &self,
        peer: ServerId,
        term: u64,
        result: openraft::raft::AppendResult<TypeConfig>,
    ) -> AppendResult {
        let mut acknowledged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let acked = acknowledged.entry(peer).or_default();
        match &result {
            Ok(Some(matching)) => acked.record(term, matching.index),
            Err(AppendError::Conflict { log_id: id, hint: _ }) if acked.covers(term, id.index) => {
                tracing::error!(
                    %peer, acknowledged = acked.index, denied = id.index,
                    "a server has lost entries that it acknowledged; replace it under a fresh id"
                );
                return Err(unreachable("the peer has lost its log"));
            }
            Ok(None) | Err(_) => {}
        }
        Ok(result)
    }
}

/// The highest index that a peer has acknowledged in one term.
#[derive(Debug, Clone, Copy, Default)]
struct AckedIndex {
    term: u64,
    index: u64,
}

impl AckedIndex {
    fn record(&mut self, term: u64, index: u64) {
        *self = if self.term == term {
            Self { term, index: index.max(self.index) }
        } else {
            Self { term, index }
        };
    }

    /// Whether the peer acknowledged this index in this term, so that a conflict there means data
    /// loss.
    fn covers(&self, term: u64, index: u64) -> bool {
        self.term == term && self.index >= index
    }
}

#[cfg(test)]
mod tests {
    use openraft::errors::RPCError;

    use super::*;
    use crate::types::LogId;

    #[test]
    fn a_peer_that_denies_what_it_acknowledged_counts_as_unreachable() {
        let peers = AckTracker::default();
        let peer = ServerId(2);
        let log_id = |index| LogId::new_term_index(3, index);
        let conflict = |index| Err(AppendError::Conflict { log_id: log_id(index), hint: None });
        assert!(peers.validate(peer, 3, conflict(9)).is_ok());
        assert!(peers.validate(peer, 3, Ok(Some(log_id(7)))).is_ok());
        assert!(peers.validate(peer, 3, conflict(9)).is_ok());
        assert!(matches!(peers.validate(peer, 3, conflict(7)), Err(RPCError::Unreachable(_))));
        assert!(peers.validate(ServerId(3), 3, conflict(7)).is_ok());
        // In another term the entry may have been truncated legitimately.
        assert!(peers.validate(peer, 5, conflict(7)).is_ok());
    }
}
