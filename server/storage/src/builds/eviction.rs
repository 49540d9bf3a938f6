//! Keeps the build cache of a namespace within its limits.

use std::collections::{BTreeSet, HashMap, HashSet};

use boss_proto::{key::Key, kind::Kind, quantity::Bytes, snapshots};
use boss_raft_state::{View, quota::QuotaResource};
use boss_server_controller::Write;
use boss_server_objects::builds::{entry_spec, is_pending};
use tokio::sync::OwnedMutexGuard;

use super::{cache::last_used_ms, engine::Engine, failure::Failure};

/// The size limit of a namespace's cache, unless it has the quota `buildcache.storage`.
const BYTES_DEFAULT: u64 = 50 << 30;
/// The maximum number of entries in a namespace, apart from those in use.
const ENTRIES_MAX: usize = 10_000;

/// What eviction needs to know about a cache entry.
#[derive(Debug)]
struct Candidate {
    bytes: u64,
    last_used_ms: u64,
    /// The indexes of the entries that it was built from.
    inputs: Vec<usize>,
    is_in_use: bool,
}

/// Returns the size limit of a namespace's cache.
pub(super) fn bytes_max(view: &View, namespace: &str) -> u64 {
    quota(view, namespace).unwrap_or(BYTES_DEFAULT)
}

fn quota(view: &View, namespace: &str) -> Option<u64> {
    view.quota_limit(namespace, QuotaResource::BuildCacheStorage)
}

/// Whether `bytes` more fit into the namespace's quota.
pub(super) fn fits(view: &View, namespace: &str, bytes: u64) -> bool {
    let used = view.quota_usage(namespace, QuotaResource::BuildCacheStorage);
    let used = u64::try_from(used).unwrap_or(u64::MAX);
    quota(view, namespace).is_none_or(|limit| used.saturating_add(bytes) <= limit)
}

/// Evicts entries until `bytes` more fit into the quota. No other step takes the room while the
/// result is held. The default limit is left to the garbage collector.
pub(super) async fn make_room(
    engine: &Engine,
    namespace: &str,
    bytes: u64,
) -> Result<Option<OwnedMutexGuard<()>>, Failure> {
    if quota(&engine.view(), namespace).is_none() {
        return Ok(None);
    }
    let lock = engine.lock_for(&Key::new(Kind::BuildCacheEntry, namespace, "")).lock_owned().await;
    engine.write(deletions(engine, namespace, bytes)).await?;
    Ok(Some(lock))
}

/// Returns the deletions that leave `free_bytes` below the limit, as far as running builds allow.
pub(super) fn deletions(engine: &Engine, namespace: &str, free_bytes: u64) -> Vec<Write> {
    let view = engine.view();
    let leases = engine.leases();
    let leased: HashSet<&String> = leases.values().flatten().collect();
    let entries = view.list(Kind::BuildCacheEntry, Some(namespace));
    let entries: Vec<_> = entries.filter_map(|entry| Some((entry, entry_spec(entry)?))).collect();
    let indexes: HashMap<&str, usize> =
        entries.iter().map(|(entry, _)| entry.key.name.as_str()).zip(0..).collect();
    let index_of = |image: &String| indexes.get(snapshots::name_of(image)?).copied();
    let candidates = entries.iter().map(|(entry, spec)| Candidate {
        bytes: spec.size.parse::<Bytes>().unwrap_or_default().0,
        last_used_ms: last_used_ms(spec),
        inputs: spec.inputs.iter().filter_map(index_of).collect(),
        is_in_use: is_pending(spec) || leased.contains(&entry.metadata().uid),
    });
    let limit = bytes_max(&view, namespace).saturating_sub(free_bytes);
    let evicted = select(&candidates.collect::<Vec<_>>(), limit);
    evicted.into_iter().map(|index| Write::delete(entries[index].0)).collect()
}

/// Selects the least recently used entries. An entry goes only after those built from it, because
/// they keep its layer on the disk.
fn select(entries: &[Candidate], bytes_max: u64) -> Vec<usize> {
    let mut bytes = entries.iter().map(|entry| entry.bytes).fold(0, u64::saturating_add);
    let mut users: Vec<usize> = entries.iter().map(|entry| usize::from(entry.is_in_use)).collect();
    for input in entries.iter().flat_map(|entry| &entry.inputs) {
        users[*input] += 1;
    }
    let by_age = |index: usize| (entries[index].last_used_ms, index);
    let mut unused: BTreeSet<_> =
        (0..entries.len()).filter(|index| users[*index] == 0).map(by_age).collect();
    let mut evicted = Vec::new();
    while bytes > bytes_max || entries.len() - evicted.len() > ENTRIES_MAX {
        let Some((_, index)) = unused.pop_first() else { break };
        evicted.push(index);
        bytes = bytes.saturating_sub(entries[index].bytes);
        for &input in &entries[index].inputs {
            users[input] -= 1;
            unused.extend((users[input] == 0).then(|| by_age(input)));
        }
    }
    evicted
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn eviction_reaches_the_limit_and_keeps_whatever_is_needed(
            rows in prop::collection::vec((0..100_u64, 0..9_u64, 0..30_usize, 0..5_u8), 0..30),
            limit in 0..1_500_u64,
        ) {
            let mut entries = Vec::new();
            for (bytes, last_used_ms, parent, usage) in rows {
                let inputs = Vec::from_iter((parent < entries.len()).then_some(parent));
                entries.push(Candidate { bytes, last_used_ms, inputs, is_in_use: usage == 0 });
            }
            let evicted = select(&entries, limit);
            let kept: Vec<usize> = (0..entries.len()).filter(|i| !evicted.contains(i)).collect();
            let is_needed = |index: &usize| {
                entries[*index].is_in_use || kept.iter().any(|i| entries[*i].inputs.contains(index))
            };
            let bytes: u64 = kept.iter().map(|index| entries[*index].bytes).sum();
            prop_assert!(!evicted.iter().any(is_needed));
            prop_assert!(bytes <= limit || kept.iter().all(is_needed));
            prop_assert!(evicted.last().is_none_or(|last| bytes + entries[*last].bytes > limit));
        }
    }
}
