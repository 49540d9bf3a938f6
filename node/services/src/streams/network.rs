//! The interface from streams to the node's network: the addresses of pods, their egress logs, and
//! the confirmation that changed rules are in force.

use std::{io, net::IpAddr};

use boss_client::tunnel::{Incoming, Refusal};
use boss_proto::{ids::Uid, streams::EgressLog, v1};
use prost::Message;
use tokio::sync::watch;

use super::{
    Error, StreamContext, StreamFuture,
    router::{StreamCall, box_handler, unknown_path},
};
use crate::{agent::credentials::Credentials, network::Networks};

const ENTRIES_PER_MESSAGE: usize = 256;

/// The network of this node.
#[derive(Clone)]
pub struct NodeNetwork {
    /// The networks of its pods.
    pub networks: Networks,
    pub(crate) credentials: Credentials,
    /// The node's own address.
    pub address: watch::Receiver<Option<IpAddr>>,
}

impl NodeNetwork {
    /// Returns the addresses of a pod, or the node's address if the pod has no network of its own.
    pub(super) fn pod_addresses(&self, pod: &Uid) -> Vec<IpAddr> {
        match self.networks.addresses(pod) {
            Some(addresses) => vec![addresses.v4.into(), addresses.v6.into()],
            None => Vec::from_iter(*self.address.borrow()),
        }
    }
}

/// Answers `/claims/UID` once the pod's network policies are in force.
pub(super) async fn confirm_claim(request: Incoming, context: &StreamContext) {
    let Some(network) = &context.network else { return request.refuse(&unknown_path()) };
    let pod = Uid::from(request.path().split('/').nth(2).unwrap_or_default());
    match network.networks.enforce_claim(&pod).await {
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
        if request.member_address != 0 {
            return network.networks.accept_member(&uid, request.member_address).await;
        }
        let pod = network.networks.desired(&uid, request.generation).await;
        network.credentials.sync(&pod).await.map_err(io::Error::other)?;
        network.networks.update(&uid).await?;
        network.networks.enforce_groups(&pod).await
    }))
}

/// Sends the pod's egress log.
pub(super) fn egress_log(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let network = call.context.network.clone();
    let uid = Uid::from(call.pod_uid);
    let output = call.channels.output::<EgressLog>();
    Ok(box_handler(async move {
        let Some(network) = network else { return Ok::<_, io::Error>(()) };
        let entries = network.networks.egress_log(uid).await?;
        for part in entries.chunks(ENTRIES_PER_MESSAGE) {
            let part = v1::EgressLog { entries: part.to_vec() };
            output.send(&part).await.map_err(io::Error::other)?;
        }
        Ok(())
    }))
}
