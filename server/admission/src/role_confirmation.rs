//! Keeps an upgrade from granting access to pods. Releases before apply version 11 stored rules
//! for `proxy` and `ephemeralcontainers` without effect, so those need confirmation.

use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{PolicyRule, object::Body},
};
use boss_raft_state::{ApplyVersion, Record, View, rbac::Attributes};
use boss_server_access::{auth::Identity, error::Refusal};

use super::{AdmissionContext, check_port_access};

/// With the value `true`, lets a role or binding from before the upgrade take effect.
pub const CONFIRMED: &str = "boss.dev/confirmed";
const SUBRESOURCES: [(Kind, &str); 3] =
    [(Kind::Pod, "proxy"), (Kind::Service, "proxy"), (Kind::Pod, "ephemeralcontainers")];

fn covers(pattern: (&str, &str), kind: Kind, subresource: &str) -> bool {
    pattern == ("*", "")
        || (["*", kind.plural()].contains(&pattern.0) && ["*", subresource].contains(&pattern.1))
}

fn covers_new_subresources(rules: &[PolicyRule]) -> bool {
    rules.iter().flat_map(|rule| &rule.resources).any(|pattern| {
        let pattern = pattern.split_once('/').unwrap_or((pattern, ""));
        SUBRESOURCES.into_iter().any(|(kind, subresource)| covers(pattern, kind, subresource))
    })
}

impl AdmissionContext<'_> {
    /// Returns a role's field `confirmed`. `old` has that field and the rules of the stored role.
    pub(super) fn confirms(
        &self,
        rules: &[PolicyRule],
        old: Option<(bool, &[PolicyRule])>,
    ) -> bool {
        self.view.apply_version() >= ApplyVersion::WITH_EXTENSIONS
            && covers_new_subresources(rules)
            && old.is_none_or(|(confirmed, rules)| confirmed || !covers_new_subresources(rules))
    }
}

/// Rejects a request that only unconfirmed roles allow. It does not replace authorization.
pub fn check(view: &View, identity: &Identity, attributes: &Attributes<'_>) -> Result<(), Refusal> {
    let caller = identity.caller();
    let roles: Vec<_> =
        view.rules().granted_rules_for(&caller, attributes).map(|rule| rule.source).collect();
    let is_allowed = roles.iter().filter_map(|key| view.get(key)).any(|role| is_confirmed(role));
    let Some(role) = roles.first().filter(|_| !is_allowed) else { return Ok(()) };
    let reason = format!(
        "{role} is older than {}/{}: ask an administrator to annotate it with {CONFIRMED}=true",
        attributes.resource, attributes.subresource
    );
    Err(Refusal::Forbidden { reason })
}

/// Keeps the holder of an unconfirmed rule from confirming it, or copying it to a new role.
pub(super) fn check_grant(
    view: &View,
    identity: &Identity,
    granted: &Attributes<'_>,
) -> Result<(), Refusal> {
    for (kind, subresource) in SUBRESOURCES {
        if covers((granted.resource, granted.subresource), kind, subresource)
            && check_port_access(view, identity, &Key::new(kind, granted.namespace, "")).is_err()
        {
            check(
                view,
                identity,
                &Attributes { resource: kind.plural(), subresource, ..*granted },
            )?;
        }
    }
    Ok(())
}

fn is_confirmed(role: &Record) -> bool {
    let is_new = match &role.object.body {
        Some(Body::Role(role)) => role.confirmed,
        Some(Body::ClusterRole(role)) => role.confirmed,
        _ => false,
    };
    is_new || role.metadata().annotations.get(CONFIRMED).is_some_and(|value| value == "true")
}
