//! The garbage collector. It deletes the dependents of deleted owners, completes foreground
//! deletions, and removes owner references for orphan deletions. It examines only objects that have
//! owners, and records an event when a deletion is blocked.

mod cycles;

use std::{
    collections::{BTreeSet, btree_set::Range},
    sync::Arc,
    time::Duration,
};

use boss_proto::{
    credentials,
    ids::{Revision, Uid},
    key::Key,
    kind::Kind,
    v1::{Object, ObjectReference, OwnerReference},
};
use boss_raft_state::{Event, EventKind, Record, View, finalizers};
use boss_server_controller::{
    Controller, ControllerContext, Deletions, Error, Leader, NextRun, Write,
    backpressure::Backpressure,
    events::{EventType, NewEvent, Recorder},
    round_robin::round_robin,
    was_written,
};
use boss_server_objects::scan::scan;

/// The maximum number of writes in a round, so that other writes can interleave.
const WRITES_MAX: usize = 256;
/// Up to this many revisions are scanned on the current thread.
const REVISIONS_INLINE_MAX: u64 = 5_000;
/// The maximum number of dependents listed in an event.
const LISTED_MAX: usize = 5;
/// The pause after a round, per thousand dependents of owners that are being deleted. Each round
/// iterates over all of these dependents.
const PAUSE_PER_THOUSAND: Duration = Duration::from_millis(10);

/// The garbage collector.
pub(crate) struct GarbageCollector {
    leader: Leader,
    events: Recorder,
    backpressure: Backpressure,
    deletions: Deletions,
    /// The revision up to which all changes have been examined.
    observed: Revision,
    /// The dependents that may need action. Scanning all dependents for each new pod would be too
    /// expensive.
    candidates: BTreeSet<Key>,
    /// The pause before the next round.
    pause: Duration,
}

impl GarbageCollector {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(context: ControllerContext) -> Self {
        Self {
            deletions: Deletions::new(Self::NAME, &context),
            leader: context.leader,
            events: context.events,
            backpressure: context.backpressure,
            observed: Revision::ZERO,
            candidates: BTreeSet::new(),
            pause: Duration::ZERO,
        }
    }

    fn report_blocked(&mut self, view: &View) {
        self.pause = Duration::ZERO;
        for (owner, blocking_dependents) in blocked_owners(view) {
            self.pause +=
                PAUSE_PER_THOUSAND * u32::try_from(blocking_dependents.len() / 1_000).unwrap_or(0);
            let names: Vec<_> =
                blocking_dependents.iter().take(LISTED_MAX).map(ToString::to_string).collect();
            let unlisted = blocking_dependents.len().saturating_sub(LISTED_MAX);
            let suffix =
                if unlisted == 0 { String::new() } else { format!(" and {unlisted} more") };
            let involved_object = ObjectReference {
                kind: owner.key.kind.to_string(),
                namespace: owner.key.namespace.clone(),
                name: owner.key.name.clone(),
                uid: owner.uid().to_string(),
            };
            let message = format!(
                "the deletion waits for {} dependents: {}{suffix}",
                blocking_dependents.len(),
                names.join(", ")
            );
            let reason = "DeletionBlocked";
            self.events.record(NewEvent {
                involved_object,
                source: Self::NAME,
                reason,
                message,
                event_type: EventType::Normal,
            });
        }
    }
}

impl Controller for GarbageCollector {
    const NAME: &'static str = "garbage-collector";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        loop {
            let view = self.leader.view();
            // Most rounds only process one log entry that creates pods, and are cheap enough to run
            // inline.
            let is_large = view.revision().0.saturating_sub(self.observed.0) > REVISIONS_INLINE_MAX
                || view.owners().waiting().next().is_some();
            let mut work = || {
                self.candidates.extend(affected_dependents(&view, self.observed));
                self.observed = view.revision();
                let steps = plan(&view, &mut self.candidates, |record| {
                    self.deletions.allows(&view, record)
                });
                if steps.is_empty() {
                    self.report_blocked(&view);
                }
                steps
            };
            let steps = if is_large { scan(&view, work) } else { work() };
            if steps.is_empty() {
                return Ok(self.deletions.end_round(&view, NextRun::OnChange));
            }
            let (keys, writes): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
            for (outcome, key) in self.leader.write(writes).await?.iter().zip(&keys) {
                was_written(outcome, key)?;
            }
            let pods = keys.iter().filter(|key| key.kind == Kind::Pod).count();
            self.backpressure.wait(pods).await;
        }
    }

    async fn changed(&mut self) {
        if !self.pause.is_zero() {
            tokio::time::sleep(self.pause).await;
        }
        self.leader.owners_changed(self.observed).await;
    }
}

/// Returns the dependents that changed after a revision, or whose owners did. Returns all
/// dependents if the history does not reach back that far.
fn affected_dependents(view: &View, observed: Revision) -> Vec<Key> {
    if observed == Revision::ZERO || observed < view.history().floor() {
        let dependents = view.owners().iter().flat_map(|(_, keys)| keys);
        let is_settled =
            |key: &Key| view.get(key).is_some_and(|record| has_live_controller(view, record));
        return dependents.filter(|key| !is_settled(key)).cloned().collect();
    }
    let mut affected = Vec::new();
    for event in view.history().all_after(observed).filter(|event| !is_routine(view, event)) {
        let is_deleted = event.kind == EventKind::Deleted;
        let (is_dependent, deleted_owner_uid) = event.record.visit(|object| {
            let metadata = object.metadata();
            let deleted_metadata =
                metadata.filter(|metadata| is_deleted || metadata.deletion_timestamp.is_some());
            let is_dependent =
                metadata.is_some_and(|metadata| !metadata.owner_references.is_empty());
            (is_dependent && !is_deleted, deleted_metadata.map(|metadata| Uid::new(&*metadata.uid)))
        });
        if let Some(owner) = deleted_owner_uid {
            affected.extend(view.owners().dependents(&owner).cloned());
        }
        if is_dependent {
            affected.push(event.key().clone());
        }
    }
    affected
}

/// Returns whether the event needs no garbage collection. That is the case for a pod without
/// dependents that was deleted, has no owner, or has a live controller. Does not decode the pod.
fn is_routine(view: &View, event: &Event) -> bool {
    event.record.is_pod_matching(|pod| {
        let has_no_owner = pod.controller.is_none() && !pod.has_other_owners;
        view.owners().dependents(&pod.uid).next().is_none()
            && (event.kind == EventKind::Deleted
                || has_no_owner
                || has_live_controller(view, &event.record))
    })
}

/// Returns whether the record is a pod whose only owner is live.
fn has_live_controller(view: &View, record: &Record) -> bool {
    let pod = record.pod_summary().filter(|pod| !pod.has_other_owners);
    pod.and_then(|pod| pod.controller.as_ref()).is_some_and(|owner| {
        owner.kind.is_some()
            && owner_state_by_name(view, &record.key, owner.kind, &owner.name, &owner.uid)
                == OwnerState::Live
    })
}

/// Returns the next writes, and removes the candidates that need none.
fn plan(
    view: &View,
    candidates: &mut BTreeSet<Key>,
    mut may_delete: impl FnMut(&Record) -> bool,
) -> Vec<(Key, Write)> {
    let mut steps = Vec::new();
    let mut cleared = Vec::new();
    for key in round_robin(by_kind_and_namespace(candidates)) {
        if steps.len() >= WRITES_MAX {
            break;
        }
        match view.get(key).and_then(|record| Some((record, step_for_dependent(view, record)?))) {
            Some((record, (_, write))) if write.is_deletion() && !may_delete(record) => {}
            Some((_, step)) => steps.push(step),
            None => cleared.push(key.clone()),
        }
    }
    for key in &cleared {
        candidates.remove(key);
    }
    let released =
        view.owners().waiting().filter_map(|key| release_finalizers(view, view.get(key)?, false));
    let remaining = WRITES_MAX.saturating_sub(steps.len());
    steps.extend(released.take(remaining));
    if steps.is_empty() {
        steps.extend(cycles::find(view).and_then(|owner| release_finalizers(view, owner, true)));
    }
    steps
}

fn by_kind_and_namespace(keys: &BTreeSet<Key>) -> impl Iterator<Item = Range<'_, Key>> {
    let end = |key: &Key| Key::new(key.kind, &*key.namespace, char::MAX.to_string());
    let firsts = std::iter::successors(keys.first(), move |key| keys.range(end(key)..).next());
    firsts.map(move |first| keys.range(first.clone()..end(first)))
}

/// The state of an owner, as it affects a dependent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OwnerState {
    /// The owner exists, and is not being deleted in the foreground or with orphaning.
    Live,
    /// The owner is deleted once its dependents are.
    Waiting,
    /// The owner is being deleted, and orphans its dependents.
    Orphaning,
    Deleted,
}

fn owner_state(view: &View, dependent: &Key, reference: &OwnerReference) -> OwnerState {
    let kind = view.catalog().owner_kind(&reference.kind);
    // The definition existed at admission, and it is removed only after its last object.
    if kind.is_none() && boss_proto::custom::split_owner_kind(&reference.kind).is_some() {
        return OwnerState::Deleted;
    }
    owner_state_by_name(view, dependent, kind, &reference.name, &reference.uid)
}

fn owner_state_by_name(
    view: &View,
    dependent: &Key,
    kind: Option<Kind>,
    name: &str,
    uid: &str,
) -> OwnerState {
    // A newer version may know this kind, so delete nothing because of it.
    let Some(kind) = kind else { return OwnerState::Live };
    // The reference does not say in which namespace the owner is.
    if kind.is_namespaced() && !dependent.kind.is_namespaced() {
        return OwnerState::Live;
    }
    let key = if kind.is_namespaced() {
        Key::new(kind, &*dependent.namespace, name)
    } else {
        Key::cluster(kind, name)
    };
    let Some(owner) = view.get(&key).filter(|owner| owner.uid().as_str() == uid) else {
        return OwnerState::Deleted;
    };
    let has_finalizer = |finalizer: &str| {
        owner.is_terminating() && owner.metadata().finalizers.iter().any(|name| name == finalizer)
    };
    if has_finalizer(finalizers::ORPHAN) {
        OwnerState::Orphaning
    } else if has_finalizer(finalizers::FOREGROUND) {
        OwnerState::Waiting
    } else {
        OwnerState::Live
    }
}

/// Returns the owner references without leaving the record decoded.
fn references_of(record: &Record) -> Vec<OwnerReference> {
    let references =
        |object: &Object| object.metadata().map(|metadata| metadata.owner_references.clone());
    record.visit(references).unwrap_or_default()
}

fn step_for_dependent(view: &View, record: &Arc<Record>) -> Option<(Key, Write)> {
    let references = references_of(record);
    if references.is_empty() {
        // The object has been orphaned since it became a candidate.
        return None;
    }
    if let Some(write) = transfer_to_successor(view, record, &references) {
        return Some((record.key.clone(), write));
    }
    let owners: Vec<OwnerState> =
        references.iter().map(|reference| owner_state(view, &record.key, reference)).collect();
    let has_owner_in = |state: OwnerState| owners.contains(&state);
    let has_surviving_owner = has_owner_in(OwnerState::Live) || has_owner_in(OwnerState::Orphaning);
    // A waiting owner would wait forever for a dependent that another owner keeps alive.
    let is_kept = |owner: &OwnerState| {
        *owner == OwnerState::Live
            || (*owner == OwnerState::Waiting && !has_owner_in(OwnerState::Live))
    };
    let write = if has_surviving_owner && !owners.iter().all(is_kept) {
        let mut object = record.object.clone();
        let mut keep_flags = owners.iter().map(is_kept);
        object.metadata_mut()?.owner_references.retain(|_| keep_flags.next().unwrap_or(true));
        Write::update(record, object)
    } else if has_surviving_owner || record.is_terminating() {
        return None;
    } else if has_owner_in(OwnerState::Waiting) {
        // Propagate the foreground deletion to this object's own dependents.
        Write::delete_in_foreground(record)
    } else {
        Write::delete(record)
    };
    Some((record.key.clone(), write))
}

/// Transfers a Secret to the pod that has replaced its owner, if that pod's credentials or proxy
/// use it. A restored or recreated pod has a new UID, and cannot start without the Secret.
fn transfer_to_successor(
    view: &View,
    record: &Arc<Record>,
    references: &[OwnerReference],
) -> Option<Write> {
    if record.key.kind != Kind::Secret || record.is_terminating() {
        return None;
    }
    let (index, uid) = references.iter().enumerate().find_map(|(index, owner)| {
        let pod = view.get(&Key::new(Kind::Pod, &*record.key.namespace, &*owner.name))?;
        let is_successor = owner.kind == "Pod"
            && pod.uid().as_str() != owner.uid
            && credentials::secret_names(pod.pod()?.spec.as_ref()?)
                .contains(record.key.name.as_str());
        is_successor.then(|| (index, pod.uid().to_string()))
    })?;
    let mut object = record.object.clone();
    object.metadata_mut()?.owner_references.get_mut(index)?.uid = uid;
    Some(Write::update(record, object))
}

/// Removes the finalizers of an owner that has nothing left to wait for, or that waits only for
/// itself through a cycle.
fn release_finalizers(view: &View, owner: &Arc<Record>, is_in_cycle: bool) -> Option<(Key, Write)> {
    let uid = owner.uid();
    let is_still_needed = |finalizer: &str| match finalizer {
        finalizers::FOREGROUND => !is_in_cycle && blocking_dependents(view, &uid).next().is_some(),
        finalizers::ORPHAN => view.owners().dependents(&uid).next().is_some(),
        _ => true,
    };
    let mut object = owner.object.clone();
    let metadata = object.metadata_mut()?;
    let before = metadata.finalizers.len();
    metadata.finalizers.retain(|finalizer| is_still_needed(finalizer));
    (metadata.finalizers.len() < before).then(|| (owner.key.clone(), Write::update(owner, object)))
}

/// Returns the dependents that block the owner's deletion.
fn blocking_dependents<'v>(view: &'v View, owner: &'v Uid) -> impl Iterator<Item = &'v Key> {
    let blocks = |record: &Arc<Record>| {
        references_of(record)
            .iter()
            .any(|reference| reference.uid == owner.as_str() && reference.block_owner_deletion)
    };
    view.owners().dependents(owner).filter(move |key| view.get(key).is_some_and(blocks))
}

fn dependents_of<'v>(view: &'v View, owner: &Uid) -> Vec<&'v Key> {
    view.owners()
        .dependents(owner)
        .filter_map(|key| view.get(key))
        .map(|record| &record.key)
        .collect()
}

/// Returns the waiting owners, each with its dependents.
fn blocked_owners(view: &View) -> Vec<(&Arc<Record>, Vec<&Key>)> {
    let waiting = view.owners().waiting().filter_map(|key| view.get(key));
    let owners = waiting.map(|owner| (owner, dependents_of(view, &owner.uid())));
    owners.filter(|(_, dependents)| !dependents.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use boss_proto::{
        object::Resource,
        raft::v1::{Create, Delete, operation::Action},
        v1::{self, ConfigMap, Namespace, ObjectMeta, Propagation},
    };
    use boss_server_fixtures::{registry_of, view_after};

    use super::*;

    fn map(name: &str, owner: &str) -> ConfigMap {
        let owner = OwnerReference {
            kind: Kind::ConfigMap.to_string(),
            name: owner.to_owned(),
            uid: format!("uid-{owner}"),
            ..OwnerReference::default()
        };
        let metadata = ObjectMeta {
            name: name.to_owned(),
            namespace: "default".to_owned(),
            uid: format!("uid-{name}"),
            owner_references: if owner.name.is_empty() { Vec::new() } else { vec![owner] },
            ..ObjectMeta::default()
        };
        ConfigMap { metadata: Some(metadata), ..ConfigMap::default() }
    }

    fn steps(view: &View, observed: Revision) -> (usize, usize) {
        let mut candidates: BTreeSet<Key> =
            affected_dependents(view, observed).into_iter().collect();
        let examined = candidates.len();
        let steps = plan(view, &mut candidates, |_| true).len();
        assert_eq!(candidates.len(), steps, "candidates without a step are removed");
        (examined, steps)
    }

    /// Builds a registry with an owner, this many dependents and one unrelated object.
    fn owner_with_dependents(dependents: usize) -> View {
        let name = || Some(ObjectMeta { name: "default".to_owned(), ..ObjectMeta::default() });
        let namespace = Namespace { metadata: name(), ..Namespace::default() };
        let maps = (0..dependents).map(|number| map(&format!("m{number}"), "owner"));
        let maps = [map("owner", ""), map("other", "")].into_iter().chain(maps);
        let all = [namespace.into_object()].into_iter().chain(maps.map(ConfigMap::into_object));
        registry_of(all.collect())
    }

    #[test]
    fn an_incremental_scan_plans_the_same_as_a_full_scan() {
        let dependents = WRITES_MAX + 3;
        for (propagation, remaining_count) in [
            (Propagation::Background, 1),
            (Propagation::Foreground, 1),
            (Propagation::Orphan, 1 + dependents),
        ] {
            let mut view = owner_with_dependents(dependents);
            let mut observed = view.revision();
            let mut candidates = BTreeSet::new();
            let key = Some(Key::new(Kind::ConfigMap, "default", "owner").to_proto());
            let delete = Delete { key, propagation: propagation.into(), ..Delete::default() };
            let mut actions = vec![Action::Delete(delete)];
            while !actions.is_empty() {
                view = actions.into_iter().fold(view, |view, action| view_after(&view, action));
                candidates.extend(affected_dependents(&view, observed));
                observed = view.revision();
                let action =
                    |(_, write): (Key, Write)| write.operation(Default::default(), 1).action;
                let planned = |candidates: &mut BTreeSet<Key>| {
                    plan(&view, candidates, |_| true)
                        .into_iter()
                        .filter_map(action)
                        .collect::<Vec<_>>()
                };
                actions = planned(&mut candidates);
                let mut all = affected_dependents(&view, Revision::ZERO).into_iter().collect();
                assert_eq!(actions, planned(&mut all), "{propagation:?}");
            }
            assert_eq!(
                view.list(Kind::ConfigMap, None).count(),
                remaining_count,
                "{propagation:?}"
            );
        }
    }

    #[test]
    fn the_garbage_of_a_small_namespace_does_not_wait_for_that_of_a_large_one() {
        let name = Some(ObjectMeta { name: "small".to_owned(), ..ObjectMeta::default() });
        let namespace = Namespace { metadata: name, ..Namespace::default() };
        let mut small_map = map("few", "gone");
        small_map.metadata.as_mut().unwrap().namespace = "small".to_owned();
        let create = |object| Action::Create(Create { object: Some(object) });
        let mut namespace = namespace.into_object();
        namespace.metadata_mut().unwrap().uid = "uid-small".to_owned();
        let key = Some(Key::new(Kind::ConfigMap, "default", "owner").to_proto());
        let delete =
            Delete { key, propagation: Propagation::Background.into(), ..Delete::default() };
        let actions = [create(namespace), create(small_map.into_object()), Action::Delete(delete)];
        let view = actions
            .into_iter()
            .fold(owner_with_dependents(WRITES_MAX * 2), |view, action| view_after(&view, action));
        let steps = plan(
            &view,
            &mut affected_dependents(&view, Revision::ZERO).into_iter().collect(),
            |_| true,
        );
        assert_eq!(steps.len(), WRITES_MAX);
        assert!(steps.iter().any(|(key, _)| key.namespace == "small"));
    }

    #[test]
    fn a_new_dependent_does_not_cause_a_scan_of_all_others() {
        let before = owner_with_dependents(100);
        assert_eq!(steps(&before, Revision::ZERO), (100, 0), "a new leader scans all dependents");
        let new_dependent = Create { object: Some(map("more", "owner").into_object()) };
        let grown = view_after(&before, Action::Create(new_dependent));
        assert_eq!(steps(&grown, before.revision()), (1, 0));
        let delete = |name: &str| {
            let key = Some(Key::new(Kind::ConfigMap, "default", name).to_proto());
            Action::Delete(Delete { key, ..Delete::default() })
        };
        let other_deleted = view_after(&grown, delete("other"));
        assert_eq!(steps(&other_deleted, grown.revision()), (0, 0));
        let owner_deleted = view_after(&other_deleted, delete("owner"));
        assert_eq!(steps(&owner_deleted, other_deleted.revision()), (101, 101));
    }

    /// Returns the ConfigMaps that remain after the first is deleted in the foreground. Each is
    /// listed with the owners whose deletion it blocks; `held` has a finalizer that is never
    /// removed.
    fn remaining_maps(maps: &[(&str, &[&str])]) -> Vec<String> {
        let objects = maps.iter().map(|(name, owners)| {
            let owners =
                owners.iter().flat_map(|owner| map(name, owner).metadata.unwrap().owner_references);
            let mut map = map(name, "");
            let metadata = map.metadata.as_mut().unwrap();
            metadata.owner_references = owners
                .map(|owner| OwnerReference { block_owner_deletion: true, ..owner })
                .collect();
            metadata.finalizers.extend((*name == "held").then(|| "example.com/hold".to_owned()));
            Action::Create(Create { object: Some(map.into_object()) })
        });
        let key = Some(Key::new(Kind::ConfigMap, "default", maps[0].0).to_proto());
        let delete =
            Delete { key, propagation: Propagation::Foreground.into(), ..Delete::default() };
        let mut actions: Vec<_> = objects.chain([Action::Delete(delete)]).collect();
        let mut view = owner_with_dependents(0);
        while !actions.is_empty() {
            view = actions.into_iter().fold(view, |view, action| view_after(&view, action));
            let steps = plan(
                &view,
                &mut affected_dependents(&view, Revision::ZERO).into_iter().collect(),
                |_| true,
            );
            let action = |(_, write): (Key, Write)| write.operation(Default::default(), 1).action;
            actions = steps.into_iter().filter_map(action).collect();
        }
        let names = view.list(Kind::ConfigMap, None).map(|record| record.key.name.clone());
        names.filter(|name| maps.iter().any(|(map_name, _)| map_name == name)).collect()
    }

    #[test]
    fn a_cycle_of_owners_is_deleted_once_it_waits_for_nothing_else() {
        assert_eq!(remaining_maps(&[("a", &["a"])]), [""; 0]);
        assert_eq!(remaining_maps(&[("a", &["b"]), ("b", &["a"])]), [""; 0]);
        assert_eq!(
            remaining_maps(&[("a", &["c"]), ("b", &["a"]), ("c", &["b"]), ("d", &["b"])]),
            [""; 0]
        );
        assert_eq!(
            remaining_maps(&[("a", &["b"]), ("b", &["a"]), ("held", &["b"])]),
            ["a", "b", "held"]
        );
    }

    #[test]
    fn a_dependent_with_another_owner_stays_and_blocks_no_deletion() {
        assert_eq!(remaining_maps(&[("a", &[]), ("b", &[]), ("c", &["a", "b"])]), ["b", "c"]);
    }

    #[test]
    fn a_cluster_scoped_object_with_a_namespaced_owner_is_never_collected() {
        let mut metadata = map("child", "gone").metadata;
        metadata.iter_mut().for_each(|metadata| metadata.namespace.clear());
        let object = Some(Namespace { metadata, ..Namespace::default() }.into_object());
        let view = view_after(&owner_with_dependents(0), Action::Create(Create { object }));
        assert_eq!(steps(&view, Revision::ZERO), (1, 0));
    }

    #[test]
    fn a_secret_is_transferred_only_to_a_successor_that_uses_it() {
        let proxy = v1::UpstreamProxy { secret_name: "used".to_owned(), ..Default::default() };
        let network = Some(v1::Network { proxy: Some(proxy), ..Default::default() });
        let spec = Some(v1::PodSpec { network, ..Default::default() });
        let pod = v1::Pod { metadata: map("box", "").metadata, spec, ..Default::default() };
        let secret = |name: &str| {
            let mut metadata = map(name, "box").metadata.unwrap();
            metadata.owner_references[0].kind = Kind::Pod.to_string();
            metadata.owner_references[0].uid.push_str("-replaced");
            let sealed = Some(Default::default());
            v1::Secret { metadata: Some(metadata), sealed, ..Default::default() }.into_object()
        };
        let mut view = owner_with_dependents(0);
        for object in [pod.into_object(), secret("used"), secret("unused")] {
            view = view_after(&view, Action::Create(Create { object: Some(object) }));
        }
        let mut candidates = affected_dependents(&view, Revision::ZERO).into_iter().collect();
        for (_, write) in plan(&view, &mut candidates, |_| true) {
            view = view_after(&view, write.operation(Default::default(), 1).action.unwrap());
        }
        let names: Vec<_> =
            view.list(Kind::Secret, None).map(|record| record.key.name.clone()).collect();
        assert_eq!(names, ["used"]);
        assert_eq!(steps(&view, Revision::ZERO), (1, 0), "its owner is live");
    }
}
