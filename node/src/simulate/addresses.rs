//! Assigns IP addresses to a simulated node's pods. Pure: no I/O.

use std::{
    collections::{BTreeMap, HashSet},
    net::Ipv4Addr,
};

use boss_proto::{
    ids::Uid,
    intent::NetworkMode,
    prefix::Prefix,
    v1::{NamespaceAddresses, Pod},
};

/// The addresses assigned to pods.
#[derive(Default)]
pub(super) struct Addresses {
    /// The node's `spec.podCIDRs`. Pods that start before they are set get no address.
    pub(super) ranges: Vec<Prefix>,
    assigned: BTreeMap<Uid, (String, Ipv4Addr)>,
    used: HashSet<Ipv4Addr>,
    /// The address that was allocated last.
    previous: u32,
}

impl Addresses {
    /// The address that the pod has, or a free one. A pod on the host's network has none.
    pub(super) fn assign(&mut self, uid: &Uid, pod: &Pod) -> Option<Ipv4Addr> {
        if let Some((_, address)) = self.assigned.get(uid) {
            return Some(*address);
        }
        let spec = pod.spec.as_ref()?;
        let mode = spec.network.as_ref().map_or("", |network| &network.mode);
        if spec.host_network || mode == NetworkMode::Host.as_str() {
            return None;
        }
        let reported = pod.status.as_ref().and_then(|status| status.pod_ip.parse().ok());
        let address = reported.or_else(|| self.find_free())?;
        self.assigned.insert(uid.clone(), (pod.metadata.as_ref()?.namespace.clone(), address));
        self.used.insert(address);
        Some(address)
    }

    pub(super) fn release(&mut self, uid: &Uid) {
        if let Some((_, address)) = self.assigned.remove(uid) {
            self.used.remove(&address);
        }
    }

    pub(super) fn clear(&mut self) {
        self.assigned.clear();
        self.used.clear();
    }

    pub(super) fn count(&self) -> usize {
        self.assigned.len()
    }

    /// Returns the assigned addresses in the format of the Node's status.
    pub(super) fn in_use(&self) -> Vec<NamespaceAddresses> {
        let mut by_namespace = BTreeMap::<&str, Vec<String>>::new();
        for (namespace, address) in self.assigned.values() {
            by_namespace.entry(namespace).or_default().push(address.to_string());
        }
        let to_entry = |(namespace, mut ips): (&str, Vec<String>)| {
            ips.sort();
            NamespaceAddresses { namespace: namespace.to_owned(), ips }
        };
        by_namespace.into_iter().map(to_entry).collect()
    }

    /// Returns the next free address, round-robin like an agent. The first two and the last address
    /// of each range are reserved.
    fn find_free(&mut self) -> Option<Ipv4Addr> {
        let after = |previous: u32| {
            let free_in = |range: &Prefix| {
                let first = range.first().to_bits();
                let last = first + u32::try_from(range.size() - 1).ok()?;
                let candidates = first.saturating_add(2).max(previous + 1)..last;
                candidates.map(Ipv4Addr::from_bits).find(|address| !self.used.contains(address))
            };
            self.ranges.iter().filter_map(free_in).min()
        };
        let address = after(self.previous).or_else(|| after(0))?;
        self.previous = address.to_bits();
        Some(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_ranges_are_used_before_a_released_address() {
        let range = |last| Prefix::around(Ipv4Addr::new(10, 0, 0, last), 30);
        let mut addresses = Addresses { ranges: vec![range(8), range(0)], ..Addresses::default() };
        let mut pod = Pod::default();
        pod.metadata.get_or_insert_default();
        pod.spec.get_or_insert_default();
        addresses.assign(&Uid::from("a"), &pod);
        addresses.release(&Uid::from("a"));
        let assigned = ["b", "c", "d"]
            .map(|uid| addresses.assign(&Uid::from(uid), &pod).map(|address| address.octets()[3]));
        assert_eq!(assigned, [Some(10), Some(2), None]);
    }
}
