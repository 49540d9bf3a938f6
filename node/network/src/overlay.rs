//! The overlay network to pods on other machines: an unencrypted VXLAN link with a route for each
//! node. All forwarding and neighbour entries are static. Blocks.

use std::{
    collections::BTreeSet,
    fs, io,
    net::{IpAddr, Ipv4Addr, UdpSocket},
    path::Path,
};

use boss_node_host::pod_network::Addresses;
use boss_proto::prefix::Prefix;
use nix::sys::socket::{getsockopt, sockopt::IpMtu};

use super::{
    Options,
    addresses::Range,
    host::{MTU, MTUS, has_v6, index_of, namespace_socket},
    netlink::{self, Netlink},
    services::overlay_link,
    snapshot::Snapshot,
};

/// The UDP port for VXLAN, which is the Linux default.
pub(super) const PORT: u16 = 8472;
/// The VXLAN overhead per packet.
const VXLAN_OVERHEAD_BYTES: u32 = 50;

/// A node's pod CIDR and the address of its machine.
pub(super) type NodeRoute = (Range, Ipv4Addr);

/// The VNI of a node, by which a machine tells its agents apart. It is unique because pod CIDRs
/// are.
pub(super) fn vni(prefix: Prefix) -> u32 {
    (prefix.first().to_bits() >> 4) & 0x00ff_ffff
}

/// Adds missing routes and removes obsolete ones. Changes nothing if all are in place.
pub(super) fn reconcile(
    (name, range, options): (&str, Range, &Options),
    snapshot: &Snapshot,
    routes: &BTreeSet<NodeRoute>,
    previous: &BTreeSet<NodeRoute>,
) -> io::Result<()> {
    let netlink = Netlink::new()?;
    let name = overlay_link(name);
    // Other nodes accept packets only from the address that this one reports. An address behind NAT
    // is not on the machine, and cannot be the source.
    let source = match options.node_ip {
        Some(address @ IpAddr::V4(v4)) if super::is_local_address(address) => Some(v4),
        _ => None,
    };
    let mut link = snapshot.link(&name);
    if link
        .take_if(|link| routes.is_empty() || link.is_wireguard || link.source != source)
        .is_some()
    {
        netlink.apply([netlink::remove_link(&name)])?;
    }
    let Some(path_mtu) = routes.iter().map(|(_, machine)| path_mtu_to(*machine)).min() else {
        return Ok(());
    };
    let gateway = range.gateway();
    if link.is_none() {
        let number = vni(range.prefix());
        netlink.apply([netlink::add_overlay(&name, gateway.mac(), number, PORT, source)])?;
        // A client of a node port may be on this node's loopback.
        fs::write(Path::new("/proc/sys/net/ipv4/conf").join(&name).join("route_localnet"), "1")?;
    }
    let index = index_of(&name, &namespace_socket()?)?;
    let mtu = options.mtu.map_or(path_mtu, |mtu| mtu.min(path_mtu)) - VXLAN_OVERHEAD_BYTES;
    let resize = link.is_none_or(|link| link.mtu != mtu).then(|| netlink::set_mtu(&name, mtu));
    let link_up = link.is_some_and(|link| !link.is_up()).then(|| netlink::set_link_up(index));
    netlink.apply(resize.into_iter().chain(link_up))?;
    let has_v6 = has_v6() && MTUS.contains(&mtu);
    let changes = |route: &NodeRoute| changes(index, &gateway, *route, has_v6);
    // A node that has only gained a CIDR keeps its routes, so that no packet is lost.
    let is_obsolete = |(old, machine): &&NodeRoute| {
        !routes.iter().any(|(new, other)| other == machine && new.includes(*old))
    };
    let removals: Vec<_> = previous
        .difference(routes)
        .filter(is_obsolete)
        .flat_map(changes)
        .map(netlink::undo)
        .collect();
    // A node that has moved to another machine has the same routes, which are removed here and must
    // be added again.
    let is_stale = !removals.is_empty();
    // The kernel may have removed some entries together with the link.
    let _ = netlink.apply(removals);
    netlink
        .apply(routes.iter().flat_map(changes).filter(|change| is_stale || snapshot.lacks(change)))
}

fn changes(
    link: u32,
    gateway: &Addresses,
    (range, machine): NodeRoute,
    has_v6: bool,
) -> Vec<netlink::Change> {
    let Some(primary) = Range::from_prefix(range.prefix()) else { return Vec::new() };
    let node = primary.gateway();
    let mut changes =
        vec![netlink::add_fdb_entry(link, node.mac(), machine.into(), vni(range.prefix()))];
    let next_hops = node.host_prefixes(has_v6).zip(gateway.host_prefixes(has_v6));
    for (family, ((next, _), (source, _))) in next_hops.enumerate() {
        changes.push(netlink::add_neighbour(link, next, node.mac()));
        let destinations = range.networks().map(|networks| networks[family]);
        changes.extend(destinations.map(|network| netlink::add_route(link, network, next, source)));
    }
    changes
}

/// The path MTU towards a machine.
pub(super) fn path_mtu_to(machine: Ipv4Addr) -> u32 {
    let connected = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
        .and_then(|socket| socket.connect((machine, PORT)).map(|()| socket));
    let mtu = connected.ok().and_then(|socket| getsockopt(&socket, IpMtu).ok());
    mtu.and_then(|mtu| u32::try_from(mtu).ok()).map_or(MTU, |mtu| mtu.clamp(576, 65_535))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_has_a_distinct_vni() {
        let numbers = ["10.208.0.0/22", "10.208.4.0/22", "10.1.0.16/28", "172.16.0.0/22"];
        let numbers = numbers.map(|text| vni(text.parse().unwrap()));
        assert_eq!(numbers.iter().collect::<BTreeSet<_>>().len(), numbers.len());
        assert!(numbers.iter().all(|number| *number < 1 << 24));
    }
}
