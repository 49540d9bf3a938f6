//! Sums what the nodes report about their disks, and finds the quotas that a node enforces.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use boss_proto::{
    disk::DataKind,
    hibernation,
    ids::NodeName,
    intent::SandboxState,
    key::Key,
    kind::Kind,
    quantity::Bytes,
    v1::{DiskUsageItem, GetNodeQuotaRequest, NodeQuota, node_quota::Reservation, object::Body},
};
use boss_raft_state::{Record, View, quota::QuotaResource};
use boss_server_objects::image_indexes;

use super::namespace_record;

/// Sums the items of one namespace or of all, by namespace and kind.
pub fn sum(view: &View, namespace: &str, items: Vec<DiskUsageItem>) -> Vec<DiskUsageItem> {
    let namespaces = view.list(Kind::Namespace, None);
    let names: HashMap<&str, &str> =
        namespaces.map(|record| (&*record.metadata().uid, &*record.key.name)).collect();
    let mut sums: BTreeMap<(String, Option<DataKind>, String), DiskUsageItem> = BTreeMap::new();
    for mut item in items {
        // The data of a deleted namespace does not belong to a later one with its name.
        let uid = std::mem::take(&mut item.namespace_uid);
        if !uid.is_empty() || namespace_record(view, &item.namespace).is_none() {
            names.get(uid.as_str()).copied().unwrap_or_default().clone_into(&mut item.namespace);
        }
        if !namespace.is_empty() && item.namespace != namespace {
            continue;
        }
        let key = (item.namespace.clone(), item.kind.parse().ok(), item.kind.clone());
        let sum = sums.entry(key).or_insert(DiskUsageItem {
            bytes: 0,
            reclaimable_bytes: 0,
            ..item.clone()
        });
        sum.bytes = sum.bytes.saturating_add(item.bytes);
        sum.reclaimable_bytes = sum.reclaimable_bytes.saturating_add(item.reclaimable_bytes);
    }
    sums.into_values().filter(|sum| sum.bytes > 0).collect()
}

/// Returns an item for each snapshot in the bucket, with the data that no other one has.
pub fn in_bucket(view: &View) -> Vec<DiskUsageItem> {
    let uids: HashSet<&str> =
        view.list(Kind::StorageSnapshot, None).map(|record| &*record.metadata().uid).collect();
    let mut counted = HashSet::new();
    let records = [Kind::PodSnapshot, Kind::StorageSnapshot]
        .into_iter()
        .flat_map(|kind| view.list(kind, None));
    let items = records.filter_map(|record| {
        let namespace = &record.key.namespace;
        let size = match record.object.body.as_ref()? {
            Body::PodSnapshot(snapshot) => {
                let status = snapshot.status.as_ref().filter(|status| status.in_bucket)?;
                let content = status.content.as_ref()?;
                let blobs = content.layers.iter().chain(&content.files);
                let new = blobs.filter(|blob| counted.insert((namespace, &blob.digest)));
                new.map(|blob| bytes(&blob.size)).sum()
            }
            Body::StorageSnapshot(snapshot) => {
                let status = snapshot.status.as_ref();
                let status =
                    status.filter(|status| status.nodes.is_empty() && status.reason.is_empty())?;
                bytes(if uids.contains(&*status.parent_uid) {
                    &status.uploaded
                } else {
                    &status.size
                })
            }
            _ => return None,
        };
        Some(DiskUsageItem { namespace: namespace.clone(), ..DataKind::Bucket.item(size) })
    });
    items.collect()
}

/// Returns the image content in the bucket, by the namespace that has used it first. Images share
/// `objects`, so only those tell the exact size. Without them, it is what each index has added.
pub fn images_in_bucket(view: &View, objects: Option<BTreeMap<String, u64>>) -> Vec<DiskUsageItem> {
    let mut scopes: BTreeMap<&str, u64> = BTreeMap::new();
    for (name, size) in objects.iter().flatten() {
        *scopes.entry(image_indexes::scope_of(name)).or_default() += size;
    }
    let indexes =
        view.list(Kind::ImageIndex, None).filter_map(|record| image_indexes::spec(record));
    for spec in indexes.filter(|spec| spec.in_bucket && objects.is_none()) {
        *scopes.entry(&spec.scope).or_default() += bytes(&spec.size);
    }
    let item = |(scope, size): (&str, u64)| DiskUsageItem {
        namespace_uid: scope.to_owned(),
        ..DataKind::Bucket.item(size)
    };
    scopes.into_iter().map(item).collect()
}

/// Returns the part of a namespace's quotas that other nodes do not use.
pub fn node_quota(view: &View, node: &NodeName, namespace: &str) -> NodeQuota {
    let left = |resource, used_here: &dyn Fn() -> u64| {
        let limit = view.quota_limit(namespace, resource)?;
        let used = u64::try_from(view.quota_usage(namespace, resource)).unwrap_or(u64::MAX);
        Some(limit.saturating_sub(used.saturating_sub(used_here())))
    };
    let checkpoints = || {
        let pods = view.pods_on_node(node).filter(|record| record.key.namespace == namespace);
        pods.filter_map(|record| {
            record.inspect_pod(|pod| Some(bytes(&pod.status.as_ref()?.checkpoint_size)))
        })
        .sum()
    };
    let cache_mounts = || {
        let status = view
            .get(&Key::cluster(Kind::Node, node.as_str()))
            .and_then(|record| record.node()?.status.as_ref());
        status.and_then(|status| status.cache_mounts.get(namespace)).map_or(0, |size| bytes(size))
    };
    NodeQuota {
        checkpoint_bytes: left(QuotaResource::CheckpointStorage, &checkpoints),
        cache_mount_bytes: match namespace_record(view, namespace) {
            Some(_) => left(QuotaResource::CacheMountStorage, &cache_mounts),
            None => Some(0),
        },
        ..NodeQuota::default()
    }
}

/// Decides whether a pod may write the checkpoint whose size it has reported. Each pod reports before
/// it asks, so the later of two sees the other. If they do not fit together, the order of their names
/// decides which one withdraws.
pub fn checkpoint_reservation(view: &View, request: &GetNodeQuotaRequest) -> Reservation {
    let GetNodeQuotaRequest { namespace, pod_name, checkpoint_bytes } = request;
    let Some(limit) = view.quota_limit(namespace, QuotaResource::CheckpointStorage) else {
        return Reservation::Granted;
    };
    let reserved = |record: &Arc<Record>| {
        let bytes = record.inspect_pod(|pod| {
            let is_saving = !hibernation::has_state(pod, SandboxState::Hibernated);
            Some(bytes(&pod.status.as_ref().filter(|_| is_saving)?.checkpoint_size))
        });
        u128::from(bytes.unwrap_or(0))
    };
    let own = view.get(&Key::new(Kind::Pod, &**namespace, &**pod_name));
    let Some(own) = own.filter(|own| !own.is_terminating()) else { return Reservation::Refused };
    if reserved(own) < u128::from(*checkpoint_bytes) {
        return Reservation::Pending;
    }
    let used = view.quota_usage(namespace, QuotaResource::CheckpointStorage);
    let Some(excess @ 1..) = used.checked_sub(limit.into()) else { return Reservation::Granted };
    let later = view.list(Kind::Pod, Some(namespace)).filter(|other| {
        other.key.name > *pod_name && other.is_pod_matching(|pod| pod.uses_hibernation)
    });
    match later.map(reserved).sum::<u128>() < excess {
        true => Reservation::Refused,
        false => Reservation::Pending,
    }
}

fn bytes(quantity: &str) -> u64 {
    quantity.parse::<Bytes>().unwrap_or_default().0
}
