//! Describes a pod's network, for the crates that must not depend on the one that creates it.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::PathBuf,
};

use boss_proto::{quantity::BitsPerSecond, v1};

/// The domain of all service names.
pub const DOMAIN: &str = "svc.cluster.local";
/// The next hop of the pod's IPv6 route. No link has this address; only its static neighbour entry
/// is used.
pub const GATEWAY_V6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
/// A pod's IPv6 address is this prefix followed by its IPv4 address. These are unique local
/// addresses, which are not routed outside.
const PREFIX_V6: [u16; 6] = [0xfd0b, 0x055e, 0, 0, 0, 0];
/// Higher rates overflow the limits of nftables.
const BITS_MAX: u64 = 100_000_000_000;

/// The network of one pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// The path of the network namespace file.
    pub namespace: PathBuf,
    /// The pod's addresses.
    pub addresses: Addresses,
    /// The address of the pod's DNS server.
    pub resolver: Ipv4Addr,
}

/// The addresses of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// The IPv4 address, which is always assigned.
    pub v4: Ipv4Addr,
    /// The IPv6 address, which is only assigned if the host has IPv6.
    pub v6: Ipv6Addr,
}

impl Addresses {
    /// Derives both addresses of a pod or node from its IPv4 address.
    pub fn from_v4(v4: Ipv4Addr) -> Self {
        let [a, b, c, d, e, f] = PREFIX_V6;
        let [g, h] = [v4.to_bits() >> 16, v4.to_bits() & 0xffff].map(|half| half as u16);
        Self { v4, v6: Ipv6Addr::new(a, b, c, d, e, f, g, h) }
    }

    /// Returns both addresses of the pod that has this one.
    pub fn from_either(address: IpAddr) -> Self {
        Self::from_v4(match address {
            IpAddr::V4(v4) => v4,
            IpAddr::V6(v6) => Ipv4Addr::from_bits(v6.to_bits() as u32),
        })
    }

    /// Whether `address` is one of the two.
    pub fn contains(&self, address: IpAddr) -> bool {
        address == self.v4 || address == self.v6
    }

    /// The MAC address for these addresses. It is derived from them so that no ARP or neighbor
    /// discovery is needed.
    pub fn mac(&self) -> [u8; 6] {
        let [a, b, c, d] = self.v4.octets();
        [0x0a, 0x58, a, b, c, d]
    }

    /// Each address with its host prefix length (/32 or /128).
    pub fn host_prefixes(&self, has_v6: bool) -> impl Iterator<Item = (IpAddr, u8)> + use<> {
        let v6 = has_v6.then_some((IpAddr::from(self.v6), 128));
        std::iter::once((IpAddr::from(self.v4), 32)).chain(v6)
    }
}

/// The pod's limit in bytes per second: its own, or else the sum of its containers' limits.
pub fn bandwidth_limit(spec: &v1::PodSpec) -> Option<u64> {
    let bits = |limits: &v1::ResourceList| {
        limits.network_bandwidth.parse().map_or(0, |BitsPerSecond(bits)| bits)
    };
    let own = spec.resources.iter().flat_map(|resources| &resources.limits).map(bits);
    let containers = spec.containers.iter().flat_map(|container| &container.resources);
    let sum =
        containers.flat_map(|resources| &resources.limits).map(bits).fold(0, u64::saturating_add);
    own.chain([sum]).find(|bits| *bits > 0).map(|bits| bits.min(BITS_MAX).div_ceil(8))
}
