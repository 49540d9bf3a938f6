//! The RBAC authorizer, shared by admission and apply. The default is to deny.
//!
//! It is maintained incrementally: a change of one role or binding costs a few tree operations, and
//! a subject's permissions are looked up in a table that is built on first use.

mod grants;
mod groups;
mod roles;
mod rules;
mod table;

use std::{fmt::Write as _, sync::Arc};

use boss_proto::{
    key::Key,
    kind::Kind,
    raft::v1::{Caller, Operation, operation::Action},
    v1,
};

pub use self::groups::effective_rule;
use self::{
    grants::{Grants, SubjectRef},
    roles::Roles,
    table::Query,
};
use super::record::Record;

/// The group of the servers and of the leader's controllers. It has the only compiled-in
/// permission, without which nothing could create the first role.
pub const SERVERS_GROUP: &str = "system:servers";

/// The attributes of a request to be authorized.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Attributes<'a> {
    /// The verb: get, list, watch, create, update, patch, delete, bind, and so on.
    pub verb: &'a str,
    /// The plural name of the kind. Empty for a path.
    pub resource: &'a str,
    /// The subresource, such as `status` or `log`. Empty for the object itself.
    pub subresource: &'a str,
    /// The namespace. Empty for cluster-scoped kinds and for all namespaces.
    pub namespace: &'a str,
    /// The object name. Empty for lists and watches.
    pub name: &'a str,
    /// HTTP path outside the registry; empty for resources.
    pub path: &'a str,
}

impl<'a> Attributes<'a> {
    /// A request for one object.
    #[must_use]
    pub fn for_object(verb: &'a str, key: &'a Key) -> Self {
        Self {
            verb,
            resource: key.kind.plural(),
            namespace: &key.namespace,
            name: &key.name,
            ..Self::default()
        }
    }

    /// A request for all objects of a kind in one namespace, or in all namespaces if it is empty.
    #[must_use]
    pub fn for_collection(verb: &'a str, kind: Kind, namespace: &'a str) -> Self {
        Self { verb, resource: kind.plural(), namespace, ..Self::default() }
    }

    /// Narrows the request to a subresource.
    #[must_use]
    pub fn with_subresource(self, subresource: &'a str) -> Self {
        Self { subresource, ..self }
    }

    /// The permission needed to reference this object in a pod: creating tokens for a service
    /// account, and reading any other object.
    #[must_use]
    pub fn to_reference(key: &'a Key) -> Self {
        match key.kind {
            Kind::ServiceAccount => Self::for_object("create", key).with_subresource("token"),
            _ => Self::for_object("get", key),
        }
    }

    /// The permission for an eviction by a caller who may not delete the pod.
    #[must_use]
    pub fn to_evict(key: &'a Key) -> Self {
        Self::for_object("create", key).with_subresource("eviction")
    }

    /// The permissions for a claim from a pool. The caller may get any of its pods, and so must be
    /// allowed to run commands in all of them.
    #[must_use]
    pub fn to_claim(pool: &'a Key) -> [Self; 2] {
        [
            Self::for_object("create", pool).with_subresource("claim"),
            Self::for_collection("create", Kind::Pod, &pool.namespace).with_subresource("exec"),
        ]
    }

    /// A request for a non-resource path.
    #[must_use]
    pub fn path(verb: &'a str, path: &'a str) -> Self {
        Self { verb, path, ..Self::default() }
    }

    /// The permission that an operation on `key` needs. `None` for a transaction or a missing
    /// action.
    #[must_use]
    pub fn for_operation(operation: &Operation, key: &'a Key) -> Option<Self> {
        let verb = if operation.patch { "patch" } else { "update" };
        Some(match operation.action.as_ref()? {
            Action::Create(_) => Self::for_object("create", key),
            Action::Update(_) if operation.scale => {
                Self::for_object(verb, key).with_subresource("scale")
            }
            Action::Update(_) if operation.resize => {
                Self::for_object(verb, key).with_subresource("resize")
            }
            Action::Update(_) if operation.ephemeral_containers => {
                Self::for_object(verb, key).with_subresource("ephemeralcontainers")
            }
            Action::Update(_) => Self::for_object(verb, key),
            Action::UpdateStatus(_) => Self::for_object(verb, key).with_subresource("status"),
            Action::Delete(_) => Self::for_object("delete", key),
            Action::Bind(_) => Self::for_object("bind", key),
            Action::Claim(_) => Self::for_object("create", key).with_subresource("claim"),
            Action::Compact(_) => Self::for_object("update", key),
            Action::Read(_) => Self::for_object("get", key),
            // Each operation of a transaction is authorized separately.
            Action::Txn(_) => return None,
        })
    }
}

/// The names by which bindings can match a caller.
#[derive(Debug, Clone, Copy)]
pub struct SubjectNames<'a> {
    /// The caller's username.
    pub username: &'a str,
    /// The caller's groups.
    pub groups: &'a [String],
}

impl<'a> From<&'a Caller> for SubjectNames<'a> {
    fn from(caller: &'a Caller) -> Self {
        Self { username: &caller.username, groups: &caller.groups }
    }
}

/// An authorization decision and its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// Whether the request is allowed.
    pub allowed: bool,
    /// The binding that allows the request, or the missing permission.
    pub reason: Arc<str>,
}

/// A rule that applies to a caller, and its origin.
#[derive(Debug, Clone, PartialEq)]
pub struct GrantedRule {
    /// The rule.
    pub rule: Arc<v1::PolicyRule>,
    /// The binding that grants it.
    pub binding: Key,
    /// The role that the binding names.
    pub role: Key,
    /// The role that contains the rule: the bound role, or one that it aggregates.
    pub source: Key,
    /// The subject of the binding that matches the caller.
    pub subject: v1::Subject,
}

/// The username under which a service account acts.
#[must_use]
pub fn service_account_username(namespace: &str, name: &str) -> String {
    format!("system:serviceaccount:{namespace}:{name}")
}

/// The groups of the service accounts of a namespace.
#[must_use]
pub fn service_account_groups(namespace: &str) -> Vec<String> {
    vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")]
}

/// Parses the namespace and name of a service account from its username.
#[must_use]
pub fn service_account_of(username: &str) -> Option<(&str, &str)> {
    username.strip_prefix("system:serviceaccount:")?.split_once(':')
}

/// The compiled roles and bindings. Clones are cheap and are not affected by later changes.
#[derive(Debug, Clone)]
pub struct Rules {
    roles: Roles,
    grants: Grants,
    compiled_in: Arc<str>,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            roles: Roles::default(),
            grants: Grants::default(),
            compiled_in: Arc::from(format!(
                "group {SERVERS_GROUP} may do everything (compiled in)"
            )),
        }
    }
}

/// Whether the kind is an RBAC role or binding.
#[must_use]
pub fn is_rbac(kind: Kind) -> bool {
    matches!(kind, Kind::Role | Kind::ClusterRole | Kind::RoleBinding | Kind::ClusterRoleBinding)
}

impl Rules {
    /// Authorizes a request; the default is to deny. The validity of the caller's credential is not
    /// checked here.
    #[must_use]
    pub fn authorize<'a>(
        &self,
        caller: impl Into<SubjectNames<'a>>,
        attributes: &Attributes<'_>,
    ) -> Decision {
        let names = caller.into();
        if is_server(names) {
            return Decision { allowed: true, reason: self.compiled_in.clone() };
        }
        for resource in groups::names_of(attributes.resource) {
            let query = Query::new(&Attributes { resource: &resource, ..*attributes });
            for subject in SubjectRef::all_for_caller(names) {
                if let Some(reason) = self.grants.find_allow_reason(
                    &self.roles,
                    subject,
                    attributes.namespace,
                    &query,
                ) {
                    return Decision { allowed: true, reason };
                }
            }
        }
        Decision { allowed: false, reason: denial_reason(names, attributes).into() }
    }

    /// Every rule that applies to the caller in a namespace, or cluster-wide if the namespace is
    /// empty. The compiled-in permission of servers is not included.
    pub fn granted_rules<'a>(
        &'a self,
        caller: &'a Caller,
        namespace: &'a str,
    ) -> impl Iterator<Item = GrantedRule> + 'a {
        SubjectRef::all_for_caller(caller.into())
            .flat_map(move |subject| self.grants.for_subject(subject, namespace))
            .flat_map(|grant| {
                self.roles
                    .rules_of(&grant.role)
                    .map(move |(source, rule)| grant.to_granted_rule(source, rule))
            })
    }

    /// Whether any binding applies to a service account, by its name or by one of its groups.
    pub(super) fn is_bound(&self, account: &Key) -> bool {
        let username = service_account_username(&account.namespace, &account.name);
        let groups = service_account_groups(&account.namespace);
        SubjectRef::all_for_caller(SubjectNames { username: &username, groups: &groups })
            .any(|subject| self.grants.has(subject))
    }

    /// Every rule that allows the caller to make this request.
    pub fn granted_rules_for<'a>(
        &'a self,
        caller: &'a Caller,
        attributes: &'a Attributes<'a>,
    ) -> impl Iterator<Item = GrantedRule> + 'a {
        let grants = SubjectRef::all_for_caller(caller.into())
            .flat_map(move |subject| self.grants.for_subject(subject, attributes.namespace));
        grants.flat_map(move |grant| {
            let rules =
                self.roles.rules_of(&grant.role).filter(|(_, rule)| rule.allows(attributes));
            rules.map(move |(source, rule)| grant.to_granted_rule(source, rule))
        })
    }

    /// The roles that would allow this request if they were bound.
    pub fn roles_for<'a>(
        &'a self,
        attributes: &'a Attributes<'a>,
    ) -> impl Iterator<Item = &'a Key> + 'a {
        self.roles
            .bindable_in(attributes.namespace)
            .filter(|key| self.roles.rules_of(key).any(|(_, rule)| rule.allows(attributes)))
    }

    /// The effective rules of a role, including those that it aggregates.
    pub fn rules_of<'a>(&'a self, role: &'a Key) -> impl Iterator<Item = &'a v1::PolicyRule> + 'a {
        self.roles.rules_of(role).map(|(_, rule)| rule.effective())
    }

    /// Like [`Self::aggregated`], but returns the rules as their authors wrote them.
    pub fn aggregated_as_written<'a>(
        &'a self,
        role: &'a Key,
        aggregation: &v1::AggregationRule,
    ) -> impl Iterator<Item = &'a v1::PolicyRule> + 'a {
        self.roles.aggregated(role, roles::selectors(aggregation)).map(|(_, rule)| &**rule.source())
    }

    /// The rules that a ClusterRole would aggregate with these selectors.
    pub fn aggregated<'a>(
        &'a self,
        role: &'a Key,
        aggregation: &v1::AggregationRule,
    ) -> impl Iterator<Item = &'a v1::PolicyRule> + 'a {
        self.roles.aggregated(role, roles::selectors(aggregation)).map(|(_, rule)| rule.effective())
    }

    /// Updates the rules for the change of one object. Other kinds are ignored.
    pub(super) fn change(&mut self, before: Option<&Record>, after: Option<&Record>) {
        self.roles.change(before, after);
        self.grants.change(before, after);
    }
}

fn is_server(names: SubjectNames<'_>) -> bool {
    names.groups.iter().any(|group| group == SERVERS_GROUP)
}

fn denial_reason(names: SubjectNames<'_>, attributes: &Attributes<'_>) -> String {
    let Attributes { verb, resource, subresource, namespace, name, path } = attributes;
    let mut text = String::with_capacity(160);
    let _ = write!(text, "user {:?} may not {verb} {path}{resource}", names.username);
    if !subresource.is_empty() {
        let _ = write!(text, "/{subresource}");
    }
    if !name.is_empty() {
        let _ = write!(text, " {name:?}");
    }
    if !namespace.is_empty() {
        let _ = write!(text, " in namespace {namespace:?}");
    }
    text + ": no binding gives a role that allows it"
}

#[cfg(test)]
mod tests;
