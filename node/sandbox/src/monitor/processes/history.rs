//! Limits the disk usage of finished commands. The oldest output is deleted first, and then the
//! oldest records. The IDs of removed records are remembered as hashes, so that a late retry is
//! rejected instead of running again.

use std::{
    collections::VecDeque,
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_proto::{
    commands::{COMMAND_EXISTS, NO_SPACE, SANDBOX_ERROR},
    limits::{
        COMMAND_IDS_REMEMBERED, COMMAND_OUTPUT_BYTES_KEPT, COMMAND_RECORDS_BYTES_MAX,
        COMMAND_RECORDS_MAX,
    },
};

use crate::{
    commands::{
        DIRECTORY, Refusal, list_ids, output,
        record::{self, Record},
    },
    files::{self, Plan},
    monitor::time,
};

/// The file with those hashes, as little-endian `u64`s. The dot prevents a collision with a command
/// ID.
const REMOVED_IDS_FILE: &str = ".removed";
/// The estimated overhead of a command: its directory, and the last blocks of its record and
/// output.
const OVERHEAD_BYTES: u64 = 12 * 1024;

/// The finished commands of one container.
pub(super) struct History {
    dir: PathBuf,
    records_max: usize,
    bytes_max: u64,
    /// Oldest first.
    finished: VecDeque<FinishedCommand>,
    removed: Vec<u64>,
}

struct FinishedCommand {
    id: String,
    record_bytes: u64,
    output_bytes: u64,
}

/// Moves the commands of the container's earlier sandbox into `dir`.
pub(in crate::monitor) fn inherit(dir: &Path, plan: &Plan) {
    let Some(siblings) = dir.parent().and_then(|pod| fs::read_dir(pod).ok()) else { return };
    for sibling in siblings.flatten().map(|entry| entry.path()) {
        let is_earlier = |other: Plan| {
            other.spec.container == plan.spec.container
                && other.spec.id.attempt < plan.spec.id.attempt
        };
        if sibling.join(DIRECTORY).exists()
            && files::read(&sibling, files::PLAN).ok().flatten().is_some_and(is_earlier)
        {
            let _ = fs::rename(sibling.join(DIRECTORY), dir.join(DIRECTORY));
        }
    }
}

pub(super) fn record_failed(error: io::Error) -> Refusal {
    let reason = if error.kind() == io::ErrorKind::StorageFull { NO_SPACE } else { SANDBOX_ERROR };
    Refusal::new(reason, format!("failed to record the command, so it was not started: {error}"))
}

impl History {
    /// Creates `dir`, or loads what earlier sandboxes left there. Finished commands count against
    /// the container's disk limit and use at most half of it: a quarter each for contents and
    /// overhead.
    pub(super) fn open(dir: PathBuf, disk_limit: Option<u64>) -> io::Result<Self> {
        // Arguments and variables may be secrets.
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let mut ids: Vec<String> = list_ids(&dir)?.collect();
        ids.sort_by_cached_key(|id| Record::started_at_us(&dir.join(id)));
        let finished = ids.into_iter().map(|id| FinishedCommand::measure(&dir, id)).collect();
        let hashes = fs::read(dir.join(REMOVED_IDS_FILE)).unwrap_or_default();
        let removed = hashes.as_chunks::<8>().0.iter().copied().map(u64::from_le_bytes).collect();
        let bytes_max =
            disk_limit.map_or(u64::MAX, |limit| limit / 4).min(COMMAND_RECORDS_BYTES_MAX);
        let records_max = ((bytes_max / OVERHEAD_BYTES) as usize).clamp(1, COMMAND_RECORDS_MAX);
        Ok(Self { dir, records_max, bytes_max, finished, removed })
    }

    /// Creates the files of a new command, unless its ID may have run before. A restored command
    /// keeps the output that an earlier sandbox has recorded, and gets a new record.
    pub(super) fn create(
        &mut self,
        record: &Record,
        retry_age: Duration,
    ) -> Result<(record::Writer, output::Writer), Refusal> {
        let id = &record.id;
        if self.has_removed(id) {
            let message =
                format!("command {id:?} already ran, and its record was removed; use a new id");
            return Err(Refusal::new(COMMAND_EXISTS, message));
        }
        // Records are not synced, so the record of an earlier attempt may have been lost in a
        // reboot.
        if retry_age > time::boottime() {
            let message = format!(
                "command {id:?} may have run before the node restarted, and has no record; use a new id"
            );
            return Err(Refusal::new(COMMAND_EXISTS, message));
        }
        let dir = self.dir.join(id);
        match fs::create_dir(&dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                self.finished.retain(|finished| finished.id != *id);
                let _ = fs::remove_file(dir.join(record::FILE));
            }
            created => created.map_err(record_failed)?,
        }
        let writer = record::Writer::create(&dir, record.spec.clone(), record.started_at_us)
            .inspect_err(|_| drop(fs::remove_dir_all(&dir)))
            .map_err(record_failed)?;
        Ok((writer, output::Writer::new(dir, COMMAND_OUTPUT_BYTES_KEPT)))
    }

    fn has_removed(&self, id: &str) -> bool {
        self.removed.contains(&hash(id))
    }

    /// Adds a finished command and evicts old ones. Commands that are being read are kept.
    pub(super) fn add(&mut self, id: String, has_reader: impl Fn(&str) -> bool) {
        self.finished.push_back(FinishedCommand::measure(&self.dir, id));
        let mut bytes: u64 = self.finished.iter().map(FinishedCommand::bytes).sum();
        for old in &mut self.finished {
            if bytes > self.bytes_max && old.output_bytes > 0 && !has_reader(&old.id) {
                output::remove(&self.dir.join(&old.id));
                bytes -= std::mem::take(&mut old.output_bytes);
            }
        }
        // Count only records here, so that output that is being read does not evict the records of
        // other commands.
        let mut bytes: u64 = self.finished.iter().map(|command| command.record_bytes).sum();
        while (self.finished.len() > self.records_max || bytes > self.bytes_max)
            && let Some(index) = self.finished.iter().position(|old| !has_reader(&old.id))
            && let Some(old) = self.finished.remove(index)
        {
            bytes -= old.record_bytes;
            // On a full disk, the ID is remembered only in this monitor's memory.
            let _ = self.record_removed_id(&old.id);
            let _ = fs::remove_dir_all(self.dir.join(&old.id));
        }
    }

    fn record_removed_id(&mut self, id: &str) -> io::Result<()> {
        self.removed.push(hash(id));
        let path = self.dir.join(REMOVED_IDS_FILE);
        if self.removed.len() < 2 * COMMAND_IDS_REMEMBERED {
            let mut file = File::options().create(true).append(true).open(path)?;
            return file.write_all(&hash(id).to_le_bytes());
        }
        self.removed.drain(..COMMAND_IDS_REMEMBERED);
        let bytes: Vec<u8> = self.removed.iter().flat_map(|hash| hash.to_le_bytes()).collect();
        let new = path.with_extension("new");
        fs::write(&new, bytes).and_then(|()| fs::rename(new, path))
    }
}

impl FinishedCommand {
    fn measure(dir: &Path, id: String) -> Self {
        let mut record_bytes = 0;
        let mut output_bytes = 0;
        for entry in fs::read_dir(dir.join(&id)).into_iter().flatten().flatten() {
            let is_record = entry.file_name() == record::FILE;
            let sum = if is_record { &mut record_bytes } else { &mut output_bytes };
            *sum += entry.metadata().map_or(0, |metadata| metadata.len());
        }
        Self { id, record_bytes, output_bytes }
    }

    fn bytes(&self) -> u64 {
        self.record_bytes + self.output_bytes
    }
}

/// FNV-1a, which stays the same in every release.
fn hash(id: &str) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    id.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_output_is_evicted_before_old_records_and_their_ids_stay_known() {
        let dir = tempfile::tempdir().unwrap();
        let open = || History::open(dir.path().to_owned(), None).unwrap();
        let mut history = History { records_max: 3, bytes_max: 250, ..open() };
        let mut finish = |id: &str| {
            fs::create_dir(dir.path().join(id)).unwrap();
            fs::write(dir.path().join(id).join(record::FILE), [0; 10]).unwrap();
            fs::write(dir.path().join(id).join("0"), [0; 100]).unwrap();
            history.add(id.to_owned(), |id| id == "read");
        };
        let exists = |path: &str| dir.path().join(path).exists();
        ["read", "a", "b"].into_iter().for_each(&mut finish);
        assert!(exists("read/0") && exists("a/record") && !exists("a/0") && exists("b/0"));
        finish("c");
        assert!(exists("read/0") && !exists("a") && exists("b/record") && exists("c/0"));
        let next = open();
        assert!(next.has_removed("a") && !next.has_removed("b"));
        assert_eq!(next.finished.len(), 3);
    }
}
