//! Tracks the data that several snapshots of a namespace share, so that it counts once.

use boss_proto::{
    quantity::Bytes,
    snapshots,
    v1::{Object, StoredBlob, object::Body},
};
use rpds::HashTrieMapSync;

/// Shared data: a blob by its digest and size, or a StorageSnapshot by its uid and 0.
type ShareId = (String, u64);

/// The relation of the snapshots of one namespace to some shared data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Share {
    /// The number of snapshots that pay for the data.
    owners: i64,
    /// How much of the data the sizes of all snapshots include.
    bytes: i128,
}

/// The shared data of all namespaces.
#[derive(Debug, Clone)]
pub(super) struct SharedData {
    shares: HashTrieMapSync<(String, ShareId), Share>,
    /// By how much the sizes of each namespace's snapshots exceed what they store.
    duplicates: HashTrieMapSync<String, i128>,
}

impl Default for SharedData {
    fn default() -> Self {
        Self { shares: HashTrieMapSync::new_sync(), duplicates: HashTrieMapSync::new_sync() }
    }
}

impl SharedData {
    pub(super) fn change(
        &mut self,
        namespace: &str,
        before: Option<&Object>,
        after: Option<&Object>,
    ) {
        let [before, after] = [before, after].map(|object| object.map(shares).unwrap_or_default());
        if before == after {
            return;
        }
        let mut duplicates = self.duplicates.get(namespace).copied().unwrap_or(0);
        for (sign, (id, change)) in before
            .into_iter()
            .map(|share| (-1, share))
            .chain(after.into_iter().map(|share| (1, share)))
        {
            let stored_once = i128::from(id.1);
            let excess =
                |share: Share| if share.owners > 0 { share.bytes - stored_once } else { 0 };
            let key = (namespace.to_owned(), id);
            let old = self.shares.get(&key).copied().unwrap_or_default();
            let new = Share {
                owners: old.owners + sign * change.owners,
                bytes: old.bytes + i128::from(sign) * change.bytes,
            };
            duplicates += excess(new) - excess(old);
            if new == Share::default() {
                self.shares.remove_mut(&key);
            } else {
                self.shares.insert_mut(key, new);
            }
        }
        if duplicates == 0 {
            self.duplicates.remove_mut(namespace);
        } else {
            self.duplicates.insert_mut(namespace.to_owned(), duplicates);
        }
    }

    /// The bytes that the sizes of the namespace's snapshots count more than once.
    pub(super) fn duplicate_bytes(&self, namespace: &str) -> u128 {
        self.duplicates.get(namespace).map_or(0, |bytes| bytes.unsigned_abs())
    }

    /// Whether a snapshot of the namespace pays for the blob.
    pub(super) fn has_blob(&self, namespace: &str, blob: &StoredBlob) -> bool {
        self.shares.contains_key(&(namespace.to_owned(), blob_id(blob)))
    }
}

fn blob_id(blob: &StoredBlob) -> ShareId {
    (blob.digest.clone(), snapshots::blob_bytes(blob))
}

fn shares(object: &Object) -> Vec<(ShareId, Share)> {
    match &object.body {
        Some(Body::PodSnapshot(snapshot)) => {
            let content = snapshot.status.as_ref().and_then(|status| status.content.as_ref());
            let share = |blob: &StoredBlob| {
                (blob_id(blob), Share { owners: 1, bytes: snapshots::blob_bytes(blob).into() })
            };
            content.into_iter().flat_map(snapshots::own_blobs).map(share).collect()
        }
        Some(Body::StorageSnapshot(snapshot)) => {
            let (Some(metadata), Some(status)) = (&snapshot.metadata, &snapshot.status) else {
                return Vec::new();
            };
            let bytes = |quantity: &str| quantity.parse::<Bytes>().unwrap_or_default().0;
            let inherited = bytes(&status.size).saturating_sub(bytes(&status.uploaded));
            let mut shares = vec![((metadata.uid.clone(), 0), Share { owners: 1, bytes: 0 })];
            if !status.parent_uid.is_empty() {
                let share = Share { owners: 0, bytes: inherited.into() };
                shares.push(((status.parent_uid.clone(), 0), share));
            }
            shares
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::manifest;

    use super::*;

    fn object(text: &str) -> Object {
        manifest::from_yaml(&format!("apiVersion: boss.dev/v1\n{text}")).unwrap().remove(0)
    }

    #[test]
    fn a_layer_counts_once_for_a_namespace_whichever_snapshot_is_deleted() {
        let image = |own: &str| {
            object(&format!(
                "kind: PodSnapshot\nstatus: {{content: {{layers: [{{digest: base, size: '900', base: true}}, \
                 {{digest: env, size: '100'}}, {{digest: {own}, size: '7'}}]}}}}"
            ))
        };
        let mut shared = SharedData::default();
        for (namespace, own) in [("a", "x"), ("a", "y"), ("a", "z"), ("b", "x")] {
            shared.change(namespace, None, Some(&image(own)));
        }
        assert_eq!([shared.duplicate_bytes("a"), shared.duplicate_bytes("b")], [200, 0]);
        for (own, expected) in [("x", 100), ("z", 0), ("y", 0)] {
            shared.change("a", Some(&image(own)), None);
            assert_eq!(shared.duplicate_bytes("a"), expected);
        }
        assert_eq!(shared.shares.size(), 2);
    }

    #[test]
    fn an_incremental_snapshot_counts_in_full_once_its_parent_is_deleted() {
        let snapshot = |uid: &str, parent: &str| {
            object(&format!(
                "kind: StorageSnapshot\nmetadata: {{uid: {uid}}}\n\
                 status: {{size: '100', uploaded: '10', parentUid: '{parent}'}}"
            ))
        };
        let chain =
            [snapshot("first", ""), snapshot("second", "first"), snapshot("third", "second")];
        let mut shared = SharedData::default();
        // A restart counts the objects in any order.
        chain.iter().rev().for_each(|snapshot| shared.change("a", None, Some(snapshot)));
        assert_eq!(shared.duplicate_bytes("a"), 180);
        shared.change("a", Some(&chain[1]), None);
        assert_eq!(shared.duplicate_bytes("a"), 0);
    }
}
