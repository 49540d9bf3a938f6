//! Finds the objects, other than the template, that affect how a pool's pods are admitted and
//! started. When one changes, the unclaimed pods are outdated and are replaced. Pure.

use std::collections::BTreeSet;

use boss_proto::{
    ids::Incarnation,
    key::Key,
    kind::Kind,
    object::Resource,
    references, snapshots,
    v1::{AdmissionPolicy, AdmissionPolicySpec, PodSpec},
};
use boss_raft_state::{Record, View};
use boss_server_objects::builds;

use crate::{image_keys, webhooks};

/// The current version of each input. Empty for a pool without inputs, so that its template hash is
/// the same as in the previous release.
pub(super) fn versions(view: &View, pool: &Record) -> Vec<String> {
    let mut versions: Vec<String> = keys(view, pool)
        .iter()
        .map(|key| match view.get(key).map(|record| record.metadata()) {
            // The content of a snapshot is immutable, although its TTL and replicas are not.
            Some(metadata) if key.kind == Kind::PodSnapshot => format!("{key} {}", metadata.uid),
            Some(metadata) => format!("{key} {} {}", metadata.uid, metadata.generation),
            None => key.to_string(),
        })
        .collect();
    versions.extend(image_keys::required(view, &pool.key.namespace));
    // Policies select namespaces by their labels.
    if mutating_policies(view).next().is_some()
        && let Some(namespace) = view.get(&Key::cluster(Kind::Namespace, &*pool.key.namespace))
    {
        versions.push(format!("{:?}", namespace.metadata().labels));
    }
    // Replace warm pods after a restore: they may have been claimed and used since the backup.
    if view.incarnation() != Incarnation::FIRST {
        versions.push(view.incarnation().to_string());
    }
    versions
}

/// The keys of the inputs, whether they exist or not.
pub(super) fn keys(view: &View, pool: &Record) -> BTreeSet<Key> {
    let namespace = &*pool.key.namespace;
    let ranges = view.list(Kind::LimitRange, Some(namespace));
    let mut keys: BTreeSet<Key> = ranges.map(|range| range.key.clone()).collect();
    for (policy, spec) in mutating_policies(view) {
        keys.insert(policy.clone());
        keys.extend(params_key(spec));
    }
    keys.extend(webhooks::pod_mutators(view, namespace).into_iter().cloned());
    if let Some(spec) = references::spec_of(&pool.object) {
        keys.extend(referenced_keys(namespace, spec));
        for image in references::images(spec) {
            let tag = builds::find_tag(view, namespace, image);
            keys.extend(tag.map(|tag| tag.key.clone()));
        }
    }
    keys
}

/// Whether a mutating policy reads its parameters from this ConfigMap.
pub fn is_policy_params(view: &View, key: &Key) -> bool {
    mutating_policies(view).any(|(_, spec)| params_key(spec).as_ref() == Some(key))
}

/// The admission policies that may change a pod.
pub(super) fn mutating_policies(view: &View) -> impl Iterator<Item = (&Key, &AdmissionPolicySpec)> {
    view.list(Kind::AdmissionPolicy, None).filter_map(|record| {
        let spec = AdmissionPolicy::from_object(&record.object)?.spec.as_ref()?;
        let kinds = spec.r#match.as_ref().map_or(&[][..], |matched| &matched.kinds[..]);
        let is_other = |kind: &String| kind.parse::<Kind>().is_ok_and(|kind| kind != Kind::Pod);
        let matches_pods = kinds.is_empty() || !kinds.iter().all(is_other);
        (matches_pods && !spec.mutations.is_empty()).then_some((&record.key, spec))
    })
}

fn params_key(policy: &AdmissionPolicySpec) -> Option<Key> {
    let params = policy.params.as_ref()?;
    Some(Key::new(Kind::ConfigMap, &*params.namespace, &*params.name))
}

fn referenced_keys(namespace: &str, spec: &PodSpec) -> BTreeSet<Key> {
    let mut keys = references::of(namespace, spec);
    keys.extend(references::pull_secrets(namespace, spec));
    keys.extend(snapshots::used_by(spec).map(|name| Key::new(Kind::PodSnapshot, namespace, name)));
    if !spec.service_account_name.is_empty() {
        keys.insert(Key::new(Kind::ServiceAccount, namespace, &*spec.service_account_name));
    }
    if !spec.runtime_class_name.is_empty() {
        keys.insert(Key::cluster(Kind::RuntimeClass, &*spec.runtime_class_name));
    }
    keys
}
