//! Lists the StorageSnapshots and the staged files of moves for the ledger.

use std::{collections::BTreeMap, path::PathBuf};

use boss_node_host::{
    disk::{Item, Owner, Scope, Store},
    volumes::snapshots::SnapshotStore,
};
use boss_proto::disk::DataKind;
use futures_util::future::BoxFuture;

use super::{SCRATCH_DIR, StorageSnapshots, review::UIDS_MAX};

impl Store for StorageSnapshots {
    fn items(&self, scope: Scope) -> BoxFuture<'_, Vec<Item>> {
        Box::pin(async move {
            let list = |store: &SnapshotStore| {
                let stored = store.snapshot_directories()?.into_iter();
                let staged = store.staging_directories()?.into_iter();
                let all = stored.map(|dir| (DataKind::StorageSnapshots, dir));
                let all = all.chain(staged.map(|dir| (DataKind::Moves, dir)));
                let with_uid = |(kind, dir): (DataKind, PathBuf)| {
                    (store.state(&dir).unwrap_or_default().snapshot_uid, kind, dir)
                };
                Ok(all.map(with_uid).collect::<Vec<_>>())
            };
            let held = self.run_blocking(list).await.unwrap_or_default();
            let mut namespaces = BTreeMap::new();
            for held in held.chunks(UIDS_MAX).filter(|_| scope == Scope::All) {
                let uids = held.iter().map(|(uid, ..)| uid.clone()).collect();
                let review = self.client.review_storage_snapshots(uids).await;
                namespaces.extend(review.unwrap_or_default().namespaces);
            }
            let mut items = Vec::new();
            for (uid, kind, dir) in held {
                let owner = Owner::named(namespaces.get(&uid).cloned().unwrap_or_default());
                items.push(Item::new(owner.clone(), kind, [dir.clone()]));
                items.extend(self.interrupted_download(owner, dir));
            }
            items
        })
    }
}

impl StorageSnapshots {
    /// Returns the packs that a restore has left for its next attempt.
    fn interrupted_download(&self, owner: Owner, dir: PathBuf) -> Option<Item> {
        let scratch = Some(dir.join(SCRATCH_DIR)).filter(|scratch| scratch.exists())?;
        self.try_lock(dir.clone())?;
        let snapshots = self.clone();
        Some(Item::new(owner, DataKind::SnapshotCopies, [scratch]).removable(0, async move {
            let Some(locked) = snapshots.try_lock(dir) else { return };
            let removed = snapshots
                .run_locked(&locked, |store, dir| Ok(store.remove(&dir.join(SCRATCH_DIR))?));
            if let Err(error) = removed.await {
                tracing::warn!(%error, "cannot remove the packs of an interrupted restore");
            }
        }))
    }
}
