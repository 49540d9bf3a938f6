//! The subresources that roles can name, such as `pods/log`. Naming any other produces a warning: a
//! role for `nodes/proxy` suggests that it controls access to nodes, although it grants nothing.

use std::collections::BTreeSet;

use boss_proto::{kind::Kind, v1::PolicyRule};

use super::AdmissionContext;

/// Subresources other than status and scale, which are in the table of kinds.
const SUBRESOURCES: [(Kind, &[&str]); 5] = [
    (Kind::Node, &["images"]),
    (Kind::Pod, &["attach", "ephemeralcontainers", "exec", "log", "proxy", "resize"]),
    (Kind::SandboxPool, &["claim"]),
    (Kind::Service, &["proxy"]),
    (Kind::ServiceAccount, &["token"]),
];
/// The subresource that every kind has. It is required to block the deletion of an owner.
const FINALIZERS_SUBRESOURCE: &str = "finalizers";
/// The maximum number of subresources listed in a warning, which must stay short.
const LISTED_MAX: usize = 4;
/// The policy name under which the warnings are recorded. No real policy can have it.
const WARNING_SOURCE: &str = "system:roles";

/// Returns whether any request is authorized against this subresource. The resource `*` matches
/// every kind.
pub fn is_known_subresource(resource: &str, subresource: &str) -> bool {
    let has_subresource = |kind: Kind| match subresource {
        "status" => kind.has_status(),
        "scale" => kind.has_scale(),
        _ => SUBRESOURCES
            .iter()
            .any(|(owner, subresources)| *owner == kind && subresources.contains(&subresource)),
    };
    let matches_resource = |kind: &Kind| resource == "*" || resource == kind.plural();
    // Only a definition, which may not exist yet, knows the subresources of a custom resource.
    (resource != "*" && boss_proto::kind::api_groups_of(resource).is_empty())
        || subresource == "*"
        || subresource == FINALIZERS_SUBRESOURCE
        || Kind::ALL.into_iter().filter(matches_resource).any(has_subresource)
}

impl AdmissionContext<'_> {
    /// Warns about subresources in a role that grant nothing.
    pub(super) fn warn_about_unknown_subresources(&self, rules: &[PolicyRule]) {
        let resources = rules.iter().flat_map(|rule| &rule.resources);
        let is_unknown = |text: &&str| {
            text.split_once('/')
                .is_some_and(|(resource, subresource)| !is_known_subresource(resource, subresource))
        };
        let unknown: BTreeSet<&str> = resources.map(String::as_str).filter(is_unknown).collect();
        if unknown.is_empty() {
            return;
        }
        let suffix = if unknown.len() > LISTED_MAX { " and others" } else { "" };
        let names = unknown.into_iter().take(LISTED_MAX).collect::<Vec<_>>().join(", ");
        let message =
            format!("no request needs a permission on {names}{suffix}, so it grants nothing");
        self.warn(WARNING_SOURCE, message);
    }
}
