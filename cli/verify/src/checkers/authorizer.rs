//! A reference RBAC authorizer for the permissions checker, written from `docs/operate/security.md`
//! and the definitions of roles. It shares no code with the servers.

use std::collections::BTreeMap;

use crate::history::{AccessRequest, ObjectRef, PolicyChange, Role, Rule};

/// The roles, bindings and revocation state of one tenant at some point in the log.
#[derive(Debug, Clone, Default)]
pub struct Policy<'a> {
    roles: BTreeMap<&'a ObjectRef, &'a Role>,
    bindings: BTreeMap<&'a ObjectRef, &'a ObjectRef>,
    is_revoked: bool,
}

impl<'a> Policy<'a> {
    /// Applies one policy change.
    pub fn apply(&mut self, change: &'a PolicyChange) {
        match change {
            PolicyChange::Role { object_ref, definition } => {
                set_or_remove(&mut self.roles, object_ref, definition.as_ref())
            }
            PolicyChange::Binding { object_ref, granted_role } => {
                set_or_remove(&mut self.bindings, object_ref, granted_role.as_ref())
            }
            PolicyChange::Revoked => self.is_revoked = true,
        }
    }

    /// Returns whether the request is allowed. It is denied unless a binding that applies in its
    /// namespace grants a role with a matching rule.
    #[must_use]
    pub fn allows(&self, request: &AccessRequest) -> bool {
        let applies = |object_ref: &ObjectRef| {
            object_ref.namespace.is_empty() || object_ref.namespace == request.target.namespace
        };
        let mut granted = self
            .bindings
            .iter()
            .filter(|(object_ref, _)| applies(object_ref))
            .map(|(_, role)| *role);
        !self.is_revoked
            && granted.any(|role| self.rules_of(role).any(|rule| rule_allows(rule, request)))
    }

    /// Returns a role's own rules and those of the cluster roles that it aggregates. Aggregation is
    /// not transitive.
    fn rules_of(&self, role: &ObjectRef) -> impl Iterator<Item = &'a Rule> {
        let role = self.roles.get(role).copied();
        let label = role.and_then(|role| role.aggregation_selector.as_ref());
        let is_aggregated = |(object_ref, other): &(&&ObjectRef, &&Role)| {
            object_ref.namespace.is_empty()
                && label.is_some()
                && other.aggregation_label.as_ref() == label
        };
        let aggregated: Vec<&'a Role> =
            self.roles.iter().filter(is_aggregated).map(|(_, other)| *other).collect();
        role.into_iter().chain(aggregated).flat_map(|role| &role.rules)
    }
}

fn set_or_remove<'a, T>(
    map: &mut BTreeMap<&'a ObjectRef, &'a T>,
    object_ref: &'a ObjectRef,
    value: Option<&'a T>,
) {
    match value {
        Some(value_ref) => drop(map.insert(object_ref, value_ref)),
        None => drop(map.remove(object_ref)),
    }
}

/// A rule with resource names never matches a list, which has no name.
fn rule_allows(rule: &Rule, request: &AccessRequest) -> bool {
    rule.verbs.contains(&request.verb)
        && (rule.names.is_empty() || rule.names.contains(&request.target.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Verb;

    fn new_ref(namespace: &str, name: &str) -> ObjectRef {
        ObjectRef { namespace: namespace.into(), name: name.into() }
    }

    fn role(object_ref: ObjectRef, verbs: &[Verb], names: &[&str]) -> PolicyChange {
        let names = names.iter().map(ToString::to_string).collect();
        let rules = vec![Rule { verbs: verbs.to_vec(), names }];
        PolicyChange::Role { object_ref, definition: Some(Role { rules, ..Role::default() }) }
    }

    fn binding(object_ref: ObjectRef, granted_role: ObjectRef) -> PolicyChange {
        PolicyChange::Binding { object_ref, granted_role: Some(granted_role) }
    }

    /// Asserts the decisions for four requests: get `x/a`, get `x/b`, get `y/a`, and list `x`.
    fn check(changes: &[PolicyChange], expected: [bool; 4]) {
        let mut policy = Policy::default();
        changes.iter().for_each(|change| policy.apply(change));
        let get =
            |namespace, name| AccessRequest { verb: Verb::Get, target: new_ref(namespace, name) };
        let list = AccessRequest { verb: Verb::List, target: new_ref("x", "") };
        let requests = [get("x", "a"), get("x", "b"), get("y", "a"), list];
        assert_eq!(requests.map(|request| policy.allows(&request)), expected, "{changes:?}");
    }

    #[test]
    fn a_binding_grants_the_rules_of_its_role_in_its_scope() {
        let verbs = [Verb::Get, Verb::List];
        let namespaced = new_ref("x", "r");
        let cluster_wide = new_ref("", "r");
        check(&[role(namespaced.clone(), &verbs, &[])], [false; 4]);
        check(&[binding(new_ref("x", "b"), namespaced.clone())], [false; 4]);
        check(
            &[role(namespaced.clone(), &verbs, &[]), binding(new_ref("x", "b"), namespaced)],
            [true, true, false, true],
        );
        let cluster_role = role(cluster_wide.clone(), &verbs, &[]);
        check(
            &[cluster_role.clone(), binding(new_ref("y", "b"), cluster_wide.clone())],
            [false, false, true, false],
        );
        check(&[cluster_role, binding(new_ref("", "b"), cluster_wide)], [true; 4]);
    }

    #[test]
    fn resource_names_restrict_a_rule_and_exclude_lists() {
        let object_ref = new_ref("", "r");
        let verbs = [Verb::Get, Verb::List];
        check(
            &[role(object_ref.clone(), &verbs, &["a"]), binding(new_ref("", "b"), object_ref)],
            [true, false, true, false],
        );
    }

    #[test]
    fn aggregation_follows_labels_and_is_not_transitive() {
        let parent = new_ref("", "whole");
        let child = new_ref("", "part");
        let aggregating = |selector: &str, aggregation_label: Option<&str>| Role {
            rules: Vec::new(),
            aggregation_selector: Some(selector.into()),
            aggregation_label: aggregation_label.map(Into::into),
        };
        let define = |object_ref: &ObjectRef, definition: Role| PolicyChange::Role {
            object_ref: object_ref.clone(),
            definition: Some(definition),
        };
        let parent_binding = binding(new_ref("", "b"), parent.clone());
        let rules = vec![Rule { verbs: vec![Verb::Get], names: Vec::new() }];
        let labeled = define(
            &child,
            Role { rules, aggregation_label: Some("m".into()), aggregation_selector: None },
        );
        let matching = define(&parent, aggregating("m", None));
        let other = define(&parent, aggregating("other", None));
        check(
            &[matching.clone(), labeled.clone(), parent_binding.clone()],
            [true, true, true, false],
        );
        check(&[other, labeled.clone(), parent_binding.clone()], [false; 4]);
        check(
            &[
                matching,
                labeled.clone(),
                parent_binding.clone(),
                PolicyChange::Role { object_ref: child, definition: None },
            ],
            [false; 4],
        );
        let intermediate = define(&new_ref("", "between"), aggregating("m", Some("n")));
        check(
            &[define(&parent, aggregating("n", None)), intermediate, labeled, parent_binding],
            [false; 4],
        );
    }

    #[test]
    fn a_revoked_tenant_is_denied_everything() {
        let object_ref = new_ref("", "r");
        let changes = [
            role(object_ref.clone(), &Verb::ALL, &[]),
            binding(new_ref("", "b"), object_ref),
            PolicyChange::Revoked,
        ];
        check(&changes[..2], [true; 4]);
        check(&changes, [false; 4]);
    }
}
