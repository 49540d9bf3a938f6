//! Prevents privilege escalation. Roles and bindings are checked against the permissions of their
//! author, and so is everything that a pod's sandbox gets access to: Secrets, ConfigMaps and its
//! service account.

use std::{borrow::Cow, collections::BTreeSet};

use boss_proto::{
    key::Key,
    kind::Kind,
    references,
    v1::{Object, PolicyRule, RoleRef, object::Body},
};
use boss_raft_state::{
    View,
    rbac::{self, Attributes},
};
use boss_server_access::{auth::Identity, error::Refusal};
use boss_server_objects::builds;

use super::{pod_security, role_confirmation};

/// Rejects a role, or a binding of a role, with permissions that the caller lacks, unless the
/// caller may `escalate` or `bind`. Rejects a pod that references objects the caller may not
/// access.
pub(super) fn check(
    view: &View,
    identity: &Identity,
    old: Option<&Object>,
    object: &Object,
) -> Result<(), Refusal> {
    if view.apply_version() >= boss_raft_state::ApplyVersion::WITH_ADMISSION_POLICIES
        && boss_proto::scheduling::is_queue_update(old, object)
    {
        return Ok(());
    }
    let Some(key) = object.key() else { return Ok(()) };
    let check = EscalationCheck { view, identity, namespace: &key.namespace };
    match &object.body {
        // The author of a template determines what its pods can access, even though a controller
        // creates them.
        Some(_) if references::spec_of(object).is_some() => {
            check.check_pod(old, object)?;
            // Exec does not need these, since the sandbox cannot read them.
            check.check_references(boss_proto::credentials::newly_used(old, object))
        }
        Some(Body::Role(role)) => {
            check.check_role(&key, effective_rules(&role.rules).iter().map(|rule| &**rule))
        }
        Some(Body::ClusterRole(role)) => {
            let own_rules = effective_rules(&role.rules);
            let selected = role
                .aggregation_rule
                .iter()
                .flat_map(|aggregation| view.rules().aggregated(&key, aggregation));
            check.check_role(&key, own_rules.iter().map(|rule| &**rule).chain(selected))
        }
        Some(Body::RoleBinding(binding)) => check.check_binding(binding.role_ref.as_ref()),
        Some(Body::ClusterRoleBinding(binding)) => check.check_binding(binding.role_ref.as_ref()),
        _ => Ok(()),
    }
}

/// Rejects an exec into a pod that has access to something the caller does not, including its node.
pub fn check_exec(view: &View, identity: &Identity, pod: &Object) -> Result<(), Refusal> {
    EscalationCheck { view, identity, namespace: "" }.check_pod(None, pod)?;
    let (Some(metadata), Some(spec)) = (pod.metadata(), references::spec_of(pod)) else {
        return Ok(());
    };
    if let Some(owner) = super::shared_network::owner_of(view, &metadata.namespace, spec) {
        super::sandbox_access::check_port_access(view, identity, &owner.key)?;
    }
    let finding = pod_security::node_access(view, &identity.caller(), &metadata.namespace, spec);
    finding.map_or(Ok(()), |finding| Err(Refusal::Forbidden { reason: finding.message }))
}

/// Returns the effective rules: a rule that names API groups grants only the resources in those
/// groups.
fn effective_rules(rules: &[PolicyRule]) -> Vec<Cow<'_, PolicyRule>> {
    rules.iter().map(rbac::effective_rule).collect()
}

struct EscalationCheck<'a> {
    view: &'a View,
    identity: &'a Identity,
    /// The namespace in which the permissions apply; empty for the whole cluster.
    namespace: &'a str,
}

impl EscalationCheck<'_> {
    fn check_role<'r>(
        &self,
        key: &Key,
        rules: impl Iterator<Item = &'r PolicyRule>,
    ) -> Result<(), Refusal> {
        if self.is_allowed(&Attributes::for_object("escalate", key)) {
            return Ok(());
        }
        self.require_permissions(rules, "the role")
    }

    /// A caller who controls what a sandbox runs can read its Secrets and ConfigMaps, and use its
    /// service account's permissions.
    fn check_pod(&self, old: Option<&Object>, object: &Object) -> Result<(), Refusal> {
        let snapshots = super::snapshots::newly_referenced(old, object);
        self.check_references(references::newly_given(old, object).into_iter().chain(snapshots))
    }

    fn check_references(&self, references: impl IntoIterator<Item = Key>) -> Result<(), Refusal> {
        for reference in references {
            let decision =
                self.view.authorize(&self.identity.caller(), &Attributes::to_reference(&reference));
            if !decision.allowed
                && !self.view.is_free_to_reference(&reference)
                && !builds::is_image(self.view, &reference)
            {
                let reason = format!("the pod references {reference}: {}", decision.reason);
                return Err(Refusal::Forbidden { reason });
            }
        }
        Ok(())
    }

    fn check_binding(&self, role: Option<&RoleRef>) -> Result<(), Refusal> {
        let Some(key) = role.and_then(|role| self.role_key(role)) else { return Ok(()) };
        if self.is_allowed(&Attributes {
            namespace: self.namespace,
            ..Attributes::for_object("bind", &key)
        }) {
            return Ok(());
        }
        if self.view.get(&key).is_none() {
            let reason =
                format!("{key} does not exist, so granting it requires the bind permission on it");
            return Err(Refusal::Forbidden { reason });
        }
        self.require_permissions(self.view.rules().rules_of(&key), "the binding")
    }

    /// Returns `None` for a role kind that validation has already rejected.
    fn role_key(&self, role: &RoleRef) -> Option<Key> {
        match role.kind.as_str() {
            "ClusterRole" => Some(Key::cluster(Kind::ClusterRole, &*role.name)),
            "Role" => Some(Key::new(Kind::Role, self.namespace, &*role.name)),
            _ => None,
        }
    }

    fn require_permissions<'r>(
        &self,
        rules: impl Iterator<Item = &'r PolicyRule>,
        grantor: &str,
    ) -> Result<(), Refusal> {
        for attributes in rules.flat_map(|rule| permissions_of(rule, self.namespace)) {
            if !self.is_allowed(&attributes) {
                return Err(Refusal::Forbidden {
                    reason: format!(
                        "{grantor} grants {}, which you do not have",
                        describe(&attributes)
                    ),
                });
            }
            role_confirmation::check_grant(self.view, self.identity, &attributes)?;
        }
        Ok(())
    }

    fn is_allowed(&self, attributes: &Attributes<'_>) -> bool {
        self.view.authorize(&self.identity.caller(), attributes).allowed
    }
}

/// Iterates over the distinct permissions of a rule, lazily, because their number is the product of
/// the lengths of its lists. A `*` is checked literally: only a `*` grants it.
fn permissions_of<'a>(
    rule: &'a PolicyRule,
    namespace: &'a str,
) -> impl Iterator<Item = Attributes<'a>> {
    let distinct = |values: &'a [String]| {
        let mut seen = BTreeSet::new();
        values.iter().map(String::as_str).filter(move |value| seen.insert(*value))
    };
    distinct(&rule.verbs).flat_map(move |verb| {
        let on_objects = distinct(&rule.resources).flat_map(move |resource| {
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            let any_name = rule.resource_names.is_empty().then_some("");
            let names = any_name.into_iter().chain(distinct(&rule.resource_names));
            names.map(move |name| Attributes {
                verb,
                resource,
                subresource,
                namespace,
                name,
                path: "",
            })
        });
        // A namespaced grant does not include non-resource paths.
        let paths = if namespace.is_empty() { &rule.non_resource_paths[..] } else { &[] };
        on_objects.chain(distinct(paths).map(move |path| Attributes::path(verb, path)))
    })
}

fn describe(attributes: &Attributes<'_>) -> String {
    let Attributes { verb, resource, subresource, name, path, .. } = attributes;
    let target = match (path.is_empty(), subresource.is_empty()) {
        (false, _) => (*path).to_owned(),
        (true, true) => (*resource).to_owned(),
        (true, false) => format!("{resource}/{subresource}"),
    };
    if name.is_empty() { format!("{verb} {target}") } else { format!("{verb} {target} {name}") }
}
