//! The problems of the node's network, and the Node conditions that report them. Pure: no I/O and
//! no clock.

use std::collections::BTreeMap;

use boss_proto::{intent::Reason, v1::Condition};
use pbjson_types::Timestamp;

/// The condition for problems that do not keep pods off the node.
const DEGRADED: &str = "NetworkDegraded";

/// A network problem, ordered worst first. The variant names are the reasons of the conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    /// The node's pod CIDR differs from the one that the cluster has assigned to it.
    PodCidrConflict,
    /// The nftables table for egress rules or for network policies cannot be written.
    EgressNotEnforced,
    /// Forwarding, or the link with the node's address, cannot be restored.
    HostNetworkFailed,
    /// No pod has a network yet, and none can be created.
    SetupFailed,
    /// The table of services cannot be written.
    ServicesFailed,
    /// Pod traffic must be encrypted, and the kernel has no WireGuard.
    WireGuardUnavailable,
    /// The routes to other nodes cannot be created.
    OverlayFailed,
    /// The link of a pod cannot be restored.
    PodLinkFailed,
    /// The DNS process cannot be started.
    DnsFailed,
    /// Other nodes cannot reach the address that this one reports.
    LoopbackAddress,
    /// Rules of another program drop packets of pods.
    HostFirewall,
}

/// The current problems, each with its message.
pub type Problems = BTreeMap<Problem, String>;

impl Problem {
    /// Whether the problem keeps pods from getting a network, and the node from being Ready.
    #[must_use]
    pub(crate) fn is_fatal(self) -> bool {
        matches!(self, Self::PodCidrConflict | Self::EgressNotEnforced | Self::HostNetworkFailed)
    }
}

/// Updates the network conditions. A condition that was never true is not added.
pub fn write_conditions(conditions: &mut Vec<Condition>, problems: &Problems, now_seconds: i64) {
    for (kind, is_fatal) in [(Reason::NetworkUnavailable.as_str(), true), (DEGRADED, false)] {
        let matching = || problems.iter().filter(|(problem, _)| problem.is_fatal() == is_fatal);
        let worst = matching().next().map(|(problem, _)| format!("{problem:?}"));
        let position = conditions.iter().position(|condition_entry| condition_entry.r#type == kind);
        if worst.is_none() && position.is_none() {
            continue;
        }
        let status = if worst.is_some() { "True" } else { "False" };
        let unchanged =
            position.map(|index| &conditions[index]).filter(|condition| condition.status == status);
        let now = Timestamp { seconds: now_seconds, nanos: 0 };
        let condition = Condition {
            r#type: kind.to_owned(),
            status: status.to_owned(),
            reason: worst.unwrap_or_else(|| "Reconciled".to_owned()),
            message: matching().map(|(_, message)| &**message).collect::<Vec<_>>().join("; "),
            last_transition_time: unchanged
                .map_or(Some(now), |condition| condition.last_transition_time),
            ..Condition::default()
        };
        match position {
            Some(index) => conditions[index] = condition,
            None => conditions.push(condition),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_is_added_with_its_first_problem_and_keeps_its_transition_time() {
        let mut conditions = Vec::new();
        let mut write = |problems: &[(Problem, &str)], now| {
            let problems =
                problems.iter().map(|(problem, text)| (*problem, (*text).to_owned())).collect();
            write_conditions(&mut conditions, &problems, now);
            let line = |condition: &Condition| {
                let since = condition.last_transition_time.unwrap().seconds;
                format!(
                    "{}={} {} [{}] {since}",
                    condition.r#type, condition.status, condition.reason, condition.message
                )
            };
            conditions.iter().map(line).collect::<Vec<_>>()
        };
        assert_eq!(write(&[], 1), [""; 0]);
        let firewall = (Problem::HostFirewall, "ufw");
        assert_eq!(write(&[firewall], 2), ["NetworkDegraded=True HostFirewall [ufw] 2"]);
        assert_eq!(
            write(&[firewall, (Problem::DnsFailed, "dns"), (Problem::EgressNotEnforced, "nft")], 3),
            [
                "NetworkDegraded=True DnsFailed [dns; ufw] 2",
                "NetworkUnavailable=True EgressNotEnforced [nft] 3"
            ]
        );
        assert_eq!(
            write(&[], 4),
            ["NetworkDegraded=False Reconciled [] 4", "NetworkUnavailable=False Reconciled [] 4"]
        );
    }
}
