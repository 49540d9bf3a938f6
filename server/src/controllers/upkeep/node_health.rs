//! Writes each node's Ready condition from what the leader heard of it, and what its agent says of its network; only when it changes.
//! While many nodes are lost, they also get the condition `EvictionDelayed`, which holds back all that would give up their pods.

mod eviction_rate;

use std::{collections::HashMap, sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{
    ids::NodeName,
    intent::Reason,
    key::Key,
    kind::Kind,
    v1::{Condition, Node, ObjectReference},
};
use boss_raft::state::Record;

use self::eviction_rate::{Count, Rate, Turns};
use crate::{
    controllers::{
        conditions::{self, Said},
        driver::{Controller, Error, NextRun},
        events::{Note, Recorder, Tone},
        leader::{Leader, Write},
        node_changes::{self, NodeChanges, conditions_of},
        was_written,
    },
    metric_definitions::{NODES, NODES_AWAITING_EVICTION},
    sessions::{
        Sessions,
        liveness::{Timing, Verdict},
    },
};

/// Of a lost node: True while its pods are not to be given up. Its time is that of the node's turn once it is False.
pub(crate) const EVICTION_DELAYED: &str = "EvictionDelayed";
/// The eviction rate is limited for each value of this label.
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// Often enough for the liveness table to notice that the leader stood still, and for a loss to be seen soon.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// After a write that came too late, because the agent wrote at the same time.
const CONFLICT_PAUSE: Duration = Duration::from_millis(20);

/// Says which nodes are alive.
pub(crate) struct NodeHealth {
    leader: Leader,
    changes: NodeChanges,
    sessions: Arc<Sessions>,
    clock: Arc<dyn Clock>,
    events: Recorder,
    turns: Turns,
}

/// One node at one look.
struct Seen<'a> {
    record: &'a Record,
    verdict: Verdict,
    is_silent: bool,
}

/// The conditions of one node that change.
struct Change<'a> {
    record: &'a Record,
    ready: Option<Said<'a>>,
    delayed: Option<Said<'static>>,
}

/// For the metrics.
#[derive(Debug, Default, PartialEq, Eq)]
struct Totals {
    ready: u32,
    not_ready: u32,
    lost: u32,
    delayed: u32,
}

impl NodeHealth {
    /// For one term.
    #[must_use]
    pub(crate) fn new(
        leader: Leader,
        sessions: Arc<Sessions>,
        clock: Arc<dyn Clock>,
        events: Recorder,
    ) -> Self {
        let changes = NodeChanges::new(&leader);
        Self { leader, changes, sessions, clock, events, turns: Turns::default() }
    }
}

impl Controller for NodeHealth {
    const NAME: &'static str = "node-health";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let nodes: Vec<_> = view.list(Kind::Node, None).collect();
        let names: Vec<_> = nodes.iter().map(|record| NodeName::new(&*record.key.name)).collect();
        let verdicts = self.sessions.verdicts(&names);
        let seen: Vec<Seen<'_>> = (nodes.into_iter().zip(verdicts))
            .map(|(record, (verdict, reports))| Seen { record, verdict, is_silent: !reports })
            .collect();
        let (changes, totals) = plan(&seen, &mut self.turns, self.sessions.now());
        totals.report();
        let now_ms = self.clock.unix_millis();
        let writes = changes.iter().map(|it| Write::status(it.record, it.apply(now_ms))).collect();
        let mut next = LOOK_INTERVAL;
        for (outcome, change) in self.leader.write(writes).await?.iter().zip(&changes) {
            if was_written(outcome, &change.record.key)? {
                change.notes(Timing::of(names.len()).lease()).for_each(|it| self.events.note(it));
            } else {
                next = LOOK_INTERVAL.min(CONFLICT_PAUSE + node_changes::pause_for(names.len()));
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
            () = self.sessions.node_returned() => node_changes::pause(&self.leader).await,
        }
    }
}

impl Drop for NodeHealth {
    /// The next leader reports them.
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

const READY: Said<'static> =
    Said { r#type: "Ready", status: "True", reason: "Heartbeat", message: "the agent reports" };
const LOST: Said<'static> = Said {
    r#type: "Ready",
    status: "Unknown",
    reason: "HeartbeatMissed",
    message: "the agent has not reported for a whole lease",
};
const RELEASED: Said<'static> = Said {
    r#type: EVICTION_DELAYED,
    status: "False",
    reason: "EvictionAllowed",
    message: "the node's pods may be evicted",
};

impl<'a> Seen<'a> {
    fn conditions(&self) -> &'a [Condition] {
        self.record.node().map_or(&[][..], conditions_of)
    }

    fn zone(&self) -> &'a str {
        self.record.metadata().labels.get(ZONE_LABEL).map_or("", String::as_str)
    }

    /// Orders the lost nodes: the one that was lost first has its turn first.
    fn lost_at_s(&self) -> i64 {
        let is_lost = |it: &&Condition| it.r#type == LOST.r#type && it.status == LOST.status;
        let lost = self.conditions().iter().find(is_lost);
        lost.and_then(|it| it.last_transition_time).map_or(i64::MAX, |at| at.seconds)
    }
}

/// What is to be written.
fn plan<'a>(nodes: &[Seen<'a>], turns: &mut Turns, now: Duration) -> (Vec<Change<'a>>, Totals) {
    let (mut cluster, mut zones) = (Count::default(), HashMap::<&str, Count>::new());
    let (mut changes, mut lost, mut totals) = (Vec::new(), Vec::new(), Totals::default());
    for node in nodes {
        cluster.add(node.is_silent);
        zones.entry(node.zone()).or_default().add(node.is_silent);
        let ready = judge(node.conditions(), node.verdict);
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
        // A leader of an earlier release leaves the condition on a node that is back.
        if ready.is_some() || !conditions::status(node.conditions(), EVICTION_DELAYED).is_empty() {
            changes.push(Change { record: node.record, ready, delayed: None });
        }
    }
    lost.sort_by_cached_key(|(node, _)| node.lost_at_s());
    let are_all_lost = lost.len() == nodes.len();
    for (node, ready) in lost {
        let rate = Rate::of(zones[node.zone()], cluster);
        let status = conditions::status(node.conditions(), EVICTION_DELAYED);
        let is_new = conditions::status(node.conditions(), LOST.r#type) != LOST.status;
        // Evictions that are pending stop, too, when there is no node left to go to.
        let waits = is_new || status == "True" || (are_all_lost && rate == Rate::Stopped);
        let delayed = if waits && !turns.take(node.zone(), rate, now) {
            totals.delayed += 1;
            let (reason, message) = rate.why();
            Some(Said { r#type: EVICTION_DELAYED, status: "True", reason, message })
        } else {
            (status == "True").then_some(RELEASED)
        };
        // A new leader has heard of no node yet: its first rate is no reason to rewrite them all.
        let is_kept = |said: &Said<'_>| said.status == status && node.verdict != Verdict::Lost;
        let delayed = delayed.filter(|said| !is_kept(said) && !is_said(node.conditions(), *said));
        if ready.is_some() || delayed.is_some() {
            changes.push(Change { record: node.record, ready, delayed });
        }
    }
    (changes, totals)
}

/// The Ready condition, if it changes.
fn judge(before: &[Condition], verdict: Verdict) -> Option<Said<'_>> {
    let known = before.iter().any(|condition| condition.r#type == READY.r#type);
    let said = match verdict {
        Verdict::Alive { .. } => before.iter().find_map(without_network).unwrap_or(READY),
        // A node that has only registered has not missed anything yet: it becomes ready with its first heartbeat.
        Verdict::Lost if known => LOST,
        Verdict::Lost | Verdict::Undecided { .. } => return None,
    };
    (!is_said(before, said)).then_some(said)
}

fn is_said(conditions: &[Condition], said: Said<'_>) -> bool {
    conditions.iter().any(|it| {
        said == Said {
            r#type: &it.r#type,
            status: &it.status,
            reason: &it.reason,
            message: &it.message,
        }
    })
}

/// Such a node gets no new pods. Those that it has stay: it is not lost.
fn without_network(condition: &Condition) -> Option<Said<'_>> {
    let reason = Reason::NetworkUnavailable.as_str();
    let said = Said { r#type: READY.r#type, status: "False", reason, message: &condition.message };
    (condition.r#type == reason && condition.status == "True").then_some(said)
}

impl Change<'_> {
    fn apply(&self, now_ms: u64) -> Node {
        let mut node = self.record.node().cloned().unwrap_or_default();
        let all = &mut node.status.get_or_insert_default().conditions;
        for said in [self.ready, self.delayed].into_iter().flatten() {
            conditions::set(all, said, self.record.metadata().generation, now_ms);
        }
        if conditions::status(all, LOST.r#type) != LOST.status {
            all.retain(|condition| condition.r#type != EVICTION_DELAYED);
        }
        node
    }

    fn notes(&self, lease: Duration) -> impl Iterator<Item = Note> {
        let note = |reason, tone, message| Note {
            about: reference(self.record),
            source: NodeHealth::NAME,
            reason,
            message,
            tone,
        };
        let ready = self.ready.map(|said| match said.status {
            "True" => note("NodeReady", Tone::Normal, said.message.to_owned()),
            "False" => note("NodeNotReady", Tone::Warning, said.message.to_owned()),
            _ => note(
                "NodeLost",
                Tone::Warning,
                format!("{} of {} s", said.message, lease.as_secs()),
            ),
        });
        let delayed = self.delayed.filter(|said| said.status == "True");
        let delayed =
            delayed.map(|said| note(EVICTION_DELAYED, Tone::Warning, said.message.to_owned()));
        ready.into_iter().chain(delayed)
    }
}

/// Names the object in an event.
pub(crate) fn reference(record: &Record) -> ObjectReference {
    ObjectReference {
        kind: record.key.kind.to_string(),
        namespace: record.key.namespace.clone(),
        name: record.key.name.clone(),
        uid: record.metadata().uid.clone(),
    }
}

#[cfg(test)]
mod tests;
