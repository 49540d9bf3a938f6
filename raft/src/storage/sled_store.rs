//! The state store on disk, in sled, with one batch per write. The rows of a batch are packed into
//! a few large values that are appended; overwritten rows stay until the store is rewritten.
//!
//! sled's flush is not an fsync, so the store may be stale or torn after a power failure. It is
//! verified by its hash when it is read, and rebuilt if that fails.
//!
//! sled keeps large values in memory until it is closed, regardless of its cache size. The store is
//! therefore a sequence of sled databases (volumes), of which only the newest is open.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use boss_base::files;
use boss_raft_state::rows::Row;
use bytes::Bytes;
use sled::{Batch, Db, IVec};

use super::{
    chunk::{Packer, Unpacker},
    store::{RowReader, Storage, StoreError, check_size},
};

/// The key of the metadata; chunk keys have a different first byte. The metadata in the newest
/// volume applies.
const META: &[u8] = b"0";

/// The first byte of a chunk's key, followed by its number. Older builds had one key per row, with
/// first bytes from `1` on.
const CHUNK: u8 = b'c';

/// sled's cache size. It is small, because a running server reads nothing.
const CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// How often sled passes written data to the operating system. Safety does not depend on it.
const FLUSH_INTERVAL_MS: u64 = 1_000;

/// The packed bytes after which a new volume starts. This much of the store stays in memory.
const VOLUME_BYTES: u64 = 16 * 1024 * 1024;

/// sled splits a leaf with more keys than this, and rewrites both halves.
const LEAF_KEYS_MAX: u64 = 16;

/// The number of a volume's first chunk. The placeholders before it fill the metadata's leaf, which
/// every tenth write rewrites.
const FIRST_CHUNK: u64 = LEAF_KEYS_MAX;

/// The value of a chunk that has not been written yet.
const PLACEHOLDER: &[u8] = b"";

/// The number of extra placeholders that are created at once.
const EXTRA_PLACEHOLDERS: u64 = 64;

/// A state store in sled.
#[derive(Debug)]
pub struct SledStorage {
    directory: PathBuf,
    /// The numbers of the volumes before the active one, ascending.
    full_volumes: Vec<u64>,
    /// The number of the active volume.
    number: u64,
    /// The highest volume number used so far.
    highest: u64,
    active: Volume,
    packer: Packer,
    volume_bytes: u64,
}

impl SledStorage {
    /// Opens or creates the store in its own directory.
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        Self::with_volumes(directory, VOLUME_BYTES)
    }

    /// Like `open`, with volumes of the given size.
    pub fn with_volumes(directory: &Path, volume_bytes: u64) -> Result<Self, StoreError> {
        let mut full = volumes(directory).map_err(StoreError::Io)?;
        let highest = full.pop().unwrap_or_default();
        let mut number = highest;
        let mut open = Volume::open(directory, highest)?;
        // The process exited before it wrote to this volume, so the previous one has the metadata.
        // The empty volume is left in place.
        while open.is_empty()?
            && let Some(previous) = full.pop()
        {
            open = Volume::open(directory, previous)?;
            number = previous;
        }
        Ok(Self {
            directory: directory.to_owned(),
            full_volumes: full,
            number,
            highest,
            active: open,
            packer: Packer::new()?,
            volume_bytes,
        })
    }

    /// Hard-links the files of another store's full volume into this store.
    fn link_volume(&mut self, older: &Self, number: u64, new_number: u64) -> io::Result<()> {
        let from = volume_dir(&older.directory, number);
        let to = volume_dir(&self.directory, new_number);
        link_tree(&from, &to)?;
        self.highest = new_number;
        Ok(())
    }

    /// Starts a new volume. The full volume is flushed first, so that it precedes all later data.
    /// It is also synced now, because one large fsync at the end of a rewrite would stall the Raft
    /// log's fsyncs.
    fn begin_volume(&mut self) -> Result<(), StoreError> {
        self.flush()?;
        // Never reuse a volume that was just closed, such as one found empty, because sled may hold
        // its lock a little longer.
        self.highest += 1;
        let next = Volume::open(&self.directory, self.highest)?;
        drop(std::mem::replace(&mut self.active, next));
        let full = std::mem::replace(&mut self.number, self.highest);
        self.full_volumes.push(full);
        sync_tree(&volume_dir(&self.directory, full)).map_err(StoreError::Io)
    }
}

/// One sled database.
#[derive(Debug)]
struct Volume {
    db: Db,
    /// Number of the next chunk.
    next: u64,
    /// Every chunk number below this one has a key, with data or a placeholder.
    placeholders_end: u64,
    bytes: u64,
}

impl Volume {
    fn open(directory: &Path, number: u64) -> Result<Self, StoreError> {
        let path = volume_dir(directory, number);
        check_leftovers(&path)?;
        let config = sled::Config::new()
            .path(path)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(Some(FLUSH_INTERVAL_MS));
        let db = config.open().map_err(store_error)?;
        let mut last = None;
        let mut placeholders_end = 0;
        for chunk in db.iter().rev() {
            let (key, chunk) = chunk.map_err(store_error)?;
            // A key that is not a chunk's is reported when the store is scanned.
            let Some(number) = chunk_number(&key) else { break };
            placeholders_end = placeholders_end.max(number + 1);
            if chunk != PLACEHOLDER {
                last = Some(number);
                break;
            }
        }
        let bytes = if last.is_some() { db.size_on_disk().map_err(store_error)? } else { 0 };
        Ok(Self { db, next: last.map_or(FIRST_CHUNK, |last| last + 1), placeholders_end, bytes })
    }

    /// Whether the volume has only placeholders.
    fn is_empty(&self) -> Result<bool, StoreError> {
        // The metadata would be the first key.
        let first = self.db.first().map_err(store_error)?;
        let is_placeholder =
            |(key, chunk): (IVec, IVec)| chunk_number(&key).is_some() && chunk == PLACEHOLDER;
        Ok(self.next == FIRST_CHUNK && first.is_none_or(is_placeholder))
    }

    /// Creates placeholders for all chunks below `end`. New keys go into the last leaf, which is
    /// split repeatedly; if it held chunks, each would be written three times.
    fn create_placeholders(&mut self, end: u64) -> Result<(), StoreError> {
        let needed = end + LEAF_KEYS_MAX + 1;
        if self.placeholders_end >= needed {
            return Ok(());
        }
        // Do not use a batch, which is unordered: leaves would become fuller, and be rewritten when
        // their chunks arrive.
        for number in self.placeholders_end..needed + EXTRA_PLACEHOLDERS {
            self.db.insert(chunk_key(number), PLACEHOLDER).map_err(store_error)?;
        }
        self.placeholders_end = needed + EXTRA_PLACEHOLDERS;
        Ok(())
    }

    fn scan(&self, unpacker: &mut Unpacker, visit: &mut RowReader<'_>) -> Result<(), StoreError> {
        for chunk in self.db.iter().rev() {
            let (key, chunk) = chunk.map_err(store_error)?;
            if key == META || chunk == PLACEHOLDER {
                continue;
            }
            if chunk_number(&key).is_none() {
                return Err(StoreError::Corrupt(
                    "the store has rows in the format of an older build".to_owned(),
                ));
            }
            unpacker.unpack(&chunk, visit)?;
        }
        Ok(())
    }
}

/// Numbers of the volumes in a directory, ascending.
fn volumes(directory: &Path) -> io::Result<Vec<u64>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut numbers = Vec::new();
    for entry in entries {
        numbers.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Hard-links a directory tree. sled may still be finishing its work there, so unfinished files are
/// skipped, and files that it removes meanwhile are not needed.
fn link_tree(from: &Path, to: &Path) -> io::Result<()> {
    files::create_private_directory(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let source = entry.path();
        let target = to.join(entry.file_name());
        let linked = if entry.file_type()?.is_dir() {
            link_tree(&source, &target)
        } else if is_leftover(&entry.file_name().to_string_lossy()) {
            Ok(())
        } else {
            // Not every file system supports hard links.
            fs::hard_link(&source, &target).or_else(|_| fs::copy(&source, &target).map(drop))
        };
        match linked {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            linked => linked?,
        }
    }
    Ok(())
}

/// Syncs all files and directories below a directory.
pub(super) fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?;
        } else {
            match fs::File::open(entry.path()) {
                Ok(file) => file.sync_all()?,
                // sled replaces files of its own while it runs.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    files::sync_directory(dir)
}

fn volume_dir(directory: &Path, volume: u64) -> PathBuf {
    directory.join(volume.to_string())
}

fn chunk_key(number: u64) -> [u8; 9] {
    let mut key = [CHUNK; 9];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

fn chunk_number(key: &[u8]) -> Option<u64> {
    let (first, number) = key.split_first()?;
    let number = u64::from_be_bytes(number.try_into().ok()?);
    (*first == CHUNK).then_some(number)
}

/// Fails on a file that sled leaves when it dies while writing its own index, because sled may not
/// start with it.
fn check_leftovers(directory: &Path) -> Result<(), StoreError> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(StoreError::Io(error)),
    };
    for entry in entries {
        let name = entry.map_err(StoreError::Io)?.file_name();
        let name = name.to_string_lossy();
        if is_leftover(&name) {
            return Err(StoreError::Corrupt(format!("found the incomplete sled file {name}")));
        }
    }
    Ok(())
}

/// Whether the file is one that sled has not finished writing.
fn is_leftover(name: &str) -> bool {
    name.starts_with("snap.") && name.ends_with(".generating")
}

fn store_error(error: sled::Error) -> StoreError {
    match error {
        sled::Error::Io(error) if error.to_string().contains("lock") => StoreError::Locked,
        // sled also reports undecodable data with these error kinds.
        sled::Error::Io(error)
            if matches!(
                error.kind(),
                io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
            ) =>
        {
            StoreError::Corrupt(error.to_string())
        }
        sled::Error::Io(error) => StoreError::Io(error),
        other => StoreError::Corrupt(other.to_string()),
    }
}

impl Storage for SledStorage {
    fn meta(&self) -> Result<Option<Bytes>, StoreError> {
        let meta = self.active.db.get(META).map_err(store_error)?;
        Ok(meta.map(|meta| Bytes::copy_from_slice(&meta)))
    }

    fn is_empty(&self) -> Result<bool, StoreError> {
        Ok(self.full_volumes.is_empty() && self.active.is_empty()?)
    }

    fn scan(&self, visit: &mut RowReader<'_>) -> Result<(), StoreError> {
        let mut unpacker = Unpacker::new()?;
        self.active.scan(&mut unpacker, visit)?;
        self.full_volumes.iter().rev().try_for_each(|number| {
            Volume::open(&self.directory, *number)?.scan(&mut unpacker, visit)
        })
    }

    fn write(&mut self, rows: &[Row], meta: Option<&[u8]>) -> Result<(), StoreError> {
        rows.iter().try_for_each(check_size)?;
        if self.active.bytes >= self.volume_bytes {
            self.begin_volume()?;
        }
        let mut batch = Batch::default();
        let mut next = self.active.next;
        let mut bytes = self.active.bytes;
        self.packer.pack(rows, |chunk| {
            bytes += chunk.len() as u64;
            batch.insert(&chunk_key(next), chunk);
            next += 1;
        })?;
        match meta {
            Some(meta) => batch.insert(META, meta),
            None => batch.remove(META),
        }
        self.active.create_placeholders(next)?;
        self.active.db.apply_batch(batch).map_err(store_error)?;
        self.active.next = next;
        self.active.bytes = bytes;
        Ok(())
    }

    fn volume(&self) -> u64 {
        self.number
    }

    fn reuse_volumes(&mut self, older: &mut Self, first: u64) -> Result<u64, StoreError> {
        // Close the older store's active volume, because neither store may write to shared files.
        older.begin_volume()?;
        let first_new_number = self.highest + 1;
        let shared_volumes: Vec<u64> =
            older.full_volumes.iter().copied().filter(|number| *number >= first).collect();
        for number in &shared_volumes {
            self.link_volume(older, *number, number - first + first_new_number)
                .map_err(StoreError::Io)?;
        }
        self.begin_volume()?;
        self.full_volumes
            .extend(shared_volumes.iter().map(|number| number - first + first_new_number));
        Ok(first_new_number)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.active.db.flush().map(|_| ()).map_err(store_error)
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, time::Duration};

    use super::*;

    fn row(key: &str, value: Option<&str>) -> Row {
        Row { key: key.into(), value: value.map(|value| Bytes::copy_from_slice(value.as_bytes())) }
    }

    /// Polls, because sled releases its lock shortly after its last user is dropped, without any
    /// notification.
    fn open_when_unlocked(path: &Path) -> SledStorage {
        open_with_volumes(path, VOLUME_BYTES)
    }

    fn open_with_volumes(path: &Path, bytes: u64) -> SledStorage {
        loop {
            match SledStorage::with_volumes(path, bytes) {
                Err(StoreError::Locked) => std::thread::park_timeout(Duration::from_millis(10)),
                opened => return opened.unwrap(),
            }
        }
    }

    fn content(store: &SledStorage) -> Vec<(String, String)> {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let mut rows = BTreeMap::new();
        // A full volume may have just been closed, and still be locked.
        loop {
            let scanned = store.scan(&mut |key, value| {
                rows.entry(text(key)).or_insert_with(|| value.map(text));
                Ok(())
            });
            match scanned {
                Err(StoreError::Locked) => std::thread::park_timeout(Duration::from_millis(10)),
                scanned => break scanned.unwrap(),
            }
        }
        rows.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }

    #[test]
    fn the_last_row_of_a_key_wins_across_restarts() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = open_when_unlocked(directory.path());
        store
            .write(
                &[row("1b", Some("old")), row("1a", Some("kept")), row("1c", Some("gone"))],
                Some(b"m"),
            )
            .unwrap();
        store.flush().unwrap();
        drop(store);
        let mut store = open_when_unlocked(directory.path());
        store
            .write(
                &[row("1b", Some("new")), row("1c", None), row("1d", Some("x")), row("1d", None)],
                Some(b"n"),
            )
            .unwrap();
        store.flush().unwrap();
        drop(store);
        let store = open_when_unlocked(directory.path());
        let expected =
            [("1a", "kept"), ("1b", "new")].map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(content(&store), expected);
        assert_eq!(store.meta().unwrap().unwrap(), &b"n"[..]);
    }

    #[test]
    fn a_store_of_many_volumes_is_read_as_one_also_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = open_with_volumes(directory.path(), 1);
        let mut expected = BTreeMap::new();
        for round in 0..5 {
            let key = format!("1{}", round % 3);
            let value = round.to_string();
            let meta = value.clone();
            store.write(&[row(&key, Some(&value))], Some(meta.as_bytes())).unwrap();
            expected.insert(key, value);
        }
        assert_eq!(volumes(directory.path()).unwrap().len(), 5);
        assert!(content(&store).into_iter().eq(expected.clone()));
        store.flush().unwrap();
        drop(store);
        // A volume that was created but never written.
        drop(Volume::open(directory.path(), 5).unwrap());
        let store = open_with_volumes(directory.path(), 1);
        assert_eq!(
            (store.meta().unwrap().as_deref(), store.is_empty().unwrap()),
            (Some(&b"4"[..]), false)
        );
        assert!(content(&store).into_iter().eq(expected));
    }

    #[test]
    fn a_volume_that_was_found_empty_is_not_reused() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = open_with_volumes(directory.path(), 1);
        store.write(&[row("1a", Some("a"))], Some(b"m")).unwrap();
        drop((store, Volume::open(directory.path(), 1).unwrap()));
        let mut store = open_with_volumes(directory.path(), 1);
        // The empty volume 1 may still be locked, so this write must not reuse it.
        store.write(&[row("1b", Some("b"))], Some(b"n")).unwrap();
        assert_eq!(volumes(directory.path()).unwrap(), [0, 1, 2]);
        let expected =
            [("1a", "a"), ("1b", "b")].map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(content(&store), expected);
    }

    #[test]
    fn adopted_volumes_survive_the_deletion_of_their_original_store() {
        let directory = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| directory.path().join(name));
        let mut store = open_with_volumes(&old, 1);
        for (key, value) in [("1a", "left"), ("1b", "taken"), ("1c", "taken")] {
            store.write(&[row(key, Some(value))], Some(b"m")).unwrap();
        }
        let mut newer = open_with_volumes(&new, 1);
        newer.write(&[row("1a", Some("again"))], None).unwrap();
        newer.reuse_volumes(&mut store, 1).unwrap();
        newer.write(&[row("1c", Some("changed"))], Some(b"n")).unwrap();
        newer.flush().unwrap();
        drop((store, newer));
        fs::remove_dir_all(&old).unwrap();
        let store = open_with_volumes(&new, 1);
        let expected = [("1a", "again"), ("1b", "taken"), ("1c", "changed")];
        assert_eq!(
            content(&store),
            expected.map(|(key, value)| (key.to_owned(), value.to_owned()))
        );
        assert_eq!(store.meta().unwrap().as_deref(), Some(&b"n"[..]));
    }

    /// Creates the state after a crash between writing the placeholders and the first chunk.
    fn with_placeholders_only(directory: &Path, number: u64) {
        let mut volume = Volume::open(directory, number).unwrap();
        volume.create_placeholders(FIRST_CHUNK).unwrap();
        volume.db.flush().unwrap();
    }

    #[test]
    fn a_volume_with_only_placeholders_counts_as_empty() {
        let directory = tempfile::tempdir().unwrap();
        with_placeholders_only(directory.path(), 0);
        let mut store = open_when_unlocked(directory.path());
        assert_eq!((store.meta().unwrap(), store.is_empty().unwrap()), (None, true));
        store.write(&[row("1a", Some("a"))], Some(b"m")).unwrap();
        store.flush().unwrap();
        drop(store);
        with_placeholders_only(directory.path(), 1);
        let store = open_when_unlocked(directory.path());
        assert_eq!(
            (store.meta().unwrap().as_deref(), store.is_empty().unwrap()),
            (Some(&b"m"[..]), false)
        );
        assert_eq!(content(&store), [("1a".to_owned(), "a".to_owned())]);
    }

    #[test]
    fn appending_chunks_does_not_rewrite_earlier_ones() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = open_when_unlocked(directory.path());
        let mut state = 1_u64;
        let mut noise = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        };
        for _ in 0..12 {
            let row = |number| Row {
                key: vec![number],
                value: Some((0..50_000).map(|_| noise()).collect()),
            };
            let rows: Vec<Row> = (0..10).map(row).collect();
            store.write(&rows, Some(b"m")).unwrap();
        }
        // A rewritten leaf with several chunks would be so large that sled would store it in a
        // separate file.
        let leaves = fs::read_dir(volume_dir(directory.path(), 0).join("blobs")).unwrap();
        assert_eq!(leaves.count(), 0);
    }

    #[test]
    fn a_store_with_one_key_per_row_is_rejected_as_corrupt() {
        let directory = tempfile::tempdir().unwrap();
        let store = open_when_unlocked(directory.path());
        store.active.db.insert(b"1/registry/pods/default/web", &b"an object"[..]).unwrap();
        let read = store.scan(&mut |_, _| panic!("the scan must not return a row"));
        assert!(matches!(read, Err(StoreError::Corrupt(_))), "{read:?}");
    }
}
