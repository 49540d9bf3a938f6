//! The files of a stateful set's pods: each pod has a claim of its own for each template, called by both. Pure.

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
use boss_raft::state::{Event, EventKind, Record, View};

use super::{
    super::{
        plan::{Action, Plan},
        pods::{controlled_by, is_active, ordinal_of},
    },
    Case,
};

/// The uid of the set that is removing the claim's pod by scaling down. The claim is deleted once that pod is gone.
const SCALED_DOWN_BY: &str = "boss.dev/scaled-down-by";

/// What the claim of a pod is called.
fn name_of(template: &PersistentVolumeClaim, pod: &str) -> String {
    let name = template.metadata.as_ref().map_or("", |metadata| &metadata.name);
    format!("{name}-{pod}")
}

/// Gives the pod its volumes, in place of those that the template has by the same names.
pub(super) fn add(spec: &StatefulSetSpec, pod: &str, inside: &mut PodSpec) {
    for template in &spec.volume_claim_templates {
        let name = template.metadata.as_ref().map_or("", |metadata| &metadata.name);
        inside.volumes.retain(|volume| volume.name != name);
        let claim_name = name_of(template, pod);
        inside.volumes.push(Volume {
            name: name.to_owned(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolume {
                claim_name,
                read_only: false,
            }),
            ..Volume::default()
        });
    }
}

/// Whether the pod of a number has all its claims; makes those that are missing.
pub(super) fn are_there(case: &Case<'_>, number: u32, plan: &mut Plan) -> bool {
    let set = case.seen.record;
    let pod = format!("{}-{number}", set.key.name);
    let mut all = true;
    for template in &case.spec.volume_claim_templates {
        match case.seen.view.claim(&set.key.namespace, &name_of(template, &pod)) {
            Some(claim) if !claim.is_terminating() => continue,
            // Its end has the set looked at again.
            Some(_) => {}
            None => plan.create(new_claim(case, template, &pod)),
        }
        all = false;
    }
    all
}

/// Applies the retention policy to the claims of the set's own pods, and creates anew those of pods that wait for a node.
pub(super) fn keep(case: &Case<'_>, plan: &mut Plan) {
    if case.spec.volume_claim_templates.is_empty() {
        return;
    }
    let (set, policy) = (case.seen.record, retention(case));
    let number_of = |pod: &&Arc<Record>| ordinal_of(&set.key.name, &pod.key.name);
    let surplus: BTreeSet<u32> = case.surplus.iter().filter_map(number_of).collect();
    let wanted = case.wanted.iter().filter_map(|(number, pod)| Some((*number, (*pod)?)));
    let wanted: BTreeMap<u32, &Arc<Record>> = wanted.collect();
    for (claim, number) in claims_of(case) {
        let was_scaled_down =
            claim.metadata().annotations.get(SCALED_DOWN_BY) == Some(&set.metadata().uid);
        let is_surplus = surplus.contains(&number);
        let is_scaled_down = policy.when_scaled == "Delete"
            && !case.numbers.contains(&number)
            && (is_surplus || was_scaled_down);
        // A claim whose pod this set never had was retained by an earlier one.
        let has_pod = is_surplus || wanted.contains_key(&number);
        let goes_with_set = policy.when_deleted == "Delete" && (has_pod || is_owned(set, claim));
        if is_scaled_down && !is_surplus {
            plan.delete(claim);
        } else if (is_scaled_down, goes_with_set) != (was_scaled_down, is_owned(set, claim)) {
            plan.add(Action::Update(
                claim.clone(),
                marked(claim, set, is_scaled_down, goes_with_set),
            ));
        }
    }
    for (number, pod) in wanted {
        if case.seen.may_create() && pod.bound_to().is_none() && is_active(pod) {
            are_there(case, number, plan);
        }
    }
}

/// The sets that may have to create a deleted claim anew.
pub(super) fn concerned(view: &View, event: &Event) -> Option<Vec<Key>> {
    let claim = Some(&event.record.key).filter(|key| key.kind == Kind::PersistentVolumeClaim)?;
    let sets = view.list(Kind::StatefulSet, Some(&claim.namespace)).map(|set| &set.key);
    let is_named = |set: &&Key| event.kind == EventKind::Deleted && claim.name.contains(&set.name);
    Some(sets.filter(is_named).cloned().collect())
}

fn retention(case: &Case<'_>) -> ClaimRetentionPolicy {
    case.spec.persistent_volume_claim_retention_policy.clone().unwrap_or_default()
}

/// The claims that are called as those of the set's pods are, with the numbers of the pods.
fn claims_of<'v>(case: &Case<'v>) -> Vec<(&'v Arc<Record>, u32)> {
    let Some(labels) = selector::of_workload(case.spec.selector.as_ref()) else {
        return Vec::new();
    };
    let selector = Selector { labels, ..Selector::default() };
    let key = &case.seen.record.key;
    let kind = Kind::PersistentVolumeClaim;
    let found = case.seen.view.candidates(kind, Some(&key.namespace), &selector, None);
    let found = found.filter(|record| record.matches(&selector) && !record.is_terminating());
    let number = |record: &Record| {
        let mut templates = case.spec.volume_claim_templates.iter();
        templates.find_map(|template| ordinal_of(&name_of(template, &key.name), &record.key.name))
    };
    found.filter_map(|record| Some((record, number(record)?))).collect()
}

fn is_owned(set: &Record, claim: &Record) -> bool {
    let uid = &set.metadata().uid;
    claim.metadata().owner_references.iter().any(|reference| reference.uid == *uid)
}

fn marked(claim: &Record, set: &Record, is_scaled_down: bool, is_owned: bool) -> Object {
    let mut object = claim.object.clone();
    if let Some(metadata) = object.metadata_mut() {
        metadata.annotations.remove(SCALED_DOWN_BY);
        let mark = (SCALED_DOWN_BY.to_owned(), set.metadata().uid.clone());
        metadata.annotations.extend(is_scaled_down.then_some(mark));
        metadata.owner_references.retain(|reference| reference.uid != set.metadata().uid);
        metadata.owner_references.extend(is_owned.then(|| owner(set)));
    }
    object
}

/// It goes with the set, and nothing else about it is the set's to decide.
fn owner(set: &Record) -> OwnerReference {
    OwnerReference { controller: false, ..controlled_by(set) }
}

fn new_claim(
    case: &Case<'_>,
    template: &PersistentVolumeClaim,
    pod: &str,
) -> PersistentVolumeClaim {
    let set = case.seen.record;
    let said = template.metadata.clone().unwrap_or_default();
    let goes_with_set = retention(case).when_deleted == "Delete";
    // By these the claims of the set are found again.
    let of_pods = case.template.metadata.iter().flat_map(|metadata| metadata.labels.clone());
    let metadata = ObjectMeta {
        name: name_of(template, pod),
        namespace: set.key.namespace.clone(),
        labels: said.labels.into_iter().chain(of_pods).collect(),
        annotations: said.annotations,
        owner_references: goes_with_set.then(|| owner(set)).into_iter().collect(),
        ..ObjectMeta::default()
    };
    PersistentVolumeClaim {
        metadata: Some(metadata),
        spec: template.spec.clone(),
        ..PersistentVolumeClaim::default()
    }
}
