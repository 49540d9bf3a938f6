//! Sends all heartbeats to a peer over one stream. openraft starts a new stream for each, but
//! opening one costs both sides far more than a message.

use std::time::Duration;

use boss_base::clock::{Clock, SystemClock};
use boss_proto::raft::v1;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft::{OptionalSend, base::BoxStream, errors::RPCError, raft::AppendEntriesRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{
    AppendResult, Peer,
    failure::{bad_response, rpc_error, unreachable},
};
use crate::{
    metric_definitions::PEER_ROUND_TRIP_SECONDS,
    network::convert::{append_result_from_proto, append_to_proto},
    types::TypeConfig,
};

/// Only one heartbeat is in flight at a time.
const IN_FLIGHT_MAX: usize = 1;

/// Sends the heartbeats of `input` one at a time and yields their responses. The first error ends
/// the stream. openraft sends no heartbeat while one is pending, so without the `timeout` a slow
/// response would let the peer's lease expire.
pub(super) fn responses<'s, S>(
    peer: &'s mut Peer,
    input: S,
    timeout: Duration,
) -> BoxStream<'s, AppendResult>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
{
    Box::pin(stream::unfold(Some((peer, input)), move |state| async move {
        let (peer, mut input) = state?;
        let request = input.next().await?;
        let result = exchange(peer, &request, timeout).await;
        let continues = matches!(result, Ok(Ok(_)));
        Some((result, continues.then_some((peer, input))))
    }))
}

/// Sends one heartbeat. The stream is kept for reuse only after a successful response. Cancellation
/// drops the stream, so that a later heartbeat cannot receive a stale response.
async fn exchange(
    peer: &mut Peer,
    request: &AppendEntriesRequest<TypeConfig>,
    timeout: Duration,
) -> AppendResult {
    let heartbeat_stream = peer.heartbeat_stream.take().and_then(HeartbeatStream::if_idle);
    let exchanged = tokio::time::timeout(timeout, async {
        let mut heartbeat_stream = match heartbeat_stream {
            Some(heartbeat_stream) => heartbeat_stream,
            None => HeartbeatStream::open(peer).await?,
        };
        let response = heartbeat_stream.exchange(append_to_proto(request, true)).await?;
        Ok((heartbeat_stream, response))
    });
    let (heartbeat_stream, response) =
        exchanged.await.unwrap_or_else(|_| Err(unreachable("the peer did not answer in time")))?;
    peer.peers.full_disk_peers.record(peer.member.id, &response)?;
    let result = append_result_from_proto(response).map_err(bad_response)?;
    let term = request.vote.leader_id.term;
    let result = peer.peers.acknowledged.validate(peer.member.id, term, result)?;
    // The peer closes the stream after any response other than success.
    peer.heartbeat_stream = result.is_ok().then_some(heartbeat_stream);
    Ok(result)
}

/// An open append stream with no request in flight. Dropping it cancels it on both sides.
pub(super) struct HeartbeatStream {
    requests: mpsc::Sender<v1::AppendRequest>,
    responses: tonic::Streaming<v1::AppendResponse>,
    round_trips: metrics::Histogram,
}

impl HeartbeatStream {
    async fn open(peer: &mut Peer) -> Result<Self, RPCError<TypeConfig>> {
        let (requests, receiver) = mpsc::channel(IN_FLIGHT_MAX);
        let (mut client, request) =
            peer.prepare_request(ReceiverStream::new(receiver)).map_err(rpc_error)?;
        let responses =
            peer.check_rejection(client.append(request)).await.map_err(rpc_error)?.into_inner();
        let round_trips =
            metrics::histogram!(PEER_ROUND_TRIP_SECONDS, "peer" => peer.member.id.to_string());
        Ok(Self { requests, responses, round_trips })
    }

    /// Returns the stream if it is still open and has no pending response. This detects a stopped
    /// peer before a heartbeat is lost on it.
    fn if_idle(mut self) -> Option<Self> {
        let is_idle = self.responses.message().now_or_never().is_none();
        is_idle.then_some(self)
    }

    async fn exchange(
        &mut self,
        message: v1::AppendRequest,
    ) -> Result<v1::AppendResponse, RPCError<TypeConfig>> {
        let started_at = SystemClock.monotonic();
        // If the stream has ended, the response side reports the reason.
        self.requests.send(message).await.ok();
        let response = self.responses.message().await.map_err(rpc_error)?;
        self.round_trips.record(SystemClock.monotonic().saturating_sub(started_at));
        response.ok_or_else(|| unreachable("the peer closed the stream"))
    }
}

#[cfg(test)]
mod tests;
