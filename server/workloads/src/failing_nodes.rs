//! Taints nodes on which pods keep failing to start, and removes the taint after an exponential
//! backoff. A node that fails every start immediately looks idle, and would otherwise attract all
//! new pods. The last schedulable node is never tainted: there, pods at least report why they do
//! not start, and start as soon as they can.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{
    ids::NodeName,
    intent::{PodPhase, Pressure, TaintEffect},
    key::Key,
    kind::Kind,
    lifetime::unix_ms as millis,
    selector::Selector,
    v1::{Node, Pod, PodSpec, Taint},
};
use boss_raft_state::{
    Record, View, feasible,
    summary::{is_ready, ready_since_ms},
};
use boss_server_controller::{
    Controller, Error, Leader, NextRun, Write,
    events::{EventType, NewEvent, Recorder, reference},
    was_written,
};
use boss_server_objects::scan::scan;

use super::ownership::controller_of;

/// The taint of a failing node. Its value is the reason of the latest failure.
pub(super) const TAINT: &str = "node.boss.dev/starts-fail";
/// The polling interval. A start takes milliseconds, so a node can fail many before it is noticed.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The minimum number of failed pods. They must have at least two owners, because one workload may
/// request something impossible.
const FAILURES_MIN: usize = 3;
const OWNERS_MIN: usize = 2;
/// The age after which a failure is ignored.
const WINDOW_MS: u64 = 10 * 60 * 1_000;
/// The initial backoff before a node is tried again. It doubles each time that the node fails again
/// soon.
const BACKOFF_INITIAL_MS: u64 = 60 * 1_000;
const BACKOFF_MAX_MS: u64 = 16 * BACKOFF_INITIAL_MS;

/// Detects nodes on which pods fail to start.
pub(crate) struct FailingNodes {
    leader: Leader,
    clock: Arc<dyn Clock>,
    events: Recorder,
    /// The backoff of each node that is or was recently tainted.
    backoffs: BTreeMap<String, NodeBackoff>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NodeBackoff {
    /// The time at which the taint is or was removed. Earlier failures are ignored.
    until_ms: u64,
    length_ms: u64,
}

/// The action to take on a node.
#[derive(Debug, Clone, PartialEq)]
enum NodeAction {
    /// Taint the node, because pods fail to start there.
    Taint { reason: String, message: String, stuck: Vec<Arc<Record>> },
    /// Remove the taint, so that the node is tried again.
    Untaint,
}

impl FailingNodes {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(leader: Leader, clock: Arc<dyn Clock>, events: Recorder) -> Self {
        Self { leader, clock, events, backoffs: BTreeMap::new() }
    }

    async fn execute(&mut self, node: &Arc<Record>, action: NodeAction) -> Result<(), Error> {
        let Some(current) = node.node() else { return Ok(()) };
        let (changed, stuck, reason, message, event_type) = match action {
            NodeAction::Taint { reason, message, stuck } => (
                with_taint(current, Some(&reason)),
                stuck,
                "StartsFail",
                message,
                EventType::Warning,
            ),
            NodeAction::Untaint => {
                let message =
                    "the node is schedulable again, to check whether pods can start".to_owned();
                (
                    with_taint(current, None),
                    Vec::new(),
                    "BackInRotation",
                    message,
                    EventType::Normal,
                )
            }
        };
        // Delete stuck pods that have a workload, so that they are recreated on a working node.
        let writes = std::iter::once(Write::update(node, changed))
            .chain(stuck.iter().map(|pod| Write::delete(pod)))
            .collect();
        let outcomes = self.leader.write(writes).await?;
        if outcomes.first().map(|outcome| was_written(outcome, &node.key)).transpose()?
            == Some(true)
        {
            let involved_object = reference(node);
            self.events.record(NewEvent {
                involved_object,
                source: Self::NAME,
                reason,
                message,
                event_type,
            });
        } else if !is_tainted(current) {
            // The taint was not written, so the failures still count.
            self.backoffs.remove(&node.key.name);
        }
        Ok(())
    }
}

impl Controller for FailingNodes {
    const NAME: &'static str = "failing-nodes";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let now_ms = self.clock.unix_millis();
        self.backoffs.retain(|name, _| view.get(&Key::cluster(Kind::Node, &**name)).is_some());
        for (node, action) in scan(&view, || plan(&view, &mut self.backoffs, now_ms)) {
            self.execute(&node, action).await?;
        }
        let is_empty = view.list(Kind::Node, None).next().is_none();
        Ok(if is_empty { NextRun::OnChange } else { NextRun::Within(POLL_INTERVAL) })
    }

    /// Waits only for the first node. Pods change constantly, so polling is cheaper than reacting
    /// to each change.
    async fn changed(&mut self) {
        let mut changes = self.leader.changes(&[Kind::Node]);
        let is_empty = self.leader.view().list(Kind::Node, None).next().is_none();
        if is_empty { changes.next().await } else { std::future::pending().await }
    }
}

fn plan(
    view: &View,
    backoffs: &mut BTreeMap<String, NodeBackoff>,
    now_ms: u64,
) -> Vec<(Arc<Record>, NodeAction)> {
    let suspects = nodes_with_failures(view);
    let nodes = || view.list(Kind::Node, None).filter_map(|record| record.node());
    if suspects.is_empty() && !nodes().any(is_tainted) {
        return Vec::new();
    }
    let mut schedulable = nodes().filter(|node| is_schedulable(node)).count();
    let mut actions = Vec::new();
    for record in view.list(Kind::Node, None) {
        let Some(node) = record.node() else { continue };
        let name = &record.key.name;
        let backoff = backoffs.get(name).copied();
        if is_tainted(node) {
            // A new leader does not know when the taint was added.
            let first = NodeBackoff {
                until_ms: now_ms + BACKOFF_INITIAL_MS,
                length_ms: BACKOFF_INITIAL_MS,
            };
            let backoff = backoffs.entry(name.clone()).or_insert(first);
            if schedulable == 0 && is_schedulable(&with_taint(node, None)) {
                backoff.until_ms = backoff.until_ms.min(now_ms);
            }
            if backoff.until_ms <= now_ms {
                actions.push((record.clone(), NodeAction::Untaint));
            }
            continue;
        }
        let others = schedulable - usize::from(is_schedulable(node));
        if others == 0 || !suspects.contains(&**name) {
            continue;
        }
        let retried_ms = backoff.map_or(0, |backoff| backoff.until_ms.min(now_ms));
        let since_ms = retried_ms.max(now_ms.saturating_sub(WINDOW_MS));
        let pods = view.pods_on_node(&NodeName::new(&**name));
        let Some(action) = evaluate(pods, since_ms) else { continue };
        // A node that fails long after its retry has recovered in between, so the backoff starts
        // over.
        let recent = backoff.filter(|backoff| now_ms < backoff.until_ms + WINDOW_MS);
        let length_ms = recent
            .map_or(BACKOFF_INITIAL_MS, |backoff| (backoff.length_ms * 2).min(BACKOFF_MAX_MS));
        backoffs.insert(name.clone(), NodeBackoff { until_ms: now_ms + length_ms, length_ms });
        schedulable = others;
        actions.push((record.clone(), action));
    }
    actions
}

/// Returns whether a pod without tolerations can be scheduled to the node.
fn is_schedulable(node: &Node) -> bool {
    let Some(status) = &node.status else { return false };
    let mut providers =
        status.runtime_capabilities.iter().flat_map(|capabilities| &capabilities.providers);
    feasible::is_eligible(&PodSpec::default(), node)
        && providers.any(|provider| provider.healthy)
        && status.conditions.iter().all(|condition| Pressure::told_by(condition).is_none())
}

/// Returns the nodes that have pods they failed to start.
fn nodes_with_failures(view: &View) -> BTreeSet<String> {
    let nodes_in_phase = |phase: PodPhase| {
        let selector = Selector::parse(Kind::Pod, "", &format!("status.phase={phase}"));
        selector.into_iter().flat_map(|selector| {
            let pods = view.candidates(Kind::Pod, None, &selector, None);
            pods.filter(|record| is_failing(record)).filter_map(|pod| pod.bound_to())
        })
    };
    let nodes = nodes_in_phase(PodPhase::Pending).chain(nodes_in_phase(PodPhase::Failed));
    nodes.map(|node| node.to_string()).collect()
}

/// Returns the taint action if enough pods bound since `since_ms` failed to start, and none has
/// started after them.
fn evaluate<'a>(pods: impl Iterator<Item = &'a Arc<Record>>, since_ms: u64) -> Option<NodeAction> {
    let mut failed: Vec<(&Arc<Record>, &Pod)> = Vec::new();
    let mut started_ms = 0;
    for record in pods {
        let Some(pod) = record.pod() else { continue };
        started_ms = started_ms.max(last_success_ms(pod));
        if is_failing(record) && scheduled_ms(pod) >= since_ms {
            failed.push((record, pod));
        }
    }
    // Ignore failures before the last successful start, which the pods themselves may have caused.
    failed.retain(|(_, pod)| scheduled_ms(pod) > started_ms);
    let owners: BTreeSet<String> = failed.iter().map(|(record, _)| owner_of(record)).collect();
    if failed.len() < FAILURES_MIN || owners.len() < OWNERS_MIN {
        return None;
    }
    let (latest, pod) = failed.iter().max_by_key(|(_, pod)| scheduled_ms(pod))?;
    let status = pod.status.clone().unwrap_or_default();
    let count = failed.len();
    let message = format!(
        "{count} pods of {} owners failed to start and none has started since (latest {}: {}); the node is temporarily unschedulable",
        owners.len(),
        latest.key,
        status.message
    );
    let is_replaceable = |record: &Arc<Record>| {
        let owner = controller_of(record);
        !record.is_terminating()
            && owner.is_some_and(|owner| owner.kind != Kind::DaemonSet.as_str())
    };
    let stuck = failed.iter().map(|(record, _)| (*record).clone());
    let stuck = stuck.filter(|record| {
        is_replaceable(record)
            && record.pod().is_some_and(|pod| PodPhase::of(pod) == PodPhase::Pending)
    });
    Some(NodeAction::Taint { reason: status.reason, message, stuck: stuck.collect() })
}

/// Returns whether a node failure has prevented the pod from starting. A pod can cause every other
/// failure reason itself, and older agents do not distinguish the two.
fn is_failing(record: &Record) -> bool {
    record.is_pod_matching(|pod| pod.lacks_provider)
}

/// Returns the latest time at which this pod shows that its node was working, or 0 if the pod never
/// ran. Like the failure times, the result is on the leader's clock.
fn last_success_ms(pod: &Pod) -> u64 {
    let has_run = pod.status.as_ref().is_some_and(|status| status.runtime_ready_at.is_some());
    if !has_run {
        return 0;
    }
    if is_ready(pod) { scheduled_ms(pod).max(ready_since_ms(pod)) } else { scheduled_ms(pod) }
}

fn scheduled_ms(pod: &Pod) -> u64 {
    time_ms(pod, |status| status.scheduled_at.as_ref())
}

fn time_ms(
    pod: &Pod,
    field: impl Fn(&boss_proto::v1::PodStatus) -> Option<&pbjson_types::Timestamp>,
) -> u64 {
    pod.status.as_ref().and_then(field).map_or(0, millis)
}

/// Returns the uid of the pod's controller, or its own uid if it has none.
fn owner_of(record: &Record) -> String {
    controller_of(record).map_or_else(|| record.uid().to_string(), |owner| owner.uid.clone())
}

fn is_tainted(node: &Node) -> bool {
    node.spec.iter().flat_map(|spec| &spec.taints).any(|taint| taint.key == TAINT)
}

fn with_taint(node: &Node, reason: Option<&str>) -> Node {
    let mut node = node.clone();
    let taints = &mut node.spec.get_or_insert_default().taints;
    taints.retain(|taint| taint.key != TAINT);
    taints.extend(reason.map(|reason| Taint {
        key: TAINT.to_owned(),
        value: reason.to_owned(),
        effect: TaintEffect::NoSchedule.to_string(),
    }));
    node
}

#[cfg(test)]
mod tests;
