//! Typed streams to a node, such as logs and exec. Each is one stream in the node's tunnel, and the
//! agent enforces their limits. Performs no authorization.

use std::sync::Arc;

use boss_base::tasks::{OnExit, Tasks};
use boss_client::tunnel::{
    FRAME_BYTES_MAX, Frames, Refusal, Stream, UNKNOWN_PATH, frame_message, quota::StreamHolder,
};
use boss_proto::{
    accounting::CollectUsage,
    ids::NodeName,
    limits::EXEC_MESSAGE_BYTES_MAX,
    streams::Purpose,
    v1::{StreamFrame, stream_frame::Body},
};
use boss_server_access::error::Error;
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use prost::Message;
use tokio::io::AsyncWriteExt;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{
    Sessions,
    tunnels::{CallKind, DialError, Tunnel},
};

/// The messages from the node. They end without an error only if the node has finished. Dropping
/// the stream cancels the call.
pub(super) type Responses<P> = BoxStream<'static, Result<<P as Purpose>::FromNode, Status>>;

/// A stream that the agent has admitted. The request is sent only afterwards, so that a call that
/// failed to open has certainly not run, and can be retried.
pub(super) struct AdmittedStream {
    stream: Stream,
    tunnel: Arc<Tunnel>,
}

impl Sessions {
    /// Opens a stream to a node. The caller must already be authorized.
    pub(super) async fn stream<P: Purpose>(
        self: &Arc<Self>,
        node: &NodeName,
        holder: StreamHolder,
        request: &P::Request,
        input: BoxStream<'static, P::ToNode>,
    ) -> Result<Responses<P>, Status> {
        match self.request_stream(node, &holder, P::NAME).await? {
            Some(admitted) => Ok(admitted.start::<P>(self.tasks(), request, input)),
            None => {
                let message =
                    format!("the agent of node {node} does not support this request: upgrade it");
                Err(Error::Precondition(message).into())
            }
        }
    }

    /// Asks the agent to admit a stream. Returns `None` if its release cannot serve the purpose in
    /// a tunnel.
    pub(super) async fn request_stream(
        self: &Arc<Self>,
        node: &NodeName,
        holder: &StreamHolder,
        purpose: &str,
    ) -> Result<Option<AdmittedStream>, Status> {
        let path = holder.to_path(purpose);
        let kind = match purpose {
            CollectUsage::NAME => CallKind::Poll,
            _ if holder.pod_uid.is_empty() => CallKind::Node,
            _ => CallKind::Pod,
        };
        match self.open_in_tunnel(node, &path, Bytes::new(), kind).await {
            Ok((stream, tunnel)) => Ok(Some(AdmittedStream { stream, tunnel })),
            Err(DialError::Unsupported(_)) => Ok(None),
            Err(DialError::Refused(Refusal::Failed(text))) if text == UNKNOWN_PATH => Ok(None),
            Err(DialError::Refused(Refusal::Busy(limit))) => Err(Error::Exhausted(limit).into()),
            Err(DialError::Unreachable(status)) => Err(status),
            Err(error) => {
                Err(Error::Unavailable(format!("node {node}: {error}; try again")).into())
            }
        }
    }
}

impl AdmittedStream {
    /// Sends the request and then the input, whose end does not end the call.
    pub(super) fn start<P: Purpose>(
        self,
        tasks: &Tasks,
        request: &P::Request,
        input: BoxStream<'static, P::ToNode>,
    ) -> Responses<P> {
        let input = input.map(|message| frame_message(&message));
        let frames = stream::iter([frame_message(request)]).chain(input).boxed();
        self.exchange(tasks, frames).map(|message| decode_response::<P>(message?)).boxed()
    }

    fn exchange(
        self,
        tasks: &Tasks,
        mut input: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Result<Bytes, Status>> {
        let Self { stream, tunnel } = self;
        let (socket, other_end) = tokio::io::duplex(EXEC_MESSAGE_BYTES_MAX);
        let (reader, mut writer) = tokio::io::split(socket);
        let dropped = CancellationToken::new();
        let state = (Frames::new(reader, FRAME_BYTES_MAX), dropped.clone().drop_guard());
        tasks.spawn("node stream", OnExit::Log, async move {
            let sending = async {
                while let Some(frame) = input.next().await
                    && writer.write_all(&frame).await.is_ok()
                {}
            };
            // Dropping the bridge resets the stream, which the agent notices even if it is stalled.
            let traffic = async { tokio::join!(stream.bridge(other_end), sending) };
            dropped.run_until_cancelled(traffic).await;
            drop(tunnel);
        });
        let messages = stream::try_unfold(state, |(mut frames, guard)| async move {
            let message = unwrap_frame(frames.next().await.ok()).map_err(Status::from)?;
            Ok(message.map(|message| (message, (frames, guard))))
        });
        messages.boxed()
    }
}

/// Returns the frame's message, or `None` if the agent has finished.
pub(super) fn unwrap_frame(frame: Option<StreamFrame>) -> Result<Option<Bytes>, Error> {
    match frame.and_then(|frame| frame.body) {
        Some(Body::Message(message)) => Ok(Some(message)),
        Some(Body::End(end)) if end.evicted => Err(evicted_error()),
        Some(Body::End(end)) if end.error.is_empty() => Ok(None),
        Some(Body::End(end)) => Err(Error::NodeRefused(end.error)),
        Some(Body::Answer(_)) | None => Err(Error::Unavailable(
            "the node's connection broke before the stream ended; try again".to_owned(),
        )),
    }
}

pub(super) fn decode_response<P: Purpose>(message: Bytes) -> Result<P::FromNode, Status> {
    P::FromNode::decode(message).map_err(|error| {
        Error::NodeRefused(format!("the node sent an unknown response: {error}")).into()
    })
}

fn evicted_error() -> Error {
    Error::Exhausted(
        "closed to free a slot: too many streams with this node or pod were open, and you had the most of them".to_owned(),
    )
}
