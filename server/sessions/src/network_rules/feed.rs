//! Tracks the rules that one node has been sent for its pods, and computes the next update. Pure.

use std::collections::{BTreeMap, BTreeSet};

use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    v1::{NetworkRulesUpdate, PodNetworkRules},
};
use boss_raft_state::{Event, View};
use boss_server_objects::network_policy::{
    Query,
    peers::{Peer, PeerKey},
    rules,
};

pub(super) struct Feed {
    node: NodeName,
    pods: BTreeMap<Key, PodNetworkRules>,
    /// The pod groups that the rules in `pods` refer to, with their ids.
    groups: BTreeMap<PeerKey, (u32, Peer)>,
    next_id: u32,
    has_policies: bool,
    has_had_network_groups: bool,
}

impl Feed {
    /// Creates the feed and its first update, which does not yet contain the group members.
    pub(super) fn new(node: NodeName, view: &View) -> (Self, NetworkRulesUpdate) {
        let keys = view.pods_on_node(&node).map(|record| record.key.clone()).collect();
        let (pods, groups) = Default::default();
        let has_policies = rules::has_policies(view);
        let mut feed =
            Self { node, pods, groups, next_id: 0, has_policies, has_had_network_groups: false };
        let update = feed.refresh(view, keys);
        (feed, update)
    }

    /// Returns the update for these events about the node's pods and about policies.
    pub(super) fn update<'e>(
        &mut self,
        view: &View,
        events: impl Iterator<Item = &'e Event>,
    ) -> NetworkRulesUpdate {
        let had_policies = std::mem::replace(&mut self.has_policies, rules::has_policies(view));
        let (pods, policies): (Vec<&Key>, Vec<&Key>) =
            events.map(Event::key).partition(|key| key.kind == Kind::Pod);
        let mut keys: BTreeSet<Key> = pods.into_iter().cloned().collect();
        let affects_all = had_policies != self.has_policies;
        if affects_all || !policies.is_empty() {
            let is_affected = |pod: &&Key| {
                affects_all || policies.iter().any(|policy| policy.namespace == pod.namespace)
            };
            keys.extend(self.pods.keys().filter(is_affected).cloned());
        }
        self.refresh(view, keys)
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &(u32, Peer)> {
        self.groups.values()
    }

    pub(super) fn node(&self) -> &NodeName {
        &self.node
    }

    /// Returns the distinct namespaces of the node's pods. It seeks from one to the next, because
    /// every stream calls it when a pod on any node gets an address.
    pub(super) fn namespaces(&self) -> impl Iterator<Item = &str> {
        let first_pods = std::iter::successors(self.pods.keys().next(), |key| {
            // Appending NUL gives the smallest string that sorts after the namespace.
            let start = Key::new(Kind::Pod, format!("{}\0", key.namespace), "");
            self.pods.range(start..).next().map(|(key, _)| key)
        });
        first_pods.map(|key| &*key.namespace)
    }

    /// Whether the rules of other nodes may contain addresses of this one.
    pub(super) fn has_addresses_in_rules(&self) -> bool {
        self.has_policies || self.has_had_network_groups
    }

    fn refresh(&mut self, view: &View, keys: BTreeSet<Key>) -> NetworkRulesUpdate {
        let mut update = NetworkRulesUpdate::default();
        for key in keys {
            let record =
                view.get(&key).filter(|record| record.bound_to().as_ref() == Some(&self.node));
            let current =
                record.map(|record| rules::for_pod(view, record, &mut |peer| self.id_of(peer)));
            let before = self.pods.remove(&key);
            if current != before {
                let is_removed =
                    |uid: &String| current.as_ref().is_none_or(|current| current.uid != *uid);
                update.removed_pod_uids.extend(before.map(|before| before.uid).filter(is_removed));
                update.pods.extend(current.clone());
            }
            self.pods.extend(current.map(|current| (key, current)));
        }
        self.has_had_network_groups |= update.pods.iter().any(|pod| !pod.network_groups.is_empty());
        if !self.groups.is_empty() && update != NetworkRulesUpdate::default() {
            update.removed_group_ids = self.remove_unused_groups();
        }
        update
    }

    fn id_of(&mut self, peer: Peer) -> u32 {
        let allocate = |next_id: &mut u32| {
            *next_id += 1;
            *next_id
        };
        self.groups.entry(peer.key()).or_insert_with(|| (allocate(&mut self.next_id), peer)).0
    }

    fn remove_unused_groups(&mut self) -> Vec<u32> {
        let lists = self.pods.values().flat_map(|pod| pod.ingress.iter().chain(&pod.egress));
        let joined = self.pods.values().flat_map(|pod| pod.network_group_ids.values());
        let used: BTreeSet<&u32> = lists
            .flat_map(|list| &list.rules)
            .flat_map(|rule| &rule.group_ids)
            .chain(joined)
            .collect();
        let unused = self.groups.values().map(|(id, _)| *id).filter(|id| !used.contains(id));
        let unused = unused.collect();
        self.groups.retain(|_, (id, _)| used.contains(id));
        unused
    }
}

#[cfg(test)]
mod tests {
    use boss_server_fixtures::registry_of;

    use super::*;

    #[test]
    fn each_namespace_is_visited_once_however_many_pods_it_has() {
        let (mut feed, _) = Feed::new(NodeName::new("n1"), &registry_of(Vec::new()));
        assert_eq!(feed.namespaces().next(), None);
        let namespaces = ["a", "a-b", "a0", "b"];
        for namespace in namespaces {
            for name in ["0", "web", "zzz"] {
                feed.pods.insert(Key::new(Kind::Pod, namespace, name), PodNetworkRules::default());
            }
        }
        assert_eq!(feed.namespaces().collect::<Vec<_>>(), namespaces);
    }
}
