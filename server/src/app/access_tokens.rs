//! Finds the access token of a signed E2B link on the server that issued it.

use std::{sync::Arc, time::Duration};

use boss_gateway::compat::AccessTokens;
use boss_proto::peer::v1::SignedLink;
use boss_raft::Handle;
use boss_server_registry::writes::Peers;
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};

/// How long to wait for a server to match a link against its tokens.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates this server's token store, which falls back to the other servers.
pub(super) fn new(raft: Handle, peers: Peers) -> Arc<AccessTokens> {
    Arc::new(AccessTokens::with_peers(move |link| {
        find_on_peers(raft.clone(), peers.clone(), link).boxed()
    }))
}

async fn find_on_peers(raft: Handle, peers: Peers, link: SignedLink) -> Option<String> {
    let mut lookups = FuturesUnordered::new();
    for member in raft.members() {
        if member.id != raft.server_id()
            && let Ok(mut client) = peers.client(member.id)
        {
            let link = link.clone();
            let lookup = async move { client.find_access_token(link).await };
            lookups.push(tokio::time::timeout(LOOKUP_TIMEOUT, lookup));
        }
    }
    while let Some(result) = lookups.next().await {
        if let Ok(Ok(response)) = result
            && !response.get_ref().access_token.is_empty()
        {
            return Some(response.into_inner().access_token);
        }
    }
    None
}
