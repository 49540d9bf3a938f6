//! Protects the built-in namespaces from deletion. Their contents can still be deleted.

use boss_proto::{key::Key, kind::Kind};
use boss_server_access::error::Refusal;
use boss_server_objects::SYSTEM_NAMESPACE;

use super::{DEFAULT_NAMESPACE, KUBERNETES_NAMESPACES, checks::Report};

/// Returns whether the key names a built-in namespace.
pub(super) fn is_built_in(key: &Key) -> bool {
    key.kind == Kind::Namespace
        && [[DEFAULT_NAMESPACE, SYSTEM_NAMESPACE], KUBERNETES_NAMESPACES]
            .as_flattened()
            .contains(&&*key.name)
}

/// Rejects the deletion of a built-in namespace.
pub(super) fn check_delete(key: &Key) -> Result<(), Refusal> {
    if is_built_in(key) { Err(Refusal::BuiltIn { name: key.name.clone() }) } else { Ok(()) }
}

/// Returns the warning for a built-in namespace that a collection delete skips.
pub(super) fn skipped_warning(key: &Key) -> String {
    format!("{} is part of every cluster and was skipped", key.name)
}

/// Rejects owner references on a built-in namespace, because deleting the owner would delete the
/// namespace.
pub(super) fn check_owners(key: &Key, has_owners: bool, report: &mut Report) {
    if has_owners && is_built_in(key) {
        report.add(
            "metadata.ownerReferences",
            "would allow the deletion of a namespace that is part of every cluster",
            "remove the owner references",
        );
    }
}
