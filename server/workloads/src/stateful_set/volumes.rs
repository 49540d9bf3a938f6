//! Manages the PersistentVolumeClaims of a StatefulSet: one for each pod and claim template, named
//! after both. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use boss_proto::{
    key::Key,
    kind::Kind,
    selector::{self, Selector},
    v1::{
        ClaimRetentionPolicy, Object, ObjectMeta, OwnerReference, PersistentVolumeClaim,
        PersistentVolumeClaimVolume, PodSpec, StatefulSetSpec, Volume,
    },
};
use boss_raft_state::{Event, EventKind, Record, View};
use boss_server_objects::pods::is_active;

use super::{
    super::{
        plan::{Action, Plan},
        pods::{controlled_by, ordinal_of},
    },
    SetState,
};

/// The annotation with the uid of the set that is removing the claim's pod by scaling down. The
/// claim is deleted after that pod.
const SCALED_DOWN_BY: &str = "boss.dev/scaled-down-by";

/// Returns the name of a pod's claim.
fn claim_name_for(template: &PersistentVolumeClaim, pod: &str) -> String {
    let name = template.metadata.as_ref().map_or("", |metadata| &metadata.name);
    format!("{name}-{pod}")
}

/// Adds the claim volumes to a pod, replacing template volumes with the same names.
pub(super) fn add_claim_volumes(spec: &StatefulSetSpec, pod: &str, pod_spec: &mut PodSpec) {
    for template in &spec.volume_claim_templates {
        let name = template.metadata.as_ref().map_or("", |metadata| &metadata.name);
        pod_spec.volumes.retain(|volume| volume.name != name);
        let claim_name = claim_name_for(template, pod);
        pod_spec.volumes.push(Volume {
            name: name.to_owned(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolume {
                claim_name,
                read_only: false,
            }),
            ..Volume::default()
        });
    }
}

/// Creates the missing claims of the pod with this ordinal. Returns whether all of them already
/// exist.
pub(super) fn ensure_claims(state: &SetState<'_>, ordinal: u32, plan: &mut Plan) -> bool {
    let set = state.input.record;
    let pod = format!("{}-{ordinal}", set.key.name);
    let mut all_exist = true;
    for template in &state.spec.volume_claim_templates {
        match state.input.view.claim(&set.key.namespace, &claim_name_for(template, &pod)) {
            Some(claim) if !claim.is_terminating() => continue,
            // The claim is terminating. Its deletion requeues the set.
            Some(_) => {}
            None => plan.create(new_claim(state, template, &pod)),
        }
        all_exist = false;
    }
    all_exist
}

/// Applies the retention policy to the claims of the set's own pods, and recreates the missing
/// claims of unscheduled pods.
pub(super) fn reconcile_claims(state: &SetState<'_>, plan: &mut Plan) {
    if state.spec.volume_claim_templates.is_empty() {
        return;
    }
    let set = state.input.record;
    let policy = retention(state);
    let ordinal_of_pod = |pod: &&Arc<Record>| ordinal_of(&set.key.name, &pod.key.name);
    let surplus: BTreeSet<u32> = state.surplus.iter().filter_map(ordinal_of_pod).collect();
    let desired = state.desired.iter().filter_map(|(ordinal, pod)| Some((*ordinal, (*pod)?)));
    let desired: BTreeMap<u32, &Arc<Record>> = desired.collect();
    for (claim, ordinal) in claims_of(state) {
        let was_scaled_down =
            claim.metadata().annotations.get(SCALED_DOWN_BY) == Some(&set.metadata().uid);
        let is_surplus = surplus.contains(&ordinal);
        let is_scaled_down = policy.when_scaled == "Delete"
            && !state.ordinals.contains(&ordinal)
            && (is_surplus || was_scaled_down);
        // If this set never had a pod for the claim, an earlier StatefulSet retained the claim.
        let has_pod = is_surplus || desired.contains_key(&ordinal);
        let delete_with_set = policy.when_deleted == "Delete" && (has_pod || is_owned(set, claim));
        if is_scaled_down && !is_surplus {
            plan.delete(claim);
        } else if (is_scaled_down, delete_with_set) != (was_scaled_down, is_owned(set, claim)) {
            plan.add(Action::Update(
                claim.clone(),
                with_retention_metadata(claim, set, is_scaled_down, delete_with_set),
            ));
        }
    }
    for (ordinal, pod) in desired {
        if state.input.may_create() && pod.bound_to().is_none() && is_active(pod) {
            ensure_claims(state, ordinal, plan);
        }
    }
}

/// Returns the sets that may have to recreate a deleted claim.
pub(super) fn affected_sets(view: &View, event: &Event) -> Option<Vec<Key>> {
    let claim = Some(&event.record.key).filter(|key| key.kind == Kind::PersistentVolumeClaim)?;
    let sets = view.list(Kind::StatefulSet, Some(&claim.namespace)).map(|set| &set.key);
    let is_named = |set: &&Key| event.kind == EventKind::Deleted && claim.name.contains(&set.name);
    Some(sets.filter(is_named).cloned().collect())
}

fn retention(state: &SetState<'_>) -> ClaimRetentionPolicy {
    state.spec.persistent_volume_claim_retention_policy.clone().unwrap_or_default()
}

/// Returns the claims whose names match the set's claim templates, each with its pod's ordinal.
fn claims_of<'v>(state: &SetState<'v>) -> Vec<(&'v Arc<Record>, u32)> {
    let Some(labels) = selector::of_workload(state.spec.selector.as_ref()) else {
        return Vec::new();
    };
    let selector = Selector { labels, ..Selector::default() };
    let key = &state.input.record.key;
    let kind = Kind::PersistentVolumeClaim;
    let candidates = state.input.view.candidates(kind, Some(&key.namespace), &selector, None);
    let candidates =
        candidates.filter(|record| record.matches(&selector) && !record.is_terminating());
    let ordinal = |record: &Record| {
        let mut templates = state.spec.volume_claim_templates.iter();
        templates
            .find_map(|template| ordinal_of(&claim_name_for(template, &key.name), &record.key.name))
    };
    candidates.filter_map(|record| Some((record, ordinal(record)?))).collect()
}

fn is_owned(set: &Record, claim: &Record) -> bool {
    let uid = &set.metadata().uid;
    claim.metadata().owner_references.iter().any(|reference| reference.uid == *uid)
}

fn with_retention_metadata(
    claim: &Record,
    set: &Record,
    is_scaled_down: bool,
    is_owned: bool,
) -> Object {
    let mut object = claim.object.clone();
    if let Some(metadata) = object.metadata_mut() {
        metadata.annotations.remove(SCALED_DOWN_BY);
        let mark = (SCALED_DOWN_BY.to_owned(), set.metadata().uid.clone());
        metadata.annotations.extend(is_scaled_down.then_some(mark));
        metadata.owner_references.retain(|reference| reference.uid != set.metadata().uid);
        metadata.owner_references.extend(is_owned.then(|| owner_reference(set)));
    }
    object
}

/// Returns a non-controller owner reference: the claim is deleted with the set, but not otherwise
/// managed by it.
fn owner_reference(set: &Record) -> OwnerReference {
    OwnerReference { controller: false, ..controlled_by(set) }
}

fn new_claim(
    state: &SetState<'_>,
    template: &PersistentVolumeClaim,
    pod: &str,
) -> PersistentVolumeClaim {
    let set = state.input.record;
    let template_metadata = template.metadata.clone().unwrap_or_default();
    let delete_with_set = retention(state).when_deleted == "Delete";
    // The set finds its claims by the pod labels.
    let pod_labels = state.template.metadata.iter().flat_map(|metadata| metadata.labels.clone());
    let metadata = ObjectMeta {
        name: claim_name_for(template, pod),
        namespace: set.key.namespace.clone(),
        labels: template_metadata.labels.into_iter().chain(pod_labels).collect(),
        annotations: template_metadata.annotations,
        owner_references: delete_with_set.then(|| owner_reference(set)).into_iter().collect(),
        ..ObjectMeta::default()
    };
    PersistentVolumeClaim {
        metadata: Some(metadata),
        spec: template.spec.clone(),
        ..PersistentVolumeClaim::default()
    }
}
