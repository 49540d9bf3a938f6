//! Violations of the guarantees that an exploration checks, and the faults that are known.

use std::fmt;

/// A promise of the manual.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Guarantee {
    /// An operation does what the manual says, or fails with a reason.
    DoesWhatItSays,
    /// Nothing changes without an operation that has succeeded.
    NoUnrequestedChange,
    /// Acknowledged data is there, or its loss was reported to its owner.
    NoSilentLoss,
    /// No sandbox runs twice, at the same time or one after the other.
    NothingRunsTwice,
    /// One tenant never costs another anything that it owns.
    TenantsAreIsolated,
    /// Quota and usage agree with what is stored.
    UsageIsCounted,
    /// A deleted sandbox has a record that says why it ended, and webhooks get its events in order.
    RecordIsKept,
    /// When all is deleted, nothing is left.
    NothingIsLeft,
    /// Servers and agents do not panic, and return after a fault.
    ClusterRecovers,
}

/// A violation of a guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The violated guarantee.
    pub guarantee: Guarantee,
    /// What went wrong, without names or numbers. Faults with equal summaries count as one.
    pub summary: String,
    /// The evidence.
    pub detail: String,
}

impl Guarantee {
    pub(super) fn violated(self, summary: impl Into<String>, detail: impl fmt::Display) -> Fault {
        Fault { guarantee: self, summary: summary.into(), detail: detail.to_string() }
    }
}

impl Fault {
    /// Whether two faults have the same symptom.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        self.guarantee == other.guarantee && self.summary == other.summary
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}: {}", self.guarantee, self.summary, self.detail.trim_end())
    }
}

/// Reduces an error message to its last words, without those that differ between runs.
pub(super) fn symptom(message: &str) -> String {
    const WORDS_MAX: usize = 10;
    let first_line = message.lines().find(|line| !line.starts_with("warning")).unwrap_or_default();
    let is_stable = |word: &&str| !word.contains(|letter: char| letter.is_ascii_digit());
    let words: Vec<&str> = first_line.split_whitespace().filter(is_stable).collect();
    words[words.len().saturating_sub(WORDS_MAX)..].join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_symptom_has_no_names_of_one_run() {
        let first =
            symptom("warning: slow\nerror: pod box-1 is on node-2: the disk is full\nhint: no");
        assert_eq!(first, "error: pod is on the disk is full");
        assert_eq!(first, symptom("error: pod box-3 is on node-1: the disk is full"));
    }
}
