//! The tunnels that one session has opened to its node, by id. Closing one notifies the agent. The
//! channel slot for that is reserved when it opens, so closing never waits.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use boss_base::constant_time;
use boss_proto::v1::{CloseStream, StreamAnswer, StreamEnd, StreamFrame, ToNode, to_node};
use boss_server_access::error::Error;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Status, Streaming};

use super::Input;

/// A reserved slot in the session's outbound channel.
type Slot = mpsc::OwnedPermit<Result<ToNode, Status>>;

/// The length of the random secret with which an agent claims a stream.
pub(super) const SECRET_LEN: usize = 32;

/// The state of a stream that waits for the agent's connection.
pub(super) struct PendingDial {
    pub(super) secret: [u8; SECRET_LEN],
    /// The input for the agent.
    pub(super) input: Input,
    /// Gets the connection, or the agent's reason for not dialing.
    pub(super) caller: oneshot::Sender<Result<Streaming<StreamFrame>, String>>,
}

struct Stream {
    /// `None` once the agent has connected.
    dial: Option<PendingDial>,
    slot: Slot,
    /// Ends the frames on the stream's connection when dropped.
    _open: DropGuard,
    open: CancellationToken,
}

/// The open streams of one session.
#[derive(Default)]
pub(crate) struct Streams(Mutex<StreamMap>);

#[derive(Default)]
struct StreamMap {
    last_id: u64,
    by_id: BTreeMap<u64, Stream>,
}

/// A handle to an open stream. Dropping it closes the stream, unless the agent has already ended
/// it.
pub(super) struct StreamHandle {
    pub(super) id: u64,
    /// Cancelled when the session ends.
    pub(super) open: CancellationToken,
    streams: Arc<Streams>,
}

impl StreamHandle {
    /// Records that the agent has finished, so that there is nothing to close.
    pub(super) fn mark_ended(&self) {
        self.streams.lock().by_id.remove(&self.id);
    }
}

impl Drop for StreamHandle {
    fn drop(&mut self) {
        if let Some(stream) = self.streams.lock().by_id.remove(&self.id) {
            let close = to_node::Body::CloseStream(CloseStream { stream_id: self.id });
            stream.slot.send(Ok(ToNode { body: Some(close) }));
        }
    }
}

pub(super) fn session_ended() -> Error {
    Error::Unavailable("the node's session ended before the stream did; try again".to_owned())
}

impl Streams {
    pub(super) fn open(self: &Arc<Self>, slot: Slot, dial: PendingDial) -> StreamHandle {
        let mut streams = self.lock();
        streams.last_id += 1;
        let id = streams.last_id;
        let open = CancellationToken::new();
        let guard = open.clone().drop_guard();
        streams
            .by_id
            .insert(id, Stream { dial: Some(dial), slot, _open: guard, open: open.clone() });
        StreamHandle { id, open, streams: Arc::clone(self) }
    }

    /// Attaches an agent's connection to its stream, and returns the input to send on it.
    pub(super) fn attach(
        &self,
        answer: &StreamAnswer,
        frames: Streaming<StreamFrame>,
    ) -> Result<(Input, CancellationToken), Error> {
        let mut streams = self.lock();
        let stream = streams.by_id.get_mut(&answer.stream_id).ok_or_else(not_pending_error)?;
        let dial = stream.dial.take_if(|dial| constant_time::equal(&answer.secret, &dial.secret));
        let dial = dial.ok_or_else(not_pending_error)?;
        dial.caller.send(Ok(frames)).map_err(|_| not_pending_error())?;
        Ok((dial.input, stream.open.clone()))
    }

    /// Records that the agent has ended a stream, or has declined to start it.
    pub(crate) fn end(&self, end: StreamEnd) {
        if let Some(dial) = self.lock().by_id.remove(&end.stream_id).and_then(|stream| stream.dial)
        {
            let _ = dial.caller.send(Err(end.error));
        }
    }

    /// Closes all streams, because the session has ended.
    pub(crate) fn close_all(&self) {
        self.lock().by_id.clear();
    }

    fn lock(&self) -> MutexGuard<'_, StreamMap> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn not_pending_error() -> Error {
    Error::NotFound(
        "no caller is waiting for this stream: it is already connected, or was cancelled"
            .to_owned(),
    )
}
