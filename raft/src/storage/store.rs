//! The interface of the state store, which is written in the background after apply: keyed rows,
//! one batch at a time.

use std::io;

use boss_proto::limits::LARGE_OBJECT_BYTES_MAX;
use boss_raft_state::rows::Row;
use bytes::Bytes;

/// The maximum size of a row: one object plus some overhead.
pub const ROW_BYTES_MAX: usize = LARGE_OBJECT_BYTES_MAX + 8 * 1024;

/// An error of the state store.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process holds the lock. After a kill -9 the dead process may still hold it briefly.
    #[error("the store is locked by another process")]
    Locked,
    /// The contents are corrupt, so the store must be deleted and rebuilt.
    #[error("the store is corrupt: {0}")]
    Corrupt(String),
    /// A row exceeds the size limit.
    #[error("a row of {bytes} bytes exceeds the limit of {ROW_BYTES_MAX}")]
    TooLarge {
        /// The size of the row.
        bytes: usize,
    },
    /// A file system operation failed.
    #[error("failed to read or write the store")]
    Io(#[source] io::Error),
}

/// The callback that receives the key and value of each row in a scan. An error ends the scan.
pub type RowReader<'a> = dyn FnMut(&[u8], Option<&[u8]>) -> Result<(), StoreError> + 'a;

/// A store of rows, in a sequence of volumes; it may start a new volume at any time. A crash may
/// lose its latest batches, but never part of one. Durability never depends on it.
pub trait Storage: Send + 'static {
    /// The metadata of the last batch. `None` if the store is empty or was left half written.
    fn meta(&self) -> Result<Option<Bytes>, StoreError>;

    /// Whether the store is completely empty.
    fn is_empty(&self) -> Result<bool, StoreError>;

    /// Passes every row ever written to `visit`, newest first. A row without a value is a tombstone.
    fn scan(&self, visit: &mut RowReader<'_>) -> Result<(), StoreError>;

    /// Atomically writes the rows and replaces the metadata. Without metadata the store counts as
    /// half written until a later batch provides it.
    fn write(&mut self, rows: &[Row], meta: Option<&[u8]>) -> Result<(), StoreError>;

    /// The number of the last written volume. Numbers increase.
    fn volume(&self) -> u64;

    /// Appends the volumes of `older` from `first` on, without copying them, so that both stores
    /// share them. Returns the new number of the first one; the others keep their relative numbers.
    fn reuse_volumes(&mut self, older: &mut Self, first: u64) -> Result<u64, StoreError>;

    /// Passes all written data to the operating system.
    fn flush(&mut self) -> Result<(), StoreError>;
}

/// Rejects a row that exceeds the size limit.
pub(super) fn check_size(row: &Row) -> Result<(), StoreError> {
    let bytes = row.value.as_ref().map_or(0, Bytes::len);
    if bytes > ROW_BYTES_MAX { Err(StoreError::TooLarge { bytes }) } else { Ok(()) }
}
