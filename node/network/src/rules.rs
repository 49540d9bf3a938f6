//! Renders the firewall and NAT rules for pods as one nftables table. Pure: no I/O.
//!
//! The links of pods with the same policy share a link group, and each group has one chain, so a
//! pod like an existing one needs no new rule.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    net::{IpAddr, SocketAddr},
};

use boss_node_host::pod_network::Addresses;
pub(super) use boss_proto::egress::{METADATA_V4, METADATA_V6, PRIVATE_V4, PRIVATE_V6};
use boss_proto::{
    egress::Entry,
    prefix::{Prefix, SERVICES},
};
use boss_sandbox::container::Port;

use super::{
    addresses::Range, conntrack::Targets, overlay, peers::Peers, request::Policy,
    services::overlay_link,
};

/// The priority `dstnat`, whose name older versions of nft accept only in the hook `prerouting`.
pub(super) const DSTNAT: i32 = -100;
/// The verdict that records a connection for the pod's event, and rejects it.
const REFUSE: &str = "goto refuse";
/// All pods share the receive buffer of the DNS server's socket, so one pod must not fill it.
const DNS_RATE_MAX: &str = "2000/second burst 1000 packets";
/// How long a DNS answer allows its addresses.
pub(super) const ALLOWED_SECONDS: u32 = 3_600;
/// How long the kernel remembers a destination for the egress log.
pub(super) const LOGGED_SECONDS: u64 = 300;
/// All pods share the sets of logged destinations, so one pod must not fill them.
const LOG_RATE_MAX: &str = "5/second burst 1000 packets";
/// The conntrack mark of connections that a change of the rules no longer allows.
pub(super) const REVOKED_MARK: u32 = 0x626f_7373;
const CLAMP_MSS: &str = "tcp flags syn tcp option maxseg size set rt mtu";

/// The inputs of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rules {
    /// The name of the table, which is also the prefix of pod link names.
    pub(super) name: String,
    /// The node's pod CIDR.
    pub(super) range: Range,
    /// The port of the node's DNS server.
    pub(super) dns_port: u16,
    /// The API addresses of the cluster's servers.
    pub(super) api: BTreeSet<SocketAddr>,
    /// The Raft peer addresses of the cluster's servers.
    pub(super) peers: BTreeSet<SocketAddr>,
    /// The egress policies, by link group.
    pub(super) policies: BTreeMap<u32, Policy>,
    /// The published host ports, each with its pod.
    pub(super) ports: Vec<(Port, Addresses)>,
    /// The cluster's other nodes.
    pub(super) others: Peers,
}

/// The script that deletes a table, whether or not it exists.
pub(super) fn removal_script(name: &str) -> String {
    format!("table inet {name} {{\n}}\ndelete table inet {name}\n")
}

/// The commands that let a pod connect to an address that one of its names resolved to. The entry
/// lasts an hour, since clients may cache an address beyond its TTL.
pub(super) fn allow_commands(
    name: &str,
    pod: IpAddr,
    address: IpAddr,
    port: Option<u16>,
) -> String {
    // Delete the element first: adding an existing one would not renew its timeout.
    let element = named_element(name, pod, address, port);
    format!(
        "{}add element {element} timeout {ALLOWED_SECONDS}s }}\n",
        revoke_commands(name, pod, address, port)
    )
}

/// The commands that revoke an entry added by `allow_commands`. They succeed even if the entry does
/// not exist.
pub(super) fn revoke_commands(
    name: &str,
    pod: IpAddr,
    address: IpAddr,
    port: Option<u16>,
) -> String {
    let element = named_element(name, pod, address, port);
    format!("add element {element} }}\ndelete element {element} }}\n")
}

/// A set's name and one element, without the closing brace.
fn named_element(name: &str, pod: IpAddr, address: IpAddr, port: Option<u16>) -> String {
    let family = if address.is_ipv4() { "v4" } else { "v6" };
    let (set, port) = match port {
        None => ("named", String::new()),
        Some(port) => ("named_ports", format!(" . {port}")),
    };
    format!("inet {name} {set}_{family} {{ {pod} . {address}{port}")
}

impl Rules {
    /// The script that creates or replaces all rules atomically. Established connections and
    /// resolved names are kept.
    pub(super) fn text(&self) -> String {
        let name = &self.name;
        let mut text = format!("table inet {name} {{\n");
        for (family, kind) in [("v4", "ipv4_addr"), ("v6", "ipv6_addr")] {
            let _ = write!(
                text,
                "\tset named_{family} {{ type {kind} . {kind}; flags timeout; }}\n\
                 \tset named_ports_{family} {{ type {kind} . {kind} . inet_service; flags timeout; }}\n"
            );
            for log in ["allowed", "refused"] {
                let _ = writeln!(
                    text,
                    "\tset {log}_{family} {{ type {kind} . {kind} . inet_proto . inet_service; size 65535; \
                     flags dynamic,timeout; timeout {LOGGED_SECONDS}s; }}"
                );
            }
        }
        for meter in ["allowed_rate", "refused_rate", "bandwidth"] {
            let _ = writeln!(
                text,
                "\tset {meter} {{ type iface_index; size 65535; flags dynamic,timeout; timeout 5m; }}"
            );
        }
        text.push_str(
            "\tset dns_clients { type ipv4_addr; size 65535; flags dynamic,timeout; timeout 1m; }\n",
        );
        let _ = write!(text, "}}\nflush table inet {name}\ntable inet {name} {{\n");
        self.anti_spoofing_chain(&mut text);
        self.nat_chains(&mut text);
        super::proxy::rules::write_chain(&mut text, name, self.range, &self.others, &self.policies);
        self.filter_chains(&mut text);
        self.pod_egress_rules(&mut text);
        self.log_chains(&mut text);
        self.rejection_chains(&mut text);
        self.policies
            .iter()
            .for_each(|(group, policy)| self.group_chain(*group, policy, &mut text));
        text.push_str("}\n");
        text
    }

    /// The chains that record destinations for the egress log.
    fn log_chains(&self, text: &mut String) {
        for log in ["allowed", "refused"] {
            let mut rules = vec!["meta l4proto != { tcp, udp } return".to_owned()];
            let mut additions = Vec::new();
            for (ip, family) in [("ip", "v4"), ("ip6", "v6")] {
                let key = format!("{ip} saddr . {ip} daddr . meta l4proto . th dport");
                let update = format!("update @{log}_{family} {{ {key} }}");
                rules.push(format!("{key} @{log}_{family} {update} return"));
                additions.push(update);
            }
            rules.push(format!(
                "update @{log}_rate {{ iif limit rate over {LOG_RATE_MAX} }} return"
            ));
            rules.extend(additions);
            chain(text, &format!("log_{log}"), "", &rules);
        }
        let Self { name, range, dns_port, .. } = self;
        let rules = [
            "ct state != new accept".to_owned(),
            format!("ip daddr {} th dport {dns_port} accept", range.gateway().v4),
            format!("iifname \"{name}-*\" goto log_allowed"),
        ];
        for hook in ["forward", "input"] {
            let after_filter = format!("type filter hook {hook} priority filter + 10");
            chain(text, &format!("log_{hook}"), &after_filter, &rules);
        }
    }

    /// The chains that reject new connections, and end revoked ones.
    fn rejection_chains(&self, text: &mut String) {
        let reject = [
            // Send a reset for TCP: with an ICMP error, `connect` would block for a second.
            "meta l4proto tcp reject with tcp reset",
            "reject with icmpx admin-prohibited",
        ];
        chain(text, "rejection", "", &reject.map(str::to_owned));
        chain(text, "refuse", "", &["jump log_refused", "goto rejection"].map(str::to_owned));
        // The rejections themselves are related to the connection.
        let revoked = format!("ct mark {REVOKED_MARK} ct state != related goto rejection");
        chain(text, "from_node", "type filter hook output priority filter", &[revoked]);
        // The segments of `tcp_probe` must not be translated or rejected.
        let probes = format!("oifname \"{}-*\" tcp flags == syn tcp window 0 notrack", self.name);
        chain(text, "probes", "type filter hook output priority raw", &[probes]);
    }

    /// The targets of the published UDP ports and of the DNS server.
    pub(super) fn udp_targets(&self) -> Targets {
        let targets = |(port, pod): &(Port, Addresses)| {
            let endpoints = [(pod.v4, port.container).into(), (pod.v6, port.container).into()];
            ((port.address, port.host), BTreeSet::from(endpoints))
        };
        let gateway = self.range.gateway().v4;
        let dns = ((Some(gateway.into()), 53), BTreeSet::from([(gateway, self.dns_port).into()]));
        self.ports.iter().filter(|(port, _)| port.is_udp).map(targets).chain([dns]).collect()
    }

    /// Drops packets with a spoofed source, to the host's loopback addresses, or above the pod's
    /// bandwidth.
    fn anti_spoofing_chain(&self, text: &mut String) {
        let name = &self.name;
        let mut rules = vec![
            format!("iifname \"{name}-*\" ip daddr 127.0.0.0/8 drop"),
            format!("iifname \"{name}-*\" fib saddr . iif oif missing drop"),
        ];
        // The queue in the pod keeps it below this rate, unless the pod removes or bypasses it.
        rules.extend(self.policies.iter().filter_map(|(group, policy)| {
            Some(format!(
                "iifgroup {group} iifname \"{name}-*\" update @bandwidth \
                 {{ iif limit rate over {} bytes/second burst 131072 bytes }} drop",
                policy.bandwidth?
            ))
        }));
        chain(text, "honest", "type filter hook prerouting priority raw", &rules);
    }

    fn nat_chains(&self, text: &mut String) {
        let Self { name, range, dns_port, .. } = self;
        let range_v6 = range.v6();
        let node = range.gateway();
        let dns_redirect = format!(
            "ip daddr {0} meta l4proto {{ tcp, udp }} th dport 53 dnat ip to {0}:{dns_port}",
            node.v4
        );
        // A port that is published on the loopback address is for this machine alone.
        let mut prerouting = vec![
            format!("iifname \"{name}-*\" {dns_redirect}"),
            "ip daddr 127.0.0.0/8 accept".to_owned(),
        ];
        prerouting.extend(self.host_port_rules());
        dnat_chain(text, "arriving", "prerouting", DSTNAT, &prerouting);
        // Pods on the host network send their DNS queries through the output chain.
        let output: Vec<String> =
            std::iter::once(dns_redirect).chain(self.host_port_rules()).collect();
        dnat_chain(text, "of_node", "output", DSTNAT, &output);
        // Do not masquerade traffic to pods of other nodes, which must see the pod's own address.
        let except_other_pods = |family| {
            let others = self.other_pod_cidrs(family);
            others.map_or(String::new(), |cidrs| format!(" {family} daddr != {cidrs}"))
        };
        let postrouting = [
            // Replies must come back to the host, which they would not with a loopback source.
            format!("ip saddr 127.0.0.0/8 oifname \"{name}-*\" snat ip to {}", node.v4),
            // Hairpin NAT for a pod that connects to a host port of any pod on this node, including
            // itself. The services table handles hairpin NAT for Services.
            format!(
                "ip saddr {range} oifname \"{name}-*\" ct original ip daddr != {SERVICES} ct status dnat snat ip to {}",
                node.v4
            ),
            format!(
                "ip6 saddr {range_v6} oifname \"{name}-*\" ct status dnat snat ip6 to {}",
                node.v6
            ),
            format!(
                "ip saddr {range}{} oifname != \"{name}-*\" masquerade",
                except_other_pods("ip")
            ),
            format!(
                "ip6 saddr {range_v6}{} oifname != \"{name}-*\" masquerade",
                except_other_pods("ip6")
            ),
        ];
        chain(text, "leaving", "type nat hook postrouting priority srcnat", &postrouting);
    }

    /// The DNAT rules of host ports: first those bound to one address, then those bound to all.
    fn host_port_rules(&self) -> Vec<String> {
        let mut rules = Vec::new();
        for (family, is_v4) in [("ip", true), ("ip6", false)] {
            let pod_address =
                |pod: &Addresses| if is_v4 { IpAddr::from(pod.v4) } else { pod.v6.into() };
            let mut specific = Vec::new();
            let mut wildcard = Vec::new();
            for (port, pod) in &self.ports {
                let mapping = format!(
                    "{} . {} : {} . {}",
                    if port.is_udp { "udp" } else { "tcp" },
                    port.host,
                    pod_address(pod),
                    port.container
                );
                match port.address {
                    None => wildcard.push(mapping),
                    Some(address) if address.is_ipv4() == is_v4 => {
                        specific.push(format!("{address} . {mapping}"));
                    }
                    Some(_) => {}
                }
            }
            let local = "fib daddr type local";
            // The IPv6 loopback address cannot be translated; a process proxies that traffic.
            let guard = if is_v4 { "" } else { "ip6 daddr != ::1 " };
            if !specific.is_empty() {
                let mappings = specific.join(", ");
                rules.push(format!(
                    "{guard}{local} dnat {family} to {family} daddr . meta l4proto . th dport map {{ {mappings} }}"
                ));
            }
            if !wildcard.is_empty() {
                let mappings = wildcard.join(", ");
                rules.push(format!(
                    "{guard}{local} dnat {family} to meta l4proto . th dport map {{ {mappings} }}"
                ));
            }
        }
        rules
    }

    /// The pod CIDRs of the other nodes in one address family, as an nftables set.
    fn other_pod_cidrs(&self, family: &str) -> Option<String> {
        let ranges = self.others.prefixes().filter_map(Range::from_prefix);
        let cidrs = ranges.map(|range| if family == "ip" { range.to_string() } else { range.v6() });
        let cidrs: Vec<String> = cidrs.collect();
        (!cidrs.is_empty()).then(|| format!("{{ {} }}", cidrs.join(", ")))
    }

    fn filter_chains(&self, text: &mut String) {
        let Self { name, range, dns_port, .. } = self;
        let gateway = range.gateway().v4;
        let overlay = overlay_link(name);
        // Egress is checked on the node where a pod runs. Other agents on this machine have links
        // with the same prefix.
        let from_others = ["ip", "ip6"].into_iter().filter_map(|family| {
            let cidrs = self.other_pod_cidrs(family)?;
            Some(format!("iifname \"boss*\" {family} saddr {cidrs} oifname \"{name}-*\" accept"))
        });
        let forward = [
            // The overlay and tunnels of the host have a smaller MTU than pods, and path MTU discovery is often blocked.
            format!("oifname \"{overlay}\" {CLAMP_MSS}"),
            format!("iifname \"{name}-*\" {CLAMP_MSS}"),
            format!("oifname \"{name}-*\" {CLAMP_MSS}"),
            format!("ct mark {REVOKED_MARK} goto rejection"),
            "ct state established,related accept".to_owned(),
            format!("iifname \"{name}-*\" goto from_pod"),
        ];
        let rest = [
            format!("iifname \"{overlay}\" drop"),
            format!("oifname \"{name}-*\" ct status dnat accept"),
            format!("oifname \"{name}-*\" drop"),
        ];
        let forward: Vec<String> = forward.into_iter().chain(from_others).chain(rest).collect();
        chain(text, "through", "type filter hook forward priority filter", &forward);
        let mut to_node = self.vxlan_source_rules();
        to_node.extend([
format!("ct mark {REVOKED_MARK} iifname != \"lo\" goto rejection"),
            // Over the overlay, the node itself accepts only replies and ICMP.
            format!("iifname \"{overlay}\" ct state established,related accept"),
            format!("iifname \"{overlay}\" meta l4proto {{ 1, 58 }} accept"),
            format!("iifname \"{overlay}\" drop"),
            // Reset connections to the DNS process of an earlier release, which ignores egress
            // lists.
            format!(
                "iifname \"{name}-*\" ip daddr {gateway} tcp dport != {dns_port} ct original proto-dst 53 \
                 reject with tcp reset"
            ),
            format!(
                "iifname \"{name}-*\" ip daddr {gateway} udp dport {dns_port} \
                 update @dns_clients {{ ip saddr limit rate over {DNS_RATE_MAX} }} drop"
            ),
            format!("iifname \"{name}-*\" ct state established,related accept"),
            format!(
                "iifname \"{name}-*\" ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport {dns_port} accept"
            ),
            // ICMPv6 is written as a number, since minimal hosts have no /etc/protocols.
            format!("iifname \"{name}-*\" meta l4proto 58 accept"),
            format!("iifname \"{name}-*\" goto from_pod"),
        ]);
        chain(text, "to_node", "type filter hook input priority filter", &to_node);
    }

    /// Accepts VXLAN packets only from the cluster's nodes. Packets for other agents on this
    /// machine have other VNIs.
    fn vxlan_source_rules(&self) -> Vec<String> {
        let machines: Vec<String> =
            self.others.remote().map(|(_, machine)| machine.to_string()).collect();
        let machines: BTreeSet<String> = machines.into_iter().collect();
        if machines.is_empty() {
            return Vec::new();
        }
        let machines = machines.into_iter().collect::<Vec<_>>().join(", ");
        // The VNI follows the 8 bytes of the UDP header and 4 bytes of the VXLAN header.
        let vni = overlay::vni(self.range.prefix());
        vec![format!(
            "udp dport {} @th,96,24 {vni} ip saddr != {{ {machines} }} drop",
            overlay::PORT
        )]
    }

    /// The chain for traffic from pods: first the rules for all pods, then each pod's policy.
    fn pod_egress_rules(&self, text: &mut String) {
        let range = self.range;
        let vxlan_port = overlay::PORT;
        let except_other_pods =
            self.other_pod_cidrs("ip").map(|cidrs| format!(" ip daddr != {cidrs}"));
        let except_other_pods = except_other_pods.unwrap_or_default();
        let mut rules = vec![
            // An invalid packet of a connection must neither get a reset nor leave untranslated.
            "ct state invalid drop".to_owned(),
            format!("ip daddr {{ {METADATA_V4} }} {REFUSE}"),
            format!("ip6 daddr {{ {METADATA_V6} }} {REFUSE}"),
            // Block the VXLAN port. After masquerading, a pod's forged VXLAN packet would have this
            // node's source address, and other nodes would accept it.
            format!("udp dport {vxlan_port} ip daddr != {range}{except_other_pods} {REFUSE}"),
            format!("udp dport {vxlan_port} fib daddr type local {REFUSE}"),
        ];
        let api_groups: Vec<String> = self
            .policies
            .iter()
            .filter(|(_, policy)| policy.allows_api_access)
            .map(|(group, _)| group.to_string())
            .collect();
        if !api_groups.is_empty() {
            let condition = format!("iifgroup {{ {} }} ", api_groups.join(", "));
            rules.extend(server_rules(&condition, &self.api, "accept"));
        }
        rules.extend(server_rules("", &self.api, REFUSE));
        rules.extend(server_rules("", &self.peers, REFUSE));
        if !self.policies.is_empty() {
            let groups: Vec<String> =
                self.policies.keys().map(|group| format!("{group} : goto group_{group}")).collect();
            rules.push(format!("iifgroup vmap {{ {} }}", groups.join(", ")));
        }
        // Only a packet that has missed the map during a rewrite matches these; see `dnat_chain`.
        rules.extend(
            self.policies.keys().map(|group| format!("iifgroup {group} goto group_{group}")),
        );
        rules.push(REFUSE.to_owned());
        chain(text, "from_pod", "", &rules);
    }

    /// The rules for an egress list with `no-cluster`.
    fn no_cluster_rules(&self, policy: &Policy) -> Vec<String> {
        // A `/0` network names no pod or Service, so it covers only public addresses.
        let (internet, listed): (Vec<_>, Vec<_>) = policy
            .targets()
            .into_iter()
            .partition(|entry| matches!(entry, Entry::Internet | Entry::Network { bits: 0, .. }));
        let mut rules: Vec<String> = listed.iter().flat_map(allow_rules).collect();
        rules.extend(listed.iter().flat_map(service_allow_rules));
        // A pod CIDR or the endpoint of a Service can be a public address.
        rules.push(format!("ct original ip daddr {SERVICES} {REFUSE}"));
        rules.push(format!("ip daddr {} {REFUSE}", self.range));
        rules.extend(self.other_pod_cidrs("ip").map(|pods| format!("ip daddr {pods} {REFUSE}")));
        rules.push(format!("ip daddr {{ {PRIVATE_V4} }} {REFUSE}"));
        rules.push(format!("ip6 daddr {{ {PRIVATE_V6} }} {REFUSE}"));
        rules.extend(internet.iter().flat_map(allow_rules));
        rules.push(REFUSE.to_owned());
        rules
    }

    /// The chain of one policy. `verdict` applies the same rules to established connections.
    fn group_chain(&self, group: u32, policy: &Policy, text: &mut String) {
        let mut rules: Vec<String> = policy.denied().iter().flat_map(deny_rules).collect();
        rules.extend(if policy.excludes_cluster() {
            self.no_cluster_rules(policy)
        } else {
            self.cluster_rules(policy)
        });
        chain(text, &format!("group_{group}"), "", &rules);
    }

    /// The rules for an egress list without `no-cluster`.
    fn cluster_rules(&self, policy: &Policy) -> Vec<String> {
        let same_namespace: Vec<String> = self
            .policies
            .iter()
            .filter(|(_, other)| other.namespace == policy.namespace)
            .map(|(group, _)| group.to_string())
            .collect();
        let mut rules = vec![
            format!("ct status dnat ct original ip daddr {SERVICES} accept"),
            // Another agent of this machine has groups with the same numbers.
            format!(
                "oifname \"{}-*\" oifgroup {{ {} }} accept",
                self.name,
                same_namespace.join(", ")
            ),
        ];
        let remote_pods: Vec<Addresses> =
            self.others.pods_in(&policy.namespace).map(Addresses::from_v4).collect();
        if !remote_pods.is_empty() {
            let v4: Vec<String> = remote_pods.iter().map(|pod| pod.v4.to_string()).collect();
            let v6: Vec<String> = remote_pods.iter().map(|pod| pod.v6.to_string()).collect();
            rules.push(format!("ip daddr {{ {} }} accept", v4.join(", ")));
            rules.push(format!("ip6 daddr {{ {} }} accept", v6.join(", ")));
        }
        policy.targets().iter().for_each(|target| rules.extend(allow_rules(target)));
        rules.push(REFUSE.to_owned());
        rules
    }
}

/// Denies a network both as the destination, and as the cluster IP that was translated to it.
fn deny_rules(entry: &Entry) -> Vec<String> {
    let Entry::Network { address, bits, .. } = entry else { return Vec::new() };
    let mut rules = allow_rules(entry);
    if matches!(address, IpAddr::V4(v4) if Prefix::around(*v4, *bits).meets(SERVICES)) {
        rules.extend(service_allow_rules(entry));
    }
    rules.iter().map(|rule| rule.replace("accept", REFUSE)).collect()
}

fn allow_rules(target: &Entry) -> Vec<String> {
    match target {
        Entry::None | Entry::NoCluster => Vec::new(),
        Entry::Internet => vec![
            format!("ip daddr != {{ {PRIVATE_V4} }} accept"),
            format!("ip6 daddr != {{ {PRIVATE_V6} }} accept"),
        ],
        Entry::Network { address, bits, port } => {
            let network = match bits {
                // nftables does not accept a prefix of length 0.
                0 if address.is_ipv4() => "meta nfproto ipv4".to_owned(),
                0 => "meta nfproto ipv6".to_owned(),
                _ => format!("{} daddr {address}/{bits}", family(*address)),
            };
            let Some(port) = port else { return vec![format!("{network} accept")] };
            // Not one rule with `{ tcp, udp }`: the kernel loads anonymous sets in quadratic time.
            ["tcp", "udp"]
                .map(|protocol| format!("{network} {protocol} dport {port} accept"))
                .into()
        }
        Entry::Host { port: None, .. } => vec![
            "ip saddr . ip daddr @named_v4 accept".into(),
            "ip6 saddr . ip6 daddr @named_v6 accept".into(),
        ],
        Entry::Host { port: Some(_), .. } => vec![
            "ip saddr . ip daddr . th dport @named_ports_v4 accept".into(),
            "ip6 saddr . ip6 daddr . th dport @named_ports_v6 accept".into(),
        ],
    }
}

/// Allows the Services that an entry lists. Their cluster IP is already translated to an endpoint,
/// so it is read from the connection.
fn service_allow_rules(target: &Entry) -> Vec<String> {
    const ADDRESS: &str = "ct original ip daddr";
    const PORT: &str = "ct original proto-dst";
    let condition = match target {
        Entry::Network { address: IpAddr::V4(address), bits, port } => {
            let port = port.map(|port| format!(" {PORT} {port}"));
            format!("{ADDRESS} {address}/{bits}{}", port.unwrap_or_default())
        }
        Entry::Host { port: None, .. } => format!("ip saddr . {ADDRESS} @named_v4"),
        Entry::Host { port: Some(_), .. } => {
            format!("ip saddr . {ADDRESS} . {PORT} @named_ports_v4")
        }
        Entry::Network { .. } | Entry::None | Entry::NoCluster | Entry::Internet => {
            return Vec::new();
        }
    };
    // nft knows the type of the port only after a match on one protocol.
    let rule =
        |protocol| format!("meta l4proto {protocol} {ADDRESS} {SERVICES} {condition} accept");
    ["tcp", "udp"].map(rule).into()
}

/// The rules for connections to servers. On this host a server is matched by its port alone, since
/// it may listen on all addresses.
fn server_rules(condition: &str, servers: &BTreeSet<SocketAddr>, verdict: &str) -> Vec<String> {
    let mut rules = Vec::new();
    for (family, is_v4) in [("ip", true), ("ip6", false)] {
        let in_family = servers.iter().filter(|server| server.is_ipv4() == is_v4);
        let endpoints: Vec<String> =
            in_family.map(|server| format!("{} . {}", server.ip(), server.port())).collect();
        if !endpoints.is_empty() {
            let endpoints = endpoints.join(", ");
            rules
                .push(format!("{condition}{family} daddr . tcp dport {{ {endpoints} }} {verdict}"));
        }
    }
    let ports: BTreeSet<String> = servers.iter().map(|server| server.port().to_string()).collect();
    if !ports.is_empty() {
        let ports = ports.into_iter().collect::<Vec<_>>().join(", ");
        rules.push(format!("{condition}fib daddr type local tcp dport {{ {ports} }} {verdict}"));
    }
    rules
}

fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}

/// Writes a chain of DNAT rules, which a packet passes twice unless it is translated.
///
/// The kernel may empty a rule's anonymous map while a packet still traverses the old rules, so a
/// lookup can miss during a rewrite. The second base chain then has the new rules. Sets without
/// values are not affected.
pub(super) fn dnat_chain(
    text: &mut String,
    name: &str,
    hook: &str,
    priority: i32,
    rules: &[String],
) {
    chain(text, name, "", rules);
    for (pass, priority) in [("first", priority), ("second", priority + 1)] {
        let hook = format!("type nat hook {hook} priority {priority}");
        chain(text, &format!("{name}_{pass}"), &hook, &[format!("goto {name}")]);
    }
}

/// Writes a chain. One without a hook is only reached by jumps from other chains.
pub(super) fn chain(text: &mut String, name: &str, hook: &str, rules: &[String]) {
    let _ = writeln!(text, "\tchain {name} {{");
    if !hook.is_empty() {
        let _ = writeln!(text, "\t\t{hook}; policy accept;");
    }
    for rule in rules {
        let _ = writeln!(text, "\t\t{rule}");
    }
    text.push_str("\t}\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_with_a_port_needs_no_anonymous_set() {
        let entry = Entry::Network { address: [192, 0, 2, 1].into(), bits: 32, port: Some(80) };
        assert_eq!(
            deny_rules(&entry),
            [
                "ip daddr 192.0.2.1/32 tcp dport 80 goto refuse",
                "ip daddr 192.0.2.1/32 udp dport 80 goto refuse"
            ]
        );
    }
}
