//! The StatefulSet controller: each pod has a stable name and keeps its volumes under that name.
//! `order` decides the order of creation, update and deletion, and `volumes` manages the claims.
//! Pure.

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
use boss_raft_state::{ApplyVersion, Event, Record, View};
use boss_server_controller::conditions::{self, DesiredCondition};
use boss_server_objects::pods::is_active;

use self::order::{Health, Policy, Revision, Step};
use super::{
    indexes, ownership,
    plan::{Action, Plan, PlanInput},
    pods::{self, created_ms, ordinal_of, template_hash},
    reconciler::Workload,
    replica_set::REPLICA_FAILURE,
    revisions::{Revisions, TEMPLATE_HASH, hash_label},
};

/// The label with which services and users select a single pod.
const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX: &str = "apps.kubernetes.io/pod-index";
/// A terminated pod is replaced no sooner than this after its creation.
const REPLACE_DELAY_MS: u64 = 10_000;
/// A pod that is unready for this long is not expected to recover with its current template.
const STUCK_MS: u64 = 60_000;
/// The restart count at which a pod counts as stuck. Each restart resets the unready time, but the
/// backoffs of this many restarts add up to `STUCK_MS`.
const STUCK_RESTARTS: u32 = 7;
/// The maximum number of pods that one plan creates or deletes, so that other writes can
/// interleave.
const PODS_PER_PLAN: usize = 512;

/// The StatefulSet controller.
pub(crate) struct StatefulSets;

/// One StatefulSet with its pods and revisions.
struct SetState<'v> {
    input: PlanInput<'v>,
    spec: &'v StatefulSetSpec,
    template: &'v PodTemplateSpec,
    /// The hash of the template for new and updated pods.
    update_hash: String,
    /// The hash of the template that pods below the partition keep.
    current_hash: String,
    revisions: Revisions<'v>,
    /// The template hash of each ordinal, retained while its pod is deleted.
    assigned: BTreeMap<u32, &'v str>,
    /// The desired ordinals.
    ordinals: Range<u32>,
    /// Each desired ordinal with its pod, if the pod exists.
    desired: Vec<(u32, Option<&'v Arc<Record>>)>,
    /// All other pods, highest ordinal first.
    surplus: Vec<&'v Arc<Record>>,
}

impl Workload for StatefulSets {
    const NAME: &'static str = "stateful-sets";
    const KIND: Kind = Kind::StatefulSet;
    const OWNS: &'static [Kind] =
        &[Kind::Pod, Kind::ControllerRevision, Kind::PersistentVolumeClaim];

    fn affected_by(view: &View, event: &Event) -> Option<Vec<Key>> {
        volumes::affected_sets(view, event)
    }

    fn plan(input: PlanInput<'_>) -> Plan {
        let mut plan = Plan::default();
        let set = StatefulSet::from_object(&input.record.object);
        let Some(set) = set.filter(|_| !input.record.is_terminating()) else { return plan };
        let Some(state) = SetState::load(input, set, &mut plan) else { return plan };
        volumes::reconcile_claims(&state, &mut plan);
        let updated = state.plan_steps(&mut plan);
        state.prune_revisions(&mut plan);
        let mut status = state.status(set.status.clone().unwrap_or_default(), &mut plan);
        if input.view.apply_version() >= ApplyVersion::WITH_DISRUPTION_BUDGETS {
            status.ordinals_by_revision = state.ordinals_by_revision(&updated);
        }
        if set.status.as_ref() != Some(&status) {
            let changed = StatefulSet { status: Some(status), ..set.clone() };
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }
}

impl<'v> SetState<'v> {
    fn load(input: PlanInput<'v>, set: &'v StatefulSet, plan: &mut Plan) -> Option<Self> {
        let spec = set.spec.as_ref()?;
        let template = spec.template.as_ref()?;
        let update_hash = template_hash(template);
        let revisions = Revisions::sync(input, template, &update_hash, plan);
        // No pod can be created from a template whose revision no longer exists.
        let before = set.status.as_ref().map(|status| &status.current_revision);
        let current_hash =
            before.filter(|hash| revisions.template(hash).is_some()).unwrap_or(&update_hash);
        let current_hash = current_hash.clone();
        let start = spec.ordinals.as_ref().map_or(0, |ordinals| ordinals.start);
        let ordinals = start..start.saturating_add(spec.replicas.unwrap_or(1));
        let owned = ownership::claim(input.view, input.record, Kind::Pod, plan).into_iter();
        let ordinal = |record: &Record| ordinal_of(&input.record.key.name, &record.key.name);
        let mut owned: BTreeMap<_, _> = owned.map(|record| (ordinal(record), record)).collect();
        let desired: Vec<_> =
            ordinals.clone().map(|ordinal| (ordinal, owned.remove(&Some(ordinal)))).collect();
        let surplus = owned.into_values().rev().collect();
        let assigned = assigned_revisions(set, &desired);
        Some(Self {
            input,
            spec,
            template,
            update_hash,
            current_hash,
            revisions,
            assigned,
            ordinals,
            desired,
            surplus,
        })
    }

    fn is_below_partition(&self, ordinal: u32) -> bool {
        let rolling = self
            .spec
            .update_strategy
            .as_ref()
            .and_then(|strategy| strategy.rolling_update.as_ref());
        ordinal < self.ordinals.start.saturating_add(rolling.map_or(0, |rolling| rolling.partition))
    }

    fn revision_of(&self, ordinal: u32) -> Revision {
        let is_rolling =
            self.spec.update_strategy.as_ref().is_none_or(|strategy| strategy.r#type != "OnDelete");
        match self.assigned.get(&ordinal) {
            _ if !is_rolling || self.is_below_partition(ordinal) => Revision::Exempt,
            None => Revision::Exempt,
            Some(hash) if *hash == self.update_hash => Revision::Newest,
            Some(_) => Revision::Old,
        }
    }

    /// Returns the hash of the template from which the pod with this ordinal is created.
    fn hash_for(&self, ordinal: u32) -> &str {
        if self.is_below_partition(ordinal) {
            return &self.current_hash;
        }
        let keeps_old_revision = |hash: &&str| {
            self.revision_of(ordinal) == Revision::Old && self.revisions.template(hash).is_some()
        };
        self.assigned.get(&ordinal).copied().filter(keeps_old_revision).unwrap_or(&self.update_hash)
    }

    /// Plans the next steps and returns the ordinals that they move to the newest revision.
    fn plan_steps(&self, plan: &mut Plan) -> BTreeSet<u32> {
        let desired =
            self.desired.iter().map(|(ordinal, pod)| self.pod_state(*ordinal, *pod, plan));
        let desired: Vec<_> = desired.collect();
        let surplus: Vec<_> = self.surplus.iter().map(|pod| self.health(pod, plan)).collect();
        let mut updated = BTreeSet::new();
        for step in
            order::next_steps(&desired, &surplus, self.policy()).into_iter().take(PODS_PER_PLAN)
        {
            match step {
                Step::Create(index) => self.create_pod(self.desired[index].0, plan),
                Step::Replace(index) => {
                    self.desired[index].1.iter().for_each(|pod| self.replace_terminated(pod, plan));
                }
                Step::Update(index) => {
                    let (ordinal, pod) = self.desired[index];
                    updated.insert(ordinal);
                    pod.iter().filter(|pod| !pod.is_terminating()).for_each(|pod| plan.delete(pod));
                }
                Step::Remove(index) => plan.delete(self.surplus[index]),
            }
        }
        updated
    }

    fn ordinals_by_revision(&self, updated: &BTreeSet<u32>) -> BTreeMap<String, String> {
        let mut ordinals: BTreeMap<&str, BTreeSet<u32>> = BTreeMap::new();
        for (ordinal, hash) in &self.assigned {
            let hash = if updated.contains(ordinal) { &*self.update_hash } else { *hash };
            ordinals.entry(hash).or_default().insert(*ordinal);
        }
        ordinals
            .iter()
            .map(|(hash, ordinals)| ((*hash).to_owned(), indexes::format(ordinals)))
            .collect()
    }

    fn policy(&self) -> Policy {
        let rolling = self
            .spec
            .update_strategy
            .as_ref()
            .and_then(|strategy| strategy.rolling_update.as_ref());
        let count = rolling.and_then(|rolling| rolling.max_unavailable.parse().ok());
        let replicas = self.spec.replicas.unwrap_or(1);
        let unavailable = count.unwrap_or(Count::Number(1)).of_rounded_down(replicas).max(1);
        Policy {
            is_ordered: self.spec.pod_management_policy != "Parallel",
            unavailable_max: usize::try_from(unavailable).unwrap_or(usize::MAX),
        }
    }

    fn pod_state(&self, ordinal: u32, pod: Option<&Arc<Record>>, plan: &mut Plan) -> order::Pod {
        let revision = self.revision_of(ordinal);
        let Some(record) = pod else {
            let is_stuck = self.input.rejected.is_some();
            return order::Pod { health: Health::Missing, revision, is_stuck };
        };
        let health = self.health(record, plan);
        let mut is_stuck = false;
        if health == Health::Unready && revision == Revision::Old {
            let changed_ms = record.pod_summary().map_or(0, |pod| pod.ready_since_ms);
            let stuck_at_ms = changed_ms.max(created_ms(record)) + STUCK_MS;
            is_stuck =
                stuck_at_ms <= self.input.now_ms || record.pod().is_some_and(is_crash_looping);
            plan.requeue_at((!is_stuck).then_some(stuck_at_ms));
        }
        order::Pod { health, revision, is_stuck }
    }

    fn health(&self, record: &Record, plan: &mut Plan) -> Health {
        if record.is_terminating() {
            Health::Terminating
        } else if !is_active(record) {
            Health::Terminated
        } else if self.is_available(record, plan) {
            Health::Available
        } else if record.is_pod_matching(|pod| pod.is_ready) {
            Health::Ready
        } else {
            Health::Unready
        }
    }

    fn is_available(&self, record: &Record, plan: &mut Plan) -> bool {
        let mut seconds = self.spec.min_ready_seconds;
        if self.update_hash != self.current_hash && hash_label(record) == self.update_hash {
            seconds = pods::rollout_min_ready_seconds(self.template, seconds);
        }
        let Some(available_at_ms) = pods::available_at_ms(record, seconds) else {
            return false;
        };
        let is_available = available_at_ms <= self.input.now_ms;
        plan.requeue_at((!is_available).then_some(available_at_ms));
        is_available
    }

    /// Creates the pod once its claims exist: it could not run before that.
    fn create_pod(&self, ordinal: u32, plan: &mut Plan) {
        if !self.input.may_create() || !volumes::ensure_claims(self, ordinal, plan) {
            return;
        }
        let hash = self.hash_for(ordinal);
        let stored = self.revisions.template(hash).filter(|_| hash != self.update_hash);
        let pod = new_pod(self.input.record, self.spec, stored.unwrap_or(self.template), ordinal);
        plan.create(with_hash(pod, hash));
    }

    fn replace_terminated(&self, pod: &Arc<Record>, plan: &mut Plan) {
        let replace_at_ms = created_ms(pod) + REPLACE_DELAY_MS;
        if replace_at_ms <= self.input.now_ms {
            plan.delete(pod);
        } else {
            plan.requeue_at(Some(replace_at_ms));
        }
    }

    fn prune_revisions(&self, plan: &mut Plan) {
        let desired = self.desired.iter().filter_map(|(_, pod)| *pod);
        let used = desired.chain(self.surplus.iter().copied()).map(|pod| hash_label(pod));
        let used = used.chain(self.assigned.values().copied());
        let used = used.chain([&*self.update_hash, &*self.current_hash]).collect();
        self.revisions.prune(self.spec.revision_history_limit, &used, plan);
    }

    fn status(&self, before: StatefulSetStatus, plan: &mut Plan) -> StatefulSetStatus {
        let mut status = StatefulSetStatus {
            observed_generation: self.input.record.metadata().generation,
            update_revision: self.update_hash.clone(),
            conditions: before.conditions,
            ..StatefulSetStatus::default()
        };
        let desired = self.desired.iter().filter_map(|(_, pod)| *pod);
        let mut updated_and_available = 0;
        for record in desired.chain(self.surplus.iter().copied()).filter(|pod| is_active(pod)) {
            let is_updated = hash_label(record) == self.update_hash;
            let is_available = self.is_available(record, plan);
            status.replicas += 1;
            status.current_replicas += u32::from(hash_label(record) == self.current_hash);
            status.updated_replicas += u32::from(is_updated);
            status.ready_replicas += u32::from(record.is_pod_matching(|pod| pod.is_ready));
            status.available_replicas += u32::from(is_available);
            updated_and_available += u32::from(is_updated && is_available);
        }
        let replicas = self.spec.replicas.unwrap_or(1);
        let is_done = status.replicas == replicas && updated_and_available == replicas;
        let current_hash = if is_done { &self.update_hash } else { &self.current_hash };
        status.current_revision.clone_from(current_hash);
        if is_done {
            status.current_replicas = status.updated_replicas;
        }
        set_failure_condition(self.input, &mut status);
        status
    }
}

/// Returns the template hash of each ordinal. A live pod has the hash in its label. For a deleted
/// pod, the status records whether the update has reached its ordinal.
fn assigned_revisions<'v>(
    set: &'v StatefulSet,
    desired: &[(u32, Option<&'v Arc<Record>>)],
) -> BTreeMap<u32, &'v str> {
    let recorded = set.status.iter().flat_map(|status| &status.ordinals_by_revision);
    let recorded: BTreeMap<u32, &str> = recorded
        .flat_map(|(hash, text)| {
            indexes::parse(text).into_iter().map(move |ordinal| (ordinal, &**hash))
        })
        .take(REPLICAS_MAX as usize)
        .collect();
    let hash_of = |ordinal: &u32, pod: Option<&'v Arc<Record>>| match pod {
        Some(pod) if !pod.is_terminating() => Some(hash_label(pod)),
        _ => recorded.get(ordinal).copied().or_else(|| pod.map(|pod| hash_label(pod))),
    };
    desired.iter().filter_map(|(ordinal, pod)| Some((*ordinal, hash_of(ordinal, *pod)?))).collect()
}

fn is_crash_looping(pod: &Pod) -> bool {
    let Some(status) = &pod.status else { return false };
    status.init_container_statuses.iter().chain(&status.container_statuses).any(|container| {
        let is_waiting = container.state.as_ref().is_some_and(|state| state.waiting.is_some());
        is_waiting && container.restart_count >= STUCK_RESTARTS
    })
}

fn set_failure_condition(input: PlanInput<'_>, status: &mut StatefulSetStatus) {
    let Some(rejection) = input.rejected else {
        return status.conditions.retain(|condition| condition.r#type != REPLICA_FAILURE);
    };
    let condition = DesiredCondition {
        r#type: REPLICA_FAILURE,
        status: "True",
        reason: rejection.reason,
        message: &rejection.message,
    };
    conditions::set(&mut status.conditions, condition, status.observed_generation, input.now_ms);
}

fn new_pod(
    owner: &Record,
    spec: &StatefulSetSpec,
    template: &PodTemplateSpec,
    ordinal: u32,
) -> Pod {
    let mut pod = pods::from_template(owner, template);
    let name = format!("{}-{ordinal}", owner.key.name);
    let metadata = pod.metadata.get_or_insert_default();
    metadata.generate_name.clear();
    metadata.name.clone_from(&name);
    metadata.labels.insert(POD_NAME.to_owned(), name.clone());
    metadata.labels.insert(POD_INDEX.to_owned(), ordinal.to_string());
    let pod_spec = pod.spec.get_or_insert_default();
    volumes::add_claim_volumes(spec, &name, pod_spec);
    pod_spec.subdomain.clone_from(&spec.service_name);
    // A process sandbox uses the node's host name.
    if SandboxClass::resolve(pod_spec) != Ok(SandboxClass::Process) {
        pod_spec.hostname = name;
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
