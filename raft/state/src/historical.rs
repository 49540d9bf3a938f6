//! Reads at a past revision, by undoing later events from the history. Every server can go back to
//! the same history floor; for large objects, only as far as this server still has them.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    iter::Peekable,
    sync::Arc,
};

use boss_proto::{ids::Revision, key::Key, kind::Kind, selector::Selector};

use super::{history::Event, record::Record, registry::Registry, select::Candidates};

/// The reason the registry cannot be read at a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HistoricalReadError {
    /// The history no longer reaches back to the revision.
    #[error("the history has been compacted; the registry is at revision {current}")]
    Expired {
        /// The registry's revision.
        current: Revision,
    },
    /// The revision is in the future.
    #[error("the registry is only at revision {current}")]
    Ahead {
        /// The registry's revision.
        current: Revision,
    },
}

impl Registry {
    /// One object as of a revision, or `None` if it did not exist.
    pub fn get_at(
        &self,
        key: &Key,
        revision: Revision,
    ) -> Result<Option<&Arc<Record>>, HistoricalReadError> {
        if revision == self.revision() {
            // The common case: there are no later events.
            return Ok(self.get(key));
        }
        self.check_retained(revision)?;
        let later =
            self.history().of_kind_after(key.kind, revision).find(|event| event.key() == key);
        match later {
            Some(event) => self.object_before(event),
            None => Ok(self.get(key)),
        }
    }

    /// The result of [`Registry::candidates`] as of a revision.
    pub fn candidates_at(
        &self,
        revision: Revision,
        kind: Kind,
        namespace: Option<&str>,
        selector: &Selector,
        after: Option<&Key>,
    ) -> Result<Candidates<'_>, HistoricalReadError> {
        self.check_retained(revision)?;
        let mut changed: BTreeMap<&Key, Option<&Arc<Record>>> = BTreeMap::new();
        for event in self.history().of_kind_after(kind, revision) {
            let is_in_namespace =
                namespace.is_none_or(|namespace| namespace == event.key().namespace);
            if is_in_namespace && after.is_none_or(|after| event.key() > after) {
                // The earliest event after `revision` holds the object as it was at `revision`.
                if let Entry::Vacant(first) = changed.entry(event.key()) {
                    first.insert(self.object_before(event)?);
                }
            }
        }
        if changed.is_empty() {
            return Ok(self.candidates(kind, namespace, selector, after));
        }
        let before: Vec<&Arc<Record>> = changed.values().copied().flatten().collect();
        let unchanged = self.candidates(kind, namespace, selector, after);
        let unchanged = unchanged.filter(move |record| !changed.contains_key(&record.key));
        Ok(Box::new(Merged { left: unchanged.peekable(), right: before.into_iter().peekable() }))
    }

    /// The untrimmed object before an event.
    fn object_before<'a>(
        &'a self,
        event: &'a Arc<Event>,
    ) -> Result<Option<&'a Arc<Record>>, HistoricalReadError> {
        if event.previous.is_none() {
            return Ok(None);
        }
        let untrimmed = self
            .history()
            .untrimmed(event)
            .ok_or(HistoricalReadError::Expired { current: self.revision() })?;
        Ok(untrimmed.previous.as_ref())
    }

    fn check_retained(&self, revision: Revision) -> Result<(), HistoricalReadError> {
        let current = self.revision();
        if revision > current {
            return Err(HistoricalReadError::Ahead { current });
        }
        if revision < self.history().floor() {
            return Err(HistoricalReadError::Expired { current });
        }
        Ok(())
    }
}

/// Merges two iterators that are sorted by key.
struct Merged<A: Iterator, B: Iterator> {
    left: Peekable<A>,
    right: Peekable<B>,
}

impl<'a, A, B> Iterator for Merged<A, B>
where
    A: Iterator<Item = &'a Arc<Record>>,
    B: Iterator<Item = &'a Arc<Record>>,
{
    type Item = &'a Arc<Record>;

    fn next(&mut self) -> Option<Self::Item> {
        match (self.left.peek(), self.right.peek()) {
            (Some(left), Some(right)) if right.key < left.key => self.right.next(),
            (Some(_), _) => self.left.next(),
            (None, _) => self.right.next(),
        }
    }
}

#[cfg(test)]
mod tests;
