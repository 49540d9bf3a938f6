//! Decides whether a pod may keep an established connection, as `rules` decides for a new one.
//! Pure: no I/O.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::LazyLock,
};

use boss_node_host::pod_network::Addresses;
use boss_proto::{
    egress::Entry,
    prefix::{Prefix, SERVICES},
};
use ipnet::IpNet;

use super::{
    conntrack::{Connection, TCP, UDP},
    dns_answers::Destination,
    proxy::Intercept,
    rules::{PRIVATE_V4, PRIVATE_V6},
};

pub(super) static PRIVATE: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
    let networks = PRIVATE_V4.split(", ").chain(PRIVATE_V6.split(", "));
    networks.map(|network| network.parse().expect("the constants are CIDRs")).collect()
});

/// The destinations that one pod may reach.
#[derive(Default)]
pub(super) struct Reachable {
    pub(super) allowed: Vec<Entry>,
    pub(super) denied: Vec<Entry>,
    /// The addresses of allowed names.
    pub(super) resolved: BTreeSet<Destination>,
    /// The addresses to which only denied names have resolved.
    pub(super) resolved_denied: BTreeSet<IpAddr>,
    /// The pods of the same namespace.
    pub(super) neighbors: Vec<Addresses>,
    pub(super) pod_cidrs: Vec<Prefix>,
    /// The connections that go through the proxy, before and after the change.
    pub(super) intercepts: [Intercept; 2],
}

impl Reachable {
    pub(super) fn allows(&self, connection: &Connection) -> bool {
        let has_ports = matches!(connection.protocol, TCP | UDP);
        let destination = |target: SocketAddr| (target.ip(), has_ports.then_some(target.port()));
        let target = destination(connection.translated_destination);
        let service = Some(destination(connection.original_destination))
            .filter(|service| is_in(SERVICES, service.0));
        let mut both = [target].into_iter().chain(service);
        if self.changes_path(connection)
            || both.clone().any(|destination| self.is_denied(destination))
        {
            return false;
        }
        if both.any(|destination| self.is_listed(destination)) {
            return true;
        }
        let is_public = !PRIVATE.iter().any(|network| network.contains(&target.0));
        let is_open = (is_public && self.allowed.contains(&Entry::Internet))
            || self.allowed.iter().any(|entry| covers(entry, target));
        if self.allowed.contains(&Entry::NoCluster) {
            is_open && is_public && !self.is_pod(target.0) && service.is_none()
        } else {
            is_open || service.is_some() || self.neighbors.iter().any(|pod| pod.contains(target.0))
        }
    }

    /// Whether the connection would move into or out of the proxy, which it cannot survive.
    fn changes_path(&self, connection: &Connection) -> bool {
        let target = connection.original_destination;
        let [before, after] = self.intercepts.each_ref().map(|intercept| match intercept {
            Intercept::None => false,
            Intercept::Ports(ports) => ports.contains(&target.port()),
            Intercept::All => true,
        });
        before != after
            && connection.protocol == TCP
            && target == connection.translated_destination
            && !self.is_pod(target.ip())
    }

    fn is_pod(&self, address: IpAddr) -> bool {
        let pod = Addresses::from_either(address);
        pod.contains(address) && self.pod_cidrs.iter().any(|cidr| cidr.contains(pod.v4))
    }

    fn is_denied(&self, destination: Destination) -> bool {
        self.resolved_denied.contains(&destination.0)
            || self.denied.iter().any(|entry| covers(entry, destination))
    }

    /// Whether a name or a network other than `/0` allows the destination.
    fn is_listed(&self, destination: Destination) -> bool {
        let mut specific =
            self.allowed.iter().filter(|entry| !matches!(entry, Entry::Network { bits: 0, .. }));
        self.resolved.contains(&destination)
            || self.resolved.contains(&(destination.0, None))
            || specific.any(|entry| covers(entry, destination))
    }
}

pub(super) fn covers(entry: &Entry, destination: Destination) -> bool {
    let Entry::Network { address, bits, port } = entry else { return false };
    IpNet::new(*address, *bits).is_ok_and(|network| network.contains(&destination.0))
        && (port.is_none() || *port == destination.1)
}

fn is_in(prefix: Prefix, address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(v4) if prefix.contains(v4))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_kept_only_if_a_new_one_would_be_allowed() {
        let entries = |list: &str| -> Vec<Entry> {
            list.split_whitespace().map(|entry| entry.parse().unwrap()).collect()
        };
        for (allowed, denied, original, translated, expected) in [
            ("internet", "", "192.0.2.1:80", None, true),
            ("internet", "", "10.1.0.1:80", None, false),
            ("internet", "192.0.2.0/24:80", "192.0.2.1:80", None, false),
            ("internet", "192.0.2.0/24:80", "192.0.2.1:81", None, true),
            ("0.0.0.0/0", "", "10.1.0.1:80", None, true),
            ("0.0.0.0/0 no-cluster", "", "10.1.0.1:80", None, false),
            ("none", "", "[2001:db8::1]:80", None, false),
            ("none", "", "10.207.0.9:80", Some("10.1.0.1:81"), true),
            ("none", "10.207.0.9", "10.207.0.9:80", Some("10.1.0.1:81"), false),
            ("internet no-cluster", "", "10.207.0.9:80", Some("192.0.2.1:80"), false),
            ("10.207.0.9:80 no-cluster", "", "10.207.0.9:80", Some("10.1.0.1:81"), true),
        ] {
            let reachable = Reachable {
                allowed: entries(allowed),
                denied: entries(denied),
                ..Default::default()
            };
            let connection = Connection {
                protocol: TCP,
                source: "10.0.0.2:1".parse().unwrap(),
                original_destination: original.parse().unwrap(),
                translated_destination: translated.unwrap_or(original).parse().unwrap(),
            };
            assert_eq!(reachable.allows(&connection), expected, "{allowed}; {denied}; {original}");
        }
    }
}
