//! What a pod asks of its network: which ports of the node lead to it, and where it may connect to. Pure.

use std::net::{IpAddr, SocketAddr};

use boss_sandbox::{
    Spec,
    container::{Container, Network, Port},
};
use serde::{Deserialize, Serialize};

/// All of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wish {
    /// What it may do.
    pub policy: Policy,
    /// Ports of the node.
    pub ports: Vec<Port>,
    /// The pod runs in the host's network. It holds this one unused, so that the node's DNS stays up for as long as it runs.
    #[serde(default)]
    pub only_for_dns: bool,
}

/// What a pod may do; many pods have the same.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Policy {
    /// It always reaches the pods of its own namespace.
    pub namespace: String,
    /// As the pod says it; empty for the internet.
    pub egress: Vec<String>,
    /// It may call the cluster's servers.
    pub speaks: bool,
}

/// Somewhere that a pod may connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Target {
    /// All that is not private.
    Internet,
    /// An address and the bits of it that count.
    Network(IpAddr, u8),
    /// One port there.
    Port(IpAddr, u16),
    /// What the name means, as the pod hears it; or one port there.
    Name(String, Option<u16>),
}

impl Wish {
    /// Of the container in this sandbox.
    #[must_use]
    pub fn of(spec: &Spec, container: &Container) -> Self {
        if container.network == Network::Host {
            let policy = Policy { namespace: spec.namespace.clone(), ..Policy::default() };
            return Self { policy, ports: Vec::new(), only_for_dns: true };
        }
        Self {
            policy: Policy {
                namespace: spec.namespace.clone(),
                egress: container.egress.clone(),
                speaks: container.speaks,
            },
            ports: container.ports.clone(),
            only_for_dns: false,
        }
    }
}

impl Policy {
    /// What it says, read once more: admission has refused what makes no sense.
    pub(super) fn targets(&self) -> Vec<Target> {
        match self.egress.is_empty() {
            true => vec![Target::Internet],
            false => self.egress.iter().filter_map(|text| Target::parse(text)).collect(),
        }
    }
}

impl Target {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "none" => return None,
            "internet" => return Some(Self::Internet),
            _ => {}
        }
        if let Ok(address) = text.parse::<IpAddr>() {
            return Some(Self::Network(address, if address.is_ipv4() { 32 } else { 128 }));
        }
        if let Ok(socket) = text.parse::<SocketAddr>() {
            return Some(Self::Port(socket.ip(), socket.port()));
        }
        if let Some((address, bits)) = text.split_once('/') {
            return Some(Self::Network(address.parse().ok()?, bits.parse().ok()?));
        }
        let named = |name: &str| name.trim_end_matches('.').to_ascii_lowercase();
        Some(match text.rsplit_once(':') {
            Some((name, port)) => Self::Name(named(name), Some(port.parse().ok()?)),
            None => Self::Name(named(text), None),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_names_networks_ports_and_hosts() {
        let targets = |words: &str| {
            let egress = words.split(' ').map(str::to_owned).collect();
            Policy { egress, ..Policy::default() }.targets()
        };
        let [v4, v6]: [IpAddr; 2] = ["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()];
        assert_eq!(
            targets("internet 192.0.2.1 192.0.2.1/24 [2001:db8::1]:443 DB.example. db:5432"),
            [
                Target::Internet,
                Target::Network(v4, 32),
                Target::Network(v4, 24),
                Target::Port(v6, 443),
                Target::Name("db.example".to_owned(), None),
                Target::Name("db".to_owned(), Some(5_432)),
            ]
        );
        assert_eq!(targets("none"), []);
        assert_eq!(
            Policy::default().targets(),
            [Target::Internet],
            "who says nothing has the internet"
        );
    }
}
