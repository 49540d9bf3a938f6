//! Watches the network policies of this node's pods, and the other nodes, on any server that
//! responds.

use std::{convert::Infallible, sync::Arc, time::Duration};

use boss_base::{
    backoff::Backoff,
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_client::{Client, Session};
use boss_node_network::Networks;
use boss_proto::{
    ids::NodeName,
    v1::{NetworkRulesUpdate, WatchNetworkRulesRequest, network_rules_client::NetworkRulesClient},
};
use tonic::{Code, Status, Streaming, body::Body, client::GrpcService};

use super::peers::Peers;

const BACKOFF_INITIAL: Duration = Duration::from_millis(50);
/// Kept short because new pods wait for the stream.
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The timeout for opening the stream, during which the server confirms that its registry is
/// current.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Large because a policy may select every pod of the cluster.
const UPDATE_BYTES_MAX: usize = 256 << 20;

/// Spawns the watch. Must be called before any pod requests a network.
pub(crate) fn start(
    node: &NodeName,
    client: &Client,
    networks: &Networks,
    clock: &Arc<dyn Clock>,
    tasks: &Tasks,
) {
    networks.require_policies();
    let client = client.clone();
    let networks = networks.clone();
    let clock = Arc::clone(clock);
    let node = node.clone();
    let token = tasks.token();
    let parent = tasks.clone();
    tasks.spawn("network policies", OnExit::Log, async move {
        let peers = Peers::default();
        tokio::select! {
            () = token.cancelled() => {}
            () = networks.run_policy_sync() => {}
            () = peers.run(node.as_str(), &client, &networks, &*clock, &parent) => {}
            () = follow(&client, &networks, &peers, &*clock) => {}
        }
    });
}

async fn follow(client: &Client, networks: &Networks, peers: &Peers, clock: &dyn Clock) {
    let mut backoff = Backoff::new(BACKOFF_INITIAL, BACKOFF_MAX);
    loop {
        client.pause_over().await;
        let session = client.session();
        let started_at = clock.monotonic();
        let Err(status) = receive(&session, networks, peers, clock).await;
        if clock.monotonic().saturating_sub(started_at) > OPEN_TIMEOUT {
            backoff.reset();
        }
        match status.filter(|status| status.code() == Code::Unimplemented) {
            // The server predates network policies, so none can exist until it is upgraded.
            Some(_) => {
                networks.disable_policies();
                peers.fall_back_to_nodes();
            }
            None => {
                networks.require_policies();
                session.mark_bad();
            }
        }
        tokio::time::sleep(backoff.next_delay(clock)).await;
    }
}

/// Receives updates until the stream ends. The error holds the server's status, if any.
async fn receive(
    session: &Session,
    networks: &Networks,
    peers: &Peers,
    clock: &dyn Clock,
) -> Result<Infallible, Option<Status>> {
    let mut updates = open(session, session.connection()).await?;
    let mut is_first = true;
    while let Some(mut update) = updates.message().await? {
        match update.peers.take() {
            Some(update) => peers.apply_update(update, is_first).await,
            None if is_first => peers.fall_back_to_nodes(),
            None => {}
        }
        if is_first || update != NetworkRulesUpdate::default() {
            networks.update_policies(update, std::mem::take(&mut is_first), clock.unix_seconds());
        }
    }
    Err(None)
}

/// Opens the stream of this node's rules and peers. The error holds the server's status, if any.
pub(crate) async fn open(
    session: &Session,
    connection: impl GrpcService<Body, ResponseBody = Body>,
) -> Result<Streaming<NetworkRulesUpdate>, Option<Status>> {
    let mut client =
        NetworkRulesClient::new(connection).max_decoding_message_size(UPDATE_BYTES_MAX);
    let request = WatchNetworkRulesRequest { with_peers: true, supports_encryption: true };
    let opening = client.watch(session.request(request));
    Ok(tokio::time::timeout(session.stretch(OPEN_TIMEOUT), opening)
        .await
        .or(Err(None))??
        .into_inner())
}
