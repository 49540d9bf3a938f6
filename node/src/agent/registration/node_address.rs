//! Finds the address at which other nodes reach this one, and follows its changes.

use std::{net::IpAddr, time::Duration};

use boss_base::tasks::{OnExit, Tasks};
use boss_client::{Client, Endpoint};
use boss_node_host::machine;
use boss_node_network::uplink_address;
use tokio::sync::watch;

/// Polls, because there is no notification when a name starts to resolve.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The interval between checks that the machine still has the address.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Returns a receiver of the node's address. After a boot, the network or the resolver may come up
/// later than the agent, so this waits for them. The address is `None` only if the agent is stopped
/// meanwhile.
pub(crate) async fn follow(
    configured: Option<IpAddr>,
    client: &Client,
    tasks: &Tasks,
) -> watch::Receiver<Option<IpAddr>> {
    if let Some(address) = configured {
        if !boss_node_network::is_local_address(address) {
            tracing::warn!(%address, "network.node_ip is not an address of this machine, which is only correct behind NAT");
        }
        return watch::channel(configured).1;
    }
    let token = tasks.token();
    let first = token.run_until_cancelled(wait_for_address(client, tasks)).await;
    let (sender, address) = watch::channel(first);
    let client = client.clone();
    let blocking_tasks = tasks.clone();
    let following = async move {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let current = *sender.borrow();
            // A loopback address may be replaced once the servers' advertised addresses are known.
            if current
                .is_some_and(|ip| !ip.is_loopback() && boss_node_network::is_local_address(ip))
            {
                continue;
            }
            if let Some(address) =
                find(&client, &blocking_tasks).await.filter(|ip| Some(*ip) != current)
            {
                tracing::info!(%address, "the node's address has changed");
                sender.send_replace(Some(address));
            }
        }
    };
    tasks.spawn("node address", OnExit::Log, async move {
        let _: Option<()> = token.run_until_cancelled_owned(following).await;
    });
    address
}

async fn wait_for_address(client: &Client, tasks: &Tasks) -> IpAddr {
    let mut has_warned = false;
    loop {
        if let Some(address) = find(client, tasks).await {
            return address;
        }
        if !std::mem::replace(&mut has_warned, true) {
            tracing::warn!("waiting for a server whose name resolves and that has a route");
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn find(client: &Client, tasks: &Tasks) -> Option<IpAddr> {
    let servers = client.servers();
    let find = move || {
        machine::node_address(
            &servers.iter().map(Endpoint::as_str).collect::<Vec<_>>(),
            uplink_address,
        )
    };
    tasks.run_blocking("node address", find).await.ok().flatten()
}
