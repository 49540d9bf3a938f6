//! Decides which scheduled snapshots are due, and which have expired. Pure.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use boss_proto::{
    claims::pending_restore,
    intent::{PodPhase, RunState},
    key::Key,
    kind::Kind,
    lifetime::{self, InfrastructureFailure, RecoveryPolicy},
    object::Resource,
    storage_snapshots::{self, Location, Phase, RETAIN_DEFAULT, SCHEDULED, SNAPSHOT_CLASS},
    v1::{SnapshotPolicy, StorageClass, StorageSnapshot},
};
use boss_raft_state::{Record, View};
use boss_server_controller::{Write, events::EventType};
use boss_server_objects::{
    schedule::Schedule,
    snapshots::lookup::{self, SANDBOX_ID, Snapshot, created_ms},
    uses::Uses,
};

use super::{Plan, new_snapshot};

/// The part of a source's name that fits into the name of its snapshot.
const NAME_PREFIX_LEN_MAX: usize = 200;
/// A source that is unavailable when its snapshot is due gets it at most this much later.
const RECHECK_INTERVAL_MS: u64 = 30_000;
/// How long the snapshots of a deleted claim are kept. Restoring one under the claim's name begins
/// with that deletion.
const DELETED_CLAIM_RETENTION_MS: u64 = 24 * 3_600_000;
/// The annotation of the last snapshot before a pod lost its files. Such snapshots have their own
/// retention count, so that those of the empty container do not displace them.
const BEFORE_RESET: &str = "boss.dev/before-files-reset";

/// This leader's state of the schedules. A new leader keeps snapshots longer, never shorter.
#[derive(Default)]
pub(super) struct Schedules {
    /// When the sources were last examined, which visits every pod.
    examined_ms: u64,
    /// When each claim that still has snapshots was found deleted.
    deleted_ms: HashMap<Source, u64>,
}

/// The claim or pod whose snapshots share a retention count.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Source {
    key: Key,
    /// Set for a claim. The successors of a pod have other UIDs, and continue its snapshots.
    uid: Option<String>,
}

impl Source {
    fn new(key: Key, uid: &str) -> Self {
        Self { uid: (key.kind != Kind::Pod).then(|| uid.to_owned()), key }
    }

    /// Returns the object, unless it is deleted. Another claim may have its name.
    fn get<'v>(&self, view: &'v View) -> Option<&'v Arc<Record>> {
        view.get(&self.key).filter(|record| self.uid.as_ref().is_none_or(|uid| record.has_uid(uid)))
    }
}

/// The last time at which each class's schedule fired, by class name.
type Fired<'a> = HashMap<&'a str, u64>;

impl Schedules {
    pub(super) fn plan(&mut self, view: &View, now_ms: u64, plan: &mut Plan) {
        let mut scheduled: BTreeMap<Source, Vec<Snapshot<'_>>> = BTreeMap::new();
        for snapshot in lookup::all(view, None) {
            if storage_snapshots::is_scheduled(snapshot.object) {
                let uid = storage_snapshots::source(snapshot.object).uid;
                scheduled
                    .entry(Source::new(snapshot.source_key(), &uid))
                    .or_default()
                    .push(snapshot);
            }
        }
        let fired = last_fired(view, now_ms);
        plan.needs_polling |= !fired.is_empty() || !scheduled.is_empty();
        let has_fired = fired.values().any(|fired_ms| *fired_ms > self.examined_ms);
        if has_fired
            || (!fired.is_empty() && now_ms.abs_diff(self.examined_ms) >= RECHECK_INTERVAL_MS)
        {
            self.examined_ms = now_ms;
            let sources =
                view.list(Kind::PersistentVolumeClaim, None).chain(view.list(Kind::Pod, None));
            for source in sources {
                let earlier = || {
                    let own = Source::new(source.key.clone(), &source.metadata().uid);
                    scheduled.get(&own).map_or(&[][..], Vec::as_slice)
                };
                take_if_due(view, source, earlier, &fired, plan);
            }
        }
        self.deleted_ms
            .retain(|source, _| scheduled.contains_key(source) && source.get(view).is_none());
        scheduled.retain(|source, _| {
            source.key.kind == Kind::Pod || source.get(view).is_some() || {
                let deleted_ms = *self.deleted_ms.entry(source.clone()).or_insert(now_ms);
                now_ms.saturating_sub(deleted_ms) >= DELETED_CLAIM_RETENTION_MS
            }
        });
        let mut uses = HashMap::new();
        for (source, snapshots) in &scheduled {
            let namespace = &*source.key.namespace;
            let is_needed = |record: &Record| {
                let uses =
                    uses.entry(namespace).or_insert_with(|| Uses::in_namespace(view, namespace));
                uses.find(record).is_some()
            };
            prune(view, source, snapshots, is_needed, plan);
        }
    }
}

fn last_fired(view: &View, now_ms: u64) -> Fired<'_> {
    let fired = view.list(Kind::StorageClass, None).filter_map(|record| {
        let policy = StorageClass::from_object(&record.object)?.snapshots.as_ref()?;
        let schedule = Schedule::parse(&policy.schedule, "").ok()?;
        Some((record.key.name.as_str(), schedule.last_ms(0, now_ms).unwrap_or(0)))
    });
    fired.collect()
}

/// The name and the snapshot policy of the class of a claim or a pod.
pub(crate) fn policy_of<'a>(
    view: &'a View,
    source: &Record,
) -> Option<(&'a str, &'a SnapshotPolicy)> {
    let class = if source.kind() == Kind::Pod {
        let name = source
            .inspect_pod(|pod| pod.metadata.as_ref()?.annotations.get(SNAPSHOT_CLASS).cloned())?;
        StorageClass::from_object(&view.get(&Key::cluster(Kind::StorageClass, &*name))?.object)?
    } else {
        view.class_of(source.claim()?)?
    };
    Some((&class.metadata.as_ref()?.name, class.snapshots.as_ref()?))
}

fn take_if_due<'a>(
    view: &View,
    source: &Record,
    earlier: impl FnOnce() -> &'a [Snapshot<'a>],
    fired: &Fired<'_>,
    plan: &mut Plan,
) {
    let Some((class, policy)) = policy_of(view, source) else { return };
    let earlier = earlier();
    let fired_ms = fired.get(class).copied().unwrap_or(0);
    let since_ms = created_ms(earlier.last().map_or(source, |snapshot| snapshot.record));
    let is_busy = earlier.iter().any(|snapshot| snapshot.phase() == Phase::Pending);
    if fired_ms <= since_ms || is_busy || !has_files(source) {
        return;
    }
    let prefix = source.key.name.get(..NAME_PREFIX_LEN_MAX).unwrap_or(&source.key.name);
    let infix = if source.kind() == Kind::Pod { "pod-" } else { "" };
    let name = format!("{}-{infix}{}", prefix.trim_end_matches(['.', '-']), fired_ms / 1_000);
    let location = policy.location.parse().unwrap_or(Location::Peers);
    let mut snapshot = new_snapshot(source, name, (SCHEDULED, "true"), location);
    if let Some(pod) = source.pod() {
        let annotations = &mut snapshot.metadata.get_or_insert_default().annotations;
        annotations.insert(SANDBOX_ID.to_owned(), lifetime::sandbox_uid(pod).to_owned());
    }
    plan.create(source, snapshot);
}

/// Whether the source has files on a node that can be captured without memory.
fn has_files(source: &Record) -> bool {
    let is_claim_ready = source.claim().is_some_and(|claim| {
        pending_restore(claim).is_none()
            && claim
                .status
                .as_ref()
                .is_some_and(|status| status.phase == "Bound" && !status.provisioning)
    });
    let is_pod_ready = source.pod().is_some_and(|pod| {
        let is_stopped = pod.status.as_ref().is_some_and(|status| status.reason == "Stopped");
        (PodPhase::of(pod) == PodPhase::Running || is_stopped)
            && pod.spec.as_ref().map(RunState::of) != Some(Ok(RunState::Hibernated))
    });
    (is_claim_ready || is_pod_ready) && !source.is_terminating()
}

fn prune(
    view: &View,
    source: &Source,
    snapshots: &[Snapshot<'_>],
    mut is_needed: impl FnMut(&Record) -> bool,
    plan: &mut Plan,
) {
    let source = source.get(view);
    let retain = match source.map(|source| policy_of(view, source)) {
        None => None,
        Some(Some((_, policy))) => Some(policy.retain.unwrap_or(RETAIN_DEFAULT) as usize),
        // Without a policy, nothing says how many to keep.
        Some(None) => return,
    };
    // The snapshot from which a source of a lost node would be restored is never pruned.
    let latest = source.and_then(|source| lookup::latest(view, source));
    if let Some((source, latest)) = source.zip(latest) {
        name_if_pod_is_lost(source, latest, plan);
    }
    let last = snapshots.iter().rfind(|snapshot| snapshot.phase() != Phase::Pending);
    if let Some((source, problem)) =
        source.zip(last.and_then(|last| storage_snapshots::obstacle(last.object)))
    {
        plan.warn(source, "ScheduledSnapshotFailed", problem);
    }
    if source.is_some_and(|source| mark_last_before_reset(source, snapshots, plan)) {
        return;
    }
    let (marked, others): (Vec<Snapshot<'_>>, Vec<_>) =
        snapshots.iter().partition(|snapshot| is_marked(snapshot));
    let expired = [marked, others].into_iter().flat_map(|group| {
        let phases: Vec<_> = group.iter().map(Snapshot::phase).collect();
        expired(&phases, retain).into_iter().map(move |index| group[index])
    });
    for Snapshot { record, object } in expired {
        let is_latest = latest.is_some_and(|latest| std::ptr::eq(latest, object));
        if !is_latest && !record.is_terminating() && !is_needed(record) {
            plan.add(&record.key, Write::delete_unchanged(record));
        }
    }
}

/// Tells the owner of a pod that has failed with its node, and is not recreated, about its snapshot.
fn name_if_pod_is_lost(source: &Record, latest: &StorageSnapshot, plan: &mut Plan) {
    let is_lost = source.pod().is_some_and(|pod| {
        let mut policies = pod.spec.iter().flat_map(|spec| &spec.recovery);
        PodPhase::of(pod) == PodPhase::Failed
            && matches!(
                InfrastructureFailure::of(pod),
                Some(InfrastructureFailure::NodeLost | InfrastructureFailure::SandboxLost)
            )
            && !policies.any(|recovery| recovery.policy.parse() == Ok(RecoveryPolicy::Recreate))
    });
    if is_lost {
        let name = latest.metadata.as_ref().map_or("", |metadata| &metadata.name);
        let message = format!("the pod was lost: {}", restore_advice(source, name));
        plan.warn(source, "SnapshotAvailable", message);
    }
}

fn restore_advice(pod: &Record, snapshot: &str) -> String {
    let Key { namespace, name, .. } = &pod.key;
    format!("restore its files with `bossctl snapshot restore {name} {snapshot} -n {namespace}`")
}

fn is_marked(snapshot: &Snapshot<'_>) -> bool {
    snapshot.record.metadata().annotations.contains_key(BEFORE_RESET)
}

/// Marks the last snapshot that has the files that the pod has lost, and tells the user about it.
/// Returns whether that takes a write.
fn mark_last_before_reset(source: &Record, snapshots: &[Snapshot<'_>], plan: &mut Plan) -> bool {
    let reset_at = source.pod().and_then(|pod| pod.status.as_ref()?.files_reset_at.as_ref());
    let Some(reset_ms) = reset_at.map(lifetime::unix_ms) else { return false };
    let last = snapshots.iter().rfind(|snapshot| {
        snapshot.phase() == Phase::Ready
            && storage_snapshots::captured_at_ms(snapshot.object) < reset_ms
    });
    let Some(last) = last.filter(|last| !is_marked(last)) else { return false };
    let mut snapshot = last.object.clone();
    let annotations = &mut snapshot.metadata.get_or_insert_default().annotations;
    annotations.insert(BEFORE_RESET.to_owned(), "true".to_owned());
    let advice = restore_advice(source, &last.record.key.name);
    let message = format!("the pod has restarted without its files: {advice}");
    let event = (EventType::Warning, "SnapshotAvailable", message);
    plan.add_with_event(source, Write::update(last.record, snapshot), event);
    true
}

/// Returns the positions of the snapshots to delete. They are listed oldest first. `retain` is
/// `None` if their source is deleted.
fn expired(phases: &[Phase], retain: Option<usize>) -> Vec<usize> {
    let Some(retain) = retain else { return (0..phases.len()).collect() };
    let mut newer_ready = 0;
    let mut expired = Vec::new();
    for (index, phase) in phases.iter().enumerate().rev() {
        let is_expired = match phase {
            Phase::Pending => false,
            // The node of a lost snapshot may still come back.
            Phase::Ready | Phase::Lost => newer_ready >= retain,
            // The last failure stays, to show its reason.
            Phase::Failed => phases[index + 1..].iter().any(|later| *later != Phase::Pending),
        };
        newer_ready += usize::from(*phase == Phase::Ready);
        expired.extend(is_expired.then_some(index));
    }
    expired
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ready_snapshots_count_towards_the_retention() {
        for (before, retain, after) in [
            ("RRR", Some(2), "-RR"),
            ("RRP", Some(2), "RRP"),
            ("RFFFP", Some(1), "R--FP"),
            ("LRFLR", Some(2), "-R-LR"),
            ("RFP", None, "---"),
        ] {
            let phase = |letter| {
                *Phase::ALL.iter().find(|phase| phase.as_str().starts_with(letter)).unwrap()
            };
            let expired = expired(&before.chars().map(phase).collect::<Vec<_>>(), retain);
            let left = before
                .char_indices()
                .map(|(index, letter)| if expired.contains(&index) { '-' } else { letter });
            assert_eq!(left.collect::<String>(), after, "{before}");
        }
    }
}
