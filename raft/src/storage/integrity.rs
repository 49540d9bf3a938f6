//! Detects in-memory corruption of stored objects.

use std::{collections::HashSet, ops::Range};

use boss_proto::key::Key;
use boss_raft_state::{Digest, Record, Registry};

/// Finds an object, in the registry or the history, whose bytes no longer match its digest. The
/// running hash cannot reveal this, because it was computed from the original bytes.
pub(super) fn find_corrupt_object(registry: &Registry) -> Option<Key> {
    // Most event records are shared with another event or with the registry, so check each one only
    // once.
    let mut seen = HashSet::new();
    let in_history =
        registry.history().iter().flat_map(|event| [Some(&event.record), event.previous.as_ref()]);
    let in_history =
        in_history.flatten().find(|record| seen.insert(identity(record)) && is_corrupt(record));
    let stored =
        || registry.iter().find(|record| !seen.contains(&identity(record)) && is_corrupt(record));
    in_history.or_else(stored).map(|record| record.key.clone())
}

/// Identifies a record by the address of its bytes and its stored digest.
fn identity(record: &Record) -> (Range<*const u8>, Digest) {
    (record.encoded().as_ptr_range(), record.digest())
}

/// Recomputes [`Record::digest`] and compares it.
fn is_corrupt(record: &Record) -> bool {
    Digest::of(&[b"object", record.encoded()]) != record.digest()
}
