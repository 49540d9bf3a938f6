//! The index of dependents by their owner's uid. It is derived from the objects and is not part of
//! the state hash.

use boss_proto::{
    ids::{Revision, Uid},
    key::Key,
    v1::OwnerReference,
};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::{finalizers, record::Record};

/// Dependents by owner. Clones are cheap and are not affected by later changes.
#[derive(Debug, Clone)]
pub struct Owners {
    by_owner: RedBlackTreeMapSync<Uid, RedBlackTreeSetSync<Key>>,
    /// Objects whose deletion waits for their dependents.
    waiting: RedBlackTreeSetSync<Key>,
    /// Revision of the last write that may give the garbage collector something to do.
    last_change: Revision,
}

impl Default for Owners {
    fn default() -> Self {
        Self {
            by_owner: RedBlackTreeMapSync::new_sync(),
            waiting: RedBlackTreeSetSync::new_sync(),
            last_change: Revision::ZERO,
        }
    }
}

impl Owners {
    /// Every uid that is referenced as an owner, with its dependents, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&Uid, impl Iterator<Item = &Key>)> {
        self.by_owner.iter().map(|(uid, keys)| (uid, keys.iter()))
    }

    /// The objects that reference this uid as an owner, in key order.
    pub fn dependents(&self, owner: &Uid) -> impl Iterator<Item = &Key> {
        self.by_owner.get(owner).into_iter().flat_map(RedBlackTreeSetSync::iter)
    }

    /// Objects whose deletion waits for their dependents, in key order.
    pub fn waiting(&self) -> impl Iterator<Item = &Key> {
        self.waiting.iter()
    }

    /// The revision of the last write that changed an owner reference or deleted an owner.
    #[must_use]
    pub fn last_change(&self) -> Revision {
        self.last_change
    }

    /// Updates the index for the change of one object.
    pub(super) fn change(&mut self, before: Option<&Record>, after: Option<&Record>) {
        if let Some(record) = before.filter(|record| waits_for_dependents(record)) {
            self.waiting.remove_mut(&record.key);
        }
        if let Some(record) = after.filter(|record| waits_for_dependents(record)) {
            self.waiting.insert_mut(record.key.clone());
        }
        let Some(key) = after.or(before).map(|record| &record.key) else { return };
        let before = references(before);
        let after = references(after);
        if before == after {
            return;
        }
        for owner in before {
            let uid = Uid::new(&*owner.uid);
            let Some(keys) = self.by_owner.get_mut(&uid) else { continue };
            keys.remove_mut(key);
            if keys.is_empty() {
                self.by_owner.remove_mut(&uid);
            }
        }
        for owner in after {
            let uid = Uid::new(&*owner.uid);
            match self.by_owner.get_mut(&uid) {
                Some(keys) => keys.insert_mut(key.clone()),
                None => {
                    let keys = RedBlackTreeSetSync::new_sync().insert(key.clone());
                    self.by_owner.insert_mut(uid, keys);
                }
            }
        }
    }

    /// Records the revision of a write that the garbage collector must examine.
    pub(super) fn record_write(
        &mut self,
        before: Option<&Record>,
        after: Option<&Record>,
        revision: Revision,
    ) {
        let is_owner = |record: &Record| self.by_owner.contains_key(&record.uid());
        let is_relevant = match (before, after) {
            (Some(deleted), None) => {
                is_owner(deleted) || !deleted.metadata().owner_references.is_empty()
            }
            (before, Some(after)) => {
                let owners = &after.metadata().owner_references;
                let unchanged =
                    before.is_some_and(|before| before.metadata().owner_references == *owners);
                waits_for_dependents(after) || !(unchanged || owners.is_empty())
            }
            (None, None) => false,
        };
        if is_relevant {
            self.last_change = revision;
        }
    }
}

fn references(record: Option<&Record>) -> &[OwnerReference] {
    record.map_or(&[][..], |record| &record.metadata().owner_references[..])
}

fn waits_for_dependents(record: &Record) -> bool {
    let is_gc_finalizer =
        |finalizer: &String| [finalizers::FOREGROUND, finalizers::ORPHAN].contains(&&**finalizer);
    record.is_terminating() && record.metadata().finalizers.iter().any(is_gc_finalizer)
}
