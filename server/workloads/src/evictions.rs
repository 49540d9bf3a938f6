//! Evicts pods from lost nodes, and from nodes with a NoExecute taint that they do not tolerate, so
//! that their workloads recreate them elsewhere. A pod without a workload would not be replaced, so
//! it stays unless it sets `tolerationSeconds`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use boss_base::{clock::Clock, metric_definitions::server::PODS_EVICTED};
use boss_proto::{
    intent::TaintEffect,
    kind::Kind,
    lifetime::unix_ms as millis,
    v1::{Node, Pod, PodSpec, Taint, Toleration},
};
use boss_raft_state::{Record, View, feasible};
use boss_server_controller::{
    Controller, ControllerContext, Deletions, Error, Leader, NextRun, disruption,
    events::{EventType, NewEvent, Recorder, reference},
    node_changes::{NodeChanges, conditions_of},
    was_written,
};
use boss_server_objects::{nodes::EVICTION_DELAYED, pods::is_active};

/// The taint that a pod tolerates to stay on a lost node for longer, or forever.
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// How long pods stay on a lost node by default. Most lost nodes return after a restart.
const UNREACHABLE_TOLERATION_SECONDS: u32 = 30;

/// How often the pods of tainted or lost nodes are checked.
const POLL_INTERVAL_MS: u64 = 1_000;

/// Evicts pods.
pub(crate) struct Evictions {
    leader: Leader,
    changes: NodeChanges,
    clock: Arc<dyn Clock>,
    events: Recorder,
    deletions: Deletions,
    /// The time at which this leader first observed each taint, by node and taint. Taints carry no
    /// timestamp.
    taint_times: BTreeMap<(String, String), u64>,
}

/// A reason why pods must leave a node, and its start time.
struct EvictionCause {
    taint: Taint,
    since_ms: u64,
    /// How long pods without a matching toleration may stay.
    default_toleration_s: u32,
}

impl Evictions {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(context: ControllerContext) -> Self {
        let deletions = Deletions::new(Self::NAME, &context);
        let ControllerContext { leader, clock, events, .. } = context;
        let changes = NodeChanges::new(&leader);
        Self { leader, changes, clock, events, deletions, taint_times: BTreeMap::new() }
    }

    /// Records when each taint was first observed, and forgets removed ones.
    fn observe_taints(&mut self, view: &View, now_ms: u64) {
        let nodes = view.list(Kind::Node, None).filter_map(|record| record.node());
        let taints =
            nodes.flat_map(|node| no_execute_taints(node).map(|taint| taint_key(node, taint)));
        let before = std::mem::take(&mut self.taint_times);
        self.taint_times = taints
            .map(|key| {
                let since = before.get(&key).copied().unwrap_or(now_ms);
                (key, since)
            })
            .collect();
    }
}

impl Controller for Evictions {
    const NAME: &'static str = "evictions";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let now_ms = self.clock.unix_millis();
        self.observe_taints(&view, now_ms);
        let (mut evicted, next_ms) = plan(&view, &self.taint_times, now_ms);
        evicted.retain(|(pod, _)| self.deletions.allows(&view, pod));
        let outcomes =
            disruption::delete(&self.leader, &evicted, "DeletionByTaintManager", now_ms).await?;
        for (outcome, (record, message)) in outcomes.iter().zip(evicted) {
            if was_written(outcome, &record.key)? {
                metrics::counter!(PODS_EVICTED).increment(1);
                self.events.record(NewEvent {
                    involved_object: reference(&record),
                    source: Self::NAME,
                    reason: "Evicted",
                    message,
                    event_type: EventType::Warning,
                });
            }
        }
        let next = next_ms.map_or(NextRun::OnChange, |at| {
            NextRun::Within(Duration::from_millis(at.saturating_sub(now_ms)))
        });
        Ok(self.deletions.end_round(&view, next))
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

/// Returns the pods to evict now, each with a message, and the time of the next check.
fn plan(
    view: &View,
    taint_times: &BTreeMap<(String, String), u64>,
    now_ms: u64,
) -> (Vec<(Arc<Record>, String)>, Option<u64>) {
    let mut evicted = Vec::new();
    let mut next: Option<u64> = None;
    for node in view.list(Kind::Node, None).filter_map(|record| record.node()) {
        let reasons = eviction_causes(node, taint_times, now_ms);
        if reasons.is_empty() {
            continue;
        }
        // Poll, because pods with a limited toleration may be bound later.
        next = Some(
            next.map_or(now_ms + POLL_INTERVAL_MS, |next| next.min(now_ms + POLL_INTERVAL_MS)),
        );
        let name = node.metadata.as_ref().map_or("", |metadata| &metadata.name);
        let pods = view.pods_on_node(&name.into());
        for record in pods.filter(|record| is_active(record)) {
            let first = record.inspect_pod(|pod| {
                let deadlines =
                    reasons.iter().filter_map(|reason| Some((reason.deadline_for(pod)?, reason)));
                let deadlines = deadlines.filter(|(_, reason)| {
                    is_replaceable(pod) || reason.has_toleration_seconds(pod)
                });
                deadlines.min_by_key(|(deadline, _)| *deadline)
            });
            let Some((deadline, reason)) = first else { continue };
            if deadline <= now_ms {
                let message = format!("node {name} has the taint {}", reason.taint.key);
                evicted.push((record.clone(), message));
            } else {
                next = Some(next.map_or(deadline, |next| next.min(deadline)));
            }
        }
    }
    (evicted, next)
}

/// Returns whether a workload would replace the pod elsewhere. A DaemonSet would only recreate it
/// on the same node.
fn is_replaceable(pod: &Pod) -> bool {
    let mut owners = pod.metadata.iter().flat_map(|metadata| &metadata.owner_references);
    owners.any(|owner| owner.controller && owner.kind != Kind::DaemonSet.as_str())
}

fn no_execute_taints(node: &Node) -> impl Iterator<Item = &Taint> {
    let taints = node.spec.iter().flat_map(|spec| &spec.taints);
    taints.filter(|taint| taint.effect == TaintEffect::NoExecute.as_str())
}

fn taint_key(node: &Node, taint: &Taint) -> (String, String) {
    let name = node.metadata.as_ref().map_or("", |metadata| &metadata.name);
    (name.to_owned(), format!("{}={}", taint.key, taint.value))
}

fn eviction_causes(
    node: &Node,
    taint_times: &BTreeMap<(String, String), u64>,
    now_ms: u64,
) -> Vec<EvictionCause> {
    let tainted = no_execute_taints(node).map(|taint| EvictionCause {
        taint: taint.clone(),
        since_ms: taint_times.get(&taint_key(node, taint)).copied().unwrap_or(now_ms),
        default_toleration_s: 0,
    });
    let conditions = conditions_of(node);
    let delay = conditions.iter().find(|condition| condition.r#type == EVICTION_DELAYED);
    let allowed_ms =
        delay.and_then(|condition| condition.last_transition_time.as_ref()).map_or(0, millis);
    let lost = conditions
        .iter()
        .filter(|condition| condition.r#type == "Ready" && condition.status == "Unknown");
    let lost = lost.filter(|_| delay.is_none_or(|condition| condition.status != "True"));
    let lost = lost.map(|condition| EvictionCause {
        taint: Taint {
            key: UNREACHABLE.to_owned(),
            value: String::new(),
            effect: TaintEffect::NoExecute.to_string(),
        },
        since_ms: condition.last_transition_time.as_ref().map_or(now_ms, millis).max(allowed_ms),
        default_toleration_s: UNREACHABLE_TOLERATION_SECONDS,
    });
    tainted.chain(lost).collect()
}

impl EvictionCause {
    /// Returns when the pod must be evicted; `None` if it may stay. For a pod bound after the taint
    /// appeared, the time counts from its binding.
    fn deadline_for(&self, pod: &Pod) -> Option<u64> {
        let limits = self.toleration_seconds_of(pod);
        let seconds = match limits.iter().flatten().min() {
            Some(shortest) => *shortest,
            None if limits.is_empty() => self.default_toleration_s,
            None => return None,
        };
        let scheduled_at = pod.status.as_ref().and_then(|status| status.scheduled_at.as_ref());
        let since_ms = self.since_ms.max(scheduled_at.map_or(0, millis));
        Some(since_ms + u64::from(seconds) * 1_000)
    }

    /// Returns whether the pod sets its own `tolerationSeconds` for this taint.
    fn has_toleration_seconds(&self, pod: &Pod) -> bool {
        self.toleration_seconds_of(pod).iter().any(Option::is_some)
    }

    /// Returns the `tolerationSeconds` of each toleration that matches the taint.
    fn toleration_seconds_of(&self, pod: &Pod) -> Vec<Option<u32>> {
        let tolerates = |toleration: &&Toleration| {
            let spec = PodSpec { tolerations: vec![(*toleration).clone()], ..PodSpec::default() };
            feasible::tolerates(&spec, &self.taint)
        };
        let tolerations = pod.spec.iter().flat_map(|spec| &spec.tolerations);
        tolerations.filter(tolerates).map(|toleration| toleration.toleration_seconds).collect()
    }
}

#[cfg(test)]
mod tests;
