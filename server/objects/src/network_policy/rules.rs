//! Translates the policies that select a pod into allow rules for its node. Pure.

use boss_proto::{
    kind::Kind,
    network_groups,
    object::Resource,
    v1::{
        AllowList, AllowRule, LabelSelector, NetworkGroup, NetworkPolicy, NetworkPolicyPeer,
        NetworkPolicyPort, NetworkPolicySpec, Pod, PodNetworkRules, PortRange,
    },
};
use boss_raft_state::{Record, View, feasible::selects};

use super::{
    claims::is_unclaimed,
    has_own_network,
    peers::{self, NamedPort, Peer},
};

const PORT_MAX: u32 = u16::MAX as u32;

/// Returns the policies that select a pod, each with its spec.
pub fn policies_selecting<'v>(
    view: &'v View,
    pod: &Record,
) -> Vec<(&'v Record, &'v NetworkPolicySpec)> {
    let policies = view.list(Kind::NetworkPolicy, Some(&pod.key.namespace));
    policies
        .filter_map(|record| {
            let spec = NetworkPolicy::from_object(&record.object)?.spec.as_ref()?;
            selects(spec.pod_selector.as_ref(), &pod.metadata().labels).then_some((&**record, spec))
        })
        .collect()
}

/// Whether any namespace has a NetworkPolicy.
pub fn has_policies(view: &View) -> bool {
    view.list(Kind::NetworkPolicy, None).next().is_some()
}

/// Computes a pod's rules. `group` assigns an id to each set of pods.
pub fn for_pod(
    view: &View,
    record: &Record,
    group: &mut dyn FnMut(Peer) -> u32,
) -> PodNetworkRules {
    let unclaimed = is_unclaimed(record);
    let mut rules =
        PodNetworkRules { uid: record.uid().to_string(), unclaimed, ..PodNetworkRules::default() };
    if !has_policies(view) && !record.is_pod_matching(|pod| pod.has_network_groups) {
        return rules;
    }
    // Decode a copy, so that pods do not stay decoded in memory when all nodes connect at once.
    let copy = record.is_encoded_only().then(|| record.clone());
    let record = copy.as_ref().unwrap_or(record);
    let Some(pod) = record.pod().filter(|pod| has_own_network(pod)) else { return rules };
    rules.address = peers::address(view, pod).map_or(0, |address| address.to_bits());
    rules.network_groups = network_groups::of(pod).to_vec();
    for NetworkGroup { name, .. } in network_groups::of(pod) {
        rules.generation = record.metadata().generation;
        if name != network_groups::DEFAULT {
            let id = group(Peer::network_group(&record.key.namespace, name));
            rules.network_group_ids.insert(name.clone(), id);
        }
    }
    let mut resolver = Resolver { namespace: &record.key.namespace, pod, group };
    for (_, spec) in policies_selecting(view, record) {
        let isolates =
            |direction: &str| spec.policy_types.iter().any(|policy_type| policy_type == direction);
        if isolates("Ingress") {
            let allowed =
                spec.ingress.iter().filter_map(|rule| resolver.ingress(&rule.from, &rule.ports));
            rules.ingress.get_or_insert_with(AllowList::default).rules.extend(allowed);
        }
        if isolates("Egress") {
            let allowed =
                spec.egress.iter().flat_map(|rule| resolver.egress(&rule.to, &rule.ports));
            rules.egress.get_or_insert_with(AllowList::default).rules.extend(allowed);
        }
    }
    rules
}

struct Resolver<'a> {
    namespace: &'a str,
    pod: &'a Pod,
    group: &'a mut dyn FnMut(Peer) -> u32,
}

impl Resolver<'_> {
    /// Resolves an ingress rule. A named port refers to the selected pod itself.
    fn ingress(
        &mut self,
        from: &[NetworkPolicyPeer],
        ports: &[NetworkPolicyPort],
    ) -> Option<AllowRule> {
        let own_port_range = |port: &NetworkPolicyPort| {
            let number = named_port(port)?.number_in(self.pod)?;
            Some(PortRange { protocol: port.protocol.clone(), first: number, last: number })
        };
        let ranges: Vec<_> = ports
            .iter()
            .filter_map(|port| numeric_port_range(port).or_else(|| own_port_range(port)))
            .collect();
        (ports.is_empty() || !ranges.is_empty()).then(|| self.rule(from, ranges))
    }

    /// Resolves an egress rule. A named port refers to each destination, so it gets a separate
    /// rule.
    fn egress(&mut self, to: &[NetworkPolicyPeer], ports: &[NetworkPolicyPort]) -> Vec<AllowRule> {
        let ranges: Vec<_> = ports.iter().filter_map(numeric_port_range).collect();
        let mut rules = Vec::new();
        if ports.is_empty() || !ranges.is_empty() {
            rules.push(self.rule(to, ranges));
        }
        let every_pod = [NetworkPolicyPeer {
            namespace_selector: Some(LabelSelector::default()),
            ..NetworkPolicyPeer::default()
        }];
        let peers = if to.is_empty() { &every_pod } else { to };
        for port in ports.iter().filter_map(named_port) {
            let group = |peer| (self.group)(Peer::new(self.namespace, peer, Some(port.clone())));
            let group_ids = peers.iter().map(group).collect();
            let ports = vec![PortRange { protocol: port.protocol, first: 0, last: PORT_MAX }];
            rules.push(AllowRule { group_ids, ip_blocks: Vec::new(), ports });
        }
        rules
    }

    fn rule(&mut self, peers: &[NetworkPolicyPeer], ports: Vec<PortRange>) -> AllowRule {
        let mut rule = AllowRule { ports, ..AllowRule::default() };
        for peer in peers {
            match &peer.ip_block {
                Some(block) => rule.ip_blocks.push(block.clone()),
                None => rule.group_ids.push((self.group)(Peer::new(self.namespace, peer, None))),
            }
        }
        rule
    }
}

fn numeric_port_range(port: &NetworkPolicyPort) -> Option<PortRange> {
    let (first, last) = if port.port.is_empty() {
        (0, PORT_MAX)
    } else {
        let first = port.port.parse().ok()?;
        (first, port.end_port.unwrap_or(first))
    };
    Some(PortRange { protocol: port.protocol.clone(), first, last })
}

fn named_port(port: &NetworkPolicyPort) -> Option<NamedPort> {
    let is_named = numeric_port_range(port).is_none();
    is_named.then(|| NamedPort { name: port.port.clone(), protocol: port.protocol.clone() })
}
