//! Reads and stores the nodes' parts of sandbox records. Performs no authorization.

mod evacuation;

use std::{sync::Arc, time::Duration};

use boss_client::tunnel::quota::StreamHolder;
use boss_proto::{
    history::{ReadRecord, StoreRecords},
    ids::NodeName,
    kind::Kind,
    node_groups,
    streams::Purpose,
    v1,
};
use boss_raft_state::View;
use boss_server_objects::{fnv1a, nodes::is_ready};
use futures_util::{
    StreamExt,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};

use super::Sessions;

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of nodes that are offered a copy, one after the other.
const STORE_ATTEMPTS: usize = 2;
/// The number of nodes that are searched for a copy. Nodes that have joined since may rank higher.
const SEARCHED_NODES_MAX: usize = 64;

impl Sessions {
    /// Copies the records of a node to another one. Returns false if there is one, but that failed.
    pub async fn copy_records(
        self: &Arc<Self>,
        view: &View,
        source: &str,
        batch: &v1::ReplicateRecordsRequest,
    ) -> bool {
        let nodes = replica_nodes(view, source);
        for node in nodes.iter().take(STORE_ATTEMPTS) {
            if self.call_node::<StoreRecords>(node, "", batch).await.is_some() {
                return true;
            }
        }
        nodes.is_empty()
    }

    /// Returns a pod's record from its own node, or else from one that has a copy.
    pub async fn read_record(
        self: &Arc<Self>,
        view: &View,
        caller_uid: &str,
        request: &v1::ReadPodRecordRequest,
    ) -> Option<v1::PodRecord> {
        let mut found =
            match self.call_node::<ReadRecord>(&request.node_name, caller_uid, request).await {
                Some(record) if record.is_some() || request.exists => return record,
                _ => None,
            };
        let nodes = replica_nodes(view, &request.node_name);
        let (likely, others) = nodes.split_at(nodes.len().min(STORE_ATTEMPTS));
        for group in [likely, others] {
            let mut calls = FuturesUnordered::new();
            for node in group {
                calls.push(self.call_node::<ReadRecord>(node, caller_uid, request));
            }
            while let Some(response) = calls.next().await {
                match response.flatten() {
                    Some(record) if record.is_final => return Some(record),
                    record => found = found.or(record),
                }
            }
        }
        found
    }

    /// Returns the node's first message, if it sends one, or `None` if the call fails.
    fn call_node<'a, P: Purpose>(
        self: &'a Arc<Self>,
        node: &str,
        caller_uid: &str,
        request: &'a P::Request,
    ) -> BoxFuture<'a, Option<Option<P::FromNode>>> {
        let node = NodeName::from(node);
        let holder = StreamHolder { caller_uid: caller_uid.to_owned(), ..StreamHolder::default() };
        let call = Box::pin(async move {
            let opened = self.stream::<P>(&node, holder, request, stream::empty().boxed());
            opened.await.ok()?.next().await.transpose().ok()
        });
        Box::pin(async move { tokio::time::timeout(CALL_TIMEOUT, call).await.ok().flatten() })
    }
}

/// Ranks the other Ready nodes by rendezvous hashing, so that a reader needs no index of copies.
/// Members of node groups come last, because an autoscaler removes them.
fn replica_nodes(view: &View, source: &str) -> Vec<String> {
    let mut nodes = Vec::new();
    for record in view.list(Kind::Node, None) {
        let name = record.key.name.as_str();
        if name != source && record.node().is_some_and(is_ready) {
            // The hash must be the same in every release.
            let rank = fnv1a(&[name, source]);
            let is_temporary = record.metadata().labels.contains_key(node_groups::LABEL);
            nodes.push((is_temporary, rank, name));
        }
    }
    if nodes.len() > SEARCHED_NODES_MAX {
        nodes.select_nth_unstable(SEARCHED_NODES_MAX);
        nodes.truncate(SEARCHED_NODES_MAX);
    }
    nodes.sort_unstable();
    nodes.into_iter().map(|(_, _, name)| name.to_owned()).collect()
}
