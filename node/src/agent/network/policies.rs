//! Follows the network policies of this node's pods, from whichever server answers.

use std::{convert::Infallible, sync::Arc, time::Duration};

use boss_base::{
    backoff::Backoff,
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_client::{Client, Session};
use boss_proto::v1::{WatchNetworkRulesRequest, network_rules_client::NetworkRulesClient};
use tonic::{Code, Status};

use crate::network::Networks;

const RETRY_FIRST: Duration = Duration::from_millis(50);
/// New pods wait for it.
const RETRY_MAX: Duration = Duration::from_secs(2);
/// For a server to confirm that its registry is current.
const OPEN_MAX: Duration = Duration::from_secs(5);
/// A policy may name every pod of the cluster.
const UPDATE_BYTES_MAX: usize = 256 << 20;

/// Must be called before any pod asks for a network.
pub(crate) fn start(client: &Client, networks: &Networks, clock: &Arc<dyn Clock>, tasks: &Tasks) {
    networks.await_policies();
    let (client, networks, clock) = (client.clone(), networks.clone(), Arc::clone(clock));
    let token = tasks.token();
    tasks.spawn("network policies", OnExit::Log, async move {
        tokio::select! {
            () = token.cancelled() => {}
            () = networks.keep_policies() => {}
            () = follow(&client, &networks, &*clock) => {}
        }
    });
}

async fn follow(client: &Client, networks: &Networks, clock: &dyn Clock) {
    let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
    loop {
        let session = client.session();
        let began = clock.monotonic();
        let Err(status) = receive(&session, networks, clock).await;
        if clock.monotonic().saturating_sub(began) > OPEN_MAX {
            backoff.reset();
        }
        match status.filter(|status| status.code() == Code::Unimplemented) {
            // No policy can be stored until that server is upgraded.
            Some(_) => networks.do_without_policies(),
            None => {
                networks.await_policies();
                session.mark_bad();
            }
        }
        tokio::time::sleep(backoff.next_delay(clock)).await;
    }
}

/// Until the stream ends; the error has the server's reason, if there is one.
async fn receive(
    session: &Session,
    networks: &Networks,
    clock: &dyn Clock,
) -> Result<Infallible, Option<Status>> {
    let mut client =
        NetworkRulesClient::new(session.connection()).max_decoding_message_size(UPDATE_BYTES_MAX);
    let opening = client.watch(session.request(WatchNetworkRulesRequest::default()));
    let mut updates = tokio::time::timeout(OPEN_MAX, opening).await.or(Err(None))??.into_inner();
    let mut is_first = true;
    while let Some(update) = updates.message().await? {
        networks.learn_policies(update, std::mem::take(&mut is_first), clock.unix_seconds());
    }
    Err(None)
}
