//! Encoded rows by id, stored as a log. Each reader's missing changes are one slice of it,
//! regardless of the number of readers.

use std::collections::HashMap;

use boss_proto::v1::PeerTable;
use bytes::Bytes;
use prost::Message;

/// The log is compacted when it exceeds twice the size of the rows by this many bytes.
const SLACK_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct Table {
    rows: HashMap<u32, Vec<u8>>,
    row_bytes: usize,
    log: Vec<u8>,
    /// The version at which the log was last compacted, or 0 if the table never had a row.
    epoch: u64,
}

/// A reader's position in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cursor {
    epoch: u64,
    offset: usize,
}

impl Table {
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Inserts or replaces a row, and increments `version` if it has changed. All tables share the
    /// version, so a recreated table has a different epoch.
    pub(super) fn put(&mut self, id: u32, row: &impl Message, version: &mut u64) {
        let row = row.encode_length_delimited_to_vec();
        if self.rows.get(&id) == Some(&row) {
            return;
        }
        self.log.extend(&row);
        self.row_bytes += row.len();
        self.row_bytes -= self.rows.insert(id, row).map_or(0, |before| before.len());
        self.record_change(version);
    }

    /// Removes a row and appends `tombstone` for the readers.
    pub(super) fn remove(&mut self, id: u32, tombstone: &impl Message, version: &mut u64) {
        let Some(before) = self.rows.remove(&id) else { return };
        self.row_bytes -= before.len();
        self.log.extend(tombstone.encode_length_delimited_to_vec());
        self.record_change(version);
    }

    fn record_change(&mut self, version: &mut u64) {
        *version += 1;
        if self.epoch == 0 || self.log.len() > 2 * self.row_bytes + SLACK_BYTES {
            self.log = self.rows.values().flatten().copied().collect();
            self.epoch = *version;
        }
    }

    /// Returns the changes after the cursor, if any, and moves the cursor to the end.
    pub(super) fn changes(&self, cursor: &mut Option<Cursor>) -> Option<PeerTable> {
        let end = Cursor { epoch: self.epoch, offset: self.log.len() };
        let previous = cursor.replace(end).filter(|from| from.epoch == self.epoch);
        (previous != Some(end)).then(|| PeerTable {
            namespace: String::new(),
            replaces: previous.is_none(),
            rows: Bytes::copy_from_slice(
                &self.log[previous.map_or(0, |previous| previous.offset)..],
            ),
        })
    }
}
