//! Reports host firewalls that drop this node's pod traffic.

use std::net::Ipv4Addr;

use boss_base::firewall::{self, Packet, Traffic};

use super::{Range, host};

/// The maximum number of chains in a report.
const REPORTED_CHAINS_MAX: usize = 6;

/// The node's network settings, from which the probe packets are built.
pub(super) struct Node {
    /// The prefix of its link names.
    pub(super) name: String,
    pub(super) uplink: String,
    pub(super) range: Range,
    pub(super) dns_port: u16,
    /// The host address of another node.
    pub(super) peer: Option<Ipv4Addr>,
    /// The UDP port to which other nodes send pod traffic.
    pub(super) overlay_port: u16,
}

/// Describes the chains that drop the node's traffic, with the commands that allow it. Runs `nft`.
pub(super) fn diagnose(node: &Node) -> Option<String> {
    let obstacles = firewall::obstacles(&node.probe_packets(), host::nft_list).ok()?;
    let reports: Vec<_> = obstacles
        .iter()
        .take(REPORTED_CHAINS_MAX)
        .map(|obstacle| format!("{obstacle}: run `{}`", obstacle.fix))
        .collect();
    (!reports.is_empty()).then(|| reports.join("; "))
}

impl Node {
    fn probe_packets(&self) -> Vec<Packet> {
        let from_pod = |traffic, output_interface: &str, protocol, port| Packet {
            traffic,
            input_interface: Some(format!("{}-0", self.name)),
            output_interface: Some(output_interface.to_owned()),
            source: Some(self.range.pod(0).v4),
            protocol,
            port,
        };
        let from_peer = self.peer.map(|source| Packet {
            input_interface: Some(self.uplink.clone()),
            source: Some(source),
            ..from_pod(Traffic::Port("udp", self.overlay_port), "", "udp", self.overlay_port)
        });
        let forwarded = from_pod(Traffic::Forwarded, &self.uplink, "tcp", 443);
        let dns = from_pod(Traffic::Dns, "", "udp", self.dns_port);
        [forwarded, dns].into_iter().chain(from_peer).collect()
    }
}
