//! Changes links, addresses and routes over netlink, with many changes per message.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    os::fd::{AsRawFd, BorrowedFd},
};

use boss_proto::prefix::Prefix;
use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkHeader,
    NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage,
    address::{AddressAttribute, AddressFlags, AddressMessage},
    link::{
        InfoData, InfoKind, InfoVeth, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
    },
    neighbour::{
        NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
    },
    route::{
        RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol,
        RouteScope, RouteType,
    },
    rule::{RuleAction, RuleAttribute, RuleMessage},
};
use netlink_sys::Socket;
use nix::libc::NETLINK_ROUTE;

use super::raw_netlink;

/// The number of changes per message. The responses to many more would overflow the socket's
/// buffer.
const BATCH_MAX: usize = 64;

/// A netlink socket in the network namespace of the thread that created it.
pub(super) struct Netlink(Socket);

/// One change, with a description for error messages.
pub(super) struct Change {
    description: &'static str,
    flags: u16,
    message: RouteNetlinkMessage,
}

impl Change {
    /// Encodes the change as a netlink message.
    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        let mut header = NetlinkHeader::default();
        header.flags = NLM_F_REQUEST | NLM_F_ACK | self.flags;
        let message = NetlinkMessage::new(header, NetlinkPayload::from(self.message.clone()));
        let mut bytes = Vec::new();
        message.emit(&mut bytes).map_err(io::Error::other)?;
        bytes.resize(bytes.len().next_multiple_of(4), 0);
        Ok(bytes)
    }
}

impl Netlink {
    pub(super) fn new() -> io::Result<Self> {
        let socket = raw_netlink::connect(NETLINK_ROUTE)?;
        // Acknowledgements need not echo the requests.
        socket.set_cap_ack(true)?;
        Ok(Self(socket))
    }

    /// Applies all changes in order, and returns the first error. Later changes may still have been
    /// applied.
    pub(super) fn apply(&self, changes: impl IntoIterator<Item = Change>) -> io::Result<()> {
        let changes: Vec<Change> = changes.into_iter().collect();
        let mut outcome = Ok(());
        for batch in changes.chunks(BATCH_MAX) {
            let messages = batch.iter().map(Change::encode).collect::<io::Result<Vec<_>>>()?;
            self.0.send(&messages.concat(), 0)?;
            for Change { description: action, .. } in batch {
                let result = self.read_ack().map_err(|error| {
                    io::Error::new(error.kind(), format!("cannot {action}: {error}"))
                });
                outcome = outcome.and(result);
            }
        }
        outcome
    }

    /// Reads one acknowledgement. The kernel sends a separate message for each change.
    fn read_ack(&self) -> io::Result<()> {
        let (bytes, _) = self.0.recv_from_full()?;
        let message =
            NetlinkMessage::<RouteNetlinkMessage>::deserialize(&bytes).map_err(io::Error::other)?;
        match message.payload {
            NetlinkPayload::Error(error) if !error.is_ack() => Err(error.to_io()),
            _ => Ok(()),
        }
    }
}

/// A veth pair, with one end in this network namespace and one in another.
pub(super) struct VethPair<'a> {
    pub(super) name: &'a str,
    pub(super) mac: [u8; 6],
    pub(super) peer_name: &'a str,
    pub(super) peer_mac: [u8; 6],
    pub(super) peer_namespace: BorrowedFd<'a>,
    pub(super) mtu: u32,
}

pub(super) fn add_veth_pair(pair: &VethPair<'_>) -> Change {
    // By default, each end gets queues for every possible CPU, and uses only one.
    let queues = [LinkAttribute::NumTxQueues(1), LinkAttribute::NumRxQueues(1)];
    let mut peer = LinkMessage::default();
    peer.attributes = vec![
        LinkAttribute::IfName(pair.peer_name.to_owned()),
        LinkAttribute::Address(pair.peer_mac.to_vec()),
        LinkAttribute::NetNsFd(pair.peer_namespace.as_raw_fd()),
        LinkAttribute::Mtu(pair.mtu),
    ];
    peer.attributes.extend(queues.clone());
    let kind = [
        LinkInfo::Kind(InfoKind::Veth),
        LinkInfo::Data(InfoData::Veth(vec![InfoVeth::Peer(peer)])),
    ];
    let mut change = add_link("connect the pod", pair.name, kind.into());
    if let RouteNetlinkMessage::NewLink(link) = &mut change.message {
        link.attributes.push(LinkAttribute::Address(pair.mac.to_vec()));
        link.attributes.push(LinkAttribute::Mtu(pair.mtu));
        link.attributes.extend(queues);
    }
    change
}

/// Adds a bridge without ports, which only holds addresses.
pub(super) fn add_empty_bridge(name: &str) -> Change {
    add_link("create a link for the node's address", name, vec![LinkInfo::Kind(InfoKind::Bridge)])
}

/// Adds a WireGuard link, without a key or peers.
pub(super) fn add_wireguard(name: &str) -> Change {
    add_link("create a WireGuard link", name, vec![LinkInfo::Kind(InfoKind::Wireguard)])
}

/// Adds a VXLAN link, which accepts packets with the given `vni`.
pub(super) fn add_overlay(
    name: &str,
    mac: [u8; 6],
    vni: u32,
    port: u16,
    source: Option<Ipv4Addr>,
) -> Change {
    let mut data = vec![InfoVxlan::Id(vni), InfoVxlan::Port(port), InfoVxlan::Learning(false)];
    data.extend(source.map(InfoVxlan::Local));
    let info = vec![LinkInfo::Kind(InfoKind::Vxlan), LinkInfo::Data(InfoData::Vxlan(data))];
    let mut change = add_link("create a link to other nodes", name, info);
    if let RouteNetlinkMessage::NewLink(link) = &mut change.message {
        link.attributes.push(LinkAttribute::Address(mac.to_vec()));
    }
    change
}

/// Adds a forwarding entry to a VXLAN link: the MAC address `mac` is behind `host_address`, whose link
/// has the given `vni`.
pub(super) fn add_fdb_entry(link: u32, mac: [u8; 6], host_address: IpAddr, vni: u32) -> Change {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.ifindex = link;
    message.header.state = NeighbourState::Permanent;
    message.header.flags = NeighbourFlags::Own;
    message.attributes = vec![
        NeighbourAttribute::LinkLayerAddress(mac.to_vec()),
        NeighbourAttribute::Destination(neighbour_address(host_address)),
        NeighbourAttribute::Vni(vni),
    ];
    let flags = NLM_F_CREATE | NLM_F_REPLACE;
    Change {
        description: "add a VXLAN forwarding entry",
        flags,
        message: RouteNetlinkMessage::NewNeighbour(message),
    }
}

/// Sets the MTU of a link.
pub(super) fn set_mtu(name: &str, bytes: u32) -> Change {
    let mut link = LinkMessage::default();
    link.attributes = vec![LinkAttribute::IfName(name.to_owned()), LinkAttribute::Mtu(bytes)];
    Change { description: "set the MTU", flags: 0, message: RouteNetlinkMessage::SetLink(link) }
}

fn add_link(description: &'static str, name: &str, info: Vec<LinkInfo>) -> Change {
    let mut link = LinkMessage::default();
    link.header.flags = LinkFlags::Up;
    link.header.change_mask = LinkFlags::Up;
    link.attributes = vec![LinkAttribute::IfName(name.to_owned()), LinkAttribute::LinkInfo(info)];
    let flags = NLM_F_CREATE | NLM_F_EXCL;
    Change { description, flags, message: RouteNetlinkMessage::NewLink(link) }
}

pub(super) fn set_link_up(index: u32) -> Change {
    let mut link = LinkMessage::default();
    link.header.index = index;
    link.header.flags = LinkFlags::Up;
    link.header.change_mask = LinkFlags::Up;
    Change { description: "bring a link up", flags: 0, message: RouteNetlinkMessage::SetLink(link) }
}

/// Sets a link's group, which selects the rules for the pod.
pub(super) fn set_group(name: &str, group: u32) -> Change {
    let mut link = LinkMessage::default();
    link.attributes = vec![LinkAttribute::IfName(name.to_owned()), LinkAttribute::Group(group)];
    Change {
        description: "set the pod's link group",
        flags: 0,
        message: RouteNetlinkMessage::SetLink(link),
    }
}

pub(super) fn remove_link(name: &str) -> Change {
    let mut link = LinkMessage::default();
    link.attributes = vec![LinkAttribute::IfName(name.to_owned())];
    Change { description: "remove a link", flags: 0, message: RouteNetlinkMessage::DelLink(link) }
}

pub(super) fn add_address(link: u32, (address, bits): (IpAddr, u8)) -> Change {
    let mut message = AddressMessage::default();
    message.header.family = family(address);
    message.header.prefix_len = bits;
    message.header.index = link;
    // The address is unique, so skip duplicate address detection.
    message.attributes = vec![
        AddressAttribute::Address(address),
        AddressAttribute::Local(address),
        AddressAttribute::Flags(AddressFlags::NoDad),
    ];
    let flags = NLM_F_CREATE | NLM_F_REPLACE;
    Change {
        description: "set an address",
        flags,
        message: RouteNetlinkMessage::NewAddress(message),
    }
}

/// Adds an on-link route to these addresses, with `source` as the preferred source.
pub(super) fn add_host_route(
    link: u32,
    (destination, bits): (IpAddr, u8),
    source: IpAddr,
) -> Change {
    let mut message = route(destination, bits, link);
    message.header.scope = RouteScope::Link;
    message.attributes.push(RouteAttribute::Destination(destination.into()));
    message.attributes.push(RouteAttribute::PrefSource(source.into()));
    Change {
        description: "set the route to the pod",
        flags: NLM_F_CREATE | NLM_F_REPLACE,
        message: RouteNetlinkMessage::NewRoute(message),
    }
}

/// Adds a route via `next_hop`, which is treated as on-link whatever its address, with `source` as the
/// preferred source.
pub(super) fn add_route(
    link: u32,
    (destination, bits): (IpAddr, u8),
    next_hop: IpAddr,
    source: IpAddr,
) -> Change {
    let mut message = route(destination, bits, link);
    message.header.flags = RouteFlags::OnLink;
    message.attributes.push(RouteAttribute::Destination(destination.into()));
    message.attributes.push(RouteAttribute::Gateway(RouteAddress::from(next_hop)));
    message.attributes.push(RouteAttribute::PrefSource(source.into()));
    let flags = NLM_F_CREATE | NLM_F_REPLACE;
    Change {
        description: "set the route to a node",
        flags,
        message: RouteNetlinkMessage::NewRoute(message),
    }
}

/// Adds an on-link route with a metric. It coexists with other routes to these addresses that have
/// another metric.
pub(super) fn add_route_with_metric(
    link: u32,
    (destination, bits): (IpAddr, u8),
    source: IpAddr,
    metric: u32,
) -> Change {
    let mut change = add_host_route(link, (destination, bits), source);
    if let RouteNetlinkMessage::NewRoute(message) = &mut change.message {
        message.attributes.push(RouteAttribute::Priority(metric));
    }
    change
}

/// Returns the change that removes what `change` adds.
pub(super) fn undo(change: Change) -> Change {
    let message = match change.message {
        RouteNetlinkMessage::NewRoute(message) => RouteNetlinkMessage::DelRoute(message),
        RouteNetlinkMessage::NewNeighbour(message) => RouteNetlinkMessage::DelNeighbour(message),
        RouteNetlinkMessage::NewLink(message) => RouteNetlinkMessage::DelLink(message),
        other => other,
    };
    Change { flags: 0, message, ..change }
}

/// Adds the default route via `gateway`, which is treated as on-link whatever its address.
pub(super) fn add_default_route(link: u32, gateway: IpAddr) -> Change {
    let mut message = route(gateway, 0, link);
    message.header.flags = RouteFlags::OnLink;
    message.attributes.push(RouteAttribute::Gateway(RouteAddress::from(gateway)));
    Change {
        description: "set the pod's route",
        flags: NLM_F_CREATE,
        message: RouteNetlinkMessage::NewRoute(message),
    }
}

/// Adds a rule and a routing table, numbered like the mark, that deliver marked packets of the
/// family of `address` to this host. The route disappears with `link`; agents on one machine share
/// the rule. Each change fails with `AlreadyExists` if it was made before.
pub(super) fn deliver_locally(link: u32, address: IpAddr, mark: u32, mask: u32) -> [Change; 2] {
    const RULE_PRIORITY: u32 = 9;
    let mut local = route(address, 0, link);
    local.header.table = RouteHeader::RT_TABLE_UNSPEC;
    local.header.kind = RouteType::Local;
    local.header.scope = RouteScope::Host;
    local.attributes.extend([RouteAttribute::Table(mark), RouteAttribute::Priority(link)]);
    let mut rule = RuleMessage::default();
    rule.header.family = family(address);
    rule.header.action = RuleAction::ToTable;
    rule.attributes = vec![
        RuleAttribute::Priority(RULE_PRIORITY),
        RuleAttribute::FwMark(mark),
        RuleAttribute::FwMask(mask),
        RuleAttribute::Table(mark),
    ];
    [RouteNetlinkMessage::NewRoute(local), RouteNetlinkMessage::NewRule(rule)].map(|message| {
        Change { description: "route to the proxy", flags: NLM_F_CREATE | NLM_F_EXCL, message }
    })
}

/// Makes lookups of the pods' addresses skip the table of [`deliver_locally`]. With `src_valid_mark`,
/// which VPNs set, the kernel would find a marked packet's source local, and drop it.
pub(super) fn skip_table(pods: Prefix, table: u32) -> Change {
    let mut throw = route(pods.first().into(), pods.bits(), 0);
    throw.header.table = RouteHeader::RT_TABLE_UNSPEC;
    throw.header.kind = RouteType::Throw;
    throw.attributes = vec![
        RouteAttribute::Table(table),
        RouteAttribute::Destination(RouteAddress::Inet(pods.first())),
    ];
    let message = RouteNetlinkMessage::NewRoute(throw);
    Change { description: "route to the proxy", flags: NLM_F_CREATE | NLM_F_EXCL, message }
}

fn route(address: IpAddr, bits: u8, link: u32) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(address);
    message.header.destination_prefix_length = bits;
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = RouteProtocol::Static;
    message.header.kind = RouteType::Unicast;
    message.attributes = vec![RouteAttribute::Oif(link)];
    message
}

/// Adds a permanent neighbour entry, so that no ARP or neighbour discovery is needed.
pub(super) fn add_neighbour(link: u32, address: IpAddr, mac: [u8; 6]) -> Change {
    let mut message = NeighbourMessage::default();
    message.header.family = family(address);
    message.header.ifindex = link;
    message.header.state = NeighbourState::Permanent;
    message.header.kind = RouteType::Unicast;
    message.attributes = vec![
        NeighbourAttribute::Destination(neighbour_address(address)),
        NeighbourAttribute::LinkLayerAddress(mac.to_vec()),
    ];
    let flags = NLM_F_CREATE | NLM_F_REPLACE;
    Change {
        description: "add a neighbour entry",
        flags,
        message: RouteNetlinkMessage::NewNeighbour(message),
    }
}

fn neighbour_address(address: IpAddr) -> NeighbourAddress {
    match address {
        IpAddr::V4(address) => NeighbourAddress::Inet(address),
        IpAddr::V6(address) => NeighbourAddress::Inet6(address),
    }
}

fn family(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}
