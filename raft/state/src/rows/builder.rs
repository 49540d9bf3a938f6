//! Assembles a state from rows in any order, for both snapshots and changelogs. The result is
//! accepted only if its hash matches the header.

use std::sync::Arc;

use boss_proto::ids::{Incarnation, Revision};
use prost::Message;

use super::{BadRows, EffectRowRef, EpochRow, Header};
use crate::{
    digest::Digest,
    history::{Event, EventKind},
    limits::Limits,
    objects::Unsorted,
    position::Position,
    record::Record,
    registry::State,
    requests::{Effect, EffectKind, PackedBuilder, RequestKey},
    version::ApplyVersion,
};

/// A partially loaded state.
pub(super) struct StateBuilder {
    state: State,
    expected: Digest,
    objects: Unsorted,
    requests: PackedBuilder,
    /// The request keys with a tombstone. A tombstone is read before the row that it deletes, and
    /// carries no revision.
    tombstones: Vec<RequestKey>,
}

impl StateBuilder {
    /// Starts from the header. The limits are those of this build.
    pub(super) fn new(header: &Header, limits: Limits) -> Result<Self, BadRows> {
        let expected = Digest::from_bytes(&header.hash).ok_or(BadRows::Header)?;
        let mut state = State::with_limits(limits);
        let registry = &mut state.registry;
        registry.revision = Revision(header.revision);
        registry.applied = Position { term: header.applied_term, index: header.applied_index };
        registry.time_ms = header.time_ms;
        registry.incarnation = Incarnation(header.incarnation);
        registry.apply_version = ApplyVersion::from_number(header.apply_version);
        registry.set_floors(Revision(header.history_floor), Revision(header.requests_floor));
        Ok(Self {
            state,
            expected,
            objects: Unsorted::default(),
            requests: PackedBuilder::default(),
            tombstones: Vec::new(),
        })
    }

    /// The state loaded so far.
    pub(super) fn state(&self) -> &State {
        &self.state
    }

    /// Adds the current version of an object.
    pub(super) fn add_object(&mut self, record: Record) -> Arc<Record> {
        let registry = &mut self.state.registry;
        registry.change_rules(None, Some(&record));
        let record = registry.index_loaded_object(record);
        self.objects.push(record.clone());
        record
    }

    /// Installs the objects in the state, after all of them were added.
    pub(super) fn put_objects(&mut self) -> Result<(), BadRows> {
        let duplicate = |record: Arc<Record>| {
            BadRows::for_key(record.key.to_path().as_bytes(), "duplicate object")
        };
        self.state
            .registry
            .put_objects(std::mem::take(&mut self.objects).into_tree().map_err(duplicate)?);
        Ok(())
    }

    /// Adds an event. Events must be added in history order, after all objects.
    pub(super) fn add_event(&mut self, event: Event) {
        self.state.registry.put_event(Arc::new(event));
    }

    pub(super) fn add_epoch(&mut self, rest: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let namespace = std::str::from_utf8(rest).map_err(|_| "invalid namespace in the key")?;
        let row = EpochRow::decode(value).map_err(|_| "invalid epoch")?;
        self.state.registry.put_epoch(namespace, Some(Revision(row.revision)));
        Ok(())
    }

    /// Adds the effect of a request, or a tombstone if there is no value.
    pub(super) fn add_request(
        &mut self,
        rest: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), &'static str> {
        let key = RequestKey::from_bytes(rest).ok_or("invalid request id in the key")?;
        let Some(value) = value else {
            self.tombstones.push(key);
            return Ok(());
        };
        let row = EffectRowRef::parse(value).ok_or("invalid request effect")?;
        let revision = Revision(row.revision);
        let floor = self.state.requests().floor();
        // Few effects have exactly the floor's revision, so the linear search runs only a few
        // times.
        if revision < floor || (revision == floor && self.tombstones.contains(&key)) {
            return Ok(());
        }
        let kind = EffectKind::from_number(row.kind).ok_or("unknown effect kind")?;
        let effect = Effect::from_stored(row.path, row.uid, revision, kind, row.time_ms)
            .ok_or("invalid object path")?;
        self.requests.add(key, effect);
        Ok(())
    }

    /// Returns the state if its hash matches the header.
    pub(super) fn finish(self) -> Result<State, BadRows> {
        let Self { mut state, requests, expected, .. } = self;
        state.registry.put_requests(requests);
        let found = state.hash();
        if found == expected { Ok(state) } else { Err(BadRows::Hash { found, expected }) }
    }
}

pub(super) fn event_kind(number: u32) -> Option<EventKind> {
    [EventKind::Added, EventKind::Modified, EventKind::Deleted]
        .into_iter()
        .find(|kind| *kind as u32 == number)
}
