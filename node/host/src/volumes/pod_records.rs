//! The records from which a restored cluster learns which pods have replaced those of its backup.
//! `pod-records/UID` outlives its pod, so that the cluster also learns that a sandbox has run since.
//! Every method blocks.

use std::{fs, io, path::PathBuf, time::Duration};

use boss_base::files::{PRIVATE, create_private_directory, write_atomic};
use boss_proto::recovery::PodRecord;
use prost::Message;

use super::removal;

/// How long the record of a removed pod is kept. Backups are rarely restored later than that.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The store of pod records.
#[derive(Debug)]
pub struct PodRecords {
    root: PathBuf,
}

impl PodRecords {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root }
    }

    /// Reads a pod's record.
    pub fn get(&self, uid: &str) -> Option<PodRecord> {
        let record = PodRecord::decode(&*fs::read(self.root.join(uid)).ok()?).ok();
        // A temporary file has another name than its record's uid.
        record.filter(|record| record.uid == uid)
    }

    /// Creates or replaces a pod's record.
    pub fn put(&self, record: &PodRecord) -> io::Result<()> {
        if self.get(&record.uid).as_ref() == Some(record) {
            return Ok(());
        }
        create_private_directory(&self.root)?;
        write_atomic(&self.root.join(&record.uid), &record.encode_to_vec(), PRIVATE)
    }

    /// Reads all records.
    pub fn list(&self) -> io::Result<Vec<PodRecord>> {
        Ok(removal::entries(&self.root)?.iter().filter_map(|uid| self.get(uid)).collect())
    }

    /// Removes the records of the pods that left the node before the retention period.
    pub fn remove_expired(&self) -> io::Result<()> {
        for uid in removal::entries(&self.root)? {
            let path = self.root.join(&uid);
            let modified = path.metadata().and_then(|metadata| metadata.modified());
            let is_old = modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > RETENTION));
            if is_old && self.get(&uid).is_none_or(|record| record.is_removed) {
                removal::remove(&path)?;
            }
        }
        Ok(())
    }
}
