//! The clients of one process: which of them it waits for, and how long it outlives them.

use std::time::Duration;

use boss_proto::limits::COMMAND_UNREAD_INPUT_BYTES_MAX;
use rustix::event::PollFd;

use super::{client::Client, stdio::Stdio};
use crate::{attach::AttachFrame, commands::record::Record, monitor::control::Server};

/// How long a process keeps waiting for a starter that has lost its connection.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a client that needs all output: enough for a restart of a server or the agent.
pub(super) const AWAITED_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(in crate::monitor) struct Clients {
    attached: Vec<Client>,
    /// The offset of a starter that is expected to attach, and the deadline for that.
    pub(in crate::monitor) expected_starter: Option<(u64, Duration)>,
    /// Replaces [`RECONNECT_TIMEOUT`].
    pub(super) reconnect_timeout: Option<Duration>,
    /// How long the process outlives its last owner, or `None` for no limit.
    pub(super) linger: Option<Duration>,
    expires_at: Option<Duration>,
    /// Whether no owner is left to wait for: one has received the exit, or none has returned in
    /// time.
    pub(super) is_released: bool,
}

impl Clients {
    pub(super) fn add(&mut self, client: Client) {
        self.expected_starter.take_if(|_| client.is_starter);
        self.expires_at.take_if(|_| client.is_owner);
        self.attached.push(client);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.attached.is_empty()
    }

    /// Keeps a restored exec, and its output from `offset`, for its caller until `deadline`.
    pub(super) fn await_owner(&mut self, offset: u64, deadline: Duration) {
        self.expected_starter = Some((offset, deadline));
        self.expires_at = Some(deadline);
    }

    pub(super) fn is_awaiting_owner(&self) -> bool {
        self.expires_at.is_some()
    }

    /// Ignores what is still on its way from the earlier connections of a client that repeats it.
    pub(super) fn discard_further_input(&mut self) {
        self.attached.iter_mut().for_each(|client| client.is_replaced |= client.has_written);
    }

    pub(super) fn has_starter(&self) -> bool {
        self.attached.iter().any(|client| client.is_starter)
    }

    /// Returns the offset of the slowest starter.
    pub(super) fn starter_offset(&self) -> Option<u64> {
        let starters = self.attached.iter().filter(|client| client.is_starter);
        let expected = self.expected_starter.map(|(offset, _)| offset);
        starters.map(|client| client.offset).chain(expected).min()
    }

    /// Lets the process run on without this peer.
    pub(super) fn detach(&mut self, peer_id: u64) {
        for client in self.attached.iter_mut().filter(|client| client.peer_id == peer_id) {
            self.linger.take_if(|_| client.is_owner);
            client.is_starter = false;
        }
    }

    /// Passes on the clients' input, and removes the clients that have disconnected. Returns true
    /// once if the process has been without an owner for too long.
    pub(super) fn receive(
        &mut self,
        record: &mut Record,
        stdio: &mut Stdio,
        buffer: &mut [u8],
        server: &Server,
        now: Duration,
    ) -> bool {
        self.attached.retain_mut(|client| {
            let is_connected = server.is_connected(client.peer_id);
            // Input that was sent just before a detach is still delivered.
            let unread_max = if is_connected { 0 } else { COMMAND_UNREAD_INPUT_BYTES_MAX };
            if stdio.unread_input_bytes() <= unread_max {
                let is_counted = client.is_owner || record.counts_all_input;
                let (is_replaced, mut has_written) = (client.is_replaced, client.has_written);
                let mut apply = |frame: AttachFrame| {
                    if is_replaced {
                        return;
                    }
                    if is_counted && let AttachFrame::Input(bytes) = &frame {
                        record.input_bytes += bytes.len() as u64;
                        has_written = true;
                    }
                    stdio.apply(frame);
                };
                while client.receive(buffer, &mut apply) && !is_connected {}
                client.has_written = has_written;
            }
            if !is_connected && client.is_starter && self.linger != Some(Duration::ZERO) {
                let timeout = self.reconnect_timeout.unwrap_or(RECONNECT_TIMEOUT);
                self.expected_starter = Some((client.offset, now + timeout));
            }
            is_connected
        });
        // A client may reconnect before its old connection times out.
        let has_starter = self.has_starter();
        self.expected_starter.take_if(|(_, deadline)| has_starter || *deadline <= now);
        if self.expires_at.is_none()
            && !self.is_released
            && !self.attached.iter().any(|client| client.is_owner)
        {
            self.expires_at = self.linger.map(|linger| now.saturating_add(linger));
        }
        let has_expired = self.expires_at.take_if(|deadline| *deadline <= now).is_some();
        self.is_released |= has_expired;
        has_expired
    }

    /// Sends output, and frees what is no longer needed.
    pub(super) fn send(&mut self, record: &Record, stdio: &mut Stdio) {
        self.attached.iter_mut().for_each(|client| client.send(record, &stdio.output));
        let slowest = self.attached.iter().map(|client| client.offset).min();
        stdio.output.trim(slowest, self.starter_offset());
    }

    pub(super) fn check_stalls(&mut self, now: Duration) {
        self.attached.iter_mut().for_each(|client| client.check_stall(now));
    }

    /// Whether the main process was started for a client.
    pub(super) fn is_awaited(&self) -> bool {
        self.reconnect_timeout == Some(AWAITED_TIMEOUT)
    }

    /// Removes the clients that have received everything.
    pub(super) fn remove_finished(&mut self) {
        for client in self.attached.extract_if(.., |client| client.is_finished()) {
            self.is_released |= client.is_owner;
        }
    }

    pub(super) fn poll_fds(&self, wants_input: bool) -> impl Iterator<Item = PollFd<'_>> {
        self.attached.iter().filter_map(move |client| client.poll_fd(wants_input))
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        let stalls = self.attached.iter().filter_map(Client::stall_deadline);
        stalls
            .chain(self.expected_starter.map(|(_, deadline)| deadline))
            .chain(self.expires_at)
            .min()
    }
}
