//! Evaluates network policies: which pods they select, and the rules that follow for each pod.

pub mod claims;
pub mod peers;
pub mod rules;

use boss_proto::{
    features::Feature,
    intent::NetworkMode,
    v1::{Node, Pod},
};
use boss_raft_state::{Event, View, WatchFilter};

/// Whether the pod has a network of its own, to which policies apply.
pub fn has_own_network(pod: &Pod) -> bool {
    network_mode(pod) == NetworkMode::Nat.as_str()
        && pod.spec.as_ref().and_then(boss_proto::shared_network::owner).is_none()
}

/// Whether the pod uses its node's network, where no policy applies.
pub fn has_host_network(pod: &Pod) -> bool {
    network_mode(pod) == NetworkMode::Host.as_str()
}

fn network_mode(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.network.as_ref()).map_or("", |network| &network.mode)
}

/// Whether the node gives pods networks without enforcing policies on them, as agents of earlier
/// releases do.
pub fn ignores_policies(node: &Node) -> bool {
    let capabilities = node.status.iter().flat_map(|status| &status.runtime_capabilities);
    capabilities.flat_map(|capability| &capability.providers).any(|provider| {
        provider.network_modes.iter().any(|mode| mode == NetworkMode::Nat.as_str())
            && !provider.features.iter().any(|feature| feature == Feature::NetworkPolicy.as_str())
    })
}

/// A query over the registry.
pub trait Query: Clone + Send + Sync + 'static {
    /// A key that is equal for queries with the same result.
    type Key: Ord + Send + 'static;
    /// The result, which is sent only when it changes.
    type Output: PartialEq + Send + Sync + 'static;

    /// Returns the key under which the result is shared.
    fn key(&self) -> Self::Key;
    /// Returns the objects that the result depends on.
    fn watch_filters(&self) -> Vec<WatchFilter>;
    /// Whether the event may change the result.
    fn is_changed_by(&self, view: &View, event: &Event) -> bool;
    /// Computes the result.
    fn evaluate(&self, view: &View) -> Self::Output;
}
