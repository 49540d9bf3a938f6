//! The node directory for the pod network: each node's pod CIDR and addresses, and the addresses of
//! its pods by namespace. It is encoded once for the streams of all nodes. Pure.

mod dense;
mod table;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, Ipv4Addr},
};

use boss_proto::{
    ids::{NodeName, Revision},
    key::Key,
    kind::Kind,
    prefix::{DENSE_NODE_ADDRESSES, Prefix},
    v1::{NetworkEncryption, Node, PeerNode, PeerPods, PeerTable, PeersUpdate},
};
use boss_raft_state::{Event, EventKind, View};
use boss_server_admission::network_encryption;
use boss_server_objects::nodes::pod_cidrs;

use self::{
    dense::DenseNode,
    table::{Cursor, Table},
};

/// The pod addresses of one node by namespace, in ascending order.
type Addresses = BTreeMap<String, Vec<Ipv4Addr>>;

/// The number of namespaces that a node stays subscribed to after their last pod on it was deleted,
/// because another pod often follows soon.
const IDLE_NAMESPACES_MAX: usize = 64;

/// The directory's tables at one revision.
#[derive(Default)]
pub(super) struct Directory {
    revision: Option<Revision>,
    members: HashMap<String, Member>,
    dense_nodes: HashMap<NodeName, DenseNode>,
    /// The dense nodes whose pods have changed since [`Directory::publish`].
    unpublished: BTreeSet<NodeName>,
    last_id: u32,
    nodes: Table,
    namespaces: HashMap<String, Table>,
    encryption: Option<NetworkEncryption>,
    /// Incremented on every change.
    version: u64,
}

/// A node that has rows in the tables.
struct Member {
    id: u32,
    has_pod_cidr: bool,
    /// The namespaces whose tables have a row for the node.
    namespaces: BTreeSet<String>,
}

/// The part of the directory that one node has been sent.
#[derive(Default)]
pub(super) struct SentState {
    own_id: u32,
    encryption: Option<NetworkEncryption>,
    pub(super) has_pod_cidr: bool,
    nodes: Option<Cursor>,
    namespaces: BTreeMap<String, Option<Cursor>>,
}

impl Directory {
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Updates the directory to the view, unless the view is older.
    pub(super) fn advance(&mut self, view: &View) {
        let names: BTreeSet<String> = match self.revision {
            Some(last) if last >= view.revision() => return,
            Some(last) if last >= view.history().floor() => {
                if self.has_dense_nodes() {
                    for event in view.history().of_kind_after(Kind::Pod, last) {
                        self.count_pod(event);
                    }
                }
                let events = view.history().of_kind_after(Kind::Node, last);
                events.map(|event| event.key().name.clone()).collect()
            }
            _ => {
                let stored = view.list(Kind::Node, None).map(|record| &record.key.name);
                stored.chain(self.members.keys()).cloned().collect()
            }
        };
        self.revision = Some(view.revision());
        let encryption = network_encryption::setting(view);
        if std::mem::replace(&mut self.encryption, encryption) != encryption {
            self.version += 1;
        }
        for name in names {
            let record = view.get(&Key::cluster(Kind::Node, &*name));
            let node = record.and_then(|record| record.node());
            let pods = self.read_addresses(NodeName::new(&*name), node, view);
            self.set(name, node, pods);
        }
    }

    pub(super) fn has_dense_nodes(&self) -> bool {
        !self.dense_nodes.is_empty()
    }

    /// Puts the changes of pods on dense nodes into the tables.
    pub(super) fn publish(&mut self) {
        for name in std::mem::take(&mut self.unpublished) {
            if let Some(pods) = self.dense_nodes.get(&name).map(DenseNode::addresses) {
                self.set_pods(name.as_str(), pods);
            }
        }
    }

    fn count_pod(&mut self, event: &Event) {
        let current = (event.kind != EventKind::Deleted).then_some(&event.record);
        for (pod, change) in [(event.previous.as_ref(), -1), (current, 1)] {
            if let Some(pod) = pod
                && let Some(name) = pod.pod_summary().and_then(|pod| pod.node.as_ref())
                && self.dense_nodes.get_mut(name).is_some_and(|node| node.count(pod, change))
            {
                self.unpublished.insert(name.clone());
            }
        }
    }

    /// Returns the addresses of a node that has changed, and follows its pods if it is dense.
    fn read_addresses(&mut self, name: NodeName, node: Option<&Node>, view: &View) -> Addresses {
        self.dense_nodes.remove(&name);
        let Some(node) = node else { return Addresses::new() };
        let listed = pod_addresses_of(node);
        let lists = node.status.iter().flat_map(|status| &status.pod_addresses);
        if lists.map(|list| list.ips.len()).sum::<usize>() < DENSE_NODE_ADDRESSES {
            return listed;
        }
        let mut dense = DenseNode::new(pod_cidrs(node), listed);
        for pod in view.pods_on_node(&name) {
            dense.count(pod, 1);
        }
        self.dense_nodes.entry(name).or_insert(dense).addresses()
    }

    fn set(&mut self, name: String, node: Option<&Node>, pods: Addresses) {
        let (id, namespaces) = match self.members.remove(&name) {
            Some(member) => (member.id, member.namespaces),
            None if node.is_none() => return,
            None => {
                self.last_id += 1;
                (self.last_id, BTreeSet::new())
            }
        };
        let pod_cidr: Option<Prefix> =
            node.and_then(|node| node.spec.as_ref()?.pod_cidrs.first()?.parse().ok());
        match node {
            Some(node) => self.nodes.put(id, &node_row(id, node, pod_cidr), &mut self.version),
            None => {
                self.nodes.remove(id, &PeerNode { id, ..PeerNode::default() }, &mut self.version)
            }
        }
        let has_pod_cidr = pod_cidr.is_some();
        self.members.insert(name.clone(), Member { id, has_pod_cidr, namespaces });
        self.set_pods(&name, pods);
        if node.is_none() {
            self.members.remove(&name);
        }
    }

    fn set_pods(&mut self, name: &str, pods: Addresses) {
        let Some(member) = self.members.get_mut(name) else { return };
        let id = member.id;
        for namespace in member.namespaces.iter().filter(|namespace| !pods.contains_key(*namespace))
        {
            let Some(table) = self.namespaces.get_mut(namespace) else { continue };
            table.remove(id, &PeerPods { id, runs: Vec::new() }, &mut self.version);
            if table.is_empty() {
                self.namespaces.remove(namespace);
            }
        }
        for (namespace, addresses) in &pods {
            let table = self.namespaces.entry(namespace.clone()).or_default();
            table.put(id, &PeerPods { id, runs: encode_runs(addresses) }, &mut self.version);
        }
        member.namespaces = pods.into_keys().collect();
    }

    /// Returns everything that the node has not been sent yet, if anything. `needed` lists the
    /// namespaces of its pods.
    pub(super) fn update(
        &self,
        node: &str,
        needed: &BTreeSet<&str>,
        sent: &mut SentState,
    ) -> Option<PeersUpdate> {
        let own = self.members.get(node);
        let own_id = own.map_or(0, |own| own.id);
        sent.has_pod_cidr = own.is_some_and(|own| own.has_pod_cidr);
        let mut namespaces = Vec::new();
        for namespace in needed {
            sent.namespaces.entry((*namespace).to_owned()).or_default();
        }
        let has_too_many = sent.namespaces.len() > needed.len() + IDLE_NAMESPACES_MAX;
        let empty = Table::default();
        sent.namespaces.retain(|namespace, cursor| {
            let stays_subscribed = !has_too_many || needed.contains(&**namespace);
            let table =
                self.namespaces.get(namespace).filter(|_| stays_subscribed).unwrap_or(&empty);
            let changes = table.changes(cursor);
            namespaces.extend(
                changes.map(|table_changes| PeerTable {
                    namespace: namespace.clone(),
                    ..table_changes
                }),
            );
            stays_subscribed
        });
        let nodes = self.nodes.changes(&mut sent.nodes);
        let is_same_id = std::mem::replace(&mut sent.own_id, own_id) == own_id;
        let encryption = self.encryption;
        let is_same_setting = std::mem::replace(&mut sent.encryption, encryption) == encryption;
        let has_changes =
            !is_same_id || !is_same_setting || nodes.is_some() || !namespaces.is_empty();
        has_changes.then_some(PeersUpdate { own_id, nodes, namespaces, encryption })
    }
}

impl SentState {
    pub(super) fn is_subscribed_to(&self, namespace: &str) -> bool {
        self.namespaces.contains_key(namespace)
    }
}

fn node_row(id: u32, node: &Node, pod_cidr: Option<Prefix>) -> PeerNode {
    let addresses = node.status.iter().flat_map(|status| &status.addresses);
    let octets = |text: &String| match text.parse::<IpAddr>().ok()? {
        IpAddr::V4(address) => Some(address.octets().to_vec().into()),
        IpAddr::V6(address) => Some(address.octets().to_vec().into()),
    };
    PeerNode {
        id,
        pod_cidr_address: pod_cidr.map_or(0, |range| range.first().to_bits()),
        pod_cidr_length: pod_cidr.map_or(0, |range| range.bits().into()),
        additional_pod_cidrs: node
            .spec
            .iter()
            .flat_map(|spec| &spec.pod_cidrs)
            .skip(1)
            .cloned()
            .collect(),
        addresses: addresses.filter_map(octets).collect(),
        public_key: node
            .status
            .as_ref()
            .map(|status| status.wireguard_public_key.clone())
            .unwrap_or_default(),
    }
}

/// Returns a node's pod addresses by namespace. Addresses outside the node's own range are ignored.
fn pod_addresses_of(node: &Node) -> Addresses {
    let ranges = pod_cidrs(node);
    let mut pods = Addresses::new();
    for listed in node.status.iter().flat_map(|status| &status.pod_addresses) {
        let addresses = listed.ips.iter().filter_map(|text| text.parse::<Ipv4Addr>().ok());
        let own = addresses.filter(|address| ranges.iter().any(|range| range.contains(*address)));
        pods.entry(listed.namespace.clone()).or_default().extend(own);
    }
    pods.retain(|_, addresses| {
        addresses.sort_unstable();
        addresses.dedup();
        !addresses.is_empty()
    });
    pods
}

/// Run-length encodes addresses, as described at `PeerPods.runs`.
fn encode_runs(addresses: &[Ipv4Addr]) -> Vec<u32> {
    let mut runs = Vec::new();
    let mut end = 0;
    for address in addresses.iter().map(|address| address.to_bits()) {
        match runs.last_mut() {
            Some(length) if address == end => *length += 1,
            _ => runs.extend([address - end, 1]),
        }
        end = address.saturating_add(1);
    }
    runs
}
