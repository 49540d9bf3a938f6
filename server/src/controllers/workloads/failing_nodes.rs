//! Takes nodes out of the rotation on which nothing starts any more, with a taint that says why, and lets them try again after a
//! pause that grows. A node that fails every start at once looks idle, and would get all new pods. The last node that takes pods is
//! never tainted: there, pods at least say why they do not start, and start as soon as they can.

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
    selector::Selector,
    v1::{Node, Pod, PodSpec, Taint},
};
use boss_raft::state::{Record, View, feasible};

use super::{
    claims::controller_of,
    pods::{is_ready, millis, ready_since_ms},
};
use crate::{
    controllers::{
        driver::{Controller, Error, NextRun},
        events::{Note, Recorder, Tone},
        leader::{Leader, Write},
        upkeep::node_health::reference,
        was_written,
    },
    scan::scan,
};

/// The taint of such a node; its value is the reason of the latest failure.
pub(super) const TAINT: &str = "node.boss.dev/starts-fail";
/// Between two looks. A start takes milliseconds, so a node can fail many before the first.
const LOOK_INTERVAL: Duration = Duration::from_secs(3);
/// So many pods must have failed, of at least two owners: one workload may ask for what cannot be.
const FAILURES_MIN: usize = 3;
const OWNERS_MIN: usize = 2;
/// Older failures tell nothing of now.
const WINDOW_MS: u64 = 10 * 60 * 1_000;
/// Before a node is tried again; each time that it fails again at once, twice as long.
const PAUSE_FIRST_MS: u64 = 60 * 1_000;
const PAUSE_MAX_MS: u64 = 16 * PAUSE_FIRST_MS;

/// Watches over starts.
pub(crate) struct FailingNodes {
    leader: Leader,
    clock: Arc<dyn Clock>,
    events: Recorder,
    /// Nodes that are out, or were lately.
    pauses: BTreeMap<String, Pause>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Pause {
    /// When the node is, or was, tried again: earlier failures count no more.
    until_ms: u64,
    length_ms: u64,
}

/// What is to be done about a node.
#[derive(Debug, Clone, PartialEq)]
enum Act {
    /// Starts fail there: no new pods.
    TakeOut { reason: String, message: String, stuck: Vec<Arc<Record>> },
    /// It is tried again.
    BringBack,
}

impl FailingNodes {
    /// For one term.
    #[must_use]
    pub(crate) fn new(leader: Leader, clock: Arc<dyn Clock>, events: Recorder) -> Self {
        Self { leader, clock, events, pauses: BTreeMap::new() }
    }

    async fn carry_out(&mut self, node: &Arc<Record>, act: Act) -> Result<(), Error> {
        let Some(standing) = node.node() else { return Ok(()) };
        let (changed, stuck, reason, message, tone) = match act {
            Act::TakeOut { reason, message, stuck } => {
                (with_taint(standing, Some(&reason)), stuck, "StartsFail", message, Tone::Warning)
            }
            Act::BringBack => {
                let message = "it gets new pods again, to see whether they start".to_owned();
                (with_taint(standing, None), Vec::new(), "BackInRotation", message, Tone::Normal)
            }
        };
        // What has a workload is made anew, on a node that starts it.
        let writes = std::iter::once(Write::update(node, changed))
            .chain(stuck.iter().map(|pod| Write::delete(pod)))
            .collect();
        let outcomes = self.leader.write(writes).await?;
        if outcomes.first().map(|outcome| was_written(outcome, &node.key)).transpose()?
            == Some(true)
        {
            let about = reference(node);
            self.events.note(Note { about, source: Self::NAME, reason, message, tone });
        } else if !is_out(standing) {
            // The taint was not written: what has failed still counts.
            self.pauses.remove(&node.key.name);
        }
        Ok(())
    }
}

impl Controller for FailingNodes {
    const NAME: &'static str = "failing-nodes";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let now_ms = self.clock.unix_millis();
        self.pauses.retain(|name, _| view.get(&Key::cluster(Kind::Node, &**name)).is_some());
        for (node, act) in scan(&view, || plan(&view, &mut self.pauses, now_ms)) {
            self.carry_out(&node, act).await?;
        }
        let is_empty = view.list(Kind::Node, None).next().is_none();
        Ok(if is_empty { NextRun::OnChange } else { NextRun::Within(LOOK_INTERVAL) })
    }

    /// Pods change all the time: a look now and then costs less than one at each.
    async fn changed(&mut self) {
        let mut changes = self.leader.changes(&[Kind::Node]);
        let is_empty = self.leader.view().list(Kind::Node, None).next().is_none();
        if is_empty { changes.next().await } else { std::future::pending().await }
    }
}

fn plan(view: &View, pauses: &mut BTreeMap<String, Pause>, now_ms: u64) -> Vec<(Arc<Record>, Act)> {
    let suspects = suspects(view);
    let nodes = || view.list(Kind::Node, None).filter_map(|record| record.node());
    if suspects.is_empty() && !nodes().any(is_out) {
        return Vec::new();
    }
    let mut open = nodes().filter(|node| takes_pods(node)).count();
    let mut acts = Vec::new();
    for record in view.list(Kind::Node, None) {
        let Some(node) = record.node() else { continue };
        let name = &record.key.name;
        let pause = pauses.get(name).copied();
        if is_out(node) {
            // A leader that has just begun cannot know since when.
            let first = Pause { until_ms: now_ms + PAUSE_FIRST_MS, length_ms: PAUSE_FIRST_MS };
            let pause = pauses.entry(name.clone()).or_insert(first);
            if open == 0 && takes_pods(&with_taint(node, None)) {
                pause.until_ms = pause.until_ms.min(now_ms);
            }
            if pause.until_ms <= now_ms {
                acts.push((record.clone(), Act::BringBack));
            }
            continue;
        }
        let others = open - usize::from(takes_pods(node));
        if others == 0 || !suspects.contains(&**name) {
            continue;
        }
        let tried_ms = pause.map_or(0, |pause| pause.until_ms.min(now_ms));
        let since_ms = tried_ms.max(now_ms.saturating_sub(WINDOW_MS));
        let pods = view.pods_on_node(&NodeName::new(&**name));
        let Some(act) = judge(pods, since_ms) else { continue };
        // Who fails long after it was tried again has recovered in between.
        let again = pause.filter(|pause| now_ms < pause.until_ms + WINDOW_MS);
        let length_ms =
            again.map_or(PAUSE_FIRST_MS, |pause| (pause.length_ms * 2).min(PAUSE_MAX_MS));
        pauses.insert(name.clone(), Pause { until_ms: now_ms + length_ms, length_ms });
        open = others;
        acts.push((record.clone(), act));
    }
    acts
}

/// Whether a pod without tolerations can be scheduled to the node.
fn takes_pods(node: &Node) -> bool {
    let Some(status) = &node.status else { return false };
    let mut providers = status.runtime_capabilities.iter().flat_map(|all| &all.providers);
    feasible::is_for(&PodSpec::default(), node)
        && providers.any(|provider| provider.healthy)
        && status.conditions.iter().all(|condition| Pressure::told_by(condition).is_none())
}

/// The nodes with pods that they failed to start.
fn suspects(view: &View) -> BTreeSet<String> {
    let of_phase = |phase: PodPhase| {
        let selector = Selector::parse(Kind::Pod, "", &format!("status.phase={phase}"));
        selector.into_iter().flat_map(|selector| {
            let pods = view.candidates(Kind::Pod, None, &selector, None);
            pods.filter(|record| is_failing(record)).filter_map(|pod| pod.bound_to())
        })
    };
    let nodes = of_phase(PodPhase::Pending).chain(of_phase(PodPhase::Failed));
    nodes.map(|node| node.to_string()).collect()
}

/// Whether all that came to a node since then failed to start, and enough of it.
fn judge<'a>(pods: impl Iterator<Item = &'a Arc<Record>>, since_ms: u64) -> Option<Act> {
    let mut failed: Vec<(&Arc<Record>, &Pod)> = Vec::new();
    let mut started_ms = 0;
    for record in pods {
        let Some(pod) = record.pod() else { continue };
        started_ms = started_ms.max(worked_ms(pod));
        if is_failing(record) && placed_ms(pod) >= since_ms {
            failed.push((record, pod));
        }
    }
    // Something has started since: what failed before may be to blame itself.
    failed.retain(|(_, pod)| placed_ms(pod) > started_ms);
    let owners: BTreeSet<String> = failed.iter().map(|(record, _)| owner_of(record)).collect();
    if failed.len() < FAILURES_MIN || owners.len() < OWNERS_MIN {
        return None;
    }
    let (latest, pod) = failed.iter().max_by_key(|(_, pod)| placed_ms(pod))?;
    let status = pod.status.clone().unwrap_or_default();
    let count = failed.len();
    let message = format!(
        "{count} pods of {} owners could not start there and none could since, the latest {}: {}; it gets no new pods for a while",
        owners.len(),
        latest.key,
        status.message
    );
    let is_made_anew = |record: &Arc<Record>| {
        let owner = controller_of(record);
        !record.is_terminating()
            && owner.is_some_and(|owner| owner.kind != Kind::DaemonSet.as_str())
    };
    let stuck = failed.iter().map(|(record, _)| (*record).clone());
    let stuck = stuck.filter(|record| {
        is_made_anew(record)
            && record.pod().is_some_and(|pod| PodPhase::of(pod) == PodPhase::Pending)
    });
    Some(Act::TakeOut { reason: status.reason, message, stuck: stuck.collect() })
}

/// Whether the pod has never run, and the node is at fault. A pod can cause every other reason by itself, and agents of earlier
/// releases do not tell the two apart.
fn is_failing(record: &Record) -> bool {
    record.is_pod_that(|pod| pod.lacks_provider)
}

/// When the node is known to have worked because the pod has run: times of the leader's clock, as those of the failures.
fn worked_ms(pod: &Pod) -> u64 {
    let has_run = pod.status.as_ref().is_some_and(|status| status.runtime_ready_at.is_some());
    match has_run {
        true if is_ready(pod) => placed_ms(pod).max(ready_since_ms(pod)),
        true => placed_ms(pod),
        false => 0,
    }
}

fn placed_ms(pod: &Pod) -> u64 {
    time_ms(pod, |status| status.scheduled_at.as_ref())
}

fn time_ms(
    pod: &Pod,
    of: impl Fn(&boss_proto::v1::PodStatus) -> Option<&pbjson_types::Timestamp>,
) -> u64 {
    pod.status.as_ref().and_then(of).map_or(0, millis)
}

/// Pods without one are each their own.
fn owner_of(record: &Record) -> String {
    controller_of(record).map_or_else(|| record.uid().to_string(), |owner| owner.uid.clone())
}

fn is_out(node: &Node) -> bool {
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
