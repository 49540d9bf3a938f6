//! One node's stream of rules. It has no queue: a node that reads slowly gets fewer, larger
//! updates.

use std::{collections::BTreeMap, sync::Arc};

use boss_proto::{
    ids::NodeName,
    kind::Kind,
    v1::{AddressAlias, AddressGroup, NetworkRulesUpdate, StaleNodes},
};
use boss_raft::WatchError;
use boss_raft_state::{View, WatchFilter};
use boss_server_access::error::Error;
use boss_server_objects::network_policy::peers::Member;
use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, pending, select_all},
    stream::{self, BoxStream},
};
use tonic::Status;

use super::{
    Sources,
    feed::Feed,
    peer_feed::PeerFeed,
    shared::{Subscription, Watchers},
    stale::StaleQuery,
};

pub(super) struct NodeStream {
    sources: Arc<Sources>,
    feed: Feed,
    peers: Option<PeerFeed>,
    first: Option<NetworkRulesUpdate>,
    watchers: Watchers,
    groups: BTreeMap<u32, TrackedQuery<Vec<Member>>>,
    /// Subscribed while other nodes may have rules with the addresses of this one.
    stale: Option<TrackedQuery<StaleNodes>>,
}

/// A subscription to a shared query, with the result last sent to the node.
struct TrackedQuery<A> {
    subscription: Subscription<A>,
    sent: Option<Arc<A>>,
}

impl<A: Send + Sync> TrackedQuery<A> {
    fn new(subscription: Subscription<A>) -> Self {
        Self { subscription, sent: None }
    }

    /// Returns the current result unless it was already sent. Waits only for the first result.
    async fn take_unsent(&mut self) -> Option<Arc<A>> {
        let current = self.subscription.wait_for(Option::is_some).await.ok()?.clone()?;
        let before = self.sent.replace(Arc::clone(&current));
        before.is_none_or(|before| !Arc::ptr_eq(&before, &current)).then_some(current)
    }

    fn changed(&mut self) -> BoxFuture<'_, ()> {
        async {
            if self.subscription.changed().await.is_err() {
                pending::<()>().await;
            }
        }
        .boxed()
    }
}

impl NodeStream {
    /// Opens the stream. It ends with an error when this server stops or loses contact with the
    /// leader.
    pub(super) fn open(
        sources: Arc<Sources>,
        node: NodeName,
        peers: Option<PeerFeed>,
        view: &View,
    ) -> BoxStream<'static, Result<NetworkRulesUpdate, Status>> {
        let pods = WatchFilter { node: Some(node.clone()), ..WatchFilter::in_kind(Kind::Pod) };
        let watch_filters = vec![pods, WatchFilter::in_kind(Kind::NetworkPolicy)];
        let watchers = Watchers::new(&sources.handle, watch_filters, view);
        let (feed, first) = Feed::new(node, view);
        let reads = sources.reads.clone();
        let stopping = sources.tasks.token();
        let end = async move { stopping.run_until_cancelled(reads.lost_contact()).await };
        let groups = BTreeMap::new();
        let this = Self { sources, feed, peers, first: Some(first), watchers, groups, stale: None };
        let updates = stream::unfold(this, |mut this| async move {
            let update = this.next().await.ok()?;
            Some((Ok(update), this))
        });
        let error = Error::Unavailable(
            "this server is stopping or has lost contact with the leader".to_owned(),
        );
        updates.take_until(end).chain(stream::once(async { Err(error.into()) })).boxed()
    }

    async fn next(&mut self) -> Result<NetworkRulesUpdate, WatchError> {
        if let Some(first) = self.first.take() {
            return Ok(self.complete_update(first).await);
        }
        loop {
            self.changed().await?;
            let update = {
                let view = self.sources.handle.view();
                let events = self.watchers.take(&view)?;
                self.feed.update(&view, events.iter().map(|event| &**event))
            };
            let update = self.complete_update(update).await;
            if update != NetworkRulesUpdate::default() {
                return Ok(update);
            }
            tokio::task::yield_now().await;
        }
    }

    async fn changed(&mut self) -> Result<(), WatchError> {
        let groups = self.groups.values_mut().map(TrackedQuery::changed);
        let stale = self.stale.iter_mut().map(TrackedQuery::changed);
        let queries = select_all(groups.chain(stale).chain([pending().boxed()]));
        let peers =
            self.peers.as_mut().map_or_else(|| pending().boxed(), |feed| feed.changed().boxed());
        tokio::select! {
            result = self.watchers.changed() => result,
            () = peers => Ok(()),
            _ = queries => Ok(()),
        }
    }

    /// Adds the query results and directory changes that the node has not been sent.
    async fn complete_update(&mut self, mut update: NetworkRulesUpdate) -> NetworkRulesUpdate {
        self.groups.retain(|id, _| !update.removed_group_ids.contains(id));
        for (id, peer) in self.feed.groups() {
            let subscribe = || TrackedQuery::new(self.sources.peers.subscribe(peer));
            self.groups.entry(*id).or_insert_with(subscribe);
        }
        for (id, tracked) in &mut self.groups {
            update.groups.extend(tracked.take_unsent().await.map(|members| group(*id, &members)));
        }
        update.stale_nodes = if self.feed.has_addresses_in_rules() {
            let subscribe = || TrackedQuery::new(self.sources.stale.subscribe(&StaleQuery));
            self.stale.get_or_insert_with(subscribe).take_unsent().await.map(Arc::unwrap_or_clone)
        } else {
            self.stale.take().map(|_| StaleNodes::default())
        };
        if let Some(peers) = &mut self.peers {
            let view = self.sources.handle.view();
            update.peers = peers.update(&view, self.feed.node().as_str(), self.feed.namespaces());
        }
        update
    }
}

pub(super) fn group(id: u32, members: &[Member]) -> AddressGroup {
    let addresses = members.iter().map(|(address, ..)| *address).collect();
    let ports = members.iter().map(|(_, port, _)| *port).filter(|port| *port != 0).collect();
    let aliases = members.iter().flat_map(|(address, _, names)| {
        names.iter().map(|name| AddressAlias { name: name.clone(), address: *address })
    });
    AddressGroup { id, addresses, ports, aliases: aliases.collect() }
}
