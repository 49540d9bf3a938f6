//! Reports in a NetworkPolicy's status whether it is enforced on all pods that it selects. The
//! rules for nodes are computed elsewhere. Pure.

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{NetworkPolicy, NetworkPolicySpec},
};
use boss_raft_state::{Event, EventKind, Record, View, feasible::selects};
use boss_server_controller::conditions::{self, DesiredCondition};
use boss_server_objects::network_policy::{has_own_network, ignores_policies};

use super::{
    plan::{Action, Plan, PlanInput},
    reconciler::Workload,
};

/// Maintains the `Enforced` condition.
pub(crate) struct NetworkPolicies;

impl Workload for NetworkPolicies {
    const NAME: &'static str = "network-policies";
    const KIND: Kind = Kind::NetworkPolicy;
    const OWNS: &'static [Kind] = &[Kind::Pod, Kind::Node];

    fn plan(input: PlanInput<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(policy) = NetworkPolicy::from_object(&input.record.object) else { return plan };
        let Some(spec) = &policy.spec else { return plan };
        let unenforced = first_unenforced_reason(input.view, &input.record.key.namespace, spec);
        let (status, reason, message) = match &unenforced {
            Some((reason, message)) => ("False", *reason, message.as_str()),
            None => ("True", "Enforced", ""),
        };
        let desired = DesiredCondition { r#type: "Enforced", status, reason, message };
        let mut policy = policy.clone();
        let conditions = &mut policy.status.get_or_insert_default().conditions;
        if conditions::set(conditions, desired, input.record.metadata().generation, input.now_ms) {
            plan.add(Action::Status(policy.into_object()));
        }
        plan
    }

    fn affected_by(view: &View, event: &Event) -> Option<Vec<Key>> {
        let is_pod = event.record.kind() == Kind::Pod;
        let namespace = is_pod.then_some(&*event.key().namespace);
        let mut policies = view.list(Kind::NetworkPolicy, namespace).peekable();
        let current = (event.kind != EventKind::Deleted).then_some(&*event.record);
        let mut versions = [current, event.previous.as_deref()].into_iter();
        let is_relevant = policies.peek().is_some()
            && if is_pod {
                versions.flatten().any(|pod| unenforced_reason(view, pod).is_some())
            } else {
                let mut next_ignores_policies =
                    || versions.next().flatten()?.node().map(ignores_policies);
                next_ignores_policies().unwrap_or_default()
                    != next_ignores_policies().unwrap_or_default()
            };
        Some(if is_relevant {
            policies.map(|policy| policy.key.clone()).collect()
        } else {
            Vec::new()
        })
    }
}

fn first_unenforced_reason(
    view: &View,
    namespace: &str,
    spec: &NetworkPolicySpec,
) -> Option<(&'static str, String)> {
    let selector = spec.pod_selector.as_ref()?;
    let pods = view.list(Kind::Pod, Some(namespace));
    let mut pods = pods.filter(|pod| {
        pod.is_pod_matching(|summary| summary.labels.includes_all(&selector.match_labels))
    });
    pods.find_map(|pod| {
        unenforced_reason(view, pod).filter(|_| selects(Some(selector), &pod.metadata().labels))
    })
}

/// Returns the reason and message if no policy can be enforced on the pod.
fn unenforced_reason(view: &View, record: &Record) -> Option<(&'static str, String)> {
    let pod = record.pod_summary().filter(|pod| !pod.phase.is_terminal())?;
    let name = &record.key.name;
    if pod.has_host_network {
        let message = format!("pod {name} uses the host's network, where no policy applies");
        return Some(("HostNetwork", message));
    }
    let node = pod.node.as_ref()?;
    let is_outdated = ignores_policies(view.get(&Key::cluster(Kind::Node, node.as_str()))?.node()?);
    (is_outdated && record.pod().is_some_and(has_own_network)).then(|| {
        let message = format!(
            "pod {name} is not isolated: the agent of node {node} is too old for network \
             policies; upgrade it"
        );
        ("OutdatedAgent", message)
    })
}
