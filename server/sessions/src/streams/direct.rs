//! Makes an agent dial this server for a tunnel although another server holds its session. The dial
//! request travels in the tunnel that the other server relays.

use std::sync::Arc;

use boss_client::tunnel::{DIRECT_PATH, Dialer, Stream, frame_message};
use boss_proto::{streams::Tunnel, v1::to_node};
use bytes::Bytes;
use futures_util::{StreamExt, stream::BoxStream};
use prost::Message;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{Streams, decode_response};
use crate::{Sessions, table::Session};

impl Sessions {
    /// Requests a direct tunnel. The agent's connection is looked up in `streams`. Also returns the
    /// stream of the relayed tunnel that carried the request.
    pub(crate) async fn request_direct_tunnel(
        &self,
        relayed: Dialer,
        streams: Arc<Streams>,
        input: BoxStream<'static, Bytes>,
    ) -> Option<(BoxStream<'static, Result<Bytes, Status>>, Stream)> {
        // Capacity for the dial request, and for the slot that every stream reserves.
        let (outbound, mut sent) = mpsc::channel(2);
        let superseded = CancellationToken::new();
        let session = Session { id: 0, outbound, streams, superseded };
        let input = input.map(|bytes| bytes.encode_to_vec().into()).boxed();
        let call =
            async { session.request_connection(input, self.local_endpoint()).await.map_err(drop) };
        let deliver = async {
            let message = sent.recv().await.and_then(|result| result.ok()?.body);
            let Some(to_node::Body::OpenStream(open_stream)) = message else { return Err(()) };
            let head = frame_message(&open_stream);
            relayed.open(DIRECT_PATH, head).await.map_err(drop)?.map_err(drop)
        };
        let (output, carrier) = tokio::try_join!(call, deliver).ok()?;
        Some((output.map(|message| decode_response::<Tunnel>(message?)).boxed(), carrier))
    }
}
