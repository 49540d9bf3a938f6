//! Renders network policies as a separate nftables table: a packet passes only if every table
//! accepts it. Pure: no I/O.
//!
//! Addresses are read from the packet's conntrack entry: the client's before any source
//! translation, and the server's after a service or a published port was translated. A reply thus
//! gets the verdict of its request, and no connection outlives the rule that allowed it.

use std::{
    collections::BTreeSet,
    fmt::Write,
    net::{IpAddr, Ipv4Addr},
};

use boss_node_host::pod_network::Addresses;
use boss_proto::v1::{AddressGroup, AllowList, AllowRule, IpBlock};
use ipnet::IpNet;

use super::table_name;
use crate::{
    aliases::StaticAddresses,
    rules::{DSTNAT, chain, dnat_chain, removal_script},
};

/// Runs before the table with the pods' own egress lists, which would send a rejection for a denied
/// packet.
const FORWARD: &str = "type filter hook forward priority filter - 10";
const INPUT: &str = "type filter hook input priority filter - 10";
/// Protocols are written as numbers, since minimal hosts have no /etc/protocols.
const PROTOCOLS: [(&str, u8); 3] = [("TCP", 6), ("UDP", 17), ("SCTP", 132)];

/// The inputs of the table.
pub(super) struct Rules {
    /// The prefix of the node's link names.
    pub(super) name: String,
    /// The address of the node's DNS server.
    pub(super) dns: (Ipv4Addr, u16),
    /// The pods that have any rule.
    pub(super) pods: Vec<Pod>,
    pub(super) groups: Vec<AddressGroup>,
    pub(super) static_addresses: StaticAddresses,
    /// The isolated pods of each stale node.
    pub(super) stale: Vec<Vec<u32>>,
}

pub(super) struct Pod {
    pub(super) addresses: Addresses,
    pub(super) ingress: Option<AllowList>,
    pub(super) egress: Option<AllowList>,
    /// The members of its network groups, if they isolate it.
    pub(super) members: Option<AllowList>,
    /// The indexes of the stale nodes that the pod is blocked from.
    pub(super) blocked: BTreeSet<usize>,
}

#[derive(Clone, Copy)]
struct Direction {
    name: &'static str,
    /// The direction of a connection in which the selected pod is the source.
    pod_side: &'static str,
    /// The direction in which its peer is the source.
    peer: &'static str,
    list: fn(&Pod) -> Option<&AllowList>,
}

const INGRESS: Direction = Direction {
    name: "ingress",
    pod_side: "reply",
    peer: "original",
    list: |pod| pod.ingress.as_ref(),
};
const EGRESS: Direction = Direction {
    name: "egress",
    pod_side: "original",
    peer: "reply",
    list: |pod| pod.egress.as_ref(),
};
/// Network groups have a base chain of their own, so they cannot allow what a policy denies.
const MEMBERS: Direction =
    Direction { name: "members", list: |pod| pod.members.as_ref(), ..INGRESS };

type Family = (&'static str, fn(Addresses) -> IpAddr);
const FAMILIES: [Family; 2] =
    [("ip", |addresses| addresses.v4.into()), ("ip6", |addresses| addresses.v6.into())];

impl Rules {
    /// The script that replaces all rules atomically, or removes the table.
    pub(super) fn text(&self) -> String {
        let table = table_name(&self.name);
        if self.pods.is_empty() && self.static_addresses.is_empty() {
            return removal_script(&table);
        }
        let mut text =
            format!("table inet {table} {{\n}}\nflush table inet {table}\ntable inet {table} {{\n");
        let name = &self.name;
        let (gateway, dns_port) = self.dns;
        // Traffic from the pods' own links is checked by the table for pods.
        let forged =
            format!("iifname != \"boss*\" iifname != \"lo\" fib saddr oifname \"{name}*\" drop");
        chain(&mut text, "forged", "type filter hook prerouting priority raw", &[forged]);
        for direction in [INGRESS, EGRESS, MEMBERS] {
            self.render_direction(direction, &mut text);
            let name = direction.name;
            chain(&mut text, &format!("forward_{name}"), FORWARD, &[format!("jump {name}")]);
        }
        // Traffic from the node itself to a pod is not forwarded, so it is always allowed.
        let to_node = [
            format!("ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport {dns_port} accept"),
            "meta l4proto 58 ct state untracked accept".to_owned(),
            format!("iifname \"{name}-*\" jump egress"),
        ];
        chain(&mut text, "to_node", INPUT, &to_node);
        self.render_static_addresses(&mut text);
        text.push_str("}\n");
        text
    }

    /// Translates static addresses after DNS and Services, and before all filters.
    fn render_static_addresses(&self, text: &mut String) {
        if self.static_addresses.is_empty() {
            return;
        }
        let entries = self.static_addresses.iter();
        let map =
            set(entries.map(|((client, address), pod)| format!("{client} . {address} : {pod}")));
        let rule = format!("dnat ip to ip saddr . ip daddr map {map}");
        dnat_chain(text, "static_addresses", "prerouting", DSTNAT + 10, &[rule]);
    }

    /// Renders the chains of one direction. Pods with equal lists share their chains.
    fn render_direction(&self, direction: Direction, text: &mut String) {
        let mut lists: Vec<&AllowList> = Vec::new();
        let mut isolated = Vec::new();
        for (pod, list) in self.pods.iter().filter_map(|pod| Some((pod, (direction.list)(pod)?))) {
            let index = lists.iter().position(|existing| *existing == list).unwrap_or(lists.len());
            if index == lists.len() {
                lists.push(list);
            }
            isolated.push((pod.addresses, index));
        }
        let Direction { name, pod_side, .. } = direction;
        let mut rules = self.stale_rules(direction);
        // Allow ICMP errors, such as "packet too big".
        rules.push("ct state related meta l4proto { 1, 58 } accept".to_owned());
        for (ip, address_of) in FAMILIES.into_iter().filter(|_| !isolated.is_empty()) {
            let set_of = |write: &dyn Fn(IpAddr, usize) -> String| {
                set(isolated.iter().map(|(pod, index)| write(address_of(*pod), *index)))
            };
            let pod_set = set_of(&|pod, _| pod.to_string());
            let hairpin_set = set_of(&|pod, _| format!("{pod} . {pod}"));
            let chains = set_of(&|pod, index| format!("{pod} : goto {name}_{index}"));
            rules.extend([
                format!("ct state invalid,untracked {ip} saddr {pod_set} drop"),
                format!("ct state invalid,untracked {ip} daddr {pod_set} drop"),
                // Through a service, a pod may connect to itself.
                format!("ct original {ip} saddr . ct reply {ip} saddr {hairpin_set} accept"),
                format!("ct {pod_side} {ip} saddr vmap {chains}"),
                // A packet can miss the map during a rewrite; see `dnat_chain`.
                format!("ct {pod_side} {ip} saddr {pod_set} drop"),
            ]);
        }
        chain(text, name, "", &rules);
        for (index, list) in lists.iter().enumerate() {
            self.render_list(direction, &format!("{name}_{index}"), list, text);
        }
        let rules = || lists.iter().flat_map(|list| &list.rules);
        let used: BTreeSet<u32> = rules().flat_map(|rule| &rule.group_ids).copied().collect();
        for (index, group) in
            self.groups.iter().enumerate().filter(|(_, group)| used.contains(&group.id))
        {
            chain(text, &format!("{name}_group_{index}"), "", &group_rules(direction, group));
        }
    }

    fn stale_rules(&self, Direction { pod_side, peer, .. }: Direction) -> Vec<String> {
        let mut rules = Vec::new();
        for (index, remote_pods) in self.stale.iter().enumerate() {
            let local_pods = self.pods.iter().filter(|pod| pod.blocked.contains(&index));
            let local_pods: Vec<Addresses> = local_pods.map(|pod| pod.addresses).collect();
            for (ip, address_of) in
                FAMILIES.into_iter().filter(|_| !local_pods.is_empty() && !remote_pods.is_empty())
            {
                let local_set = set(local_pods.iter().map(|pod| address_of(*pod)));
                let remote_set =
                    set(remote_pods.iter().map(|bits| address_of(addresses_from_bits(*bits))));
                rules.push(format!(
                    "ct {pod_side} {ip} saddr {local_set} ct {peer} {ip} saddr {remote_set} drop"
                ));
            }
        }
        rules
    }

    /// Renders one allow list. Denied packets are dropped, not rejected, so that a peer that this
    /// node does not know yet succeeds when it retransmits.
    fn render_list(&self, direction: Direction, name: &str, list: &AllowList, text: &mut String) {
        let mut rules = Vec::new();
        for (index, rule) in list.rules.iter().enumerate() {
            let verdict = if rule.group_ids.is_empty() && rule.ip_blocks.is_empty() {
                "accept".to_owned()
            } else {
                chain(text, &format!("{name}_{index}"), "", &self.peer_rules(direction, rule));
                format!("jump {name}_{index}")
            };
            rules.extend(port_conditions(rule).iter().map(|ports| format!("{ports}{verdict}")));
        }
        rules.push("drop".to_owned());
        chain(text, name, "", &rules);
    }

    fn peer_rules(&self, direction: Direction, rule: &AllowRule) -> Vec<String> {
        let groups =
            self.groups.iter().enumerate().filter(|(_, group)| rule.group_ids.contains(&group.id));
        let groups = groups.map(|(index, _)| format!("jump {}_group_{index}", direction.name));
        groups
            .chain(rule.ip_blocks.iter().filter_map(|ip_block| ip_block_rule(direction, ip_block)))
            .collect()
    }
}

fn group_rules(Direction { peer, .. }: Direction, group: &AddressGroup) -> Vec<String> {
    let mut rules = Vec::new();
    for (ip, address_of) in FAMILIES.into_iter().filter(|_| !group.addresses.is_empty()) {
        let addresses = group.addresses.iter().map(|bits| address_of(addresses_from_bits(*bits)));
        if group.ports.is_empty() {
            rules.push(format!("ct {peer} {ip} saddr {} accept", set(addresses)));
            continue;
        }
        let pairs = set(addresses.zip(&group.ports).map(|(pod, port)| format!("{pod} . {port}")));
        rules.push(format!("ct direction original {ip} daddr . th dport {pairs} accept"));
        rules.push(format!("ct direction reply {ip} saddr . th sport {pairs} accept"));
    }
    rules
}

/// Renders an IP block; `None` for one that cannot be parsed, which then allows nothing.
fn ip_block_rule(Direction { peer, .. }: Direction, block: &IpBlock) -> Option<String> {
    let network = |text: &String| text.parse::<IpNet>().ok().map(|network| network.trunc());
    let cidr = network(&block.cidr)?;
    let except: Vec<IpNet> = block.except.iter().map(network).collect::<Option<_>>()?;
    let address = format!("ct {peer} {} saddr", if cidr.addr().is_ipv4() { "ip" } else { "ip6" });
    let mut rule = format!("{address} {cidr}");
    if !except.is_empty() {
        let _ = write!(rule, " {address} != {}", set(IpNet::aggregate(&except).into_iter()));
    }
    Some(rule + " accept")
}

/// The conditions on the server's port, of which one must hold.
fn port_conditions(rule: &AllowRule) -> Vec<String> {
    if rule.ports.is_empty() {
        return vec![String::new()];
    }
    let mut conditions = Vec::new();
    for (name, number) in PROTOCOLS {
        let ranges = rule.ports.iter().filter(|range| range.protocol == name);
        let ranges = merge_ranges(ranges.map(|range| (range.first, range.last)).collect());
        if ranges.is_empty() {
            continue;
        }
        let ranges = set(ranges.into_iter().map(|(first, last)| {
            if first == last { first.to_string() } else { format!("{first}-{last}") }
        }));
        conditions.push(format!("meta l4proto {number} ct direction original th dport {ranges} "));
        conditions.push(format!("meta l4proto {number} ct direction reply th sport {ranges} "));
    }
    conditions
}

/// Merges overlapping ranges, which some versions of nft reject.
fn merge_ranges(mut ranges: Vec<(u32, u32)>) -> Vec<(u32, u32)> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, previous| {
        let overlaps = next.0 <= previous.1;
        if overlaps {
            previous.1 = previous.1.max(next.1);
        }
        overlaps
    });
    ranges
}

fn addresses_from_bits(bits: u32) -> Addresses {
    Addresses::from_v4(Ipv4Addr::from_bits(bits))
}

fn set(elements: impl Iterator<Item = impl ToString>) -> String {
    format!("{{ {} }}", elements.map(|element| element.to_string()).collect::<Vec<_>>().join(", "))
}
