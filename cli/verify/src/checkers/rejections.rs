//! Checks that no request was rejected for a reason other than the state of its object. Such a
//! rejection means that the clients lack permission or that the cluster is faulty.

use super::Verdict;
use crate::history::{Event, EventData, REJECTION_PREFIX};

/// Returns an unknown verdict if any request was rejected, because the workload then did not run as
/// intended.
#[must_use]
pub fn check(events: &[Event]) -> Verdict {
    let rejection = events.iter().find_map(|event| match &event.what {
        EventData::Fail { why } => why.strip_prefix(REJECTION_PREFIX),
        _ => None,
    });
    rejection.map_or(Verdict::Valid, |reason| {
        Verdict::Unknown(format!("a request was rejected: {reason}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_is_reported_but_an_election_is_not() {
        let fail = |why: String| Event { at_ns: 1, process: 1, what: EventData::Fail { why } };
        assert!(check(&[fail("no leader".to_owned())]).is_valid());
        let refused = check(&[fail(format!("{REJECTION_PREFIX}forbidden"))]);
        assert_eq!(refused, Verdict::Unknown("a request was rejected: forbidden".to_owned()));
    }
}
