//! Counts the input of a process and keeps its recent output. What was in flight when a VM was saved
//! never arrives, so a new host continues the streams at offsets of its own.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::protocol::{CHUNK_BYTES, Failure, FailureKind, Resume};

/// It exceeds all buffers between the agent and a server.
pub(super) const KEPT_BYTES: usize = 4 * 1024 * 1024;

#[derive(Default)]
pub(super) struct History {
    pub(super) stdin: InputHistory,
    pub(super) stdout: OutputHistory,
    pub(super) stderr: OutputHistory,
}

#[derive(Default)]
pub(super) struct InputHistory {
    /// The number of bytes that the process was given.
    pub(super) written: u64,
    /// How many of those the host is still going to repeat.
    repeated: u64,
}

#[derive(Default)]
pub(super) struct OutputHistory {
    /// `None` unless the process can be resumed.
    recent: Option<VecDeque<u8>>,
    end: u64,
    /// How many bytes at the end of `recent` the host lacks.
    unsent: usize,
}

impl History {
    /// Continues the streams at the host's offsets, and keeps the output from now on.
    pub(super) fn seek(&mut self, offsets: &Resume) -> Result<(), Failure> {
        let mut seek = || {
            self.stdin.repeated = self.stdin.written.checked_sub(offsets.stdin)?;
            self.stdout.seek(offsets.stdout).and(self.stderr.seek(offsets.stderr))
        };
        seek().ok_or_else(|| {
            Failure::new(FailureKind::Lost, "data was lost while the pod was paused")
        })
    }

    pub(super) fn kept_bytes(&self) -> usize {
        self.stdout.recent.iter().chain(&self.stderr.recent).map(VecDeque::len).sum()
    }
}

impl InputHistory {
    /// Returns the part of the host's next bytes that the process was not given yet.
    pub(super) fn new_part(&mut self, mut bytes: Bytes) -> Bytes {
        let skipped = bytes.len().min(usize::try_from(self.repeated).unwrap_or(usize::MAX));
        self.repeated -= skipped as u64;
        bytes.split_off(skipped)
    }
}

impl OutputHistory {
    fn seek(&mut self, offset: u64) -> Option<()> {
        self.unsent = usize::try_from(self.end.checked_sub(offset)?).ok()?;
        (self.unsent <= self.recent.get_or_insert_default().len()).then_some(())
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        let Some(recent) = &mut self.recent else { return };
        recent.drain(..(recent.len() + bytes.len()).saturating_sub(KEPT_BYTES).min(recent.len()));
        recent.extend(bytes);
        self.end += bytes.len() as u64;
    }

    /// Returns the next chunk of earlier output that the host lacks.
    pub(super) fn next_unsent(&mut self) -> Option<Bytes> {
        let recent = self.recent.as_ref().filter(|_| self.unsent > 0)?;
        let chunk: Bytes =
            recent.range(recent.len() - self.unsent..).take(CHUNK_BYTES).copied().collect();
        self.unsent -= chunk.len();
        Some(chunk)
    }
}
