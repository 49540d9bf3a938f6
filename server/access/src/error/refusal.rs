//! The errors of admission.

use boss_policy::Finding;
use boss_proto::{intent::Reason, key::Key};
use boss_raft_state::credentials::InvalidCredential;

use boss_kubernetes::{ImportError, apply::Conflict};

/// The reason why admission rejected a write.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// One or more fields are invalid.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Invalid(Vec<Invalid>),
    /// The caller lacks a permission.
    #[error("{reason}")]
    Forbidden {
        /// A description of the missing permission.
        reason: String,
    },
    /// The caller's credential is no longer valid.
    #[error("{0}")]
    Revoked(InvalidCredential),
    /// This server cannot currently seal or unseal Secrets.
    #[error("{0}")]
    Unsealable(String),
    /// At least one server is too old for the kind or the fields.
    #[error("not all servers support {feature} yet")]
    NotYetSupported {
        /// The unsupported kind or fields.
        feature: String,
    },
    /// The object does not exist.
    #[error("{key} does not exist")]
    NotFound {
        /// The object's key.
        key: Key,
    },
    /// A built-in namespace cannot be deleted.
    #[error("namespace {name} is part of every cluster and cannot be deleted")]
    BuiltIn {
        /// The namespace's name.
        name: String,
    },
    /// The target of an apply is terminating.
    #[error("{key} is being deleted")]
    BeingDeleted {
        /// The object's key.
        key: Key,
    },
    /// The write would change one or more fields owned by other managers.
    #[error("{}", describe_conflicts(.0))]
    FieldConflicts(Vec<Conflict>),
    /// One or more policies deny the write.
    #[error("{}", describe_denials(.0))]
    Policies(Vec<Finding>),
    /// A ValidatingAdmissionPolicy denies the request.
    #[error("{message}")]
    PolicyDenied {
        /// The names of the policy and its binding, and its explanation.
        message: String,
        /// The Kubernetes reason that it chose.
        reason: String,
    },
    /// The request needs a webhook's response, which has not arrived yet.
    #[error("webhook {webhook:?} has not responded yet")]
    WebhookPending {
        /// The webhook's name.
        webhook: String,
        /// How long a controller should wait before it retries.
        retry_after_ms: u32,
    },
    /// A webhook denies the request.
    #[error("{message}")]
    WebhookDenied {
        /// The webhook's name and its explanation.
        message: String,
        /// The HTTP status code that it chose.
        code: i32,
        /// The Kubernetes reason that it chose; may be empty.
        reason: String,
    },
    /// A webhook whose failures are not ignored gave no valid response.
    #[error("failed calling webhook {webhook:?}: {problem}")]
    WebhookFailed {
        /// The webhook's name.
        webhook: String,
        /// The cause.
        problem: String,
    },
    /// An agent sent a routine event to a namespace that is flooded with events.
    #[error("namespace {namespace} has too many events")]
    TooManyEvents {
        /// The namespace's name.
        namespace: String,
    },
    /// The encoded object exceeds the size limit.
    #[error("the object has {bytes} bytes encoded, the limit is {max}")]
    TooLarge {
        /// The encoded size.
        bytes: usize,
        /// The size limit.
        max: usize,
    },
}

impl Refusal {
    /// Returns whether the write might be admitted against a newer state of the registry.
    #[must_use]
    pub fn depends_on_state(&self) -> bool {
        match self {
            Self::Forbidden { .. }
            | Self::Revoked(_)
            | Self::NotYetSupported { .. }
            | Self::NotFound { .. }
            | Self::BeingDeleted { .. }
            | Self::FieldConflicts(_)
            | Self::Policies(_)
            | Self::PolicyDenied { .. }
            | Self::WebhookPending { .. }
            | Self::Invalid(_) => true,
            Self::BuiltIn { .. } | Self::Unsealable(_) | Self::TooLarge { .. } => false,
            // Webhooks are called on a linearizable view.
            Self::WebhookDenied { .. } | Self::WebhookFailed { .. } => false,
            // This depends on the state, but is not worth a round trip to the other servers.
            Self::TooManyEvents { .. } => false,
        }
    }
}

impl From<crate::sealing::Error> for Refusal {
    fn from(error: crate::sealing::Error) -> Self {
        Self::Unsealable(error.to_string())
    }
}

/// An invalid field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct Invalid {
    /// The field's path, such as `spec.containers[0].command`.
    pub field: String,
    /// A description of the problem.
    pub problem: String,
    /// A suggested fix; may be empty.
    pub hint: String,
    /// The stable reason, if there is one more specific than "invalid".
    pub reason: Option<Reason>,
}

impl Refusal {
    /// Creates the error for one invalid field.
    #[must_use]
    pub fn invalid(
        field: impl Into<String>,
        problem: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        let field = field.into();
        let problem = problem.into();
        let hint = hint.into();
        Self::Invalid(vec![Invalid { field, problem, hint, reason: None }])
    }

    /// Creates the error for a body in Kubernetes' form that cannot be parsed.
    #[must_use]
    pub fn malformed(problem: impl ToString) -> Self {
        Self::invalid("kubernetes.body", problem.to_string(), "")
    }

    /// Prepends `prefix` to the paths of invalid fields.
    #[must_use]
    pub fn with_prefix(self, prefix: &str) -> Self {
        match self {
            Self::Invalid(problems) => Self::Invalid(
                problems
                    .into_iter()
                    .map(|invalid| Invalid {
                        field: format!("{prefix}.{}", invalid.field),
                        ..invalid
                    })
                    .collect(),
            ),
            other => other,
        }
    }
}

fn describe_denials(findings: &[Finding]) -> String {
    let messages = findings.iter().map(|finding| {
        format!("policy {:?} denied the request: {}", finding.policy, finding.message)
    });
    messages.collect::<Vec<_>>().join("; ")
}

fn describe_conflicts(conflicts: &[Conflict]) -> String {
    let messages = conflicts
        .iter()
        .map(|conflict| format!("{} is owned by {:?}", conflict.field, conflict.manager));
    messages.collect::<Vec<_>>().join("; ")
}

impl From<ImportError> for Refusal {
    fn from(error: ImportError) -> Self {
        let invalid = |field: boss_proto::kubernetes::Field| Invalid {
            field: field.path,
            problem: field.problem,
            hint: String::new(),
            reason: None,
        };
        match error {
            ImportError::Malformed(problem) => Self::malformed(problem),
            ImportError::Refused(fields) => {
                Self::Invalid(fields.into_iter().map(invalid).collect())
            }
            ImportError::TooLarge { bytes, max } => Self::TooLarge { bytes, max },
        }
    }
}
