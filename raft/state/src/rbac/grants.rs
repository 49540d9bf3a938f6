//! The index of role bindings by subject and namespace.

use std::sync::Arc;

use ahash::RandomState;
use arc_swap::ArcSwapOption;
use boss_proto::{key::Key, kind::Kind, v1};
use rpds::{HashTrieMapSync, RedBlackTreeMapSync};

use super::{
    GrantedRule, SubjectNames,
    roles::Roles,
    rules::Rule,
    service_account_username,
    table::{Query, Table},
};
use crate::{
    bugs::{self, Bug},
    record::Record,
};

/// A subject as bindings name it. A service account is represented by its username.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SubjectRef<'a> {
    User(&'a str),
    Group(&'a str),
}

impl<'a> SubjectRef<'a> {
    /// All subjects that match a caller.
    pub(super) fn all_for_caller(names: SubjectNames<'a>) -> impl Iterator<Item = Self> + 'a {
        std::iter::once(Self::User(names.username))
            .chain(names.groups.iter().map(|group| Self::Group(group)))
    }
}

/// One role, granted to one subject by one binding.
#[derive(Debug, Clone)]
pub(super) struct Grant {
    pub(super) role: Key,
    pub(super) reason: Arc<str>,
    binding: Key,
    subject: v1::Subject,
}

impl Grant {
    pub(super) fn to_granted_rule(&self, source: &Key, rule: &Rule) -> GrantedRule {
        GrantedRule {
            rule: rule.source().clone(),
            binding: self.binding.clone(),
            role: self.role.clone(),
            source: source.clone(),
            subject: self.subject.clone(),
        }
    }
}

/// The grants to one subject in one scope (a namespace or the cluster), by binding name.
#[derive(Debug, Default)]
struct ScopeGrants {
    grants: RedBlackTreeMapSync<String, Grant>,
    /// The lookup table. It is built on first use, and rebuilt after the roles change.
    table: ArcSwapOption<Table>,
}

impl ScopeGrants {
    fn find_allow_reason(&self, roles: &Roles, query: &Query<'_>) -> Option<Arc<str>> {
        let cached = self.table.load();
        if let Some(table) = cached.as_ref().filter(|table| table.is_current(roles)) {
            return table.find_allow_reason(query).cloned();
        }
        let table = Arc::new(Table::new(roles, self.grants.values()));
        self.table.store(Some(table.clone()));
        table.find_allow_reason(query).cloned()
    }

    fn with_change(&self, change: impl FnOnce(&mut RedBlackTreeMapSync<String, Grant>)) -> Self {
        let mut grants = self.grants.clone();
        change(&mut grants);
        let old = self.table.load_full().filter(|_| bugs::on(Bug::StalePermissions));
        Self { grants, table: ArcSwapOption::new(old) }
    }
}

/// The grants to one subject in all scopes.
#[derive(Debug, Clone, Default)]
struct SubjectGrants {
    cluster_wide: Option<Arc<ScopeGrants>>,
    /// The grants of RoleBindings, by namespace.
    namespaced: RedBlackTreeMapSync<String, Arc<ScopeGrants>>,
}

impl SubjectGrants {
    /// The grants that apply in a namespace; for an empty namespace, only the cluster-wide ones.
    fn in_namespace(&self, namespace: &str) -> impl Iterator<Item = &Arc<ScopeGrants>> {
        let namespaced = if namespace.is_empty() { None } else { self.namespaced.get(namespace) };
        self.cluster_wide.iter().chain(namespaced)
    }

    /// Changes the grants of one namespace, or the cluster-wide ones if it is empty.
    fn update(
        &mut self,
        namespace: &str,
        change: impl FnOnce(&mut RedBlackTreeMapSync<String, Grant>),
    ) {
        let old = if namespace.is_empty() {
            self.cluster_wide.as_ref()
        } else {
            self.namespaced.get(namespace)
        };
        let scope = old.unwrap_or(&Arc::default()).with_change(change);
        let scope =
            Some(Arc::new(scope)).filter(|grants_in_scope| !grants_in_scope.grants.is_empty());
        match scope {
            _ if namespace.is_empty() => self.cluster_wide = scope,
            Some(scope) => self.namespaced.insert_mut(namespace.to_owned(), scope),
            None => drop(self.namespaced.remove_mut(namespace)),
        }
    }

    fn is_empty(&self) -> bool {
        self.cluster_wide.is_none() && self.namespaced.is_empty()
    }
}

/// The grants by subject name.
type BySubject = HashTrieMapSync<String, SubjectGrants, RandomState>;

/// All bindings, by subject.
#[derive(Debug, Clone)]
pub(super) struct Grants {
    users: BySubject,
    groups: BySubject,
}

impl Default for Grants {
    fn default() -> Self {
        let empty = || BySubject::new_with_hasher_and_ptr_kind(RandomState::new());
        Self { users: empty(), groups: empty() }
    }
}

impl Grants {
    /// The reason a subject's cluster-wide or namespaced grants allow the request, if they do.
    pub(super) fn find_allow_reason(
        &self,
        roles: &Roles,
        subject: SubjectRef<'_>,
        namespace: &str,
        query: &Query<'_>,
    ) -> Option<Arc<str>> {
        self.scopes(subject, namespace).find_map(|scope| scope.find_allow_reason(roles, query))
    }

    /// Whether a binding in any namespace names the subject.
    pub(super) fn has(&self, subject: SubjectRef<'_>) -> bool {
        match subject {
            SubjectRef::User(name) => self.users.contains_key(name),
            SubjectRef::Group(name) => self.groups.contains_key(name),
        }
    }

    /// A subject's cluster-wide grants and those in a namespace.
    pub(super) fn for_subject<'a>(
        &'a self,
        subject: SubjectRef<'_>,
        namespace: &str,
    ) -> impl Iterator<Item = &'a Grant> + use<'a> {
        let scopes: Vec<_> = self.scopes(subject, namespace).collect();
        scopes.into_iter().flat_map(|scope| scope.grants.values())
    }

    fn scopes<'a>(
        &'a self,
        subject: SubjectRef<'_>,
        namespace: &str,
    ) -> impl Iterator<Item = &'a ScopeGrants> {
        let scopes = match subject {
            SubjectRef::User(name) => self.users.get(name),
            SubjectRef::Group(name) => self.groups.get(name),
        };
        scopes
            .into_iter()
            .flat_map(move |scopes| scopes.in_namespace(namespace))
            .map(|scope| &**scope)
    }

    pub(super) fn change(&mut self, before: Option<&Record>, after: Option<&Record>) {
        if let Some(record) = before {
            for (subject, _) in &grants_of(record) {
                self.update(subject, record, |grants| {
                    grants.remove_mut(&*record.key.name);
                });
            }
        }
        if let Some(record) = after {
            for (subject, grant) in grants_of(record) {
                self.update(&subject, record, |grants| {
                    grants.insert_mut(record.key.name.clone(), grant)
                });
            }
        }
    }

    fn update(
        &mut self,
        subject: &Subject,
        record: &Record,
        change: impl FnOnce(&mut RedBlackTreeMapSync<String, Grant>),
    ) {
        let (subjects, name) = match subject {
            Subject::User(name) => (&mut self.users, name),
            Subject::Group(name) => (&mut self.groups, name),
        };
        let mut scopes = subjects.get(name).cloned().unwrap_or_default();
        scopes.update(&record.key.namespace, change);
        if scopes.is_empty() {
            subjects.remove_mut(name);
        } else {
            subjects.insert_mut(name.clone(), scopes);
        }
    }
}

enum Subject {
    User(String),
    Group(String),
}

impl Subject {
    fn from_proto(subject: &v1::Subject, binding_namespace: &str) -> Option<Self> {
        match subject.kind.as_str() {
            "User" => Some(Self::User(subject.name.clone())),
            "Group" => Some(Self::Group(subject.name.clone())),
            "ServiceAccount" => {
                let subject_namespace = subject.namespace.as_str();
                let namespace = if subject_namespace.is_empty() {
                    binding_namespace
                } else {
                    subject_namespace
                };
                Some(Self::User(service_account_username(namespace, &subject.name)))
            }
            _ => None,
        }
    }
}

/// The grants of a binding, by subject. Empty if the object is not a binding.
fn grants_of(record: &Record) -> Vec<(Subject, Grant)> {
    let (role_ref, subjects) = match &record.object.body {
        Some(v1::object::Body::RoleBinding(binding)) => (&binding.role_ref, &binding.subjects),
        Some(v1::object::Body::ClusterRoleBinding(binding)) => {
            (&binding.role_ref, &binding.subjects)
        }
        _ => return Vec::new(),
    };
    let Some(role_ref) = role_ref else { return Vec::new() };
    let namespace = &record.key.namespace;
    let role = match role_ref.kind.as_str() {
        "ClusterRole" => Key::cluster(Kind::ClusterRole, &*role_ref.name),
        "Role" if !namespace.is_empty() => Key::new(Kind::Role, &**namespace, &*role_ref.name),
        _ => return Vec::new(),
    };
    let reason: Arc<str> =
        format!("{} {} gives {} {}", record.kind(), record.key.name, role_ref.kind, role_ref.name)
            .into();
    let grant = |subject: &v1::Subject| Grant {
        role: role.clone(),
        reason: reason.clone(),
        binding: record.key.clone(),
        subject: subject.clone(),
    };
    subjects
        .iter()
        .filter_map(|subject| Some((Subject::from_proto(subject, namespace)?, grant(subject))))
        .collect()
}
