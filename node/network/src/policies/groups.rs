//! Network groups on this node: their members, and the rules that isolate them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr},
};

use boss_proto::{
    ids::Uid,
    network_groups,
    v1::{AddressAlias, AddressGroup, AllowList, AllowRule, Pod, PodNetworkRules},
};

use super::{RULES_TIMEOUT, Source};
use crate::{
    Networks,
    aliases::{Aliases, Member},
    manager::{NetworkManager, State},
};

/// A pod that has a network on this node.
pub(super) struct LocalPod<'a> {
    pub(super) namespace: &'a str,
    pub(super) address: Ipv4Addr,
    pub(super) rules: &'a PodNetworkRules,
}

impl Networks {
    /// Resolves when the network groups of this or a later generation of the pod are in force.
    pub async fn enforce_groups(&self, pod: &Pod) -> io::Result<()> {
        let Some(metadata) = &pod.metadata else { return Ok(()) };
        let is_current = |rules: &PodNetworkRules| {
            rules.network_groups == network_groups::of(pod)
                || rules.generation >= metadata.generation
        };
        self.enforce_when(|state| {
            state.network_policies.rules_of(&metadata.uid).is_some_and(is_current)
        })
        .await
    }

    /// Resolves when the pod accepts packets from a new member of its network groups.
    pub async fn accept_member(&self, uid: &Uid, address: u32) -> io::Result<()> {
        self.enforce_when(|state| state.network_policies.knows_member(uid.as_str(), address)).await
    }

    /// Resolves when the pod can resolve and reach these members on other nodes.
    pub async fn reach_members(&self, uid: &Uid, addresses: &[u32]) -> io::Result<()> {
        let policy = self.0.lock().assignments.get(uid).map(|pod| pod.request.policy.clone());
        let Some(policy) = policy.filter(|_| !addresses.is_empty()) else { return Ok(()) };
        // Other egress lists allow the pods of the namespace by the addresses that nodes report.
        let is_open = policy.egress.iter().any(|entry| entry == "0.0.0.0/0");
        let is_known = |state: &State, address: u32| {
            state.network_policies.knows_member(uid.as_str(), address)
                && (is_open
                    || state.others.pods_in(&policy.namespace).any(|pod| pod.to_bits() == address))
        };
        self.enforce_when(|state| addresses.iter().all(|address| is_known(state, *address)))
            .await?;
        if is_open { Ok(()) } else { self.run_blocking(NetworkManager::enforce).await }
    }

    /// Whether the cluster has other nodes with pod networks.
    pub fn has_peers(&self) -> bool {
        self.0.lock().others.prefixes().next().is_some()
    }

    async fn enforce_when(&self, is_received: impl Fn(&State) -> bool) -> io::Result<()> {
        let mut source = self.0.policy_source.subscribe();
        let received =
            source.wait_for(|source| *source == Source::Absent || is_received(&self.0.lock()));
        if tokio::time::timeout(RULES_TIMEOUT, received).await.is_err() {
            return Err(io::Error::other(
                "the network groups have not been received from a server yet",
            ));
        }
        self.run_blocking(NetworkManager::enforce_policies).await
    }
}

/// Returns the sources that a pod's groups allow; `None` if they do not isolate it.
pub(super) fn allow_list(pod: &PodNetworkRules) -> Option<AllowList> {
    let rule = |id: &u32| AllowRule { group_ids: vec![*id], ..AllowRule::default() };
    network_groups::isolate(&pod.network_groups)
        .then(|| AllowList { rules: pod.network_group_ids.values().map(rule).collect() })
}

/// Replaces the local members of network groups with the node's own, newer view. The servers list a
/// pod only after the node has reported its address.
pub(super) fn with_local_members(
    groups: Vec<AddressGroup>,
    pods: &[LocalPod<'_>],
) -> (Vec<AddressGroup>, Aliases) {
    let local: BTreeSet<u32> = pods.iter().map(|pod| pod.address.to_bits()).collect();
    let ids: BTreeSet<&u32> =
        pods.iter().flat_map(|pod| pod.rules.network_group_ids.values()).collect();
    let mut groups: BTreeMap<u32, AddressGroup> =
        groups.into_iter().map(|group| (group.id, group)).collect();
    for group in groups.values_mut().filter(|group| ids.contains(&group.id)) {
        group.addresses.retain(|address| !local.contains(address));
        group.aliases.retain(|alias| !local.contains(&alias.address));
    }
    let mut clients = BTreeMap::new();
    for pod in pods.iter().filter(|pod| !pod.rules.network_group_ids.is_empty()) {
        let joined = &pod.rules.network_group_ids;
        let client = Member {
            namespace: pod.namespace.to_owned(),
            group_ids: joined.values().copied().collect(),
            links: pod.rules.network_groups.iter().flat_map(|group| group.links.clone()).collect(),
        };
        clients.insert(IpAddr::V4(pod.address), client);
        let address = pod.address.to_bits();
        for membership in &pod.rules.network_groups {
            let Some(id) = joined.get(&membership.name) else { continue };
            let Some(group) = groups.get_mut(id) else { continue };
            let alias = |name: &String| AddressAlias { name: name.clone(), address };
            group.addresses.push(address);
            group.aliases.extend(membership.aliases.iter().map(alias));
        }
    }
    let groups = Vec::from_iter(groups.into_values());
    let aliases = Aliases::new(clients, &groups);
    (groups, aliases)
}
