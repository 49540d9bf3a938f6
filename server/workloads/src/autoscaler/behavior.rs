//! Limits how fast an autoscaler follows its metrics, with stabilization windows, scaling policies
//! and the replica range. Pure.

use boss_proto::{
    autoscaling::{self, PERIOD_SECONDS_MAX, SCALE_DOWN_WINDOW_SECONDS, WINDOW_SECONDS_MAX},
    v1::{HorizontalPodAutoscalerSpec, HpaScalingPolicy, HpaScalingRules},
};

/// An autoscaler's recent recommendations and changes, kept in the leader's memory. Times are in
/// milliseconds.
#[derive(Debug, Default)]
pub(super) struct History {
    /// `None` before the first evaluation.
    recommendations: Option<Vec<(u64, u32)>>,
    /// The replicas added by each change; negative if removed.
    changes: Vec<(u64, i64)>,
    /// The time at which a previous leader last scaled, by an unknown amount.
    inherited_scale_ms: Option<u64>,
}

/// The replica count that an autoscaler may set now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Normalized {
    pub(super) replicas: u32,
    /// The condition reason, if a stabilization window holds the count back.
    pub(super) stabilized_reason: Option<&'static str>,
    /// The condition reason, if a policy or the replica range limits the count.
    pub(super) limited_reason: Option<&'static str>,
}

/// The target's current replica count, and the one that the metrics call for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Proposal {
    pub(super) current: u32,
    pub(super) desired: u32,
    pub(super) now_ms: u64,
}

impl History {
    /// Starts the history. The current size counts as the first recommendation, so a new leader
    /// waits a whole window before it scales down.
    pub(super) fn start(&mut self, current: u32, last_scale_ms: Option<u64>, now_ms: u64) {
        if self.recommendations.is_none() {
            self.recommendations = Some(vec![(now_ms, current)]);
            self.inherited_scale_ms = last_scale_ms;
        }
    }

    pub(super) fn record_change(&mut self, old_replicas: u32, new_replicas: u32, now_ms: u64) {
        self.changes.retain(|(at, _)| is_within(*at, PERIOD_SECONDS_MAX, now_ms));
        self.changes.push((now_ms, i64::from(new_replicas) - i64::from(old_replicas)));
    }

    /// Applies the windows, the policies and the range to a proposal. The current count must be
    /// within the range.
    pub(super) fn normalize(
        &mut self,
        spec: &HorizontalPodAutoscalerSpec,
        proposal: Proposal,
    ) -> Normalized {
        let Proposal { current, desired, now_ms } = proposal;
        let behavior = autoscaling::behavior(spec);
        let (stable, lowest, highest) = match behavior
            .and_then(|behavior| behavior.scale_up.zip(behavior.scale_down))
        {
            None => {
                let maximum = self.window(SCALE_DOWN_WINDOW_SECONDS, proposal).max();
                (maximum.unwrap_or(desired), 0, current.saturating_mul(2).max(4))
            }
            Some((up, down)) => {
                let up_seconds = up.stabilization_window_seconds.unwrap_or(0);
                let down_seconds =
                    down.stabilization_window_seconds.unwrap_or(SCALE_DOWN_WINDOW_SECONDS);
                let floor = self.window(up_seconds, proposal).min().unwrap_or(desired);
                let ceiling = self.window(down_seconds, proposal).max().unwrap_or(desired);
                let stable = current.max(floor).min(ceiling);
                (stable, self.scale_down_limit(&down, proposal), self.scale_up_limit(&up, proposal))
            }
        };
        let recommendations = self.recommendations.get_or_insert_default();
        recommendations.retain(|(at, _)| is_within(*at, WINDOW_SECONDS_MAX, now_ms));
        recommendations.push((now_ms, desired));

        let min = autoscaling::min_replicas(spec);
        let max = spec.max_replicas;
        let (replicas, limited_reason) = if stable > highest.min(max) {
            (highest.min(max), Some(if highest < max { "ScaleUpLimit" } else { "TooManyReplicas" }))
        } else if stable < lowest.max(min) {
            (lowest.max(min), Some(if lowest > min { "ScaleDownLimit" } else { "TooFewReplicas" }))
        } else {
            (stable, None)
        };
        let window = if stable < desired { "ScaleUpStabilized" } else { "ScaleDownStabilized" };
        Normalized {
            replicas,
            stabilized_reason: (stable != desired).then_some(window),
            limited_reason,
        }
    }

    /// Returns the recommendations of the last `seconds`, including the current one.
    fn window(&self, seconds: u32, proposal: Proposal) -> impl Iterator<Item = u32> {
        let recommendations = self.recommendations.iter().flatten();
        let recent =
            recommendations.filter(move |(at, _)| is_within(*at, seconds, proposal.now_ms));
        recent.map(|(_, replicas)| *replicas).chain([proposal.desired])
    }

    fn scale_up_limit(&self, rules: &HpaScalingRules, proposal: Proposal) -> u32 {
        let allowed = rules.policies.iter().map(|policy| {
            let (start, step) = self.period(policy, proposal);
            start + step - i64::from(proposal.current)
        });
        proposal.current.saturating_add(select(rules, allowed))
    }

    fn scale_down_limit(&self, rules: &HpaScalingRules, proposal: Proposal) -> u32 {
        let allowed = rules.policies.iter().map(|policy| {
            let is_recent = |at| is_within(at, policy.period_seconds, proposal.now_ms);
            if self.inherited_scale_ms.is_some_and(is_recent) {
                return 0;
            }
            let (start, step) = self.period(policy, proposal);
            i64::from(proposal.current) - (start - step)
        });
        proposal.current.saturating_sub(select(rules, allowed))
    }

    /// Returns the replica count at the start of the policy's period, and the change allowed within
    /// it.
    fn period(&self, policy: &HpaScalingPolicy, proposal: Proposal) -> (i64, i64) {
        let recent = self.changes.iter();
        let recent =
            recent.filter(|(at, _)| is_within(*at, policy.period_seconds, proposal.now_ms));
        let start = i64::from(proposal.current) - recent.map(|(_, change)| change).sum::<i64>();
        let value = i64::from(policy.value);
        let is_percent = policy.r#type == "Percent";
        (
            start,
            if is_percent { start.saturating_mul(value).saturating_add(99) / 100 } else { value },
        )
    }
}

/// Applies `selectPolicy` to the replica changes that the individual policies allow.
fn select(rules: &HpaScalingRules, allowed: impl Iterator<Item = i64>) -> u32 {
    let selected = match rules.select_policy.as_str() {
        "Disabled" => None,
        "Min" => allowed.min(),
        _ => allowed.max(),
    };
    selected.unwrap_or(0).max(0).try_into().unwrap_or(u32::MAX)
}

fn is_within(at_ms: u64, seconds: u32, now_ms: u64) -> bool {
    now_ms.saturating_sub(at_ms) < u64::from(seconds) * 1_000
}
