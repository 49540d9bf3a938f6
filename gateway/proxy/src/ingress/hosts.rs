//! Host ownership. A host belongs to the first namespace that claims it, for as long as one of that
//! namespace's Ingresses names it.

use std::collections::{BTreeSet, HashMap};

use boss_proto::v1::Ingress;

use crate::target::normalize_host;

/// The catch-all host, claimed by a rule without a host or by a default backend. Matches every
/// otherwise unclaimed host.
pub const ANY_HOST: &str = "*";

/// The hosts that one Ingress names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Claims {
    /// The hosts that its own namespace owns, reported in `status.hosts`.
    pub granted: BTreeSet<String>,
    /// The hosts that other namespaces own.
    pub refused: BTreeSet<String>,
}

/// Returns the claims of each Ingress, in input order. Hosts recorded in `status.hosts` are granted
/// first, so that editing an old Ingress cannot take a host from a newer one. The other claims
/// follow, oldest Ingress first.
#[must_use]
pub fn claim_hosts(ingresses: &[&Ingress]) -> Vec<Claims> {
    let mut claims = vec![Claims::default(); ingresses.len()];
    let mut owners: HashMap<String, &str> = HashMap::new();
    let order = oldest_first(ingresses);
    for recorded_pass in [true, false] {
        for &index in &order {
            let ingress = ingresses[index];
            let own_namespace = namespace(ingress);
            let recorded: BTreeSet<_> =
                ingress.status.iter().flat_map(|status| &status.hosts).collect();
            for host in
                claimed_hosts(ingress).filter(|host| recorded.contains(host) == recorded_pass)
            {
                // A host that predates another namespace's wildcard is kept; a new one would divert
                // requests from the wildcard.
                let wildcard = wildcard_of(&host).filter(|_| !recorded_pass);
                let owner = owners.get(&host).or_else(|| owners.get(&wildcard?)).copied();
                if owner.is_some_and(|owner| owner != own_namespace) {
                    claims[index].refused.insert(host);
                } else {
                    owners.insert(host.clone(), own_namespace);
                    claims[index].granted.insert(host);
                }
            }
        }
    }
    claims
}

/// Returns the indexes of the Ingresses, oldest first. An Ingress that is not stored yet counts as
/// the newest.
pub(super) fn oldest_first(ingresses: &[&Ingress]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..ingresses.len()).collect();
    order.sort_by_key(|&index| {
        ingresses[index].metadata.as_ref().map(|metadata| {
            let created = metadata.creation_timestamp.as_ref();
            let created = created.map_or((i64::MAX, 0), |time| (time.seconds, time.nanos));
            (created, &metadata.namespace, &metadata.name)
        })
    });
    order
}

pub(super) fn namespace(ingress: &Ingress) -> &str {
    ingress.metadata.as_ref().map_or("", |metadata| &metadata.namespace)
}

/// Returns the normalized host that a rule's `host` field claims.
pub(super) fn rule_host(host: &str) -> String {
    if host.is_empty() { ANY_HOST.to_owned() } else { normalize_host(host) }
}

/// Returns the wildcard host that matches `host`. A wildcard matches exactly one label.
pub(super) fn wildcard_of(host: &str) -> Option<String> {
    let (label, parent) = host.split_once('.')?;
    (!label.is_empty()).then(|| format!("*.{parent}"))
}

/// Returns the hosts that an Ingress claims. TLS entries claim no hosts.
fn claimed_hosts(ingress: &Ingress) -> impl Iterator<Item = String> {
    ingress.spec.iter().flat_map(|spec| {
        let any = spec.default_backend.as_ref().map(|_| ANY_HOST.to_owned());
        spec.rules.iter().map(|rule| rule_host(&rule.host)).chain(any)
    })
}
