//! Fuzz targets for all code in this crate that parses untrusted bytes; no input may cause a panic.
//! The tests here run each target briefly. Compiled only for tests and fuzzers.

use boss_proto::{key::Key, raft::v1};
use boss_raft_state::{
    Limits,
    rows::{self, Loader, changelog},
};
use prost::Message;

use crate::{codec, types::Proposal};
pub use crate::{
    log::fuzz::log_recovery,
    storage::snapshot::fuzz::{description, snapshot},
};

/// Parses the input as a key path and as a store row. For the row, the first byte is the key
/// length, followed by the key and the value.
pub fn keys(input: &[u8]) {
    if let Some(key) = std::str::from_utf8(input).ok().and_then(Key::from_path) {
        assert_eq!(Key::from_path(&key.to_path()).as_ref(), Some(&key));
    }
    let Some((length, rest)) = input.split_first() else { return };
    let (key, value) = rest.split_at(rest.len().min(usize::from(*length)));
    let header = rows::Header { hash: vec![0; 16], ..rows::Header::default() };
    if let Ok(mut loader) = Loader::new(&header, Limits::default()) {
        drop(loader.row(key, value));
    }
    if let Ok(mut reader) = changelog::Reader::new(&header, Limits::default()) {
        drop(reader.row(key, Some(value)).and_then(|()| reader.finish()));
    }
}

/// Decodes the input as each type of peer message.
pub fn peer_messages(input: &[u8]) {
    drop(Proposal::decode(input));
    if let Ok(entry) = v1::LogEntry::decode(input) {
        drop(codec::entry_from_proto(entry));
    }
    if let Ok(membership) = v1::StoredMembership::decode(input) {
        drop(codec::stored_membership_from_proto(membership));
    }
}

#[cfg(test)]
mod tests {
    use std::{panic::RefUnwindSafe, path::Path};

    use super::*;

    fn run(target: &str, parse: impl Fn(&[u8]) + RefUnwindSafe) {
        boss_base::fuzz::run(
            target,
            &Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz-corpus").join(target),
            parse,
        );
    }

    #[test]
    fn log_recovery_never_panics() {
        run("log_recovery", log_recovery);
    }

    #[test]
    fn reading_a_snapshot_never_panics() {
        run("snapshot", snapshot);
    }

    #[test]
    fn reading_a_description_never_panics() {
        run("description", description);
    }

    #[test]
    fn reading_a_key_never_panics() {
        run("keys", keys);
    }

    #[test]
    fn decoding_a_peer_message_never_panics() {
        run("peer_messages", peer_messages);
    }
}
