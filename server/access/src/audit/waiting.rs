//! Limits the share of the audit queue that requests may use, so that rejections and reads cannot
//! displace the records of applied writes.

use std::sync::atomic::{AtomicUsize, Ordering};

use boss_proto::limits::AUDIT_QUEUE_BYTES_MAX;

use super::{QUEUE_MAX, record::Item};

/// Half of the queue. The other half is reserved for applied entries.
const CALLS_MAX: usize = QUEUE_MAX / 2;
const CALL_BYTES_MAX: usize = AUDIT_QUEUE_BYTES_MAX / 2;

/// The requests that are queued and not yet written.
#[derive(Debug, Default)]
pub(super) struct PendingCalls {
    count: AtomicUsize,
    bytes: AtomicUsize,
}

/// The number and total size of the request records among a set of queue items.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Load {
    count: usize,
    bytes: usize,
}

impl Load {
    pub(super) fn from_items<'i>(items: impl IntoIterator<Item = &'i Item>) -> Self {
        let calls = items.into_iter().filter(|item| matches!(item, Item::Call(_)));
        calls.fold(Self::default(), |load, call| Self {
            count: load.count + 1,
            bytes: load.bytes + call.bytes(),
        })
    }
}

impl PendingCalls {
    /// Adds a load. Returns `false` if the limit is now exceeded.
    pub(super) fn add(&self, load: Load) -> bool {
        let count = self.count.fetch_add(load.count, Ordering::Relaxed) + load.count;
        let bytes = self.bytes.fetch_add(load.bytes, Ordering::Relaxed) + load.bytes;
        count <= CALLS_MAX && bytes <= CALL_BYTES_MAX
    }

    /// Removes a load that is no longer queued.
    pub(super) fn remove(&self, load: Load) {
        self.count.fetch_sub(load.count, Ordering::Relaxed);
        self.bytes.fetch_sub(load.bytes, Ordering::Relaxed);
    }

    /// Returns whether the share is used up.
    pub(super) fn is_full(&self) -> bool {
        self.count.load(Ordering::Relaxed) >= CALLS_MAX
            || self.bytes.load(Ordering::Relaxed) >= CALL_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::{path::PathBuf, sync::Arc};

    use boss_base::tasks::Tasks;
    use boss_raft::Exporter;
    use boss_raft_state::Position;
    use tokio::sync::{mpsc, watch};

    use super::*;
    use crate::audit::{Audit, AuditInner, Call, Level, WhenFull, reading::Archive};

    #[tokio::test]
    async fn half_of_the_queue_stays_available_for_applied_entries() {
        for when_full in [WhenFull::Drop, WhenFull::Block] {
            // The queue is never drained.
            let (queue, _items) = mpsc::channel(QUEUE_MAX);
            let shared = Arc::new(AuditInner {
                level: Level::Metadata,
                reads: true,
                when_full,
                queue,
                exported: watch::Sender::new(Position::default()),
                state: Arc::default(),
                archive: Archive::new(PathBuf::new(), Tasks::new()),
            });
            let audit = Audit(Some(Arc::clone(&shared)));
            let read = || audit.record_call(Call { code: "OK", ..Call::default() });
            (0..CALLS_MAX).for_each(|_| read());
            assert_eq!(audit.state().unwrap().dropped, 0);
            // In blocking mode, new requests are now blocked, but those already admitted are still
            // queued.
            assert_eq!(audit.block_reason().is_some(), when_full == WhenFull::Block);
            read();
            assert_eq!(audit.state().unwrap().dropped, u64::from(when_full == WhenFull::Drop));
            let refuse = |number| Call {
                uid: format!("user:{number}"),
                code: "RESOURCE_EXHAUSTED",
                ..Call::default()
            };
            (0..CALLS_MAX).for_each(|number| audit.record_call(refuse(number)));
            let free_slots = shared.queue.capacity() as u64;
            (1..=free_slots)
                .for_each(|index| shared.applied(Position { term: 1, index }, None, &[]));
            assert_eq!(
                (shared.queue.capacity(), shared.state.last_dropped()),
                (0, Position::default())
            );
            assert!(free_slots >= CALLS_MAX as u64 - 1, "{free_slots}");
        }
    }

    #[test]
    fn requests_are_also_limited_to_half_of_the_bytes_until_they_are_written() {
        let calls = PendingCalls::default();
        let large = Load { count: 1, bytes: CALL_BYTES_MAX };
        assert!(calls.add(large) && calls.is_full());
        let small = Load { count: 1, bytes: 1 };
        assert!(!calls.add(small));
        calls.remove(small);
        calls.remove(large);
        assert!(!calls.is_full() && calls.add(small));
    }
}
