//! Reconciles a Deployment: keeps one ReplicaSet for each template that it has had, and moves all
//! pods to the newest. `rollout` computes the intermediate sizes, and `status` the status. Pure.

mod rollout;
mod status;

use std::sync::Arc;

use boss_proto::{
    kind::Kind,
    object::Resource,
    v1::{
        Deployment, DeploymentSpec, LabelSelector, ObjectMeta, PodTemplateSpec, ReplicaSet,
        ReplicaSetSpec,
    },
};
use boss_raft_state::Record;

use self::rollout::{Rollout, Size};
use super::{
    ownership,
    plan::{Action, Plan, PlanInput},
    pods::{self, HASH_LEN, controlled_by, created_ms, template_hash},
    reconciler::Workload,
};

/// The label that distinguishes the pods of each template.
const TEMPLATE_HASH: &str = "pod-template-hash";
/// The annotation with a template's revision number, which users name in a rollback.
const REVISION: &str = "deployment.kubernetes.io/revision";
/// The annotation with the Deployment's replica count when the set was last sized. A different
/// count now means that the Deployment was scaled.
const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
/// Annotations of a deployment that its replica sets do not inherit.
const NOT_INHERITED: [&str; 3] =
    [REVISION, DESIRED_REPLICAS, "kubectl.kubernetes.io/last-applied-configuration"];
/// The size up to which a ReplicaSet inherits annotations, so that admission never rejects it
/// because of them.
const INHERITED_BYTES_MAX: usize = 8 << 10;

/// The Deployment controller.
pub(crate) struct Deployments;

/// One of the deployment's replica sets.
struct OwnedSet<'v> {
    record: &'v Arc<Record>,
    set: &'v ReplicaSet,
    spec: ReplicaSetSpec,
    revision: u64,
    is_current: bool,
}

impl Workload for Deployments {
    const NAME: &'static str = "deployments";
    const KIND: Kind = Kind::Deployment;
    const OWNS: &'static [Kind] = &[Kind::ReplicaSet];

    fn plan(input: PlanInput<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(deployment) = Deployment::from_object(&input.record.object) else { return plan };
        let Some(spec) = deployment.spec.as_ref().filter(|_| !input.record.is_terminating()) else {
            return plan;
        };
        let Some(template) = &spec.template else { return plan };
        let hash = template_hash(template);
        let sets = owned_sets(
            ownership::claim(input.view, input.record, Kind::ReplicaSet, &mut plan),
            &hash,
        );
        let newest = sets.iter().map(|set| set.revision).max().unwrap_or_default();
        match sets.iter().find(|set| set.is_current) {
            None if !spec.paused => {
                if input.may_create() {
                    plan.create(new_set(input.record, spec, template, &hash, newest + 1));
                }
            }
            Some(current) if current.revision < newest => {
                plan.add(Action::Update(
                    current.record.clone(),
                    with_revision(current.set, newest + 1),
                ));
            }
            _ => resize(input.record, spec, &sets, &mut plan),
        }
        let status = status::compute(input, deployment, spec, &sets, &mut plan);
        if deployment.status.as_ref() != Some(&status) {
            let changed = Deployment { status: Some(status), ..deployment.clone() };
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }
}

/// Returns the ReplicaSets, sorted by revision.
fn owned_sets<'v>(records: Vec<&'v Arc<Record>>, hash: &str) -> Vec<OwnedSet<'v>> {
    let live = records.into_iter().filter(|record| !record.is_terminating());
    let mut sets: Vec<_> = live
        .filter_map(|record| {
            let set = ReplicaSet::from_object(&record.object)?;
            let metadata = record.metadata();
            let revision = metadata.annotations.get(REVISION).and_then(|text| text.parse().ok());
            Some(OwnedSet {
                record,
                set,
                spec: set.spec.clone().unwrap_or_default(),
                revision: revision.unwrap_or_default(),
                is_current: metadata.labels.get(TEMPLATE_HASH).is_some_and(|label| label == hash),
            })
        })
        .collect();
    sets.sort_by_key(|set| (set.revision, created_ms(set.record)));
    sets
}

/// Sets the next size of each ReplicaSet, and deletes old ones beyond the history limit.
fn resize(owner: &Record, spec: &DeploymentSpec, sets: &[OwnedSet<'_>], plan: &mut Plan) {
    let desired = spec.replicas.unwrap_or(1);
    let sizes: Vec<Size> = sets.iter().map(size_of).collect();
    let was_scaled = sets.iter().any(|set| {
        let last_desired = set.record.metadata().annotations.get(DESIRED_REPLICAS);
        set.spec.replicas.unwrap_or(1) > 0
            && last_desired.is_some_and(|last_desired| *last_desired != desired.to_string())
    });
    let rollout = Rollout::from_spec(spec);
    let next = if was_scaled {
        rollout.scaled_sizes(&sizes)
    } else if spec.paused {
        rollout.paused_sizes(&sizes)
    } else {
        rollout.next_sizes(&sizes)
    };
    for (set, next) in sets.iter().zip(&next) {
        let before = set.spec.replicas.unwrap_or(1);
        let mut changed = with_size(set.set, spec, *next);
        if set.is_current {
            inherit_metadata(owner, changed.metadata.get_or_insert_default());
        }
        if changed != *set.set {
            let action = Action::Update(set.record.clone(), changed.into_object());
            let name = &set.record.key.name;
            match before.cmp(next) {
                std::cmp::Ordering::Equal => plan.add(action),
                order => {
                    let direction = if order.is_lt() { "up" } else { "down" };
                    let message =
                        format!("scaled {direction} replica set {name} from {before} to {next}");
                    plan.add_with_event(action, "ScalingReplicaSet", message);
                }
            }
        }
    }
    if status::is_complete(desired, sets) {
        prune_history(spec, sets, plan);
    }
}

/// Deletes the oldest ReplicaSets of earlier templates beyond the revision history limit.
fn prune_history(spec: &DeploymentSpec, sets: &[OwnedSet<'_>], plan: &mut Plan) {
    let old_sets: Vec<_> = sets.iter().filter(|set| !set.is_current).collect();
    let keep_count =
        usize::try_from(spec.revision_history_limit.unwrap_or(10)).unwrap_or(usize::MAX);
    let surplus = old_sets.len().saturating_sub(keep_count);
    old_sets[..surplus].iter().for_each(|set| plan.delete(set.record));
}

fn size_of(set: &OwnedSet<'_>) -> Size {
    let desired = set.spec.replicas.unwrap_or(1);
    let status = set.set.status.clone().unwrap_or_default();
    let is_observed = status.observed_generation == set.record.metadata().generation;
    Size {
        desired,
        // The status may predate a scale-down of the set.
        available: status.available_replicas.min(desired),
        is_empty: is_observed && status.replicas == 0 && status.terminating_replicas == 0,
        is_current: set.is_current,
    }
}

fn with_size(set: &ReplicaSet, deployment: &DeploymentSpec, replicas: u32) -> ReplicaSet {
    let mut set = set.clone();
    let spec = set.spec.get_or_insert_default();
    spec.replicas = Some(replicas);
    let revision =
        set.metadata.as_ref().and_then(|metadata| metadata.annotations.get(REVISION)?.parse().ok());
    spec.min_ready_seconds = ready_seconds(deployment, revision.unwrap_or_default());
    let desired = deployment.replicas.unwrap_or(1).to_string();
    let metadata = set.metadata.get_or_insert_default();
    metadata.annotations.insert(DESIRED_REPLICAS.to_owned(), desired);
    set
}

/// Copies the Deployment's annotations and its template's preserved fields to the current
/// ReplicaSet. `kubectl rollout undo` restores the annotations from there.
fn inherit_metadata(owner: &Record, metadata: &mut ObjectMeta) {
    metadata.preserved_fields = boss_kubernetes::preserved::template_entries(owner.metadata());
    let mut bytes: usize =
        metadata.annotations.iter().map(|(key, value)| key.len() + value.len()).sum();
    for (key, value) in &owner.metadata().annotations {
        let before = metadata.annotations.get(key).map_or(0, |previous| key.len() + previous.len());
        let after = bytes - before + key.len() + value.len();
        if after <= INHERITED_BYTES_MAX && !NOT_INHERITED.contains(&&**key) {
            metadata.annotations.insert(key.clone(), value.clone());
            bytes = after;
        }
    }
}

/// Returns how long a pod must be ready to count as available. The first revision replaces no
/// existing pods, so it gets no extra delay.
fn ready_seconds(deployment: &DeploymentSpec, revision: u64) -> u32 {
    let seconds = deployment.min_ready_seconds;
    let template = deployment.template.as_ref().filter(|_| revision > 1);
    template.map_or(seconds, |template| pods::rollout_min_ready_seconds(template, seconds))
}

/// Gives a set the newest revision, after a rollback to its template.
fn with_revision(set: &ReplicaSet, revision: u64) -> boss_proto::v1::Object {
    let mut set = set.clone();
    let metadata = set.metadata.get_or_insert_default();
    metadata.annotations.insert(REVISION.to_owned(), revision.to_string());
    set.into_object()
}

/// Builds an empty set for a template. The next reconcile sizes it.
fn new_set(
    owner: &Record,
    deployment: &DeploymentSpec,
    template: &PodTemplateSpec,
    hash: &str,
    revision: u64,
) -> ReplicaSet {
    let mut template = template.clone();
    let label = (TEMPLATE_HASH.to_owned(), hash.to_owned());
    let labels = &mut template.metadata.get_or_insert_default().labels;
    labels.insert(label.0.clone(), label.1.clone());
    let labels = labels.clone();
    let mut selector: LabelSelector = deployment.selector.clone().unwrap_or_default();
    selector.match_labels.extend([label]);
    let annotations = std::collections::BTreeMap::from([
        (REVISION.to_owned(), revision.to_string()),
        (DESIRED_REPLICAS.to_owned(), deployment.replicas.unwrap_or(1).to_string()),
    ]);
    let mut metadata = ObjectMeta {
        name: format!("{}{hash}", pods::name_prefix(&owner.key.name, HASH_LEN + 6)),
        namespace: owner.key.namespace.clone(),
        labels,
        annotations,
        owner_references: vec![controlled_by(owner)],
        ..ObjectMeta::default()
    };
    inherit_metadata(owner, &mut metadata);
    let spec = ReplicaSetSpec {
        replicas: Some(0),
        selector: Some(selector),
        template: Some(template),
        min_ready_seconds: ready_seconds(deployment, revision),
    };
    ReplicaSet { metadata: Some(metadata), spec: Some(spec), ..ReplicaSet::default() }
}

#[cfg(test)]
mod tests;
