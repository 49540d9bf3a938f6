//! An in-memory store for tests and simulations, with the same contract as the one on disk.

use boss_raft_state::rows::Row;
use bytes::Bytes;

use super::store::{RowReader, Storage, StoreError, check_size};

/// The number of rows after which a new volume starts.
const VOLUME_ROWS: usize = 100;

/// Rows in the order in which they were written.
#[derive(Debug, Default, Clone)]
pub struct MemoryStorage {
    volumes: Vec<Vec<Row>>,
    meta: Option<Bytes>,
}

impl Storage for MemoryStorage {
    fn meta(&self) -> Result<Option<Bytes>, StoreError> {
        Ok(self.meta.clone())
    }

    fn is_empty(&self) -> Result<bool, StoreError> {
        Ok(self.volumes.iter().all(Vec::is_empty) && self.meta.is_none())
    }

    fn scan(&self, visit: &mut RowReader<'_>) -> Result<(), StoreError> {
        self.volumes
            .iter()
            .flatten()
            .rev()
            .try_for_each(|row| visit(&row.key, row.value.as_deref()))
    }

    fn write(&mut self, rows: &[Row], meta: Option<&[u8]>) -> Result<(), StoreError> {
        rows.iter().try_for_each(check_size)?;
        match self.volumes.last_mut() {
            Some(active) if active.len() < VOLUME_ROWS => active.extend_from_slice(rows),
            _ => self.volumes.push(rows.to_vec()),
        }
        self.meta = meta.map(Bytes::copy_from_slice);
        Ok(())
    }

    fn volume(&self) -> u64 {
        self.volumes.len().saturating_sub(1) as u64
    }

    fn reuse_volumes(&mut self, older: &mut Self, first: u64) -> Result<u64, StoreError> {
        let first_new_volume = self.volumes.len() as u64;
        self.volumes.extend(
            older.volumes.iter().skip(usize::try_from(first).unwrap_or(usize::MAX)).cloned(),
        );
        self.volumes.push(Vec::new());
        Ok(first_new_volume)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        Ok(())
    }
}
