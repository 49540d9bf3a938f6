//! Explains on one line why no node fits. Equal reasons are grouped, and the most frequent come
//! first.

use std::{collections::BTreeMap, fmt};

use boss_raft_state::feasible::{Rejected, claims::ClaimProblem};

use super::NoFit;

/// The maximum number of distinct reasons in one message. Further ones are only counted, to keep
/// the status small.
const PHRASES_MAX: usize = 8;

impl NoFit {
    /// Returns a message like `0/3 nodes fit: 2 lack 4 cpu (free 1.5), 1 has taint x`. If no node
    /// has a provider for the pod, it starts with the unmet parts of the intent.
    #[must_use]
    pub fn message(&self) -> String {
        let total = self.rejected.len();
        if total == 0 {
            return "0/0 nodes fit: the cluster has no node; start boss-node on a machine"
                .to_owned();
        }
        // A claim problem that applies to all nodes is the whole explanation.
        if let Some(problem) = self.rejected.first().and_then(|(_, reasons)| claim_problem(reasons))
        {
            return problem.to_string();
        }
        let mut groups: BTreeMap<ReasonSummary, (usize, u64)> = BTreeMap::new();
        for (_, reasons) in &self.rejected {
            for (phrase, free) in reasons.iter().map(ReasonSummary::from_rejection) {
                let (count, most_free) = groups.entry(phrase).or_default();
                *count += 1;
                *most_free = free.max(*most_free);
            }
        }
        let mut groups: Vec<_> = groups.into_iter().collect();
        groups.sort_by(|(left, (left_count, _)), (right, (right_count, _))| {
            right_count.cmp(left_count).then_with(|| left.cmp(right))
        });
        let unlisted = groups.len().saturating_sub(PHRASES_MAX);
        let mut phrases: Vec<_> = groups
            .iter()
            .take(PHRASES_MAX)
            .map(|(phrase, (count, free))| phrase.render(*count, *free))
            .collect();
        if unlisted > 0 {
            phrases.push(format!("{unlisted} more reasons"));
        }
        format!("{}0/{total} nodes fit: {}", self.no_provider_prefix(), phrases.join(", "))
    }

    /// Returns a prefix like `no provider for class wasm, network mode tap; ` if every node fails
    /// because of its providers, and otherwise an empty string.
    fn no_provider_prefix(&self) -> String {
        let by_provider =
            |reasons: &Vec<Rejected>| reasons.iter().any(|reason| intent_part(reason).is_some());
        if !self.rejected.iter().all(|(_, reasons)| by_provider(reasons)) {
            return String::new();
        }
        let mut parts: Vec<_> =
            self.rejected.iter().flat_map(|(_, reasons)| reasons).filter_map(intent_part).collect();
        parts.sort();
        parts.dedup();
        let parts: Vec<_> = parts.into_iter().map(|(_, text)| text).collect();
        format!("no provider for {}; ", parts.join(", "))
    }
}

impl fmt::Display for NoFit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message())
    }
}

/// Returns a claim problem that does not depend on the node, if any.
fn claim_problem(reasons: &[Rejected]) -> Option<&ClaimProblem> {
    reasons.iter().find_map(|reason| match reason {
        Rejected::Claim(problem) if !problem.is_node_specific() => Some(problem),
        _ => None,
    })
}

/// Returns the part of the intent that no provider of the node supports, with a sort key that
/// follows the order of a manifest.
fn intent_part(reason: &Rejected) -> Option<(u8, String)> {
    match reason {
        Rejected::Class { class } => Some((0, format!("class {class}"))),
        Rejected::Artifact { artifact } => Some((1, format!("artifact type {artifact}"))),
        Rejected::Network { mode, reason } => {
            Some((2, format!("network mode {mode}{}", parenthesized(reason))))
        }
        Rejected::Isolation { floor } => Some((3, format!("isolation {floor}"))),
        Rejected::Feature { feature, field } => Some((4, format!("feature {feature} ({field})"))),
        _ => None,
    }
}

fn parenthesized(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(" ({reason})") }
}

/// A reason without its node-specific details. It is `Ord`, so that equal counts are listed in a
/// fixed order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ReasonSummary {
    Lacks {
        resource: &'static str,
        requested: u64,
    },
    /// A phrase in its singular and plural forms.
    Text {
        singular: String,
        plural: String,
    },
}

impl ReasonSummary {
    fn from_rejection(reason: &Rejected) -> (Self, u64) {
        let text = |singular: &str, plural: &str, rest: String| {
            (
                Self::Text {
                    singular: format!("{singular} {rest}"),
                    plural: format!("{plural} {rest}"),
                },
                0,
            )
        };
        let is = |rest: &str| text("is", "are", rest.to_owned());
        let has = |rest: String| text("has", "have", rest);
        match reason {
            Rejected::Resources { resource, requested, free } => {
                (Self::Lacks { resource, requested: *requested }, *free)
            }
            Rejected::ExtendedResource { name, requested, .. } => {
                has(format!("insufficient {name} ({requested} requested)"))
            }
            Rejected::NotReady => is("not ready"),
            Rejected::Unschedulable => is("marked unschedulable"),
            Rejected::Terminating => is("being deleted"),
            Rejected::Pressure { pressure } => is(&format!("under {pressure}")),
            Rejected::Addresses { .. } => has("no free pod IP address".to_owned()),
            Rejected::Taint { taint } => has(format!("taint {taint}")),
            Rejected::Selector { key, required } => {
                text("lacks", "lack", format!("label {key}={required}"))
            }
            Rejected::Affinity => text("matches", "match", "no required affinity term".to_owned()),
            Rejected::MissingTopologyLabel { key } => has(format!("no topology label {key}")),
            Rejected::PodAffinity { pods, key } => {
                has(format!("no pod with {pods} in their {key}"))
            }
            Rejected::PodAntiAffinity { pods, key } => {
                has(format!("a pod with {pods} in their {key}"))
            }
            Rejected::ExistingPodAntiAffinity { pods, key } => {
                has(format!("a pod in their {key} with anti-affinity to pods with {pods}"))
            }
            Rejected::TopologySpread { pods, key, .. } => {
                has(format!("too many pods with {pods} in their {key}"))
            }
            Rejected::Region { required } => is(&format!("not in region {required}")),
            Rejected::Class { class } => has(format!("no provider for class {class}")),
            Rejected::Handler { handler } => has(format!("no provider {handler}")),
            Rejected::Artifact { artifact } => {
                has(format!("no provider for artifact type {artifact} in spec.artifact.type"))
            }
            Rejected::Isolation { floor } => {
                has(format!("no provider that isolates at least {floor}"))
            }
            Rejected::Network { mode, reason } => has(format!(
                "no provider for network mode {mode} in spec.network.mode{}",
                parenthesized(reason)
            )),
            Rejected::Port { number, protocol } => {
                has(format!("port {number}/{protocol} taken by another pod"))
            }
            Rejected::Claim(ClaimProblem::Elsewhere { claim, node }) => text(
                "lacks",
                "lack",
                format!("the files of PersistentVolumeClaim {claim}, which are on node {node}"),
            ),
            Rejected::Claim(problem) => {
                text("has", "have", format!("no volume for the pod: {problem}"))
            }
            Rejected::Feature { feature, field } => {
                has(format!("no provider with feature {feature}, which {field} needs"))
            }
            Rejected::Architecture { architecture } => {
                is(&format!("{architecture}, which the pod's image does not run on"))
            }
            Rejected::Checkpoint { missing } => {
                text("lacks", "lack", format!("what the saved memory needs ({missing})"))
            }
            Rejected::Unhealthy { provider, reason } => {
                has(format!("provider {provider} unhealthy ({reason})"))
            }
            Rejected::Full { provider, max } => {
                has(format!("provider {provider} full with {max} sandboxes"))
            }
            Rejected::InvalidSpec(problem) => {
                text("finds", "find", format!("the spec invalid ({problem})"))
            }
        }
    }

    fn render(&self, count: usize, most_free: u64) -> String {
        match (self, count) {
            (Self::Lacks { resource, requested: requested_amount }, _) => {
                let verb = if count == 1 { "lacks" } else { "lack" };
                let requested = format_amount(resource, *requested_amount);
                let free = format_amount(resource, most_free);
                format!("{count} {verb} {requested} {resource} (free {free})")
            }
            (Self::Text { singular, .. }, 1) => format!("1 {singular}"),
            (Self::Text { plural, .. }, _) => format!("{count} {plural}"),
        }
    }
}

/// Formats an amount for display: cores, or bytes with a binary suffix.
pub(super) fn format_amount(resource: &str, number: u64) -> String {
    match resource {
        "cpu" => format_decimal(number, 1_000, ""),
        "memory" | "disk" | "ephemeralStorage" => format_bytes(number),
        _ => number.to_string(),
    }
}

fn format_bytes(number: u64) -> String {
    const UNITS: [(u64, &str); 4] =
        [(1 << 40, "Ti"), (1 << 30, "Gi"), (1 << 20, "Mi"), (1 << 10, "Ki")];
    let unit = UNITS.into_iter().find(|(unit, _)| number >= *unit);
    unit.map_or_else(|| number.to_string(), |(unit, suffix)| format_decimal(number, unit, suffix))
}

/// Formats a number with at most two decimals, rounded down so that it never overstates what is
/// available.
fn format_decimal(number: u64, unit: u64, suffix: &str) -> String {
    let hundredths = u128::from(number) * 100 / u128::from(unit);
    let whole = hundredths / 100;
    let rest = hundredths % 100;
    let text = format!("{whole}.{rest:02}");
    format!("{}{suffix}", text.trim_end_matches('0').trim_end_matches('.'))
}
