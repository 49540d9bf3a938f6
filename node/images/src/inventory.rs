//! Lists the images, snapshots and layers of the store for the ledger.

use std::{cmp::Reverse, collections::HashSet};

use boss_node_host::disk::{Item, Owner, Scope, Store};
use boss_proto::{disk::DataKind, v1::SnapshotReview};
use futures_util::future::BoxFuture;

use super::{Digest, Images, index::Record, pinned::SERVER_TIMEOUT};

/// The result of a build step is the input of the next one, which may not have started yet.
const BUILD_STEP_IDLE_S: u64 = 60;
/// The maximum number of uids in one review.
pub const REVIEW_UIDS_MAX: usize = 2_000;

/// What the ledger needs of a record.
struct Entry {
    digest: Digest,
    owner: Owner,
    kind: DataKind,
    is_removable: bool,
    last_used_s: u64,
    /// Each layer, and whether it is of the image below a snapshot.
    layers: Vec<(Digest, bool)>,
}

impl Store for Images {
    fn items(&self, scope: Scope) -> BoxFuture<'_, Vec<Item>> {
        Box::pin(async move {
            let review = self.review().await;
            let pinned = self.hold_pinned().await;
            let mut entries: Vec<Entry> =
                self.index().all().map(|record| self.entry(record, &review)).collect();
            drop(pinned);
            // A shared layer counts for the image that is removed last.
            entries.sort_by_key(|entry| {
                let is_imported = entry.kind == DataKind::ImportedImages;
                (
                    entry.is_removable,
                    !is_imported,
                    Reverse(entry.kind.class()),
                    Reverse(entry.last_used_s),
                )
            });
            let store = self.clone();
            let list = move || {
                Ok(store
                    .list_items(entries)
                    .into_iter()
                    .chain(store.content_items(scope))
                    .collect())
            };
            self.run_blocking("image-inventory", list).await.unwrap_or_default()
        })
    }
}

impl Images {
    /// Asks the servers about all snapshots. One without an answer counts as an only copy.
    async fn review(&self) -> SnapshotReview {
        let uid = |record: &Record| Some(record.snapshot.as_ref()?.uid.clone());
        let uids: Vec<String> = self.index().all().filter_map(uid).collect();
        let mut all = SnapshotReview::default();
        let Some(client) = self.0.client.get() else { return all };
        for uids in uids.chunks(REVIEW_UIDS_MAX) {
            let review = Box::pin(client.review_snapshots(uids.to_vec()));
            let Ok(Ok(review)) = tokio::time::timeout(SERVER_TIMEOUT, review).await else { break };
            // A restored cluster reports the snapshots that it has never known as deleted.
            if client.incarnation().0 == self.index().incarnation {
                all.unassigned.extend(review.unassigned.into_iter().chain(review.deleted));
                all.build_steps.extend(review.build_steps);
            }
            all.namespaces.extend(review.namespaces);
        }
        all.unassigned.sort_unstable();
        all.build_steps.sort_unstable();
        all
    }

    fn entry(&self, record: &Record, review: &SnapshotReview) -> Entry {
        let is_in = |uids: &[String], uid| uids.binary_search(uid).is_ok();
        let kind = match &record.snapshot {
            None if record.is_collectable() => DataKind::PulledImages,
            None => DataKind::ImportedImages,
            Some(snapshot) if snapshot.is_orphan => DataKind::PodSnapshots,
            Some(snapshot) if is_in(&review.build_steps, &snapshot.uid) => DataKind::BuildCache,
            Some(snapshot) if is_in(&review.unassigned, &snapshot.uid) => DataKind::SnapshotCopies,
            Some(_) if record.lazy.is_some() => DataKind::SnapshotCopies,
            Some(_) => DataKind::PodSnapshots,
        };
        let is_unused = !self.uses().is_in_use(&record.digest);
        let is_idle = self.now_s().saturating_sub(record.last_used_s) > BUILD_STEP_IDLE_S;
        let snapshot = record.snapshot.as_ref();
        let namespace = snapshot.and_then(|snapshot| review.namespaces.get(&snapshot.uid));
        let is_base = |index: usize| {
            let blob = snapshot.and_then(|snapshot| snapshot.content.layers.get(index));
            blob.is_some_and(|blob| blob.base)
        };
        Entry {
            digest: record.digest.clone(),
            owner: Owner::named(namespace.cloned().unwrap_or_default()),
            kind,
            is_removable: match kind {
                DataKind::PulledImages | DataKind::SnapshotCopies => is_unused,
                DataKind::BuildCache => is_unused && is_idle,
                _ => false,
            },
            last_used_s: record.last_used_s,
            layers: record.layers.iter().cloned().zip((0..).map(is_base)).collect(),
        }
    }

    /// Blocks.
    fn list_items(&self, entries: Vec<Entry>) -> Vec<Item> {
        let parts =
            |layers: Vec<Digest>| layers.into_iter().map(|layer| self.layers().part(&layer));
        let mut listed = HashSet::new();
        let mut bases = Vec::new();
        let mut items = Vec::new();
        for Entry { digest, owner, kind, is_removable, last_used_s, layers } in entries {
            let mut own = Vec::new();
            for (layer, is_base) in layers {
                if listed.insert(layer.clone()) {
                    if is_base && !is_removable { &mut bases } else { &mut own }.push(layer);
                }
            }
            let item = Item::new(owner, kind, parts(own));
            let store = self.clone();
            let removal = async move { store.remove_for_space(digest, last_used_s).await };
            items.push(if is_removable { item.removable(last_used_s, removal) } else { item });
        }
        // Those of pulls that are in progress or were interrupted.
        let others = self.layers().names().into_iter().filter(|layer| !listed.contains(layer));
        let (in_use, unused): (Vec<_>, Vec<_>) =
            others.partition(|layer| self.uses().is_in_use(layer));
        bases.extend(in_use);
        let pulled = |layers| Item::new(Owner::default(), DataKind::PulledImages, parts(layers));
        items.push(pulled(bases));
        if !unused.is_empty() {
            let store = self.clone();
            let removal = async move { store.remove_unused_layers().await };
            items.push(pulled(unused).removable(0, removal));
        }
        items
    }

    async fn remove_for_space(&self, digest: Digest, last_used_s: u64) {
        let store = self.clone();
        let remove = move || {
            // A copy that was used since the review may have been assigned to this node.
            let is_unchanged_copy = |record: &Record| {
                record.last_used_s == last_used_s
                    && record.snapshot.as_ref().is_some_and(|snapshot| !snapshot.is_orphan)
            };
            if store.index().get(&digest).is_some_and(Record::is_collectable) {
                return store.collect(digest);
            }
            store.remove_where(&[digest], is_unchanged_copy).map(drop)
        };
        if let Err(error) = self.run_blocking("image-room", remove).await {
            tracing::warn!(%error, "cannot remove an unused image to free disk space");
        }
    }
}
