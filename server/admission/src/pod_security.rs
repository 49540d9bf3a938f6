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
    v1::{Namespace, PodSpec},
};
use boss_raft_state::{View, rbac::Attributes};

use super::Report;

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
    let is_allowed = |verb| view.authorize(caller, &Attributes::for_object(verb, &key)).allowed;
    (!is_allowed("update") && !is_allowed("patch")).then_some(finding)
}
