//! Checks that the voters that actually respond form a quorum. Pure.

use std::collections::BTreeSet;

use boss_proto::{ids::ServerId, v1::MembershipChange};

/// Too few voters respond to form a quorum.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the quorum would be lost: of the voters {}, a majority of {majority} must be reachable and caught up; healthy voters: {}",
    format_ids(.voters), format_ids(.caught_up)
)]
pub struct QuorumLost {
    /// The voters after the change.
    pub voters: BTreeSet<ServerId>,
    /// The voters that respond and are caught up.
    pub(crate) caught_up: BTreeSet<ServerId>,
    /// The size of a majority.
    pub(crate) majority: usize,
}

fn format_ids(ids: &BTreeSet<ServerId>) -> String {
    if ids.is_empty() {
        return "none".to_owned();
    }
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Checks that a majority of `voters` is in `caught_up`.
pub fn check_quorum(
    voters: &BTreeSet<ServerId>,
    caught_up: &BTreeSet<ServerId>,
) -> Result<(), QuorumLost> {
    let majority = voters.len() / 2 + 1;
    let caught_up: BTreeSet<ServerId> = voters.intersection(caught_up).copied().collect();
    if !voters.is_empty() && caught_up.len() >= majority {
        Ok(())
    } else {
        Err(QuorumLost { voters: voters.clone(), caught_up, majority })
    }
}

/// Returns the voters after the change.
pub fn voters_after(voters: &[ServerId], change: &MembershipChange) -> BTreeSet<ServerId> {
    let remaining = voters.iter().copied().filter(|id| id.0 != change.remove_id);
    remaining.chain(change.add.iter().map(|member| ServerId(member.id))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> BTreeSet<ServerId> {
        ids.iter().map(|id| ServerId(*id)).collect()
    }

    fn check(voters: &[u64], caught_up: &[u64], has_quorum: bool) {
        assert_eq!(
            check_quorum(&ids(voters), &ids(caught_up)).is_ok(),
            has_quorum,
            "{voters:?} of which {caught_up:?} are reachable"
        );
    }

    #[test]
    fn a_majority_of_the_voters_must_respond() {
        check(&[1], &[1], true);
        check(&[1, 2], &[1], false);
        check(&[1, 2, 3], &[1, 3], true);
        check(&[1, 2, 3], &[1, 7, 8], false);
        check(&[1, 2, 3, 4], &[1, 2], false);
        check(&[], &[1], false);
    }

    #[test]
    fn the_error_lists_the_voters_that_respond() {
        let error = check_quorum(&ids(&[1, 2, 3]), &ids(&[2])).unwrap_err();
        // The trailing 2 is a server id, not a count.
        let expected = "the quorum would be lost: of the voters 1, 2, 3, a majority of 2 must be reachable and caught up; \
            healthy voters: 2";
        assert_eq!(error.to_string(), expected);
    }

    #[test]
    fn a_replacement_changes_two_voters_at_once() {
        let add = Some(boss_proto::v1::Member { id: 4, ..Default::default() });
        let change = MembershipChange { add, remove_id: 2, ..Default::default() };
        assert_eq!(voters_after(&[1, 2, 3].map(ServerId), &change), ids(&[1, 3, 4]));
    }
}
