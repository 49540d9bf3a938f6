//! Checks that a fork creates all of its pods or none, however it is interrupted.

use std::collections::BTreeSet;

use super::{Verdict, violation};

/// The guarantee that [`check`] verifies.
pub const GUARANTEE: &str = "a fork creates all of its pods or none";

/// The record of one fork request.
#[derive(Debug, Clone)]
pub struct ForkRecord {
    /// The name of the request.
    pub request: String,
    /// The requested number of pods.
    pub count: usize,
    /// The pods in the response, if the client got one.
    pub acknowledged: Option<BTreeSet<String>>,
    /// The request's pods that exist after the faults.
    pub existing: BTreeSet<String>,
}

/// Checks all requests. The verdict is unknown unless one was acknowledged and one was not.
#[must_use]
pub fn check(forks: &[ForkRecord]) -> Verdict {
    for ForkRecord { request, count, acknowledged, existing } in forks {
        let may_be_absent = acknowledged.is_none() && existing.is_empty();
        if existing.len() != *count && !may_be_absent {
            return violation(format!("fork {request} left {} of {count} pods", existing.len()));
        }
        if let Some(names) = acknowledged.as_ref().filter(|names| *names != existing) {
            return violation(format!("fork {request} returned {names:?}, but left {existing:?}"));
        }
    }
    let acknowledged = forks.iter().filter(|fork| fork.acknowledged.is_some()).count();
    if (1..forks.len()).contains(&acknowledged) {
        Verdict::Valid
    } else {
        Verdict::Unknown(format!("{acknowledged} of {} forks were acknowledged", forks.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(acknowledged: Option<&str>, existing: &str) -> ForkRecord {
        let names = |letters: &str| -> BTreeSet<_> { letters.chars().map(String::from).collect() };
        let acknowledged = acknowledged.map(names);
        ForkRecord { request: "r".to_owned(), count: 2, acknowledged, existing: names(existing) }
    }

    #[test]
    fn partial_repeated_and_lost_forks_are_violations() {
        assert!(
            check(&[record(Some("ab"), "ab"), record(None, ""), record(None, "cd")]).is_valid()
        );
        for (acknowledged, existing) in
            [(None, "a"), (None, "abcd"), (Some("ab"), ""), (Some("ab"), "cd"), (Some("a"), "a")]
        {
            assert!(matches!(check(&[record(acknowledged, existing)]), Verdict::Invalid(_)));
        }
        assert!(matches!(check(&[record(None, "")]), Verdict::Unknown(_)));
    }
}
