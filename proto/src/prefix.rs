//! IPv4 networks in CIDR notation, such as `10.208.4.0/22`, and the cluster's service and pod
//! ranges.

use std::{fmt, net::Ipv4Addr, str::FromStr};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// The range of service addresses. They are virtual: nodes translate them to pod addresses.
pub const SERVICES: Prefix = Prefix { first: Ipv4Addr::new(10, 207, 0, 0), bits: 16 };
/// The default range of pod addresses, which a node's configuration can override.
pub const PODS: Prefix = Prefix { first: Ipv4Addr::new(10, 208, 0, 0), bits: 12 };
/// The prefix length of one node's pod range, enough for about a thousand pods.
pub const BITS_OF_NODE: u8 = 22;
/// The maximum number of pod ranges of one node. The addresses in use must fit into its status.
pub const RANGES_PER_NODE_MAX: usize = 4;
/// From this many listed pod addresses on, a node rewrites the list in its status only now and then,
/// and the servers take the changes from the pods. Agents of all releases must agree on it.
pub const DENSE_NODE_ADDRESSES: usize = 32;
/// The first and last port of the node port range.
pub const NODE_PORTS: (u16, u16) = (30_000, 32_767);

/// An IPv4 network without host bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Prefix {
    // Nodes store these two fields on disk, so they cannot be replaced with an `Ipv4Net`.
    first: Ipv4Addr,
    bits: u8,
}

impl Prefix {
    /// The network with this prefix length that contains the address.
    #[must_use]
    pub const fn around(address: Ipv4Addr, bits: u8) -> Self {
        let host_bits = if bits < 32 { u32::MAX >> bits } else { 0 };
        Self { first: Ipv4Addr::from_bits(address.to_bits() & !host_bits), bits }
    }

    /// The first address of the network.
    #[must_use]
    pub const fn first(self) -> Ipv4Addr {
        self.first
    }

    /// The prefix length.
    #[must_use]
    pub const fn bits(self) -> u8 {
        self.bits
    }

    /// The number of addresses in the network.
    #[must_use]
    pub const fn size(self) -> u64 {
        1 << (32 - self.bits)
    }

    /// The number of pods that fit: all addresses but the network, gateway and broadcast address.
    #[must_use]
    pub const fn pod_capacity(self) -> u64 {
        self.size().saturating_sub(3)
    }

    /// Whether the network contains the address.
    #[must_use]
    pub fn contains(self, address: Ipv4Addr) -> bool {
        self.net().contains(&address)
    }

    /// Whether the two networks overlap.
    #[must_use]
    pub fn meets(self, other: Self) -> bool {
        self.contains(other.first) || other.contains(self.first)
    }

    /// The subnets with this prefix length, in order.
    pub fn parts(self, bits: u8) -> impl Iterator<Item = Self> {
        self.net().subnets(bits.max(self.bits)).into_iter().flatten().map(Self::from_net)
    }

    fn net(self) -> Ipv4Net {
        Ipv4Net::new_assert(self.first, self.bits.min(32))
    }

    fn from_net(net: Ipv4Net) -> Self {
        Self { first: net.network(), bits: net.prefix_len() }
    }
}

/// The text is not a valid network in CIDR notation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a network: write it like 10.1.0.0/20, starting with its first address")]
pub struct BadPrefix {
    text: String,
}

impl FromStr for Prefix {
    type Err = BadPrefix;

    fn from_str(text: &str) -> Result<Self, BadPrefix> {
        // ipnet alone would parse `010` as ten, while other programs parse it as octal eight.
        let is_address =
            text.split('/').next().is_some_and(|address| address.parse::<Ipv4Addr>().is_ok());
        let net = text.parse::<Ipv4Net>().ok().filter(|net| is_address && *net == net.trunc());
        net.map(Self::from_net).ok_or_else(|| BadPrefix { text: text.to_owned() })
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.first, self.bits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefix(text: &str) -> Prefix {
        text.parse().expect("the prefix is valid")
    }

    #[test]
    fn valid_networks_round_trip_and_invalid_ones_are_rejected() {
        for text in ["0.0.0.0/0", "10.1.4.0/22", "10.0.0.1/32"] {
            assert_eq!(prefix(text).to_string(), text);
        }
        for text in ["", "10.0.0.0", "10.0.0.0/33", "10.0.0.1/24", "x/24", "010.0.0.0/8", "::/64"] {
            let message = text.parse::<Prefix>().expect_err(text).to_string();
            assert!(message.contains(&format!("{text:?}")), "{message}");
        }
    }

    #[test]
    fn two_networks_overlap_when_one_contains_the_other() {
        assert!(prefix("10.1.0.0/16").meets(prefix("10.1.4.0/22")));
        assert!(prefix("10.1.4.0/22").meets(prefix("10.1.0.0/16")));
        assert!(prefix("0.0.0.0/0").meets(prefix("10.1.4.0/22")));
        assert!(!prefix("10.1.0.0/22").meets(prefix("10.1.4.0/22")));
        assert!(!SERVICES.meets(PODS));
    }

    #[test]
    fn the_subnets_of_a_network_cover_all_of_it() {
        let parts: Vec<String> =
            prefix("10.1.0.0/22").parts(24).map(|subnet| subnet.to_string()).collect();
        assert_eq!(parts, ["10.1.0.0/24", "10.1.1.0/24", "10.1.2.0/24", "10.1.3.0/24"]);
        assert_eq!(PODS.parts(BITS_OF_NODE).count(), 1_024);
        assert_eq!(prefix("10.1.0.0/22").size(), 1_024);
    }
}
