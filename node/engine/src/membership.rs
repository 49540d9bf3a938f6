//! Delays the start of a member of network groups until the nodes of the other members accept its
//! packets. Otherwise they would drop the first ones.

use std::time::Duration;

use boss_client::Client;
use boss_node_network::Networks;
use boss_proto::{
    ids::Uid,
    network_groups,
    v1::{self, sandboxes_client::SandboxesClient},
};
use tokio::time::timeout;
use tonic::Status;

use super::{messages::Progress, sandbox_tasks::Reply};

/// After this time the pod starts anyway, because a server or a node may be unreachable.
const TIMEOUT: Duration = Duration::from_secs(3);
/// After this time the members are listed again, because one of them may have exited.
const RELIST_DELAY: Duration = Duration::from_millis(250);

/// Reports the address of a prepared pod, and waits until it can reach the other members.
pub(super) async fn announce(client: &Client, networks: &Networks, pod: &v1::Pod, reply: &Reply) {
    let Some(metadata) = &pod.metadata else { return };
    if network_groups::of(pod).is_empty() || !networks.has_peers() {
        return;
    }
    reply.report(Progress::Preparing("joining its network groups".to_owned())).await;
    let confirmed = timeout(TIMEOUT, Box::pin(confirm(client, networks, metadata))).await;
    if !matches!(confirmed, Ok(Ok(()))) {
        tracing::info!(pod = %metadata.uid, ?confirmed, "network group membership not confirmed");
    }
}

async fn confirm(client: &Client, networks: &Networks, pod: &v1::ObjectMeta) -> Result<(), Status> {
    let uid = Uid::from(&*pod.uid);
    let Some(addresses) = networks.addresses(&uid) else { return Ok(()) };
    let sandbox = v1::SandboxReference {
        namespace: pod.namespace.clone(),
        name: pod.name.clone(),
        uid: pod.uid.clone(),
    };
    let request =
        v1::ConfirmMembershipRequest { sandbox: Some(sandbox), address: addresses.v4.to_bits() };
    let session = client.session();
    let mut server = SandboxesClient::new(session.connection());
    loop {
        let response = server.confirm_membership(session.request(request.clone())).await?;
        let members = response.into_inner().member_addresses;
        if let Ok(enforced) = timeout(RELIST_DELAY, networks.reach_members(&uid, &members)).await {
            return Ok(enforced?);
        }
    }
}
