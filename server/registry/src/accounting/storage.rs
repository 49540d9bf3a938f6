//! Finds what namespaces store. The sizes are those that quotas count, except that a layer of
//! both an image and the build cache counts once.

use std::collections::BTreeMap;

use boss_proto::{kind::Kind, quantity::Bytes, snapshots, v1::object::Body};
use boss_raft_state::{Record, View, quota::QuotaResource};

use super::created_at;

/// A column of the usage report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Column {
    /// Claims, snapshots and the build cache.
    Storage,
    Checkpoints,
    CacheMounts,
}

/// Data that a namespace stores.
pub(super) struct Stored<'a> {
    pub(super) namespace: &'a str,
    pub(super) column: Column,
    pub(super) bytes: u64,
    /// A time before which the data did not exist.
    pub(super) since: u64,
}

/// Returns the data of one namespace or of all.
pub(super) fn list<'a>(view: &'a View, namespace: Option<&str>) -> Vec<Stored<'a>> {
    let used = |namespace: &str, resource| {
        u64::try_from(view.quota_usage(namespace, resource)).unwrap_or(u64::MAX)
    };
    let kinds = [
        Kind::PersistentVolumeClaim,
        Kind::PodSnapshot,
        Kind::StorageSnapshot,
        Kind::BuildCacheEntry,
    ];
    let mut records: Vec<_> =
        kinds.into_iter().flat_map(|kind| view.list(kind, namespace)).collect();
    // Shared data belongs to the oldest snapshots.
    records.sort_by_key(|record| created_at(record));
    let mut unassigned: BTreeMap<&str, u64> = BTreeMap::new();
    let mut stored = Vec::new();
    for record in records {
        let namespace = &*record.key.namespace;
        let mut bytes = size(record).unwrap_or(0);
        bytes = bytes.saturating_sub(bytes_in_images(view, record, bytes));
        if matches!(record.kind(), Kind::PodSnapshot | Kind::StorageSnapshot) {
            let left = unassigned
                .entry(namespace)
                .or_insert_with(|| used(namespace, QuotaResource::SnapshotStorage));
            bytes = bytes.min(*left);
            *left -= bytes;
        }
        stored.push(Stored {
            namespace,
            column: Column::Storage,
            bytes,
            since: created_at(record),
        });
    }
    for record in view
        .list(Kind::Namespace, None)
        .filter(|record| namespace.is_none_or(|name| record.key.name == name))
    {
        let namespace = &*record.key.name;
        for (column, resource) in [
            (Column::Checkpoints, QuotaResource::CheckpointStorage),
            (Column::CacheMounts, QuotaResource::CacheMountStorage),
        ] {
            stored.push(Stored {
                namespace,
                column,
                bytes: used(namespace, resource),
                since: created_at(record),
            });
        }
    }
    stored.retain(|stored| stored.bytes > 0);
    stored
}

/// Returns how much of a build step's result a snapshot has too. The step has added the topmost
/// layers of its content, of `size` bytes in all.
fn bytes_in_images(view: &View, record: &Record, size: u64) -> u64 {
    let Some(Body::BuildCacheEntry(entry)) = &record.object.body else { return 0 };
    let layers =
        entry.spec.iter().flat_map(|spec| &spec.content).flat_map(|content| &content.layers);
    let (mut added, mut shared) = (0u64, 0u64);
    for layer in layers.rev().filter(|layer| !layer.base) {
        if added < size && view.is_blob_counted(&record.key.namespace, layer) {
            shared = shared.saturating_add(snapshots::blob_bytes(layer));
        }
        added = added.saturating_add(snapshots::blob_bytes(layer));
    }
    shared
}

fn size(record: &Record) -> Option<u64> {
    let quantity = match record.object.body.as_ref()? {
        Body::PersistentVolumeClaim(claim) => {
            &claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.storage
        }
        Body::PodSnapshot(snapshot) => &snapshot.status.as_ref()?.size,
        Body::StorageSnapshot(snapshot)
            if boss_proto::storage_snapshots::target_node(snapshot).is_none() =>
        {
            &snapshot.status.as_ref()?.size
        }
        Body::BuildCacheEntry(entry) => &entry.spec.as_ref()?.size,
        _ => return None,
    };
    quantity.parse().ok().map(|Bytes(bytes)| bytes)
}
