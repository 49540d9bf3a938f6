//! Finds what namespaces store. The sizes are those that quotas count.

use std::sync::Arc;

use boss_proto::{kind::Kind, quantity::Bytes, v1::object::Body};
use boss_raft::state::{Record, View};

/// Returns the objects that occupy storage in one namespace or in all, with their sizes in bytes.
pub(super) fn objects<'a>(view: &'a View, namespace: Option<&str>) -> Vec<(&'a Arc<Record>, u64)> {
    [Kind::PersistentVolumeClaim, Kind::PodSnapshot, Kind::BuildCacheEntry]
        .into_iter()
        .flat_map(|kind| view.list(kind, namespace))
        .filter_map(|record| Some((record, size(record)?)))
        .collect()
}

fn size(record: &Record) -> Option<u64> {
    let quantity = match record.object.body.as_ref()? {
        Body::PersistentVolumeClaim(claim) => {
            &claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.storage
        }
        Body::PodSnapshot(snapshot) => &snapshot.status.as_ref()?.size,
        Body::BuildCacheEntry(entry) => &entry.spec.as_ref()?.size,
        _ => return None,
    };
    let Bytes(bytes) = quantity.parse().ok()?;
    (bytes > 0).then_some(bytes)
}
