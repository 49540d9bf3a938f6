//! The node directory for the pod network: each node's pod CIDR and addresses, and the addresses of
//! its pods by namespace. It is encoded once for the streams of all nodes. Pure.

mod table;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, Ipv4Addr},
};

use boss_proto::{
    ids::Revision,
    key::Key,
    kind::Kind,
    prefix::Prefix,
    v1::{NetworkEncryption, Node, PeerNode, PeerPods, PeerTable, PeersUpdate},
};
use boss_raft::state::View;

use self::table::{Cursor, Table};
use crate::admission::network_encryption;

/// The number of namespaces that a node stays subscribed to after their last pod on it was deleted,
/// because another pod often follows soon.
const IDLE_NAMESPACES_MAX: usize = 64;

/// The directory's tables at one revision.
#[derive(Default)]
pub(super) struct Directory {
    revision: Option<Revision>,
    members: HashMap<String, Member>,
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
            self.set(name, record.and_then(|record| record.node()));
        }
    }

    fn set(&mut self, name: String, node: Option<&Node>) {
        let (id, old_namespaces) = match self.members.remove(&name) {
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
        let pods = node.map(pod_addresses_of).unwrap_or_default();
        for namespace in old_namespaces.iter().filter(|namespace| !pods.contains_key(*namespace)) {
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
        if node.is_some() {
            let has_pod_cidr = pod_cidr.is_some();
            let namespaces = pods.into_keys().collect();
            self.members.insert(name, Member { id, has_pod_cidr, namespaces });
        }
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
fn pod_addresses_of(node: &Node) -> BTreeMap<String, BTreeSet<Ipv4Addr>> {
    let ranges = crate::controllers::maintenance::pod_addresses::pod_cidrs(node);
    let mut pods = BTreeMap::<String, BTreeSet<Ipv4Addr>>::new();
    for listed in node.status.iter().flat_map(|status| &status.pod_addresses) {
        let addresses = listed.ips.iter().filter_map(|text| text.parse::<Ipv4Addr>().ok());
        let own = addresses.filter(|address| ranges.iter().any(|range| range.contains(*address)));
        pods.entry(listed.namespace.clone()).or_default().extend(own);
    }
    pods.retain(|_, addresses| !addresses.is_empty());
    pods
}

/// Run-length encodes addresses, as described at `PeerPods.runs`.
fn encode_runs(addresses: &BTreeSet<Ipv4Addr>) -> Vec<u32> {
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
