//! Tests that the tree behaves like an ordered map, that its clones never change, and that its
//! nodes keep their invariants.

use std::collections::BTreeMap;

use boss_proto::v1::{self, ObjectMeta, object::Body};
use proptest::prelude::*;

use super::*;

/// In one of the namespaces the names are too long for the short form of boundaries.
fn key(number: u16) -> Key {
    let width = if number % 3 == 2 { SHORT_MAX } else { 5 };
    Key::new(Kind::ConfigMap, format!("n{}", number % 3), format!("{:0width$}", number / 3))
}

fn record(number: u16, revision: u64) -> Arc<Record> {
    let Key { namespace, name, .. } = key(number);
    let metadata =
        ObjectMeta { namespace, name, resource_version: revision, ..ObjectMeta::default() };
    let map = v1::ConfigMap { metadata: Some(metadata), ..v1::ConfigMap::default() };
    Arc::new(
        Record::new(v1::Object { body: Some(Body::ConfigMap(map.into())) })
            .expect("the object is complete"),
    )
}

/// Checks the size and key bounds of every node, and that all leaves have the same depth. Returns
/// the depth.
fn check(node: &Node, from: Option<&Boundary>, to: Option<&Boundary>, is_root: bool) -> usize {
    match node {
        Node::Leaf(entries) => {
            let keys: Vec<&Key> = entries.iter().map(|entry| &entry.record.key).collect();
            assert!(keys.len() <= LEAF_MAX && (is_root || !keys.is_empty()));
            assert!(keys.windows(2).all(|pair| pair[0] < pair[1]));
            assert!(keys.iter().all(|key| from.is_none_or(|from| from.is_at_most(key))));
            assert!(keys.iter().all(|key| to.is_none_or(|to| !to.is_at_most(key))));
            0
        }
        Node::Inner(children) => {
            assert!(children.len() <= INNER_MAX && children.len() > 1);
            let depths = children.iter().enumerate().map(|(index, child)| {
                let from = if index == 0 { from } else { Some(&child.lower_bound) };
                let to = children.get(index + 1).map(|next| &next.lower_bound).or(to);
                check(&child.node, from, to, false)
            });
            let depths: Vec<usize> = depths.collect();
            assert!(depths.windows(2).all(|pair| pair[0] == pair[1]), "{depths:?}");
            depths[0] + 1
        }
    }
}

fn assert_matches_model(tree: &Objects, model: &BTreeMap<Key, Arc<Record>>) {
    assert_eq!((tree.len(), tree.is_empty()), (model.len(), model.is_empty()));
    assert!(tree.iter().eq(model.values()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]
    #[test]
    fn the_tree_is_an_ordered_map_and_its_clones_never_change(
        // Ascending inserts, then random inserts and removals, then descending removals.
        first in 0_u16..5_000,
        steps in proptest::collection::vec((any::<bool>(), 0_u16..2_000), 0..1_500),
        bounds in (0_u16..6_000, 0_u16..6_000),
    ) {
        let mut tree = Objects::default();
        let mut model = BTreeMap::new();
        let mut clones = Vec::new();
        let ascending = (0..first).map(|number| (true, number));
        let descending = (0..first / 2).rev().map(|number| (false, number * 2));
        for (step, (is_insert, number)) in ascending.chain(steps).chain(descending).enumerate() {
            if is_insert {
                let record = record(number, step as u64);
                prop_assert_eq!(tree.insert(record.clone()), model.insert(key(number), record));
            } else {
                prop_assert_eq!(tree.remove(&key(number)), model.remove(&key(number)));
            }
            prop_assert_eq!(tree.get(&key(number)), model.get(&key(number)));
            if step % 700 == 0 {
                check(&tree.root, None, None, true);
                clones.push((tree.clone(), model.clone()));
            }
        }
        check(&tree.root, None, None, true);
        let bounds = [key(bounds.0), key(bounds.1)];
        prop_assume!(bounds[0] != bounds[1]);
        let [low, high] = if bounds[0] < bounds[1] { bounds } else { let [high, low] = bounds; [low, high] };
        for range in [
            (Bound::Included(low.clone()), Bound::Excluded(high.clone())),
            (Bound::Excluded(low.clone()), Bound::Included(high)),
            (Bound::Excluded(low), Bound::Unbounded),
        ] {
            prop_assert!(tree.range(range.clone()).eq(model.range(range).map(|(_, record)| record)));
        }
        clones.push((tree, model));
        clones.iter().for_each(|(tree, model)| assert_matches_model(tree, model));
    }
}

#[test]
fn boundaries_have_the_order_of_their_keys() {
    let long = "b".repeat(SHORT_MAX);
    let texts = ["", "a", "ab", "b", "ba", &long[1..], &long[..]];
    let mut keys = Vec::new();
    for namespace in texts {
        for name in texts {
            keys.extend([Kind::ConfigMap, Kind::Pod].map(|kind| Key::new(kind, namespace, name)));
        }
    }
    for first_key in &keys {
        for other in &keys {
            assert_eq!(
                Boundary::new(first_key).is_at_most(other),
                first_key <= other,
                "{first_key:?} and {other:?}"
            );
        }
    }
}

#[test]
fn keys_with_colliding_hashes_are_distinguished() {
    let hash = HASHER.hash_one(key(2));
    let entries = [1, 2, 3].map(|number| Entry { hash, record: record(number, 1) });
    assert_eq!(find(&entries, &key(2)), Some(1));
    assert_eq!(find(&entries[..1], &key(2)), None);
}

#[test]
fn ascending_and_descending_inserts_fill_the_leaves() {
    let [mut ascending, mut descending] = [Objects::default(), Objects::default()];
    (0..1_000).for_each(|number| drop(ascending.insert(record(number * 3, 1))));
    (0..1_000).rev().for_each(|number| drop(descending.insert(record(number * 3, 1))));
    fn leaves(node: &Node) -> usize {
        match node {
            Node::Leaf(_) => 1,
            Node::Inner(children) => children.iter().map(|child| leaves(&child.node)).sum(),
        }
    }
    let leaves_min = 1_000_usize.div_ceil(LEAF_MAX);
    assert_eq!((leaves(&ascending.root), leaves(&descending.root)), (leaves_min, leaves_min));
}

#[test]
fn removing_a_missing_key_copies_nothing() {
    let mut tree = Objects::default();
    tree.insert(record(1, 1));
    let clone = tree.clone();
    assert_eq!(tree.remove(&key(2)), None);
    assert!(Arc::ptr_eq(&tree.root, &clone.root));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]
    #[test]
    fn a_bulk_loaded_tree_matches_the_model(
        numbers in proptest::collection::btree_set(any::<u16>(), 0..3_000).prop_map(Vec::from_iter).prop_shuffle(),
        steps in proptest::collection::vec((any::<bool>(), any::<u16>()), 0..300),
    ) {
        let mut unsorted = Unsorted::default();
        let mut model = BTreeMap::new();
        for number in numbers {
            let record = record(number, 1);
            model.insert(key(number), record.clone());
            unsorted.push(record);
        }
        let mut tree = unsorted.into_tree().unwrap();
        check(&tree.root, None, None, true);
        assert_matches_model(&tree, &model);
        for (is_insert, number) in steps {
            if is_insert {
                let record = record(number, 2);
                prop_assert_eq!(tree.insert(record.clone()), model.insert(key(number), record));
            } else {
                prop_assert_eq!(tree.remove(&key(number)), model.remove(&key(number)));
            }
        }
        check(&tree.root, None, None, true);
        assert_matches_model(&tree, &model);
    }
}

#[test]
fn a_bulk_load_rejects_duplicate_keys() {
    let mut unsorted = Unsorted::default();
    [7, 3, 7]
        .into_iter()
        .zip(1..)
        .for_each(|(number, revision)| unsorted.push(record(number, revision)));
    assert_eq!(unsorted.into_tree().unwrap_err().key, key(7));
}
