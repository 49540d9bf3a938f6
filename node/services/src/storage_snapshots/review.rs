//! Removes the snapshots and staged files that the servers no longer need on this node. After the
//! cluster is restored from a backup, those that it has never known are kept.

use std::{path::PathBuf, time::Duration};

use boss_base::tasks::OnExit;
use boss_node_host::volumes::snapshots::{SnapshotStore, State};

use super::{Error, StorageSnapshots};

/// The interval between reviews. They catch the deletions that the leader could not announce.
const INTERVAL: Duration = Duration::from_secs(600);
/// The delay before a failed review is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The maximum number of uids in one request.
pub(super) const UIDS_MAX: usize = 2_000;

impl StorageSnapshots {
    /// Spawns the task that reviews the snapshots, now and at intervals.
    pub(crate) fn start_reviews(&self) {
        let snapshots = self.clone();
        let token = self.tasks.token();
        let reviews = async move {
            loop {
                let result = snapshots.review().await;
                if let Err(error) = &result {
                    tracing::warn!(%error, "cannot remove deleted StorageSnapshots");
                }
                tokio::time::sleep(if result.is_ok() { INTERVAL } else { RETRY_DELAY }).await;
            }
        };
        self.tasks.spawn("storage snapshot review", OnExit::Log, async move {
            token.run_until_cancelled(reviews).await;
        });
    }

    pub(super) async fn review(&self) -> Result<(), Error> {
        let list = |store: &SnapshotStore| {
            let directories =
                [store.snapshot_directories()?, store.staging_directories()?].concat();
            let with_state = |dir: PathBuf| Some((store.state(&dir).ok()?, dir));
            Ok(directories.into_iter().filter_map(with_state).collect::<Vec<(State, PathBuf)>>())
        };
        for held in self.run_blocking(list).await?.chunks(UIDS_MAX) {
            let uids = held.iter().map(|(state, _)| state.snapshot_uid.clone()).collect();
            let before = self.client.incarnation();
            let review = self.client.review_storage_snapshots(uids).await?;
            if self.client.incarnation() != before {
                return Err(Error::unavailable("the cluster was restored meanwhile"));
            }
            for (state, dir) in held {
                let uid = &state.snapshot_uid;
                let is_deleted = review.deleted.contains(uid);
                let is_current = state.incarnation == before.0 || uid.is_empty();
                if is_deleted && !is_current {
                    tracing::warn!(
                        files = %dir.display(),
                        "the restored cluster does not know this StorageSnapshot; it stays until you remove the directory"
                    );
                    continue;
                }
                let is_surplus = state.is_complete && review.unassigned.contains(uid);
                let is_needed = !is_deleted && !is_surplus;
                if is_needed && is_current {
                    continue;
                }
                // The work that holds the lock of a deleted snapshot is being cancelled.
                let locked = if is_deleted && dir.ends_with(uid) {
                    Some(self.lock(dir.clone()).await)
                } else {
                    self.try_lock(dir.clone())
                };
                let Some(locked) = locked else { continue };
                let reviewed_uid = uid.clone();
                self.run_locked(&locked, move |store, dir| {
                    // A staging directory may hold a later snapshot by now.
                    if store.state(dir)?.snapshot_uid != reviewed_uid {
                        return Ok(());
                    }
                    if is_needed {
                        return Ok(store.update(dir, |state| state.incarnation = before.0)?);
                    }
                    Ok(store.remove(dir)?)
                })
                .await?;
            }
        }
        self.run_blocking(|store| Ok(store.remove_unused_blobs()?)).await
    }
}
