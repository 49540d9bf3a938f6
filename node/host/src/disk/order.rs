//! The order in which data gives way. Pure.

use std::{cmp::Reverse, collections::BTreeMap};

use super::Item;

/// Orders items with their sizes: caches before spares. Within a class, the next item is the least
/// recently used one of the namespace that has most left.
pub(super) fn for_removal(mut items: Vec<(Item, u64)>) -> Vec<(Item, u64)> {
    items.sort_by_key(|(item, _)| Reverse(item.last_used_s));
    let mut totals = BTreeMap::new();
    let rank = |(item, bytes): (Item, u64)| {
        let class = item.kind.class();
        // What the namespace still has when it is this item's turn.
        let left: &mut u64 = totals.entry((class, item.owner.clone())).or_default();
        *left += bytes;
        ((class, Reverse(*left), item.last_used_s), (item, bytes))
    };
    let mut ranked: Vec<_> = items.into_iter().map(rank).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, item)| item).collect()
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use boss_proto::disk::DataKind::{self, BuildCache, Claims, Trash};

    use super::*;
    use crate::disk::Owner;

    fn item(namespace: &str, kind: DataKind, last_used_s: u64) -> Item {
        Item::new(Owner::named(namespace), kind, [PathBuf::new()]).removable(last_used_s, async {})
    }

    #[test]
    fn caches_go_first_and_the_namespace_with_most_loses_its_oldest() {
        let items = [
            ("a", Trash, 1, 900),
            ("b", BuildCache, 2, 50),
            ("a", BuildCache, 5, 40),
            ("a", BuildCache, 4, 40),
            ("a", BuildCache, 3, 40),
        ];
        let items = items.map(|(owner, kind, used, bytes)| (item(owner, kind, used), bytes));
        let order: Vec<u64> =
            for_removal(items.into()).iter().map(|(item, _)| item.last_used_s).collect();
        assert_eq!(order, [3, 4, 2, 5, 1]);
    }

    #[test]
    fn an_only_copy_cannot_be_made_removable() {
        assert!(item("a", Claims, 0).removal.is_none());
    }
}
