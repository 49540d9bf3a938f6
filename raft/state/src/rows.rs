//! Serializes the state as key-value rows. The state store and snapshot files hold them as a
//! changelog; the older snapshot format is supported too.

mod builder;
pub mod changelog;
mod loader;

use std::sync::Arc;

use boss_proto::{ids::Revision, key::Key};
use bytes::Bytes;
use prost::{
    Message,
    encoding::{self, DecodeContext, WireType},
};

pub use self::loader::Loader;
use super::{
    digest::Digest,
    history::{Event, EventId},
    record::Record,
    registry::Registry,
    requests::{Effect, RequestKey},
    version::{ApplyVersion, CHANGELOGS},
};

/// First byte of a row's key.
mod prefix {
    pub(super) const OBJECT: u8 = b'1';
    pub(super) const EVENT: u8 = b'2';
    pub(super) const REQUEST: u8 = b'3';
    pub(super) const EPOCH: u8 = b'4';
}

/// One row. A row without a value is a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The row's key. Keys are ordered bytewise.
    pub key: Vec<u8>,
    /// The row's value, or `None` for a tombstone.
    pub value: Option<Bytes>,
}

/// The scalar fields of a state, with the hash of the whole state.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Header {
    /// Revision of the last write.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// Term of the last entry applied.
    #[prost(uint64, tag = "2")]
    pub applied_term: u64,
    /// Index of the last entry applied.
    #[prost(uint64, tag = "3")]
    pub applied_index: u64,
    /// Registry time in milliseconds since the epoch.
    #[prost(uint64, tag = "4")]
    pub time_ms: u64,
    /// Events at or below this revision are evicted.
    #[prost(uint64, tag = "5")]
    pub history_floor: u64,
    /// Request effects at or below this revision are evicted.
    #[prost(uint64, tag = "6")]
    pub requests_floor: u64,
    /// The hash of the whole state.
    #[prost(bytes = "vec", tag = "7")]
    pub hash: Vec<u8>,
    /// The cluster incarnation.
    #[prost(uint64, tag = "8")]
    pub incarnation: u64,
    /// The apply version for the next command. Builds without apply versions wrote 0.
    #[prost(uint32, tag = "9")]
    pub apply_version: u32,
}

/// The row of an event. The previous object has its own row, because both together could be twice
/// the store's value limit.
#[derive(Clone, PartialEq, Message)]
struct EventRow {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(uint64, tag = "2")]
    time_ms: u64,
    /// The object. It is empty in a changelog, where the preceding row holds it, except for a
    /// deletion.
    #[prost(bytes = "bytes", tag = "3")]
    record: Bytes,
    #[prost(bool, tag = "4")]
    has_previous: bool,
    /// The path of the object's key. Set only in a changelog.
    #[prost(string, tag = "5")]
    path: String,
}

#[derive(Clone, PartialEq, Message)]
struct EffectRow {
    #[prost(string, tag = "1")]
    path: String,
    #[prost(string, tag = "2")]
    uid: String,
    #[prost(uint64, tag = "3")]
    revision: u64,
    #[prost(uint32, tag = "4")]
    kind: u32,
    #[prost(uint64, tag = "5")]
    time_ms: u64,
}

/// A zero-copy view of an [`EffectRow`], because a starting server reads half a million of them.
#[derive(Debug, Default, PartialEq, Eq)]
struct EffectRowRef<'a> {
    path: &'a str,
    uid: &'a str,
    revision: u64,
    kind: u64,
    time_ms: u64,
}

impl<'a> EffectRowRef<'a> {
    fn parse(mut row: &'a [u8]) -> Option<Self> {
        let mut parsed = Self::default();
        while !row.is_empty() {
            let (tag, wire_type) = encoding::decode_key(&mut row).ok()?;
            match (tag, wire_type) {
                (1, WireType::LengthDelimited) => parsed.path = read_str(&mut row)?,
                (2, WireType::LengthDelimited) => parsed.uid = read_str(&mut row)?,
                (3, WireType::Varint) => {
                    parsed.revision = encoding::decode_varint(&mut row).ok()?
                }
                (4, WireType::Varint) => parsed.kind = encoding::decode_varint(&mut row).ok()?,
                (5, WireType::Varint) => parsed.time_ms = encoding::decode_varint(&mut row).ok()?,
                (1..=5, _) => return None,
                // Skip fields that a newer build wrote.
                _ => {
                    encoding::skip_field(wire_type, tag, &mut row, DecodeContext::default()).ok()?
                }
            }
        }
        Some(parsed)
    }
}

fn read_str<'a>(row: &mut &'a [u8]) -> Option<&'a str> {
    let len = usize::try_from(encoding::decode_varint(row).ok()?).ok()?;
    str::from_utf8(row.split_off(..len)?).ok()
}

#[derive(Clone, PartialEq, Message)]
struct EpochRow {
    #[prost(uint64, tag = "1")]
    revision: u64,
}

/// The rows do not form a valid state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadRows {
    /// A row cannot be read.
    #[error("failed to read row {key}: {problem}")]
    Row {
        /// The row's key, escaped.
        key: String,
        /// A description of the problem.
        problem: &'static str,
    },
    /// The rows do not match the hash in the header.
    #[error("state hash mismatch: found {found}, the header expects {expected}")]
    Hash {
        /// The hash of the rows.
        found: Digest,
        /// The hash in the header.
        expected: Digest,
    },
    /// The header itself cannot be read.
    #[error("failed to read the state header")]
    Header,
}

impl BadRows {
    fn for_key(key: &[u8], problem: &'static str) -> Self {
        Self::Row { key: key.escape_ascii().to_string(), problem }
    }

    fn for_event(id: EventId, problem: &'static str) -> Self {
        Self::Row { key: format!("of event {} of revision {}", id.ordinal, id.revision), problem }
    }
}

/// The header for the current state.
#[must_use]
pub fn header(registry: &Registry) -> Header {
    Header {
        revision: registry.revision().0,
        applied_term: registry.applied().term,
        applied_index: registry.applied().index,
        time_ms: registry.time_ms(),
        history_floor: registry.history().floor().0,
        requests_floor: registry.requests().floor().0,
        hash: registry.hash().to_bytes().to_vec(),
        incarnation: registry.incarnation().0,
        apply_version: registry.apply_version().number(),
    }
}

/// All rows of the state, in the snapshot format from before [`CHANGELOG_SINCE`].
pub fn rows(registry: &Registry) -> impl Iterator<Item = Row> + '_ {
    let objects = registry.iter().map(|record| object_row(&record.key, Some(record)));
    let events = registry.history().iter().flat_map(event_rows);
    let requests = registry.requests().iter().map(|(key, effect)| request_row(key, &effect));
    let epochs =
        registry.epochs().map(|(namespace, revision)| epoch_row(namespace, Some(*revision)));
    objects.chain(events).chain(requests).chain(epochs)
}

fn key_with(prefix: u8, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(prefix);
    key.extend_from_slice(rest);
    key
}

#[derive(Clone, Copy)]
enum EventPart {
    Previous = 0,
    Event = 1,
}

fn event_key(id: EventId, part: EventPart) -> Vec<u8> {
    let parts: [&[u8]; 4] =
        [&[prefix::EVENT], &id.revision.0.to_be_bytes(), &id.ordinal.to_be_bytes(), &[part as u8]];
    parts.concat()
}

/// Parses the part of an [`event_key`] after the prefix.
fn event_id(rest: &[u8]) -> Option<(EventId, u8)> {
    let (revision, rest) = rest.split_first_chunk::<8>()?;
    let (ordinal, rest) = rest.split_first_chunk::<4>()?;
    let [part] = rest else { return None };
    let id = EventId {
        revision: Revision(u64::from_be_bytes(*revision)),
        ordinal: u32::from_be_bytes(*ordinal),
    };
    Some((id, *part))
}

fn request_key(key: RequestKey) -> Vec<u8> {
    key_with(prefix::REQUEST, &key.to_bytes())
}

fn object_row(key: &Key, record: Option<&Arc<Record>>) -> Row {
    let value = record.map(|record| record.encoded().clone());
    Row { key: key_with(prefix::OBJECT, key.to_path().as_bytes()), value }
}

fn event_rows(event: &Arc<Event>) -> impl Iterator<Item = Row> + use<> {
    let row = EventRow {
        kind: event.kind as u32,
        time_ms: event.time_ms,
        record: event.record.encoded().clone(),
        has_previous: event.previous.is_some(),
        path: String::new(),
    };
    let previous = event.previous.as_ref().map(|previous| Row {
        key: event_key(event.id(), EventPart::Previous),
        value: Some(previous.encoded().clone()),
    });
    let event = Row {
        key: event_key(event.id(), EventPart::Event),
        value: Some(row.encode_to_vec().into()),
    };
    previous.into_iter().chain([event])
}

fn request_row(key: RequestKey, effect: &Arc<Effect>) -> Row {
    let row = EffectRow {
        path: effect.path().to_owned(),
        uid: effect.uid().to_owned(),
        revision: effect.revision.0,
        kind: effect.kind as u32,
        time_ms: effect.time_ms,
    };
    Row { key: request_key(key), value: Some(row.encode_to_vec().into()) }
}

fn epoch_row(namespace: &str, revision: Option<Revision>) -> Row {
    let value = revision.map(|revision| EpochRow { revision: revision.0 }.encode_to_vec().into());
    Row { key: key_with(prefix::EPOCH, namespace.as_bytes()), value }
}

/// The newest row format. Format 2 had no apply version, and format 3 stored each object and each
/// event in full.
pub const FORMAT: u32 = 4;

/// The oldest format that a release wrote.
pub const OLDEST_FORMAT: u32 = 2;

/// The first format in which a snapshot is a reversed changelog. The state store is a changelog in
/// every format.
pub const CHANGELOG_SINCE: u32 = 4;

/// The format in which to write a state: the newest one that all servers with its apply version can
/// read, because it may be sent to any of them.
#[must_use]
pub fn format(registry: &Registry) -> u32 {
    match registry.apply_version() {
        ApplyVersion::FIRST => 2,
        version if version < CHANGELOGS => 3,
        _ => FORMAT,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_zero_copy_reader_matches_the_protobuf_decoder(
            (path, uid, revision, kind, time_ms) in any::<(String, String, u64, u32, u64)>(),
            mutation in any::<(proptest::sample::Index, u8)>(),
        ) {
            let row = EffectRow { path, uid, revision, kind, time_ms };
            let mut bytes = row.encode_to_vec();
            let EffectRow { path, uid, .. } = &row;
            prop_assert_eq!(EffectRowRef::parse(&bytes), Some(EffectRowRef { path, uid, revision, kind: kind.into(), time_ms }));
            // The zero-copy parser never accepts input that prost rejects, and never panics.
            if !bytes.is_empty() {
                let at = mutation.0.index(bytes.len());
                bytes[at] = mutation.1;
                prop_assert!(EffectRowRef::parse(&bytes).is_none() || EffectRow::decode(&*bytes).is_ok());
            }
        }
    }
}
