//! Chooses a node's pod CIDR, and decides when the node must give it up. Pure: no I/O.

use boss_proto::prefix::{PODS, Prefix};

use super::Range;

/// The inputs that determine the pod CIDR.
#[derive(Debug, Clone, Default)]
pub(super) struct CidrSources {
    /// `network.addresses` of node.toml.
    pub(super) configured: Option<Range>,
    /// `spec.podCIDRs` of the Node object.
    pub(super) assigned: Option<Range>,
    /// The pod CIDRs of all other nodes.
    pub(super) others: Vec<Prefix>,
}

impl CidrSources {
    /// Chooses the configured range, or else the assigned one unless the host has routes to it, or
    /// else a free one, which the servers adopt.
    pub(super) fn choose(&self, routed: &[Prefix], seed: u32) -> Option<Range> {
        let primary = self.assigned.map(|range| Range::from(range.prefix()));
        let assigned = primary.filter(|range| is_manual(*range) || range.is_free(routed));
        self.configured
            .or(assigned)
            .or_else(|| Range::find_free(&[routed, &self.others].concat(), seed))
    }

    /// Adds the assigned CIDRs to the range in use, except those that the host has routes to.
    pub(super) fn extend(&self, used: Range, routed: &[Prefix]) -> Range {
        let assigned = self.assigned.filter(|assigned| assigned.prefix() == used.prefix());
        let is_usable = |prefix: &Prefix| {
            let range = Range::from(*prefix);
            range.is_free(&self.others) && (is_manual(range) || range.is_free(routed))
        };
        assigned.into_iter().flat_map(Range::prefixes).filter(is_usable).fold(used, Range::with)
    }

    /// The reason why pods must not use the range `used`, if any. A range that merely differs from
    /// the assigned one is not a conflict: the servers adopt it while it is free.
    pub(super) fn conflict(&self, used: Range) -> Option<String> {
        if self.assigned.is_some_and(|assigned| assigned.includes(used)) {
            return None;
        }
        let remedy = match self.target(used) {
            Some(target) => format!("its pods are restarted to move to {target}"),
            None if self.configured.is_some() => {
                "correct network.addresses in node.toml".to_owned()
            }
            None => "the node waits for a range in spec.podCIDRs".to_owned(),
        };
        if !used.is_free(&self.others) {
            return Some(format!(
                "the pod range {used} of this node belongs to another node: {remedy}"
            ));
        }
        let is_overridden =
            self.assigned.is_some_and(is_manual) && self.target(used) == self.assigned;
        is_overridden
            .then(|| format!("the pod range {used} of this node is not in spec.podCIDRs: {remedy}"))
    }

    /// The range that the node can move to after a conflict.
    pub(super) fn target(&self, used: Range) -> Option<Range> {
        self.configured.or(self.assigned).filter(|target| *target != used)
    }
}

/// Whether an administrator set the range. The servers neither assign nor change a range outside
/// their pool.
fn is_manual(range: Range) -> bool {
    !PODS.meets(range.prefix())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "10.208.0.0/22";
    const SECOND: &str = "10.208.4.0/22";
    const MANUAL: &str = "10.1.0.0/20";

    fn sources(configured: &str, assigned: &str, other: &str) -> CidrSources {
        let [configured, assigned_range] =
            [configured, assigned].map(|text| Range::parse(text).ok());
        CidrSources {
            configured,
            assigned: assigned_range,
            others: other.parse().into_iter().collect(),
        }
    }

    #[test]
    fn a_range_conflicts_only_with_another_node_or_a_manual_assignment() {
        for (claims, used, expected) in [
            (sources("", FIRST, SECOND), FIRST, None),
            (sources("", SECOND, ""), FIRST, None),
            (sources("", "", SECOND), FIRST, None),
            (sources(MANUAL, FIRST, SECOND), MANUAL, None),
            (sources("", SECOND, FIRST), FIRST, Some(SECOND)),
            (sources("", "", FIRST), FIRST, Some("spec.podCIDRs")),
            (sources("", MANUAL, ""), FIRST, Some(MANUAL)),
            (sources(FIRST, SECOND, FIRST), FIRST, Some("node.toml")),
        ] {
            let conflict = claims.conflict(Range::parse(used).unwrap());
            assert_eq!(conflict.is_some(), expected.is_some(), "{claims:?}: {conflict:?}");
            assert!(
                conflict.zip(expected).is_none_or(|(message, suffix)| message.ends_with(suffix)),
                "{claims:?}"
            );
        }
    }

    #[test]
    fn a_range_chosen_by_the_agent_avoids_those_of_other_nodes() {
        let chosen = sources("", FIRST, SECOND).choose(&[FIRST.parse().unwrap()], 0);
        assert_eq!(chosen.unwrap().to_string(), "10.208.8.0/22");
    }
}
