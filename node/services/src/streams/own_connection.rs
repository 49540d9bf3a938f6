//! The connections that carry tunnels: dials the server that requested one, and relays messages
//! until either side closes it. HTTP/2 flow control provides backpressure.

use std::{collections::BTreeMap, time::Duration};

use boss_base::tasks::OnExit;
use boss_proto::{
    ids::ServerId,
    streams::{Purpose, Tunnel},
    v1::{
        self, StreamFrame, node_sessions_client::NodeSessionsClient, stream_frame::Body as Frame,
    },
};
use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Streaming;

use super::{StreamContext, channels::StreamChannels, from_node, tunnel};

/// The maximum number of concurrent connections; each holds a few messages in memory.
const CONNECTIONS_MAX: usize = 128;
/// How often the session's address is dialled again while a load balancer picks other servers.
const REDIALS_MAX: usize = 32;
/// The timeout for the server to accept the stream.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why the server was not reached. The stream's handler has not run.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotReached {
    #[error(transparent)]
    Dial(#[from] boss_client::Error),
    #[error("the server did not accept the stream in time")]
    TimedOut,
}

/// Returns the purposes to announce in `Hello`.
pub(crate) fn purposes() -> Vec<String> {
    vec![Tunnel::NAME.to_owned()]
}

/// The connections that were requested in one session. They end with it.
pub(crate) struct Connections {
    pub(crate) context: StreamContext,
    pub(crate) outbound: mpsc::Sender<v1::FromNode>,
    pub(crate) open: BTreeMap<u64, (CancellationToken, DropGuard)>,
    /// Cancelled if the session's address only leads to other servers, to which it must then move.
    pub(crate) misrouted: CancellationToken,
}

impl Connections {
    /// Dials a connection and serves it. Never blocks, since the session must keep running.
    pub(crate) fn dial(&mut self, open: v1::OpenStream) {
        let stream_id = open.stream_id;
        let outbound = self.outbound.clone();
        let reject = move |error| {
            let end = v1::StreamEnd { stream_id, error, ..v1::StreamEnd::default() };
            let _ = outbound.try_send(from_node(v1::from_node::Body::StreamEnd(end)));
        };
        self.open.retain(|_, (closed, _)| !closed.is_cancelled());
        if self.open.len() >= CONNECTIONS_MAX {
            return reject("the node already serves too many log and exec streams".to_owned());
        }
        let misrouted = self.misrouted.clone();
        let request = DialRequest { context: self.context.clone(), open, redials: REDIALS_MAX };
        let closed = self.context.tasks.token().child_token();
        self.open.insert(stream_id, (closed.clone(), closed.clone().drop_guard()));
        self.context.tasks.spawn("tunnel", OnExit::Log, async move {
            if let Some(Err(problem)) = closed.run_until_cancelled(Box::pin(request.run())).await {
                tracing::warn!(%problem, "cannot dial a server for a tunnel");
                match problem {
                    NotReached::Dial(error) if is_other_server(&error) => misrouted.cancel(),
                    problem => reject(problem.to_string()),
                }
            }
            closed.cancel();
        });
    }

    /// Closes a connection that the server no longer needs.
    pub(crate) fn close(&mut self, id: u64) {
        self.open.remove(&id);
    }
}

/// A connection that a server has requested, before it is dialled.
pub(super) struct DialRequest {
    pub(super) context: StreamContext,
    pub(super) open: v1::OpenStream,
    /// The number of further attempts at the session's address.
    pub(super) redials: usize,
}

impl DialRequest {
    /// Dials the server and serves the connection until it closes.
    pub(super) async fn run(self) -> Result<(), NotReached> {
        let (channels, sender, responses) = StreamChannels::new();
        let (end, end_receiver) = oneshot::channel();
        let incoming = self.dial(frames(&self.open, responses, end_receiver)).await?;
        let Some(incoming) = incoming else { return Ok(()) };
        let start = self.open.start.unwrap_or_default();
        let work = async {
            if start.purpose != Tunnel::NAME {
                return Err(super::Error::UnknownPurpose(start.purpose));
            }
            tunnel::run(self.context, channels).await;
            Ok(())
        };
        let mut forwarding = std::pin::pin!(forward_input(incoming, sender));
        let result = tokio::select! {
            result = work => result,
            // The server has closed the stream.
            () = &mut forwarding => return Ok(()),
        };
        let error = result.err().map(|error| error.to_string()).unwrap_or_default();
        let _ = end.send(v1::StreamEnd { error, ..v1::StreamEnd::default() });
        // Wait for the server to close the stream: messages in flight would be lost if the
        // connection ended first.
        forwarding.await;
        Ok(())
    }

    /// Returns `None` if the server is no longer waiting for the stream.
    async fn dial(
        &self,
        frames: impl Stream<Item = StreamFrame> + Send + 'static,
    ) -> Result<Option<Streaming<StreamFrame>>, NotReached> {
        let address = self.open.server_address.parse().ok();
        let session = &self.context.session;
        let server = ServerId(self.open.server_id);
        let mut dialled = session.dial(server, address.as_ref()).await;
        // The session's own connection is never used: heartbeats must not queue behind data.
        for redial in 0..self.redials {
            match &dialled {
                Err(error) if redial == 0 || is_other_server(error) => {
                    dialled = session.dial(server, None).await
                }
                _ => break,
            }
        }
        let mut client = NodeSessionsClient::new(dialled?);
        match timeout(ACCEPT_TIMEOUT, client.answer(session.request(frames))).await {
            Ok(Ok(response)) => Ok(Some(response.into_inner())),
            Ok(Err(status)) => {
                tracing::debug!(reason = status.message(), "a server rejected a stream");
                Ok(None)
            }
            Err(_elapsed) => Err(NotReached::TimedOut),
        }
    }
}

fn is_other_server(error: &boss_client::Error) -> bool {
    error.detail().reason == boss_client::Session::OTHER_SERVER
}

/// The outgoing frames: the stream's id and secret, each message, and the final status.
fn frames(
    open: &v1::OpenStream,
    responses: mpsc::Receiver<Bytes>,
    end_receiver: oneshot::Receiver<v1::StreamEnd>,
) -> impl Stream<Item = StreamFrame> + Send + 'static {
    let answer = v1::StreamAnswer { stream_id: open.stream_id, secret: open.secret.clone() };
    let end = end_receiver.into_stream().filter_map(async |end| end.ok().map(Frame::End));
    stream::iter([Frame::Answer(answer)])
        .chain(ReceiverStream::new(responses).map(Frame::Message))
        .chain(end)
        .map(|body| StreamFrame { body: Some(body) })
}

/// Forwards incoming messages to the handler until the server closes the stream. They are discarded
/// once the handler has finished.
async fn forward_input(mut incoming: Streaming<StreamFrame>, input: mpsc::Sender<Bytes>) {
    while let Ok(Some(frame)) = incoming.message().await {
        if let Some(Frame::Message(message)) = frame.body {
            let _ = input.send(message).await;
        }
    }
}
