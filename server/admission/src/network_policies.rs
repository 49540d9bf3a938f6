//! Warns the authors of network policies and pods where a policy would have no effect.

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{NetworkPolicy, Pod},
};
use boss_raft_state::feasible::selects;
use boss_server_objects::network_policy::{has_host_network, ignores_policies};

use super::AdmissionContext;

/// The policy name under which the warnings are recorded.
const WARNING_SOURCE: &str = "system:network-policies";

impl AdmissionContext<'_> {
    pub(super) fn warn_about_host_network(&self, key: &Key, pod: &Pod) {
        if has_host_network(pod)
            && let Some(message) = self.host_network_warning(key, pod)
        {
            self.warn(WARNING_SOURCE, message);
        }
    }

    fn host_network_warning(&self, key: &Key, pod: &Pod) -> Option<String> {
        let labels = &pod.metadata.as_ref()?.labels;
        let policy = self.view.list(Kind::NetworkPolicy, Some(&key.namespace)).find(|record| {
            let spec =
                NetworkPolicy::from_object(&record.object).and_then(|policy| policy.spec.as_ref());
            spec.is_some_and(|spec| selects(spec.pod_selector.as_ref(), labels))
        })?;
        let name = &policy.key.name;
        Some(format!("NetworkPolicy {name} does not apply to a pod with the host's network"))
    }

    pub(super) fn warn_about_outdated_agents(&self) {
        let nodes = self.view.list(Kind::Node, None);
        let count = nodes.filter(|record| record.node().is_some_and(ignores_policies)).count();
        if count > 0 {
            let message = format!(
                "the agents of {count} node(s) are too old to enforce network policies: upgrade \
                 them; the Enforced condition shows whether a selected pod runs there"
            );
            self.warn(WARNING_SOURCE, message);
        }
    }
}
