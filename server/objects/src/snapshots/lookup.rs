//! Registry queries for StorageSnapshots. Pure.

use std::sync::Arc;

use boss_proto::{
    key::Key,
    kind::Kind,
    lifetime,
    object::Resource,
    storage_snapshots::{self, Location, Phase},
    v1::StorageSnapshot,
};
use boss_raft_state::{Record, View};

/// The annotation of a pod's scheduled snapshot that holds the pod's sandbox id.
pub const SANDBOX_ID: &str = "boss.dev/sandbox-id";

/// A snapshot with its record.
#[derive(Clone, Copy)]
pub struct Snapshot<'a> {
    /// The stored record.
    pub record: &'a Arc<Record>,
    /// The record's object.
    pub object: &'a StorageSnapshot,
}

impl<'a> Snapshot<'a> {
    /// Returns `None` if the record is of another kind.
    pub fn new(record: &'a Arc<Record>) -> Option<Self> {
        Some(Self { record, object: StorageSnapshot::from_object(&record.object)? })
    }

    /// Looks up a snapshot by name.
    pub fn get(view: &'a View, namespace: &str, name: &str) -> Option<Self> {
        Self::new(view.get(&Key::new(Kind::StorageSnapshot, namespace, name))?)
    }

    /// The snapshot's own uid, not that of its source.
    pub fn uid(&self) -> &'a str {
        &self.record.metadata().uid
    }

    /// The phase in its status.
    pub fn phase(&self) -> Phase {
        Phase::of(self.object)
    }

    /// Whether it is stored on peers or in the bucket, and not staged for a move.
    pub fn is_stored(&self) -> bool {
        storage_snapshots::target_node(self.object).is_none()
    }

    /// Whether its location is the bucket.
    pub fn is_in_bucket(&self) -> bool {
        Location::of(self.object) == Location::Bucket
    }

    /// The key of its claim or pod. Snapshots with the same key share chunks.
    pub fn source_key(&self) -> Key {
        let spec = self.object.spec.clone().unwrap_or_default();
        let namespace = &*self.record.key.namespace;
        if spec.claim_name.is_empty() {
            Key::new(Kind::Pod, namespace, spec.pod_name)
        } else {
            Key::new(Kind::PersistentVolumeClaim, namespace, spec.claim_name)
        }
    }

    /// Whether both are stored in the same location, and have the same source key.
    pub fn may_share_chunks(&self, other: &Self) -> bool {
        self.record.key.namespace == other.record.key.namespace
            && self.is_stored()
            && other.is_stored()
            && Location::of(self.object) == Location::of(other.object)
            && self.source_key() == other.source_key()
    }
}

/// When the object was created, in milliseconds since the epoch.
pub fn created_ms(record: &Record) -> u64 {
    record.metadata().creation_timestamp.as_ref().map_or(0, lifetime::unix_ms)
}

/// The snapshots of a namespace, or of all namespaces, oldest first.
pub fn all<'a>(view: &'a View, namespace: Option<&str>) -> Vec<Snapshot<'a>> {
    let records = view.list(Kind::StorageSnapshot, namespace);
    let mut snapshots: Vec<_> = records.filter_map(Snapshot::new).collect();
    snapshots.sort_by_key(|snapshot| created_ms(snapshot.record));
    snapshots
}

/// The latest stored snapshot of a claim, or of the files of a pod's sandbox, that can be restored.
pub fn latest<'a>(view: &'a View, source: &Record) -> Option<&'a StorageSnapshot> {
    let sandbox_id = source.pod().map(lifetime::sandbox_uid);
    let node_exists = |name: &String| view.get(&Key::cluster(Kind::Node, &**name)).is_some();
    let is_usable = |snapshot: &Snapshot<'_>| {
        let annotated_id = snapshot.record.metadata().annotations.get(SANDBOX_ID);
        let is_own = storage_snapshots::source(snapshot.object).uid == source.metadata().uid
            || annotated_id.is_some_and(|id| Some(id.as_str()) == sandbox_id);
        let is_available = snapshot.object.status.as_ref().is_some_and(|status| {
            !status.memory
                && (Location::of(snapshot.object) == Location::Bucket
                    || status.nodes.iter().any(node_exists))
        });
        is_own
            && is_available
            && snapshot.is_stored()
            && snapshot.phase() == Phase::Ready
            && snapshot.source_key() == source.key
    };
    let snapshots = all(view, Some(&source.key.namespace)).into_iter().filter(is_usable);
    snapshots
        .map(|snapshot| snapshot.object)
        .max_by_key(|object| storage_snapshots::captured_at_ms(object))
}
