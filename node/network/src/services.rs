//! Renders service load balancing as a separate nftables table, which is rewritten as a whole when
//! pods or services change. Established connections keep their pods. Pure: no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use boss_proto::{
    prefix::{Prefix, SERVICES},
    v1::{Endpoint, Service, ServicePort, ServiceSpec},
};

use super::{
    addresses::Range,
    conntrack::Targets,
    rules::{DSTNAT, chain, dnat_chain, removal_script},
};

/// The minimum number of hash slots for assigning clients to pods under session affinity.
const SLOTS_MIN: usize = 256;

/// The inputs of the table.
#[derive(Debug, Clone)]
pub(super) struct ServiceRules {
    /// The name of the table for pods, which is also the prefix of their link names.
    pub(super) name: String,
    /// This node's name.
    pub(super) node: String,
    /// This node's pod CIDR.
    pub(super) range: Range,
    /// The pod CIDRs of all other nodes.
    pub(super) others: Vec<Prefix>,
    /// The services, sorted by key.
    pub(super) services: Vec<Arc<Service>>,
}

/// The address and port of a pod, or of a process on a node.
type Target = (Ipv4Addr, u16);

/// One port of a service.
struct Frontend {
    protocol: &'static str,
    address: Ipv4Addr,
    port: u32,
    /// The node port; 0 for none.
    node_port: u32,
    /// Whether each client sticks to one pod.
    has_affinity: bool,
    /// The targets for traffic to the cluster IP.
    internal: Vec<Target>,
    /// The targets for traffic to the node port.
    external: Vec<Target>,
}

/// The name of the table.
pub(super) fn table(name: &str) -> String {
    format!("{name}_services")
}

/// The addresses of the ready endpoints, which get new connections.
pub(super) fn ready_endpoints(services: &[Arc<Service>]) -> BTreeSet<Ipv4Addr> {
    let endpoints =
        services.iter().flat_map(|service| &service.status).flat_map(|status| &status.endpoints);
    endpoints
        .filter(|endpoint| endpoint.ready)
        .filter_map(|endpoint| endpoint.ip.parse().ok())
        .collect()
}

/// Lists all node ports as `(is_udp, node port, cluster IP and service port)`.
pub(super) fn node_ports(services: &[Arc<Service>]) -> Vec<(bool, u16, Target)> {
    let specs = services.iter().filter_map(|service| service.spec.as_ref());
    let ports = specs.flat_map(|spec| spec.ports.iter().map(move |port| (spec, port)));
    let forward = |(spec, port): (&ServiceSpec, &ServicePort)| {
        let address = spec.cluster_ip.parse().ok()?;
        let node_port = u16::try_from(port.node_port).ok().filter(|port| *port != 0)?;
        Some((port.protocol == "UDP", node_port, (address, u16::try_from(port.port).ok()?)))
    };
    ports.filter_map(forward).collect()
}

impl ServiceRules {
    /// The script that replaces the table atomically, or deletes it if there is nothing to
    /// translate.
    pub(super) fn text(&self) -> String {
        let name = table(&self.name);
        let frontends: Vec<Frontend> =
            self.services.iter().flat_map(|service| self.frontends(service)).collect();
        if frontends.is_empty() {
            return removal_script(&name);
        }
        // Unlike a deletion, a flush keeps the hooks, which a packet may be about to pass.
        let mut text =
            format!("table inet {name} {{\n}}\nflush table inet {name}\ntable inet {name} {{\n");
        let mut addresses = Vec::new();
        let mut node_ports = Vec::new();
        for (index, frontend) in frontends.iter().enumerate() {
            let Frontend { protocol, address, port, node_port, .. } = frontend;
            if !frontend.internal.is_empty() {
                chain(
                    &mut text,
                    &format!("in_{index}"),
                    "",
                    &[frontend.dnat_rule(&frontend.internal)],
                );
                addresses.push(format!("{address} . {protocol} . {port} : goto in_{index}"));
            }
            if *node_port != 0 && !frontend.external.is_empty() {
                chain(
                    &mut text,
                    &format!("out_{index}"),
                    "",
                    &[frontend.dnat_rule(&frontend.external)],
                );
                node_ports.push(format!("{protocol} . {node_port} : goto out_{index}"));
            }
        }
        self.dnat_chains(&addresses, &node_ports, &mut text);
        self.snat_chain(&frontends, &mut text);
        self.reject_chains(&mut text);
        text.push_str("}\n");
        text
    }

    /// The targets of the services' UDP ports.
    pub(super) fn udp_targets(&self) -> Targets {
        let mut udp_targets = Targets::new();
        let frontends = self.services.iter().flat_map(|service| self.frontends(service));
        for frontend in frontends.filter(|entry| entry.protocol == "udp") {
            let internal = (Some(frontend.address.into()), frontend.port, frontend.internal);
            for (address, port, targets) in
                [internal, (None, frontend.node_port, frontend.external)]
            {
                if let Ok(port @ 1..) = u16::try_from(port) {
                    udp_targets
                        .insert((address, port), targets.into_iter().map(Into::into).collect());
                }
            }
        }
        udp_targets
    }

    fn frontends(&self, service: &Service) -> Vec<Frontend> {
        let Some(spec) = &service.spec else { return Vec::new() };
        let Ok(address) = spec.cluster_ip.parse() else { return Vec::new() };
        let endpoints = service.status.as_ref().map_or(&[][..], |status| &status.endpoints);
        let frontend = |(index, port): (usize, &ServicePort)| Frontend {
            protocol: if port.protocol == "UDP" { "udp" } else { "tcp" },
            address,
            port: port.port,
            node_port: port.node_port,
            has_affinity: spec.session_affinity == "ClientIP",
            internal: self.targets(endpoints, index, &spec.internal_traffic_policy),
            external: self.targets(endpoints, index, &spec.external_traffic_policy),
        };
        spec.ports.iter().enumerate().map(frontend).collect()
    }

    fn targets(&self, endpoints: &[Endpoint], index: usize, policy: &str) -> Vec<Target> {
        let is_eligible = |endpoint: &&Endpoint| {
            endpoint.ready && (policy != "Local" || endpoint.node_name == self.node)
        };
        let target = |endpoint: &Endpoint| {
            let port = endpoint.ports.get(index).filter(|port| **port != 0)?;
            Some((endpoint.ip.parse().ok()?, u16::try_from(*port).ok()?))
        };
        endpoints.iter().filter(is_eligible).filter_map(target).collect()
    }

    /// Writes the DNAT chains. They match only this node's pod links: another cluster may have an
    /// agent on this machine, and services with the same addresses.
    fn dnat_chains(&self, addresses: &[String], node_ports: &[String], text: &mut String) {
        let name = &self.name;
        let to_address = (!addresses.is_empty()).then(|| {
            format!("ip daddr . meta l4proto . th dport vmap {{ {} }}", addresses.join(", "))
        });
        let to_node = (!node_ports.is_empty()).then(|| {
            format!(
                "meta nfproto ipv4 fib daddr type local meta l4proto . th dport vmap {{ {} }}",
                node_ports.join(", ")
            )
        });
        let from_pods = to_address.iter().map(|rule| format!("iifname \"{name}-*\" {rule}"));
        let prerouting: Vec<String> = from_pods.chain(to_node.clone()).collect();
        dnat_chain(text, "arriving", "prerouting", DSTNAT, &prerouting);
        let output: Vec<String> = to_address.into_iter().chain(to_node).collect();
        dnat_chain(text, "of_node", "output", DSTNAT, &output);
    }

    /// Writes the SNAT chain, so that replies come back the way that the requests went.
    fn snat_chain(&self, frontends: &[Frontend], text: &mut String) {
        let Self { name, range, others, .. } = self;
        let node = range.gateway().v4;
        let targets = frontends
            .iter()
            .flat_map(|frontend| frontend.internal.iter().chain(&frontend.external));
        let targets: BTreeSet<Ipv4Addr> = targets.map(|(address, _)| *address).collect();
        let is_local = |address: &Ipv4Addr| range.contains(*address);
        let is_pod = |address: &Ipv4Addr| {
            is_local(address) || others.iter().any(|other| other.contains(*address))
        };
        let mut rules = Vec::new();
        // Hairpin NAT for a pod that connects to a service that routes back to itself.
        let hairpin_pairs: Vec<String> = targets
            .iter()
            .filter(|target| is_local(target))
            .map(|target| format!("{target} . {target}"))
            .collect();
        if !hairpin_pairs.is_empty() {
            let hairpin_pairs = hairpin_pairs.join(", ");
            rules.push(format!(
                "ip saddr . ip daddr {{ {hairpin_pairs} }} ct status dnat snat ip to {node}"
            ));
        }
        // A client of a node port has no route to the pods of other nodes.
        rules.push(format!(
            "oifname \"{}\" ip saddr != {range} ct status dnat snat ip to {node}",
            overlay_link(name)
        ));
        let machines: Vec<String> =
            targets.iter().filter(|target| !is_pod(target)).map(ToString::to_string).collect();
        if !machines.is_empty() {
            let machines = machines.join(", ");
            rules.push(format!("ip daddr {{ {machines} }} ct status dnat masquerade"));
        }
        chain(text, "leaving", "type nat hook postrouting priority srcnat", &rules);
    }

    /// Rejects connections to a service without endpoints immediately, like a closed port.
    fn reject_chains(&self, text: &mut String) {
        let reject_rules = ["meta l4proto tcp reject with tcp reset", "reject"]
            .map(|verdict| format!("iifname \"{}-*\" ip daddr {SERVICES} {verdict}", self.name));
        chain(text, "nobody", "type filter hook forward priority filter - 5", &reject_rules);
        let reject_rules = format!("ip daddr {SERVICES} reject");
        chain(text, "nobody_here", "type filter hook output priority filter", &[reject_rules]);
    }
}

/// The name of the overlay link to the pods of other nodes.
pub(super) fn overlay_link(name: &str) -> String {
    format!("{name}x")
}

impl Frontend {
    fn dnat_rule(&self, targets: &[Target]) -> String {
        let protocol = self.protocol;
        let format_target = |(address, port): &Target| format!("{address} . {port}");
        let destination = match targets {
            [(address, port)] => format!("{address}:{port}"),
            _ if self.has_affinity => {
                let slots = slots(targets);
                let count = slots.last_key_value().map_or(0, |(_, (last, _))| last + 1);
                let parts = slots.iter().map(|(first, (last, target))| {
                    if first == last {
                        format!("{first} : {}", format_target(target))
                    } else {
                        format!("{first}-{last} : {}", format_target(target))
                    }
                });
                let parts = parts.collect::<Vec<_>>().join(", ");
                format!("jhash ip saddr mod {count} seed 0xb055 map {{ {parts} }}")
            }
            _ => {
                let parts = targets.iter().enumerate();
                let parts =
                    parts.map(|(index, target)| format!("{index} : {}", format_target(target)));
                let parts = parts.collect::<Vec<_>>().join(", ");
                format!("numgen random mod {} map {{ {parts} }}", targets.len())
            }
        };
        format!("meta l4proto {protocol} dnat ip to {destination}")
    }
}

/// Assigns slots to targets by rendezvous hashing, so that few slots move when a target comes or
/// goes and every node gets the same result. A slot goes to the target with the largest hash of its
/// address and the slot's number. Adjacent slots with the same target are merged into one range,
/// keyed by its first slot.
fn slots(targets: &[Target]) -> BTreeMap<usize, (usize, Target)> {
    let count = SLOTS_MIN.max((targets.len() * 8).next_power_of_two());
    let mut slots = BTreeMap::<usize, (usize, Target)>::new();
    for slot in 0..count {
        let Some(winner) =
            targets.iter().copied().max_by_key(|target| (slot_hash(slot, *target), *target))
        else {
            break;
        };
        match slots.last_entry() {
            Some(mut part) if part.get().1 == winner => part.get_mut().0 = slot,
            _ => drop(slots.insert(slot, (slot, winner))),
        }
    }
    slots
}

/// Hashes a slot and a target, with the finalizer of SplitMix64.
fn slot_hash(slot: usize, (address, port): Target) -> u64 {
    let input = (u64::from(address.to_bits()) << 32) | (u64::from(port) << 16);
    let mut hash = (input ^ slot as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

#[cfg(test)]
mod tests {
    use boss_proto::{manifest, object::Resource};

    use super::*;

    const WEB: &str = "apiVersion: boss.dev/v1\nkind: Service\nmetadata: {name: web}
spec:
  clusterIP: 10.207.0.9
  type: NodePort
  internalTrafficPolicy: Cluster
  externalTrafficPolicy: Local
  ports: [{protocol: TCP, port: 80, nodePort: 30080}, {protocol: UDP, port: 53}]
status:
  endpoints:
  - {ip: 10.208.0.2, nodeName: here, ports: [8080, 5353], ready: true}
  - {ip: 10.208.4.2, nodeName: there, ports: [8080, 0], ready: true}
  - {ip: 10.208.0.4, nodeName: here, ports: [8080, 5353]}
";

    fn service_rules(manifest: &str) -> ServiceRules {
        let service = manifest::from_yaml(manifest).unwrap().remove(0);
        ServiceRules {
            name: "bossf00d".to_owned(),
            node: "here".to_owned(),
            range: Range::parse("10.208.0.0/22").unwrap(),
            others: vec!["10.208.4.0/22".parse().unwrap()],
            services: vec![Arc::new(Service::try_from_object(service).unwrap())],
        }
    }

    #[test]
    fn connections_go_to_pods_that_are_ready_and_have_the_port() {
        let text = service_rules(WEB).text();
        for rule in [
            "tcp dnat ip to numgen random mod 2 map { 0 : 10.208.0.2 . 8080, 1 : 10.208.4.2 . 8080 }",
            "udp dnat ip to 10.208.0.2:5353",
            "iifname \"bossf00d-*\" ip daddr . meta l4proto . th dport vmap { 10.207.0.9 . tcp . 80 : goto in_0, \
             10.207.0.9 . udp . 53 : goto in_1 }",
            "th dport vmap { tcp . 30080 : goto out_0 }",
            "{ 10.208.0.2 . 10.208.0.2 } ct status dnat snat ip to 10.208.0.1",
        ] {
            assert!(text.contains(rule), "{rule} is not in\n{text}");
        }
        assert!(!text.contains("10.208.0.4"), "an unready endpoint is a target: {text}");
        let node_port_rule = text.split_once("chain out_0").unwrap().1.lines().nth(1).unwrap();
        assert!(
            node_port_rule.ends_with("tcp dnat ip to 10.208.0.2:8080"),
            "the node port must target only local pods: {node_port_rule}"
        );
    }

    #[test]
    fn services_without_an_address_need_no_rules() {
        let text = service_rules(&WEB.replace("10.207.0.9", "None")).text();
        assert_eq!(
            text,
            "table inet bossf00d_services {\n}\ndelete table inet bossf00d_services\n"
        );
    }

    #[test]
    fn session_affinity_is_stable_when_other_pods_are_added_or_removed() {
        let pods: Vec<Target> = (1..=9).map(|last| (Ipv4Addr::new(10, 208, 0, last), 80)).collect();
        let winner = |slots: &BTreeMap<usize, (usize, Target)>, slot: usize| {
            slots.range(..=slot).next_back().unwrap().1.1
        };
        let before = slots(&pods[..8]);
        let [more, fewer] = [slots(&pods), slots(&pods[1..8])];
        let mut moved = 0;
        for slot in 0..SLOTS_MIN {
            let old_target = winner(&before, slot);
            assert!(
                old_target == pods[0] || winner(&fewer, slot) == old_target,
                "only the clients of the removed pod move"
            );
            let new_target = winner(&more, slot);
            assert!(
                new_target == old_target || new_target == pods[8],
                "clients move only to the new pod"
            );
            moved += usize::from(new_target != old_target);
        }
        assert!((10..60).contains(&moved), "{moved} of {SLOTS_MIN} clients moved");
        for pod in &pods[..8] {
            let slot_count = (0..SLOTS_MIN).filter(|slot| winner(&before, *slot) == *pod).count();
            assert!(
                (12..60).contains(&slot_count),
                "{pod:?} has {slot_count} of {SLOTS_MIN} clients"
            );
        }
    }
}
