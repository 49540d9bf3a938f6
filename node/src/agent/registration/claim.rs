//! Decides which agent owns a node. Two agents with copies of one certificate would run every pod
//! twice, so the Node object records a claim. Pure: no I/O and no clock.

use boss_proto::v1;

/// Distinguishes an agent from others with the same certificate: its state directory and the boot
/// of its machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AgentIdentity {
    /// The id of the state directory.
    pub(crate) state_id: String,
    /// The boot id of the machine.
    pub(crate) boot_id: String,
}

/// The state of the claim in a Node object, from one agent's point of view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClaimStatus {
    /// This agent holds the claim.
    Held,
    /// A claim with this number can be made, provided that the object does not change meanwhile.
    Free(u64),
    /// Another agent holds the claim, on the machine with this host name.
    Taken(String),
}

/// Compares the object with the claim that this process holds, if any. An agent whose lease is
/// still valid can only be replaced by the next agent with the same state directory and boot id.
#[must_use]
pub(crate) fn evaluate(
    node: &v1::Node,
    identity: &AgentIdentity,
    held_claim: Option<u64>,
) -> ClaimStatus {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    let Some(info) = info.filter(|info| info.claim > 0) else { return ClaimStatus::Free(1) };
    let is_same_identity = info.state_id == identity.state_id && info.boot_id == identity.boot_id;
    let is_free = match held_claim {
        Some(number) if is_same_identity && info.claim == number => return ClaimStatus::Held,
        // The object was recreated, and the response to our new claim was lost.
        Some(number) => is_same_identity && info.claim < number,
        None => is_same_identity || !is_ready(node),
    };
    if is_free {
        ClaimStatus::Free(info.claim.saturating_add(1))
    } else {
        ClaimStatus::Taken(info.hostname.clone())
    }
}

/// Like [`evaluate`], if the cluster was restored since this process made its claim. The backup's
/// claim may be from another boot, another disk or a deleted Node, so its number means nothing. If
/// a second agent does run, the new claim ends it.
#[must_use]
pub(crate) fn evaluate_after_restore(
    node: &v1::Node,
    identity: &AgentIdentity,
    held_claim: u64,
) -> ClaimStatus {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    match evaluate(node, identity, Some(held_claim)) {
        ClaimStatus::Taken(_) => {
            ClaimStatus::Free(info.map_or(0, |info| info.claim).saturating_add(1))
        }
        status => status,
    }
}

/// Whether the node's last agent used this state directory in this boot of the machine. If so, no
/// state was lost: a sandbox that is not in the directory was never started.
#[must_use]
pub(crate) fn is_direct_successor(node: &v1::Node, identity: &AgentIdentity) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    info.is_some_and(|info| {
        info.claim > 0 && info.state_id == identity.state_id && info.boot_id == identity.boot_id
    })
}

/// Whether the node is Ready. The leader clears that when a whole lease has passed without a
/// heartbeat.
fn is_ready(node: &v1::Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| &status.conditions);
    conditions.any(|condition| condition.r#type == "Ready" && condition.status == "True")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(state_id: &str, boot_id: &str) -> AgentIdentity {
        AgentIdentity { state_id: state_id.into(), boot_id: boot_id.into() }
    }

    /// A node with claim number 3, made by the agent of state directory `s` on boot `b`.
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
    fn check(ready: &str, agent: &AgentIdentity, held_claim: Option<u64>, expected: ClaimStatus) {
        assert_eq!(
            evaluate(&claimed(ready), agent, held_claim),
            expected,
            "{ready} {agent:?} {held_claim:?}"
        );
    }

    fn taken() -> ClaimStatus {
        ClaimStatus::Taken("host".into())
    }

    #[test]
    fn an_unclaimed_node_is_free() {
        assert_eq!(evaluate(&v1::Node::default(), &identity("s", "b"), None), ClaimStatus::Free(1));
        assert_eq!(
            evaluate(&v1::Node::default(), &identity("s", "b"), Some(7)),
            ClaimStatus::Free(1),
            "the Node object was recreated"
        );
    }

    #[test]
    fn the_next_agent_of_a_state_directory_takes_over_immediately() {
        check("True", &identity("s", "b"), None, ClaimStatus::Free(4));
    }

    #[test]
    fn others_with_the_same_certificate_wait_until_the_lease_is_over() {
        for other in [
            identity("copy", "b"),
            identity("s", "other-machine"),
            identity("copy", "other-machine"),
        ] {
            check("True", &other, None, taken());
            check("Unknown", &other, None, ClaimStatus::Free(4));
        }
    }

    #[test]
    fn only_an_agent_with_the_same_state_directory_and_boot_is_a_direct_successor() {
        assert!(is_direct_successor(&claimed("True"), &identity("s", "b")));
        for other in [identity("other", "b"), identity("s", "later")] {
            assert!(!is_direct_successor(&claimed("True"), &other));
        }
        assert!(!is_direct_successor(&v1::Node::default(), &identity("s", "b")));
    }

    #[test]
    fn a_claim_replaces_any_other_in_a_restored_backup() {
        let after_restore = |agent, held| evaluate_after_restore(&claimed("True"), &agent, held);
        assert_eq!(after_restore(identity("s", "rebooted"), 4), ClaimStatus::Free(4));
        assert_eq!(after_restore(identity("new-disk", "rebooted"), 1), ClaimStatus::Free(4));
        assert_eq!(after_restore(identity("s", "b"), 3), ClaimStatus::Held);
    }

    #[test]
    fn a_replaced_agent_has_no_claim_whether_or_not_the_other_is_alive() {
        check("True", &identity("s", "b"), Some(3), ClaimStatus::Held);
        for ready in ["True", "Unknown"] {
            check(ready, &identity("copy", "b"), Some(2), taken());
            check(ready, &identity("copy", "b"), Some(3), taken());
            check(ready, &identity("s", "b"), Some(2), taken());
        }
        check("True", &identity("s", "b"), Some(9), ClaimStatus::Free(4));
    }
}
