//! Determines the objects of a workload: those that name it as their controller, and those without
//! a controller that match its selector. Pure.

use std::{collections::BTreeMap, sync::Arc};

use boss_proto::{
    kind::Kind,
    object::Resource,
    selector::{self, LabelSelector, Selector},
    snapshots::DETACHED,
    v1::{self, Object},
};
use boss_raft_state::{Record, View};

use super::{
    job::JOB_UID,
    plan::{Action, Plan},
    pods::{controlled_by, ordinal_of},
};

/// Returns the workload's objects of one kind, and adds adoptions and releases to the plan.
pub(super) fn claim<'v>(
    view: &'v View,
    owner: &Record,
    kind: Kind,
    plan: &mut Plan,
) -> Vec<&'v Arc<Record>> {
    let owned = owned(view, owner, kind);
    plan.visited += owned.len();
    let Some(labels) = selector_of(&owner.object) else { return owned };
    let (mut claimed, others): (Vec<_>, Vec<_>) =
        owned.into_iter().partition(|record| record.matches_label_selector(&labels));
    for record in others.into_iter().filter(|record| !record.is_terminating()) {
        plan.add(Action::Update(record.clone(), without_controller(record, owner)));
    }
    let selector = Selector { labels, ..Selector::default() };
    if view.candidates_max(kind, &selector) == Some(claimed.len()) {
        // The workload already owns every object with these labels.
        return claimed;
    }
    let candidates = view.candidates(kind, Some(&owner.key.namespace), &selector, None);
    let is_adoptable = |record: &&Arc<Record>| {
        may_adopt(owner, record) && record.matches_label_selector(&selector.labels)
    };
    for record in candidates.filter(is_adoptable) {
        plan.add(Action::Update(record.clone(), with_controller(record, owner)));
        claimed.push(record);
    }
    claimed
}

/// Returns the objects of a kind that name the workload as their controller.
pub(super) fn owned<'v>(view: &'v View, owner: &Record, kind: Kind) -> Vec<&'v Arc<Record>> {
    let uid = owner.uid();
    let keys = view.owners().dependents(&uid).filter(|key| key.kind == kind);
    let is_owned = |record: &&Arc<Record>| controller_uid(record) == Some(uid.as_str());
    keys.filter_map(|key| view.get(key)).filter(is_owned).collect()
}

/// Whether the indexes show that the workload's plan visits at most `count` pods.
pub(super) fn has_at_most(view: &View, owner: &Record, count: usize) -> bool {
    // The plans of other kinds also visit nodes, claims or a whole namespace.
    [Kind::Deployment, Kind::ReplicaSet, Kind::Job].contains(&owner.kind())
        && selector_of(&owner.object)
            .and_then(|labels| {
                view.candidates_max(Kind::Pod, &Selector { labels, ..Selector::default() })
            })
            .is_some_and(|selected| selected <= count)
        && view.owners().dependents(&owner.uid()).nth(count).is_none()
}

/// Returns the object's controller reference.
pub(super) fn controller_of(record: &Record) -> Option<&v1::OwnerReference> {
    record.metadata().owner_references.iter().find(|reference| reference.controller)
}

/// Returns the uid of the object's controller, without decoding a pod.
fn controller_uid(record: &Record) -> Option<&str> {
    match record.pod_summary() {
        Some(pod) => pod.controller.as_ref().map(|controller| &*controller.uid),
        None => controller_of(record).map(|reference| &*reference.uid),
    }
}

/// Returns whether the workload's selector matches these labels.
pub(super) fn selects(workload: &Object, labels: &BTreeMap<String, String>) -> bool {
    selector_of(workload).is_some_and(|selector| selector.matches(labels))
}

/// Returns the workload's selector; `None` for one that owns only what it created.
fn selector_of(workload: &Object) -> Option<LabelSelector> {
    let Some(job) = v1::Job::from_object(workload) else {
        return selector::of_workload(workload.selector());
    };
    let match_labels = [(JOB_UID.to_owned(), job.metadata.as_ref()?.uid.clone())].into();
    selector::of_workload(Some(&v1::LabelSelector { match_labels, match_expressions: Vec::new() }))
}

/// Returns whether the object can be adopted. Terminating and terminated objects are not, except
/// that a StatefulSet adopts its terminated pods by name, because it cannot reuse the name while
/// they exist.
fn may_adopt(owner: &Record, record: &Record) -> bool {
    let is_eligible = || match record.pod_summary() {
        Some(pod) if pod.labels.get(DETACHED).is_some() => false,
        Some(_) if owner.kind() == Kind::StatefulSet => {
            ordinal_of(&owner.key.name, &record.key.name).is_some()
        }
        Some(pod) => !pod.phase.is_terminal(),
        None => true,
    };
    controller_uid(record).is_none() && !record.is_terminating() && is_eligible()
}

fn with_controller(record: &Record, owner: &Record) -> Object {
    let mut object = record.object.clone();
    if let Some(metadata) = object.metadata_mut() {
        metadata.owner_references.retain(|reference| reference.uid != owner.metadata().uid);
        metadata.owner_references.push(controlled_by(owner));
    }
    object
}

fn without_controller(record: &Record, owner: &Record) -> Object {
    let mut object = record.object.clone();
    if let Some(metadata) = object.metadata_mut() {
        metadata.owner_references.retain(|reference| reference.uid != owner.metadata().uid);
    }
    object
}
