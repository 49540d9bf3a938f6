//! Streams on dedicated connections: the session only announces the stream, and the agent dials a
//! connection for it. HTTP/2 flow control then stops a sender whose data is not read, without
//! affecting other traffic.

use std::{sync::Arc, time::Duration};

use boss_base::sealing;
use boss_proto::{
    ids::ServerId,
    v1::{OpenStream, StreamAnswer, StreamFrame, stream_frame::Body, to_node},
};
use boss_server_access::error::Error;
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::sync::oneshot;
use tonic::{Status, Streaming};

use super::{
    Input, Output,
    table::{PendingDial, SECRET_LEN, StreamHandle, Streams, session_ended},
    tunnel_start,
};
use crate::{calls::unwrap_frame, table::Session};

/// How long the agent may take to dial. It dials twice if the first address leads to another
/// server.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The id and address by which an agent dials this server.
pub(super) struct ServerEndpoint {
    pub(super) id: ServerId,
    /// The server's API address.
    pub(super) address: String,
}

impl Session {
    /// Asks the agent to dial a connection for a stream.
    pub(super) async fn request_connection(
        &self,
        input: Input,
        endpoint: ServerEndpoint,
    ) -> Result<Output, Error> {
        let secret = sealing::random::<SECRET_LEN>()
            .map_err(|error| Error::Unavailable(error.to_string()))?;
        let (caller, connected) = oneshot::channel();
        let handle =
            self.streams.open(self.reserve_slot().await?, PendingDial { secret, input, caller });
        let open_stream = OpenStream {
            stream_id: handle.id,
            secret: Bytes::copy_from_slice(&secret),
            server_id: endpoint.id.0,
            server_address: endpoint.address,
            start: Some(tunnel_start()),
        };
        self.send_reliably(to_node::Body::OpenStream(open_stream)).await?;
        match tokio::time::timeout(DIAL_TIMEOUT, connected).await {
            Ok(Ok(Ok(frames))) => Ok(message_stream(frames, handle)),
            Ok(Ok(Err(problem))) => Err(Error::NodeRefused(problem)),
            Ok(Err(_closed)) => Err(session_ended()),
            Err(_elapsed) => Err(Error::Unavailable(format!(
                "the node did not open a stream connection within {DIAL_TIMEOUT:?}; try again"
            ))),
        }
    }
}

impl Streams {
    /// Accepts an agent's connection. Returns the frames to send it: the caller's input, and then
    /// nothing until the stream is closed.
    pub(crate) fn accept_connection(
        self: &Arc<Self>,
        answer: &StreamAnswer,
        frames: Streaming<StreamFrame>,
    ) -> Result<BoxStream<'static, Result<StreamFrame, Status>>, Error> {
        let (input, open) = self.attach(answer, frames)?;
        let frames = input.map(|message| Ok(StreamFrame { body: Some(Body::Message(message)) }));
        Ok(frames.chain(stream::pending()).take_until(open.cancelled_owned()).boxed())
    }
}

fn message_stream(frames: Streaming<StreamFrame>, handle: StreamHandle) -> Output {
    let messages = stream::unfold(Some((frames, handle)), |open| async move {
        let (mut frames, mut handle) = open?;
        match next_message(&mut frames, &mut handle).await {
            Ok(message) => Some((Ok(message?), Some((frames, handle)))),
            Err(error) => Some((Err(error.into()), None)),
        }
    });
    messages.boxed()
}

/// Returns the next message, or `None` when the agent has finished.
async fn next_message(
    frames: &mut Streaming<StreamFrame>,
    handle: &mut StreamHandle,
) -> Result<Option<Bytes>, Error> {
    let frame = tokio::select! {
        biased;
        () = handle.open.cancelled() => return Err(session_ended()),
        frame = frames.message() => frame,
    };
    let frame = frame.ok().flatten();
    if matches!(frame, Some(StreamFrame { body: Some(Body::End(_)) })) {
        handle.mark_ended();
    }
    unwrap_frame(frame)
}
