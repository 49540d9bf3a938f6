//! A client that is attached to a process: its socket and its position in the output.

use std::{
    io::{Read, Write},
    os::{fd::OwnedFd, unix::net::UnixStream},
    time::Duration,
};

use rustix::event::{PollFd, PollFlags};

use super::{output::Output, stdio::is_temporary};
use crate::{
    attach::{AttachFrame, AttachInfo, Decoder},
    commands::{output::Reader, record::Record},
};

/// How long a process waits for a late client that reads nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

pub(in crate::monitor) struct Client {
    /// The client's control connection. The client is attached as long as that lasts.
    pub(super) peer_id: u64,
    /// Whether the process waits for this client.
    pub(super) is_starter: bool,
    /// Whether it has attached to a process that was not started for it.
    pub(super) is_late: bool,
    /// The offset at which it has stopped reading, and since when.
    stall: Option<(u64, Duration)>,
    /// Whether the process ends some time after the last such client has disconnected.
    pub(super) is_owner: bool,
    /// Whether it has sent input.
    pub(super) has_written: bool,
    /// Whether its caller has reconnected, and sends the rest of the input again.
    pub(super) is_replaced: bool,
    /// The offset of the next output to send.
    pub(super) offset: u64,
    /// The frame that precedes the output, until it has been queued.
    pub(super) info: Option<AttachInfo>,
    /// `None` once the connection has failed.
    socket: Option<UnixStream>,
    decoder: Decoder,
    reader: Option<Reader>,
    unsent: Vec<u8>,
    is_exit_queued: bool,
}

impl Client {
    /// Creates a client on the socket that its request carried.
    pub(in crate::monitor) fn new(peer_id: u64, mut descriptors: Vec<OwnedFd>) -> Self {
        let socket = descriptors.pop().map(UnixStream::from);
        Self {
            peer_id,
            is_starter: false,
            is_late: false,
            has_written: false,
            is_replaced: false,
            stall: None,
            is_owner: false,
            offset: 0,
            info: None,
            socket: socket.filter(|socket| socket.set_nonblocking(true).is_ok()),
            decoder: Decoder::default(),
            reader: None,
            unsent: Vec::new(),
            is_exit_queued: false,
        }
    }

    /// Returns whether the client has been sent all output and the exit.
    pub(super) fn is_finished(&self) -> bool {
        self.is_exit_queued && self.unsent.is_empty()
    }

    /// Lets the process run on without a late client that has stopped reading, such as a pager.
    pub(super) fn check_stall(&mut self, now: Duration) {
        let is_blocked = self.is_late && self.is_starter && !self.unsent.is_empty();
        let earlier = self.stall.filter(|(offset, _)| *offset == self.offset);
        self.stall = is_blocked.then(|| earlier.unwrap_or((self.offset, now)));
        if self.stall_deadline().is_some_and(|deadline| deadline <= now) {
            (self.is_starter, self.stall) = (false, None);
        }
    }

    pub(super) fn stall_deadline(&self) -> Option<Duration> {
        self.stall.map(|(_, since)| since + STALL_TIMEOUT)
    }

    /// Returns the descriptor to poll. An idle client has none, since a disconnect also shows on
    /// its control connection.
    pub(super) fn poll_fd(&self, wants_input: bool) -> Option<PollFd<'_>> {
        let mut events = PollFlags::empty();
        events.set(PollFlags::IN, wants_input);
        events.set(PollFlags::OUT, !self.unsent.is_empty());
        self.socket
            .as_ref()
            .filter(|_| !events.is_empty())
            .map(|socket| PollFd::new(socket, events))
    }

    /// Reads once, and passes on the complete frames. Returns whether there was any data.
    pub(super) fn receive(
        &mut self,
        buffer: &mut [u8],
        mut handle: impl FnMut(AttachFrame),
    ) -> bool {
        match self.socket.as_mut().map(|socket| socket.read(buffer)) {
            Some(Ok(length @ 1..)) => self.decoder.push(&buffer[..length]),
            Some(Err(error)) if is_temporary(&error) => return false,
            _ => self.socket = None,
        }
        while self.socket.is_some() {
            match self.decoder.decode() {
                Ok(Some(frame)) => handle(frame),
                Ok(None) => return true,
                Err(_) => self.socket = None,
            }
        }
        false
    }

    /// Sends as much as the socket accepts.
    pub(super) fn send(&mut self, record: &Record, output: &Output) {
        if let Some(info) = self.info.take() {
            self.queue(&AttachFrame::Record(Box::new(record.clone())));
            self.queue(&AttachFrame::Attached(info));
        }
        while self.flush() && self.offset < output.end() {
            let chunks = output.read(self.offset, &mut self.reader);
            if chunks.is_empty() {
                self.skip_to(output.end());
            }
            for chunk in chunks {
                self.skip_to(chunk.offset);
                self.offset += chunk.data.len() as u64;
                self.queue(&AttachFrame::Output(chunk.stream, chunk.data));
            }
        }
        if record.end.is_some() && self.offset >= output.end() && !self.is_exit_queued {
            self.is_exit_queued = true;
            self.queue(&AttachFrame::Finished(Box::new(record.clone())));
            self.flush();
        }
    }

    fn skip_to(&mut self, offset: u64) {
        if offset > self.offset {
            self.queue(&AttachFrame::Skipped(offset - self.offset));
            self.offset = offset;
        }
    }

    fn queue(&mut self, frame: &AttachFrame) {
        frame.write(&mut self.unsent);
    }

    /// Returns whether everything has been written.
    fn flush(&mut self) -> bool {
        while let Some(socket) = &mut self.socket {
            if self.unsent.is_empty() {
                return true;
            }
            match socket.write(&self.unsent) {
                Ok(length) => drop(self.unsent.drain(..length)),
                Err(error) if is_temporary(&error) => break,
                Err(_) => self.socket = None,
            }
        }
        false
    }
}
