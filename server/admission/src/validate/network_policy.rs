//! Validation of network policies.

use boss_proto::{
    intent::Protocol,
    limits::NETWORK_POLICY_ENTRIES_MAX,
    v1::{IpBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort},
};
use ipnet::IpNet;

use super::{Report, pod::ports::name_problem, workload::check_labels};

pub(crate) fn check(policy: &NetworkPolicy, report: &mut Report) {
    let Some(spec) = &policy.spec else { return };
    if let Some(selector) = &spec.pod_selector {
        check_labels("spec.podSelector", selector, report);
    }
    if spec.policy_types.len() > 2 {
        report.add("spec.policyTypes", "has more than two entries", "use Ingress, Egress or both");
    }
    for (index, policy_type) in spec.policy_types.iter().enumerate() {
        if !matches!(policy_type.as_str(), "Ingress" | "Egress") {
            let field = format!("spec.policyTypes[{index}]");
            report.add(field, format!("is {policy_type:?}"), "use Ingress or Egress");
        }
    }
    let mut entries = 0;
    for (index, rule) in spec.ingress.iter().enumerate() {
        let field = format!("spec.ingress[{index}]");
        entries += check_rule(&field, ("from", &rule.from), &rule.ports, report);
    }
    for (index, rule) in spec.egress.iter().enumerate() {
        let field = format!("spec.egress[{index}]");
        entries += check_rule(&field, ("to", &rule.to), &rule.ports, report);
    }
    if entries > NETWORK_POLICY_ENTRIES_MAX {
        let problem = format!(
            "has {entries} rules, peers and ports, the limit is {NETWORK_POLICY_ENTRIES_MAX}"
        );
        report.add("spec", problem, "split it into several policies");
    }
}

/// Returns the number of entries that the rule creates on a node.
fn check_rule(
    field: &str,
    (name, peers): (&str, &[NetworkPolicyPeer]),
    ports: &[NetworkPolicyPort],
    report: &mut Report,
) -> usize {
    for (index, peer) in peers.iter().enumerate() {
        check_peer(&format!("{field}.{name}[{index}]"), peer, report);
    }
    for (index, port) in ports.iter().enumerate() {
        check_port(&format!("{field}.ports[{index}]"), port, report);
    }
    // Each destination is looked up once more for each named port.
    let named_ports = ports.iter().filter(|port| name == "to" && is_named(port)).count();
    1 + ports.len() + peers.len() * (1 + named_ports)
}

fn is_named(port: &NetworkPolicyPort) -> bool {
    !port.port.is_empty() && port.port.parse::<i64>().is_err()
}

fn check_port(field: &str, port: &NetworkPolicyPort, report: &mut Report) {
    if port.protocol.parse::<Protocol>().is_err() {
        let problem = format!("is {:?}", port.protocol);
        report.add(format!("{field}.protocol"), problem, "use TCP, UDP or SCTP");
    }
    let number = port.port.parse::<u16>().ok().filter(|number| *number != 0);
    let problem = match (is_named(port), number) {
        (true, _) => name_problem(&port.port),
        (false, None) if !port.port.is_empty() => Some("is out of range"),
        (false, _) => None,
    };
    if let Some(problem) = problem {
        let hint = "use a number from 1 to 65535, or the name of a container's port";
        report.add(format!("{field}.port"), format!("{:?} {problem}", port.port), hint);
    }
    let field = format!("{field}.endPort");
    match (number, port.end_port) {
        (None, Some(_)) => report.add(field, "is set without a number in port", "set port"),
        (Some(first), Some(last)) if !(u32::from(first)..=65_535).contains(&last) => {
            report.add(field, format!("is {last}"), format!("use a number from {first} to 65535"));
        }
        _ => {}
    }
}

fn check_peer(field: &str, peer: &NetworkPolicyPeer, report: &mut Report) {
    let selectors =
        [("podSelector", &peer.pod_selector), ("namespaceSelector", &peer.namespace_selector)];
    for (name, selector) in selectors {
        if let Some(selector) = selector {
            check_labels(&format!("{field}.{name}"), selector, report);
        }
    }
    match (&peer.ip_block, selectors.iter().any(|(_, selector)| selector.is_some())) {
        (None, true) => {}
        (None, false) => {
            report.add(field, "specifies no peer", "set podSelector, namespaceSelector or ipBlock");
        }
        (Some(_), true) => {
            report.add(field, "has an ipBlock and a selector", "use two separate peers");
        }
        (Some(block), false) => check_block(&format!("{field}.ipBlock"), block, report),
    }
}

fn check_block(field: &str, block: &IpBlock, report: &mut Report) {
    let Some(outer) = parse_cidr(format!("{field}.cidr"), &block.cidr, report) else { return };
    for (index, text) in block.except.iter().enumerate() {
        let field = format!("{field}.except[{index}]");
        let Some(inner) = parse_cidr(field.clone(), text, report) else { continue };
        if !outer.contains(&inner) || inner.prefix_len() == outer.prefix_len() {
            report.add(field, format!("is {text}"), format!("use a smaller network in {outer}"));
        }
    }
}

fn parse_cidr(field: String, text: &str, report: &mut Report) -> Option<IpNet> {
    let network = text.parse().ok();
    if network.is_none() {
        report.add(field, format!("is {text:?}"), "use a CIDR like 192.0.2.0/24 or 2001:db8::/64");
    }
    network
}
