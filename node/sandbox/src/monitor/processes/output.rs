//! The output of a process, addressed by offset: the most recent part in memory, and for a command
//! also on disk.

use std::collections::VecDeque;

use boss_proto::limits::{COMMAND_OUTPUT_BYTES_KEPT, EXEC_IN_FLIGHT_BYTES_MAX};

use crate::{
    commands::output::{CHUNK_BYTES_MAX, Chunk, Reader, Writer},
    logs::record::Stream,
};

/// The output retained for clients that attach later: enough for a large screen with color codes.
const RECENT_BYTES: u64 = 64 * 1024;
/// The output that memory holds for a slow reader.
const READER_BYTES_MAX: u64 = 1024 * 1024;
/// The output that memory holds for a starter. It exceeds the lag at which a process is paused,
/// because the pipes are emptied at its exit.
const STARTER_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The lag of a starter at which a process is paused.
const LAG_BYTES_MAX: u64 = 256 * 1024;
/// The same for a command. It is less than the kept output, because data in flight is read again
/// after a reconnect.
const KEPT_LAG_BYTES_MAX: u64 = COMMAND_OUTPUT_BYTES_KEPT / 4 * 3;
/// The output of the main process that memory holds for a client that reconnects. Half of it is for
/// data that was in flight, and half for new output.
const RESUMABLE_BYTES: u64 = 2 * STARTER_BYTES_MAX;
/// Limits the overhead of a process that alternates between its streams.
const RESUMABLE_CHUNKS_MAX: usize = 128 * 1024;
/// Small writes are merged into chunks of up to this size. Old output is discarded in whole chunks.
const MERGED_BYTES_MAX: usize = 4 * 1024;

#[derive(Default)]
pub(super) struct Output {
    chunks: VecDeque<Chunk>,
    /// The output before `chunks`, which only a client that names its offset gets.
    earlier: VecDeque<Chunk>,
    end: u64,
    /// Whether to retain `earlier`.
    pub(super) is_resumable: bool,
    /// Whether to retain in `earlier` what may still be on its way to the starter.
    pub(super) retains_in_flight: bool,
    /// Whether to retain recent output even if no client is attached.
    pub(super) retains_recent: bool,
    pub(super) disk: Option<Writer>,
}

impl Output {
    /// Makes new output start at `offset`.
    pub(super) fn start_at(&mut self, offset: u64) {
        self.end = offset;
        if let Some(disk) = &mut self.disk {
            disk.start_at(offset);
        }
    }

    pub(super) fn push(&mut self, stream: Stream, data: &[u8]) {
        match self.chunks.back_mut() {
            Some(last)
                if last.stream == stream && last.data.len() + data.len() <= MERGED_BYTES_MAX =>
            {
                last.data.extend_from_slice(data);
            }
            _ => self.chunks.push_back(Chunk { offset: self.end, stream, data: data.to_vec() }),
        }
        self.end += data.len() as u64;
        if let Some(disk) = &mut self.disk {
            disk.append(stream, data);
        }
    }

    /// Returns the offset of the oldest output in memory.
    pub(super) fn oldest(&self) -> u64 {
        self.earlier.front().map_or(self.start(), |chunk| chunk.offset)
    }

    /// Returns the offset at which a new client starts.
    pub(super) fn start(&self) -> u64 {
        self.chunks.front().map_or(self.end, |chunk| chunk.offset)
    }

    /// Returns the total number of bytes written.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// Returns whether the process must wait for a starter that has read up to `offset`.
    pub(super) fn is_too_far_ahead_of(&self, offset: u64, is_attached: bool) -> bool {
        let lag_max = if self.disk.is_some() {
            KEPT_LAG_BYTES_MAX
        } else if self.is_resumable && !is_attached && self.chunks.len() < RESUMABLE_CHUNKS_MAX {
            // The client may never return, so most processes should not notice the wait.
            STARTER_BYTES_MAX
        } else {
            LAG_BYTES_MAX
        };
        self.end.saturating_sub(offset) >= lag_max
    }

    /// Frees the memory that the slowest reader and the slowest starter, at these offsets, no
    /// longer need or have no claim to.
    pub(super) fn trim(&mut self, reader: Option<u64>, starter: Option<u64>) {
        let needed = |offset: Option<u64>, bytes_max| {
            offset.unwrap_or(self.end).max(self.end.saturating_sub(bytes_max))
        };
        let in_flight = starter
            .filter(|_| self.retains_in_flight)
            .map(|offset| offset.saturating_sub(EXEC_IN_FLIGHT_BYTES_MAX as u64));
        let starter = needed(starter.filter(|_| self.disk.is_none()), STARTER_BYTES_MAX);
        let recent = needed(self.retains_recent.then_some(0), RECENT_BYTES);
        let first = needed(reader, READER_BYTES_MAX).min(starter).min(recent);
        let oldest = needed(self.is_resumable.then_some(0).or(in_flight), RESUMABLE_BYTES);
        let count = index_of(&self.chunks, first);
        self.earlier.extend(self.chunks.drain(..count));
        let excess = self.earlier.len().saturating_sub(RESUMABLE_CHUNKS_MAX);
        self.earlier.drain(..index_of(&self.earlier, oldest).max(excess));
    }

    /// Returns the next chunks at or after `offset`. `reader` keeps a client's position on disk
    /// between calls.
    pub(super) fn read(&self, offset: u64, reader: &mut Option<Reader>) -> Vec<Chunk> {
        reader.take_if(|reader| reader.offset() != offset);
        if let Some(disk) = self.disk.as_ref().filter(|_| offset < self.start())
            && let Ok(chunks) = reader.get_or_insert_with(|| disk.reader(offset)).read()
            && !chunks.is_empty()
        {
            return chunks;
        }
        let limit = offset.max(self.oldest()) + CHUNK_BYTES_MAX as u64;
        self.since(offset).take_while(|chunk| chunk.offset < limit).collect()
    }

    /// Returns the output in memory at or after `offset`.
    pub(super) fn since(&self, offset: u64) -> impl Iterator<Item = Chunk> {
        let parts = [&self.earlier, &self.chunks].into_iter();
        parts.flat_map(move |chunks| chunks.range(index_of(chunks, offset)..)).map(move |chunk| {
            let skipped = offset.saturating_sub(chunk.offset);
            let data = chunk.data[skipped as usize..].to_vec();
            Chunk { offset: chunk.offset + skipped, stream: chunk.stream, data }
        })
    }
}

fn index_of(chunks: &VecDeque<Chunk>, offset: u64) -> usize {
    chunks.partition_point(|chunk| chunk.offset + chunk.data.len() as u64 <= offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_can_be_read_from_any_offset() {
        let mut output = Output::default();
        output.push(Stream::Stdout, b"ab");
        output.push(Stream::Stdout, b"cd");
        output.push(Stream::Stderr, b"ef");
        for (offset, expected) in [(0, "abcd|ef"), (3, "d|ef"), (5, "f"), (6, "")] {
            let chunks: Vec<_> =
                output.read(offset, &mut None).into_iter().map(|chunk| chunk.data).collect();
            assert_eq!(chunks.join(&b'|'), expected.as_bytes());
        }
    }

    #[test]
    fn sent_output_is_kept_for_a_reconnect_but_not_for_new_clients() {
        let mut output = Output { is_resumable: true, ..Output::default() };
        (0..200).for_each(|_| output.push(Stream::Stdout, &[0; CHUNK_BYTES_MAX]));
        output.trim(None, None);
        assert_eq!(output.start(), output.end());
        assert_eq!(output.read(0, &mut None)[0].offset, output.end() - RESUMABLE_BYTES);
        output.is_resumable = false;
        output.trim(None, None);
        assert_eq!(output.oldest(), output.end());
    }

    #[test]
    fn memory_is_limited_however_slow_the_clients_are() {
        let mut output = Output { retains_recent: true, ..Output::default() };
        (0..100).for_each(|_| output.push(Stream::Stdout, &[0; CHUNK_BYTES_MAX]));
        for (reader, starter, retained) in [
            (Some(0), Some(0), STARTER_BYTES_MAX),
            (Some(0), None, READER_BYTES_MAX),
            (None, None, RECENT_BYTES),
        ] {
            output.trim(reader, starter);
            assert_eq!(output.read(0, &mut None)[0].offset, output.end() - retained);
        }
    }
}
