//! Tracks the node that holds each claim's volume, or will hold it once the assumed placements are
//! committed.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use boss_proto::{ids::NodeName, key::Key, kind::Kind, references};
use boss_raft_state::{
    Record,
    feasible::claims::{Claim, ClaimAvailability},
};

/// All claims, and the pods that use them.
#[derive(Debug, Default)]
pub(super) struct Claims {
    stored: HashMap<Key, Arc<Record>>,
    /// The bound or assumed pods that use each claim, with their nodes.
    holders: HashMap<Key, BTreeMap<Key, NodeName>>,
}

impl Claims {
    /// Inserts, updates or removes a claim, and returns the previous record.
    pub(super) fn set(&mut self, key: &Key, current: Option<Arc<Record>>) -> Option<Arc<Record>> {
        match current {
            Some(record) => self.stored.insert(key.clone(), record),
            None => self.stored.remove(key),
        }
    }

    /// Returns the pod's claims as if they had no volume yet, as the target of a move sees them.
    pub(super) fn as_unbound(&self, pod: &Record) -> Vec<Claim> {
        let claim = |key: Key| {
            let stored = self.stored.get(&key).and_then(|record| record.claim());
            let availability = ClaimAvailability::compute(stored, pod.pod(), None, |_| true, None);
            Claim { name: key.name, availability }
        };
        claim_keys(pod).map(claim).collect()
    }

    /// Records that the pod is bound or assumed on the node.
    pub(super) fn assign(&mut self, pod: &Record, node: &NodeName) {
        for claim in claim_keys(pod) {
            self.holders.entry(claim).or_default().insert(pod.key.clone(), node.clone());
        }
    }

    /// Records that the pod no longer occupies a node.
    pub(super) fn release(&mut self, pod: &Record) {
        for claim in claim_keys(pod) {
            let Some(holders) = self.holders.get_mut(&claim) else { continue };
            holders.remove(&pod.key);
            if holders.is_empty() {
                self.holders.remove(&claim);
            }
        }
    }

    /// Returns the claims that the pod uses, with their state from this pod's point of view.
    pub(super) fn for_pod(
        &self,
        pod: &Record,
        node_exists: impl Fn(&NodeName) -> bool,
    ) -> Vec<Claim> {
        let claim = |key: Key| {
            let stored = self.stored.get(&key);
            let others = self.holders.get(&key);
            let other =
                others.and_then(|others| others.iter().find(|(other, _)| **other != pod.key));
            let volume_node = stored.and_then(|record| record.assigned_node());
            let volume_node = volume_node.or_else(|| other.map(|(_, node)| node.clone()));
            let holder = other.map(|(other, _)| other.name.clone());
            let claim = stored.and_then(|record| record.claim());
            let availability =
                ClaimAvailability::compute(claim, pod.pod(), volume_node, &node_exists, holder)
                    .unless_moving(claim);
            Claim { name: key.name, availability }
        };
        claim_keys(pod).map(claim).collect()
    }
}

fn claim_keys(pod: &Record) -> impl Iterator<Item = Key> {
    let spec = pod.pod().and_then(|pod| pod.spec.as_ref());
    let names = spec.map(references::claims).unwrap_or_default();
    let kind = Kind::PersistentVolumeClaim;
    names.into_iter().map(move |name| Key::new(kind, &*pod.key.namespace, name))
}

#[cfg(test)]
mod tests {
    use boss_proto::{
        object::Resource,
        v1::{ObjectMeta, PersistentVolumeClaim, PersistentVolumeClaimVolume, Volume},
    };
    use boss_server_fixtures::{pod, spec};

    use super::{
        super::{Cluster, place, tests::cluster},
        *,
    };

    fn claim(name: &str) -> Arc<Record> {
        let metadata = ObjectMeta {
            name: name.to_owned(),
            namespace: "default".to_owned(),
            ..ObjectMeta::default()
        };
        let claim = PersistentVolumeClaim { metadata: Some(metadata), ..Default::default() };
        Arc::new(Record::new(claim.into_object()).unwrap())
    }

    fn with_claim(name: &str, claim: &str) -> Arc<Record> {
        let mut spec = spec("cpu=1");
        let claim = PersistentVolumeClaimVolume { claim_name: claim.to_owned(), read_only: false };
        let volume = Volume { persistent_volume_claim: Some(claim), ..Volume::default() };
        spec.volumes = vec![volume];
        pod(name, spec, "", "")
    }

    /// Places the pod and assumes the placement. Returns the node, or why none fits.
    fn place_and_assume(cluster: &mut Cluster, pod: &Arc<Record>) -> Result<String, String> {
        let placement = place(cluster, pod).map_err(|no_fit| no_fit.message())?;
        cluster.assume(pod.clone(), &placement);
        Ok(placement.node.to_string())
    }

    #[test]
    fn pods_of_one_claim_get_the_same_node_before_the_first_binding_is_committed() {
        let mut cluster = cluster("n1 cpu=2|n2 cpu=4");
        let pods: Vec<_> = (0..5).map(|n| with_claim(&format!("p{n}"), "data")).collect();
        let missing = place_and_assume(&mut cluster, &pods[0]).unwrap_err();
        assert!(missing.starts_with("PersistentVolumeClaim data does not exist"), "{missing}");
        cluster.set_claim(&claim("data").key, Some(claim("data")));
        let first = place_and_assume(&mut cluster, &pods[0]).unwrap();
        assert_eq!(place_and_assume(&mut cluster, &pods[1]).unwrap(), first);
        cluster.set_claim(&claim("other").key, Some(claim("other")));
        place_and_assume(&mut cluster, &with_claim("elsewhere", "other")).unwrap();
        let rest: Vec<_> =
            pods[2..].iter().map(|pod| place_and_assume(&mut cluster, pod)).collect();
        let full = rest.into_iter().find_map(Result::err).unwrap();
        assert!(
            full.contains(&format!(
                "the files of PersistentVolumeClaim data, which are on node {first}"
            )),
            "{full}"
        );
    }
}
