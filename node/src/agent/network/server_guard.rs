//! Blocks pods from the ports of the cluster's servers, following membership changes.

use std::collections::BTreeSet;

use boss_base::tasks::{OnExit, Tasks};
use boss_client::{Client, Endpoint};
use boss_node_network::{Networks, Servers};
use boss_proto::v1::Member;
use tokio::sync::watch;

/// Spawns a task that updates the blocked addresses whenever the servers change.
pub(crate) fn start(
    client: &Client,
    mut endpoints: watch::Receiver<Vec<Endpoint>>,
    networks: &Networks,
    tasks: &Tasks,
) {
    let client = client.clone();
    let networks = networks.clone();
    let token = tasks.token();
    tasks.spawn("server guard", OnExit::Log, async move {
        while let Some(Ok(())) = token.run_until_cancelled(endpoints.changed()).await {
            match client.members().await {
                Ok(response) => networks.set_servers(servers(&response.members).await).await,
                Err(error) => {
                    tracing::debug!(%error, "cannot list the addresses of the cluster's servers")
                }
            }
        }
    });
}

async fn servers(members: &[Member]) -> Servers {
    let mut servers = Servers::default();
    for member in members {
        for (address, addresses) in
            [(&member.api_address, &mut servers.api), (&member.peer_address, &mut servers.peers)]
        {
            // A name that does not resolve here is unreachable for pods too.
            let resolved = tokio::net::lookup_host(address.as_str()).await;
            addresses.extend(resolved.into_iter().flatten().collect::<BTreeSet<_>>());
        }
    }
    servers
}
