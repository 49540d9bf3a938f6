//! A pod's network request: its published host ports and its egress policy. Pure: no I/O.

use boss_proto::{egress::Entry, v1::PodSpec};
use boss_sandbox::{
    Spec,
    container::{Container, Network, Port},
};
use serde::{Deserialize, Serialize};

use super::proxy::Intercept;

/// The network that a pod requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkRequest {
    /// The egress policy.
    pub(crate) policy: Policy,
    /// The published host ports.
    pub(crate) ports: Vec<Port>,
    /// The pod runs on the host network. It holds this network unused, so that the node's DNS
    /// server stays up while it runs.
    #[serde(default)]
    pub(crate) only_for_dns: bool,
}

/// The egress policy of a pod. Many pods share one.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Policy {
    /// The pod's namespace, whose other pods it can always reach.
    pub(crate) namespace: String,
    /// The egress list from the pod spec; empty means the internet.
    pub egress: Vec<String>,
    /// Whether the pod may connect to the cluster's API servers.
    #[serde(rename = "speaks")]
    pub(crate) allows_api_access: bool,
    /// The deny list from the pod spec.
    #[serde(default)]
    pub deny: Vec<String>,
    /// The limit of each direction in bytes per second.
    #[serde(default)]
    pub(crate) bandwidth: Option<u64>,
    /// The connections that go through the node's proxy.
    #[serde(default)]
    pub(crate) intercept: Intercept,
}

impl NetworkRequest {
    /// Builds the request of the container in this sandbox.
    #[must_use]
    pub fn from_spec(spec: &Spec, container: &Container) -> Self {
        if container.network == Network::Host {
            let policy = Policy { namespace: spec.namespace.clone(), ..Policy::default() };
            return Self { policy, ports: Vec::new(), only_for_dns: true };
        }
        Self {
            policy: Policy {
                namespace: spec.namespace.clone(),
                egress: container.egress.clone(),
                allows_api_access: container.allows_api_access,
                ..Policy::default()
            },
            ports: container.ports.clone(),
            only_for_dns: false,
        }
    }

    /// Takes the rules from the pod's current spec, which may be newer than its sandbox.
    pub(super) fn set_rules(&mut self, spec: &PodSpec) {
        let Some(network) = spec.network.as_ref().filter(|_| !self.only_for_dns) else { return };
        self.policy.egress.clone_from(&network.egress);
        self.policy.deny.clone_from(&network.deny);
        self.policy.intercept = Intercept::of(network);
        self.policy.bandwidth = boss_node_host::pod_network::bandwidth_limit(spec);
    }
}

impl Policy {
    /// Parses the egress list. Admission has already rejected invalid entries.
    pub(super) fn targets(&self) -> Vec<Entry> {
        if self.egress.is_empty() {
            vec![Entry::Internet]
        } else {
            self.egress.iter().filter_map(|text| text.parse().ok()).collect()
        }
    }

    /// Parses the deny list.
    pub(super) fn denied(&self) -> Vec<Entry> {
        self.deny.iter().filter_map(|text| text.parse().ok()).collect()
    }

    /// Whether pods and Services are reachable only if they are listed.
    pub(super) fn excludes_cluster(&self) -> bool {
        self.targets().contains(&Entry::NoCluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_list_allows_the_internet_and_an_unknown_entry_allows_nothing() {
        assert_eq!(Policy::default().targets(), [Entry::Internet]);
        let egress = vec!["a later/form".to_owned()];
        assert_eq!(Policy { egress, ..Policy::default() }.targets(), []);
    }
}
