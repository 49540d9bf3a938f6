//! Shares a batch of writes among namespaces, so that a small deletion does not wait for the end of a large one.

use std::collections::VecDeque;

/// Takes one item from each group in turn, until all groups are empty.
pub fn round_robin<G: IntoIterator>(
    groups: impl Iterator<Item = G>,
) -> impl Iterator<Item = G::Item> {
    let mut groups: VecDeque<_> = groups.map(G::into_iter).collect();
    std::iter::from_fn(move || {
        loop {
            let mut group = groups.pop_front()?;
            if let Some(item) = group.next() {
                groups.push_back(group);
                return Some(item);
            }
        }
    })
}
