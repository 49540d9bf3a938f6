//! The metadata files next to the log: the storage id and the marker for withholding votes.
//!
//! The storage id is generated randomly at the first start. It identifies a server that returns
//! with an empty data directory and has therefore lost the entries that it acknowledged. It ends
//! in a checksum, so that a damaged file is not mistaken for another data directory. Other servers
//! and earlier releases treat the whole id as opaque.

use std::{io, path::Path};

use boss_base::files;
use boss_proto::ids::Uid;

use crate::config::ReadMode;

/// The storage id file. It is in the log directory, so that losing the log also loses the id.
const STORAGE_ID_FILE: &str = "folder-id";
/// The size limit of the storage id file.
const BYTES_MAX: usize = 256;
/// The length of the random part of an id. Earlier releases wrote only that part.
const UUID_BYTES: usize = 36;
/// An empty marker file, created at the first start in lease mode.
const WITHHOLDS_VOTES_FILE: &str = "withholds-votes";

/// Reads the storage id, or creates and syncs one if it does not exist.
pub(super) fn load_or_create_storage_id(log_dir: &Path) -> io::Result<String> {
    let path = log_dir.join(STORAGE_ID_FILE);
    match files::read_bounded(&path, BYTES_MAX) {
        Ok(bytes) => {
            let id = String::from_utf8(bytes).unwrap_or_default().trim().to_owned();
            if is_valid(&id) {
                return Ok(id);
            }
            let problem = format!(
                "{STORAGE_ID_FILE} is damaged: check the disk, and then restore the file or replace the server"
            );
            Err(io::Error::new(io::ErrorKind::InvalidData, problem))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let new_id = with_checksum(Uid::random().as_str());
            files::write_atomic(&path, new_id.as_bytes(), files::PRIVATE)?;
            Ok(new_id)
        }
        Err(error) => Err(error),
    }
}

fn with_checksum(uuid: &str) -> String {
    format!("{uuid}-{:08x}", crc32fast::hash(uuid.as_bytes()))
}

fn is_valid(id: &str) -> bool {
    !id.is_empty()
        && id.bytes().all(|byte| byte.is_ascii_graphic())
        && (id.len() <= UUID_BYTES || id == with_checksum(&id[..UUID_BYTES]))
}

/// Whether the server must withhold its vote after each start. This is permanent once the server
/// has run in lease mode: a leader that serves reads from its lease relies on what this server
/// reported before it stopped, so the current setting must not decide.
pub(super) fn withholds_votes(log_dir: &Path, reads: ReadMode) -> io::Result<bool> {
    let path = log_dir.join(WITHHOLDS_VOTES_FILE);
    match (path.try_exists()?, reads) {
        (false, ReadMode::Confirm) => return Ok(false),
        (false, ReadMode::Lease) => files::write_atomic(&path, b"", files::PRIVATE)?,
        // The process that created the file may have been killed before it was durable.
        (true, ReadMode::Confirm | ReadMode::Lease) => files::sync_directory(log_dir)?,
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_storage_id_is_stable_and_unique_per_directory() {
        let first = tempfile::tempdir().unwrap();
        let second = tempfile::tempdir().unwrap();
        let name = load_or_create_storage_id(first.path()).unwrap();
        assert_eq!(load_or_create_storage_id(first.path()).unwrap(), name);
        assert_ne!(load_or_create_storage_id(second.path()).unwrap(), name);
    }

    #[test]
    fn a_corrupt_storage_id_is_an_error_and_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(STORAGE_ID_FILE), [0xff, 0, 1]).unwrap();
        assert_eq!(
            load_or_create_storage_id(dir.path()).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
        assert_eq!(std::fs::read(dir.path().join(STORAGE_ID_FILE)).unwrap(), [0xff, 0, 1]);
    }

    #[test]
    fn every_flipped_bit_of_a_storage_id_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let id = load_or_create_storage_id(dir.path()).unwrap();
        for bit in 0..id.len() * 8 {
            let mut damaged = id.clone().into_bytes();
            damaged[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(dir.path().join(STORAGE_ID_FILE), damaged).unwrap();
            let loaded = load_or_create_storage_id(dir.path());
            assert_eq!(loaded.map_err(|error| error.kind()), Err(io::ErrorKind::InvalidData));
        }
    }

    #[test]
    fn a_storage_id_without_a_checksum_stays_as_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let id = Uid::random().to_string();
        std::fs::write(dir.path().join(STORAGE_ID_FILE), format!("{id}\n")).unwrap();
        assert_eq!(load_or_create_storage_id(dir.path()).unwrap(), id);
    }

    #[test]
    fn a_server_that_once_used_leases_always_withholds_its_vote() {
        let dir = tempfile::tempdir().unwrap();
        for (reads, expected) in [
            (ReadMode::Confirm, false),
            (ReadMode::Lease, true),
            (ReadMode::Lease, true),
            (ReadMode::Confirm, true),
            (ReadMode::Confirm, true),
        ] {
            assert_eq!(withholds_votes(dir.path(), reads).unwrap(), expected, "{reads:?}");
        }
    }
}
