//! The StorageSnapshots that carry a pod and its claims to another node or into the bucket. Their
//! names follow from the pod, so that any leader finds them. Pure.

use std::collections::BTreeMap;

use boss_proto::{
    hibernation::{self, Location},
    intent::RunState,
    key::Key,
    kind::Kind,
    lifetime,
    object::Resource,
    references,
    storage_snapshots::{self, Phase, is_bucket_failure},
    v1::{ObjectMeta, Pod, PodMove, StorageSnapshot, StorageSnapshotSpec},
};
use boss_raft_state::{Digest, Record, View};
use boss_server_objects::{moves::FOR_POD, uses};

/// The annotation that names the move or the hibernation that a snapshot belongs to.
const FOR_MOVE: &str = "boss.dev/for-move";
/// How long a copy may take.
const PENDING_MS_MAX: u64 = 3_600_000;
/// The age at which a failed snapshot of a hibernated pod is replaced by another attempt.
pub(super) const UPLOAD_RETRY_MS: u64 = 30_000;

/// The snapshots of a pod and of its claims, the pod's first.
pub(super) struct Copies {
    snapshots: Vec<StorageSnapshot>,
    has_memory: bool,
}

/// The state of a set of copies.
pub(super) enum Progress {
    /// These must be created.
    Missing(Vec<StorageSnapshot>),
    Pending,
    Failed(String),
    Ready,
}

impl Copies {
    /// The copies that are made while the pod runs.
    pub(super) fn ahead(view: &View, record: &Record, progress: &PodMove) -> Self {
        Self::new(view, record, progress, None)
    }

    /// The copies of the pod's current hibernation. Those of an earlier one have other names.
    pub(super) fn last(view: &View, record: &Record, progress: &PodMove) -> Self {
        Self::new(view, record, progress, Some(record.pod().map_or(0, hibernation_generation)))
    }

    fn new(view: &View, record: &Record, progress: &PodMove, generation: Option<u32>) -> Self {
        let Key { namespace, name: pod_name, .. } = &record.key;
        let pod_uid = &record.metadata().uid;
        let (prefix, location) = if progress.target_node.is_empty() {
            ("hibernation", storage_snapshots::Location::Bucket)
        } else {
            ("move", storage_snapshots::Location::Peers)
        };
        let snapshot = |spec: StorageSnapshotSpec| {
            let stage = format!("{generation:?}");
            let parts = [pod_uid, &progress.id, &progress.target_node, &stage, &spec.source_uid]
                .map(|part| part.as_bytes());
            let annotations = [(FOR_POD, pod_name), (FOR_MOVE, &progress.id)];
            let metadata = ObjectMeta {
                namespace: namespace.clone(),
                name: format!(
                    "{prefix}-{:032x}",
                    u128::from_le_bytes(Digest::of(&parts).to_bytes())
                ),
                annotations: annotations.map(|(key, value)| (key.to_owned(), value.clone())).into(),
                ..ObjectMeta::default()
            };
            let spec = StorageSnapshotSpec {
                location: location.to_string(),
                target_node: progress.target_node.clone(),
                ..spec
            };
            StorageSnapshot {
                metadata: Some(metadata),
                spec: Some(spec),
                ..StorageSnapshot::default()
            }
        };
        let of_pod = StorageSnapshotSpec {
            pod_name: pod_name.clone(),
            source_uid: pod_uid.clone(),
            ..Default::default()
        };
        let spec = record.pod().and_then(|pod| pod.spec.as_ref());
        // A claim that other pods use stays on its node, and the pod wakes there. A move has no such claim.
        let own_claims = spec
            .map(references::claims)
            .unwrap_or_default()
            .into_iter()
            .filter_map(|name| view.claim(namespace, name))
            .filter(|claim| {
                !progress.target_node.is_empty()
                    || view.pods_using(claim).all(|pod| pod.key == record.key)
            });
        let of_claims = own_claims.map(|claim| StorageSnapshotSpec {
            claim_name: claim.key.name.clone(),
            source_uid: claim.metadata().uid.clone(),
            ..Default::default()
        });
        Self {
            snapshots: std::iter::once(of_pod).chain(of_claims).map(snapshot).collect(),
            has_memory: generation.is_some() && progress.run_state != RunState::Stopped.as_str(),
        }
    }

    /// Returns the name of the pod's own snapshot.
    pub(super) fn of_pod(&self) -> String {
        self.snapshots.first().map(|snapshot| key_of(snapshot).name).unwrap_or_default()
    }

    /// Returns the name of each claim's snapshot.
    pub(super) fn of_claims(&self) -> BTreeMap<String, String> {
        let entry = |snapshot: &StorageSnapshot| {
            Some((snapshot.spec.as_ref()?.claim_name.clone(), key_of(snapshot).name))
        };
        self.snapshots.iter().skip(1).filter_map(entry).collect()
    }

    pub(super) fn progress(&self, view: &View, now_ms: u64) -> Progress {
        let mut missing = Vec::new();
        let mut is_pending = false;
        for (index, wanted) in self.snapshots.iter().enumerate() {
            let key = key_of(wanted);
            let Some(stored) =
                view.get(&key).and_then(|record| StorageSnapshot::from_object(&record.object))
            else {
                missing.push(wanted.clone());
                continue;
            };
            let status = stored.status.clone().unwrap_or_default();
            let problem = match Phase::of(stored) {
                _ if stored.spec != wanted.spec => {
                    format!("another StorageSnapshot has the name {}: delete it", key.name)
                }
                Phase::Ready if index == 0 && self.has_memory && !status.memory => {
                    "the node no longer has the pod's checkpoint: see the pod's events".to_owned()
                }
                Phase::Ready => continue,
                // The upload continues once the bucket is back, but its caller must not wait for that.
                Phase::Pending if is_bucket_failure(&status.reason) => status.message,
                Phase::Pending if age_ms(stored, now_ms) < PENDING_MS_MAX => {
                    is_pending = true;
                    continue;
                }
                Phase::Pending => {
                    format!("the copy has not ended within an hour: {}", status.message)
                }
                Phase::Failed | Phase::Lost => status.message,
            };
            return Progress::Failed(problem);
        }
        if !missing.is_empty() {
            Progress::Missing(missing)
        } else if is_pending {
            Progress::Pending
        } else {
            Progress::Ready
        }
    }
}

/// Returns the id under which the pod's current hibernation is stored in the bucket.
pub(super) fn upload_id(pod: &Pod) -> String {
    let uid = pod.metadata.as_ref().map_or("", |metadata| &metadata.uid);
    format!("{uid}-{}", hibernation_generation(pod))
}

fn hibernation_generation(pod: &Pod) -> u32 {
    hibernation::transition(pod).map_or(0, |(generation, _)| generation)
}

fn key_of(snapshot: &StorageSnapshot) -> Key {
    let metadata = snapshot.metadata.clone().unwrap_or_default();
    Key::new(Kind::StorageSnapshot, metadata.namespace, metadata.name)
}

fn age_ms(snapshot: &StorageSnapshot, now_ms: u64) -> u64 {
    let created =
        snapshot.metadata.as_ref().and_then(|metadata| metadata.creation_timestamp.as_ref());
    now_ms.saturating_sub(created.map_or(now_ms, lifetime::unix_ms))
}

/// Returns the pod for which the controller has created the snapshot.
pub(super) fn pod_of(snapshot: &Record) -> Option<Key> {
    let name = snapshot.metadata().annotations.get(FOR_POD)?;
    Some(Key::new(Kind::Pod, &*snapshot.key.namespace, &**name))
}

/// Whether one of the controller's snapshots is kept.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Retention {
    Needed,
    /// A claim is yet to be restored from it, even if the pod is gone.
    NeededByClaim,
    Obsolete,
}

pub(super) fn retention(view: &View, record: &Record, now_ms: u64) -> Retention {
    let Some(snapshot) = StorageSnapshot::from_object(&record.object) else {
        return Retention::Obsolete;
    };
    let id = record.metadata().annotations.get(FOR_MOVE).map_or("", String::as_str);
    let user = pod_of(record).and_then(|key| view.get(&key));
    let is_needed = user.and_then(|user| user.pod()).is_some_and(|pod| {
        let is_failed = matches!(Phase::of(snapshot), Phase::Failed | Phase::Lost);
        let is_uploading = hibernation::is_requested(pod)
            && Location::of(pod) == Location::Bucket
            && upload_id(pod) == id
            && !(is_failed && age_ms(snapshot, now_ms) >= UPLOAD_RETRY_MS);
        // A pod in the bucket needs the copies of its claims until it wakes. They must not
        // count as `NeededByClaim`, which is polled, because the pod may hibernate for years.
        let is_stored = hibernation::is_in_bucket(pod)
            && hibernation::last_move(pod).is_some_and(|progress| progress.id == id);
        is_uploading
            || is_stored
            || hibernation::active_move(pod).is_some_and(|(progress, _)| progress.id == id)
    });
    let claim =
        snapshot.spec.as_ref().and_then(|spec| view.claim(&record.key.namespace, &spec.claim_name));
    if is_needed || user.is_some_and(|user| uses::is_needed_by(user, record)) {
        Retention::Needed
    } else if claim.is_some_and(|claim| uses::is_needed_by(claim, record)) {
        Retention::NeededByClaim
    } else {
        Retention::Obsolete
    }
}
