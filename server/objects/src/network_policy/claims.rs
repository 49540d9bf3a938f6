//! Evaluates network policies when a pod is claimed from a warm pool, which changes the labels of a
//! running pod. Pure.

use boss_proto::{
    kind::Kind,
    object::Resource,
    pools::{CLAIM_ANNOTATION, TEMPLATE_LABEL, WARM},
    v1::{NetworkPolicy, NetworkPolicyPeer, Object},
};
use boss_raft_state::{Record, View, feasible::selects};

use super::{has_own_network, peers::Peer, rules::policies_selecting};

/// Whether the pod is an unclaimed member of a warm pool.
pub(crate) fn is_unclaimed(pod: &Record) -> bool {
    pod.is_pod_matching(|pod| pod.labels.get(TEMPLATE_LABEL).is_some())
}

/// Whether the pod was claimed from a warm pool and a policy selects it. If so, the node may still
/// enforce the rules for the pod's earlier labels.
pub fn needs_confirmation(view: &View, pod: &Record) -> bool {
    pod.metadata().annotations.get(CLAIM_ANNOTATION).is_some_and(|claim| claim == WARM)
        && !is_unclaimed(pod)
        && pod.pod().is_some_and(has_own_network)
        && !policies_selecting(view, pod).is_empty()
}

/// Whether a policy allows traffic from or to `warm` that it would not allow after the claim.
///
/// If so, the claim needs a new pod: any node may have the warm pod's address in an allow rule, and
/// the rules of an unreachable node cannot be updated.
pub fn revokes_access(view: &View, warm: &Record, claimed: &Object) -> bool {
    let mut policies = view.list(Kind::NetworkPolicy, None).peekable();
    if policies.peek().is_none() {
        return false;
    }
    let before = &warm.metadata().labels;
    let mut after = before.clone();
    after.extend(claimed.metadata().map(|metadata| metadata.labels.clone()).unwrap_or_default());
    after.remove(TEMPLATE_LABEL);
    policies.any(|record| {
        let policy = NetworkPolicy::from_object(&record.object);
        let Some(spec) = policy.and_then(|policy| policy.spec.as_ref()) else { return false };
        let stops_matching = |peer: &NetworkPolicyPeer| {
            selects(peer.pod_selector.as_ref(), before)
                && !selects(peer.pod_selector.as_ref(), &after)
                && Peer::new(&record.key.namespace, peer, None)
                    .selects_namespace(view, &warm.key.namespace)
        };
        let sources = spec.ingress.iter().flat_map(|rule| &rule.from);
        sources.chain(spec.egress.iter().flat_map(|rule| &rule.to)).any(stops_matching)
    })
}
