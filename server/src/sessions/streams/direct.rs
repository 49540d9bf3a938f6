//! Has an agent dial this server for a tunnel although another server holds its session. The order travels in the tunnel that
//! the other server relays.

use std::sync::Arc;

use boss_client::tunnel::{DIRECT_PATH, Dialer, Stream};
use boss_proto::{streams::Tunnel, v1::to_node};
use bytes::Bytes;
use futures_util::{StreamExt, stream::BoxStream};
use prost::Message;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{Holder, Streams, Wanted, own_connection::Outcome, read};
use crate::sessions::{Sessions, table::Session};

impl Sessions {
    /// `streams` is where the agent's answer is looked up. The returned stream of the relayed tunnel has carried the order.
    pub(in crate::sessions) async fn call_directly(
        &self,
        relayed: Dialer,
        streams: Arc<Streams>,
        input: BoxStream<'static, Bytes>,
    ) -> Option<(BoxStream<'static, Result<Bytes, Status>>, Stream)> {
        // Room for the order, and for the slot that every stream reserves.
        let (outbound, mut orders) = mpsc::channel(2);
        let superseded = CancellationToken::new();
        let session = Session { id: 0, outbound, streams, purposes: Vec::new().into(), superseded };
        let wanted = Wanted::new::<Tunnel>(&(), Holder::default());
        let input = input.map(|bytes| bytes.encode_to_vec().into()).boxed();
        let call = async { session.call(&wanted, input, self.here()).await.map_err(drop) };
        let order = async {
            let order = orders.recv().await.and_then(|order| order.ok()?.body);
            let Some(to_node::Body::OpenStream(order)) = order else { return Err(()) };
            let order = order.encode_to_vec();
            let length = u32::try_from(order.len()).map_err(drop)?.to_be_bytes();
            let head = [&length[..], &order[..]].concat().into();
            relayed.open(DIRECT_PATH, head).await.map_err(drop)?.map_err(drop)
        };
        match tokio::try_join!(call, order).ok()? {
            (Outcome::Answered(output), carrier) => {
                Some((output.map(|message| read::<Tunnel>(message?)).boxed(), carrier))
            }
            (Outcome::NotReached(_), _) => None,
        }
    }
}
