//! The network policy state received from the servers, plus the node's own bookkeeping that keeps a
//! pod from inheriting the permissions of an earlier one with the same address. Pure: no I/O and no
//! clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use boss_proto::v1::{AddressGroup, AllowList, NetworkRulesUpdate, PodNetworkRules, StaleNodes};
use serde::{Deserialize, Serialize};

/// After this time, every other node has removed an address from its rules, or is known to be
/// stale.
const QUARANTINE_SECONDS: u64 = 60;
const DNS_PORT: u32 = 53;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PolicyState {
    /// The rules of this node's pods, by uid.
    pods: BTreeMap<String, PodNetworkRules>,
    /// Isolated pods that are deleted and still have a network, as after a forced deletion.
    orphans: BTreeMap<String, PodNetworkRules>,
    groups: BTreeMap<u32, AddressGroup>,
    /// The stale nodes, by name.
    stale: BTreeMap<String, StaleNode>,
    /// The addresses that the servers have stopped listing, with the time at which they did.
    retired: BTreeMap<u32, u64>,
    /// The time of the latest update.
    now_seconds: u64,
}

/// A node that no longer receives updates about pod addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StaleNode {
    /// The addresses of its isolated pods.
    addresses: Vec<u32>,
    /// The local pods that had their networks before the node became stale. The stale node could
    /// mistake a newer pod for the previous owner of its address.
    older: Networks,
}

/// The uids of pods, with the numbers of their networks.
type Networks = BTreeMap<String, u32>;

/// The node's state at the time of an update.
pub(super) struct Context<'a> {
    pub(super) node: &'a str,
    pub(super) pod_networks: &'a dyn Fn() -> Networks,
    pub(super) now_seconds: u64,
}

impl PolicyState {
    pub(super) fn apply(
        &mut self,
        mut update: NetworkRulesUpdate,
        is_first: bool,
        context: &Context<'_>,
    ) {
        self.now_seconds = context.now_seconds;
        self.retired.retain(|_, since| context.now_seconds.abs_diff(*since) < QUARANTINE_SECONDS);
        if is_first {
            update.removed_pod_uids = self.pods.keys().cloned().collect();
            update.stale_nodes.get_or_insert_default();
            self.groups.clear();
        }
        for uid in &update.removed_pod_uids {
            let Some(pod) = self.pods.remove(uid) else { continue };
            self.retire(pod.address);
            if is_isolated(&pod) {
                self.orphans.insert(pod.uid.clone(), without_groups(pod));
            }
        }
        for pod in update.pods {
            self.orphans.remove(&pod.uid);
            let address = pod.address;
            let previous_address =
                self.pods.insert(pod.uid.clone(), pod).map_or(0, |previous| previous.address);
            self.retire(previous_address);
            self.retired.remove(&address);
        }
        if !self.orphans.is_empty() {
            let networks = (context.pod_networks)();
            self.orphans.retain(|uid, _| networks.contains_key(uid));
        }
        self.groups.retain(|id, _| !update.removed_group_ids.contains(id));
        self.groups.extend(update.groups.into_iter().map(|group| (group.id, group)));
        if let Some(StaleNodes { nodes }) = update.stale_nodes {
            let mut previous = std::mem::take(&mut self.stale);
            for node in nodes.into_iter().filter(|node| node.name != context.node) {
                let older = previous
                    .remove(&node.name)
                    .map_or_else(context.pod_networks, |stale| stale.older);
                self.stale.insert(node.name, StaleNode { addresses: node.addresses, older });
            }
        }
    }

    fn retire(&mut self, address: u32) {
        if address != 0 {
            self.retired.insert(address, self.now_seconds);
        }
    }

    /// Whether there is nothing to enforce or to remember.
    pub(super) fn is_idle(&self) -> bool {
        self.orphans.is_empty()
            && self.stale.is_empty()
            && self.retired.is_empty()
            && self.pods.values().all(|pod| pod.address == 0 && !is_isolated(pod))
    }

    pub(super) fn is_listed(&self, uid: &str) -> bool {
        self.pods.contains_key(uid)
    }

    /// Whether rules have been received for the pod, and no longer describe it as an unclaimed pool
    /// pod.
    pub(super) fn is_claimed(&self, uid: &str) -> bool {
        self.pods.get(uid).is_some_and(|pod| !pod.unclaimed)
    }

    pub(super) fn isolates(&self, uid: &str) -> bool {
        self.rules_of(uid).is_some_and(is_isolated)
    }

    /// Whether the pod may have rules in the kernel.
    pub(super) fn may_have_rules(&self, uid: &str) -> bool {
        self.isolates(uid) || !self.stale.is_empty()
    }

    /// The allow lists for ingress and egress. A pod that `was_isolated` and whose rules are lost
    /// is allowed nothing.
    pub(super) fn allow_lists(
        &self,
        uid: &str,
        was_isolated: bool,
    ) -> (Option<AllowList>, Option<AllowList>) {
        let deny_all = || was_isolated.then(AllowList::default);
        let lists = |pod: &PodNetworkRules| (pod.ingress.clone(), pod.egress.clone());
        self.rules_of(uid).map_or_else(|| (deny_all(), deny_all()), lists)
    }

    /// The stale nodes whose isolated pods this pod must be blocked from, as indexes into
    /// [`PolicyState::stale_addresses`].
    pub(super) fn blocked_stale_nodes(&self, uid: &str, number: u32) -> BTreeSet<usize> {
        let nodes = self.stale.values().enumerate();
        nodes
            .filter(|(_, stale)| stale.older.get(uid) != Some(&number))
            .map(|(index, _)| index)
            .collect()
    }

    pub(super) fn stale_addresses(&self) -> Vec<Vec<u32>> {
        self.stale.values().map(|stale| stale.addresses.clone()).collect()
    }

    pub(super) fn groups(&self) -> Vec<AddressGroup> {
        self.groups.values().cloned().collect()
    }

    /// Whether one of the pod's network groups has this address, or the pod is in none.
    pub(super) fn knows_member(&self, uid: &str, address: u32) -> bool {
        let ids = self.pods.get(uid).map(|pod| &pod.network_group_ids);
        ids.filter(|ids| !ids.is_empty()).is_none_or(|ids| {
            let mut groups = ids.values().filter_map(|id| self.groups.get(id));
            groups.any(|group| group.addresses.contains(&address))
        })
    }

    /// Whether the pod's DNS queries are forwarded. A query carries data out, so a pod that may
    /// connect only to pods needs a rule for the DNS port.
    pub(crate) fn forwards_dns(&self, uid: &str) -> bool {
        let Some(egress) = self.rules_of(uid).and_then(|pod| pod.egress.as_ref()) else {
            return true;
        };
        egress.rules.iter().any(|rule| {
            let lists_dns_port =
                rule.ports.iter().any(|range| (range.first, range.last) == (DNS_PORT, DNS_PORT));
            lists_dns_port || rule.group_ids.is_empty() || !rule.ip_blocks.is_empty()
        })
    }

    /// Whether the servers list the address as a pod's.
    pub(crate) fn is_assigned(&self, address: Ipv4Addr) -> bool {
        self.pods.values().any(|pod| pod.address == address.to_bits())
    }

    /// Whether other nodes may still consider the address a pod's.
    pub(crate) fn is_quarantined(&self, address: Ipv4Addr) -> bool {
        self.retired.contains_key(&address.to_bits()) || self.is_assigned(address)
    }

    pub(crate) fn rules_of(&self, uid: &str) -> Option<&PodNetworkRules> {
        self.pods.get(uid).or_else(|| self.orphans.get(uid))
    }
}

fn is_isolated(pod: &PodNetworkRules) -> bool {
    pod.ingress.is_some() || pod.egress.is_some() || !pod.network_groups.is_empty()
}

/// Removes a deleted pod's groups, which no server keeps current any more.
fn without_groups(mut pod: PodNetworkRules) -> PodNetworkRules {
    pod.network_group_ids.clear();
    for list in pod.ingress.iter_mut().chain(&mut pod.egress) {
        // A rule without any peer would allow all peers.
        list.rules.retain(|rule| rule.group_ids.is_empty() || !rule.ip_blocks.is_empty());
        list.rules.iter_mut().for_each(|rule| rule.group_ids.clear());
    }
    pod
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn apply(state: &mut PolicyState, update: Value, networks: &[(&str, u32)], now_seconds: u64) {
        let networks =
            || networks.iter().map(|(uid, number)| ((*uid).to_owned(), *number)).collect();
        let context = Context { node: "here", pod_networks: &networks, now_seconds };
        state.apply(serde_json::from_value(update).unwrap(), false, &context);
    }

    #[test]
    fn a_deleted_pod_stays_isolated_while_it_has_a_network_and_loses_its_pod_peers() {
        let mut state = PolicyState::default();
        let pod = json!({"uid": "a", "ingress": {"rules": [{"groupIds": [1]}]}});
        apply(&mut state, json!({"pods": [pod]}), &[], 0);
        apply(&mut state, json!({"removedPodUids": ["a"]}), &[("a", 0)], 0);
        assert_eq!(state.allow_lists("a", false), (Some(AllowList::default()), None));
        assert!(!state.is_listed("a"));
        apply(&mut state, json!({}), &[], 0);
        assert!(state.is_idle());
    }

    #[test]
    fn a_pod_whose_rules_are_lost_is_allowed_nothing() {
        let deny_all = Some(AllowList::default());
        assert_eq!(PolicyState::default().allow_lists("a", true), (deny_all.clone(), deny_all));
        assert_eq!(PolicyState::default().allow_lists("a", false), (None, None));
    }

    #[test]
    fn a_released_address_stays_quarantined_across_an_agent_restart() {
        let mut state = PolicyState::default();
        let address = Ipv4Addr::from_bits(7);
        apply(&mut state, json!({"pods": [{"uid": "a", "address": 7}]}), &[], 0);
        assert!(state.is_assigned(address));
        apply(&mut state, json!({"removedPodUids": ["a"]}), &[], 100);
        state = serde_json::from_slice(&serde_json::to_vec(&state).unwrap()).unwrap();
        apply(&mut state, json!({}), &[], 100 + QUARANTINE_SECONDS - 1);
        assert!(state.is_quarantined(address) && !state.is_assigned(address));
        apply(&mut state, json!({}), &[], 100 + QUARANTINE_SECONDS);
        assert!(!state.is_quarantined(address));
    }

    #[test]
    fn only_networks_created_after_a_node_became_stale_are_blocked_from_it() {
        let mut state = PolicyState::default();
        let stale = |names: &[&str]| {
            let nodes: Vec<_> =
                names.iter().map(|name| json!({"name": name, "addresses": [9]})).collect();
            json!({"staleNodes": {"nodes": nodes}})
        };
        apply(&mut state, stale(&["first", "here"]), &[("old", 1)], 0);
        apply(&mut state, stale(&["first", "second"]), &[("old", 1), ("new", 2)], 0);
        assert_eq!(state.blocked_stale_nodes("old", 1), [].into());
        assert_eq!(state.blocked_stale_nodes("new", 2), [0].into());
        assert_eq!(
            state.blocked_stale_nodes("old", 3),
            [0, 1].into(),
            "a restarted pod has a new network"
        );
        apply(&mut state, stale(&[]), &[], 0);
        assert!(state.is_idle());
    }

    #[test]
    fn dns_is_forwarded_for_a_pod_that_may_reach_more_than_pods_or_port_53() {
        let dns = json!([{"protocol": "UDP", "first": 53, "last": 53}]);
        for (rules, expected) in [
            (json!([]), false),
            (json!([{"groupIds": [1]}]), false),
            (json!([{"groupIds": [1], "ports": dns}]), true),
            (json!([{"ipBlocks": [{"cidr": "192.0.2.0/24"}]}]), true),
            (json!([{}]), true),
        ] {
            let mut state = PolicyState::default();
            apply(&mut state, json!({"pods": [{"uid": "a", "egress": {"rules": rules}}]}), &[], 0);
            assert_eq!(state.forwards_dns("a"), expected, "{rules}");
        }
    }
}
