//! The connections that agents dial to carry tunnels, whichever server holds the node's session.
//! Their messages are opaque bytes except at the two ends. Performs no authorization.

mod between_servers;
mod dedicated;
mod direct;
mod legacy;
mod table;

use boss_client::tunnel::quota::STREAMS_TOTAL_MAX;
pub(super) use boss_client::tunnel::quota::StreamHolder;
use boss_proto::{
    ids::NodeName,
    peer::v1::ForwardedStreamOpening,
    streams::{Purpose, Tunnel},
    v1::StreamStart,
};
use bytes::Bytes;
use futures_util::{StreamExt, stream::BoxStream};
use prost::Message;
use tonic::Status;

use self::dedicated::{DialOutcome, ServerEndpoint};
pub(super) use self::{legacy::Part, table::Streams};
use super::{Sessions, calls::decode_response, table::Session};
use crate::error::Error;

/// The capacity of a session's outbound channel: for each stream its input window and its credit
/// messages, and a slot for closing it.
pub(super) const OUTBOUND_MAX: usize =
    (boss_proto::limits::EXEC_INPUT_WINDOW as usize + 3) * STREAMS_TOTAL_MAX;

/// The encoded messages from the caller.
type Input = BoxStream<'static, Bytes>;
/// The encoded messages from the node. The stream ends normally only if the node has finished; any
/// other end is an error.
type Output = BoxStream<'static, Result<Bytes, Status>>;

/// A request to open a stream.
struct StreamRequest {
    start: StreamStart,
    holder: StreamHolder,
}

impl StreamRequest {
    fn new<P: Purpose>(request: &P::Request, holder: StreamHolder) -> Self {
        let purpose = P::NAME.to_owned();
        let pod_uid = holder.pod_uid.clone();
        let request = request.encode_to_vec().into();
        Self { start: StreamStart { purpose, pod_uid, request }, holder }
    }
}

impl Sessions {
    /// Asks the agent for a tunnel that sends `input`, and returns the bytes that it receives.
    pub(super) async fn request_tunnel(
        &self,
        node: &NodeName,
        input: Input,
    ) -> Result<Output, Status> {
        self.open_dedicated::<Tunnel>(node, StreamHolder::default(), &(), input).await
    }

    async fn open_dedicated<P: Purpose>(
        &self,
        node: &NodeName,
        holder: StreamHolder,
        request: &P::Request,
        input: BoxStream<'static, P::ToNode>,
    ) -> Result<BoxStream<'static, Result<P::FromNode, Status>>, Status> {
        let stream_request = StreamRequest::new::<P>(request, holder);
        let input = input.map(|message| message.encode_to_vec().into()).boxed();
        let output = match self.table.get(node) {
            Some(session) => self.open(&session, stream_request, input).await?,
            None => self.open_remote(node, stream_request, input).await?,
        };
        Ok(output.map(|message| decode_response::<P>(message?)).boxed())
    }

    /// Opens a stream for another server, which has authorized the caller.
    pub async fn forwarded_stream(
        &self,
        opening: ForwardedStreamOpening,
        input: BoxStream<'static, Bytes>,
    ) -> Result<BoxStream<'static, Result<Bytes, Status>>, Error> {
        let ForwardedStreamOpening { node_name, start, caller_uid, namespace } = opening;
        let start = start.unwrap_or_default();
        let holder = StreamHolder { caller_uid, namespace, pod_uid: start.pod_uid.clone() };
        self.open_local(&NodeName::new(node_name), StreamRequest { start, holder }, input).await
    }

    /// Opens a stream through a local session. It never forwards to a third server, so that stale
    /// session data cannot cause a loop.
    async fn open_local(
        &self,
        node: &NodeName,
        request: StreamRequest,
        input: Input,
    ) -> Result<Output, Error> {
        let session = self.table.get(node).ok_or_else(|| not_connected(node))?;
        self.open(&session, request, input).await
    }

    async fn open(
        &self,
        session: &Session,
        request: StreamRequest,
        input: Input,
    ) -> Result<Output, Error> {
        let input = if session.purposes.contains(&request.start.purpose) {
            match session.request_connection(&request, input, self.local_endpoint()).await? {
                DialOutcome::Connected(output) => return Ok(output),
                DialOutcome::NotReached(input) => input,
            }
        } else {
            input
        };
        session.open_in_session(&request, input, &self.deps.tasks).await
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
