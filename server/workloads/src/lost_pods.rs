//! Updates the status of pods whose node is unreachable or deleted. Their agent corrects it when it
//! returns. While a node's eviction is delayed, its pods only become unready, because the phase
//! Unknown would get them recreated.

use std::{collections::HashMap, sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{
    ids::{NodeName, Revision},
    intent::{PodPhase, Reason},
    key::Key,
    kind::Kind,
    v1::Pod,
};
use boss_raft_state::{Record, View};
use boss_server_controller::{
    Controller, Error, Leader, NextRun, Write, conditions, disruption,
    events::{EventType, NewEvent, Recorder, reference},
    node_changes::{NodeChanges, conditions_of},
    was_written,
};
use boss_server_objects::nodes::EVICTION_DELAYED;

/// The delay before retrying a write that conflicted with another write to the pod.
const CONFLICT_BACKOFF: Duration = Duration::from_secs(1);
/// A round processes no more nodes once it has planned this many writes. This bounds the round when
/// all nodes are lost at once.
const WRITES_MAX: usize = 1_024;

/// Marks the pods of lost and missing nodes.
pub(crate) struct LostPods {
    leader: Leader,
    changes: NodeChanges,
    clock: Arc<dyn Clock>,
    events: Recorder,
    /// The nodes whose pods are all marked, with the node's revision at that time; `None` for a
    /// deleted node.
    marked_nodes: HashMap<NodeName, Option<Revision>>,
}

impl LostPods {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(leader: Leader, clock: Arc<dyn Clock>, events: Recorder) -> Self {
        // Watch only nodes: a pod is bound only to a ready node, so only a node change can make it
        // lost. This also avoids fighting with an agent that can write but whose heartbeats do not
        // arrive.
        let changes = NodeChanges::new(&leader);
        Self { leader, changes, clock, events, marked_nodes: HashMap::new() }
    }
}

impl Controller for LostPods {
    const NAME: &'static str = "lost-pods";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let now_ms = self.clock.unix_millis();
        let absent: HashMap<_, _> = absent_nodes(&view).collect();
        self.marked_nodes.retain(|name, revision| absent.get(name) == Some(&*revision));
        let mut processed = Vec::new();
        let mut planned = Vec::new();
        for (name, revision) in absent {
            if planned.len() < WRITES_MAX && !self.marked_nodes.contains_key(name) {
                let pods = view.pods_on_node(name);
                planned.extend(pods.filter_map(|pod| Some((pod, evaluate(&view, pod, now_ms)?))));
                processed.push((name.clone(), revision));
            }
        }
        let writes = planned.iter().map(|(record, action)| action.write(record)).collect();
        let outcomes = self.leader.write(writes).await?;
        let mut conflicts = Vec::new();
        for (outcome, (record, action)) in outcomes.iter().zip(&planned) {
            if was_written(outcome, &record.key)? {
                action.event(record).into_iter().for_each(|event| self.events.record(event))
            } else {
                conflicts.extend(record.bound_to())
            }
        }
        self.marked_nodes
            .extend(processed.into_iter().filter(|(name, _)| !conflicts.contains(name)));
        if planned.len() >= WRITES_MAX {
            return Ok(NextRun::Within(Duration::ZERO));
        }
        // Recheck deleted nodes on the next reconcile. Their pods may start terminating later, and
        // there is no node revision to invalidate the entry.
        self.marked_nodes.retain(|_, revision| revision.is_some());
        Ok(if conflicts.is_empty() { NextRun::OnChange } else { NextRun::Within(CONFLICT_BACKOFF) })
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

/// Returns the deleted or unreachable nodes that have pods, with their revisions.
fn absent_nodes(view: &View) -> impl Iterator<Item = (&NodeName, Option<Revision>)> {
    view.nodes_in_use().filter_map(move |name| {
        let node = view.get(&Key::cluster(Kind::Node, name.as_str()));
        node.is_none_or(|node| is_lost(node)).then(|| (name, node.map(|node| node.revision)))
    })
}

/// The action to take on a pod.
#[derive(Debug)]
enum PodAction {
    /// The node is unreachable, like many others: the pod gets no more traffic, but is not
    /// replaced.
    NotReady(Box<Pod>),
    /// The node is unreachable, so the pod's state is unknown.
    Unknown(Box<Pod>),
    /// The node is deleted, so the pod has failed.
    Failed(Box<Pod>),
    /// The node is deleted and the pod is terminating, so there is no agent to wait for.
    Delete,
}

impl PodAction {
    fn write(&self, observed: &Record) -> Write {
        match self {
            Self::NotReady(pod) | Self::Unknown(pod) | Self::Failed(pod) => {
                Write::status(observed, Pod::clone(pod))
            }
            Self::Delete => Write::delete(observed),
        }
    }

    fn event(&self, record: &Record) -> Option<NewEvent> {
        let (reason, message) = match self {
            // The node already has an event for this.
            Self::NotReady(_) => return None,
            Self::Unknown(pod) => ("NodeLost", message(pod)),
            Self::Failed(pod) => ("NodeGone", message(pod)),
            Self::Delete => {
                ("Removed", "its node was deleted, so there is nothing left to stop".to_owned())
            }
        };
        Some(NewEvent {
            involved_object: reference(record),
            source: LostPods::NAME,
            reason,
            message,
            event_type: EventType::Warning,
        })
    }
}

fn message(pod: &Pod) -> String {
    pod.status.as_ref().map(|status| status.message.clone()).unwrap_or_default()
}

fn evaluate(view: &View, record: &Record, now_ms: u64) -> Option<PodAction> {
    let needs_check = record.is_pod_matching(|pod| pod.is_terminating || !pod.phase.is_terminal());
    needs_check.then(|| record.inspect_pod(|pod| evaluate_pod(view, record, pod, now_ms)))?
}

fn evaluate_pod(view: &View, record: &Record, pod: &Pod, now_ms: u64) -> Option<PodAction> {
    let name = record.bound_to()?;
    let has_finalizers =
        pod.metadata.as_ref().is_some_and(|metadata| !metadata.finalizers.is_empty());
    let phase = PodPhase::of(pod);
    match view.get(&Key::cluster(Kind::Node, name.as_str())) {
        // The owner of a finalizer waits for the pod to terminate, and removing the last finalizer
        // deletes the pod.
        None if record.is_terminating() && !has_finalizers => Some(PodAction::Delete),
        None if !phase.is_terminal() => {
            Some(PodAction::Failed(Box::new(mark_failed(pod, &name, now_ms))))
        }
        Some(node) if is_lost(node) && !phase.is_terminal() && phase != PodPhase::Unknown => {
            match condition(node, EVICTION_DELAYED) {
                "True" => Some(PodAction::NotReady(Box::new(mark_not_ready(pod, &name, now_ms)?))),
                _ => Some(PodAction::Unknown(Box::new(mark_unknown(pod, &name, now_ms)))),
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

/// Returns the pod marked as not ready; `None` if it already is.
fn mark_not_ready(pod: &Pod, node: &NodeName, now_ms: u64) -> Option<Pod> {
    if conditions::status(&pod.status.as_ref()?.conditions, "Ready") != "True" {
        return None;
    }
    let mut changed = pod.clone();
    changed.status.as_mut()?.conditions = mark_unknown(pod, node, now_ms).status?.conditions;
    Some(changed)
}

fn mark_unknown(pod: &Pod, node: &NodeName, now_ms: u64) -> Pod {
    let message = format!("node {node} is unreachable; the pod may still be running");
    with_status(pod, PodPhase::Unknown, &message, now_ms)
}

fn mark_failed(pod: &Pod, node: &NodeName, now_ms: u64) -> Pod {
    let message = format!("node {node} no longer exists");
    let mut pod = with_status(pod, PodPhase::Failed, &message, now_ms);
    disruption::set_disruption_target(&mut pod, "DeletionByPodGC", &message, now_ms);
    pod
}

fn with_status(pod: &Pod, phase: PodPhase, message: &str, now_ms: u64) -> Pod {
    let mut pod = pod.clone();
    let generation = pod.metadata.as_ref().map_or(0, |metadata| metadata.generation);
    let status = pod.status.get_or_insert_default();
    status.phase = phase.to_string();
    status.reason = Reason::StatusUnknown.to_string();
    message.clone_into(&mut status.message);
    let desired = conditions::DesiredCondition {
        r#type: "Ready",
        status: "Unknown",
        reason: Reason::StatusUnknown.as_str(),
        message,
    };
    if status.conditions.iter().any(|condition| condition.r#type == desired.r#type) {
        conditions::set(&mut status.conditions, desired, generation, now_ms);
    }
    pod
}

#[cfg(test)]
mod tests;
