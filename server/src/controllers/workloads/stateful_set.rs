//! Keeps the pods of a stateful set: each has a name that stays, and finds the files again that it had under that name. In
//! which order they come and go is `order`; their files are `volumes`. Pure.

mod order;
mod volumes;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use boss_proto::{
    intent::SandboxClass,
    key::Key,
    kind::Kind,
    limits::REPLICAS_MAX,
    object::Resource,
    percent::Count,
    v1::{Pod, PodTemplateSpec, StatefulSet, StatefulSetSpec, StatefulSetStatus},
};
use boss_raft::{
    ApplyVersion,
    state::{Event, Record, View},
};

use self::order::{Health, Revision, Rules, Step};
use super::{
    claims, indexes,
    plan::{Action, Plan, Seen},
    pods::{self, created_ms, hash_of, is_active, ordinal_of},
    reconciler::Workload,
    replica_set::REPLICA_FAILURE,
    revisions::{Revisions, TEMPLATE_HASH, hash_label},
};
use crate::controllers::conditions::{self, Said};

/// By which services and people choose one pod.
const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX: &str = "apps.kubernetes.io/pod-index";
/// The pause before a pod that has ended is replaced, if it did not run for longer than that.
const PAUSE_MS: u64 = 10_000;
/// A pod that is unready for so long is not expected to recover with the template that it has.
const STUCK_MS: u64 = 60_000;
/// Each restart resets that time. The pauses before so many restarts add up to it.
const STUCK_RESTARTS: u32 = 7;
/// Pods that one plan makes or deletes; others' writes go in between.
const PODS_PER_PLAN: usize = 512;

/// Keeps stateful sets.
pub(crate) struct StatefulSets;

/// One set with what there is of it.
struct Case<'v> {
    seen: Seen<'v>,
    spec: &'v StatefulSetSpec,
    template: &'v PodTemplateSpec,
    /// Hash of the template that pods get.
    newest: String,
    /// Hash of the one that those below the partition keep.
    current: String,
    revisions: Revisions<'v>,
    /// The hash of the template that each number has, also while its pod is gone.
    assigned: BTreeMap<u32, &'v str>,
    /// Of the pods that there are to be.
    numbers: Range<u32>,
    /// These pods.
    wanted: Vec<(u32, Option<&'v Arc<Record>>)>,
    /// All others, the highest number first.
    surplus: Vec<&'v Arc<Record>>,
}

impl Workload for StatefulSets {
    const NAME: &'static str = "stateful-sets";
    const KIND: Kind = Kind::StatefulSet;
    const OWNS: &'static [Kind] =
        &[Kind::Pod, Kind::ControllerRevision, Kind::PersistentVolumeClaim];

    fn concerned(view: &View, event: &Event) -> Option<Vec<Key>> {
        volumes::concerned(view, event)
    }

    fn plan(seen: Seen<'_>) -> Plan {
        let mut plan = Plan::default();
        let set = StatefulSet::from_object(&seen.record.object);
        let Some(set) = set.filter(|_| !seen.record.is_terminating()) else { return plan };
        let Some(case) = Case::look(seen, set, &mut plan) else { return plan };
        volumes::keep(&case, &mut plan);
        let updated = case.act(&mut plan);
        case.forget_templates(&mut plan);
        let mut status = case.status(set.status.clone().unwrap_or_default(), &mut plan);
        if seen.view.apply_version() >= ApplyVersion::WITH_DISRUPTION_BUDGETS {
            status.ordinals_by_revision = case.ordinals_by_revision(&updated);
        }
        if set.status.as_ref() != Some(&status) {
            let changed = StatefulSet { status: Some(status), ..set.clone() };
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }
}

impl<'v> Case<'v> {
    fn look(seen: Seen<'v>, set: &'v StatefulSet, plan: &mut Plan) -> Option<Self> {
        let spec = set.spec.as_ref()?;
        let template = spec.template.as_ref()?;
        let newest = hash_of(template);
        let revisions = Revisions::keep(seen, template, &newest, plan);
        // Of a template that nobody knows any more no pod can be made.
        let before = set.status.as_ref().map(|status| &status.current_revision);
        let current = before.filter(|hash| revisions.template(hash).is_some()).unwrap_or(&newest);
        let current = current.clone();
        let start = spec.ordinals.as_ref().map_or(0, |ordinals| ordinals.start);
        let numbers = start..start.saturating_add(spec.replicas.unwrap_or(1));
        let own = claims::claim(seen.view, seen.record, Kind::Pod, plan).into_iter();
        let number = |record: &Record| ordinal_of(&seen.record.key.name, &record.key.name);
        let mut own: BTreeMap<_, _> = own.map(|record| (number(record), record)).collect();
        let wanted: Vec<_> =
            numbers.clone().map(|number| (number, own.remove(&Some(number)))).collect();
        let surplus = own.into_values().rev().collect();
        let assigned = assigned(set, &wanted);
        Some(Self {
            seen,
            spec,
            template,
            newest,
            current,
            revisions,
            assigned,
            numbers,
            wanted,
            surplus,
        })
    }

    fn is_below_partition(&self, number: u32) -> bool {
        let steps = self.spec.update_strategy.as_ref().and_then(|it| it.rolling_update.as_ref());
        number < self.numbers.start.saturating_add(steps.map_or(0, |steps| steps.partition))
    }

    fn revision_of(&self, number: u32) -> Revision {
        let is_rolling =
            self.spec.update_strategy.as_ref().is_none_or(|it| it.r#type != "OnDelete");
        match self.assigned.get(&number) {
            _ if !is_rolling || self.is_below_partition(number) => Revision::Exempt,
            None => Revision::Exempt,
            Some(hash) if *hash == self.newest => Revision::Newest,
            Some(_) => Revision::Old,
        }
    }

    /// The hash of the template from which the pod of a number is created.
    fn hash_for(&self, number: u32) -> &str {
        if self.is_below_partition(number) {
            return &self.current;
        }
        let is_kept = |hash: &&str| {
            self.revision_of(number) == Revision::Old && self.revisions.template(hash).is_some()
        };
        self.assigned.get(&number).copied().filter(is_kept).unwrap_or(&self.newest)
    }

    /// Plans the next steps; returns the numbers that the update reaches with them.
    fn act(&self, plan: &mut Plan) -> BTreeSet<u32> {
        let wanted = self.wanted.iter().map(|(number, pod)| self.standing(*number, *pod, plan));
        let wanted: Vec<_> = wanted.collect();
        let surplus: Vec<_> = self.surplus.iter().map(|pod| self.health(pod, plan)).collect();
        let mut updated = BTreeSet::new();
        for step in order::next(&wanted, &surplus, self.rules()).into_iter().take(PODS_PER_PLAN) {
            match step {
                Step::Make(place) => self.make(self.wanted[place].0, plan),
                Step::Replace(place) => {
                    self.wanted[place].1.iter().for_each(|pod| self.replace(pod, plan));
                }
                Step::Update(place) => {
                    let (number, pod) = self.wanted[place];
                    updated.insert(number);
                    pod.iter().filter(|pod| !pod.is_terminating()).for_each(|pod| plan.delete(pod));
                }
                Step::Remove(place) => plan.delete(self.surplus[place]),
            }
        }
        updated
    }

    fn ordinals_by_revision(&self, updated: &BTreeSet<u32>) -> BTreeMap<String, String> {
        let mut numbers: BTreeMap<&str, BTreeSet<u32>> = BTreeMap::new();
        for (number, hash) in &self.assigned {
            let hash = if updated.contains(number) { &*self.newest } else { *hash };
            numbers.entry(hash).or_default().insert(*number);
        }
        numbers
            .iter()
            .map(|(hash, numbers)| ((*hash).to_owned(), indexes::format(numbers)))
            .collect()
    }

    fn rules(&self) -> Rules {
        let steps = self.spec.update_strategy.as_ref().and_then(|it| it.rolling_update.as_ref());
        let count = steps.and_then(|steps| steps.max_unavailable.parse().ok());
        let replicas = self.spec.replicas.unwrap_or(1);
        let unavailable = count.unwrap_or(Count::Number(1)).of_rounded_down(replicas).max(1);
        Rules {
            is_ordered: self.spec.pod_management_policy != "Parallel",
            unavailable_max: usize::try_from(unavailable).unwrap_or(usize::MAX),
        }
    }

    fn standing(&self, number: u32, pod: Option<&Arc<Record>>, plan: &mut Plan) -> order::Pod {
        let revision = self.revision_of(number);
        let Some(record) = pod else {
            let is_stuck = self.seen.refused.is_some();
            return order::Pod { health: Health::Missing, revision, is_stuck };
        };
        let health = self.health(record, plan);
        let mut is_stuck = false;
        if health == Health::Unready && revision == Revision::Old {
            let changed_ms = record.pod_summary().map_or(0, |pod| pod.ready_since_ms);
            let at = changed_ms.max(created_ms(record)) + STUCK_MS;
            is_stuck = at <= self.seen.now_ms || record.pod().is_some_and(is_crash_looping);
            plan.look_again((!is_stuck).then_some(at));
        }
        order::Pod { health, revision, is_stuck }
    }

    fn health(&self, record: &Record, plan: &mut Plan) -> Health {
        match () {
            () if record.is_terminating() => Health::Leaving,
            () if !is_active(record) => Health::Ended,
            () if self.is_available(record, plan) => Health::Available,
            () if record.is_pod_that(|pod| pod.is_ready) => Health::Ready,
            () => Health::Unready,
        }
    }

    fn is_available(&self, record: &Record, plan: &mut Plan) -> bool {
        let mut seconds = self.spec.min_ready_seconds;
        if self.newest != self.current && hash_label(record) == self.newest {
            seconds = pods::replaces_after_seconds(self.template, seconds);
        }
        let Some(at) = pods::available_at_ms(record, seconds) else {
            return false;
        };
        let is_available = at <= self.seen.now_ms;
        plan.look_again((!is_available).then_some(at));
        is_available
    }

    /// Only when its files can be had: until then nothing could run.
    fn make(&self, number: u32, plan: &mut Plan) {
        if !self.seen.may_create() || !volumes::are_there(self, number, plan) {
            return;
        }
        let hash = self.hash_for(number);
        let kept = self.revisions.template(hash).filter(|_| hash != self.newest);
        let pod = new_pod(self.seen.record, self.spec, kept.unwrap_or(self.template), number);
        plan.create(with_hash(pod, hash));
    }

    fn replace(&self, pod: &Arc<Record>, plan: &mut Plan) {
        let until = created_ms(pod) + PAUSE_MS;
        if until <= self.seen.now_ms {
            plan.delete(pod);
        } else {
            plan.look_again(Some(until));
        }
    }

    fn forget_templates(&self, plan: &mut Plan) {
        let wanted = self.wanted.iter().filter_map(|(_, pod)| *pod);
        let used = wanted.chain(self.surplus.iter().copied()).map(|pod| hash_label(pod));
        let used = used.chain(self.assigned.values().copied());
        let used = used.chain([&*self.newest, &*self.current]).collect();
        self.revisions.forget(self.spec.revision_history_limit, &used, plan);
    }

    fn status(&self, before: StatefulSetStatus, plan: &mut Plan) -> StatefulSetStatus {
        let mut status = StatefulSetStatus {
            observed_generation: self.seen.record.metadata().generation,
            update_revision: self.newest.clone(),
            conditions: before.conditions,
            ..StatefulSetStatus::default()
        };
        let wanted = self.wanted.iter().filter_map(|(_, pod)| *pod);
        let mut updated_and_available = 0;
        for record in wanted.chain(self.surplus.iter().copied()).filter(|pod| is_active(pod)) {
            let is_updated = hash_label(record) == self.newest;
            let is_available = self.is_available(record, plan);
            status.replicas += 1;
            status.current_replicas += u32::from(hash_label(record) == self.current);
            status.updated_replicas += u32::from(is_updated);
            status.ready_replicas += u32::from(record.is_pod_that(|pod| pod.is_ready));
            status.available_replicas += u32::from(is_available);
            updated_and_available += u32::from(is_updated && is_available);
        }
        let replicas = self.spec.replicas.unwrap_or(1);
        let is_done = status.replicas == replicas && updated_and_available == replicas;
        let current = if is_done { &self.newest } else { &self.current };
        status.current_revision.clone_from(current);
        if is_done {
            status.current_replicas = status.updated_replicas;
        }
        say_failure(self.seen, &mut status);
        status
    }
}

/// A pod has the revision that its label names. Once it is deleted, the status knows whether the update did that.
fn assigned<'v>(
    set: &'v StatefulSet,
    wanted: &[(u32, Option<&'v Arc<Record>>)],
) -> BTreeMap<u32, &'v str> {
    let recorded = set.status.iter().flat_map(|status| &status.ordinals_by_revision);
    let recorded: BTreeMap<u32, &str> = recorded
        .flat_map(|(hash, text)| indexes::parse(text).into_iter().map(move |at| (at, &**hash)))
        .take(REPLICAS_MAX as usize)
        .collect();
    let hash_of = |number: &u32, pod: Option<&'v Arc<Record>>| match pod {
        Some(pod) if !pod.is_terminating() => Some(hash_label(pod)),
        _ => recorded.get(number).copied().or_else(|| pod.map(|pod| hash_label(pod))),
    };
    wanted.iter().filter_map(|(number, pod)| Some((*number, hash_of(number, *pod)?))).collect()
}

fn is_crash_looping(pod: &Pod) -> bool {
    let Some(status) = &pod.status else { return false };
    status.init_container_statuses.iter().chain(&status.container_statuses).any(|container| {
        let waits = container.state.as_ref().is_some_and(|state| state.waiting.is_some());
        waits && container.restart_count >= STUCK_RESTARTS
    })
}

fn say_failure(seen: Seen<'_>, status: &mut StatefulSetStatus) {
    let Some(refused) = seen.refused else {
        return status.conditions.retain(|condition| condition.r#type != REPLICA_FAILURE);
    };
    let said = Said {
        r#type: REPLICA_FAILURE,
        status: "True",
        reason: "FailedCreate",
        message: &refused.message,
    };
    conditions::set(&mut status.conditions, said, status.observed_generation, seen.now_ms);
}

fn new_pod(owner: &Record, spec: &StatefulSetSpec, template: &PodTemplateSpec, number: u32) -> Pod {
    let mut pod = pods::of_template(owner, template);
    let name = format!("{}-{number}", owner.key.name);
    let metadata = pod.metadata.get_or_insert_default();
    metadata.generate_name.clear();
    metadata.name.clone_from(&name);
    metadata.labels.insert(POD_NAME.to_owned(), name.clone());
    metadata.labels.insert(POD_INDEX.to_owned(), number.to_string());
    let inside = pod.spec.get_or_insert_default();
    volumes::add(spec, &name, inside);
    inside.subdomain.clone_from(&spec.service_name);
    // A process has the host's.
    if SandboxClass::resolve(inside) != Ok(SandboxClass::Process) {
        inside.hostname = name;
    }
    pod
}

fn with_hash(mut pod: Pod, hash: &str) -> Pod {
    let labels = &mut pod.metadata.get_or_insert_default().labels;
    labels.insert(TEMPLATE_HASH.to_owned(), hash.to_owned());
    pod
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod update_tests;
