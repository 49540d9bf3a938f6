//! Delta debugging: shrinks a failing list to a minimal part that still fails.

/// The number of remaining attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget(pub usize);

impl Budget {
    fn take(&mut self) -> bool {
        let is_available = self.0 > 0;
        self.0 = self.0.saturating_sub(1);
        is_available
    }
}

/// Returns a subsequence of `items` that still fails. No single item can be removed from it, unless
/// the budget ran out. The whole list is assumed to fail and is not tested.
pub fn minimize<T: Clone>(
    items: &[T],
    budget: &mut Budget,
    mut fails: impl FnMut(&[T]) -> bool,
) -> Vec<T> {
    let mut retained = items.to_vec();
    let mut chunk = retained.len().div_ceil(2);
    while chunk > 0 && !retained.is_empty() {
        let mut offset = 0;
        let mut dropped = false;
        while offset < retained.len() {
            let end = (offset + chunk).min(retained.len());
            let without: Vec<T> = [&retained[..offset], &retained[end..]].concat();
            if !budget.take() {
                return retained;
            }
            if fails(&without) {
                // The following items have moved to `at`, so it does not advance.
                retained = without;
                dropped = true;
            } else {
                offset = end;
            }
        }
        // Repeat the single-item pass, because a removal can make earlier items unnecessary.
        if chunk > 1 || !dropped {
            chunk /= 2;
        }
    }
    retained
}

/// Halves `start` for as long as the value still fails, and returns the lowest failing value, or
/// `None` if `start` does not fail.
pub fn minimize_by_halving(
    start: u32,
    budget: &mut Budget,
    mut fails: impl FnMut(u32) -> bool,
) -> Option<u32> {
    let mut lowest = None;
    let mut next = start;
    while next > 0 && budget.take() && fails(next) {
        lowest = Some(next);
        next /= 2;
    }
    lowest
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const LARGE_BUDGET: Budget = Budget(10_000);

    fn is_subsequence(part: &[u32], whole: &[u32]) -> bool {
        let mut rest = whole.iter();
        part.iter().all(|item| rest.any(|other| other == item))
    }

    #[test]
    fn a_number_is_halved_as_long_as_it_fails_and_the_budget_lasts() {
        let halved = |start, budget, needed| {
            super::minimize_by_halving(start, &mut Budget(budget), |number| number >= needed)
        };
        assert_eq!(halved(64, 24, 5), Some(8));
        assert_eq!(halved(64, 24, 0), Some(1));
        assert_eq!(halved(64, 2, 5), Some(32));
        assert_eq!([halved(64, 24, 65), halved(64, 0, 1), halved(0, 24, 0)], [None; 3]);
    }

    proptest! {
        #[test]
        fn exactly_the_needed_items_are_kept(
            count in 0..40_u32, needed in proptest::collection::btree_set(0..40_u32, 0..5),
        ) {
            let items: Vec<u32> = (0..count).collect();
            let needed: BTreeSet<u32> = needed.into_iter().filter(|item| *item < count).collect();
            let fails = |part: &[u32]| needed.iter().all(|item| part.contains(item));
            let found = minimize(&items, &mut LARGE_BUDGET.clone(), fails);
            prop_assert_eq!(found, needed.iter().copied().collect::<Vec<u32>>());
        }

        #[test]
        fn the_result_fails_and_is_minimal_for_any_predicate(seed in any::<u64>(), count in 1..12_u32) {
            let items: Vec<u32> = (0..count).collect();
            // Not monotone: a part may fail although a larger one does not.
            let hash = |part: &[u32]| part.iter().fold(seed, |sum, item| (sum ^ u64::from(*item)).wrapping_mul(0x9E37_79B9_7F4A_7C15));
            let fails = |part: &[u32]| part == items || hash(part) % 3 == 0;
            let found = minimize(&items, &mut LARGE_BUDGET.clone(), fails);
            prop_assert!(fails(&found) && is_subsequence(&found, &items));
            for offset in 0..found.len() {
                let without = [&found[..offset], &found[offset + 1..]].concat();
                prop_assert!(!fails(&without));
            }
        }

        #[test]
        fn the_budget_is_respected_and_the_result_fails(budget in 0..20_usize, count in 1..30_u32) {
            let items: Vec<u32> = (0..count).collect();
            let mut tried = 0;
            let fails = |part: &[u32]| part.contains(&(count / 2));
            let found = minimize(&items, &mut Budget(budget), |part| { tried += 1; fails(part) });
            prop_assert!(tried <= budget && fails(&found) && is_subsequence(&found, &items));
        }
    }
}
