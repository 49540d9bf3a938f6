//! Keeps copies of sent batches, so that a cluster that is restored from a backup can collect them
//! again. Each file is named after the batch that the cluster had recorded before it. A batch is
//! always newer than that one, so following the names never repeats usage.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use boss_base::files::{PRIVATE, create_private_directory, write_atomic};
use boss_proto::{accounting::HOUR_SECONDS, v1::UsageBatch};
use prost::Message;

use super::{is_absent, list};

const DIR: &str = "history";
const AGE_SECONDS_MAX: u64 = 72 * HOUR_SECONDS;
const BYTES_MAX: u64 = 64 << 20;
/// Even a small file occupies one block.
const BLOCK_BYTES: u64 = 4_096;

/// The batches that the node has sent recently.
pub(super) struct History {
    dir: PathBuf,
}

impl History {
    pub(super) fn new(usage_dir: &Path) -> Self {
        Self { dir: usage_dir.join(DIR) }
    }

    /// Saves the batch that follows the batch `recorded_id`.
    pub(super) fn save(&self, recorded_id: u64, batch: &UsageBatch) -> io::Result<()> {
        create_private_directory(&self.dir)?;
        write_atomic(&self.dir.join(recorded_id.to_string()), &batch.encode_to_vec(), PRIVATE)
    }

    /// Returns the batch that followed the batch `recorded_id`, if it is still kept.
    pub(super) fn batch_after(&self, recorded_id: u64) -> io::Result<Option<UsageBatch>> {
        match fs::read(self.dir.join(recorded_id.to_string())) {
            // A corrupt file counts as missing, so that it cannot stall the collection.
            Ok(bytes) => Ok(UsageBatch::decode(bytes.as_slice())
                .ok()
                .filter(|batch| !batch.entries.is_empty())),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes the oldest batches that exceed the age limit or the size limit.
    pub(super) fn prune(&self, now_seconds: u64) -> io::Result<()> {
        let mut batches = Vec::new();
        for name in list(&self.dir)? {
            let metadata = fs::metadata(self.dir.join(&name))?;
            let age = now_seconds.saturating_sub(u64::try_from(metadata.mtime()).unwrap_or(0));
            batches.push((age, metadata.len().next_multiple_of(BLOCK_BYTES), name));
        }
        batches.sort_unstable();
        let mut total_bytes = 0;
        for (age, bytes, name) in batches {
            total_bytes += bytes;
            if age > AGE_SECONDS_MAX || total_bytes > BYTES_MAX {
                fs::remove_file(self.dir.join(name))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn the_oldest_batches_are_deleted_by_size_and_by_age() {
        let dir = tempfile::tempdir().unwrap();
        let history = History { dir: dir.path().to_owned() };
        for second in 1..=3_u64 {
            let file = fs::File::create(history.dir.join(second.to_string())).unwrap();
            file.set_len(BYTES_MAX / 2).unwrap();
            file.set_modified(UNIX_EPOCH + Duration::from_secs(second)).unwrap();
        }
        history.prune(3).unwrap();
        assert_eq!(list(&history.dir).unwrap().len(), 2);
        history.prune(3 + AGE_SECONDS_MAX).unwrap();
        assert_eq!(list(&history.dir).unwrap(), ["3"]);
    }
}
