//! Which agent speaks for a node. Two that show copies of one certificate would run every pod twice, so the Node object says
//! whose turn it is. Pure: knows no registry and no clock.

use boss_proto::v1;

/// What tells an agent from others with its certificate: its state folder, and the boot of its machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seat {
    /// Of the state folder.
    pub state_id: String,
    /// Of the machine.
    pub boot_id: String,
}

/// What the Node object says about the claim of an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// It is ours.
    Ours,
    /// One with this number can be made, if nothing about the object changes meanwhile.
    Free(u64),
    /// Another agent has one; this is what its machine is called.
    Taken(String),
}

/// Compares the object with the claim that this process made, if it has. Whoever was heard of within its lease is replaced
/// by the next agent of its own folder and boot only.
#[must_use]
pub fn look(node: &v1::Node, seat: &Seat, held: Option<u64>) -> Standing {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    let Some(info) = info.filter(|info| info.claim > 0) else { return Standing::Free(1) };
    let is_our_seat = info.state_id == seat.state_id && info.boot_id == seat.boot_id;
    let is_free = match held {
        Some(number) if is_our_seat && info.claim == number => return Standing::Ours,
        // The object was made anew, and the answer to our new claim was lost.
        Some(number) => is_our_seat && info.claim < number,
        None => is_our_seat || !is_ready(node),
    };
    if is_free {
        Standing::Free(info.claim.saturating_add(1))
    } else {
        Standing::Taken(info.hostname.clone())
    }
}

/// Whether the last agent that spoke for the node had this folder, in this boot of the machine. Then nothing has been lost
/// since: a sandbox that the folder does not know was never started.
#[must_use]
pub fn is_next_of(node: &v1::Node, seat: &Seat) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    info.is_some_and(|info| {
        info.claim > 0 && info.state_id == seat.state_id && info.boot_id == seat.boot_id
    })
}

/// The leader takes it back when a whole lease has passed without a heartbeat.
fn is_ready(node: &v1::Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| &status.conditions);
    conditions.any(|condition| condition.r#type == "Ready" && condition.status == "True")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seat(state_id: &str, boot_id: &str) -> Seat {
        Seat { state_id: state_id.into(), boot_id: boot_id.into() }
    }

    /// A node of which the agent of folder `s` on boot `b` has made the third claim.
    fn claimed(ready: &str) -> v1::Node {
        let info = v1::NodeInfo {
            state_id: "s".into(),
            boot_id: "b".into(),
            hostname: "host".into(),
            claim: 3,
            ..v1::NodeInfo::default()
        };
        let ready = v1::Condition {
            r#type: "Ready".into(),
            status: ready.into(),
            ..v1::Condition::default()
        };
        let status = v1::NodeStatus {
            node_info: Some(info),
            conditions: vec![ready],
            ..v1::NodeStatus::default()
        };
        v1::Node { status: Some(status), ..v1::Node::default() }
    }

    #[track_caller]
    fn check(ready: &str, seat: &Seat, held: Option<u64>, expected: Standing) {
        assert_eq!(look(&claimed(ready), seat, held), expected, "{ready} {seat:?} {held:?}");
    }

    fn taken() -> Standing {
        Standing::Taken("host".into())
    }

    #[test]
    fn a_node_that_nobody_has_claimed_is_free() {
        assert_eq!(look(&v1::Node::default(), &seat("s", "b"), None), Standing::Free(1));
        assert_eq!(
            look(&v1::Node::default(), &seat("s", "b"), Some(7)),
            Standing::Free(1),
            "it was made anew"
        );
    }

    #[test]
    fn the_next_agent_of_a_folder_takes_over_at_once() {
        check("True", &seat("s", "b"), None, Standing::Free(4));
    }

    #[test]
    fn others_with_the_same_certificate_wait_until_the_lease_is_over() {
        for other in [seat("copy", "b"), seat("s", "other-machine"), seat("copy", "other-machine")]
        {
            check("True", &other, None, taken());
            check("Unknown", &other, None, Standing::Free(4));
        }
    }

    #[test]
    fn only_the_next_agent_of_a_folder_and_boot_has_lost_nothing() {
        assert!(is_next_of(&claimed("True"), &seat("s", "b")));
        for other in [seat("other", "b"), seat("s", "later")] {
            assert!(!is_next_of(&claimed("True"), &other));
        }
        assert!(!is_next_of(&v1::Node::default(), &seat("s", "b")));
    }

    #[test]
    fn who_was_replaced_has_no_claim_any_more_whether_the_other_is_alive_or_not() {
        check("True", &seat("s", "b"), Some(3), Standing::Ours);
        for ready in ["True", "Unknown"] {
            check(ready, &seat("copy", "b"), Some(2), taken());
            check(ready, &seat("copy", "b"), Some(3), taken());
            check(ready, &seat("s", "b"), Some(2), taken());
        }
        check("True", &seat("s", "b"), Some(9), Standing::Free(4));
    }
}
