//! A snapshot of the kernel's links, addresses, routes and neighbours, and a subscription to their
//! changes. Blocks, and is read-only.

use std::{
    collections::{BTreeMap, HashSet},
    io,
    net::Ipv4Addr,
};

use boss_proto::prefix::Prefix;
use netlink_packet_core::NLM_F_DUMP;
use netlink_sys::{Socket, SocketAddr};
use nix::libc::NETLINK_ROUTE;

use super::{
    netlink::Change,
    raw_netlink::{HEADER_BYTES, attribute, connect, request},
};

/// Message types from linux/rtnetlink.h. The type of the matching dump request is larger by two.
const LINK: u16 = 16;
const ADDRESS: u16 = 20;
const ROUTE: u16 = 24;
const NEIGHBOUR: u16 = 28;
const ALL_FAMILIES: u8 = 0;
/// The neighbours of this family are the forwarding database, which locates the other nodes.
const BRIDGE: u8 = 7;
const MAIN_TABLE: u8 = 254;
/// Link flags.
const UP: u32 = 0x1;
const LOOPBACK: u32 = 0x8;
const CARRIER: u32 = 0x1_0000;
/// A neighbour state.
const PERMANENT: u16 = 0x80;
/// Multicast groups: links, neighbours, and the addresses and routes of both families.
const GROUPS: u32 = 0x1 | 0x4 | 0x10 | 0x40 | 0x100 | 0x400;

/// Attribute types from linux/if_link.h, if_addr.h, rtnetlink.h and neighbour.h.
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_LINKINFO: u16 = 18;
const IFLA_GROUP: u16 = 27;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_VXLAN_LOCAL: u16 = 4;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;
const RTA_PRIORITY: u16 = 6;
const NDA_DST: u16 = 1;
const NDA_LLADDR: u16 = 2;

/// The state of the calling thread's network namespace.
#[derive(Default)]
pub(super) struct Snapshot {
    links: BTreeMap<String, Link>,
    /// The IPv4 routes of the main table.
    routes: Vec<Route>,
    /// The first IPv4 address of each link.
    addresses: BTreeMap<u32, Ipv4Addr>,
    entries: HashSet<Entry>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    pub(super) index: u32,
    flags: u32,
    pub(super) mtu: u32,
    pub(super) group: u32,
    /// The fixed source address, if it is a vxlan link with one.
    pub(super) source: Option<Ipv4Addr>,
    pub(super) is_wireguard: bool,
}

struct Route {
    destination_prefix: Prefix,
    /// The outgoing link; `None` for a blackhole or a multipath route.
    link: Option<u32>,
    metric: u32,
}

/// The identity of an address, a route or a neighbour: its type, its link and its addresses.
type Entry = (u16, u32, Vec<u8>);

impl Snapshot {
    pub(super) fn take() -> io::Result<Self> {
        let socket = connect(NETLINK_ROUTE)?;
        let mut snapshot = Self::default();
        for (kind, family) in [
            (LINK, ALL_FAMILIES),
            (ADDRESS, ALL_FAMILIES),
            (ROUTE, ALL_FAMILIES),
            (NEIGHBOUR, ALL_FAMILIES),
            (NEIGHBOUR, BRIDGE),
        ] {
            let mut query = vec![family];
            query.resize(header_bytes(kind), 0);
            request(&socket, (kind + 2, NLM_F_DUMP), &query, |body| {
                snapshot.entries.extend(entry(kind, body));
                // An entry that lacks a field is not one of ours.
                let _ = snapshot.add(kind, body);
            })?;
        }
        Ok(snapshot)
    }

    pub(super) fn link(&self, name: &str) -> Option<Link> {
        self.links.get(name).copied()
    }

    /// The names of all links.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.links.keys().map(String::as_str)
    }

    /// Whether the address, route or neighbour that the change adds is missing.
    pub(super) fn lacks(&self, change: &Change) -> bool {
        let added = || {
            let bytes = change.encode().ok()?;
            let kind = u16::from_ne_bytes(*bytes.get(4..)?.first_chunk()?);
            entry(kind, bytes.get(HEADER_BYTES..)?)
        };
        added().is_none_or(|entry| !self.entries.contains(&entry))
    }

    /// The link of the default route. Without one, the host's own routed link with the smallest
    /// MTU.
    pub(super) fn uplink(&self) -> Option<(&str, Link)> {
        let is_usable = |name: &str, link: &Link| {
            !name.starts_with("boss") && link.flags & (LOOPBACK | CARRIER) == CARRIER
        };
        let usable = self.links.iter().filter(|(name, link)| is_usable(name, link));
        let routed = usable.flat_map(|(name, link)| {
            let routes = self.routes.iter().filter(|route| route.link == Some(link.index));
            routes.map(move |route| (route, name.as_str(), *link))
        });
        let rank = |(route, _, link): &(&Route, &str, Link)| match route.destination_prefix.bits() {
            0 => (0, route.metric),
            _ => (1, link.mtu),
        };
        routed.min_by_key(rank).map(|(_, name, link)| (name, link))
    }

    pub(super) fn address_of(&self, link: Link) -> Option<Ipv4Addr> {
        self.addresses.get(&link.index).copied()
    }

    /// The networks that the host has routes to, except the default route and those over links
    /// whose names begin with the given prefix.
    pub(super) fn routed_prefixes(&self, link_prefix: &str) -> Vec<Prefix> {
        let own_links = self.links.iter().filter(|(name, _)| name.starts_with(link_prefix));
        let own_indexes: HashSet<Option<u32>> =
            own_links.map(|(_, link)| Some(link.index)).collect();
        let others = self.routes.iter().filter(|route| {
            route.destination_prefix.bits() > 0 && !own_indexes.contains(&route.link)
        });
        others.map(|route| route.destination_prefix).collect()
    }

    fn add(&mut self, kind: u16, body: &[u8]) -> Option<()> {
        let attributes = body.get(header_bytes(kind)..)?;
        let field = |attribute_type| attribute(attributes, attribute_type);
        let is_v4 = i32::from(*body.first()?) == nix::libc::AF_INET;
        match kind {
            LINK => {
                let name = String::from_utf8_lossy(field(IFLA_IFNAME)?.strip_suffix(b"\0")?);
                let data = field(IFLA_LINKINFO).and_then(|info| attribute(info, IFLA_INFO_DATA));
                let link_kind =
                    field(IFLA_LINKINFO).and_then(|info| attribute(info, IFLA_INFO_KIND));
                let link = Link {
                    index: read_u32(body.get(4..)?)?,
                    flags: read_u32(body.get(8..)?)?,
                    mtu: read_u32(field(IFLA_MTU)?)?,
                    group: field(IFLA_GROUP).and_then(read_u32).unwrap_or_default(),
                    source: data.and_then(|data| read_ipv4(attribute(data, IFLA_VXLAN_LOCAL)?)),
                    is_wireguard: link_kind == Some(&b"wireguard\0"[..]),
                };
                self.links.insert(name.into_owned(), link);
            }
            ADDRESS if is_v4 => {
                let local = read_ipv4(field(IFA_LOCAL)?)?;
                self.addresses.entry(read_u32(body.get(4..)?)?).or_insert(local);
            }
            ROUTE if is_v4 && *body.get(4)? == MAIN_TABLE => {
                let destination =
                    field(RTA_DST).and_then(read_ipv4).unwrap_or(Ipv4Addr::UNSPECIFIED);
                self.routes.push(Route {
                    destination_prefix: Prefix::around(destination, *body.get(1)?),
                    link: field(RTA_OIF).and_then(read_u32),
                    metric: field(RTA_PRIORITY).and_then(read_u32).unwrap_or_default(),
                });
            }
            _ => {}
        }
        Some(())
    }
}

impl Link {
    pub(super) fn is_up(self) -> bool {
        self.flags & UP != 0
    }
}

/// The kernel's notifications of changes.
pub(super) struct Changes(Socket);

impl Changes {
    pub(super) fn subscribe() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind(&SocketAddr::new(0, GROUPS))?;
        socket.set_nonblocking(true)?;
        Ok(Self(socket))
    }

    /// Whether anything has changed since the last call. Dynamic neighbour entries do not count.
    pub(super) fn take(&self) -> bool {
        let mut has_changed = false;
        loop {
            match self.0.recv_from_full() {
                Ok((message, _)) => has_changed |= !is_learned_neighbour(&message),
                // Any other error means that notifications were lost.
                Err(error) => return has_changed || error.kind() != io::ErrorKind::WouldBlock,
            }
        }
    }
}

/// Whether a message adds a dynamic neighbour. Deletions of dynamic and permanent entries look the
/// same, because the kernel marks a neighbour as failed before deleting it.
fn is_learned_neighbour(message: &[u8]) -> bool {
    message.get(4..6) == Some(&NEIGHBOUR.to_ne_bytes()[..])
        && message.get(HEADER_BYTES..).is_some_and(|body| entry(NEIGHBOUR, body).is_none())
}

/// The size of the header before a message's attributes.
fn header_bytes(kind: u16) -> usize {
    match kind {
        LINK => 16,
        ADDRESS => 8,
        _ => 12,
    }
}

fn entry(kind: u16, body: &[u8]) -> Option<Entry> {
    let attributes = body.get(header_bytes(kind)..)?;
    let field = |attribute_type| attribute(attributes, attribute_type).unwrap_or_default();
    let state = body.get(8..).and_then(<[u8]>::first_chunk).copied().map(u16::from_ne_bytes);
    let (link, key) = match kind {
        ADDRESS => (body.get(4..)?, field(IFA_ADDRESS).to_vec()),
        ROUTE if *body.get(4)? == MAIN_TABLE => {
            (field(RTA_OIF), [body.get(..2)?, field(RTA_DST), field(RTA_GATEWAY)].concat())
        }
        NEIGHBOUR if state? & PERMANENT != 0 => {
            (body.get(4..)?, [field(NDA_DST), field(NDA_LLADDR)].concat())
        }
        _ => return None,
    };
    Some((kind, read_u32(link)?, key))
}

fn read_u32(bytes: &[u8]) -> Option<u32> {
    bytes.first_chunk().copied().map(u32::from_ne_bytes)
}

fn read_ipv4(bytes: &[u8]) -> Option<Ipv4Addr> {
    <[u8; 4]>::try_from(bytes).ok().map(Ipv4Addr::from)
}
