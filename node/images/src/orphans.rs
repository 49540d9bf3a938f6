//! Snapshots whose objects are missing after the cluster is restored from a backup. Such a snapshot
//! may have been created after the backup, so it is kept until an operator removes it.

use boss_proto::{ids::Incarnation, snapshots::ORPHAN_PREFIX};

use super::{Error, Image, Images, index::Record};

impl Record {
    /// The record's name, if it is an orphaned snapshot.
    pub(super) fn orphan_name(&self) -> Option<String> {
        let snapshot = self.snapshot.as_ref().filter(|snapshot| snapshot.is_orphan)?;
        Some(format!("{ORPHAN_PREFIX}{}", snapshot.uid))
    }
}

impl Images {
    /// The orphans, as images.
    pub fn orphans(&self) -> Vec<Image> {
        let named = |record: &Record| {
            Some(Image { names: vec![record.orphan_name()?], ..self.image(record) })
        };
        self.index().all().filter_map(named).collect()
    }

    /// Records the cluster's incarnation. If it has changed, as after a restore, all snapshots
    /// become orphans until they are passed to [`Images::confirm_snapshots`].
    pub async fn enter_incarnation(&self, incarnation: Incarnation) -> Result<(), Error> {
        if self.index().incarnation == incarnation.0 {
            return Ok(());
        }
        let store = self.clone();
        let enter = move || {
            let mut index = store.index();
            index.incarnation = incarnation.0;
            for (snapshot, last_used_s) in index.snapshots_mut() {
                snapshot.is_orphan = true;
                // Reset the idle time, so that unassigned copies are kept until the cluster has
                // detected which nodes are gone.
                *last_used_s = store.now_s();
            }
            index.save()
        };
        self.run_blocking("snapshot-orphan", enter).await
    }

    /// Clears the orphan flag of the snapshots with these uids, which the cluster knows.
    pub async fn confirm_snapshots(&self, uids: Vec<String>) -> Result<(), Error> {
        if !self.index().all().any(|record| record.orphan_name().is_some()) {
            return Ok(());
        }
        let store = self.clone();
        let confirm = move || {
            let mut index = store.index();
            let mut has_changed = false;
            for (snapshot, _) in index.snapshots_mut() {
                if snapshot.is_orphan && uids.contains(&snapshot.uid) {
                    snapshot.is_orphan = false;
                    has_changed = true;
                }
            }
            if has_changed { index.save() } else { Ok(()) }
        };
        self.run_blocking("snapshot-confirm", confirm).await
    }
}
