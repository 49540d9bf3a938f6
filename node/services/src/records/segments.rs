//! Stores records in append-only segment files, with one directory for each namespace. A segment is
//! a sequence of length-delimited messages. No append is synced, and nothing is appended to a segment
//! after a restart or a failed write, so only its end can be torn. Blocks.

use std::{
    collections::{BTreeMap, HashMap},
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, UNIX_EPOCH},
};

use boss_base::files::create_private_directory;
use boss_proto::v1::PodRecord;
use prost::Message;

/// A segment is closed at this size, so that it fits into one request.
const SEGMENT_BYTES: u64 = 512 * 1024;
/// A segment is closed at this age, because it expires with its newest record.
const SEGMENT_AGE_MS: u64 = 6 * 3_600_000;
const RETENTION_MS: u64 = 7 * 24 * 3_600_000;

/// A segment file.
pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
    pub(super) modified_ms: u64,
}

/// All segments of a node.
pub(super) struct Segments {
    pub(super) root: PathBuf,
    /// The open segment of each directory, by its creation time, which is also its name.
    open: Mutex<HashMap<String, u64>>,
}

impl Segments {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root, open: Mutex::default() }
    }

    /// Appends length-delimited records with one write.
    pub(super) fn append(&self, directory: &str, bytes: &[u8], now_ms: u64) -> io::Result<()> {
        let dir = self.path(directory)?;
        let mut open = self.lock();
        let created_ms = match open.remove(directory) {
            Some(created_ms) if now_ms.abs_diff(created_ms) < SEGMENT_AGE_MS => created_ms,
            _ => unused_time(&dir, now_ms)?,
        };
        let mut file =
            File::options().create(true).append(true).open(segment_path(&dir, created_ms))?;
        file.write_all(bytes)?;
        if file.metadata()?.len() < SEGMENT_BYTES {
            open.insert(directory.to_owned(), created_ms);
        }
        Ok(())
    }

    /// Adds a closed segment that expires with its newest record. It is synced, because the other
    /// copy is about to disappear.
    pub(super) fn insert(&self, directory: &str, bytes: &[u8], newest_ms: u64) -> io::Result<()> {
        let dir = self.path(directory)?;
        let open = self.lock();
        let mut file = File::create_new(segment_path(&dir, unused_time(&dir, newest_ms)?))?;
        drop(open);
        file.write_all(bytes)?;
        file.set_modified(UNIX_EPOCH + Duration::from_millis(newest_ms))?;
        file.sync_all()
    }

    /// Closes the open segment of a directory, and returns all its segments.
    pub(super) fn close(&self, directory: &str) -> Vec<Segment> {
        let mut open = self.lock();
        open.remove(directory);
        self.list(directory)
    }

    pub(super) fn directories(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.root).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Returns the segments of a directory, oldest first.
    pub(super) fn list(&self, directory: &str) -> Vec<Segment> {
        let entries = self.path(directory).and_then(fs::read_dir).into_iter().flatten().flatten();
        let segment = |entry: fs::DirEntry| {
            let metadata = entry.metadata().ok()?;
            let modified_ms = u64::try_from(metadata.mtime()).unwrap_or(0).saturating_mul(1_000);
            Some(Segment { path: entry.path(), bytes: metadata.len(), modified_ms })
        };
        let mut segments: Vec<_> = entries.filter_map(segment).collect();
        segments.sort_unstable_by(|left, right| left.path.cmp(&right.path));
        segments
    }

    pub(super) fn remove(&self, directory: &str) -> io::Result<()> {
        let mut open = self.lock();
        open.remove(directory);
        fs::remove_dir_all(self.path(directory)?)
    }

    /// Removes expired segments, and then the oldest of the largest directory until the rest fits.
    pub(super) fn prune(&self, now_ms: u64, bytes_max: u64) -> io::Result<()> {
        // A segment's rank is the size of its directory once all older segments are gone.
        let mut ranked = BTreeMap::new();
        for directory in self.directories() {
            let mut rank = 0;
            for segment in self.list(&directory).into_iter().rev() {
                if now_ms.saturating_sub(segment.modified_ms) > RETENTION_MS {
                    fs::remove_file(&segment.path)?;
                } else {
                    rank += segment.bytes;
                    ranked.insert((rank, segment.path), segment.bytes);
                }
            }
        }
        let mut total = 0;
        for ((_, path), bytes) in ranked {
            total += bytes;
            if total > bytes_max {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn path(&self, directory: &str) -> io::Result<PathBuf> {
        if directory.is_empty() || directory.contains(['/', '.']) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid namespace UID"));
        }
        Ok(self.root.join(directory))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, u64>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn segment_path(dir: &Path, created_ms: u64) -> PathBuf {
    dir.join(format!("{created_ms:016}"))
}

/// Creates the directory, and returns the first time from `from_ms` on that names no segment in it.
fn unused_time(dir: &Path, from_ms: u64) -> io::Result<u64> {
    create_private_directory(dir)?;
    Ok((from_ms..u64::MAX).find(|time| !segment_path(dir, *time).exists()).unwrap_or(from_ms))
}

/// Returns the intact records of a segment: those of one pod, or all if `pod_uid` is empty.
pub(super) fn read(path: &Path, pod_uid: &str) -> Vec<PodRecord> {
    let prefix = PodRecord { pod_uid: pod_uid.to_owned(), ..PodRecord::default() }.encode_to_vec();
    let bytes = fs::read(path).unwrap_or_default();
    let mut rest = &bytes[..];
    let mut records = Vec::new();
    while let Ok(length @ 1..) = prost::decode_length_delimiter(&mut rest)
        && let Some((message, after)) = rest.split_at_checked(length)
    {
        if message.starts_with(&prefix) {
            records.extend(PodRecord::decode(message).ok());
        }
        rest = after;
    }
    records
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_write_loses_no_other_record() {
        let record = |uid: &str| PodRecord { pod_uid: uid.to_owned(), ..PodRecord::default() };
        let encoded = |uid: &str| record(uid).encode_length_delimited_to_vec();
        for length in 0..encoded("torn").len() {
            let dir = tempfile::tempdir().unwrap();
            let segments = Segments::new(dir.path().to_owned());
            segments.append("n", &encoded("a"), 1).unwrap();
            segments.append("n", &encoded("torn")[..length], 1).unwrap();
            Segments::new(dir.path().to_owned()).append("n", &encoded("ab"), 1).unwrap();
            let find = |uid: &str| -> Vec<PodRecord> {
                segments.list("n").iter().flat_map(|segment| read(&segment.path, uid)).collect()
            };
            assert_eq!(find(""), [record("a"), record("ab")]);
            assert_eq!(find("a"), [record("a")]);
        }
    }

    #[test]
    fn the_largest_namespace_loses_its_oldest_segments_and_all_expire() {
        let dir = tempfile::tempdir().unwrap();
        let segments = Segments::new(dir.path().to_owned());
        for (namespace, bytes) in [("small", 5), ("large", 10), ("large", 11), ("large", 12)] {
            segments.append(namespace, &vec![0; bytes], 0).unwrap();
            segments.close(namespace);
        }
        let bytes = |namespace| segments.list(namespace).iter().map(|file| file.bytes).sum::<u64>();
        segments.prune(segments.list("small")[0].modified_ms + RETENTION_MS, 30).unwrap();
        assert_eq!((bytes("small"), bytes("large")), (5, 23));
        segments.prune(segments.list("large")[1].modified_ms + RETENTION_MS + 1, 30).unwrap();
        assert_eq!((bytes("small"), bytes("large")), (0, 0));
    }
}
