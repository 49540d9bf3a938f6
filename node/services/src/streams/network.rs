//! The interface from streams to the node's network: the addresses of pods, their egress logs, and
//! the confirmation that changed rules are in force.

use std::{io, net::IpAddr};

use boss_client::tunnel::{Incoming, Refusal};
use boss_node_host::pod_network::Addresses;
use boss_proto::{ids::Uid, streams::EgressLog, v1};
use futures_util::future::BoxFuture;
use prost::Message;

use super::{
    Error, StreamContext, StreamFuture,
    router::{StreamCall, box_handler, unknown_path},
};

const ENTRIES_PER_MESSAGE: usize = 256;

/// The pod networks of this node, as far as the calls of the servers need them.
pub trait PodNetworks: Send + Sync {
    /// The addresses of a pod that has a network of its own.
    fn addresses(&self, pod: &Uid) -> Option<Addresses>;

    /// The address that the other pods share with the node.
    fn node_address(&self) -> Option<IpAddr>;

    /// Encodes the DNS answers that the pod has received, if any, for its snapshot.
    fn resolved_names(&self, pod: &Uid) -> Option<io::Result<Vec<u8>>>;

    /// Resolves once the network policies of a claimed pod are in force.
    fn enforce_claim<'a>(&'a self, pod: &'a Uid) -> BoxFuture<'a, io::Result<()>>;

    /// Resolves once the pod's rules are in force as requested.
    fn enforce(
        &self,
        pod: Uid,
        request: v1::EnforceNetworkRequest,
    ) -> BoxFuture<'_, io::Result<()>>;

    /// Reads the pod's egress log.
    fn egress_log(&self, pod: Uid) -> BoxFuture<'_, io::Result<Vec<v1::EgressLogEntry>>>;
}

/// Answers `/claims/UID` once the pod's network policies are in force.
pub(super) async fn confirm_claim(request: Incoming, context: &StreamContext) {
    let Some(network) = &context.network else { return request.refuse(&unknown_path()) };
    let pod = Uid::from(request.path().split('/').nth(2).unwrap_or_default());
    match network.enforce_claim(&pod).await {
        Ok(()) => request.confirm(),
        Err(error) => request.refuse(&Refusal::Failed(error.to_string())),
    }
}

/// Ends once the network rules of the requested generation of the pod are in force.
pub(super) fn enforce(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let request = v1::EnforceNetworkRequest::decode(call.request)?;
    let network = call.context.network.clone();
    let uid = Uid::from(call.pod_uid);
    let channels = call.channels;
    Ok(box_handler(async move {
        let _open = channels;
        let Some(network) = network else { return Ok(()) };
        network.enforce(uid, request).await
    }))
}

/// Sends the pod's egress log.
pub(super) fn egress_log(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let network = call.context.network.clone();
    let uid = Uid::from(call.pod_uid);
    let output = call.channels.output::<EgressLog>();
    Ok(box_handler(async move {
        let Some(network) = network else { return Ok::<_, io::Error>(()) };
        let entries = network.egress_log(uid).await?;
        for part in entries.chunks(ENTRIES_PER_MESSAGE) {
            let part = v1::EgressLog { entries: part.to_vec() };
            output.send(&part).await.map_err(io::Error::other)?;
        }
        Ok(())
    }))
}
