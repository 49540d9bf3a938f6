//! The pod addresses of a node with many pods. Its Node object lists them only now and then, so the
//! statuses of its pods supply the changes in between. Pure.

use std::{collections::HashMap, net::Ipv4Addr};

use boss_proto::prefix::Prefix;
use boss_raft_state::Record;

use super::Addresses;

/// The evidence for which namespace uses each address of one node.
pub(super) struct DenseNode {
    ranges: Vec<Prefix>,
    /// Numbers the namespaces, so that `uses` holds no strings.
    namespaces: HashMap<String, usize>,
    /// Sorted. All are read twice a second, which costs more than the insertions.
    uses: Vec<((Ipv4Addr, usize), Use)>,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
struct Use {
    is_listed: bool,
    running_pods: i32,
}

impl DenseNode {
    pub(super) fn new(ranges: Vec<Prefix>, listed: Addresses) -> Self {
        let mut node = Self { ranges, namespaces: HashMap::new(), uses: Vec::new() };
        for (index, (namespace, addresses)) in listed.into_iter().enumerate() {
            node.namespaces.insert(namespace, index);
            let listed = Use { is_listed: true, running_pods: 0 };
            node.uses.extend(addresses.into_iter().map(|address| ((address, index), listed)));
        }
        node.uses.sort_unstable_by_key(|(key, _)| *key);
        node
    }

    /// Adds a pod with a `change` of 1, or removes it with -1. Returns whether it has an address.
    pub(super) fn count(&mut self, pod: &Record, change: i32) -> bool {
        let address = pod.pod_summary().and_then(|pod| pod.running_address);
        let is_own = |address: &Ipv4Addr| self.ranges.iter().any(|range| range.contains(*address));
        let Some(address) = address.filter(is_own) else { return false };
        let next = self.namespaces.len();
        let key = (address, *self.namespaces.entry(pod.key.namespace.clone()).or_insert(next));
        let index = self.uses.binary_search_by_key(&key, |(key, _)| *key).unwrap_or_else(|index| {
            self.uses.insert(index, (key, Use::default()));
            index
        });
        let (_, used) = &mut self.uses[index];
        used.running_pods += change;
        if *used == Use::default() {
            self.uses.remove(index);
        }
        true
    }

    /// Returns the addresses by namespace. A running pod overrides the list. If pods of several
    /// namespaces report one address, a status is outdated or forged, and the list decides among them.
    pub(super) fn addresses(&self) -> Addresses {
        let mut lists = vec![Vec::new(); self.namespaces.len()];
        for users in self.uses.chunk_by(|(left, _), (right, _)| left.0 == right.0) {
            let running = users.iter().filter(|(_, used)| used.running_pods > 0).count();
            let owner = users.iter().find(|(_, used)| {
                running == 0 || (used.running_pods > 0 && (running == 1 || used.is_listed))
            });
            if let Some(((address, index), _)) = owner {
                lists[*index].push(*address);
            }
        }
        (self.namespaces.iter())
            .map(|(namespace, index)| (namespace.clone(), std::mem::take(&mut lists[*index])))
            .filter(|(_, addresses)| !addresses.is_empty())
            .collect()
    }
}
