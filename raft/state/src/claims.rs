//! Looks up how PersistentVolumeClaims relate to pods and StorageClasses in the registry.
//! `feasible` decides what that means for scheduling.

use std::sync::Arc;

use boss_proto::{
    claims::RETAIN,
    hibernation,
    ids::NodeName,
    intent::PodPhase,
    key::Key,
    kind::Kind,
    object::Resource,
    references,
    v1::{PersistentVolumeClaim, Pod, StorageClass},
};

use super::{
    feasible::claims::{Claim, ClaimAvailability, only_copy},
    record::Record,
    registry::Registry,
    version::{ApplyVersion, RECLAIM_POLICIES, STORED_CLAIM_PROTECTION},
};

/// The annotations that mark the default StorageClass. Either one is enough.
const DEFAULT_CLASS_ANNOTATIONS: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];
/// Older charts name a claim's class with this annotation. It takes precedence over the field, as
/// in Kubernetes.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

impl Registry {
    /// The claims that the pod references, each with its availability to this pod.
    #[must_use]
    pub fn claims_of(&self, pod: &Record) -> Vec<Claim> {
        let spec = pod.pod().and_then(|pod| pod.spec.as_ref());
        let names = spec.map(references::claims).unwrap_or_default();
        let availability = |name: &str| {
            let Some(record) = self.claim(&pod.key.namespace, name) else {
                return ClaimAvailability::Missing;
            };
            let holder = self.pods_using(record).find(|other| other.key != pod.key);
            let node_exists =
                |node: &NodeName| self.get(&Key::cluster(Kind::Node, node.as_str())).is_some();
            let holder = holder.map(|other| other.key.name.clone());
            // Before this version, the annotation of a move had no effect.
            let has_moves = self.apply_version() >= ApplyVersion::WITH_HIBERNATION;
            let waking = pod.pod().filter(|_| self.can_protect_claim(record));
            ClaimAvailability::compute(
                record.claim(),
                waking,
                record.assigned_node(),
                node_exists,
                holder,
            )
            .unless_moving(record.claim().filter(|_| has_moves))
        };
        let claim = |name: &str| Claim { name: name.to_owned(), availability: availability(name) };
        names.into_iter().map(claim).collect()
    }

    /// The pods that use a claim's volume: those that are bound to its node, reference it and have
    /// not terminated.
    pub fn pods_using<'r>(&'r self, claim: &'r Record) -> impl Iterator<Item = &'r Arc<Record>> {
        let node = claim.assigned_node().filter(|_| claim.kind() == Kind::PersistentVolumeClaim);
        let pods = node.into_iter().flat_map(|node| self.pods_on_node(&node));
        pods.filter(|record| {
            let references_claim = |spec| references::claims(spec).contains(&*claim.key.name);
            record.key.namespace == claim.key.namespace
                && record.pod().is_some_and(|pod| {
                    !PodPhase::of(pod).is_terminal()
                        && pod.spec.as_ref().is_some_and(references_claim)
                })
        })
    }

    /// Whether a deleted claim has to stay for a pod, which runs with it or is in the bucket.
    #[must_use]
    pub fn is_claim_needed(&self, claim: &Record) -> bool {
        let is_user = |pod: &Pod| {
            hibernation::restored_from(pod)?;
            Some(references::claims(pod.spec.as_ref()?).contains(&*claim.key.name))
        };
        let is_stored_user = |record: &Arc<Record>| {
            record.is_pod_matching(|pod| pod.uses_hibernation && !pod.phase.is_terminal())
                && record.inspect_pod(is_user) == Some(true)
        };
        self.can_protect_claim(claim)
            && (self.pods_using(claim).next().is_some()
                || self.list(Kind::Pod, Some(&claim.key.namespace)).any(is_stored_user))
    }

    /// Whether the finalizer can keep a deleted claim for its pods. A claim whose node is gone has
    /// no files to keep, and must make way for the one that replaces it.
    fn can_protect_claim(&self, claim: &Record) -> bool {
        let version = self.apply_version();
        let is_stored = claim.claim().and_then(only_copy).is_some();
        let is_on_node = (claim.assigned_node())
            .is_some_and(|node| self.get(&Key::cluster(Kind::Node, node.as_str())).is_some());
        (is_stored && version >= STORED_CLAIM_PROTECTION)
            || (is_on_node && version >= ApplyVersion::WITH_USED_CLAIM_PROTECTION)
    }

    /// The default StorageClass; of several, the newest.
    #[must_use]
    pub fn default_storage_class(&self) -> Option<&Arc<Record>> {
        let is_default = |class: &&Arc<Record>| {
            let annotations = &class.metadata().annotations;
            DEFAULT_CLASS_ANNOTATIONS
                .iter()
                .any(|key| annotations.get(*key).is_some_and(|value| value == "true"))
        };
        let creation_time = |class: &&Arc<Record>| {
            class.metadata().creation_timestamp.map(|time| (time.seconds, time.nanos))
        };
        self.list(Kind::StorageClass, None).filter(is_default).max_by_key(creation_time)
    }

    /// Records the reclaim policy and the namespace's uid in the claim's status, so that they
    /// outlive the StorageClass and the namespace. `Retain` is never reverted.
    pub fn complete_claim_status(&self, claim: &mut PersistentVolumeClaim) {
        if self.apply_version() < RECLAIM_POLICIES {
            return;
        }
        let is_retained = self.class_of(claim).is_some_and(|class| class.reclaim_policy == RETAIN);
        let namespace = claim.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
        let namespace = self.get(&Key::cluster(Kind::Namespace, namespace));
        let status = claim.status.get_or_insert_default();
        if is_retained {
            RETAIN.clone_into(&mut status.reclaim_policy);
        }
        if let Some(namespace) = namespace {
            status.namespace_uid.clone_from(&namespace.metadata().uid);
        }
    }

    /// The StorageClass of a claim, if it exists.
    #[must_use]
    pub fn class_of(&self, claim: &PersistentVolumeClaim) -> Option<&StorageClass> {
        let from_annotation =
            claim.metadata.as_ref().and_then(|metadata| metadata.annotations.get(CLASS_ANNOTATION));
        let class_name =
            from_annotation.or(claim.spec.as_ref().map(|spec| &spec.storage_class_name));
        let record = match class_name.filter(|name| !name.is_empty()) {
            Some(name) => self.get(&Key::cluster(Kind::StorageClass, &**name)),
            None => self.default_storage_class(),
        };
        StorageClass::from_object(&record?.object)
    }

    /// Looks up a claim by name.
    #[must_use]
    pub fn claim(&self, namespace: &str, name: &str) -> Option<&Arc<Record>> {
        self.get(&Key::new(Kind::PersistentVolumeClaim, namespace, name))
    }
}
