//! Checks that a counter in a sandbox's memory never goes back or runs twice.

use super::{Verdict, violation};

/// The guarantee that [`check`] verifies.
pub const GUARANTEE: &str = "a sandbox's memory never goes back, and never runs twice";

/// What a counter has written to its journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reading {
    /// The random id that the counting process chose when it started.
    pub process: String,
    /// The last value.
    pub value: u64,
    /// The number of lines that are not the successor of the line before.
    pub gaps: u64,
}

/// Checks the readings, each named by the operation before it, and the most copies that ran at once.
#[must_use]
pub fn check(readings: &[(String, Reading)], copies_max: usize) -> Verdict {
    if copies_max > 1 {
        return violation(format!("{copies_max} copies of the sandbox ran at once"));
    }
    for ((_, before), (operation, after)) in readings.iter().zip(readings.iter().skip(1)) {
        if after.process != before.process || after.value < before.value || after.gaps > 0 {
            return violation(format!(
                "the counter was {before:?}, and {after:?} after {operation}"
            ));
        }
    }
    match (readings.first(), readings.last()) {
        (Some((_, first)), Some((_, last))) if last.value > first.value && copies_max == 1 => {
            Verdict::Valid
        }
        _ => Verdict::Unknown("the counter was not seen running".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_a_rollback_a_gap_and_a_second_copy_are_violations() {
        let reading = |process: &str, value, gaps| {
            (String::new(), Reading { process: process.to_owned(), value, gaps })
        };
        assert!(check(&[reading("a", 5, 0), reading("a", 9, 0)], 1).is_valid());
        for (after, copies) in [
            (reading("b", 9, 0), 1),
            (reading("a", 4, 0), 1),
            (reading("a", 9, 1), 1),
            (reading("a", 9, 0), 2),
        ] {
            assert!(matches!(check(&[reading("a", 5, 0), after], copies), Verdict::Invalid(_)));
        }
        assert!(matches!(check(&[reading("a", 5, 0), reading("a", 5, 0)], 1), Verdict::Unknown(_)));
    }
}
