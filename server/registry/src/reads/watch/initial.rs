//! The initial list of a watch, produced in parts as fast as the reader consumes them. It holds a
//! revision and not a view, so that a stalled reader does not pin an old registry in memory.

use std::sync::Arc;

use boss_proto::{ids::Revision, key::Key};
use boss_raft_state::{HistoricalReadError, Record, View};

use super::WatchQuery;

/// The maximum number of objects examined for one part.
const EXAMINED_MAX: usize = 128;
/// The maximum encoded size of one part, which bounds the memory that a stalled reader holds.
const PART_BYTES_MAX: usize = 256 * 1024;

/// The remainder of an initial list.
pub(super) struct InitialList {
    revision: Revision,
    query: WatchQuery,
    after: Option<Key>,
}

/// The selected objects of one part.
pub(super) struct Part {
    pub(super) records: Vec<Arc<Record>>,
    /// Whether another part follows.
    pub(super) has_more: bool,
}

impl InitialList {
    pub(super) fn new(revision: Revision, query: WatchQuery) -> Self {
        Self { revision, query, after: None }
    }

    /// Returns the revision of the whole list.
    pub(super) fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the next part, read from any view that is not older than the list.
    pub(super) fn next_part(&mut self, view: &View) -> Result<Part, HistoricalReadError> {
        let WatchQuery { kind, namespace, name, selector, .. } = &self.query;
        let mut part = Part { records: Vec::new(), has_more: false };
        let mut bytes = 0;
        let mut last = None;
        // Look up a single name directly. Every agent watches its own Node, which must not scan all
        // nodes.
        if let Some(name) = name.as_ref().filter(|_| namespace.is_some() || !kind.is_namespaced()) {
            let key = Key::new(*kind, namespace.as_deref().unwrap_or_default(), &**name);
            let selected =
                view.get_at(&key, self.revision)?.filter(|record| record.matches(selector));
            part.records.extend(selected.cloned());
            return Ok(part);
        }
        let after = self.after.as_ref();
        let candidates =
            view.candidates_at(self.revision, *kind, namespace.as_deref(), selector, after)?;
        for (examined, record) in candidates.enumerate() {
            if examined == EXAMINED_MAX || bytes >= PART_BYTES_MAX {
                part.has_more = true;
                break;
            }
            last = Some(&record.key);
            let named = name.as_ref().is_none_or(|name| *name == record.key.name);
            if named && record.matches(selector) {
                bytes += record.encoded().len();
                part.records.push(record.clone());
            }
        }
        self.after = last.cloned().or(self.after.take());
        Ok(part)
    }
}
