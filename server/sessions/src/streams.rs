//! The connections that agents dial to carry tunnels, whichever server holds the node's session.
//! Their messages are opaque bytes except at the two ends. Performs no authorization.

mod between_servers;
mod dedicated;
mod direct;
mod table;

use boss_proto::{
    ids::NodeName,
    peer::v1::ForwardedStreamOpening,
    streams::{Purpose, Tunnel},
    v1::StreamStart,
};
use boss_server_access::error::Error;
use bytes::Bytes;
use futures_util::{StreamExt, stream::BoxStream};
use prost::Message;
use tonic::Status;

use self::dedicated::ServerEndpoint;
pub(super) use self::table::Streams;
use super::{Sessions, calls::decode_response, table::Session};

/// The capacity of a session's outbound channel. Each open tunnel reserves a slot for closing it.
pub(super) const OUTBOUND_MAX: usize = 512;

/// The encoded messages from the caller.
type Input = BoxStream<'static, Bytes>;
/// The encoded messages from the node. The stream ends normally only if the node has finished; any
/// other end is an error.
type Output = BoxStream<'static, Result<Bytes, Status>>;

fn tunnel_start() -> StreamStart {
    StreamStart { purpose: Tunnel::NAME.to_owned(), ..StreamStart::default() }
}

impl Sessions {
    /// Asks the agent for a tunnel that sends `input`, and returns the bytes that it receives.
    pub(super) async fn request_tunnel(
        &self,
        node: &NodeName,
        input: Input,
    ) -> Result<Output, Status> {
        let input = input.map(|bytes| bytes.encode_to_vec().into()).boxed();
        let output = match self.table.get(node) {
            Some(session) => self.open(&session, input).await?,
            None => self.open_remote(node, input).await?,
        };
        Ok(output.map(|message| decode_response::<Tunnel>(message?)).boxed())
    }

    /// Opens a tunnel for another server. It never forwards to a third server, so that stale session
    /// data cannot cause a loop.
    pub async fn forwarded_stream(
        &self,
        opening: ForwardedStreamOpening,
        input: BoxStream<'static, Bytes>,
    ) -> Result<BoxStream<'static, Result<Bytes, Status>>, Error> {
        let node = NodeName::new(opening.node_name);
        if opening.start.is_none_or(|start| start.purpose != Tunnel::NAME) {
            return Err(Error::Precondition(format!(
                "the agent of node {node} is too old: upgrade it"
            )));
        }
        let session = self.table.get(&node).ok_or_else(|| not_connected(&node))?;
        self.open(&session, input).await
    }

    async fn open(&self, session: &Session, input: Input) -> Result<Output, Error> {
        session.request_connection(input, self.local_endpoint()).await
    }

    fn local_endpoint(&self) -> ServerEndpoint {
        let id = self.deps.server_id;
        let members = self.deps.handle.members();
        let own_member = members.into_iter().find(|member| member.id == id);
        ServerEndpoint { id, address: own_member.map(|member| member.api).unwrap_or_default() }
    }
}

fn not_connected(node: &NodeName) -> Error {
    Error::Unavailable(format!(
        "node {node} is not connected to the control plane; try again when it is Ready"
    ))
}
