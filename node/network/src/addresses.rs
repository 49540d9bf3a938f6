//! The address range of a node's pods. Pure: no I/O.

use std::net::{IpAddr, Ipv4Addr};

use boss_node_host::pod_network::Addresses;
use boss_proto::prefix::{BITS_OF_NODE, BadPrefix, PODS, Prefix, RANGES_PER_NODE_MAX};
use serde::{Deserialize, Serialize};

/// The shortest prefix. Link names have room for the pod numbers of a range of this size.
const BITS_MIN: u8 = 14;
const BITS_MAX: u8 = 28;
const BITS_ALLOWED: std::ops::RangeInclusive<u8> = BITS_MIN..=BITS_MAX;

/// The pod CIDRs of one node. The first usable address of the primary one is the node's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Range {
    // Earlier releases stored only this prefix.
    #[serde(flatten)]
    primary: Prefix,
    /// The CIDRs that were added later, in that order. Pod numbers continue through them.
    #[serde(default)]
    additional: [Option<Prefix>; RANGES_PER_NODE_MAX - 1],
}

impl From<Prefix> for Range {
    fn from(primary: Prefix) -> Self {
        Self { primary, additional: Default::default() }
    }
}

/// The reason why a text is not a valid pod CIDR.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRange {
    /// The text is not a CIDR.
    #[error(transparent)]
    Prefix(#[from] BadPrefix),
    /// The range is too large or too small.
    #[error("{0:?} must have a prefix of {BITS_MIN} to {BITS_MAX} bits")]
    Size(String),
}

impl Range {
    /// Parses a CIDR such as `10.1.0.0/20`.
    pub fn parse(text: &str) -> Result<Self, InvalidRange> {
        Self::from_prefix(text.parse()?).ok_or_else(|| InvalidRange::Size(text.to_owned()))
    }

    /// Returns `None` if the prefix is too large or too small for the pods of one node.
    #[must_use]
    pub(crate) fn from_prefix(prefix: Prefix) -> Option<Self> {
        BITS_ALLOWED.contains(&prefix.bits()).then_some(prefix.into())
    }

    /// The primary CIDR.
    #[must_use]
    pub(crate) fn prefix(self) -> Prefix {
        self.primary
    }

    /// All CIDRs, beginning with the primary one.
    pub fn prefixes(self) -> impl Iterator<Item = Prefix> {
        std::iter::once(self.primary).chain(self.additional.into_iter().flatten())
    }

    /// Adds a CIDR, unless it overlaps the range, has an invalid size, or is one too many.
    pub(super) fn with(mut self, prefix: Prefix) -> Self {
        if BITS_ALLOWED.contains(&prefix.bits())
            && self.is_free(&[prefix])
            && let Some(slot) = self.additional.iter_mut().find(|slot| slot.is_none())
        {
            *slot = Some(prefix);
        }
        self
    }

    pub(super) fn contains(self, address: Ipv4Addr) -> bool {
        self.prefixes().any(|prefix| prefix.contains(address))
    }

    /// Whether this range is `other`, or `other` with more CIDRs.
    pub(super) fn includes(self, other: Self) -> bool {
        self.primary == other.primary
            && other.prefixes().all(|prefix| self.prefixes().any(|own| own == prefix))
    }

    /// Chooses a range that overlaps none of the `taken` networks. `seed` picks the starting point,
    /// so that two agents that start together rarely try the same one.
    pub(super) fn find_free(taken: &[Prefix], seed: u32) -> Option<Self> {
        let parts: Vec<Prefix> = PODS.parts(BITS_OF_NODE).collect();
        let start = seed as usize % parts.len();
        let rotated = parts[start..].iter().chain(&parts[..start]);
        rotated.copied().map(Self::from).find(|range| range.is_free(taken))
    }

    /// Whether the range overlaps none of these networks.
    pub(super) fn is_free(self, taken: &[Prefix]) -> bool {
        !taken.iter().any(|other| self.prefixes().any(|prefix| other.meets(prefix)))
    }

    /// The node's own addresses, which are the pods' default gateway.
    #[must_use]
    pub fn gateway(&self) -> Addresses {
        Addresses::from_v4(Ipv4Addr::from_bits(self.primary.first().to_bits() + 1))
    }

    /// The number of pod addresses.
    pub(super) fn pod_capacity(&self) -> u32 {
        self.blocks().map(|(_, numbers)| numbers.end).last().unwrap_or(0)
    }

    /// The first pod address and the pod numbers of each CIDR.
    fn blocks(self) -> impl Iterator<Item = (u32, std::ops::Range<u32>)> {
        self.prefixes().scan(0, |next: &mut u32, prefix| {
            let start = *next;
            *next += prefix.pod_capacity() as u32;
            Some((prefix.first().to_bits() + 2, start..*next))
        })
    }

    /// The addresses of the pod with this number, which must be below [`Range::pod_capacity`].
    pub(super) fn pod(&self, number: u32) -> Addresses {
        let block = self.blocks().find(|(_, numbers)| numbers.contains(&number));
        let bits = block.map_or(0, |(first, numbers)| first + (number - numbers.start));
        Addresses::from_v4(Ipv4Addr::from_bits(bits))
    }

    /// The inverse of [`Range::pod`].
    pub(super) fn number_of(&self, address: Ipv4Addr) -> Option<u32> {
        self.blocks().find_map(|(first, mut numbers)| {
            numbers.nth(address.to_bits().checked_sub(first)? as usize)
        })
    }

    /// The IPv4 and the IPv6 network of each CIDR, as first address and prefix length.
    pub(super) fn networks(self) -> impl Iterator<Item = [(IpAddr, u8); 2]> {
        self.prefixes().map(|prefix| {
            let Addresses { v4, v6 } = Addresses::from_v4(prefix.first());
            [(v4.into(), prefix.bits()), (v6.into(), 96 + prefix.bits())]
        })
    }

    /// The corresponding IPv6 range, in nftables notation.
    pub(super) fn v6(&self) -> String {
        set_notation(self.networks().map(|[_, v6]| v6))
    }
}

/// Formats one network, or a set of several, as nftables does.
fn set_notation(networks: impl Iterator<Item = (IpAddr, u8)>) -> String {
    let texts: Vec<String> = networks.map(|(first, bits)| format!("{first}/{bits}")).collect();
    if texts.len() == 1 { texts.concat() } else { format!("{{ {} }}", texts.join(", ")) }
}

impl std::fmt::Display for Range {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&set_notation(self.networks().map(|[v4, _]| v4)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_range_can_be_extended_and_its_pods_keep_their_addresses() {
        let stored: Range = serde_json::from_str(r#"{"first":"10.1.0.16","bits":28}"#).unwrap();
        let added = ["10.1.0.0/28", "10.1.0.0/24", "10.2.0.0/30", "10.3.0.0/27"];
        let range = added.iter().fold(stored, |range, text| range.with(text.parse().unwrap()));
        assert_eq!(range.to_string(), "{ 10.1.0.16/28, 10.1.0.0/28, 10.3.0.0/27 }");
        assert_eq!(range.pod_capacity(), 13 + 13 + 29);
        assert!((0..13).all(|number| range.pod(number) == stored.pod(number)));
        assert!((0..55).all(|number| range.number_of(range.pod(number).v4) == Some(number)));
        let text = serde_json::to_string(&range).unwrap();
        assert_eq!(serde_json::from_str::<Range>(&text).unwrap(), range);
    }

    #[test]
    fn pod_addresses_follow_the_gateway() {
        let range = Range::parse("10.1.4.0/22").unwrap();
        assert_eq!(range.gateway().v4.to_string(), "10.1.4.1");
        assert_eq!(range.pod(0).v4.to_string(), "10.1.4.2");
        assert_eq!(range.pod(0).v6.to_string(), "fd0b:55e::a01:402");
        assert_eq!(range.pod(range.pod_capacity() - 1).v4.to_string(), "10.1.7.254");
        assert_eq!(range.v6(), "fd0b:55e::a01:400/118");
    }

    #[test]
    fn a_free_range_avoids_existing_networks() {
        let first = Range::find_free(&[], 3).unwrap();
        assert_eq!(first.to_string(), "10.208.12.0/22");
        let taken = ["10.208.14.0/24", "10.208.16.0/32"].map(|text| text.parse().unwrap());
        assert_eq!(Range::find_free(&taken, 3).unwrap().to_string(), "10.208.20.0/22");
        assert_eq!(Range::find_free(&["10.0.0.0/8".parse().unwrap()], 3), None);
    }

    #[test]
    fn an_invalid_range_is_rejected() {
        for text in ["", "10.0.0.0", "10.0.0.0/33", "10.0.0.0/29", "10.0.0.1/24", "x/24", "::/64"] {
            assert!(Range::parse(text).unwrap_err().to_string().contains(text), "{text}");
        }
    }
}
