//! Selects events from the files of the life cycle log.

use std::io;

use boss_proto::{
    peer::v1::RevisionRange,
    selector::{LabelSelector, Operator},
    v1::{LifecycleEvent, ListLifecycleEventsResponse},
};
use prost::Message;

use super::{segment::Filter, store::Store};

/// The number of segments that are decoded for one page, so that readers take turns.
const SEGMENTS_PER_PAGE_MAX: usize = 16;
/// The size at which a page ends.
const PAGE_BYTES: usize = 1 << 20;

/// Events, and the revision at which the next page starts.
pub type Page = ListLifecycleEventsResponse;

/// A selection of one namespace's events. Empty lists match everything.
#[derive(Debug, Clone, Default)]
pub struct Query {
    /// The uid of the namespace.
    pub namespace_uid: String,
    /// Pod names, pod uids or sandbox ids.
    pub sandboxes: Vec<String>,
    /// Matches the labels that the pod had at the time of the event, and its E2B metadata.
    pub labels: LabelSelector,
    /// Event types.
    pub types: Vec<String>,
    /// The order of the events.
    pub newest_first: bool,
    /// The first revision to read, or 0 for the first page.
    pub from_revision: u64,
    /// The number of events. It is exceeded to keep those of one revision together.
    pub limit: usize,
}

impl Query {
    /// Reads one page from the revisions up to `through`.
    pub(super) fn run(&self, store: &Store, through: u64) -> io::Result<Page> {
        let range = match (self.from_revision, self.newest_first) {
            (0, _) => RevisionRange { after: 0, through },
            (from, true) => RevisionRange { after: 0, through: from.min(through) },
            (from, false) => RevisionRange { after: from - 1, through },
        };
        let mut page = Page::default();
        let mut bytes = 0;
        let mut decoded = 0;
        for segment in self.in_order(store.segments(range)) {
            if decoded == SEGMENTS_PER_PAGE_MAX {
                let next_revision =
                    if self.newest_first { segment.through } else { segment.after + 1 };
                return Ok(Page { next_revision, ..page });
            }
            let events = store.events(segment, range, |filter| self.may_match(filter))?;
            let Some(events) = events else { continue };
            decoded += 1;
            for event in self.in_order(events).into_iter().filter(|event| self.matches(event)) {
                let is_full = page.events.len() >= self.limit || bytes >= PAGE_BYTES;
                if is_full && page.events.last().is_some_and(|last| last.revision != event.revision)
                {
                    return Ok(Page { next_revision: event.revision, ..page });
                }
                bytes += event.encoded_len();
                page.events.push(event);
            }
        }
        Ok(page)
    }

    fn in_order<T>(&self, mut oldest_first: Vec<T>) -> Vec<T> {
        if self.newest_first {
            oldest_first.reverse();
        }
        oldest_first
    }

    fn may_match(&self, filter: &Filter) -> bool {
        let required = self.labels.requirements.iter();
        required
            .filter(|requirement| requirement.operator == Operator::In)
            .map(|requirement| &requirement.values)
            .chain([&self.sandboxes])
            .all(|keys| filter.may_contain(&self.namespace_uid, keys))
    }

    fn matches(&self, event: &LifecycleEvent) -> bool {
        let ids = [&event.name, &event.pod_uid, &event.sandbox_uid];
        event.namespace_uid == self.namespace_uid
            && (self.types.is_empty() || self.types.contains(&event.r#type))
            && self.labels.requirements.iter().all(|requirement| {
                let e2b =
                    event.e2b.as_ref().filter(|_| !event.labels.contains_key(&requirement.key));
                requirement.matches(e2b.map_or(&event.labels, |e2b| &e2b.metadata))
            })
            && (self.sandboxes.is_empty() || self.sandboxes.iter().any(|id| ids.contains(&id)))
    }
}
