//! Keeps one pod of a template on each node that it fits. Which nodes these are is asked without regard to what else runs
//! there: a pod that finds no room waits for it. Pure.

use std::{collections::BTreeMap, sync::Arc};

use boss_proto::{
    intent::TaintEffect,
    key::Key,
    kind::Kind,
    object::Resource,
    percent::Count,
    v1::{DaemonSet, DaemonSetSpec, DaemonSetStatus, Node, PodSpec, PodTemplateSpec, Toleration},
};
use boss_raft::{
    ApplyVersion,
    state::{
        Event, EventKind, Record, View,
        feasible::{self, Rejected, UNSCHEDULABLE_TAINT, Used},
    },
};

use super::{
    claims, failing_nodes,
    plan::{Action, Plan, Seen},
    pods::{self, created_ms, hash_of, is_active},
    reconciler::Workload,
    revisions::{Revisions, TEMPLATE_HASH, hash_label},
};

/// The label by which a pod asks for one node. Other tools look for it, too.
const HOSTNAME: &str = "kubernetes.io/hostname";
/// The pause before a pod that has ended is replaced, if it did not run for longer than that.
const PAUSE_MS: u64 = 10_000;
/// Finding out whether a pod fits a node takes as long as going through so many pods.
const VISITS_PER_NODE: usize = 4;

/// Keeps daemon sets.
pub(crate) struct DaemonSets;

/// What one node has of the set.
#[derive(Default)]
struct Place<'v> {
    /// The pod belongs there.
    is_wanted: bool,
    /// A pod that is there already may stay, also if none is wanted.
    may_stay: bool,
    /// It is cordoned, and older servers would not bind a replacement to it.
    is_closed: bool,
    pods: Vec<&'v Arc<Record>>,
}

impl Workload for DaemonSets {
    const NAME: &'static str = "daemon-sets";
    const KIND: Kind = Kind::DaemonSet;
    const OWNS: &'static [Kind] = &[Kind::Pod, Kind::Node];

    fn plan(seen: Seen<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(set) = DaemonSet::from_object(&seen.record.object) else { return plan };
        let Some(spec) = set.spec.as_ref().filter(|_| !seen.record.is_terminating()) else {
            return plan;
        };
        let Some(template) = &spec.template else { return plan };
        let own = claims::claim(seen.view, seen.record, Kind::Pod, &mut plan);
        let places = places(seen, template, &own, &mut plan);
        plan.visited += places.len() * VISITS_PER_NODE;
        let hash = hash_of(template);
        if seen.view.apply_version() >= ApplyVersion::WITH_SERVICES {
            let used = own.iter().map(|pod| hash_label(pod)).chain([&*hash]).collect();
            let revisions = Revisions::keep(seen, template, &hash, &mut plan);
            revisions.forget(spec.revision_history_limit, &used, &mut plan);
        }
        places.iter().for_each(|(node, place)| keep(seen, template, &hash, node, place, &mut plan));
        if spec.update_strategy.as_ref().is_none_or(|strategy| strategy.r#type != "OnDelete") {
            replace_old(seen, spec, &hash, &places, &mut plan);
        }
        let status = status_of(seen, set, spec, &hash, &places, &mut plan);
        if set.status.as_ref() != Some(&status) {
            let changed = DaemonSet { status: Some(status), ..set.clone() };
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }

    fn concerned(view: &View, event: &Event) -> Option<Vec<Key>> {
        if event.record.kind() != Kind::Node {
            return None;
        }
        let mut sets = view.list(Self::KIND, None).peekable();
        let matters = sets.peek().is_some() && matters_to_pods(event);
        Some(if matters { sets.map(|set| set.key.clone()).collect() } else { Vec::new() })
    }
}

/// Whether a change of a node changes which pods belong there. Agents write other things, too.
fn matters_to_pods(event: &Event) -> bool {
    let (Some(previous), EventKind::Modified) = (&event.previous, event.kind) else { return true };
    let said = |record: &Record| {
        let node = record.node()?;
        let offered = node.status.as_ref().and_then(|it| it.runtime_capabilities.as_ref());
        let mut providers = offered.map(|it| it.providers.clone()).unwrap_or_default();
        providers.iter_mut().for_each(|provider| provider.start_latency_us = 0);
        let labels = record.metadata().labels.clone();
        Some((node.spec.clone(), labels, record.is_terminating(), providers))
    };
    said(previous) != said(&event.record)
}

/// Older servers bind no pod to a cordoned node.
fn passes_cordons(view: &View) -> bool {
    view.apply_version() >= ApplyVersion::WITH_DISRUPTION_BUDGETS
}

/// Every node, and those that are gone but still named by pods.
fn places<'v>(
    seen: Seen<'v>,
    template: &PodTemplateSpec,
    own: &[&'v Arc<Record>],
    plan: &mut Plan,
) -> BTreeMap<String, Place<'v>> {
    let mut places: BTreeMap<String, Place<'v>> = BTreeMap::new();
    let pod = template.spec.clone().unwrap_or_default();
    for record in seen.view.list(Kind::Node, None) {
        let Some(node) = record.node() else { continue };
        let rejected = feasible::feasible(&pod, node, &Used::default()).err().unwrap_or_default();
        let is_wanted = rejected.iter().all(is_temporary);
        let may_stay = !rejected.iter().any(removes_pod);
        let is_closed = feasible::is_cordoned(node) && !passes_cordons(seen.view);
        let place = Place { is_wanted, may_stay, is_closed, pods: Vec::new() };
        places.insert(record.key.name.clone(), place);
        if is_wanted && record.metadata().labels.get(HOSTNAME) != Some(&record.key.name) {
            plan.add(Action::Update(record.clone(), with_hostname(node, &record.key.name)));
        }
    }
    for record in own.iter().copied() {
        places.entry(node_of(record)).or_default().pods.push(record);
    }
    places
}

/// Whether a pod is created all the same, and waits until this has passed.
fn is_temporary(rejected: &Rejected) -> bool {
    match rejected {
        Rejected::Unschedulable
        | Rejected::NotReady
        | Rejected::Resources { .. }
        | Rejected::Full { .. } => true,
        Rejected::Taint { taint } => taint.starts_with(failing_nodes::TAINT),
        _ => false,
    }
}

/// Whether a pod that is on the node has to go. A NoSchedule taint or a provider in trouble only keeps new pods away.
fn removes_pod(rejected: &Rejected) -> bool {
    match rejected {
        Rejected::Leaving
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

/// Where the pod runs or is to run.
fn node_of(record: &Record) -> String {
    let asked =
        || record.look_at_pod(|pod| pod.spec.as_ref()?.node_selector.get(HOSTNAME).cloned());
    record.bound_to().map(|node| node.to_string()).or_else(asked).unwrap_or_default()
}

/// One pod where one belongs, none elsewhere.
fn keep(
    seen: Seen<'_>,
    template: &PodTemplateSpec,
    hash: &str,
    node: &str,
    place: &Place<'_>,
    plan: &mut Plan,
) {
    let mut active: Vec<_> =
        place.pods.iter().copied().filter(|record| is_active(record)).collect();
    active.sort_by_key(|record| (created_ms(record), &record.key));
    let ended =
        place.pods.iter().copied().filter(|record| !record.is_terminating() && !is_active(record));
    let ended: Vec<_> = ended.collect();
    let surplus = usize::from(place.may_stay).min(active.len());
    active[surplus..].iter().for_each(|record| plan.delete(record));
    if !place.is_wanted {
        return ended.iter().for_each(|record| plan.delete(record));
    }
    // The next one comes when nothing of the former is left: both may want the same port or file.
    let is_free = place.pods.is_empty();
    if is_free && seen.may_create() {
        plan.create(pod_for(seen, template, hash, node));
    }
    for record in ended {
        let until = created_ms(record) + PAUSE_MS;
        if until <= seen.now_ms {
            plan.delete(record);
        } else {
            plan.look_again(Some(until));
        }
    }
}

fn pod_for(
    seen: Seen<'_>,
    template: &PodTemplateSpec,
    hash: &str,
    node: &str,
) -> boss_proto::v1::Pod {
    let mut pod = pods::of_template(seen.record, template);
    let labels = &mut pod.metadata.get_or_insert_default().labels;
    labels.insert(TEMPLATE_HASH.to_owned(), hash.to_owned());
    let spec = pod.spec.get_or_insert_default();
    spec.node_selector.insert(HOSTNAME.to_owned(), node.to_owned());
    if passes_cordons(seen.view) {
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

fn is_available(seen: Seen<'_>, spec: &DaemonSetSpec, record: &Record) -> bool {
    is_available_after(seen, spec.min_ready_seconds, record, &mut Plan::default())
}

/// Whether it has been ready for so long; if not yet, the plan looks again then.
fn is_available_after(seen: Seen<'_>, seconds: u32, record: &Record, plan: &mut Plan) -> bool {
    let at = pods::available_at_ms(record, seconds).filter(|_| is_active(record));
    let Some(at) = at else { return false };
    let is_available = at <= seen.now_ms;
    plan.look_again((!is_available).then_some(at));
    is_available
}

/// Deletes pods of former templates, as many at once as may be missing. Those that do not work go at once.
fn replace_old(
    seen: Seen<'_>,
    spec: &DaemonSetSpec,
    hash: &str,
    places: &BTreeMap<String, Place<'_>>,
    plan: &mut Plan,
) {
    let wanted = places.values().filter(|place| place.is_wanted);
    let nodes = u32::try_from(wanted.clone().count()).unwrap_or(u32::MAX);
    let steps = spec.update_strategy.clone().unwrap_or_default().rolling_update.unwrap_or_default();
    let count = steps.max_unavailable.parse().unwrap_or(Count::Number(1));
    let allowed = usize::try_from(count.of_rounded_up(nodes).max(1)).unwrap_or(usize::MAX);
    let replaces_after = spec
        .template
        .as_ref()
        .map_or(0, |template| pods::replaces_after_seconds(template, spec.min_ready_seconds));
    let mut works = |pod: &Record| match is_current(pod, hash) {
        true => is_available_after(seen, replaces_after, pod, plan),
        false => is_available(seen, spec, pod),
    };
    let missing = wanted.clone().filter(|place| !place.pods.iter().any(|pod| works(pod))).count();
    let old = wanted.filter(|place| !place.is_closed).flat_map(|place| &place.pods).copied();
    let old = old.filter(|record| is_active(record) && !is_current(record, hash));
    let (good, bad): (Vec<_>, Vec<_>) = old.partition(|record| is_available(seen, spec, record));
    let more = allowed.saturating_sub(missing);
    bad.into_iter().chain(good.into_iter().take(more)).for_each(|record| plan.delete(record));
}

fn status_of(
    seen: Seen<'_>,
    set: &DaemonSet,
    spec: &DaemonSetSpec,
    hash: &str,
    places: &BTreeMap<String, Place<'_>>,
    plan: &mut Plan,
) -> DaemonSetStatus {
    let before = set.status.clone().unwrap_or_default();
    let mut status = DaemonSetStatus {
        observed_generation: seen.record.metadata().generation,
        conditions: before.conditions,
        ..DaemonSetStatus::default()
    };
    for place in places.values() {
        let pod = place.pods.iter().copied().find(|record| is_active(record));
        if !place.is_wanted {
            status.number_misscheduled += u32::from(pod.is_some());
            continue;
        }
        status.desired_number_scheduled += 1;
        let Some(record) = pod else { continue };
        status.current_number_scheduled += 1;
        status.updated_number_scheduled += u32::from(is_current(record, hash));
        let at = pods::available_at_ms(record, spec.min_ready_seconds);
        status.number_ready += u32::from(at.is_some());
        if is_available(seen, spec, record) {
            status.number_available += 1;
        } else {
            plan.look_again(at);
        }
    }
    status.number_unavailable = status.desired_number_scheduled - status.number_available;
    status
}

#[cfg(test)]
mod tests;
