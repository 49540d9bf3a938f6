//! Writes a backup of the registry to the bucket, on the leader.

use std::collections::BTreeSet;

use boss_base::{clock::Clock, files::AsyncFile, metric_definitions::server as metric_definitions};
use boss_bucket::{Bucket, Error, Owner, backups::Backup, parts::PART_BYTES};
use boss_proto::{key::Key, kind::Kind, v1::BackupResponse};
use boss_raft::Handle;
use boss_raft_state::View;
use boss_server_access::sealing;
use boss_server_objects::SYSTEM_NAMESPACE;
use futures_util::{StreamExt, future::BoxFuture, stream};

use super::Storage;

/// The kinds that may have data in the bucket.
const SNAPSHOT_KINDS: [Kind; 2] = [Kind::PodSnapshot, Kind::StorageSnapshot];

/// How long a backup is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupKind {
    /// It counts toward the retention, and delays the next scheduled one.
    Regular,
    /// The next backup replaces it.
    Interim,
}

impl Storage {
    /// Writes a backup, and then deletes those beyond the retention.
    pub fn back_up<'a>(
        &'a self,
        kind: BackupKind,
        raft: &'a Handle,
        clock: &'a dyn Clock,
    ) -> BoxFuture<'a, Result<BackupResponse, Error>> {
        Box::pin(async move {
            self.bucket()?;
            let _maintenance = self.lock_maintenance().await;
            let result = self.write_backup(kind, raft, clock).await;
            self.state().backup_problem =
                result.as_ref().err().map(|error| format!("the last backup failed: {error}"));
            if kind == BackupKind::Regular {
                self.0.backup_attempted.notify_one();
            }
            result
        })
    }

    async fn write_backup(
        &self,
        kind: BackupKind,
        raft: &Handle,
        clock: &dyn Clock,
    ) -> Result<BackupResponse, Error> {
        let bucket = self.bucket()?;
        let before = raft.view();
        self.adopt(&before).await?;
        let key_id = sealing::active_key(&before).ok_or_else(|| {
            Error::Other("no sealing key is in use: see `bossctl get sealingkeys`".to_owned())
        })?;
        let snapshot = raft.save_snapshot().await;
        let snapshot = snapshot.map_err(|error| Error::Other(error.to_string()))?;
        // The file's revision is between the two views.
        let after = raft.view();
        let mut snapshots = snapshot_uids(&before, None);
        for kind in SNAPSHOT_KINDS {
            let events = after.history().of_kind_after(kind, before.revision());
            snapshots.extend(events.map(|event| event.record.metadata().uid.clone()));
        }
        snapshots.extend(snapshot_uids(&after, None));
        let incarnation = after.incarnation().0;
        drop((before, after));
        let created_ms = clock.unix_millis();
        let revision = snapshot.revision.0;
        let interim_of = (kind == BackupKind::Interim).then_some(incarnation);
        let bytes = snapshot.bytes;
        let backup = Backup { created_ms, revision, bytes, key_id, snapshots, interim_of };
        let chunks = stream::try_unfold(snapshot.file, next_chunk).boxed();
        let name = bucket.write_backup(backup, &self.0.sealer.keys(), chunks).await?;
        tracing::info!(name, revision, ?kind, "wrote a backup to the bucket");
        self.set_backed_up_revision(revision);
        if kind == BackupKind::Regular {
            self.set_last_backup(created_ms);
        }
        bucket.prune_interim_backups(incarnation, &name).await?;
        if kind == BackupKind::Regular {
            let keep = self.settings().map_or(usize::MAX, |settings| settings.backups_kept);
            bucket.prune_backups(keep, &name, created_ms).await?;
        }
        Ok(BackupResponse { name, revision })
    }

    /// Makes sure that this registry may delete from the bucket. The first call after a restore
    /// records the snapshots that the registry does not know, so that they are never collected.
    pub async fn adopt(&self, view: &View) -> Result<(), Error> {
        let bucket = self.bucket()?;
        // Unlike the cluster id, this uid tells a restored registry from one initialized anew.
        let system = view.get(&Key::cluster(Kind::Namespace, SYSTEM_NAMESPACE));
        let system = system.ok_or_else(|| Error::Other("the cluster is starting".to_owned()))?;
        let owner = Owner {
            registry_id: &system.metadata().uid,
            incarnation: view.incarnation().0,
            revision: view.revision().0,
        };
        if !bucket.is_adopted(owner).await? {
            let known = snapshot_uids(view, None);
            if let Some(list) = bucket.adopt(owner, &known).await? {
                tracing::warn!(
                    list,
                    "the bucket has snapshots that the registry does not know; they are kept until their list is deleted"
                );
                self.state().restore_warning = later_backup(bucket, &known).await?;
            }
        }
        Ok(())
    }

    /// Excludes backups and sweeps until the guard is dropped.
    pub async fn lock_maintenance(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.0.maintenance.lock().await
    }

    /// Resolves when a backup has been attempted since the last call.
    pub async fn backup_attempted(&self) {
        self.0.backup_attempted.notified().await;
    }

    /// The time of the newest backup that this server knows of.
    pub fn last_backup_ms(&self) -> Option<u64> {
        self.state().last_backup_ms
    }

    /// Records the time of the newest backup, also in its metric.
    pub fn set_last_backup(&self, unix_ms: u64) {
        self.state().last_backup_ms = Some(unix_ms);
        let seconds = std::time::Duration::from_millis(unix_ms).as_secs_f64();
        metrics::gauge!(metric_definitions::BACKUP_TIMESTAMP).set(seconds);
    }

    /// The revision of the newest backup, of either kind.
    pub fn backed_up_revision(&self) -> u64 {
        self.state().backed_up_revision
    }

    /// Records the revision of the newest backup.
    pub fn set_backed_up_revision(&self, revision: u64) {
        self.state().backed_up_revision = revision;
    }

    /// Returns, once, the warning that the bucket has a later backup than the restored one.
    pub fn take_restore_warning(&self) -> Option<String> {
        self.state().restore_warning.take()
    }

    /// Forgets the results of backups in earlier terms.
    pub fn forget_backups(&self) {
        let mut state = self.state();
        state.last_backup_ms = None;
        state.backup_problem = None;
    }
}

/// Returns a warning if the newest backup has snapshots that the restored registry lacks.
async fn later_backup(bucket: &Bucket, known: &BTreeSet<String>) -> Result<Option<String>, Error> {
    let Some(name) = bucket.backups().await?.pop() else { return Ok(None) };
    let Ok(backup) = bucket.describe_backup(&name).await else { return Ok(None) };
    Ok((!backup.snapshots.is_subset(known)).then(|| {
        format!(
            "the bucket has snapshots or hibernated sandboxes that the restored backup lacks: to get them, \
             restore the file that `bossctl cluster snapshot fetch newest.snapshot --backup {name}` writes"
        )
    }))
}

/// Returns the uids of the snapshots in a namespace, or in all.
pub fn snapshot_uids(view: &View, namespace: Option<&str>) -> BTreeSet<String> {
    let records = SNAPSHOT_KINDS.into_iter().flat_map(|kind| view.list(kind, namespace));
    records.map(|record| record.metadata().uid.clone()).collect()
}

async fn next_chunk(mut file: AsyncFile) -> Result<Option<(Vec<u8>, AsyncFile)>, Error> {
    let chunk = file.read_chunk(PART_BYTES).await;
    let chunk =
        chunk.map_err(|error| Error::Other(format!("cannot read the snapshot: {error}")))?;
    Ok((!chunk.is_empty()).then_some((chunk, file)))
}
