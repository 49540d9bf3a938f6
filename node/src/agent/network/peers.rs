//! Passes the other nodes to the pod network, from the peer tables that a server sends or, if the
//! server is too old for that, from all Node objects.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use boss_base::{clock::Clock, tasks::Tasks};
use boss_client::{Client, Informer, Query};
use boss_node_network::Networks;
use boss_proto::{
    object::Resource,
    v1::{
        NamespaceAddresses, NetworkEncryption, Node, NodeSpec, NodeStatus, ObjectMeta, PeerNode,
        PeerPods, PeerTable, PeersUpdate,
    },
};
use prost::Message;
use tokio::sync::watch;

/// How often the age of the WireGuard key is checked.
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Forwards peer updates to the pod network, batching updates that arrive quickly.
#[derive(Default)]
pub(super) struct Peers {
    source: watch::Sender<Source>,
    /// The number of updates that have been applied.
    applied: watch::Sender<u64>,
}

#[derive(Default)]
struct Source {
    tables: Tables,
    updates: u64,
    needs_objects: bool,
}

impl Peers {
    /// Applies an update. If it replaces a namespace's table, waits until that is in effect: the
    /// first pod of a namespace needs its peers from the start.
    pub(super) async fn apply_update(&self, update: PeersUpdate, is_first: bool) {
        let must_wait =
            update.namespaces.iter().any(|table| table.replaces && !table.rows.is_empty());
        self.source.send_modify(|source| {
            if is_first {
                source.tables = Tables::default();
            }
            source.tables.apply(update);
            source.updates += 1;
            source.needs_objects = false;
        });
        if must_wait {
            let updates = self.source.borrow().updates;
            // Cannot fail: `self` holds the sender.
            let _ = self.applied.subscribe().wait_for(|applied| *applied >= updates).await;
        }
    }

    /// Falls back to watching Node objects, because the server sends no tables.
    pub(super) fn fall_back_to_nodes(&self) {
        self.source.send_if_modified(|source| !std::mem::replace(&mut source.needs_objects, true));
    }

    /// Keeps the pod network's peers up to date. Never resolves.
    pub(super) async fn run(
        &self,
        node_name: &str,
        client: &Client,
        networks: &Networks,
        clock: &dyn Clock,
        tasks: &Tasks,
    ) {
        let mut source = self.source.subscribe();
        loop {
            let (needs_objects, updates) = {
                let source = source.borrow_and_update();
                (source.needs_objects, source.updates)
            };
            if needs_objects {
                let group = tasks.group();
                let _stop = group.token().drop_guard();
                let mut nodes = Informer::<Node>::start(client, Query::all(Node::KIND), &group);
                let mut has_source_changed = tokio::select! {
                    () = nodes.synced() => false,
                    _ = source.changed() => true,
                };
                while !has_source_changed {
                    networks.set_nodes(&nodes.list()).await;
                    has_source_changed = tokio::select! {
                        () = nodes.changed() => false,
                        _ = source.changed() => true,
                    };
                }
                continue;
            }
            let (encryption, published, nodes) = {
                let source = source.borrow();
                let tables = &source.tables;
                let own = tables.nodes.get(&tables.own_id);
                let published = own.map(|row| row.public_key.clone()).unwrap_or_default();
                (tables.encryption, published, tables.nodes(node_name))
            };
            if updates > 0 {
                // First, so that no unencrypted route is created.
                networks.set_encryption(encryption, &published, clock.unix_seconds()).await;
                networks.set_nodes(&nodes).await;
                self.applied.send_replace(updates);
            }
            while tokio::time::timeout(KEY_CHECK_INTERVAL, source.changed()).await.is_err() {
                if encryption.is_some() {
                    networks.set_encryption(encryption, &published, clock.unix_seconds()).await;
                }
            }
        }
    }
}

/// The rows that a server has sent, keyed by id.
#[derive(Default)]
struct Tables {
    own_id: u32,
    encryption: Option<NetworkEncryption>,
    nodes: BTreeMap<u32, PeerNode>,
    namespaces: BTreeMap<String, BTreeMap<u32, PeerPods>>,
}

impl Tables {
    fn apply(&mut self, update: PeersUpdate) {
        self.own_id = update.own_id;
        self.encryption = update.encryption;
        if let Some(table) = update.nodes {
            apply(&mut self.nodes, table, |row| row.id);
        }
        for table in update.namespaces {
            let rows = self.namespaces.entry(table.namespace.clone()).or_default();
            apply(rows, table, |row| row.id);
            rows.retain(|_, row| !row.runs.is_empty());
        }
        self.nodes.retain(|_, row| row.pod_cidr_length > 0 || !row.addresses.is_empty());
        self.namespaces.retain(|_, rows| !rows.is_empty());
    }

    /// Builds partial Node objects from the tables. Only this node gets a name.
    fn nodes(&self, node_name: &str) -> Vec<Arc<Node>> {
        let node = |row: &PeerNode| {
            let name = if row.id == self.own_id { node_name.to_owned() } else { String::new() };
            let first = Ipv4Addr::from_bits(row.pod_cidr_address);
            let range =
                (row.pod_cidr_length > 0).then(|| format!("{first}/{}", row.pod_cidr_length));
            let pods = self.namespaces.iter().filter_map(|(namespace, rows)| {
                let ips = addresses(&rows.get(&row.id)?.runs).map(|ip| ip.to_string()).collect();
                Some(NamespaceAddresses { namespace: namespace.clone(), ips })
            });
            let node_addresses = row.addresses.iter().filter_map(|octets| address(octets));
            Arc::new(Node {
                metadata: Some(ObjectMeta { name, ..ObjectMeta::default() }),
                spec: Some(NodeSpec {
                    pod_cidrs: range.into_iter().chain(row.additional_pod_cidrs.clone()).collect(),
                    ..NodeSpec::default()
                }),
                status: Some(NodeStatus {
                    addresses: node_addresses.map(|ip| ip.to_string()).collect(),
                    pod_addresses: pods.collect(),
                    wireguard_public_key: row.public_key.clone(),
                    ..NodeStatus::default()
                }),
                ..Node::default()
            })
        };
        self.nodes.values().map(node).collect()
    }
}

fn apply<R: Message + Default>(
    rows_by_id: &mut BTreeMap<u32, R>,
    table: PeerTable,
    id: fn(&R) -> u32,
) {
    if table.replaces {
        rows_by_id.clear();
    }
    let mut rows = table.rows;
    while let Ok(row) = R::decode_length_delimited(&mut rows) {
        rows_by_id.insert(id(&row), row);
    }
}

fn address(octets: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()
}

/// Decodes run-length encoded addresses. See `PeerPods.runs`.
fn addresses(runs: &[u32]) -> impl Iterator<Item = Ipv4Addr> {
    let mut end = 0_u32;
    let ranges = runs.as_chunks().0.iter().map(move |&[gap, length]| {
        let first = end.saturating_add(gap);
        end = first.saturating_add(length);
        first..end
    });
    ranges.flatten().map(Ipv4Addr::from_bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table<R: Message>(namespace: &str, replaces: bool, rows: &[R]) -> PeerTable {
        let rows: Vec<u8> = rows.iter().flat_map(R::encode_length_delimited_to_vec).collect();
        PeerTable { namespace: namespace.to_owned(), replaces, rows: rows.into() }
    }

    fn node(id: u32) -> PeerNode {
        let pod_cidr_address = Ipv4Addr::new(10, 208, 0, 0).to_bits() + id * 1_024;
        let addresses = vec![vec![192, 0, 2, u8::try_from(id).unwrap()].into()];
        PeerNode { id, pod_cidr_address, pod_cidr_length: 22, addresses, ..PeerNode::default() }
    }

    #[test]
    fn tables_yield_the_ranges_addresses_and_pods_of_nodes_until_rows_are_removed() {
        let mut tables = Tables::default();
        let pods = PeerPods { id: 2, runs: vec![node(2).pod_cidr_address + 2, 2, 5, 1] };
        let nodes = Some(table("", true, &[node(1), node(2), node(3)]));
        tables.apply(PeersUpdate {
            own_id: 1,
            nodes,
            namespaces: vec![table("web", true, &[pods])],
            encryption: None,
        });
        let nodes = tables.nodes("own");
        let names: Vec<&str> =
            nodes.iter().map(|node| &*node.metadata.as_ref().unwrap().name).collect();
        assert_eq!(names, ["own", "", ""]);
        assert_eq!(nodes[1].spec.as_ref().unwrap().pod_cidrs, ["10.208.8.0/22"]);
        let status = nodes[1].status.as_ref().unwrap();
        assert_eq!(status.addresses, ["192.0.2.2"]);
        assert_eq!(status.pod_addresses[0].ips, ["10.208.8.2", "10.208.8.3", "10.208.8.9"]);

        let nodes = Some(table("", false, &[PeerNode { id: 3, ..PeerNode::default() }]));
        let namespaces = vec![table("web", false, &[PeerPods { id: 2, runs: Vec::new() }])];
        tables.apply(PeersUpdate { own_id: 1, nodes, namespaces, encryption: None });
        assert_eq!((tables.nodes.len(), tables.namespaces.len()), (2, 0));
    }
}
