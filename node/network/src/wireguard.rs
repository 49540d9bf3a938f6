//! Configures a WireGuard link of the kernel over generic netlink. Blocks.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
};

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_sys::Socket;
use nix::libc::NETLINK_GENERIC;

use super::{
    Range,
    raw_netlink::{attribute, connect, request},
};

/// The UDP port. It is not WireGuard's usual one, which a VPN of the host may use.
pub(super) const PORT: u16 = 51_871;

/// Constants from linux/genetlink.h and linux/wireguard.h. A command is the header of its message.
const CONTROLLER: u16 = 16;
const GET_FAMILY: &[u8] = &[3, 1, 0, 0];
const FAMILY_ID: u16 = 1;
const FAMILY_NAME: u16 = 2;
const NESTED: u16 = 0x8000;
const GET_DEVICE: &[u8] = &[0, 1, 0, 0];
const SET_DEVICE: &[u8] = &[1, 1, 0, 0];
const DEVICE_NAME: u16 = 2;
const DEVICE_PRIVATE_KEY: u16 = 3;
const DEVICE_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;
const PEER_KEY: u16 = 1;
const PEER_FLAGS: u16 = 3;
const PEER_ENDPOINT: u16 = 4;
const PEER_KEEPALIVE: u16 = 5;
const PEER_ALLOWED_IPS: u16 = 9;
const REMOVE_PEER: u32 = 1;
const REPLACE_ALLOWED_IPS: u32 = 2;
const IP_FAMILY: u16 = 1;
const IP_ADDRESS: u16 = 2;
const IP_PREFIX_LENGTH: u16 = 3;
const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;

/// A public or private X25519 key.
pub(super) type Key = [u8; 32];

/// The other end of a tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) machine: Ipv4Addr,
    pub(super) range: Range,
}

/// A handle to one link, which need not exist yet.
pub(super) struct Device {
    socket: Socket,
    family: u16,
    /// The encoded attribute that selects the link.
    name: Vec<u8>,
}

impl Device {
    /// Makes the kernel load its module if necessary. Fails if it has no WireGuard.
    pub(super) fn open(name: &str) -> io::Result<Self> {
        let socket = connect(NETLINK_GENERIC)?;
        let query = [GET_FAMILY, &encode(FAMILY_NAME, b"wireguard\0")[..]].concat();
        let mut family = None;
        request(&socket, (CONTROLLER, NLM_F_ACK), &query, |message| {
            family = field(message, FAMILY_ID).first_chunk().copied().map(u16::from_ne_bytes);
        })?;
        let family = family.ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self { socket, family, name: encode(DEVICE_NAME, format!("{name}\0").as_bytes()) })
    }

    /// Binds the link to [`PORT`].
    pub(super) fn listen(&self) -> io::Result<()> {
        self.set(&encode(DEVICE_PORT, &PORT.to_ne_bytes())).map_err(|error| {
            let message = format!("WireGuard cannot use UDP port {PORT} ({error}): free it, and run one agent on each machine");
            io::Error::new(error.kind(), message)
        })
    }

    /// Sets the private key. A new one ends all sessions.
    pub(super) fn set_private_key(&self, key: &Key) -> io::Result<()> {
        self.set(&encode(DEVICE_PRIVATE_KEY, key))
    }

    /// The public keys of the link's peers.
    pub(super) fn peers(&self) -> io::Result<Vec<Key>> {
        let mut keys = Vec::new();
        let query = [GET_DEVICE, &self.name[..]].concat();
        request(&self.socket, (self.family, NLM_F_DUMP), &query, |message| {
            let mut list = field(message, DEVICE_PEERS);
            // All entries of a list have the type 0.
            while let Some(peer) = attribute(list, 0) {
                keys.extend(attribute(peer, PEER_KEY).and_then(|key| Key::try_from(key).ok()));
                list = list.get(4 + peer.len()..).unwrap_or_default();
            }
        })?;
        Ok(keys)
    }

    /// Adds or updates a peer.
    pub(super) fn set_peer(&self, key: &Key, peer: Peer) -> io::Result<()> {
        let endpoint: [&[u8]; 4] =
            [&AF_INET.to_ne_bytes(), &PORT.to_be_bytes(), &peer.machine.octets(), &[0; 8]];
        let attributes = [
            encode(PEER_FLAGS, &REPLACE_ALLOWED_IPS.to_ne_bytes()),
            encode(PEER_ENDPOINT, &endpoint.concat()),
            encode(
                PEER_ALLOWED_IPS | NESTED,
                &peer.range.networks().flatten().flat_map(allowed_ip).collect::<Vec<_>>(),
            ),
        ];
        self.change_peer(key, &attributes.concat())
    }

    /// Starts a handshake by turning keepalives on for a moment. If the peer has tried one before
    /// this node had the keys, it would wait five seconds to try again.
    pub(super) fn start_handshake(&self, key: &Key) -> io::Result<()> {
        [u16::MAX, 0].into_iter().try_for_each(|seconds| {
            self.change_peer(key, &encode(PEER_KEEPALIVE, &seconds.to_ne_bytes()))
        })
    }

    pub(super) fn remove_peer(&self, key: &Key) -> io::Result<()> {
        self.change_peer(key, &encode(PEER_FLAGS, &REMOVE_PEER.to_ne_bytes()))
    }

    fn change_peer(&self, key: &Key, attributes: &[u8]) -> io::Result<()> {
        let peer = encode(NESTED, &[&encode(PEER_KEY, key)[..], attributes].concat());
        self.set(&encode(DEVICE_PEERS | NESTED, &peer))
    }

    fn set(&self, attributes: &[u8]) -> io::Result<()> {
        let message = [SET_DEVICE, &self.name[..], attributes].concat();
        request(&self.socket, (self.family, NLM_F_ACK), &message, |_| {})
    }
}

fn allowed_ip((address, bits): (IpAddr, u8)) -> Vec<u8> {
    let (family, octets) = match address {
        IpAddr::V4(address) => (AF_INET, address.octets().to_vec()),
        IpAddr::V6(address) => (AF_INET6, address.octets().to_vec()),
    };
    let attributes = [
        encode(IP_FAMILY, &family.to_ne_bytes()),
        encode(IP_ADDRESS, &octets),
        encode(IP_PREFIX_LENGTH, &[bits]),
    ];
    encode(NESTED, &attributes.concat())
}

/// The value of a message's attribute; empty if it is missing.
fn field(message: &[u8], kind: u16) -> &[u8] {
    message.get(GET_DEVICE.len()..).and_then(|rest| attribute(rest, kind)).unwrap_or_default()
}

fn encode(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).expect("a message has at most one peer");
    let mut bytes = [&length.to_ne_bytes()[..], &kind.to_ne_bytes()[..], value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}
