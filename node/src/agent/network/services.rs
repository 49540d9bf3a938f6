//! Watches the cluster's Services, and passes them to the node's networks.

use std::net::SocketAddr;

use boss_base::tasks::{OnExit, Tasks};
use boss_client::{Client, Endpoint, Informer, Query};
use boss_node_network::Networks;
use boss_proto::{object::Resource, v1::Service};
use tokio::{net::lookup_host, sync::watch};

use crate::agent::NodeClaimed;

pub(in crate::agent) fn start(
    client: &Client,
    networks: &Networks,
    tasks: &Tasks,
    claimed: NodeClaimed,
) {
    networks.mark_services_unknown();
    let mut services = Informer::<Service>::start(client, Query::all(Service::KIND), tasks);
    let networks = networks.clone();
    spawn_cancellable("services", tasks, async move {
        // Rules outlive their agent. An agent that never claims the node must install none, or they
        // would route node ports to stale endpoints forever.
        if claimed.await.is_err() {
            return;
        }
        // The previous agent's rules stay in effect until the list is complete.
        services.synced().await;
        loop {
            networks.set_services(services.list()).await;
            services.changed().await;
        }
    });
}

/// Routes `kubernetes.default` to the server of each new session, which is known to work.
pub(crate) fn follow_session(
    networks: &Networks,
    tasks: &Tasks,
) -> watch::Sender<Option<Endpoint>> {
    let (connected, mut servers) = watch::channel(None::<Endpoint>);
    let networks = networks.clone();
    spawn_cancellable("API service", tasks, async move {
        while servers.changed().await.is_ok() {
            let Some(server) = servers.borrow_and_update().clone() else { continue };
            let mut addresses = lookup_host(server.as_str()).await.into_iter().flatten();
            match addresses.find(SocketAddr::is_ipv4) {
                Some(SocketAddr::V4(address)) => networks.set_api_server(address).await,
                _ => {
                    tracing::warn!(%server, "cannot route kubernetes.default to a server without an IPv4 address")
                }
            }
        }
    });
    connected
}

fn spawn_cancellable(
    name: &'static str,
    tasks: &Tasks,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let token = tasks.token();
    tasks.spawn(name, OnExit::Log, async move {
        token.run_until_cancelled_owned(work).await;
    });
}
