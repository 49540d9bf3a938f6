//! The monitor's side of the control socket. It never blocks on a peer: a peer that does not read
//! is dropped.

use std::{
    io::{self, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::net::{UnixListener, UnixStream},
    },
};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::{
    control::{DESCRIPTORS_MAX, Report, Request},
    descriptors, wire,
};

/// The maximum number of connections. The agent needs one, plus one for each log follower, exec and
/// command reader.
const PEERS_MAX: usize = 384;

/// The control socket of one sandbox, and its peers.
pub(super) struct Server {
    listener: UnixListener,
    peers: Vec<Peer>,
    next_id: u64,
    /// The latest state report, which each new peer receives first.
    current: Report,
}

/// A request from a peer.
pub(super) struct PeerRequest {
    /// The peer's ID, which is never reused.
    pub(super) peer_id: u64,
    pub(super) request: Request,
    /// The descriptors that came with the request.
    pub(super) descriptors: Vec<OwnedFd>,
}

struct Peer {
    id: u64,
    stream: UnixStream,
    /// Descriptors received with a request that is still incomplete.
    descriptors: Vec<OwnedFd>,
    decoder: wire::Decoder,
    follows_log: bool,
    /// Whether the peer has disconnected or stopped reading.
    is_closed: bool,
    /// Whether the peer connected while the monitor was busy, and has yet to get its state.
    is_waiting: bool,
}

impl Server {
    /// Takes the listening socket that the launcher passed as stdin.
    pub(super) fn from_stdin() -> io::Result<Self> {
        let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
        listener.set_nonblocking(true)?;
        Ok(Self { listener, peers: Vec::new(), next_id: 0, current: Report::Starting })
    }

    /// Returns the descriptors to poll: the listener, and then each peer.
    pub(super) fn poll_fds(&self) -> impl Iterator<Item = PollFd<'_>> {
        let peers = self.peers.iter().map(|peer| PollFd::new(&peer.stream, PollFlags::IN));
        std::iter::once(PollFd::new(&self.listener, PollFlags::IN)).chain(peers)
    }

    /// Reports a new state to all peers.
    pub(super) fn broadcast(&mut self, report: Report) {
        self.accept();
        for peer in &mut self.peers {
            peer.is_waiting = false;
            peer.send(&report);
        }
        self.current = report;
        self.remove_closed();
    }

    /// Notifies the log followers that there is more to read.
    pub(super) fn notify_log_followers(&mut self) {
        for peer in self.peers.iter_mut().filter(|peer| peer.follows_log) {
            peer.notify_log_grew();
        }
        self.remove_closed();
    }

    /// Accepts new peers and returns the requests that have arrived.
    pub(super) fn receive(&mut self) -> Vec<PeerRequest> {
        self.accept();
        let mut received = Vec::new();
        for peer in &mut self.peers {
            peer.receive(&mut received);
        }
        self.remove_closed();
        received
    }

    /// Returns whether the peer is still connected.
    pub(super) fn is_connected(&self, id: u64) -> bool {
        self.peers.iter().any(|peer| peer.id == id)
    }

    /// Sends a report to one peer.
    pub(super) fn send(&mut self, id: u64, report: &Report) {
        self.peers.iter_mut().filter(|peer| peer.id == id).for_each(|peer| peer.send(report));
        self.remove_closed();
    }

    /// Accepts new peers while a checkpoint is saved or restored, and tells them to keep waiting.
    pub(super) fn report_busy(&mut self) {
        self.peers
            .iter_mut()
            .filter(|peer| peer.is_waiting)
            .for_each(|peer| peer.send(&Report::Starting));
        let known = self.peers.len();
        let current = std::mem::replace(&mut self.current, Report::Starting);
        self.accept();
        self.current = current;
        self.peers[known..].iter_mut().for_each(|peer| peer.is_waiting = true);
    }

    /// Reports the state to the peers that [`Self::report_busy`] has accepted.
    pub(super) fn end_busy(&mut self) {
        for peer in &mut self.peers {
            if std::mem::take(&mut peer.is_waiting) {
                peer.send(&self.current);
            }
        }
    }

    /// Returns whether the peer has closed its socket, even if the monitor has not read that yet.
    pub(super) fn has_hung_up(&self, id: u64) -> bool {
        self.peers.iter().filter(|peer| peer.id == id).all(|peer| {
            let mut poll_fds = [PollFd::new(&peer.stream, PollFlags::empty())];
            matches!(poll(&mut poll_fds, Some(&Timespec::default())), Ok(1..))
        })
    }

    fn accept(&mut self) {
        while let Ok((stream, _)) = self.listener.accept() {
            if self.peers.len() >= PEERS_MAX || stream.set_nonblocking(true).is_err() {
                continue;
            }
            self.next_id += 1;
            let id = self.next_id;
            let decoder = wire::Decoder::default();
            let mut peer = Peer {
                id,
                stream,
                descriptors: Vec::new(),
                decoder,
                follows_log: false,
                is_closed: false,
                is_waiting: false,
            };
            peer.send(&self.current);
            self.peers.push(peer);
        }
    }

    fn remove_closed(&mut self) {
        self.peers.retain(|peer| !peer.is_closed);
    }
}

impl Peer {
    fn send(&mut self, report: &Report) {
        let sent = wire::encode(report).and_then(|frame| self.stream.write_all(&frame));
        self.is_closed |= sent.is_err();
    }

    /// Notifies a log follower. If its socket is full it has unread notifications, so this one can
    /// be skipped, but it must not be written partially.
    fn notify_log_grew(&mut self) {
        let Ok(frame) = wire::encode(&Report::LogGrew) else { return };
        match self.stream.write(&frame) {
            Ok(length) if length == frame.len() => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            _ => self.is_closed = true,
        }
    }

    fn receive(&mut self, received: &mut Vec<PeerRequest>) {
        let mut chunk = [0; 1024];
        loop {
            match self.read(&mut chunk) {
                Ok(0) => self.is_closed = true,
                Ok(length) => self.decoder.push(&chunk[..length]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(_) => self.is_closed = true,
            }
            if self.is_closed {
                break;
            }
        }
        loop {
            match self.decoder.decode() {
                Ok(Some(Request::Follow)) => self.follows_log = true,
                Ok(Some(request)) => {
                    let descriptors = std::mem::take(&mut self.descriptors);
                    received.push(PeerRequest { peer_id: self.id, request, descriptors });
                }
                Ok(None) => break,
                Err(_) => {
                    self.is_closed = true;
                    break;
                }
            }
        }
    }

    /// Reads bytes and stores any descriptors, up to the limit for one request.
    fn read(&mut self, chunk: &mut [u8]) -> io::Result<usize> {
        let length = descriptors::receive(&self.stream, chunk, &mut self.descriptors)?;
        self.descriptors.truncate(DESCRIPTORS_MAX);
        Ok(length)
    }
}
