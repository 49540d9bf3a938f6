//! Decides when the list of pod addresses in the Node object is rewritten. Pure.

use std::{collections::HashMap, time::Duration};

use boss_proto::{prefix::DENSE_NODE_ADDRESSES, v1::NamespaceAddresses};

use super::RESYNC_INTERVAL;

/// The share of its length, as a divisor, by which a list may be off. The servers add a pod range
/// when three quarters of the addresses are listed, which must happen before all are in use.
const DRIFT_DIVISOR: usize = 8;

/// Limits the writes of a long list, for which the servers also follow the statuses of the pods.
#[derive(Debug, Default)]
pub(crate) struct AddressList {
    expires_at: Duration,
}

impl AddressList {
    /// Whether to replace the `stored` list now that `in_use` addresses are assigned.
    pub(crate) fn is_due(
        &mut self,
        stored: &[NamespaceAddresses],
        in_use: usize,
        now: Duration,
    ) -> bool {
        let listed = count(stored);
        let is_due = listed < DENSE_NODE_ADDRESSES
            || listed.abs_diff(in_use) > listed / DRIFT_DIVISOR
            || now >= self.expires_at;
        if is_due {
            self.expires_at = now + RESYNC_INTERVAL;
        }
        is_due
    }
}

/// Whether an address in use is listed for another namespace. Its pod's status overrides the list
/// only while a container runs, which is too little for isolation.
pub(super) fn has_changed_namespace(
    stored: &[NamespaceAddresses],
    in_use: &[NamespaceAddresses],
) -> bool {
    fn pairs(list: &[NamespaceAddresses]) -> impl Iterator<Item = (&String, &String)> {
        list.iter().flat_map(|entry| entry.ips.iter().map(move |ip| (ip, &entry.namespace)))
    }
    let listed: HashMap<_, _> = pairs(stored).collect();
    pairs(in_use).any(|(ip, namespace)| listed.get(ip).is_some_and(|other| *other != namespace))
}

pub(super) fn count(list: &[NamespaceAddresses]) -> usize {
    list.iter().map(|namespace| namespace.ips.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_rewritten_only_when_it_is_old_or_its_length_is_off() {
        let mut list = AddressList::default();
        let mut is_due = |listed, in_use, seconds| {
            let stored =
                NamespaceAddresses { ips: vec![String::new(); listed], ..Default::default() };
            list.is_due(&[stored], in_use, Duration::from_secs(seconds))
        };
        assert!(is_due(800, 800, 0), "a new agent writes its list");
        assert!(!is_due(800, 900, 29));
        assert!(is_due(800, 800, 30));
        assert!(is_due(800, 901, 31) && is_due(800, 699, 31));
        assert!(is_due(31, 31, 31));
    }

    #[test]
    fn an_address_that_another_namespace_reuses_is_noticed() {
        let list = |namespace: &str, ip: &str| {
            [NamespaceAddresses { namespace: namespace.to_owned(), ips: vec![ip.to_owned()] }]
        };
        let stored = list("a", "10.0.0.2");
        assert!(has_changed_namespace(&stored, &list("b", "10.0.0.2")));
        assert!(!has_changed_namespace(&stored, &list("b", "10.0.0.3")));
        assert!(!has_changed_namespace(&stored, &stored));
    }
}
