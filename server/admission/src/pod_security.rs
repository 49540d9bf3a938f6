//! Decides which version of the pod security rules applies to a namespace, and who may run pods
//! with node access there. The rules themselves are in `boss_policy::profile`.

use boss_policy::{
    Finding,
    profile::{self, VERSION, VERSION_LABEL},
};
use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    raft::v1::Caller,
    references,
    v1::{Namespace, PodSpec},
};
use boss_raft_state::{View, rbac::Attributes};
use boss_server_access::error::Refusal;

use super::{Report, policies::pod_with_defaults, snapshots};

/// Sets the pod security version label on a new namespace, and keeps it on a namespace that is
/// already labeled. A manifest that omits the label must not restore the earlier rules.
pub(super) fn fill_version(
    old: Option<&Namespace>,
    namespace: &mut Namespace,
    report: &mut Report,
) {
    let Some(metadata) = &mut namespace.metadata else { return };
    let stored_version = old.and_then(|old| old.metadata()?.labels.get(VERSION_LABEL));
    match metadata.labels.get(VERSION_LABEL) {
        Some(version) if version != VERSION && Some(version) != stored_version => report.add(
            format!("metadata.labels[{VERSION_LABEL:?}]"),
            format!("is {version:?}"),
            format!("use {VERSION}; to allow more, change the label {}", profile::ENFORCE_LABEL),
        ),
        None if old.is_none() || stored_version.is_some() => {
            metadata.labels.insert(VERSION_LABEL.to_owned(), VERSION.to_owned());
        }
        _ => {}
    }
}

/// Returns a finding if the pod has access to its node, unless the caller may update the namespace
/// and so could change its pod security labels. Controllers have that permission, so for their pods
/// the author of the template is checked instead.
pub(super) fn node_access(
    view: &View,
    caller: &Caller,
    namespace: &str,
    spec: &PodSpec,
) -> Option<Finding> {
    let key = Key::cluster(Kind::Namespace, namespace);
    let finding = profile::node_access(Namespace::from_object(&view.get(&key)?.object)?, spec)?;
    (!may_label(view, caller, namespace)).then_some(finding)
}

fn may_label(view: &View, caller: &Caller, namespace: &str) -> bool {
    let key = Key::cluster(Kind::Namespace, namespace);
    ["update", "patch"]
        .into_iter()
        .any(|verb| view.authorize(caller, &Attributes::for_object(verb, &key)).allowed)
}

/// Rejects a new PodSnapshot or StorageSnapshot that a pod or template with node access has as an
/// image, unless the caller could write that pod. Otherwise a tenant could choose its programs.
pub(super) fn check_snapshot_name(view: &View, caller: &Caller, key: &Key) -> Result<(), Refusal> {
    if may_label(view, caller, &key.namespace) {
        return Ok(());
    }
    let name = key.name.as_bytes();
    let kinds = Kind::ALL
        .into_iter()
        .filter(|kind| *kind == Kind::Pod || kind.template_path().next().is_some());
    // Every fork creates a snapshot, so only the objects that contain the name are decoded.
    let candidates = kinds
        .flat_map(|kind| view.list(kind, Some(&key.namespace)))
        .filter(|record| !record.is_pod_matching(|pod| !pod.uses_snapshot))
        .filter(|record| record.encoded().windows(name.len()).any(|window| window == name));
    for record in candidates {
        let finding = record.visit(|object| {
            let spec = references::spec_of(object)
                .filter(|_| snapshots::newly_referenced(None, object).contains(key))?;
            node_access(view, caller, &key.namespace, &pod_with_defaults(object, spec).spec?)
        });
        if let Some(Finding { message, .. }) = finding {
            let reason = format!(
                "{} has a snapshot of this name as an image, so choose another name: {message}",
                record.key
            );
            return Err(Refusal::Forbidden { reason });
        }
    }
    Ok(())
}
