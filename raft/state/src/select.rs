//! Chooses the objects that a list has to scan: those of the narrowest index that its selector
//! allows, or else all of the kind. The caller must still match each one against the selector.

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    selector::{Field, Operator, Requirement, Selector},
};

use super::{
    indexes::{Indexes, Keys},
    record::Record,
    registry::Registry,
};

/// A label requirement with more values than this uses the index of the label key, to avoid merging
/// many sets.
const MERGED_SETS_MAX: usize = 16;

/// A superset of the selected objects, in key order.
pub type Candidates<'a> = Box<dyn Iterator<Item = &'a Arc<Record>> + Send + 'a>;

/// The source of the candidates, from narrowest to widest.
enum Source<'a> {
    /// At most one object can match.
    One(Option<&'a Arc<Record>>),
    /// Pods of a node.
    Node(NodeName),
    /// Disjoint sets of objects: those with one field value, or with one of several label values.
    Keys(Vec<&'a Keys>),
    /// All objects of the kind.
    Scan,
}

impl Registry {
    /// The objects of a kind that a selector may match, in one namespace or in all, starting after
    /// a key.
    pub fn candidates(
        &self,
        kind: Kind,
        namespace: Option<&str>,
        selector: &Selector,
        after: Option<&Key>,
    ) -> Candidates<'_> {
        let first = Key::new(kind, namespace.unwrap_or(""), "");
        let start = match after.filter(|after| **after >= first) {
            Some(after) => Bound::Excluded(after.clone()),
            None => Bound::Included(first),
        };
        let namespace = namespace.map(str::to_owned);
        let is_in_scope = move |key: &Key| {
            key.kind == kind
                && namespace.as_ref().is_none_or(|namespace| *namespace == key.namespace)
        };
        let range = (start, Bound::Unbounded);
        match self.source(kind, selector) {
            Source::One(record) => {
                let is_in_range = move |record: &&Arc<Record>| {
                    std::ops::RangeBounds::contains(&range, &record.key)
                };
                Box::new(
                    record
                        .into_iter()
                        .filter(is_in_range)
                        .filter(move |record| is_in_scope(&record.key)),
                )
            }
            Source::Node(node) => Box::new(
                self.pods_on_node_in(&node, range).take_while(move |pod| is_in_scope(&pod.key)),
            ),
            Source::Keys(sets) => {
                let keys =
                    merge_sorted(sets.into_iter().map(|keys| keys.range(range.clone())).collect());
                Box::new(
                    keys.take_while(move |key| is_in_scope(key)).filter_map(|key| self.get(key)),
                )
            }
            Source::Scan => Box::new(
                self.objects_in(range)
                    .take_while(move |(key, _)| is_in_scope(key))
                    .map(|(_, record)| record),
            ),
        }
    }

    /// An upper bound for the number of matching objects in all namespaces, or `None` if no index
    /// applies.
    #[must_use]
    pub fn candidates_max(&self, kind: Kind, selector: &Selector) -> Option<usize> {
        match self.source(kind, selector) {
            Source::Keys(sets) => Some(size(&sets)),
            Source::One(_) | Source::Node(_) | Source::Scan => None,
        }
    }

    fn source(&self, kind: Kind, selector: &Selector) -> Source<'_> {
        let exact = |field| selector.fields.exact(field).filter(|_| field.is_of(kind));
        if let (Some(name), Some(namespace)) = (exact(Field::Name), exact(Field::Namespace)) {
            return Source::One(self.get(&Key::new(kind, namespace, name)));
        }
        if let Some(name) = exact(Field::Name).filter(|_| !kind.is_namespaced()) {
            return Source::One(self.get(&Key::cluster(kind, name)));
        }
        if let Some(node) = exact(Field::NodeName).filter(|node| !node.is_empty()) {
            return Source::Node(NodeName::from(node));
        }
        let indexed = Indexes::fields().filter_map(|field| Some((field, exact(field)?)));
        let indexed = indexed.filter(|(field, value)| Indexes::is_indexed(*field, value));
        let by_field = indexed
            .map(|(field, value)| self.indexes().get(kind, field, value).into_iter().collect());
        let by_label = selector
            .labels
            .requirements
            .iter()
            .filter_map(|requirement| self.label_index_sets(kind, requirement));
        let narrowest = by_field.chain(by_label).min_by_key(|sets: &Vec<&Keys>| size(sets));
        narrowest.map_or(Source::Scan, Source::Keys)
    }

    /// Index sets that contain every object that meets the requirement. `None` for a negative
    /// requirement, which no index can narrow.
    fn label_index_sets(&self, kind: Kind, requirement: &Requirement) -> Option<Vec<&Keys>> {
        let Requirement { key, operator, values } = requirement;
        // This label is not stored, so it is not indexed.
        if kind == Kind::Namespace && key == boss_proto::labels::NAMESPACE_NAME {
            return None;
        }
        let by_value = self.indexes();
        let by_key = self.indexes().with_label_key(kind, key);
        match operator {
            Operator::In if values.len() <= MERGED_SETS_MAX => {
                // A duplicate value must not add its set twice.
                let values: BTreeSet<&String> = values.iter().collect();
                Some(
                    values
                        .into_iter()
                        .filter_map(|value| by_value.with_label(kind, key, value))
                        .collect(),
                )
            }
            Operator::In | Operator::Exists => Some(by_key.into_iter().collect()),
            Operator::NotIn | Operator::DoesNotExist => None,
        }
    }
}

fn size(sets: &[&Keys]) -> usize {
    sets.iter().map(|keys| keys.len()).sum()
}

/// Merges several ascending sequences.
fn merge_sorted<'a, I>(sequences: Vec<I>) -> impl Iterator<Item = &'a Arc<Key>>
where
    I: Iterator<Item = &'a Arc<Key>>,
{
    let mut sequences: Vec<_> = sequences.into_iter().map(Iterator::peekable).collect();
    std::iter::from_fn(move || {
        let firsts = sequences
            .iter_mut()
            .enumerate()
            .filter_map(|(index, keys)| Some((*keys.peek()?, index)));
        let (_, next) = firsts.min()?;
        sequences[next].next()
    })
}

#[cfg(test)]
mod tests;
