//! The watch history: recent events, each with the object before and after the change. It is part
//! of the replicated state and is evicted only by apply, so its floor is the same on every server.
//!
//! Events store large objects trimmed ([`Record::is_trimmed`]). Use [`History::untrimmed`] before
//! returning an object to a caller.

mod large;
mod recent;

use std::sync::Arc;

use boss_proto::{
    ids::{NodeName, Revision},
    key::Key,
    kind::Kind,
};
use rpds::HashTrieMapSync;

use self::{large::LargeEvents, recent::RecentEvents};
use super::{digest::Digest, limits::Limits, queue::PersistentQueue, record::Record};
use crate::bugs::{self, Bug};

/// The type of a change to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// The object was created.
    Added,
    /// The object was updated.
    Modified,
    /// The object was deleted.
    Deleted,
}

/// The position of an event in the history. The events of a transaction share one revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventId {
    /// Revision of the change.
    pub revision: Revision,
    /// The index of the event within its revision, from 0.
    pub ordinal: u32,
}

/// One change of one object.
#[derive(Debug, Clone, PartialEq)]
pub struct Event {
    /// Revision of the change.
    pub revision: Revision,
    /// The index of the event within its revision, from 0.
    pub ordinal: u32,
    /// The type of the change.
    pub kind: EventKind,
    /// The object after the change. For a deletion, its final state with the revision of the
    /// deletion.
    pub record: Arc<Record>,
    /// The object before the change, or `None` if it was created.
    pub previous: Option<Arc<Record>>,
    /// Registry time of the change, in milliseconds since the epoch.
    pub time_ms: u64,
}

impl Event {
    /// Key of the object.
    #[must_use]
    pub fn key(&self) -> &Key {
        &self.record.key
    }

    /// The position of the event in the history.
    #[must_use]
    pub fn id(&self) -> EventId {
        EventId { revision: self.revision, ordinal: self.ordinal }
    }

    /// The size that counts against the history's byte limit.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.record.encoded().len()
            + self.previous.as_ref().map_or(0, |previous| previous.encoded().len())
    }

    fn records(&self) -> impl Iterator<Item = &Arc<Record>> {
        self.previous.iter().chain([&self.record])
    }

    /// A copy whose records are only encoded, and are not affected if the originals are decoded
    /// later.
    fn to_encoded_only(&self) -> Arc<Self> {
        let copy = |record: &Arc<Record>| Arc::new(Record::clone(record));
        let record = copy(&self.record);
        let previous = self.previous.as_ref().map(copy);
        Arc::new(Self { record, previous, ..*self })
    }

    fn is_trimmed(&self) -> bool {
        self.records().any(|record| record.is_trimmed())
    }

    pub(super) fn digest(&self) -> Digest {
        let previous = self.previous.as_ref().map(|record| record.digest().to_bytes());
        Digest::of(&[
            b"event",
            &self.revision.0.to_le_bytes(),
            &self.ordinal.to_le_bytes(),
            &[self.kind as u8],
            &self.time_ms.to_le_bytes(),
            &self.record.digest().to_bytes(),
            previous.as_ref().map_or(&[][..], |digest| &digest[..]),
        ])
    }

    /// The nodes under which the history indexes the event. An agent watches its pods, its claims
    /// and its own Node.
    fn indexed_nodes(&self) -> impl Iterator<Item = NodeName> {
        let own_node = (self.key().kind == Kind::Node).then(|| NodeName::new(&*self.key().name));
        self.nodes().chain(own_node)
    }

    /// The nodes of the pod or claim before and after the change.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeName> {
        let current = self.record.assigned_node();
        let before = self
            .previous
            .as_ref()
            .and_then(|previous| previous.assigned_node())
            .filter(|name| Some(name) != current.as_ref());
        current.into_iter().chain(before)
    }
}

/// The filter of a watch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct WatchFilter {
    /// The kind to watch.
    pub kind: Kind,
    /// Restricts the watch to one namespace.
    pub namespace: Option<String>,
    /// Restricts the watch to the pods or claims of one node.
    pub node: Option<NodeName>,
    /// Restricts the watch to one name.
    pub name: Option<String>,
}

impl WatchFilter {
    /// Matches all objects of one kind.
    #[must_use]
    pub fn in_kind(kind: Kind) -> Self {
        Self { kind, namespace: None, node: None, name: None }
    }

    /// Whether the event matches. The node filter considers the object both before and after the
    /// change.
    #[must_use]
    pub fn matches(&self, event: &Event) -> bool {
        let key = event.key();
        key.kind == self.kind
            && self.namespace.as_ref().is_none_or(|namespace| *namespace == key.namespace)
            && self.name.as_ref().is_none_or(|name| *name == key.name)
            && self.node.as_ref().is_none_or(|node| event.nodes().any(|other| other == *node))
    }
}

/// One page of matching events.
#[derive(Debug, Clone, PartialEq)]
pub struct HistoryPage {
    /// The events, oldest first.
    pub events: Vec<Arc<Event>>,
    /// The revision from which to continue. Every matching event up to it is in this page or an
    /// earlier one.
    pub position: Revision,
    /// Whether more matching events follow.
    pub has_more: bool,
}

/// The size limit of one page, which bounds the memory that a stalled reader holds.
const PAGE_BYTES_MAX: usize = 256 * 1024;

/// The history no longer reaches back to the requested revision. The client must list again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the watch history has been compacted; the registry is at revision {current}")]
pub struct Expired {
    /// The registry's revision.
    pub current: Revision,
}

type Events = PersistentQueue<Arc<Event>>;

/// The most recent events. Clones are cheap and are not affected by later changes.
#[derive(Debug, Clone)]
pub struct History {
    all: Events,
    by_kind: HashTrieMapSync<Kind, Events>,
    by_node: HashTrieMapSync<NodeName, Events>,
    bytes: usize,
    /// The number of trimmed events.
    trimmed: usize,
    large: LargeEvents,
    recent: RecentEvents,
    /// Events at or below this revision may be missing.
    floor: Revision,
}

impl Default for History {
    fn default() -> Self {
        Self {
            all: Events::default(),
            by_kind: HashTrieMapSync::new_sync(),
            by_node: HashTrieMapSync::new_sync(),
            bytes: 0,
            trimmed: 0,
            large: LargeEvents::default(),
            recent: RecentEvents::default(),
            floor: Revision::ZERO,
        }
    }
}

impl History {
    /// The oldest revision from which a watch can start.
    #[must_use]
    pub fn floor(&self) -> Revision {
        self.floor
    }

    /// Number of events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether the history has no events.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The total size of all events, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether any event is about a large object.
    #[must_use]
    pub fn has_trimmed(&self) -> bool {
        self.trimmed > 0
    }

    /// The event with untrimmed objects, or `None` if they are large and this server no longer has
    /// them.
    #[must_use]
    pub fn untrimmed<'a>(&'a self, event: &'a Arc<Event>) -> Option<&'a Arc<Event>> {
        if event.is_trimmed() { self.large.get(event.id()) } else { Some(event) }
    }

    /// Returns about `max` untrimmed matching events after `revision`, oldest first. There are more
    /// only to keep the events of one revision together, and fewer if they are large. `current` is
    /// the registry's revision.
    pub fn after(
        &self,
        revision: Revision,
        filter: &WatchFilter,
        max: usize,
        current: Revision,
    ) -> Result<HistoryPage, Expired> {
        if revision < self.floor && !bugs::on(Bug::ExpiredSwallowed) {
            return Err(Expired { current });
        }
        let empty =
            HistoryPage { events: Vec::new(), position: current.max(revision), has_more: false };
        let watched_node =
            filter.name.as_deref().filter(|_| filter.kind == Kind::Node).map(NodeName::new);
        let events = match filter.node.as_ref().or(watched_node.as_ref()) {
            Some(node) => self.by_node.get(node),
            None => self.by_kind.get(&filter.kind),
        };
        let Some(events) = events else { return Ok(empty) };
        let mut page = empty;
        let mut bytes = 0;
        for event in events_after(events, revision).filter(|event| filter.matches(event)) {
            let full = page.events.len() >= max || bytes >= PAGE_BYTES_MAX;
            if let Some(last) =
                page.events.last().filter(|last| full && last.revision != event.revision)
            {
                page.position = last.revision;
                page.has_more = true;
                break;
            }
            let event = self.untrimmed(event).ok_or(Expired { current })?;
            bytes += event.bytes();
            page.events.push(self.for_reader(event));
        }
        Ok(page)
    }

    /// Prepares an event for a reader, so that the history does not retain a pod that the reader
    /// decodes.
    #[must_use]
    pub fn for_reader(&self, event: &Arc<Event>) -> Arc<Event> {
        if event.key().kind != Kind::Pod {
            return event.clone();
        }
        self.recent.get(event.id()).map_or_else(|| event.to_encoded_only(), Arc::clone)
    }

    /// All events after `revision`, oldest first.
    pub fn all_after(&self, revision: Revision) -> impl DoubleEndedIterator<Item = &Arc<Event>> {
        events_after(&self.all, revision)
    }

    /// The events of one kind after `revision`, oldest first.
    pub fn of_kind_after(
        &self,
        kind: Kind,
        revision: Revision,
    ) -> impl Iterator<Item = &Arc<Event>> {
        self.by_kind.get(&kind).into_iter().flat_map(move |events| events_after(events, revision))
    }

    /// Every event, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Event>> {
        self.all.iter()
    }

    /// The retained events of one revision.
    pub fn at(&self, revision: Revision) -> impl Iterator<Item = &Arc<Event>> {
        let events = self.all.skip(move |event| event.revision < revision);
        events.take_while(move |event| event.revision == revision)
    }

    /// The id of the next event of `revision`, which must be the newest revision.
    pub(super) fn next_id(&self, revision: Revision) -> EventId {
        let last = self.all.last().map(|event| event.id()).filter(|id| id.revision == revision);
        EventId { revision, ordinal: last.map_or(0, |last| last.ordinal + 1) }
    }

    pub(super) fn set_floor(&mut self, floor: Revision) {
        self.floor = floor;
    }

    /// Returns the form in which a new event is stored. Large objects and decoded pods are kept
    /// separately.
    pub(super) fn trim(&mut self, event: Arc<Event>, limits: &Limits) -> Arc<Event> {
        if !event.records().any(|record| record.is_large()) {
            if event.key().kind != Kind::Pod {
                return event;
            }
            let encoded_only = event.to_encoded_only();
            self.recent.push(event, limits.decoded_pods_max);
            return encoded_only;
        }
        let record = event.record.trimmed();
        let previous = event.previous.as_ref().map(Record::trimmed);
        let trimmed = Event { record, previous, ..*event };
        self.large.push(event, limits.history_large_bytes_max);
        Arc::new(trimmed)
    }

    pub(super) fn push(&mut self, event: Arc<Event>) {
        self.trimmed += usize::from(event.is_trimmed());
        self.bytes += event.bytes();
        update_index(&mut self.by_kind, event.key().kind, |events| events.push(event.clone()));
        for node in event.indexed_nodes() {
            update_index(&mut self.by_node, node, |events| events.push(event.clone()));
        }
        self.all.push(event);
    }

    /// Evicts the oldest event if the history exceeds a limit at registry time `now_ms`.
    pub(super) fn evict(&mut self, now_ms: u64, limits: &Limits) -> Option<Arc<Event>> {
        let oldest = self.all.first()?;
        let too_old = oldest.time_ms.saturating_add(limits.history_age_max_ms) < now_ms;
        if !too_old
            && self.all.len() <= limits.history_events_max
            && self.bytes <= limits.history_bytes_max
        {
            return None;
        }
        self.remove_oldest()
    }

    /// Evicts the oldest event if its revision is at most `up_to`.
    pub(super) fn evict_up_to(&mut self, up_to: Revision) -> Option<Arc<Event>> {
        let oldest = self.all.first()?;
        if oldest.revision <= up_to { self.remove_oldest() } else { None }
    }

    fn remove_oldest(&mut self) -> Option<Arc<Event>> {
        let oldest = self.all.pop()?;
        self.bytes -= oldest.bytes();
        self.recent.remove(oldest.id());
        if oldest.is_trimmed() {
            self.trimmed -= 1;
            self.large.remove(oldest.id());
        }
        let floor_error = if bugs::on(Bug::LostAtCompaction) { 2 } else { 0 };
        self.floor = Revision(oldest.revision.0.saturating_sub(floor_error));
        update_index(&mut self.by_kind, oldest.key().kind, |events| events.pop());
        for node in oldest.indexed_nodes() {
            update_index(&mut self.by_node, node, |events| events.pop());
        }
        Some(oldest)
    }
}

fn events_after(
    events: &Events,
    revision: Revision,
) -> impl DoubleEndedIterator<Item = &Arc<Event>> {
    events.skip(move |event| event.revision <= revision)
}

/// Changes the events under one key, and removes the key with its last event.
fn update_index<K: std::hash::Hash + Eq + Clone, T>(
    index: &mut HashTrieMapSync<K, Events>,
    key: K,
    change: impl FnOnce(&mut Events) -> T,
) {
    match index.get_mut(&key) {
        Some(events) => {
            change(events);
            if events.is_empty() {
                index.remove_mut(&key);
            }
        }
        None => {
            let mut events = Events::default();
            change(&mut events);
            index.insert_mut(key, events);
        }
    }
}

#[cfg(test)]
mod tests;
