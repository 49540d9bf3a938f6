//! Tunnels to nodes whose session is held by another server. Each uses its own connection to that
//! server, so that unread data blocks neither writes nor heartbeats.

use boss_proto::{
    ids::{NodeName, ServerId},
    peer::v1::{ForwardedStream, ForwardedStreamOpening, LocateRequest, forwarded_stream},
    v1::{StreamFrame, stream_frame},
};
use boss_server_access::error::{Error, status};
use boss_server_registry::writes::PeerClient;
use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{Input, Output, not_connected, tunnel_start};
use crate::Sessions;

impl Sessions {
    /// Opens a stream through the server that holds the node's session.
    pub(super) async fn open_remote(
        &self,
        node: &NodeName,
        input: Input,
    ) -> Result<Output, Status> {
        let server = self.find_session_server(node).await?;
        let peer = self.deps.peers.fresh_client(server);
        let peer = peer.map_err(|error| Error::Unavailable(error.to_string()))?;
        // End the request stream when the response is dropped. Otherwise the other server would
        // never learn that the caller has gone.
        let open = CancellationToken::new();
        let guard = open.clone().drop_guard();
        let input = input.chain(stream::pending()).take_until(open.cancelled_owned()).boxed();
        let output = forward(peer.clone(), node, input).await?;
        // The connection stays open as long as the client is held.
        let keep_alive = (guard, peer);
        let output = stream::unfold((output, keep_alive), |(mut output, keep_alive)| async move {
            let message: Result<Bytes, Status> = output.next().await?;
            Some((message.map_err(map_peer_error), (output, keep_alive)))
        });
        Ok(output.boxed())
    }

    async fn find_session_server(&self, node: &NodeName) -> Result<ServerId, Status> {
        let leadership = *self.deps.handle.leadership().borrow();
        let holder = match leadership.leader {
            _ if leadership.is_self => self.locate(node).map_err(Status::from)?,
            None => {
                return Err(Error::Unavailable("no leader is known; try again".to_owned()).into());
            }
            Some(leader) => {
                let peer = self.deps.peers.client(leader);
                let mut peer = peer.map_err(|error| Error::Unavailable(error.to_string()))?;
                let request = LocateRequest { node_name: node.to_string() };
                let server_id =
                    peer.locate(request).await.map_err(map_peer_error)?.into_inner().server_id;
                (server_id != 0).then_some(ServerId(server_id))
            }
        };
        // If the leader still lists this server, the session has ended.
        holder
            .filter(|server| *server != self.deps.server_id)
            .ok_or_else(|| not_connected(node).into())
    }
}

async fn forward(mut peer: PeerClient, node: &NodeName, input: Input) -> Result<Output, Status> {
    let opening = ForwardedStreamOpening {
        node_name: node.to_string(),
        start: Some(tunnel_start()),
        ..ForwardedStreamOpening::default()
    };
    // Do not consume the caller's input until the other server has accepted the stream.
    let (accept, accepted) = oneshot::channel::<Input>();
    let opening = forwarded_stream::Body::Opening(opening);
    let rest = accepted.into_stream().filter_map(async |input| input.ok()).flatten();
    let bodies = stream::iter([opening]).chain(rest.map(forwarded_stream::Body::Message));
    let outbound = sendable(bodies.map(|body| ForwardedStream { body: Some(body) }));
    match peer.open_stream(outbound).await {
        Ok(response) => {
            let _ = accept.send(input);
            Ok(response.into_inner().filter_map(async |frame| frame_message(frame)).boxed())
        }
        Err(refusal) => Err(map_peer_error(refusal)),
    }
}

fn frame_message(frame: Result<StreamFrame, Status>) -> Option<Result<Bytes, Status>> {
    match frame.map(|frame| frame.body) {
        Ok(Some(stream_frame::Body::Message(message))) => Some(Ok(message)),
        // Skip other frames. Completion is signalled by the end of the response stream.
        Ok(_) => None,
        Err(status) => Some(Err(status)),
    }
}

/// Wraps a stream in an opaque type, because the compiler cannot prove that the boxed stream is
/// `Send` for every lifetime.
fn sendable<T: Send + 'static>(
    messages: impl Stream<Item = T> + Send + 'static,
) -> impl Stream<Item = T> + Send + 'static {
    messages
}

/// Passes on another server's own error unchanged, and turns a transport failure into
/// `Unavailable`.
fn map_peer_error(error: Status) -> Status {
    match status::read_refusal(&error) {
        Some(_) => error,
        None => Error::Unavailable(format!(
            "the connection to another server was lost: {}",
            error.message()
        ))
        .into(),
    }
}
