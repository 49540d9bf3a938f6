//! Receives a snapshot from another server in chunks, into a temporary file. The partial file of an
//! interrupted transfer is kept for a while, so that the sender can resume.

use std::{
    io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use boss_base::{files::AsyncFile, tasks::Blocking};
use boss_proto::ids::ServerId;

use super::{SnapshotFile, file::TemporaryFile};
use crate::{failpoints::failpoint, types::LogId};

/// A snapshot that is being received. Dropping it before it is finished deletes its file.
#[derive(Debug)]
pub struct SnapshotReceiver {
    file: AsyncFile,
    temporary: TemporaryFile,
    bytes: u64,
    checksum: crc32fast::Hasher,
}

impl SnapshotReceiver {
    pub(crate) async fn create(path: &Path, blocking: Blocking) -> io::Result<Self> {
        let path = path.to_owned();
        // This future is dropped if the connection breaks, but the blocking task still creates the
        // file. Create the cleanup guard in the same task, so that an abandoned receiver deletes
        // its file immediately.
        let create = move || {
            let file = AsyncFile::create_new(&path, blocking)?;
            let temporary = TemporaryFile::from_path(&path, blocking);
            Ok(Self { file, temporary, bytes: 0, checksum: crc32fast::Hasher::new() })
        };
        match blocking {
            Blocking::Threads => boss_base::tasks::spawn_blocking(create).await?,
            Blocking::Inline => create(),
        }
    }

    /// The number of bytes received so far.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.bytes
    }

    /// Appends the next bytes.
    pub async fn write_chunk(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.file.write_all(chunk).await?;
        self.bytes += chunk.len() as u64;
        self.checksum.update(chunk);
        failpoint!("snapshot.received-chunk");
        Ok(())
    }

    /// Truncates the file to the received bytes, after a write that was cancelled midway.
    async fn resume(&mut self) -> io::Result<()> {
        self.file.truncate(self.bytes).await
    }

    /// Verifies the size and the checksum, and syncs the file. Its contents are verified at
    /// installation.
    pub async fn finish(mut self, bytes: u64, crc32: u32) -> io::Result<SnapshotFile> {
        if self.bytes != bytes || self.checksum.clone().finalize() != crc32 {
            let problem =
                format!("received {} of {bytes} bytes, or the checksum does not match", self.bytes);
            return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        }
        self.file.sync_all().await?;
        failpoint!("snapshot.received");
        Ok(SnapshotFile::received(self.temporary, self.bytes))
    }
}

/// Identifies the file of a transfer. It includes the sender, because another server may encode the
/// same state differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transfer {
    /// The sending server.
    pub from: ServerId,
    /// The last entry in the snapshot.
    pub last: Option<LogId>,
    /// Size of the file.
    pub bytes: u64,
}

/// The partial file of the last interrupted transfer, if any. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct PartialTransfer(Arc<Mutex<PartialState>>);

#[derive(Debug, Default)]
struct PartialState {
    file: Option<(Transfer, SnapshotReceiver)>,
    /// The last entry applied locally. A snapshot that ends at or before it is useless.
    applied_index: u64,
}

impl PartialTransfer {
    /// The number of bytes of this transfer that are already stored.
    pub(crate) fn received(&self, transfer: Transfer) -> u64 {
        let state = self.lock();
        state
            .file
            .as_ref()
            .filter(|(other, _)| *other == transfer)
            .map_or(0, |(_, receiver)| receiver.received())
    }

    /// Takes the partial file, if it belongs to this transfer and ends exactly at `offset`.
    pub(crate) fn take(&self, transfer: Transfer, offset: u64) -> Option<SnapshotReceiver> {
        let mut state = self.lock();
        let can_resume = state
            .file
            .as_ref()
            .is_some_and(|(other, receiver)| *other == transfer && receiver.received() == offset);
        if can_resume { state.file.take().map(|(_, receiver)| receiver) } else { None }
    }

    /// Deletes the partial file, because it is obsolete or its space is needed.
    pub(crate) fn clear(&self) {
        // Dropping it removes a file, so do that outside the lock.
        let file = self.lock().file.take();
        drop(file);
    }

    /// Records the applied index. Partial snapshots that end at or before it are deleted, now and
    /// later.
    pub(crate) fn set_applied_index(&self, index: u64) {
        let mut state = self.lock();
        state.applied_index = state.applied_index.max(index);
        let applied_index = state.applied_index;
        let outdated =
            state.file.take_if(|(transfer, _)| transfer.ends_at_or_before(applied_index));
        drop(state);
        drop(outdated);
    }

    fn save(&self, transfer: Transfer, receiver: SnapshotReceiver) {
        let mut state = self.lock();
        let outdated = if transfer.ends_at_or_before(state.applied_index) {
            Some((transfer, receiver))
        } else {
            state.file.replace((transfer, receiver))
        };
        drop(state);
        drop(outdated);
    }

    fn lock(&self) -> MutexGuard<'_, PartialState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Transfer {
    fn ends_at_or_before(&self, index: u64) -> bool {
        self.last.is_none_or(|last| last.index <= index)
    }
}

/// A transfer in progress. If it is dropped midway, the received data is kept for the next attempt.
/// This happens on drop, because an RPC whose connection breaks is simply dropped.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot {
    transfer: Transfer,
    partial_transfer: PartialTransfer,
    /// `None` once the transfer can no longer be resumed.
    receiver: Option<SnapshotReceiver>,
}

impl IncomingSnapshot {
    pub(crate) fn new(
        transfer: Transfer,
        receiver: SnapshotReceiver,
        partial_transfer: PartialTransfer,
    ) -> Self {
        Self { transfer, partial_transfer, receiver: Some(receiver) }
    }

    /// Prepares to continue an interrupted transfer. An error discards the partial file.
    pub(crate) async fn resume(&mut self) -> io::Result<()> {
        let receiver = self.receiver.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        let ready = receiver.resume().await;
        if ready.is_err() {
            self.receiver = None;
        }
        ready
    }

    /// Appends the next bytes. An error discards the partial file.
    pub(crate) async fn write_chunk(&mut self, chunk: &[u8]) -> io::Result<()> {
        // Leave the receiver in place, because this future is also dropped if the connection
        // breaks.
        let receiver = self.receiver.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        let written = receiver.write_chunk(chunk).await;
        if written.is_err() {
            self.receiver = None;
        }
        written
    }

    /// Finishes the transfer. The file is discarded if its size or checksum is wrong.
    pub(crate) async fn finish(mut self, bytes: u64, crc32: u32) -> io::Result<SnapshotFile> {
        let receiver = self.receiver.take().ok_or(io::ErrorKind::BrokenPipe)?;
        receiver.finish(bytes, crc32).await
    }

    /// Discards the received data.
    pub(crate) fn discard(mut self) {
        self.receiver = None;
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        if let Some(receiver) = self.receiver.take().filter(|receiver| receiver.received() > 0) {
            let Transfer { from, bytes, .. } = self.transfer;
            tracing::info!(%from, received = receiver.received(), bytes, "a snapshot transfer was interrupted");
            self.partial_transfer.save(self.transfer, receiver);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::mpsc};

    use futures_util::FutureExt;

    use super::*;

    /// Runs a test with a single blocking thread, so that disk operations run in order.
    fn run(test: impl Future<Output = ()>) {
        let runtime =
            tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        runtime.block_on(test);
    }

    /// Starts a future while the disk is busy and drops it, as a broken connection does. Returns
    /// once the disk operations that it started have finished.
    async fn start_and_cancel<T>(call: impl Future<Output = T>) {
        let (busy, free) = mpsc::channel::<()>();
        let disk = boss_base::tasks::spawn_blocking(move || free.recv().is_err());
        assert!(call.now_or_never().is_none(), "the call should wait for the disk");
        drop(busy);
        assert!(disk.await.unwrap());
        boss_base::tasks::spawn_blocking(|| ()).await.unwrap();
    }

    #[test]
    fn a_transfer_cancelled_while_its_file_is_created_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        run(async {
            start_and_cancel(SnapshotReceiver::create(
                &dir.path().join("0.tmp"),
                Blocking::Threads,
            ))
            .await;
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        });
    }

    #[test]
    fn a_transfer_cancelled_while_resuming_keeps_its_data() {
        let dir = tempfile::tempdir().unwrap();
        let transfer =
            Transfer { from: ServerId(1), last: Some(LogId::new_term_index(1, 7)), bytes: 9 };
        let partial_transfer = PartialTransfer::default();
        run(async {
            let receiver = SnapshotReceiver::create(&dir.path().join("0.tmp"), Blocking::Threads)
                .await
                .unwrap();
            let mut incoming = IncomingSnapshot::new(transfer, receiver, partial_transfer.clone());
            incoming.write_chunk(b"abcd").await.unwrap();
            drop(incoming);
            let partial = partial_transfer.take(transfer, 4).unwrap();
            let mut incoming = IncomingSnapshot::new(transfer, partial, partial_transfer.clone());
            start_and_cancel(async move { incoming.resume().await }).await;
            assert_eq!(partial_transfer.received(transfer), 4);
        });
    }
}
