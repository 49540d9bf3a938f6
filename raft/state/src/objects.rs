//! Objects, or their keys, in key order, in a persistent B+ tree. A clone costs one reference count
//! and is not affected by later changes; a change copies one small node on each level that a clone
//! still shares.
//!
//! A binary tree would compare about twenty keys in as many memory locations, where this one
//! compares the same number in six. Cache misses dominate the cost of a search, so the compared
//! data is stored in the nodes, and only the matching record is touched.

use std::{
    ops::{Bound, RangeBounds},
    slice,
    sync::Arc,
};

use ahash::RandomState;
use boss_proto::{key::Key, kind::Kind};

use super::record::Record;

/// The maximum number of objects in a leaf. Copying a shared leaf increments the reference count of
/// each.
const LEAF_MAX: usize = 8;
/// The maximum number of children of an inner node. Every change increments the reference counts of
/// the lowest inner node's children, and dropping the clone decrements them. With 32 children that
/// was the most expensive part of a write.
const INNER_MAX: usize = 16;
/// The maximum length of namespace plus name for a boundary that is stored inline.
const SHORT_MAX: usize = 48;

const _: () = assert!(size_of::<Child>() <= 64, "a child must fit in one cache line");

/// What a tree holds for an object.
pub(super) trait Keyed: Clone {
    fn key(&self) -> &Key;
}

impl Keyed for Record {
    fn key(&self) -> &Key {
        &self.key
    }
}

impl Keyed for Key {
    fn key(&self) -> &Key {
        self
    }
}

/// The objects, ordered by key.
pub(super) type Objects = Tree<Record>;

/// A set that is ordered by key.
#[derive(Debug, Clone)]
pub(super) struct Tree<T> {
    root: Arc<Node<T>>,
    len: usize,
}

impl<T> Default for Tree<T> {
    fn default() -> Self {
        Self { root: Arc::default(), len: 0 }
    }
}

#[derive(Debug, Clone)]
enum Node<T = Record> {
    Leaf(Vec<Entry<T>>),
    Inner(Vec<Child<T>>),
}

/// An object in a leaf.
#[derive(Debug, Clone)]
struct Entry<T = Record> {
    /// The hash of the key, so that a lookup rarely touches another record of the leaf.
    hash: u64,
    record: Arc<T>,
}

impl<T: Keyed> Entry<T> {
    fn new(record: Arc<T>) -> Self {
        Self { hash: HASHER.hash_one(record.key()), record }
    }
}

/// The hasher for keys. Fixed seeds are safe: colliding names cost at most a scan of one leaf's
/// records.
static HASHER: RandomState = RandomState::with_seeds(1, 2, 3, 4);

/// A child of an inner node.
#[derive(Debug, Clone)]
struct Child<T = Record> {
    /// A lower bound for the keys in the child. It is not used for the first child of a node.
    lower_bound: Boundary,
    node: Arc<Node<T>>,
}

/// A separator key. Most are stored inline, because a [`Key`] is spread over three memory
/// locations.
#[derive(Debug, Clone)]
enum Boundary {
    Short {
        kind: Kind,
        namespace_len: u8,
        name_len: u8,
        /// The namespace, then the name.
        text: [u8; SHORT_MAX],
    },
    Long(Arc<Key>),
}

impl Boundary {
    fn new(key: &Key) -> Self {
        Self::short(key).unwrap_or_else(|| Self::Long(Arc::new(key.clone())))
    }

    fn short(key: &Key) -> Option<Self> {
        let Key { kind, namespace, name } = key;
        let mut text = [0; SHORT_MAX];
        let (first, rest) = text.split_at_mut_checked(namespace.len())?;
        first.copy_from_slice(namespace.as_bytes());
        rest.get_mut(..name.len())?.copy_from_slice(name.as_bytes());
        let namespace_len = u8::try_from(namespace.len()).ok()?;
        let name_len = u8::try_from(name.len()).ok()?;
        Some(Self::Short { kind: *kind, namespace_len, name_len, text })
    }

    /// Whether the boundary is less than or equal to the key.
    fn is_at_most(&self, key: &Key) -> bool {
        self.parts() <= parts(key)
    }

    fn parts(&self) -> Parts<'_> {
        match self {
            Self::Short { kind, namespace_len, name_len, text } => {
                let (namespace, rest) = text.split_at(usize::from(*namespace_len));
                (*kind, namespace, &rest[..usize::from(*name_len)])
            }
            Self::Long(key) => parts(key),
        }
    }
}

/// Kind, namespace and name, which compare in key order.
type Parts<'a> = (Kind, &'a [u8], &'a [u8]);

fn parts(key: &Key) -> Parts<'_> {
    (key.kind, key.namespace.as_bytes(), key.name.as_bytes())
}

impl<T> Default for Node<T> {
    fn default() -> Self {
        Self::Leaf(Vec::new())
    }
}

impl<T: Keyed> Tree<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Arc<T>> {
        let mut node = &self.root;
        loop {
            match &**node {
                Node::Leaf(entries) => {
                    return find(entries, key).map(|index| &entries[index].record);
                }
                Node::Inner(children) => node = &children[child_index(children, key)].node,
            }
        }
    }

    /// Inserts an object, and returns the one that it replaces.
    pub(super) fn insert(&mut self, record: Arc<T>) -> Option<Arc<T>> {
        let (previous, split) = insert(&mut self.root, record);
        if let Some(right) = split {
            let left = std::mem::take(&mut self.root);
            let lower_bound = right.lower_bound.clone();
            self.root = Arc::new(Node::Inner(vec![Child { lower_bound, node: left }, right]));
        }
        self.len += usize::from(previous.is_none());
        previous
    }

    /// Removes the object with this key.
    pub(super) fn remove(&mut self, key: &Key) -> Option<Arc<T>> {
        // Avoid copying nodes for a key that does not exist.
        self.get(key)?;
        let previous = remove(&mut self.root, key)?;
        self.len -= 1;
        if let Node::Inner(children) = &*self.root
            && let [only] = &children[..]
        {
            self.root = only.node.clone();
        }
        Some(previous)
    }

    /// All objects, in key order.
    pub(super) fn iter(&self) -> Iter<'_, T> {
        self.iter_from(Bound::Unbounded)
    }

    /// The objects in a range of keys, in key order.
    pub(super) fn range<'a>(
        &'a self,
        range: (Bound<Key>, Bound<Key>),
    ) -> impl Iterator<Item = &'a Arc<T>> + use<'a, T> {
        let rest = self.iter_from(range.start_bound());
        let end = range.1;
        rest.take_while(move |record| (Bound::Unbounded, end.as_ref()).contains(record.key()))
    }

    fn iter_from(&self, start: Bound<&Key>) -> Iter<'_, T> {
        let mut iter = Iter { ancestors: Vec::new(), leaf: [].iter() };
        iter.descend(&self.root, start);
        iter
    }
}

/// Collects objects in any order for a bulk load. At startup, sorting them is faster than inserting
/// each one.
#[derive(Debug, Default)]
pub(super) struct Unsorted(Vec<(Boundary, Arc<Record>)>);

impl Unsorted {
    /// Adds an object. Its key must be unique.
    pub(super) fn push(&mut self, record: Arc<Record>) {
        self.0.push((Boundary::new(&record.key), record));
    }

    /// Builds the tree, or returns a record whose key is duplicated.
    pub(super) fn into_tree(self) -> Result<Objects, Arc<Record>> {
        let Self(mut all) = self;
        // The stable sort exploits presorted runs, which are long in a store.
        all.sort_by(|(left, _), (right, _)| left.parts().cmp(&right.parts()));
        if let Some(pair) = all.windows(2).find(|pair| pair[0].0.parts() == pair[1].0.parts()) {
            return Err(pair[1].1.clone());
        }
        let len = all.len();
        let mut level: Vec<Child> = distribute_evenly(all, LEAF_MAX, |objects| {
            let lower_bound = objects[0].0.clone();
            let entries = objects.into_iter().map(|(_, record)| Entry::new(record)).collect();
            Child { lower_bound, node: Arc::new(Node::Leaf(entries)) }
        });
        while level.len() > 1 {
            level = distribute_evenly(level, INNER_MAX, inner);
        }
        let root = level.pop().map(|root| root.node).unwrap_or_default();
        Ok(Objects { root, len })
    }
}

/// Distributes the items evenly over as few nodes as possible, so that no node is too small.
fn distribute_evenly<T>(items: Vec<T>, max: usize, node: impl Fn(Vec<T>) -> Child) -> Vec<Child> {
    let total = items.len();
    let nodes = items.len().div_ceil(max);
    let mut items = items.into_iter();
    (0..nodes)
        .map(|n| node(items.by_ref().take((n + 1) * total / nodes - n * total / nodes).collect()))
        .collect()
}

/// An iterator over objects in key order.
pub(super) struct Iter<'a, T> {
    /// The remaining children of each ancestor of the leaf.
    ancestors: Vec<slice::Iter<'a, Child<T>>>,
    leaf: slice::Iter<'a, Entry<T>>,
}

impl<'a, T: Keyed> Iter<'a, T> {
    fn descend(&mut self, mut node: &'a Node<T>, start: Bound<&Key>) {
        loop {
            match node {
                Node::Leaf(entries) => {
                    let is_before =
                        |entry: &Entry<T>| !(start, Bound::Unbounded).contains(entry.record.key());
                    self.leaf = entries[entries.partition_point(is_before)..].iter();
                    return;
                }
                Node::Inner(children) => {
                    let index = match start {
                        Bound::Included(key) | Bound::Excluded(key) => child_index(children, key),
                        Bound::Unbounded => 0,
                    };
                    self.ancestors.push(children[index + 1..].iter());
                    node = &children[index].node;
                }
            }
        }
    }
}

impl<'a, T: Keyed> Iterator for Iter<'a, T> {
    type Item = &'a Arc<T>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(entry) = self.leaf.next() {
                return Some(&entry.record);
            }
            match self.ancestors.last_mut()?.next() {
                Some(child) => self.descend(&child.node, Bound::Unbounded),
                None => drop(self.ancestors.pop()),
            }
        }
    }
}

fn find<T: Keyed>(entries: &[Entry<T>], key: &Key) -> Option<usize> {
    let hash = HASHER.hash_one(key);
    entries.iter().position(|entry| entry.hash == hash && entry.record.key() == key)
}

/// The index of the child that would contain the key.
fn child_index<T>(children: &[Child<T>], key: &Key) -> usize {
    children.partition_point(|child| child.lower_bound.is_at_most(key)).saturating_sub(1)
}

/// Inserts into a subtree. Returns the replaced record, and the upper half of the node if it was
/// split.
fn insert<T: Keyed>(node: &mut Arc<Node<T>>, record: Arc<T>) -> (Option<Arc<T>>, Option<Child<T>>) {
    match Arc::make_mut(node) {
        Node::Leaf(entries) => match find(entries, record.key()) {
            Some(index) => (Some(std::mem::replace(&mut entries[index].record, record)), None),
            None => {
                let index = entries.partition_point(|entry| entry.record.key() < record.key());
                entries.insert(index, Entry::new(record));
                (None, split_leaf(entries, index))
            }
        },
        Node::Inner(children) => {
            let index = child_index(children, record.key());
            let (previous, split) = insert(&mut children[index].node, record);
            let split = split.and_then(|right| {
                children.insert(index + 1, right);
                split_inner(children, index + 1)
            });
            (previous, split)
        }
    }
}

/// Splits an overfull leaf. Inserts in ascending or descending order, as at startup, leave full
/// leaves.
fn split_leaf<T: Keyed>(entries: &mut Vec<Entry<T>>, inserted: usize) -> Option<Child<T>> {
    let index = match inserted {
        0 => 1,
        LEAF_MAX => LEAF_MAX,
        _ => entries.len() / 2,
    };
    (entries.len() > LEAF_MAX).then(|| leaf(split_off_upper(entries, index, LEAF_MAX)))
}

/// Splits an overfull inner node. Each part keeps several children, so that a leaf that becomes
/// empty always has a sibling.
fn split_inner<T>(children: &mut Vec<Child<T>>, inserted: usize) -> Option<Child<T>> {
    let index = match inserted {
        // The first child was split.
        1 => INNER_MAX / 4,
        INNER_MAX => INNER_MAX - INNER_MAX / 4,
        _ => children.len() / 2,
    };
    (children.len() > INNER_MAX).then(|| inner(split_off_upper(children, index, INNER_MAX)))
}

/// Splits off the upper part, and frees the spare capacity left by the vector's last growth.
fn split_off_upper<T>(items: &mut Vec<T>, index: usize, max: usize) -> Vec<T> {
    let upper = items.split_off(index);
    items.shrink_to(max);
    upper
}

fn leaf<T: Keyed>(entries: Vec<Entry<T>>) -> Child<T> {
    Child {
        lower_bound: Boundary::new(entries[0].record.key()),
        node: Arc::new(Node::Leaf(entries)),
    }
}

fn inner<T>(children: Vec<Child<T>>) -> Child<T> {
    Child { lower_bound: children[0].lower_bound.clone(), node: Arc::new(Node::Inner(children)) }
}

fn remove<T: Keyed>(node: &mut Arc<Node<T>>, key: &Key) -> Option<Arc<T>> {
    match Arc::make_mut(node) {
        Node::Leaf(entries) => find(entries, key).map(|index| entries.remove(index).record),
        Node::Inner(children) => {
            let index = child_index(children, key);
            let previous = remove(&mut children[index].node, key);
            if children[index].node.is_small() && children.len() > 1 {
                let right = children.remove(index.max(1));
                let index = index.max(1) - 1;
                if let Some(right) = join(&mut children[index].node, &right.node) {
                    children.insert(index + 1, right);
                }
            }
            previous
        }
    }
}

impl<T: Keyed> Node<T> {
    fn is_small(&self) -> bool {
        match self {
            Self::Leaf(entries) => entries.len() < LEAF_MAX / 4,
            Self::Inner(children) => children.len() < INNER_MAX / 4,
        }
    }
}

/// Merges the right node into the left one. Returns a new right node if the result is too large.
fn join<T: Keyed>(left: &mut Arc<Node<T>>, right: &Node<T>) -> Option<Child<T>> {
    match (Arc::make_mut(left), right) {
        (Node::Leaf(entries), Node::Leaf(right_entries)) => {
            entries.extend(right_entries.iter().cloned());
            split_leaf(entries, LEAF_MAX / 2)
        }
        (Node::Inner(children), Node::Inner(right_children)) => {
            children.extend(right_children.iter().cloned());
            split_inner(children, INNER_MAX / 2)
        }
        // All leaves have the same depth.
        (Node::Leaf(_), Node::Inner(_)) | (Node::Inner(_), Node::Leaf(_)) => {
            unreachable!("siblings have the same depth")
        }
    }
}

#[cfg(test)]
mod tests;
