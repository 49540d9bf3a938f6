//! Serializes the state as a changelog, the format of the state store and of snapshots.
//!
//! A changelog is read backwards, because later rows replace earlier ones. Each version of an
//! object is written once; the events that refer to it find it by its position.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use ahash::RandomState;
use boss_proto::ids::Revision;
use bytes::Bytes;
use prost::Message;

use super::{
    BadRows, EventPart, EventRow, Header, Row,
    builder::{StateBuilder, event_kind},
    epoch_row, event_id, event_key, object_row, prefix, request_key, request_row,
};
use crate::{
    history::{Event, EventId, EventKind},
    limits::Limits,
    record::Record,
    registry::{Change, Registry, State},
};

/// The row of one change.
#[must_use]
pub fn change_row(change: &Change) -> Row {
    match change {
        Change::Object(record) => object(record),
        Change::Deleted(key) => object_row(key, None),
        Change::Event(event) => event_row(event),
        Change::EventEvicted(id) => Row { key: event_key(*id, EventPart::Event), value: None },
        Change::Request(key, effect) => request_row(*key, effect),
        Change::RequestEvicted(key) => Row { key: request_key(*key), value: None },
        Change::Epoch { namespace, revision } => epoch_row(namespace, *revision),
    }
}

/// The shortest changelog that produces this state.
pub fn rows(registry: &Registry) -> impl Iterator<Item = Row> + '_ {
    let history_start = history_start(registry);
    let events = registry
        .history()
        .iter()
        .flat_map(move |event| rows_for_event(registry, event, history_start));
    objects(registry, history_start).chain(events.flatten()).chain(requests_and_epochs(registry))
}

/// The same changelog in reverse, as [`Reader`] consumes it.
pub fn rows_from_end(registry: &Registry) -> impl Iterator<Item = Row> + '_ {
    let history_start = history_start(registry);
    let events =
        registry.history().iter().rev().flat_map(move |event| {
            rows_for_event(registry, event, history_start).into_iter().rev()
        });
    requests_and_epochs(registry).chain(events.flatten()).chain(objects(registry, history_start))
}

/// The shortest changelog prefix that produces this state when followed by the rows of all changes
/// after `until`. The history must have no event at or before that revision, and no trimmed event.
pub fn rows_until(registry: &Registry, until: Revision) -> impl Iterator<Item = Row> + '_ {
    let replaced = registry.history().iter().filter_map(|event| event.previous.as_ref());
    let replaced = replaced.filter(move |record| record.revision <= until).map(object);
    let requests = registry.requests().iter().filter(move |(_, effect)| effect.revision <= until);
    let requests = requests.map(|(key, effect)| request_row(key, &effect));
    objects(registry, until).chain(replaced).chain(requests).chain(epochs(registry))
}

/// The revision of the oldest event, or the next revision if the history is empty.
#[must_use]
pub fn oldest_event_revision(registry: &Registry) -> Revision {
    registry.history().iter().next().map_or(registry.revision().next(), |oldest| oldest.revision)
}

/// The revision up to which object versions may have no event in the history; all later versions
/// have one. It is taken from the events, not the floor, because with a wrong floor (as with the
/// deliberate bug `lost-at-compaction`) objects would be missing.
fn history_start(registry: &Registry) -> Revision {
    registry.history().iter().next().map_or(registry.revision(), |oldest| oldest.revision)
}

/// The objects whose last write may have no event in the history. All others are written with their
/// events.
fn objects(registry: &Registry, history_start: Revision) -> impl Iterator<Item = Row> + '_ {
    registry.iter().filter(move |record| record.revision <= history_start).map(object)
}

/// The rows of one event: the previous object if no event covers it, then the object, then the
/// event.
fn rows_for_event(
    registry: &Registry,
    event: &Arc<Event>,
    history_start: Revision,
) -> [Option<Row>; 3] {
    let previous = event.previous.as_ref().filter(|record| record.revision <= history_start);
    // The object is loaded from the row of its last write, so that row must not be trimmed.
    let stored = event.record.is_trimmed().then(|| registry.get(event.key())).flatten();
    let record = stored.filter(|stored| stored.revision == event.revision).unwrap_or(&event.record);
    let current = (event.kind != EventKind::Deleted).then_some(record);
    [previous.map(object), Some(object_row(event.key(), current)), Some(event_row(event))]
}

fn requests_and_epochs(registry: &Registry) -> impl Iterator<Item = Row> + '_ {
    registry
        .requests()
        .iter()
        .map(|(key, effect)| request_row(key, &effect))
        .chain(epochs(registry))
}

fn epochs(registry: &Registry) -> impl Iterator<Item = Row> + '_ {
    registry.epochs().map(|(namespace, revision)| epoch_row(namespace, Some(*revision)))
}

fn object(record: &Arc<Record>) -> Row {
    object_row(&record.key, Some(record))
}

/// The estimated size of a request row: its key, and the path and uid of its effect.
const REQUEST_ROW_BYTES: usize = 128;

/// The approximate size of the output of [`rows()`].
#[must_use]
pub fn live_bytes(registry: &Registry) -> u64 {
    let objects: usize = registry.iter().map(|record| record.encoded().len()).sum();
    // The history counts most versions twice: as one event's object, and as the next event's
    // previous object.
    (objects + registry.history().bytes() / 2 + registry.requests().len() * REQUEST_ROW_BYTES)
        as u64
}

fn event_row(event: &Event) -> Row {
    let row = EventRow {
        kind: event.kind as u32,
        time_ms: event.time_ms,
        record: if event.kind == EventKind::Deleted {
            event.record.encoded().clone()
        } else {
            Bytes::new()
        },
        has_previous: event.previous.is_some(),
        path: event.key().to_path(),
    };
    Row { key: event_key(event.id(), EventPart::Event), value: Some(row.encode_to_vec().into()) }
}

/// Loads the state from a changelog that is read backwards.
pub struct Reader {
    builder: StateBuilder,
    /// The objects by the hash of their path, which is shorter than the path. The state hash would
    /// reveal a collision.
    objects: HashMap<u64, PendingVersions, RandomState>,
    hashes: RandomState,
    /// The namespaces whose epoch was already read.
    epochs: HashSet<Box<[u8]>>,
    /// The events read so far, newest first.
    events: Vec<PartialEvent>,
    /// The evicted events at the floor's revision. That revision may be only partly evicted.
    evicted: HashSet<EventId>,
}

/// The events that still need an older version of one object, as indexes into the event list.
#[derive(Default)]
struct PendingVersions {
    /// Whether the object's current version was already read.
    is_current_read: bool,
    /// The event that wrote the next older version.
    written_by: Option<u32>,
    /// The event that replaced the next older version.
    replaced_by: Option<u32>,
}

struct PartialEvent {
    id: EventId,
    kind: EventKind,
    time_ms: u64,
    has_previous: bool,
    record: Option<Arc<Record>>,
    previous: Option<Arc<Record>>,
}

impl Reader {
    /// Starts from the header. The limits are those of this build.
    pub fn new(header: &Header, limits: Limits) -> Result<Self, BadRows> {
        Ok(Self {
            builder: StateBuilder::new(header, limits)?,
            objects: HashMap::default(),
            hashes: RandomState::new(),
            epochs: HashSet::new(),
            events: Vec::with_capacity(limits.history_events_max),
            evicted: HashSet::new(),
        })
    }

    /// Adds the next older row. A row without a value is a tombstone.
    pub fn row(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), BadRows> {
        let (prefix, rest) = key.split_first().ok_or_else(|| BadRows::for_key(key, "empty key"))?;
        match *prefix {
            prefix::OBJECT => self.object(rest, value),
            prefix::EVENT => self.event(rest, value),
            prefix::REQUEST => self.builder.add_request(rest, value),
            prefix::EPOCH => self.epoch(rest, value),
            _ => Err("unknown key prefix"),
        }
        .map_err(|problem| BadRows::for_key(key, problem))
    }

    /// Returns the state if its hash matches the header.
    pub fn finish(mut self) -> Result<State, BadRows> {
        self.builder.put_objects()?;
        for event in self.events.into_iter().rev() {
            let PartialEvent { id, kind, time_ms, has_previous, record, previous } = event;
            let record = record.ok_or_else(|| BadRows::for_event(id, "missing object"))?;
            if previous.is_some() != has_previous {
                return Err(BadRows::for_event(id, "missing previous object"));
            }
            let EventId { revision, ordinal } = id;
            self.builder.add_event(Event { revision, ordinal, kind, record, previous, time_ms });
        }
        self.builder.finish()
    }

    fn object(&mut self, path: &[u8], value: Option<&[u8]>) -> Result<(), &'static str> {
        let pending = self.objects.entry(self.hashes.hash_one(path)).or_default();
        let is_known = std::mem::replace(&mut pending.is_current_read, true);
        let Some(value) = value else { return Ok(()) };
        let written_by = pending.written_by.take();
        let replaced_by = pending.replaced_by.take();
        if is_known && written_by.is_none() && replaced_by.is_none() {
            // A superseded version, like most rows of a long-running store.
            return Ok(());
        }
        let record = Record::decode(Bytes::copy_from_slice(value)).ok_or("invalid object")?;
        let record = if is_known {
            Arc::new(record.into_encoded_only())
        } else {
            self.builder.add_object(record)
        };
        if let Some(event) = written_by {
            let partial = &mut self.events[event as usize];
            pending.replaced_by = partial.has_previous.then_some(event);
            partial.record = Some(record.trimmed());
        }
        if let Some(event) = replaced_by {
            self.events[event as usize].previous = Some(record.trimmed());
        }
        Ok(())
    }

    /// Adds an event row. The history evicts oldest first, so all events below its floor are
    /// evicted and none above it.
    fn event(&mut self, rest: &[u8], value: Option<&[u8]>) -> Result<(), &'static str> {
        let (id, _) = event_id(rest).ok_or("invalid event id in the key")?;
        // An evicted event, like most in a long-running store.
        if id.revision < self.builder.state().history().floor() {
            return Ok(());
        }
        let Some(value) = value else {
            self.evicted.insert(id);
            return Ok(());
        };
        if self.evicted.contains(&id) {
            return Ok(());
        }
        let row = EventRow::decode(value).map_err(|_| "invalid event")?;
        let kind = event_kind(row.kind).ok_or("unknown event kind")?;
        if row.path.is_empty() {
            return Err("missing object path, as in rows written by older builds");
        }
        let index = u32::try_from(self.events.len()).map_err(|_| "too many events")?;
        let pending = self.objects.entry(self.hashes.hash_one(row.path.as_bytes())).or_default();
        let record = if kind == EventKind::Deleted {
            pending.replaced_by = row.has_previous.then_some(index);
            Some(Arc::new(
                Record::decode(row.record)
                    .ok_or("invalid object in the event")?
                    .into_encoded_only(),
            ))
        } else {
            pending.written_by = Some(index);
            None
        };
        let time_ms = row.time_ms;
        let has_previous = row.has_previous;
        self.events.push(PartialEvent { id, kind, time_ms, has_previous, record, previous: None });
        Ok(())
    }

    fn epoch(&mut self, rest: &[u8], value: Option<&[u8]>) -> Result<(), &'static str> {
        match value {
            _ if !self.epochs.insert(rest.into()) => Ok(()),
            Some(value) => self.builder.add_epoch(rest, value),
            None => Ok(()),
        }
    }
}
