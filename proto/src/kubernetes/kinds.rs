//! The supported Kubernetes kinds and versions, and the handling of unsupported kinds.

use crate::kind::Kind;

/// Returns the kinds whose fields have the same meaning in Boss as in Kubernetes.
pub(super) fn imported_kinds() -> impl Iterator<Item = Kind> {
    Kind::ALL.into_iter().filter(|kind| kind.is_imported())
}

/// Returns the reason why objects of a kind have no effect. All kinds now have an effect, so this
/// always returns `None` and remains only for compatibility.
#[must_use]
pub fn why_idle(_kind: Kind) -> Option<&'static str> {
    None
}

/// An object that was skipped. No kind is skipped now; this remains for compatibility.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} was left out: {why}")]
pub struct LeftOut {
    /// The object's kind and name.
    pub what: String,
    /// The reason why the object has no effect in Boss.
    pub why: &'static str,
}

/// Always returns `None`: see [`LeftOut`].
#[must_use]
pub fn left_out(_manifest: &serde_json::Value) -> Option<LeftOut> {
    None
}

/// Kinds that are rejected, each with the reason or an alternative.
pub(super) const UNSUPPORTED_KINDS: [(&str, &str); 2] = [
    (
        "PersistentVolume",
        "its data is not in this cluster: a PersistentVolumeClaim needs no PersistentVolume, and gets an empty directory on a node",
    ),
    ("ReplicationController", "it is obsolete: use a Deployment"),
];

/// Resolves a Kubernetes kind and API version, or returns the reason why they are unsupported.
pub(super) fn find(kind: &str, version: &str) -> Result<Kind, String> {
    if let Some((_, reason)) = UNSUPPORTED_KINDS.iter().find(|(name, _)| *name == kind) {
        return Err(format!("{kind} is not supported: {reason}"));
    }
    let imported_kind = kind.parse::<Kind>().ok().filter(|kind| kind.is_imported());
    let Some(imported_kind) = imported_kind else {
        return Err(format!("{kind:?} of {version} is not supported"));
    };
    match versions(imported_kind) {
        versions if versions.iter().any(|supported| supported == version) => Ok(imported_kind),
        versions => {
            Err(format!("{kind} of {version} is not supported: use apiVersion {}", versions[0]))
        }
    }
}

/// Returns the Kubernetes API versions of a kind, the preferred one first.
#[must_use]
pub fn versions(kind: Kind) -> Vec<String> {
    if kind == Kind::HorizontalPodAutoscaler {
        return ["autoscaling/v2", "autoscaling/v1"].map(str::to_owned).to_vec();
    }
    match kind.api_groups().first() {
        Some(&"") | None => vec!["v1".to_owned()],
        Some(group) => vec![format!("{group}/v1")],
    }
}
