//! Decides which addresses a webhook may reach. Pure.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::LazyLock,
};

use boss_proto::{
    egress::{Entry, METADATA_V4, METADATA_V6, PRIVATE_V4, PRIVATE_V6},
    v1::{NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec},
};
use boss_raft_state::feasible::selects;
use ipnet::IpNet;

static METADATA: LazyLock<Vec<IpNet>> = LazyLock::new(|| networks(&[METADATA_V4, METADATA_V6]));
/// Includes the prefix of NAT64, behind which any IPv4 address can hide.
static PRIVATE: LazyLock<Vec<IpNet>> =
    LazyLock::new(|| networks(&[PRIVATE_V4, PRIVATE_V6, "64:ff9b::/96"]));

fn networks(lists: &[&str]) -> Vec<IpNet> {
    let parse =
        |text: &str| text.parse().ok().or_else(|| Some(text.parse::<IpAddr>().ok()?.into()));
    lists.iter().flat_map(|list| list.split(", ")).filter_map(parse).collect()
}

/// An address to which a webhook's host has resolved.
#[derive(Clone, Copy)]
pub(super) struct Resolved {
    pub(super) address: SocketAddr,
    /// Whether it belongs to the server's own machine.
    pub(super) is_local: bool,
}

/// Whether the servers' egress list allows the address. Only a CIDR allows the server's own machine,
/// and nothing allows a metadata service.
pub(super) fn list_allows(list: &[Entry], host: &str, resolved: Resolved) -> bool {
    let ip = resolved.address.ip().to_canonical();
    let is_in = |networks: &[IpNet]| networks.iter().any(|network| network.contains(&ip));
    let has_port = |port: &Option<u16>| port.is_none_or(|port| port == resolved.address.port());
    let is_remote = !(resolved.is_local || ip.is_loopback() || ip.is_unspecified());
    let allows = |entry: &Entry| match entry {
        Entry::None | Entry::NoCluster => false,
        Entry::Internet => is_remote && !is_in(&PRIVATE),
        Entry::Network { address, bits, port } => {
            has_port(port) && IpNet::new(*address, *bits).is_ok_and(|network| is_in(&[network]))
        }
        Entry::Host { name, port } => {
            let matches =
                name.strip_prefix('*').map_or(name == host, |domain| host.ends_with(domain));
            matches && is_remote && has_port(port)
        }
    };
    !is_in(&METADATA) && list.iter().any(allows)
}

/// Whether the NetworkPolicies of a namespace would let a pod with these labels connect.
pub(super) fn policies_allow<'a>(
    policies: impl Iterator<Item = &'a NetworkPolicySpec>,
    labels: &BTreeMap<String, String>,
    address: SocketAddr,
) -> bool {
    let ip = address.ip().to_canonical();
    let covers = |cidr: &String| cidr.parse::<IpNet>().is_ok_and(|network| network.contains(&ip));
    let has_address = |peer: &NetworkPolicyPeer| {
        peer.ip_block.iter().any(|block| covers(&block.cidr) && !block.except.iter().any(covers))
    };
    let has_port = |port: &NetworkPolicyPort| {
        let is_in_range = port.port.parse::<u32>().is_ok_and(|first| {
            (first..=port.end_port.unwrap_or(first)).contains(&u32::from(address.port()))
        });
        port.protocol == "TCP" && (port.port.is_empty() || is_in_range)
    };
    let mut isolating = policies
        .filter(|spec| spec.policy_types.iter().any(|direction| direction == "Egress"))
        .filter(|spec| selects(spec.pod_selector.as_ref(), labels))
        .peekable();
    isolating.peek().is_none()
        || isolating.flat_map(|spec| &spec.egress).any(|rule| {
            (rule.to.is_empty() || rule.to.iter().any(has_address))
                && (rule.ports.is_empty() || rule.ports.iter().any(has_port))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_decides_by_the_resolved_address() {
        for (entry, address, is_local, expected) in [
            ("internet", "203.0.113.1:443", false, true),
            ("internet", "203.0.113.1:443", true, false),
            ("internet", "10.0.0.1:443", false, false),
            ("internet", "[::ffff:10.0.0.1]:443", false, false),
            ("internet", "[64:ff9b::a00:1]:443", false, false),
            ("internet", "0.0.0.0:443", false, false),
            ("10.0.0.0/8:443", "10.0.0.1:443", true, true),
            ("10.0.0.0/8:443", "10.0.0.1:80", false, false),
            ("0.0.0.0/0", "169.254.0.1:80", false, false),
            ("*.test.example", "10.0.0.1:443", false, true),
            ("*.est.example", "10.0.0.1:443", false, false),
            ("a.test.example", "127.0.0.2:443", false, false),
            ("none", "203.0.113.1:443", false, false),
        ] {
            let resolved = Resolved { address: address.parse().unwrap(), is_local };
            let allowed = list_allows(&[entry.parse().unwrap()], "a.test.example", resolved);
            assert_eq!(allowed, expected, "{entry} {address}");
        }
    }
}
