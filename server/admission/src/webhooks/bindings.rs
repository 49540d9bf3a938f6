//! Finds the bound ValidatingAdmissionPolicies that match a request, and their parameters. Pure.

use std::cell::LazyCell;

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{
        MatchResources, NamedRule, Object, ParamKind, ParamRef, ValidatingAdmissionPolicy,
        ValidatingAdmissionPolicyBinding, ValidatingAdmissionPolicyBindingSpec,
        ValidatingAdmissionPolicySpec, WebhookRule,
    },
};
use boss_raft_state::{View, feasible::selects};

use super::{
    matching::{EXEMPT_KINDS, Operation, contains, is_selected, labels_of, matches_resource},
    review::Review,
    versions::Version,
};

/// A binding with its policy.
#[derive(Clone, Copy)]
pub(super) struct Binding<'v> {
    pub(super) name: &'v str,
    pub(super) spec: &'v ValidatingAdmissionPolicyBindingSpec,
    pub(super) policy: &'v ValidatingAdmissionPolicySpec,
}

/// Returns the bindings whose policies have a rule for this operation on some objects of the kind.
pub(super) fn find<'v>(
    view: &'v View,
    kind: Kind,
    operation: Operation,
    subresource: &str,
) -> Vec<Binding<'v>> {
    if EXEMPT_KINDS.contains(&kind) {
        return Vec::new();
    }
    let versions = LazyCell::new(|| Version::all(view, kind));
    let bindings = view.list(Kind::ValidatingAdmissionPolicyBinding, None).filter_map(|record| {
        let spec = ValidatingAdmissionPolicyBinding::from_object(&record.object)?.spec.as_ref()?;
        let policy = policy_of(view, spec)?;
        let has_rule = policy.match_constraints.as_ref()?.resource_rules.iter().any(|rule| {
            versions.iter().any(|version| matches_rule(rule, kind, operation, subresource, version))
        });
        has_rule.then_some(Binding { name: &record.key.name, spec, policy })
    });
    bindings.collect()
}

/// Returns the policy that a binding names.
pub(crate) fn policy_of<'v>(
    view: &'v View,
    binding: &ValidatingAdmissionPolicyBindingSpec,
) -> Option<&'v ValidatingAdmissionPolicySpec> {
    let record = view.get(&Key::cluster(Kind::ValidatingAdmissionPolicy, &*binding.policy_name))?;
    ValidatingAdmissionPolicy::from_object(&record.object)?.spec.as_ref()
}

/// Returns the part of a rule that webhooks have too.
pub(crate) fn without_names(rule: &NamedRule) -> WebhookRule {
    let NamedRule { operations, api_groups, api_versions, resources, scope, .. } = rule.clone();
    WebhookRule { operations, api_groups, api_versions, resources, scope }
}

fn matches_rule(
    rule: &NamedRule,
    kind: Kind,
    operation: Operation,
    subresource: &str,
    version: &Version,
) -> bool {
    // Comparing the group first saves most writes the copy of the rule.
    contains(&rule.operations, operation.as_str())
        && contains(&rule.api_groups, version.names()[0])
        && matches_resource(&without_names(rule), kind, version, subresource)
}

impl Review<'_> {
    /// Returns the version in which the policy reads the object, if the binding applies to it.
    pub(super) fn version_for_binding(&self, binding: Binding<'_>) -> Option<Version> {
        if let Some(resources) = &binding.spec.match_resources {
            self.matched_version(resources)?;
        }
        self.matched_version(binding.policy.match_constraints.as_ref()?)
    }

    fn matched_version(&self, resources: &MatchResources) -> Option<Version> {
        let mut versions = Vec::from_iter(self.request_version());
        if versions.is_empty() || resources.match_policy != "Exact" {
            versions.extend(Version::all(self.view, self.key.kind));
        }
        let matches = |rules: &[NamedRule], version: &Version| {
            rules.iter().any(|rule| {
                (rule.resource_names.is_empty() || rule.resource_names.contains(&self.key.name))
                    && matches_rule(rule, self.key.kind, self.operation, self.subresource, version)
            })
        };
        let selectors = [resources.namespace_selector.as_ref(), resources.object_selector.as_ref()];
        if !is_selected(self.view, selectors, self.key, [self.object.as_ref(), self.old])
            || versions.iter().any(|version| matches(&resources.exclude_resource_rules, version))
        {
            return None;
        }
        let rules = &resources.resource_rules;
        versions.into_iter().find(|version| rules.is_empty() || matches(rules, version))
    }
}

/// Returns the kind of a policy's parameters, if the cluster serves it.
pub(crate) fn param_kind(view: &View, kind: &ParamKind) -> Option<Kind> {
    Version::find(view, &kind.api_version, &kind.kind).as_ref().map(Version::kind)
}

/// Returns the parameters for a request in `namespace`, or Kubernetes' message for a misconfigured binding.
pub(super) fn params<'v>(
    view: &'v View,
    kind: Kind,
    reference: &ParamRef,
    namespace: &str,
) -> Result<Vec<&'v Object>, &'static str> {
    let namespace = match (kind.is_namespaced(), reference.namespace.as_str(), namespace) {
        (false, "", _) => "",
        (false, ..) => {
            return Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`");
        }
        (true, "", "") => {
            return Err(
                "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources",
            );
        }
        (true, "", namespace) | (true, namespace, _) => namespace,
    };
    let records: Vec<_> = if reference.name.is_empty() {
        let all = view.list(kind, kind.is_namespaced().then_some(namespace));
        all.filter(|record| selects(reference.selector.as_ref(), &labels_of(&record.object)))
            .collect()
    } else {
        view.get(&Key::new(kind, namespace, &*reference.name)).into_iter().collect()
    };
    if records.is_empty() && reference.parameter_not_found_action == "Deny" {
        return Err("no params found for policy binding with `Deny` parameterNotFoundAction");
    }
    Ok(records.into_iter().map(|record| &*record.object).collect())
}
