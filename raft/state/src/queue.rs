//! A persistent FIFO queue of items in ascending order. A clone costs a few reference counts and is
//! not affected by later changes. A push or pop copies at most one small chunk, where an ordered
//! tree would copy a path from its root.

use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

/// The number of items per chunk. A push copies half a chunk on average when a clone shares the
/// last one, and a full chunk costs one tree path.
const CHUNK_LEN: usize = 32;

/// A persistent FIFO queue.
#[derive(Debug, Clone)]
pub(super) struct PersistentQueue<T> {
    /// The full chunks by their consecutive numbers.
    full: RedBlackTreeMapSync<u64, Arc<Vec<T>>>,
    /// The number of the first chunk. `popped` counts the items already removed from it.
    first: u64,
    popped: usize,
    /// The chunk that is being filled. Its number follows that of the last full chunk.
    open: Arc<Vec<T>>,
    len: usize,
}

impl<T: Clone> Default for PersistentQueue<T> {
    fn default() -> Self {
        Self {
            full: RedBlackTreeMapSync::new_sync(),
            first: 0,
            popped: 0,
            open: Arc::default(),
            len: 0,
        }
    }
}

impl<T: Clone> PersistentQueue<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends an item.
    pub(super) fn push(&mut self, item: T) {
        Arc::make_mut(&mut self.open).push(item);
        self.len += 1;
        if self.open.len() == CHUNK_LEN {
            let number = self.open_number();
            self.full.insert_mut(number, std::mem::take(&mut self.open));
        }
    }

    /// The oldest item.
    pub(super) fn first(&self) -> Option<&T> {
        self.chunk(self.first)?.get(self.popped)
    }

    /// The newest item.
    pub(super) fn last(&self) -> Option<&T> {
        self.iter().next_back()
    }

    /// Removes the oldest item.
    pub(super) fn pop(&mut self) -> Option<T> {
        let item = self.first()?.clone();
        self.popped += 1;
        self.len -= 1;
        if self.popped == CHUNK_LEN {
            self.full.remove_mut(&self.first);
            self.first += 1;
            self.popped = 0;
        } else if self.len == 0 {
            // The only chunk is now empty.
            self.open = Arc::default();
            self.popped = 0;
        }
        Some(item)
    }

    /// All items, oldest first.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.iter_from(self.first, self.popped)
    }

    /// All items, newest first. Creating the iterator is free.
    pub(super) fn iter_newest_first(&self) -> impl Iterator<Item = &T> {
        let chunks = (self.first..=self.open_number())
            .rev()
            .filter_map(|number| Some((number, self.chunk(number)?)));
        chunks.flat_map(|(number, chunk)| {
            let popped = if number == self.first { self.popped } else { 0 };
            chunk.iter().skip(popped).rev()
        })
    }

    /// The items after the prefix for which `before` holds. `before` must hold for a prefix only.
    pub(super) fn skip(&self, before: impl Fn(&T) -> bool) -> impl DoubleEndedIterator<Item = &T> {
        let is_before =
            |number: u64| self.chunk(number).and_then(|chunk| chunk.last()).is_some_and(&before);
        let mut low = self.first;
        let mut high = self.open_number();
        // Most readers are nearly up to date, so the search starts at the end.
        let mut step = 1;
        while step <= high - low {
            if is_before(high - step) {
                low = high - step + 1;
                break;
            }
            high -= step;
            step *= 2;
        }
        while low < high {
            let middle = low.midpoint(high);
            if is_before(middle) { low = middle + 1 } else { high = middle }
        }
        let chunk = self.chunk(low).map_or(&[][..], |chunk| chunk.as_slice());
        let skipped = chunk.partition_point(|item| before(item));
        self.iter_from(low, if low == self.first { skipped.max(self.popped) } else { skipped })
    }

    /// Iterates from an item of a chunk.
    fn iter_from(&self, number: u64, skipped: usize) -> impl DoubleEndedIterator<Item = &T> {
        let full = self.full.range(number..).map(|(number, chunk)| (*number, chunk));
        let chunks = full.chain(std::iter::once((self.open_number(), &self.open)));
        chunks.flat_map(move |(chunk_number, chunk)| {
            chunk.iter().skip(if chunk_number == number { skipped } else { 0 })
        })
    }

    fn chunk(&self, number: u64) -> Option<&Arc<Vec<T>>> {
        if number == self.open_number() { Some(&self.open) } else { self.full.get(&number) }
    }

    fn open_number(&self) -> u64 {
        self.first + self.full.size() as u64
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_queue_matches_a_model_and_its_clones_never_change(
            steps in proptest::collection::vec(prop_oneof![3 => Just(true), 2 => Just(false)], 0..600),
            bound in 0_u32..400,
        ) {
            let mut queue = PersistentQueue::default();
            let mut model = VecDeque::new();
            let mut next = 0_u32;
            let mut clones = Vec::new();
            for (step, push) in steps.into_iter().enumerate() {
                if push {
                    queue.push(next);
                    model.push_back(next);
                    next += 1;
                } else {
                    prop_assert_eq!(queue.pop(), model.pop_front());
                }
                prop_assert_eq!((queue.len(), queue.first(), queue.last()), (model.len(), model.front(), model.back()));
                prop_assert_eq!(queue.is_empty(), model.is_empty());
                if step % 50 == 0 {
                    clones.push((queue.clone(), model.clone()));
                }
            }
            clones.push((queue, model));
            for (queue, model) in clones {
                prop_assert!(queue.iter().eq(model.iter()));
                prop_assert!(queue.iter().rev().eq(model.iter().rev()));
                prop_assert!(queue.iter_newest_first().eq(model.iter().rev()));
                prop_assert!(queue.skip(|item| *item < bound).eq(model.iter().filter(|item| **item >= bound)));
            }
        }
    }

    #[test]
    fn a_queue_that_empties_at_a_chunk_boundary_is_reusable() {
        let mut queue = PersistentQueue::default();
        for round in 0..3 {
            (0..CHUNK_LEN).for_each(|item| queue.push(item + round));
            assert_eq!(queue.iter().count(), CHUNK_LEN);
            (0..CHUNK_LEN).for_each(|item| assert_eq!(queue.pop(), Some(item + round)));
            assert_eq!((queue.pop(), queue.first(), queue.last()), (None, None, None));
        }
    }
}
