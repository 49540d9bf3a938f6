//! The compiled form of one policy rule.

use std::{borrow::Cow, sync::Arc};

use boss_proto::v1::PolicyRule;

use super::{Attributes, groups};

/// A list of values in which `*` matches everything.
#[derive(Debug)]
enum ValueSet {
    All,
    Some(Box<[String]>),
}

impl ValueSet {
    fn new(values: &[String]) -> Self {
        if values.iter().any(|value| value == "*") { Self::All } else { Self::Some(values.into()) }
    }

    fn any_matches(&self, matches: impl Fn(&str) -> bool) -> bool {
        match self {
            Self::All => true,
            Self::Some(values) => values.iter().any(|value| matches(value)),
        }
    }
}

#[derive(Debug)]
pub(super) struct Rule {
    source: Arc<PolicyRule>,
    /// The rule with its resources restricted to its API groups.
    effective: Arc<PolicyRule>,
    verbs: ValueSet,
    resources: ValueSet,
    paths: ValueSet,
}

impl Rule {
    pub(super) fn new(rule: &PolicyRule) -> Self {
        let source = Arc::new(rule.clone());
        let effective = match groups::effective_rule(rule) {
            Cow::Borrowed(_) => source.clone(),
            Cow::Owned(effective) => Arc::new(effective),
        };
        Self {
            verbs: ValueSet::new(&rule.verbs),
            resources: ValueSet::new(&effective.resources),
            paths: ValueSet::new(&rule.non_resource_paths),
            source,
            effective,
        }
    }

    /// Compiles a rule of a Role, which cannot grant non-resource paths.
    pub(super) fn namespaced(rule: &PolicyRule) -> Self {
        Self::new(&PolicyRule { non_resource_paths: Vec::new(), ..rule.clone() })
    }

    /// The rule as written, without the paths that a Role cannot grant.
    pub(super) fn source(&self) -> &Arc<PolicyRule> {
        &self.source
    }

    /// The effective rule, which lists everything that it grants.
    pub(super) fn effective(&self) -> &PolicyRule {
        &self.effective
    }

    pub(super) fn allows(&self, attributes: &Attributes<'_>) -> bool {
        if !self.verbs.any_matches(|verb| verb == attributes.verb) {
            return false;
        }
        if !attributes.path.is_empty() {
            return self.paths.any_matches(|path| path_matches(path, attributes.path));
        }
        !attributes.resource.is_empty()
            && groups::names_of(attributes.resource).any(|resource| {
                let attributes = Attributes { resource: &resource, ..*attributes };
                self.resources.any_matches(|pattern| resource_matches(pattern, &attributes))
            })
            && self.allows_name(attributes.name)
    }

    fn allows_name(&self, name: &str) -> bool {
        let names = &self.source.resource_names;
        names.is_empty() || names.iter().any(|allowed| allowed == name)
    }
}

/// Matches a resource pattern: `pods` is the object itself, `pods/status` one subresource, `pods/*`
/// all its subresources, and `*/status` that subresource of every kind.
fn resource_matches(pattern: &str, attributes: &Attributes<'_>) -> bool {
    let Some((resource, subresource)) = pattern.split_once('/') else {
        return pattern == attributes.resource && attributes.subresource.is_empty();
    };
    let subresource_matches = !attributes.subresource.is_empty()
        && (subresource == "*" || subresource == attributes.subresource);
    subresource_matches && (resource == "*" || resource == attributes.resource)
}

/// Matches a path exactly, or by prefix if the pattern ends with `*`.
pub(super) fn path_matches(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => path.starts_with(prefix),
        None => pattern == path,
    }
}
