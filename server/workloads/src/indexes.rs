//! Parses and formats sets of numbers in range notation, such as a Job's completed indexes:
//! `0-3,5`.

use std::collections::BTreeSet;

use boss_proto::limits::{INDEXED_COMPLETIONS_MAX, REPLICAS_MAX};

/// The maximum size of a set. No workload has more, but a hand-edited status could name billions.
const NUMBERS_MAX: usize = (INDEXED_COMPLETIONS_MAX + REPLICAS_MAX) as usize;

/// Parses the output of [`format()`], skipping malformed ranges.
pub(super) fn parse(text: &str) -> BTreeSet<u32> {
    let ranges = text.split(',').filter_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(first.parse::<u32>().ok()?..=last.parse::<u32>().ok()?)
    });
    ranges.flatten().take(NUMBERS_MAX).collect()
}

/// Formats a set with as few ranges as possible.
pub(super) fn format(indexes: &BTreeSet<u32>) -> String {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for index in indexes {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == *index => *last = *index,
            _ => ranges.push((*index, *index)),
        }
    }
    let texts = ranges.iter().map(|(first, last)| {
        if first == last { first.to_string() } else { format!("{first}-{last}") }
    });
    texts.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn consecutive_numbers_form_a_range() {
        assert_eq!(format(&[0, 1, 2, 5, 7, 8].into()), "0-2,5,7-8");
        assert_eq!(parse("0-4000000000").len(), NUMBERS_MAX);
        assert_eq!((format(&BTreeSet::new()), parse("")), (String::new(), BTreeSet::new()));
    }

    proptest! {
        #[test]
        fn format_and_parse_round_trip(indexes in proptest::collection::btree_set(0_u32..60, 0..40)) {
            prop_assert_eq!(parse(&format(&indexes)), indexes);
        }
    }
}
