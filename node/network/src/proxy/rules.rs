//! Renders the nftables chains that send connections to the proxy. Pure: no I/O.

use std::collections::{BTreeMap, BTreeSet};

use boss_proto::{credentials, prefix::SERVICES, v1};
use serde::{Deserialize, Serialize};

use super::process::PORT;
use crate::{
    Peers, Policy, Range,
    rules::{REVOKED_MARK, chain},
};

/// The mark of packets for the proxy.
pub(super) const MARK: u32 = 0xb04;
/// The mark of packets that found no proxy.
const MARK_DOWN: u32 = MARK | 1;
/// The mask that matches both marks.
pub(super) const MASK: u32 = !1;
/// The IPv6 addresses of all pods.
pub(super) const PODS_V6: &str = "fd0b:55e::/96";

/// Which of a pod's TCP connections out of the cluster go through the proxy.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Intercept {
    /// None of them.
    #[default]
    None,
    /// Those to the ports of its credentials' hosts.
    Ports(BTreeSet<u16>),
    /// All of them, because it has an upstream proxy.
    All,
}

impl Intercept {
    /// Returns what a pod with these network settings needs.
    #[must_use]
    pub(crate) fn of(network: &v1::Network) -> Self {
        if network.proxy.is_some() {
            return Self::All;
        }
        let hosts = network.credentials.iter().flat_map(|credential| &credential.hosts);
        let ports: BTreeSet<u16> =
            hosts.filter_map(|host| Some(credentials::parse_host(host)?.1)).collect();
        if ports.is_empty() { Self::None } else { Self::Ports(ports) }
    }

    fn rule(&self, group: u32) -> Option<String> {
        let condition = match self {
            Self::None => return None,
            Self::Ports(ports) => {
                let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
                format!("tcp dport {{ {} }}", ports.join(", "))
            }
            Self::All => "meta l4proto tcp".to_owned(),
        };
        Some(format!("iifgroup {group} {condition} goto to_proxy"))
    }
}

/// Writes the chains, unless no policy needs them: a kernel without TPROXY can still run other pods.
pub(crate) fn write_chain(
    text: &mut String,
    name: &str,
    range: Range,
    others: &Peers,
    policies: &BTreeMap<u32, Policy>,
) {
    let mut selection = vec![format!("iifname != \"{name}-*\" accept")];
    selection.extend(policies.iter().filter_map(|(group, policy)| policy.intercept.rule(*group)));
    if selection.len() == 1 {
        return;
    }
    // The kernel silently drops a packet to be forwarded if the proxy has a socket for it. Deliver
    // revoked connections locally, where they are reset.
    selection.push(format!("ct mark {REVOKED_MARK} meta mark set {MARK_DOWN}"));
    chain(text, "intercept", "type filter hook prerouting priority dstnat + 10", &selection);
    let gateway = range.gateway();
    // Pods must see their client's own address, on which their ingress rules depend.
    let mut rules = vec![
        "ct direction reply accept".to_owned(),
        "ct status dnat accept".to_owned(),
        format!("ip daddr {range} accept"),
        format!("ip daddr {SERVICES} accept"),
        format!("ip6 daddr {PODS_V6} accept"),
    ];
    let remote: Vec<String> = others.prefixes().map(|prefix| prefix.to_string()).collect();
    rules.extend(
        (!remote.is_empty()).then(|| format!("ip daddr {{ {} }} accept", remote.join(", "))),
    );
    rules.extend([
        format!("meta mark set {MARK}"),
        format!("meta l4proto tcp tproxy ip to {}:{PORT} accept", gateway.v4),
        format!("meta l4proto tcp tproxy ip6 to [{}]:{PORT} accept", gateway.v6),
        format!("meta mark set {MARK_DOWN}"),
    ]);
    chain(text, "to_proxy", "", &rules);
    // Without the proxy or its route, a packet must reach neither a program on the node nor its
    // destination.
    let reject = |marks: String| {
        [format!("iifname \"{name}-*\" meta mark {marks} meta l4proto tcp reject with tcp reset")]
    };
    let down = reject(MARK_DOWN.to_string());
    chain(text, "proxy_down", "type filter hook input priority filter + 1", &down);
    let unrouted = reject(format!("{{ {MARK}, {MARK_DOWN} }}"));
    chain(text, "proxy_unrouted", "type filter hook forward priority filter + 1", &unrouted);
}
