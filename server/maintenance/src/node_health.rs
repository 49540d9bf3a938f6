//! Maintains each node's Ready condition from its heartbeats and its agent's network status,
//! writing only on changes. While many nodes are lost, they also get the condition
//! `EvictionDelayed`, which holds back the eviction of their pods.

mod eviction_rate;

use std::{collections::HashMap, sync::Arc, time::Duration};

use boss_base::{
    clock::Clock,
    metric_definitions::server::{NODES, NODES_AWAITING_EVICTION},
};
use boss_proto::{
    ids::NodeName,
    intent::Reason,
    key::Key,
    kind::Kind,
    v1::{Condition, Node},
};
use boss_raft_state::Record;
use boss_server_controller::{
    Controller, Error, Leader, NextRun, Write,
    conditions::{self, DesiredCondition},
    events::{EventType, NewEvent, Recorder, reference},
    node_changes::{self, NodeChanges, conditions_of},
    was_written,
};
use boss_server_objects::nodes::EVICTION_DELAYED;
use boss_server_sessions::{
    Sessions,
    liveness::{Timing, Verdict},
};

use self::eviction_rate::{EvictionLimiter, NodeCounts, Rate};

/// The eviction rate is limited for each value of this label.
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The polling interval: short enough for the liveness table to detect a stalled leader, and for a
/// lost node to be noticed soon.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The delay before retrying a write that conflicted with one by the agent.
const CONFLICT_BACKOFF: Duration = Duration::from_millis(20);

/// Maintains the Ready condition of nodes.
pub(crate) struct NodeHealth {
    leader: Leader,
    changes: NodeChanges,
    sessions: Arc<Sessions>,
    clock: Arc<dyn Clock>,
    events: Recorder,
    limiter: EvictionLimiter,
}

/// The state of one node in one reconcile.
struct ObservedNode<'a> {
    record: &'a Record,
    verdict: Verdict,
    is_silent: bool,
}

/// The conditions of one node that change.
struct Change<'a> {
    record: &'a Record,
    ready: Option<DesiredCondition<'a>>,
    delayed: Option<DesiredCondition<'static>>,
}

/// The node counts for the metrics.
#[derive(Debug, Default, PartialEq, Eq)]
struct Totals {
    ready: u32,
    not_ready: u32,
    lost: u32,
    delayed: u32,
}

impl NodeHealth {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(
        leader: Leader,
        sessions: Arc<Sessions>,
        clock: Arc<dyn Clock>,
        events: Recorder,
    ) -> Self {
        let changes = NodeChanges::new(&leader);
        Self { leader, changes, sessions, clock, events, limiter: EvictionLimiter::default() }
    }
}

impl Controller for NodeHealth {
    const NAME: &'static str = "node-health";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let nodes: Vec<_> = view.list(Kind::Node, None).collect();
        let names: Vec<_> = nodes.iter().map(|record| NodeName::new(&*record.key.name)).collect();
        let verdicts = self.sessions.verdicts(&names);
        let observed: Vec<ObservedNode<'_>> = (nodes.into_iter().zip(verdicts))
            .map(|(record, (verdict, is_reporting))| ObservedNode {
                record,
                verdict,
                is_silent: !is_reporting,
            })
            .collect();
        let (changes, totals) = plan(&observed, &mut self.limiter, self.sessions.now());
        totals.report();
        let now_ms = self.clock.unix_millis();
        let writes = changes
            .iter()
            .map(|change| Write::status(change.record, change.apply(now_ms)))
            .collect();
        let mut next = POLL_INTERVAL;
        for (outcome, change) in self.leader.write(writes).await?.iter().zip(&changes) {
            if was_written(outcome, &change.record.key)? {
                change
                    .events(Timing::for_cluster_size(names.len()).lease())
                    .for_each(|event| self.events.record(event));
            } else {
                next = POLL_INTERVAL.min(CONFLICT_BACKOFF + node_changes::batch_delay(names.len()));
            }
        }
        let is_registered =
            |name: &NodeName| view.get(&Key::cluster(Kind::Node, name.as_str())).is_some();
        self.sessions.retain_nodes(is_registered);
        Ok(if names.is_empty() { NextRun::OnChange } else { NextRun::Within(next) })
    }

    async fn changed(&mut self) {
        tokio::select! {
            () = self.changes.next() => {}
            () = self.sessions.node_returned() => node_changes::wait_for_batch(&self.leader).await,
        }
    }
}

impl Drop for NodeHealth {
    /// Resets the gauges, which the next leader reports.
    fn drop(&mut self) {
        Totals::default().report();
    }
}

impl Totals {
    fn report(&self) {
        metrics::gauge!(NODES, "state" => "ready").set(self.ready);
        metrics::gauge!(NODES, "state" => "not_ready").set(self.not_ready);
        metrics::gauge!(NODES, "state" => "lost").set(self.lost);
        metrics::gauge!(NODES_AWAITING_EVICTION).set(self.delayed);
    }
}

const READY: DesiredCondition<'static> = DesiredCondition {
    r#type: "Ready",
    status: "True",
    reason: "Heartbeat",
    message: "the agent reports",
};
const LOST: DesiredCondition<'static> = DesiredCondition {
    r#type: "Ready",
    status: "Unknown",
    reason: "HeartbeatMissed",
    message: "the agent has not reported for a whole lease",
};
const EVICTION_ALLOWED: DesiredCondition<'static> = DesiredCondition {
    r#type: EVICTION_DELAYED,
    status: "False",
    reason: "EvictionAllowed",
    message: "the node's pods may be evicted",
};

impl<'a> ObservedNode<'a> {
    fn conditions(&self) -> &'a [Condition] {
        self.record.node().map_or(&[][..], conditions_of)
    }

    fn zone(&self) -> &'a str {
        self.record.metadata().labels.get(ZONE_LABEL).map_or("", String::as_str)
    }

    /// Returns when the node was lost. Nodes are evicted in this order.
    fn lost_at_s(&self) -> i64 {
        let is_lost = |condition: &&Condition| {
            condition.r#type == LOST.r#type && condition.status == LOST.status
        };
        let lost = self.conditions().iter().find(is_lost);
        lost.and_then(|condition| condition.last_transition_time).map_or(i64::MAX, |at| at.seconds)
    }
}

/// Returns the condition changes to write, and the node counts.
fn plan<'a>(
    nodes: &[ObservedNode<'a>],
    limiter: &mut EvictionLimiter,
    now: Duration,
) -> (Vec<Change<'a>>, Totals) {
    let mut cluster = NodeCounts::default();
    let mut zones = HashMap::<&str, NodeCounts>::new();
    let mut changes = Vec::new();
    let mut lost = Vec::new();
    let mut totals = Totals::default();
    for node in nodes {
        cluster.add(node.is_silent);
        zones.entry(node.zone()).or_default().add(node.is_silent);
        let ready = ready_condition(node.conditions(), node.verdict);
        let before = conditions::status(node.conditions(), READY.r#type);
        match ready.map_or(before, |ready| ready.status) {
            "Unknown" => {
                lost.push((node, ready));
                totals.lost += 1;
                continue;
            }
            "True" => totals.ready += 1,
            _ => totals.not_ready += 1,
        }
        // Leaders of earlier releases do not remove `EvictionDelayed` from a recovered node.
        if ready.is_some() || !conditions::status(node.conditions(), EVICTION_DELAYED).is_empty() {
            changes.push(Change { record: node.record, ready, delayed: None });
        }
    }
    lost.sort_by_cached_key(|(node, _)| node.lost_at_s());
    let are_all_lost = lost.len() == nodes.len();
    for (node, ready) in lost {
        let rate = Rate::for_zone(zones[node.zone()], cluster);
        let status = conditions::status(node.conditions(), EVICTION_DELAYED);
        let is_new = conditions::status(node.conditions(), LOST.r#type) != LOST.status;
        // Pending evictions also stop when no node is left to take the pods.
        let needs_permit = is_new || status == "True" || (are_all_lost && rate == Rate::Stopped);
        let delayed = if needs_permit && !limiter.try_acquire(node.zone(), rate, now) {
            totals.delayed += 1;
            let (reason, message) = rate.reason_and_message();
            Some(DesiredCondition { r#type: EVICTION_DELAYED, status: "True", reason, message })
        } else {
            (status == "True").then_some(EVICTION_ALLOWED)
        };
        // A new leader has no heartbeats yet, so its initial eviction rate is unreliable. Until it
        // declares the node lost, it rewrites the condition only if the status changes.
        let is_kept = |desired: &DesiredCondition<'_>| {
            desired.status == status && node.verdict != Verdict::Lost
        };
        let delayed =
            delayed.filter(|desired| !is_kept(desired) && !is_current(node.conditions(), *desired));
        if ready.is_some() || delayed.is_some() {
            changes.push(Change { record: node.record, ready, delayed });
        }
    }
    (changes, totals)
}

/// Returns the new Ready condition, if it changes.
fn ready_condition(before: &[Condition], verdict: Verdict) -> Option<DesiredCondition<'_>> {
    let has_condition = before.iter().any(|condition| condition.r#type == READY.r#type);
    let desired = match verdict {
        Verdict::Alive { .. } => {
            before.iter().find_map(network_unavailable_condition).unwrap_or(READY)
        }
        // A newly registered node has missed no heartbeat yet. It becomes ready with its first one.
        Verdict::Lost if has_condition => LOST,
        Verdict::Lost | Verdict::Undecided { .. } => return None,
    };
    (!is_current(before, desired)).then_some(desired)
}

fn is_current(conditions: &[Condition], desired: DesiredCondition<'_>) -> bool {
    conditions.iter().any(|condition| {
        desired
            == DesiredCondition {
                r#type: &condition.r#type,
                status: &condition.status,
                reason: &condition.reason,
                message: &condition.message,
            }
    })
}

/// Returns a not-ready condition if the network is unavailable. Such a node gets no new pods, but
/// keeps its own, because it is not lost.
fn network_unavailable_condition(condition: &Condition) -> Option<DesiredCondition<'_>> {
    let reason = Reason::NetworkUnavailable.as_str();
    let desired = DesiredCondition {
        r#type: READY.r#type,
        status: "False",
        reason,
        message: &condition.message,
    };
    (condition.r#type == reason && condition.status == "True").then_some(desired)
}

impl Change<'_> {
    fn apply(&self, now_ms: u64) -> Node {
        let mut node = self.record.node().cloned().unwrap_or_default();
        let node_conditions = &mut node.status.get_or_insert_default().conditions;
        for desired in [self.ready, self.delayed].into_iter().flatten() {
            conditions::set(node_conditions, desired, self.record.metadata().generation, now_ms);
        }
        if conditions::status(node_conditions, LOST.r#type) != LOST.status {
            node_conditions.retain(|condition| condition.r#type != EVICTION_DELAYED);
        }
        node
    }

    fn events(&self, lease: Duration) -> impl Iterator<Item = NewEvent> {
        let event = |reason, event_type, message| NewEvent {
            involved_object: reference(self.record),
            source: NodeHealth::NAME,
            reason,
            message,
            event_type,
        };
        let ready = self.ready.map(|desired| match desired.status {
            "True" => event("NodeReady", EventType::Normal, desired.message.to_owned()),
            "False" => event("NodeNotReady", EventType::Warning, desired.message.to_owned()),
            _ => event(
                "NodeLost",
                EventType::Warning,
                format!("{} of {} s", desired.message, lease.as_secs()),
            ),
        });
        let delayed = self.delayed.filter(|desired| desired.status == "True");
        let delayed = delayed
            .map(|desired| event(EVICTION_DELAYED, EventType::Warning, desired.message.to_owned()));
        ready.into_iter().chain(delayed)
    }
}

#[cfg(test)]
mod tests;
