//! Deletes the conntrack entries of UDP flows that the rules would now route elsewhere. The kernel
//! translates only the first datagram of a flow, and a client that keeps sending keeps the entry
//! forever. Also marks the connections that a pod may no longer have. Blocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
};

use boss_node_host::pod_network::Addresses;
use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use nix::libc::NETLINK_NETFILTER;

use super::{
    raw_netlink::{self, attribute, decode_address, encode_attribute, request},
    rules::REVOKED_MARK,
};

/// Message and attribute types from linux/netfilter/nfnetlink_conntrack.h.
const UPDATE: u16 = 0x0100;
const GET: u16 = 0x0101;
const DELETE: u16 = 0x0102;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const MARK: u16 = 8;
const NESTED: u16 = 0x8000;
const ADDRESSES: u16 = 1;
const PORTS: u16 = 2;
const PROTOCOL: u16 = 1;
const SOURCE: FlowEnd = FlowEnd { v4: 1, v6: 3, port: 2 };
const DESTINATION: FlowEnd = FlowEnd { v4: 2, v6: 4, port: 3 };
pub(super) const TCP: u8 = 6;
pub(super) const UDP: u8 = 17;
/// The header before each message's attributes. In a request, zero means all address families.
const FAMILY: [u8; 4] = [0; 4];

/// A destination address and port. `None` means any address of this machine.
pub(super) type Destination = (Option<IpAddr>, u16);

/// The targets to which the rules forward each destination.
pub(super) type Targets = BTreeMap<Destination, BTreeSet<SocketAddr>>;

/// The attribute types that describe one end of a flow.
struct FlowEnd {
    v4: u16,
    v6: u16,
    port: u16,
}

/// The UDP flow of one client.
#[derive(Debug, Clone, Copy)]
struct Flow {
    original_destination: SocketAddr,
    translated_destination: SocketAddr,
}

/// Deletes the flows that no longer match the rules, so that their next datagram is translated
/// again.
pub(super) fn remove_stale(previous: &Targets, current: &Targets) -> io::Result<()> {
    let changed = changes(previous, current);
    if changed.is_empty() {
        return Ok(());
    }
    let socket = raw_netlink::connect(NETLINK_NETFILTER)?;
    let mut stale = Vec::new();
    request(&socket, (GET, NLM_F_DUMP), &FAMILY, |entry| {
        if Flow::parse(entry).is_some_and(|flow| flow.is_stale(&changed, super::is_local_address)) {
            stale.push(entry.to_vec());
        }
    })?;
    for entry in stale {
        match request(&socket, (DELETE, NLM_F_ACK), &entry, |_| {}) {
            // The entry may have expired meanwhile.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// A tracked connection. Its ports are 0 if the protocol has none.
#[derive(Debug, Clone, Copy)]
pub(super) struct Connection {
    pub(super) protocol: u8,
    pub(super) source: SocketAddr,
    pub(super) original_destination: SocketAddr,
    pub(super) translated_destination: SocketAddr,
}

/// Marks the connections that the pod has opened and may no longer have, and returns them. Those
/// that are allowed again lose the mark.
///
/// Deleting an entry would not do: the peer's next packet could recreate it as an inbound connection.
pub(super) fn revoke(
    pod: Addresses,
    is_allowed: impl Fn(&Connection) -> bool,
) -> io::Result<Vec<Connection>> {
    let socket = raw_netlink::connect(NETLINK_NETFILTER)?;
    let mut revoked = Vec::new();
    let mut updates = Vec::new();
    request(&socket, (GET, NLM_F_DUMP), &FAMILY, |entry| {
        let is_of_pod = |connection: &Connection| pod.contains(connection.source.ip());
        let Some(connection) = Connection::parse(entry).filter(is_of_pod) else { return };
        let is_revoked = !is_allowed(&connection);
        revoked.extend(is_revoked.then_some(connection));
        updates.extend(mark_request(entry, is_revoked));
    })?;
    for update in updates {
        match request(&socket, (UPDATE, NLM_F_ACK), &update, |_| {}) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(revoked)
}

/// The request that sets or clears the mark of an entry, if it has to change.
fn mark_request(entry: &[u8], is_revoked: bool) -> Option<Vec<u8>> {
    let (family, attributes) = entry.split_at_checked(FAMILY.len())?;
    let mark = REVOKED_MARK.to_be_bytes();
    if is_revoked == (attribute(attributes, MARK) == Some(&mark[..])) {
        return None;
    }
    let tuple = encode_attribute(ORIGINAL | NESTED, attribute(attributes, ORIGINAL)?);
    let mark = if is_revoked { mark } else { [0; 4] };
    Some([family.to_vec(), tuple, encode_attribute(MARK, &mark)].concat())
}

impl Connection {
    fn parse(entry: &[u8]) -> Option<Self> {
        let attributes = entry.get(FAMILY.len()..)?;
        let original = attribute(attributes, ORIGINAL)?;
        Some(Self {
            protocol: *attribute(attribute(original, PORTS)?, PROTOCOL)?.first()?,
            source: SOURCE.read(original)?,
            original_destination: DESTINATION.read(original)?,
            translated_destination: SOURCE.read(attribute(attributes, REPLY)?)?,
        })
    }
}

/// The destinations whose targets have changed, with their current targets.
fn changes(previous: &Targets, current: &Targets) -> Targets {
    let changed = previous
        .keys()
        .chain(current.keys())
        .filter(|destination| previous.get(destination) != current.get(destination));
    changed
        .map(|destination| (*destination, current.get(destination).cloned().unwrap_or_default()))
        .collect()
}

impl Flow {
    /// Parses a conntrack entry; `None` for protocols other than UDP.
    fn parse(entry: &[u8]) -> Option<Self> {
        let Connection { protocol, original_destination, translated_destination, .. } =
            Connection::parse(entry)?;
        (protocol == UDP).then_some(Self { original_destination, translated_destination })
    }

    fn is_stale(&self, changed: &Targets, is_local: impl Fn(IpAddr) -> bool) -> bool {
        let address = self.original_destination.ip();
        let port = self.original_destination.port();
        let any_local = || changed.get(&(None, port)).filter(|_| is_local(address));
        let targets = changed.get(&(Some(address), port)).or_else(any_local);
        targets.is_some_and(|targets| !targets.contains(&self.translated_destination))
    }
}

impl FlowEnd {
    fn read(&self, tuple: &[u8]) -> Option<SocketAddr> {
        let addresses = attribute(tuple, ADDRESSES)?;
        let address = attribute(addresses, self.v4).or_else(|| attribute(addresses, self.v6));
        let address = decode_address(address?)?;
        let port = attribute(attribute(tuple, PORTS)?, self.port).unwrap_or(&[0; 2]);
        Some(SocketAddr::new(address, u16::from_be_bytes(port.try_into().ok()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_flows_that_rules_would_now_send_elsewhere_are_stale() {
        let socket_address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let pods =
            |texts: &[&str]| texts.iter().copied().map(socket_address).collect::<BTreeSet<_>>();
        let service = (Some(socket_address("10.207.0.9:53").ip()), 53);
        let before = [(service, pods(&["10.0.0.2:53", "10.0.0.3:53"])), ((None, 1), pods(&[]))];
        let now = [(service, pods(&["10.0.0.3:53"])), ((None, 2), pods(&["10.0.0.4:53"]))];
        let changed = changes(&before.into(), &now.into());
        let local_address = socket_address("192.0.2.1:0").ip();
        for (original_destination, translated_destination, expected) in [
            ("10.207.0.9:53", "10.0.0.2:53", true),
            ("10.207.0.9:53", "10.0.0.3:53", false),
            ("192.0.2.1:1", "10.0.0.5:53", true),
            // This flow began before the rule existed.
            ("192.0.2.1:2", "192.0.2.1:2", true),
            ("192.0.2.9:2", "192.0.2.9:2", false),
            ("192.0.2.1:3", "192.0.2.1:3", false),
        ] {
            let flow = Flow {
                original_destination: socket_address(original_destination),
                translated_destination: socket_address(translated_destination),
            };
            assert_eq!(
                flow.is_stale(&changed, |address| address == local_address),
                expected,
                "{flow:?}"
            );
        }
    }
}
