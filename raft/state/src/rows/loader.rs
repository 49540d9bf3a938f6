//! Loads a state from the header and rows of a snapshot in a format from before changelogs.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::{
    BadRows, EventPart, EventRow, Header,
    builder::{StateBuilder, event_kind},
    event_id, prefix,
};
use crate::{
    history::{Event, EventId, EventKind},
    limits::Limits,
    record::Record,
    registry::State,
};

/// Loads a state from rows in the older snapshot format.
pub struct Loader {
    builder: StateBuilder,
    /// The event rows, which are added after all objects are loaded.
    events: Vec<(EventId, EventRowPart)>,
}

/// One of the two rows of an event, in their sort order.
enum EventRowPart {
    /// The object before the event.
    Previous(Bytes),
    Event {
        kind: EventKind,
        time_ms: u64,
        record: Bytes,
        has_previous: bool,
    },
}

impl EventRowPart {
    fn number(&self) -> u8 {
        match self {
            Self::Previous(_) => EventPart::Previous as u8,
            Self::Event { .. } => EventPart::Event as u8,
        }
    }
}

impl Loader {
    /// Starts from the header. The limits are those of this build.
    pub fn new(header: &Header, limits: Limits) -> Result<Self, BadRows> {
        Ok(Self { builder: StateBuilder::new(header, limits)?, events: Vec::new() })
    }

    /// Adds one row.
    pub fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRows> {
        let (prefix, rest) = key.split_first().ok_or_else(|| BadRows::for_key(key, "empty key"))?;
        match *prefix {
            prefix::OBJECT => self.add_object(value),
            prefix::EPOCH => self.builder.add_epoch(rest, value),
            prefix::EVENT => self.add_event(rest, value),
            prefix::REQUEST => self.builder.add_request(rest, Some(value)),
            _ => Err("unknown key prefix"),
        }
        .map_err(|problem| BadRows::for_key(key, problem))
    }

    /// Returns the state if its hash matches the header.
    pub fn finish(mut self) -> Result<State, BadRows> {
        self.builder.put_objects()?;
        self.put_events()?;
        self.builder.finish()
    }

    fn add_object(&mut self, value: &[u8]) -> Result<(), &'static str> {
        let record = Record::decode(Bytes::copy_from_slice(value)).ok_or("invalid object")?;
        self.builder.add_object(record);
        Ok(())
    }

    fn add_event(&mut self, rest: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let (id, part) = event_id(rest).ok_or("invalid event id in the key")?;
        let part = if part == EventPart::Previous as u8 {
            EventRowPart::Previous(Bytes::copy_from_slice(value))
        } else {
            let row = EventRow::decode(value).map_err(|_| "invalid event")?;
            let kind = event_kind(row.kind).ok_or("unknown event kind")?;
            EventRowPart::Event {
                kind,
                time_ms: row.time_ms,
                record: row.record,
                has_previous: row.has_previous,
            }
        };
        self.events.push((id, part));
        Ok(())
    }

    fn put_events(&mut self) -> Result<(), BadRows> {
        let mut events = std::mem::take(&mut self.events);
        events.sort_by_key(|(id, part)| (*id, part.number()));
        let mut previous: Option<(EventId, Arc<Record>)> = None;
        for (id, part) in events {
            let bad_row = |problem| BadRows::for_event(id, problem);
            match part {
                EventRowPart::Previous(record) => {
                    previous = Some((id, self.decode_shared(record).map_err(bad_row)?))
                }
                EventRowPart::Event { kind, time_ms, record, has_previous } => {
                    let previous = previous
                        .take()
                        .filter(|(previous_id, _)| *previous_id == id)
                        .map(|(_, record)| record);
                    if previous.is_some() != has_previous {
                        return Err(bad_row("missing previous object"));
                    }
                    let record = self.decode_shared(record).map_err(bad_row)?;
                    let EventId { revision, ordinal } = id;
                    self.builder.add_event(Event {
                        revision,
                        ordinal,
                        kind,
                        record,
                        previous,
                        time_ms,
                    });
                }
            }
        }
        Ok(())
    }

    /// Decodes a record, reusing an identical one that is already loaded.
    fn decode_shared(&self, encoded: Bytes) -> Result<Arc<Record>, &'static str> {
        let record = Record::decode(encoded).ok_or("invalid object in the event")?;
        let registry = self.builder.state();
        let stored = registry.get(&record.key);
        let in_history = registry.history().at(record.revision).map(|event| &event.record);
        let same =
            stored.into_iter().chain(in_history).find(|other| other.encoded() == record.encoded());
        Ok(same.cloned().unwrap_or_else(|| Arc::new(record).to_encoded_only()))
    }
}
