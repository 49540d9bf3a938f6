//! Keeps one pod of a template on each eligible node. Eligibility ignores the other pods on the
//! node: a pod that does not fit stays pending. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use boss_proto::{
    intent::TaintEffect,
    key::Key,
    kind::Kind,
    object::Resource,
    percent::Count,
    v1::{DaemonSet, DaemonSetSpec, DaemonSetStatus, Node, PodSpec, PodTemplateSpec, Toleration},
};
use boss_raft_state::{
    ApplyVersion, Event, EventKind, Record, View,
    feasible::{self, NodeUsage, Rejected, UNSCHEDULABLE_TAINT},
};
use boss_server_objects::pods::is_active;

use super::{
    failing_nodes, ownership,
    plan::{Action, Plan, PlanInput},
    pods::{self, created_ms, template_hash},
    reconciler::Workload,
    revisions::{Revisions, TEMPLATE_HASH, hash_label},
};

/// The label with which a pod selects its node. Other tools rely on it too.
const HOSTNAME: &str = "kubernetes.io/hostname";
/// The minimum time between a pod's creation and its replacement after it terminates.
const REPLACE_BACKOFF_MS: u64 = 10_000;
/// The cost of checking one node's eligibility, in visited pods.
const VISITS_PER_NODE: usize = 4;

/// The DaemonSet controller.
pub(crate) struct DaemonSets;

/// The DaemonSet's state on one node.
#[derive(Default)]
struct NodeState<'v> {
    /// Whether the node should run a pod.
    should_run: bool,
    /// Whether an existing pod may stay, even if no new one would be created.
    may_stay: bool,
    /// Whether the node is cordoned and older servers would not bind a replacement to it.
    is_cordon_blocked: bool,
    pods: Vec<&'v Arc<Record>>,
}

impl Workload for DaemonSets {
    const NAME: &'static str = "daemon-sets";
    const KIND: Kind = Kind::DaemonSet;
    const OWNS: &'static [Kind] = &[Kind::Pod, Kind::Node];

    fn plan(input: PlanInput<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(set) = DaemonSet::from_object(&input.record.object) else { return plan };
        let Some(spec) = set.spec.as_ref().filter(|_| !input.record.is_terminating()) else {
            return plan;
        };
        let Some(template) = &spec.template else { return plan };
        let owned_pods = ownership::claim(input.view, input.record, Kind::Pod, &mut plan);
        let node_states = node_states(input, template, &owned_pods, &mut plan);
        plan.visited += node_states.len() * VISITS_PER_NODE;
        let hash = template_hash(template);
        if input.view.apply_version() >= ApplyVersion::WITH_SERVICES {
            let used = owned_pods.iter().map(|pod| hash_label(pod)).chain([&*hash]).collect();
            let revisions = Revisions::sync(input, template, &hash, &mut plan);
            revisions.prune(spec.revision_history_limit, &used, &mut plan);
        }
        let surge = max_surge(spec, &node_states);
        node_states.iter().for_each(|(node, state)| {
            reconcile_node(input, template, &hash, (node, state), surge > 0, &mut plan)
        });
        if surge > 0 {
            surge_new_pods(input, spec, &hash, &node_states, surge, &mut plan);
        } else if spec.update_strategy.as_ref().is_none_or(|strategy| strategy.r#type != "OnDelete")
        {
            replace_old_pods(input, spec, &hash, &node_states, &mut plan);
        }
        let status = status_of(input, set, spec, &hash, &node_states, &mut plan);
        if set.status.as_ref() != Some(&status) {
            let changed = DaemonSet { status: Some(status), ..set.clone() };
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }

    fn affected_by(view: &View, event: &Event) -> Option<Vec<Key>> {
        if event.record.kind() != Kind::Node {
            return None;
        }
        let mut sets = view.list(Self::KIND, None).peekable();
        let is_relevant = sets.peek().is_some() && affects_pods(event);
        Some(if is_relevant { sets.map(|set| set.key.clone()).collect() } else { Vec::new() })
    }
}

/// Returns whether a node change affects which pods belong there. Most agent writes do not.
fn affects_pods(event: &Event) -> bool {
    let (Some(previous), EventKind::Modified) = (&event.previous, event.kind) else { return true };
    let relevant_fields = |record: &Record| {
        let node = record.node()?;
        let reported = node.status.as_ref().and_then(|status| status.runtime_capabilities.as_ref());
        let mut providers =
            reported.map(|capabilities| capabilities.providers.clone()).unwrap_or_default();
        providers.iter_mut().for_each(|provider| provider.start_latency_us = 0);
        let labels = record.metadata().labels.clone();
        Some((node.spec.clone(), labels, record.is_terminating(), providers))
    };
    relevant_fields(previous) != relevant_fields(&event.record)
}

/// Returns whether pods can be bound to cordoned nodes, which older servers never do.
fn can_bind_to_cordoned_nodes(view: &View) -> bool {
    view.apply_version() >= ApplyVersion::WITH_DISRUPTION_BUDGETS
}

/// Returns the state of every node, including deleted ones that pods still name.
fn node_states<'v>(
    input: PlanInput<'v>,
    template: &PodTemplateSpec,
    owned_pods: &[&'v Arc<Record>],
    plan: &mut Plan,
) -> BTreeMap<String, NodeState<'v>> {
    let mut states: BTreeMap<String, NodeState<'v>> = BTreeMap::new();
    let pod = template.spec.clone().unwrap_or_default();
    for record in input.view.list(Kind::Node, None) {
        let Some(node) = record.node() else { continue };
        let rejected =
            feasible::feasible(&pod, node, &NodeUsage::default()).err().unwrap_or_default();
        let should_run = rejected.iter().all(is_temporary);
        let may_stay = !rejected.iter().any(removes_pod);
        let is_cordon_blocked =
            feasible::is_cordoned(node) && !can_bind_to_cordoned_nodes(input.view);
        let state = NodeState { should_run, may_stay, is_cordon_blocked, pods: Vec::new() };
        states.insert(record.key.name.clone(), state);
        if should_run && record.metadata().labels.get(HOSTNAME) != Some(&record.key.name) {
            plan.add(Action::Update(record.clone(), with_hostname(node, &record.key.name)));
        }
    }
    for record in owned_pods.iter().copied() {
        states.entry(node_of(record)).or_default().pods.push(record);
    }
    states
}

/// Returns whether the rejection is temporary. If so, the pod is still created, and stays pending
/// until the node can accept it.
fn is_temporary(rejected: &Rejected) -> bool {
    match rejected {
        Rejected::Unschedulable
        | Rejected::NotReady
        | Rejected::Resources { .. }
        | Rejected::ExtendedResource { .. }
        | Rejected::Full { .. } => true,
        Rejected::Taint { taint } => taint.starts_with(failing_nodes::TAINT),
        _ => false,
    }
}

/// Returns whether an existing pod must be deleted. A NoSchedule taint or an unhealthy provider
/// only keeps new pods away.
fn removes_pod(rejected: &Rejected) -> bool {
    match rejected {
        Rejected::Terminating
        | Rejected::Selector { .. }
        | Rejected::Affinity
        | Rejected::Region { .. } => true,
        Rejected::Taint { taint } => taint.ends_with(TaintEffect::NoExecute.as_str()),
        _ => false,
    }
}

fn with_hostname(node: &Node, name: &str) -> boss_proto::v1::Object {
    let mut node = node.clone();
    let labels = &mut node.metadata.get_or_insert_default().labels;
    labels.insert(HOSTNAME.to_owned(), name.to_owned());
    node.into_object()
}

/// Returns the node that the pod is bound to or selects.
fn node_of(record: &Record) -> String {
    let selected =
        || record.inspect_pod(|pod| pod.spec.as_ref()?.node_selector.get(HOSTNAME).cloned());
    record.bound_to().map(|node| node.to_string()).or_else(selected).unwrap_or_default()
}

/// Ensures one pod on an eligible node, and none on others. With a surge, a node may have a pod of
/// the current template beside an old one.
fn reconcile_node(
    input: PlanInput<'_>,
    template: &PodTemplateSpec,
    hash: &str,
    (node, state): (&str, &NodeState<'_>),
    has_surge: bool,
    plan: &mut Plan,
) {
    let mut active: Vec<_> =
        state.pods.iter().copied().filter(|record| is_active(record)).collect();
    active.sort_by_key(|record| (created_ms(record), &record.key));
    let terminated =
        state.pods.iter().copied().filter(|record| !record.is_terminating() && !is_active(record));
    let terminated: Vec<_> = terminated.collect();
    let mut kept = BTreeSet::new();
    for record in active {
        if !state.may_stay || !kept.insert(has_surge && is_current(record, hash)) {
            plan.delete(record);
        }
    }
    if !state.should_run {
        return terminated.iter().for_each(|record| plan.delete(record));
    }
    // Create the next pod only after the previous one is removed, because both may need the same
    // port or file.
    let has_no_pods = state.pods.is_empty();
    if has_no_pods && input.may_create() {
        plan.create(pod_for(input, template, hash, node));
    }
    for record in terminated {
        let replace_at_ms = created_ms(record) + REPLACE_BACKOFF_MS;
        if replace_at_ms <= input.now_ms {
            plan.delete(record);
        } else {
            plan.requeue_at(Some(replace_at_ms));
        }
    }
}

fn pod_for(
    input: PlanInput<'_>,
    template: &PodTemplateSpec,
    hash: &str,
    node: &str,
) -> boss_proto::v1::Pod {
    let mut pod = pods::from_template(input.record, template);
    let labels = &mut pod.metadata.get_or_insert_default().labels;
    labels.insert(TEMPLATE_HASH.to_owned(), hash.to_owned());
    let spec = pod.spec.get_or_insert_default();
    spec.node_selector.insert(HOSTNAME.to_owned(), node.to_owned());
    if can_bind_to_cordoned_nodes(input.view) {
        tolerate_cordon(spec);
    }
    pod
}

fn tolerate_cordon(spec: &mut PodSpec) {
    if !feasible::tolerates_cordon(spec) {
        spec.tolerations.push(Toleration {
            key: UNSCHEDULABLE_TAINT.to_owned(),
            operator: "Exists".to_owned(),
            effect: TaintEffect::NoSchedule.to_string(),
            ..Toleration::default()
        });
    }
}

fn is_current(record: &Record, hash: &str) -> bool {
    hash_label(record) == hash
}

fn is_available(input: PlanInput<'_>, spec: &DaemonSetSpec, record: &Record) -> bool {
    is_available_after(input, spec.min_ready_seconds, record, &mut Plan::default())
}

/// Returns whether the pod has been ready for `seconds`. If not yet, requeues the plan for that
/// time.
fn is_available_after(
    input: PlanInput<'_>,
    seconds: u32,
    record: &Record,
    plan: &mut Plan,
) -> bool {
    let available_at_ms = pods::available_at_ms(record, seconds).filter(|_| is_active(record));
    let Some(available_at_ms) = available_at_ms else { return false };
    let is_available = available_at_ms <= input.now_ms;
    plan.requeue_at((!is_available).then_some(available_at_ms));
    is_available
}

/// Deletes pods of earlier templates, within `maxUnavailable`. Unavailable ones are deleted
/// immediately.
fn replace_old_pods(
    input: PlanInput<'_>,
    spec: &DaemonSetSpec,
    hash: &str,
    states: &BTreeMap<String, NodeState<'_>>,
    plan: &mut Plan,
) {
    let eligible = states.values().filter(|state| state.should_run);
    let nodes = u32::try_from(eligible.clone().count()).unwrap_or(u32::MAX);
    let rolling_update =
        spec.update_strategy.clone().unwrap_or_default().rolling_update.unwrap_or_default();
    let count = rolling_update.max_unavailable.parse().unwrap_or(Count::Number(1));
    let allowed = usize::try_from(count.of_rounded_up(nodes).max(1)).unwrap_or(usize::MAX);
    let replaces_after = spec
        .template
        .as_ref()
        .map_or(0, |template| pods::rollout_min_ready_seconds(template, spec.min_ready_seconds));
    let mut is_serving = |pod: &Record| {
        if is_current(pod, hash) {
            is_available_after(input, replaces_after, pod, plan)
        } else {
            is_available(input, spec, pod)
        }
    };
    let missing =
        eligible.clone().filter(|state| !state.pods.iter().any(|pod| is_serving(pod))).count();
    let old =
        eligible.filter(|state| !state.is_cordon_blocked).flat_map(|state| &state.pods).copied();
    let old = old.filter(|record| is_active(record) && !is_current(record, hash));
    let (available, unavailable): (Vec<_>, Vec<_>) =
        old.partition(|record| is_available(input, spec, record));
    let budget = allowed.saturating_sub(missing);
    unavailable
        .into_iter()
        .chain(available.into_iter().take(budget))
        .for_each(|record| plan.delete(record));
}

/// Returns the number of nodes that may have two pods during a rolling update.
fn max_surge(spec: &DaemonSetSpec, states: &BTreeMap<String, NodeState<'_>>) -> u32 {
    let strategy = spec.update_strategy.as_ref().filter(|strategy| strategy.r#type != "OnDelete");
    let count = strategy
        .and_then(|strategy| strategy.rolling_update.as_ref()?.max_surge.parse::<Count>().ok());
    let nodes = states.values().filter(|state| state.should_run).count();
    count.map_or(0, |count| count.of_rounded_up(u32::try_from(nodes).unwrap_or(u32::MAX)))
}

/// Starts new pods beside those of earlier templates, and deletes an old pod once its replacement is
/// available. An unavailable one is deleted immediately.
fn surge_new_pods(
    input: PlanInput<'_>,
    spec: &DaemonSetSpec,
    hash: &str,
    states: &BTreeMap<String, NodeState<'_>>,
    mut budget: u32,
    plan: &mut Plan,
) {
    let Some(template) = &spec.template else { return };
    let replaces_after = pods::rollout_min_ready_seconds(template, spec.min_ready_seconds);
    let mut outdated_nodes = Vec::new();
    for (node, state) in states.iter().filter(|(_, state)| state.should_run) {
        let is_old = |record: &&&Arc<Record>| is_active(record) && !is_current(record, hash);
        let Some(old) = state.pods.iter().find(is_old) else { continue };
        let new: Vec<_> = state.pods.iter().filter(|record| is_current(record, hash)).collect();
        let is_replaced =
            new.iter().any(|new| is_available_after(input, replaces_after, new, plan));
        if is_replaced || !is_available(input, spec, old) {
            plan.delete(old);
        } else if new.is_empty() && state.pods.len() == 1 {
            outdated_nodes.push(node);
        } else {
            budget = budget.saturating_sub(1);
        }
    }
    if input.may_create() {
        for node in outdated_nodes.into_iter().take(budget as usize) {
            plan.create(pod_for(input, template, hash, node));
        }
    }
}

fn status_of(
    input: PlanInput<'_>,
    set: &DaemonSet,
    spec: &DaemonSetSpec,
    hash: &str,
    states: &BTreeMap<String, NodeState<'_>>,
    plan: &mut Plan,
) -> DaemonSetStatus {
    let previous = set.status.clone().unwrap_or_default();
    let mut status = DaemonSetStatus {
        observed_generation: input.record.metadata().generation,
        conditions: previous.conditions,
        ..DaemonSetStatus::default()
    };
    for state in states.values() {
        let pod = state.pods.iter().copied().find(|record| is_active(record));
        if !state.should_run {
            status.number_misscheduled += u32::from(pod.is_some());
            continue;
        }
        status.desired_number_scheduled += 1;
        let Some(record) = pod else { continue };
        status.current_number_scheduled += 1;
        status.updated_number_scheduled += u32::from(is_current(record, hash));
        let available_at_ms = pods::available_at_ms(record, spec.min_ready_seconds);
        status.number_ready += u32::from(available_at_ms.is_some());
        if is_available(input, spec, record) {
            status.number_available += 1;
        } else {
            plan.requeue_at(available_at_ms);
        }
    }
    status.number_unavailable = status.desired_number_scheduled - status.number_available;
    status
}

#[cfg(test)]
mod tests;
