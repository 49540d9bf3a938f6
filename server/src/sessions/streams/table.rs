//! The streams that one session has opened to its node, by id. Closing a stream notifies the agent.
//! The channel slot for that is reserved when the stream opens, so closing never waits.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use boss_base::constant_time;
use boss_client::tunnel::quota::{StreamHolder, StreamLimitReached};
use boss_proto::{
    streams::{Purpose, Tunnel},
    v1::{CloseStream, StreamAnswer, StreamEnd, StreamFrame, ToNode, to_node},
};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Status, Streaming};

use super::{Input, StreamRequest, legacy::Pipe};
use crate::{error::Error, sessions::table::Session};

/// A reserved slot in the session's outbound channel.
pub(super) type Slot = mpsc::OwnedPermit<Result<ToNode, Status>>;

/// The length of the random secret with which an agent claims a stream.
pub(super) const SECRET_LEN: usize = 32;

/// The transport of a stream.
pub(super) enum Transport {
    /// The stream travels through the session of an agent of 0.3.0.
    InSession(Pipe),
    /// The agent has been asked to dial.
    Dialing(PendingDial),
    /// The agent has connected.
    Connected,
}

/// The state of a stream that waits for the agent's connection.
pub(super) struct PendingDial {
    pub(super) secret: [u8; SECRET_LEN],
    /// The input for the agent. It is returned if the agent cannot connect.
    pub(super) input: Input,
    pub(super) caller: oneshot::Sender<Result<Streaming<StreamFrame>, DialRefused>>,
}

/// The agent reported through its session that it will not dial.
pub(super) struct DialRefused {
    pub(super) end: StreamEnd,
    pub(super) input: Input,
}

pub(super) struct Stream {
    /// `None` for a tunnel, which neither evicts another stream nor is evicted.
    pub(super) holder: Option<StreamHolder>,
    pub(super) transport: Transport,
    slot: Slot,
    /// Reports why this server closed the stream. It is dropped unused when the session ends.
    reason: oneshot::Sender<Error>,
    /// Ends the outbound frames on the stream's dedicated connection when dropped.
    _open: DropGuard,
    open: CancellationToken,
}

/// The open streams of one session, by id.
#[derive(Default)]
pub(in crate::sessions) struct Streams(Mutex<StreamMap>);

#[derive(Default)]
pub(super) struct StreamMap {
    last_id: u64,
    pub(super) by_id: BTreeMap<u64, Stream>,
}

/// A handle to an open stream. Dropping it closes the stream, unless the agent has already ended
/// it.
pub(super) struct StreamHandle {
    pub(super) id: u64,
    pub(super) reason: oneshot::Receiver<Error>,
    streams: Arc<Streams>,
}

impl StreamHandle {
    /// Records that the agent has finished, so that there is nothing to close.
    pub(super) fn mark_ended(&self) {
        self.streams.lock().by_id.remove(&self.id);
    }

    /// Returns the reason why the stream ended early.
    pub(super) fn close_reason(&mut self) -> Error {
        self.reason.try_recv().unwrap_or_else(|_| session_ended())
    }
}

impl Drop for StreamHandle {
    fn drop(&mut self) {
        self.streams.close(self.id, None);
    }
}

pub(super) fn session_ended() -> Error {
    Error::Unavailable("the node's session ended before the stream did; try again".to_owned())
}

impl Session {
    /// Registers a new stream of this session.
    pub(super) async fn register(
        &self,
        request: &StreamRequest,
        transport: Transport,
    ) -> Result<StreamHandle, Error> {
        let slot = self.reserve_slot().await?;
        let holder = (request.start.purpose != Tunnel::NAME).then(|| request.holder.clone());
        self.streams
            .open(holder, slot, transport)
            .map_err(|limit| Error::Exhausted(limit.to_string()))
    }
}

impl Streams {
    /// Opens a stream, evicting another if necessary.
    pub(super) fn open(
        self: &Arc<Self>,
        holder: Option<StreamHolder>,
        slot: Slot,
        transport: Transport,
    ) -> Result<StreamHandle, StreamLimitReached> {
        let mut open = self.lock();
        if let Some(holder) = &holder {
            open.admit(holder)?;
        }
        open.last_id += 1;
        let id = open.last_id;
        let token = CancellationToken::new();
        let (reason, receiver) = oneshot::channel();
        let guard = token.clone().drop_guard();
        open.by_id
            .insert(id, Stream { holder, transport, slot, reason, _open: guard, open: token });
        Ok(StreamHandle { id, reason: receiver, streams: Arc::clone(self) })
    }

    /// Attaches an agent's connection to its stream, and returns the input to send on it.
    pub(super) fn attach(
        &self,
        answer: &StreamAnswer,
        frames: Streaming<StreamFrame>,
    ) -> Result<(Input, CancellationToken), Error> {
        let mut open = self.lock();
        let stream = open.by_id.get_mut(&answer.stream_id).ok_or_else(not_pending_error)?;
        match std::mem::replace(&mut stream.transport, Transport::Connected) {
            Transport::Dialing(pending)
                if constant_time::equal(&answer.secret, &pending.secret) =>
            {
                pending.caller.send(Ok(frames)).map_err(|_| not_pending_error())?;
                Ok((pending.input, stream.open.clone()))
            }
            other => {
                stream.transport = other;
                Err(not_pending_error())
            }
        }
    }

    /// Records that the agent has ended a stream, or has declined to start it.
    pub(in crate::sessions) fn end(&self, end: StreamEnd) {
        let stream = self.lock().by_id.remove(&end.stream_id);
        match stream.map(|stream| stream.transport) {
            Some(Transport::InSession(pipe)) => pipe.end(end.error),
            Some(Transport::Dialing(PendingDial { caller, input, .. })) => {
                let _ = caller.send(Err(DialRefused { end, input }));
            }
            Some(Transport::Connected) | None => {}
        }
    }

    /// Closes all streams, because the session has ended.
    pub(in crate::sessions) fn close_all(&self) {
        self.lock().by_id.clear();
    }

    fn close(&self, id: u64, reason: Option<Error>) {
        self.lock().close(id, reason);
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, StreamMap> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StreamMap {
    pub(super) fn close(&mut self, id: u64, reason: Option<Error>) {
        let Some(stream) = self.by_id.remove(&id) else { return };
        if let Some(reason) = reason {
            let _ = stream.reason.send(reason);
        }
        let close = to_node::Body::CloseStream(CloseStream { stream_id: id });
        stream.slot.send(Ok(ToNode { body: Some(close) }));
    }
}

fn not_pending_error() -> Error {
    Error::NotFound(
        "no caller is waiting for this stream: it is already connected, or was cancelled"
            .to_owned(),
    )
}
