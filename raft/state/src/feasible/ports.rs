//! Tracks the host ports of a node, each of which belongs to one pod.

use std::collections::BTreeMap;

use boss_proto::v1::{ContainerPort, PodSpec};

use super::Rejected;

/// The host ports in use, with the number of pods that use each. A count exceeds one only where
/// older agents allowed it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ports(BTreeMap<Port, u32>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Port {
    number: u32,
    protocol: String,
    /// Empty for all addresses of the node.
    address: String,
}

impl Port {
    fn from_container_port(port: &ContainerPort) -> Self {
        let protocol = if port.protocol.is_empty() { "TCP" } else { &port.protocol };
        let address = match port.host_ip.as_str() {
            "0.0.0.0" | "::" => "",
            address => address,
        };
        Self { number: port.host_port, protocol: protocol.to_owned(), address: address.to_owned() }
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        let is_wildcard = self.address.is_empty() || other.address.is_empty();
        self.number == other.number
            && self.protocol == other.protocol
            && (is_wildcard || self.address == other.address)
    }
}

impl Ports {
    pub(super) fn add(&mut self, pod: &PodSpec) {
        for port in host_ports(pod) {
            *self.0.entry(port).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, pod: &PodSpec) {
        for port in host_ports(pod) {
            if let Some(count) = self.0.get_mut(&port) {
                *count = count.saturating_sub(1);
                if *count == 0 {
                    self.0.remove(&port);
                }
            }
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (port, count) in &other.0 {
            *self.0.entry(port.clone()).or_default() += count;
        }
    }

    pub(super) fn check(&self, pod: &PodSpec, rejected: &mut Vec<Rejected>) {
        if self.0.is_empty() {
            return;
        }
        for port in
            host_ports(pod).filter(|port| self.0.keys().any(|used| used.conflicts_with(port)))
        {
            rejected.push(Rejected::Port { number: port.number, protocol: port.protocol });
        }
    }
}

/// The first host port that both pods request, such as `80/TCP`.
#[must_use]
pub fn common_port(first: &PodSpec, other: &PodSpec) -> Option<String> {
    let port =
        host_ports(first).find(|port| host_ports(other).any(|used| used.conflicts_with(port)))?;
    Some(format!("{}/{}", port.number, port.protocol))
}

fn host_ports(pod: &PodSpec) -> impl Iterator<Item = Port> {
    let containers = pod.containers.iter().chain(&pod.init_containers);
    let ports = containers.flat_map(|container| &container.ports);
    ports.filter(|port| port.host_port != 0).map(Port::from_container_port)
}
