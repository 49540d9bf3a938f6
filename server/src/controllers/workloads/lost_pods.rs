//! Pods whose node does not answer or is gone: what is known of them is said, and nothing more. Their agent corrects
//! it when it comes back. While the eviction of a node's pods is delayed they only stop being ready: the phase Unknown would have
//! them recreated.

use std::{collections::HashMap, sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{
    ids::{NodeName, Revision},
    intent::{PodPhase, Reason},
    key::Key,
    kind::Kind,
    v1::Pod,
};
use boss_raft::state::{Record, View};

use super::disruption;
use crate::controllers::{
    conditions,
    driver::{Controller, Error, NextRun},
    events::{Note, Recorder, Tone},
    leader::{Leader, Write},
    node_changes::{NodeChanges, conditions_of},
    upkeep::node_health::{EVICTION_DELAYED, reference},
    was_written,
};

/// After a write that came too late, because somebody else wrote about the pod at the same time.
const PAUSE: Duration = Duration::from_secs(1);
/// No further node is begun when so many writes are planned: all nodes may be lost at once.
const WRITES_MAX: usize = 1_024;

/// Marks the pods of lost and missing nodes.
pub(crate) struct LostPods {
    leader: Leader,
    changes: NodeChanges,
    clock: Arc<dyn Clock>,
    events: Recorder,
    /// Nodes whose pods are all marked, with the revision of the node then; none for one that is gone.
    done: HashMap<NodeName, Option<Revision>>,
}

impl LostPods {
    /// For one term.
    #[must_use]
    pub(crate) fn new(leader: Leader, clock: Arc<dyn Clock>, events: Recorder) -> Self {
        // Not pods: a pod is bound only to a node that is ready, so that only a change of the node can lose it. It also
        // keeps us from arguing with an agent that can write but whose heartbeats do not arrive.
        let changes = NodeChanges::new(&leader);
        Self { leader, changes, clock, events, done: HashMap::new() }
    }
}

impl Controller for LostPods {
    const NAME: &'static str = "lost-pods";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let now_ms = self.clock.unix_millis();
        let absent: HashMap<_, _> = absent_nodes(&view).collect();
        self.done.retain(|name, revision| absent.get(name) == Some(&*revision));
        let (mut begun, mut found) = (Vec::new(), Vec::new());
        for (name, revision) in absent {
            if found.len() < WRITES_MAX && !self.done.contains_key(name) {
                let pods = view.pods_on_node(name);
                found.extend(pods.filter_map(|pod| Some((pod, judge(&view, pod, now_ms)?))));
                begun.push((name.clone(), revision));
            }
        }
        let writes = found.iter().map(|(record, act)| act.write(record)).collect();
        let outcomes = self.leader.write(writes).await?;
        let mut conflicts = Vec::new();
        for (outcome, (record, act)) in outcomes.iter().zip(&found) {
            match was_written(outcome, &record.key)? {
                true => act.note(record).into_iter().for_each(|note| self.events.note(note)),
                false => conflicts.extend(record.bound_to()),
            }
        }
        self.done.extend(begun.into_iter().filter(|(name, _)| !conflicts.contains(name)));
        if found.len() >= WRITES_MAX {
            return Ok(NextRun::Within(Duration::ZERO));
        }
        // Pods of a node that is gone may still be deleted, which no revision of a node tells.
        self.done.retain(|_, revision| revision.is_some());
        Ok(if conflicts.is_empty() { NextRun::OnChange } else { NextRun::Within(PAUSE) })
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

/// Nodes with pods that are gone or do not answer, and their revisions.
fn absent_nodes(view: &View) -> impl Iterator<Item = (&NodeName, Option<Revision>)> {
    view.nodes_in_use().filter_map(move |name| {
        let node = view.get(&Key::cluster(Kind::Node, name.as_str()));
        node.is_none_or(|it| is_lost(it)).then(|| (name, node.map(|it| it.revision)))
    })
}

/// What is to be done about a pod.
#[derive(Debug)]
enum Act {
    /// Its node does not answer, like many others: it gets no more traffic, and is not given up.
    NotReady(Box<Pod>),
    /// Its node does not answer: nobody knows.
    Unknown(Box<Pod>),
    /// Its node is gone for good: it has failed.
    Failed(Box<Pod>),
    /// Its node is gone and it was to be deleted: nobody is left to wait for.
    Delete,
}

impl Act {
    fn write(&self, seen: &Record) -> Write {
        match self {
            Self::NotReady(pod) | Self::Unknown(pod) | Self::Failed(pod) => {
                Write::status(seen, Pod::clone(pod))
            }
            Self::Delete => Write::delete(seen),
        }
    }

    fn note(&self, record: &Record) -> Option<Note> {
        let (reason, message) = match self {
            // The node has an event.
            Self::NotReady(_) => return None,
            Self::Unknown(pod) => ("NodeLost", message(pod)),
            Self::Failed(pod) => ("NodeGone", message(pod)),
            Self::Delete => {
                ("Removed", "its node is gone, so that nothing is left to stop".to_owned())
            }
        };
        Some(Note {
            about: reference(record),
            source: LostPods::NAME,
            reason,
            message,
            tone: Tone::Warning,
        })
    }
}

fn message(pod: &Pod) -> String {
    pod.status.as_ref().map(|status| status.message.clone()).unwrap_or_default()
}

fn judge(view: &View, record: &Record, now_ms: u64) -> Option<Act> {
    let is_open = record.is_pod_that(|pod| pod.is_terminating || !pod.phase.is_terminal());
    is_open.then(|| record.look_at_pod(|pod| judge_pod(view, record, pod, now_ms)))?
}

fn judge_pod(view: &View, record: &Record, pod: &Pod, now_ms: u64) -> Option<Act> {
    let name = record.bound_to()?;
    let is_held = pod.metadata.as_ref().is_some_and(|metadata| !metadata.finalizers.is_empty());
    let phase = PodPhase::of(pod);
    match view.get(&Key::cluster(Kind::Node, name.as_str())) {
        // The owner of a finalizer waits for the pod's end, and the pod goes with its last finalizer.
        None if record.is_terminating() && !is_held => Some(Act::Delete),
        None if !phase.is_terminal() => Some(Act::Failed(Box::new(failed(pod, &name, now_ms)))),
        Some(node) if is_lost(node) && !phase.is_terminal() && phase != PodPhase::Unknown => {
            match condition(node, EVICTION_DELAYED) {
                "True" => Some(Act::NotReady(Box::new(not_ready(pod, &name, now_ms)?))),
                _ => Some(Act::Unknown(Box::new(unknown(pod, &name, now_ms)))),
            }
        }
        None | Some(_) => None,
    }
}

fn is_lost(node: &Record) -> bool {
    condition(node, "Ready") == "Unknown"
}

fn condition<'a>(node: &'a Record, r#type: &str) -> &'a str {
    node.node().map_or("", |node| conditions::status(conditions_of(node), r#type))
}

/// `None` if it is not ready anyway.
fn not_ready(pod: &Pod, node: &NodeName, now_ms: u64) -> Option<Pod> {
    if conditions::status(&pod.status.as_ref()?.conditions, "Ready") != "True" {
        return None;
    }
    let mut changed = pod.clone();
    changed.status.as_mut()?.conditions = unknown(pod, node, now_ms).status?.conditions;
    Some(changed)
}

fn unknown(pod: &Pod, node: &NodeName, now_ms: u64) -> Pod {
    let why = format!("node {node} does not answer; the pod may still run there");
    with_status(pod, PodPhase::Unknown, &why, now_ms)
}

fn failed(pod: &Pod, node: &NodeName, now_ms: u64) -> Pod {
    let why = format!("node {node} no longer exists");
    let mut pod = with_status(pod, PodPhase::Failed, &why, now_ms);
    disruption::mark(&mut pod, "DeletionByPodGC", &why, now_ms);
    pod
}

fn with_status(pod: &Pod, phase: PodPhase, why: &str, now_ms: u64) -> Pod {
    let mut pod = pod.clone();
    let generation = pod.metadata.as_ref().map_or(0, |metadata| metadata.generation);
    let status = pod.status.get_or_insert_default();
    status.phase = phase.to_string();
    status.reason = Reason::StatusUnknown.to_string();
    why.clone_into(&mut status.message);
    let said = conditions::Said {
        r#type: "Ready",
        status: "Unknown",
        reason: Reason::StatusUnknown.as_str(),
        message: why,
    };
    if status.conditions.iter().any(|condition| condition.r#type == said.r#type) {
        conditions::set(&mut status.conditions, said, generation, now_ms);
    }
    pod
}

#[cfg(test)]
mod tests;
