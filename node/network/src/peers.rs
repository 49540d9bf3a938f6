//! The cluster's other nodes, as the pod network needs them: their pods' addresses and their
//! machines' addresses. Built from Node objects. Pure: no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use boss_proto::{prefix::Prefix, v1::Node};
use serde::{Deserialize, Serialize};

use super::{Range, wireguard};

/// Another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Peer {
    /// The node's pod CIDRs.
    #[serde(rename = "prefix")]
    range: Range,
    /// The node's IPv4 address, if it has one.
    machine: Option<Ipv4Addr>,
    /// Whether the node's agent runs on this machine too.
    #[serde(rename = "is_here")]
    is_on_this_machine: bool,
    /// The node's WireGuard key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    public_key: Option<wireguard::Key>,
    /// The addresses of the node's pods, by namespace.
    pods: BTreeMap<String, Vec<Ipv4Addr>>,
}

/// All other nodes, sorted by pod CIDR.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peers(Vec<Peer>);

impl Peers {
    /// Collects all nodes except the local one, given by name. `is_local` tells whether an address
    /// belongs to this machine.
    pub(crate) fn from_nodes<'a>(
        nodes: impl Iterator<Item = &'a Node>,
        local_name: &str,
        is_local: impl Fn(IpAddr) -> bool,
    ) -> Self {
        let is_other = |node: &&Node| {
            node.metadata.as_ref().is_some_and(|metadata| metadata.name != local_name)
        };
        let peers = nodes.filter(is_other).filter_map(|node| Peer::from_node(node, &is_local));
        let mut peers: Vec<Peer> = peers.collect();
        peers.sort_by_key(|peer| peer.range);
        // A hand-written CIDR may overlap another; drop it so that it cannot break the rest.
        peers.dedup_by(|next, previous| next.range.prefix().meets(previous.range.prefix()));
        let mut taken: BTreeSet<Prefix> = peers.iter().map(|peer| peer.range.prefix()).collect();
        for peer in &mut peers {
            let additional = peer.range.prefixes().skip(1).filter(|prefix| {
                let neighbors = [taken.range(..*prefix).next_back(), taken.range(*prefix..).next()];
                let overlaps = neighbors.into_iter().flatten().any(|other| other.meets(*prefix));
                !overlaps && taken.insert(*prefix)
            });
            peer.range = additional.fold(peer.range.prefix().into(), Range::with);
        }
        Self(peers)
    }

    /// The pod CIDRs of the nodes.
    pub(super) fn prefixes(&self) -> impl Iterator<Item = Prefix> {
        self.0.iter().flat_map(|peer| peer.range.prefixes())
    }

    /// The pod CIDR and address of each node on another machine.
    pub(super) fn remote(&self) -> impl Iterator<Item = (Range, Ipv4Addr)> {
        let remote = self.0.iter().filter(|peer| !peer.is_on_this_machine);
        remote.filter_map(|peer| Some((peer.range, peer.machine?)))
    }

    /// The nodes on other machines that have a WireGuard key.
    pub(super) fn with_keys(&self) -> BTreeMap<wireguard::Key, wireguard::Peer> {
        let remote = self.0.iter().filter(|peer| !peer.is_on_this_machine);
        let peers = remote.filter_map(|peer| {
            let range = Range::from_prefix(peer.range.prefix()).and(Some(peer.range))?;
            Some((peer.public_key?, wireguard::Peer { machine: peer.machine?, range }))
        });
        peers.collect()
    }

    /// Explains why other nodes cannot reach this node's pods, if its address is the cause.
    pub(super) fn unreachable_reason(&self, node: &Node) -> Option<String> {
        let address: IpAddr = node.status.as_ref()?.addresses.first()?.parse().ok()?;
        (address.is_loopback() && self.remote().next().is_some()).then(|| {
            format!(
                "other nodes cannot reach this node at {address}: set network.node_ip in node.toml"
            )
        })
    }

    /// The addresses of a namespace's pods on the other nodes.
    pub(super) fn pods_in(&self, namespace: &str) -> impl Iterator<Item = Ipv4Addr> {
        self.0.iter().filter_map(move |peer| peer.pods.get(namespace)).flatten().copied()
    }
}

impl Peer {
    fn from_node(node: &Node, is_local: impl Fn(IpAddr) -> bool) -> Option<Self> {
        let range = assigned_cidr(node)?;
        let status = node.status.clone().unwrap_or_default();
        let addresses: Vec<IpAddr> =
            status.addresses.iter().filter_map(|text| text.parse().ok()).collect();
        let machine = addresses.iter().find_map(|address| match address {
            IpAddr::V4(address) => Some(*address),
            IpAddr::V6(_) => None,
        });
        let pods = status.pod_addresses.into_iter().map(|entry| {
            let ips = entry.ips.iter().filter_map(|text| text.parse().ok());
            // Ignore addresses outside the node's own CIDR.
            (entry.namespace, ips.filter(|address| range.contains(*address)).collect())
        });
        let pods = pods.collect();
        Some(Self {
            range,
            machine,
            is_on_this_machine: addresses.into_iter().any(is_local),
            public_key: status.wireguard_public_key[..].try_into().ok(),
            pods,
        })
    }
}

/// The pod CIDRs that the servers have assigned to a node.
#[must_use]
pub(super) fn assigned_cidr(node: &Node) -> Option<Range> {
    let (primary, additional) = node.spec.as_ref()?.pod_cidrs.split_first()?;
    let primary = Range::from(primary.parse::<Prefix>().ok()?);
    Some(additional.iter().filter_map(|text| text.parse().ok()).fold(primary, Range::with))
}

#[cfg(test)]
mod tests {
    use boss_proto::{manifest, object::Resource};

    use super::*;

    const NODES: &str = "apiVersion: boss.dev/v1\nkind: Node\nmetadata: {name: own}
spec: {podCIDRs: [10.208.0.0/22]}
---
apiVersion: boss.dev/v1\nkind: Node\nmetadata: {name: beside}
spec: {podCIDRs: [10.208.4.0/22]}
status: {addresses: [192.0.2.1]}
---
apiVersion: boss.dev/v1\nkind: Node\nmetadata: {name: far}
spec: {podCIDRs: [10.208.8.0/22]}
status:
  addresses: ['2001:db8::1', 192.0.2.2]
  podAddresses: [{namespace: web, ips: [10.208.8.2, 10.208.0.2, nonsense]}]
---
apiVersion: boss.dev/v1\nkind: Node\nmetadata: {name: new}
";

    #[test]
    fn nodes_on_this_machine_need_no_overlay_route() {
        let nodes = manifest::from_yaml(NODES).unwrap().into_iter();
        let nodes: Vec<Node> = nodes.map(|object| Node::try_from_object(object).unwrap()).collect();
        let local_address = IpAddr::from(Ipv4Addr::new(192, 0, 2, 1));
        let peers = Peers::from_nodes(nodes.iter(), "own", |address| address == local_address);
        let prefixes: Vec<String> = peers.prefixes().map(|prefix| prefix.to_string()).collect();
        assert_eq!(prefixes, ["10.208.4.0/22", "10.208.8.0/22"]);
        let far = (Range::parse("10.208.8.0/22").unwrap(), Ipv4Addr::new(192, 0, 2, 2));
        assert_eq!(peers.remote().collect::<Vec<_>>(), [far]);
        let pods: Vec<Ipv4Addr> = peers.pods_in("web").collect();
        assert_eq!(
            pods,
            [Ipv4Addr::new(10, 208, 8, 2)],
            "a node can only report addresses of its own CIDR"
        );
        assert_eq!(peers.pods_in("other").count(), 0);
    }
}
