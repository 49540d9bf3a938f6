//! Renders the nftables table that drops unencrypted pod traffic. Without it, packets for a node
//! that has no tunnel would follow the default route. Pure: no I/O.

use crate::{
    Peers, Range,
    rules::{chain, removal_script},
};

pub(crate) fn table_name(name: &str) -> String {
    format!("{name}_encryption")
}

/// The script that replaces the table atomically.
pub(super) fn script(table: &str, own: Range, others: &Peers) -> String {
    let others: Vec<Range> = others.prefixes().filter_map(Range::from_prefix).collect();
    let own: Vec<Range> = own.prefixes().map(Range::from).collect();
    let mut text = format!("{}table inet {table} {{\n", removal_script(table));
    let inbound = [accept_protected("iif"), drop_ranges("saddr", &others)].concat();
    chain(&mut text, "inbound", "type filter hook prerouting priority raw", &inbound);
    // After source NAT, only packets for other pods still have a pod's address. This also covers
    // open connections to a node that was deleted.
    let outbound =
        [accept_protected("oif"), drop_ranges("daddr", &others), drop_ranges("saddr", &own)]
            .concat();
    chain(&mut text, "outbound", "type filter hook postrouting priority 200", &outbound);
    text + "}\n"
}

/// Accepts packets on the tunnel, and on links that do not leave the machine.
fn accept_protected(link: &str) -> Vec<String> {
    let of_kind = |kind: &str| format!("{link}name \"boss*\" meta {link}kind \"{kind}\" accept");
    vec![format!("{link}name \"lo\" accept"), of_kind("wireguard"), of_kind("veth")]
}

fn drop_ranges(address: &str, ranges: &[Range]) -> Vec<String> {
    if ranges.is_empty() {
        return Vec::new();
    }
    let v4: Vec<String> = ranges.iter().map(Range::to_string).collect();
    let v6: Vec<String> = ranges.iter().map(Range::v6).collect();
    vec![
        format!("ip {address} {{ {} }} drop", v4.join(", ")),
        format!("ip6 {address} {{ {} }} drop", v6.join(", ")),
    ]
}
