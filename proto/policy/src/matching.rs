//! Decides which writes a policy applies to. This runs for every write, so it converts no objects.

use std::{collections::BTreeMap, str::FromStr};

use boss_proto::{
    kind::Kind,
    selector::LabelSelector,
    v1::{Namespace, Object, PolicyMatch},
};

use super::compile::Problem;

/// The operation that a write performs on an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// The object is created.
    Create,
    /// The object is updated, except for its status.
    Update,
    /// The object's status is updated.
    Status,
    /// The object is deleted.
    Delete,
}

impl Operation {
    /// The name of the operation in policies.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Status => "status",
            Self::Delete => "delete",
        }
    }
}

impl FromStr for Operation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = [Self::Create, Self::Update, Self::Status, Self::Delete];
        let operation = all.into_iter().find(|operation| operation.as_str() == text);
        operation.ok_or_else(|| format!("is {text:?}: use create, update, status or delete"))
    }
}

/// The identity that makes a write.
#[derive(Debug, Clone, Copy)]
pub struct Caller<'a> {
    /// The caller's name.
    pub username: &'a str,
    /// The caller's groups.
    pub groups: &'a [String],
    /// Whether the caller is a node or a server.
    pub is_system: bool,
}

/// A write that policies are evaluated against.
#[derive(Debug, Clone, Copy)]
pub struct Write<'a> {
    /// The operation.
    pub operation: Operation,
    /// The object's kind.
    pub kind: Kind,
    /// The object's namespace. Empty for a cluster-scoped object.
    pub namespace: &'a str,
    /// The object's name.
    pub name: &'a str,
    /// The object after the write. `None` for a delete.
    pub object: Option<&'a Object>,
    /// The stored object before the write.
    pub old: Option<&'a Object>,
    /// The stored namespace of the object.
    pub namespace_object: Option<&'a Namespace>,
    /// The caller.
    pub caller: Caller<'a>,
    /// Whether the write is a dry run.
    pub dry_run: bool,
}

/// The kinds that are exempt from all policies. It must always be possible to remove a policy, and
/// the servers' own writes must not depend on user-defined rules.
const EXEMPT_KINDS: [Kind; 4] =
    [Kind::AdmissionPolicy, Kind::AuditHead, Kind::CertificateSigningRequest, Kind::ControlPlane];

const NO_LABELS: &BTreeMap<String, String> = &BTreeMap::new();

/// Whether a policy matches a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MatchResult {
    Yes,
    /// The policy would match if the object had different labels.
    LabelMismatch,
    No,
}

pub(super) struct Matcher {
    /// The kinds to match. Empty matches all kinds.
    kinds: Vec<Kind>,
    operations: Vec<Operation>,
    namespaces: LabelSelector,
    objects: LabelSelector,
    excluded_users: Vec<String>,
    excluded_groups: Vec<String>,
    include_system: bool,
}

impl Matcher {
    /// Parses the match criteria. An invalid criterion matches more writes, never fewer.
    pub(super) fn parse(criteria: &PolicyMatch, problems: &mut Vec<Problem>) -> Self {
        let mut add_problem =
            |field: String, problem: String| problems.push(Problem { field, problem });
        let mut kinds = Vec::new();
        for (index, text) in criteria.kinds.iter().enumerate() {
            let field = format!("spec.match.kinds[{index}]");
            match text.parse::<Kind>() {
                Ok(kind) if EXEMPT_KINDS.contains(&kind) => {
                    add_problem(
                        field,
                        format!(
                            "{kind} is exempt from policies, so that no policy can lock all users out"
                        ),
                    );
                }
                Ok(kind) => kinds.push(kind),
                // A policy stays valid while the definition of its custom kind does not exist.
                Err(_)
                    if text.matches('.').count() > 1
                        && boss_proto::labels::check_dns_name(text).is_ok() =>
                {
                    kinds.push(Kind::custom(text, true))
                }
                Err(error) => add_problem(field, error.to_string()),
            }
        }
        if kinds.len() < criteria.kinds.len() {
            kinds.clear();
        }
        let mut operations = Vec::new();
        for (index, text) in criteria.operations.iter().enumerate() {
            match text.parse() {
                Ok(operation) => operations.push(operation),
                Err(problem) => add_problem(format!("spec.match.operations[{index}]"), problem),
            }
        }
        if operations.is_empty() {
            operations = vec![Operation::Create, Operation::Update];
        }
        let mut selector = |field: &str, text: &str| {
            text.parse::<LabelSelector>().unwrap_or_else(|error| {
                add_problem(format!("spec.match.{field}"), error.to_string());
                LabelSelector::default()
            })
        };
        Self {
            kinds,
            operations,
            namespaces: selector("namespaceSelector", &criteria.namespace_selector),
            objects: selector("objectSelector", &criteria.object_selector),
            excluded_users: criteria.excluded_users.clone(),
            excluded_groups: criteria.excluded_groups.clone(),
            include_system: criteria.include_system,
        }
    }

    pub(super) fn evaluate(&self, write: &Write<'_>) -> MatchResult {
        let matches_request = !EXEMPT_KINDS.contains(&write.kind)
            && (self.kinds.is_empty() || self.kinds.contains(&write.kind))
            && self.operations.contains(&write.operation)
            && self.matches_caller(&write.caller)
            && self.matches_namespace(write.namespace_object);
        if !matches_request {
            MatchResult::No
        } else if self.matches_object(write) {
            MatchResult::Yes
        } else {
            MatchResult::LabelMismatch
        }
    }

    pub(super) fn has_operation(&self, operation: Operation) -> bool {
        self.operations.contains(&operation)
    }

    fn matches_caller(&self, caller: &Caller<'_>) -> bool {
        (self.include_system || !caller.is_system)
            && !self.excluded_users.iter().any(|user| user == caller.username)
            && !self.excluded_groups.iter().any(|group| caller.groups.contains(group))
    }

    fn matches_namespace(&self, namespace: Option<&Namespace>) -> bool {
        let metadata = namespace.and_then(|namespace| namespace.metadata.as_ref());
        self.namespaces.matches(metadata.map_or(NO_LABELS, |metadata| &metadata.labels))
    }

    fn matches_object(&self, write: &Write<'_>) -> bool {
        // Removing a label must not bypass a policy that selects it, so both the old and the new
        // object are checked.
        let versions = [write.object, write.old].into_iter().flatten();
        let mut labels =
            versions.map(|object| object.metadata().map_or(NO_LABELS, |metadata| &metadata.labels));
        self.objects.requirements.is_empty() || labels.any(|labels| self.objects.matches(labels))
    }
}
