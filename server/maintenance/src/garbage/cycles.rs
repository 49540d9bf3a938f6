//! Finds foreground deletions that wait for each other. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use boss_proto::key::Key;
use boss_raft_state::{Record, View, finalizers};

use super::blocking_dependents;

/// Returns one owner from a deadlocked cycle of foreground deletions, in which no blocking
/// dependent can make progress.
pub(super) fn find(view: &View) -> Option<&Arc<Record>> {
    let waiting = view.owners().waiting().filter_map(|key| view.get(key));
    let waiting: Vec<_> = waiting
        .filter(|owner| {
            owner.metadata().finalizers.iter().any(|finalizer| finalizer == finalizers::FOREGROUND)
        })
        .map(|owner| (&owner.key, owner.uid()))
        .collect();
    let waiting_keys: BTreeSet<&Key> = waiting.iter().map(|(key, _)| *key).collect();
    let mut stuck: BTreeMap<&Key, Vec<&Key>> = BTreeMap::new();
    for (key, uid) in &waiting {
        let dependents = stuck.entry(*key).or_default();
        for dependent in blocking_dependents(view, uid) {
            dependents.push(dependent);
            // A dependent that is not waiting shows that the owner is not stuck.
            if !waiting_keys.contains(dependent) {
                break;
            }
        }
    }
    let mut owners: BTreeMap<&Key, Vec<&Key>> = BTreeMap::new();
    for (owner, dependents) in &stuck {
        dependents.iter().for_each(|dependent| owners.entry(dependent).or_default().push(owner));
    }
    // An owner can still make progress if one of its dependents is not in foreground deletion. So
    // can every owner that transitively waits for that owner.
    let mut progressing: Vec<&Key> =
        owners.keys().copied().filter(|key| !stuck.contains_key(key)).collect();
    while let Some(key) = progressing.pop() {
        stuck.remove(key);
        progressing.extend(owners.remove(key).unwrap_or_default());
    }
    // All remaining owners lead into a cycle.
    let mut visited = BTreeSet::new();
    let mut key = *stuck.keys().next()?;
    while visited.insert(key) {
        key = stuck.get(key)?.first()?;
    }
    view.get(key)
}
