//! The writes that a stream has received but that no entry has taken yet. Limited in number and
//! size, so that the transport applies backpressure to a sender that outpaces the log.

use std::collections::VecDeque;

use boss_proto::{
    limits::{STREAM_WAITING_BYTES_MAX, STREAM_WRITES_IN_FLIGHT_MAX},
    v1::StreamedWrite,
};
use prost::Message;

/// The queued writes, in stream order.
#[derive(Default)]
pub(super) struct Backlog {
    /// Each write with its size in memory.
    writes: VecDeque<(StreamedWrite, usize)>,
    bytes: usize,
}

impl Backlog {
    /// Whether more of the stream may be read while `in_flight` of its writes are in flight.
    pub(super) fn has_room(&self, in_flight: usize) -> bool {
        in_flight + self.writes.len() < STREAM_WRITES_IN_FLIGHT_MAX
            && self.bytes < STREAM_WAITING_BYTES_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &StreamedWrite> {
        self.writes.iter().map(|(write, _)| write)
    }

    pub(super) fn push_back(&mut self, write: StreamedWrite) {
        let bytes = memory_size(&write);
        self.bytes += bytes;
        self.writes.push_back((write, bytes));
    }

    /// Returns a write that cannot be proposed yet to the front.
    pub(super) fn push_front(&mut self, write: StreamedWrite) {
        let bytes = memory_size(&write);
        self.bytes += bytes;
        self.writes.push_front((write, bytes));
    }

    pub(super) fn pop_front(&mut self) -> Option<StreamedWrite> {
        let (write, bytes) = self.writes.pop_front()?;
        self.bytes -= bytes;
        Some(write)
    }
}

/// Estimates a write's size in memory, including the fixed size of an empty one.
fn memory_size(write: &StreamedWrite) -> usize {
    size_of::<StreamedWrite>() + write.encoded_len()
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{PatchRequest, streamed_write::Operation};

    use super::*;

    fn write(bytes: usize) -> StreamedWrite {
        let patch =
            PatchRequest { merge_patch: vec![b'x'; bytes].into(), ..PatchRequest::default() };
        StreamedWrite { operation: Some(Operation::Patch(patch)), ..StreamedWrite::default() }
    }

    #[test]
    fn the_last_write_that_may_be_in_flight_is_read_and_the_next_one_waits() {
        let mut backlog = Backlog::default();
        assert!(backlog.has_room(STREAM_WRITES_IN_FLIGHT_MAX - 1));
        assert!(!backlog.has_room(STREAM_WRITES_IN_FLIGHT_MAX));
        backlog.push_back(write(1));
        assert!(backlog.has_room(STREAM_WRITES_IN_FLIGHT_MAX - 2));
        assert!(!backlog.has_room(STREAM_WRITES_IN_FLIGHT_MAX - 1));
    }

    #[test]
    fn large_writes_are_read_up_to_the_size_limit() {
        let mut backlog = Backlog { bytes: STREAM_WAITING_BYTES_MAX - 1, ..Backlog::default() };
        assert!(backlog.has_room(0));
        backlog.bytes += 1;
        assert!(!backlog.has_room(0));

        let mut backlog = Backlog::default();
        while backlog.has_room(0) {
            backlog.push_back(write(64 * 1024));
        }
        assert!(backlog.writes.len() < STREAM_WAITING_BYTES_MAX / (64 * 1024) + 1);
        let first = backlog.pop_front().unwrap();
        assert!(backlog.has_room(0), "one write was removed");
        backlog.push_front(first);
        assert!(!backlog.has_room(0));
        while backlog.pop_front().is_some() {}
        assert_eq!(backlog.bytes, 0);
    }
}
