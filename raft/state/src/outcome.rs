//! The outcome of an operation. A rejection is a value that is replicated like any other outcome.

use std::sync::Arc;

use boss_proto::{
    ids::{NodeName, Revision, Uid},
    key::Key,
};

use super::{credentials::InvalidCredential, record::Record};

/// The outcome of one operation.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// The object was written. `revision` is that of this write, or of the previous one if nothing
    /// changed.
    Written {
        /// The object after the write.
        record: Arc<Record>,
        /// Revision of the write.
        revision: Revision,
    },
    /// The object was deleted (`gone`), or was marked for deletion.
    Deleted {
        /// The object's final state, or the object with its deletion timestamp.
        record: Arc<Record>,
        /// Revision of the deletion, or of the write that set the timestamp.
        revision: Revision,
        /// Whether the object was removed, rather than only marked.
        gone: bool,
    },
    /// A transaction was executed.
    Txn {
        /// Whether its comparisons held.
        succeeded: bool,
        /// The revision of all its writes, or the registry's revision if it wrote nothing.
        revision: Revision,
        /// One result for each operation of the chosen branch.
        results: Vec<TxnOpResult>,
    },
    /// The inputs of admission have changed. The caller must admit and propose the operation again.
    Readmit,
    /// The operation was rejected, and nothing changed.
    Rejected(Rejection),
}

/// The result of one operation of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub enum TxnOpResult {
    /// The object was written.
    Written(Arc<Record>),
    /// The object was deleted, or marked for deletion.
    Deleted {
        /// The object's final state, or the object with its deletion timestamp.
        record: Arc<Record>,
        /// Whether the object was removed, rather than only marked.
        gone: bool,
    },
    /// The object before the transaction, if there was one.
    Read(Option<Arc<Record>>),
}

/// The reason apply rejects an operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// An object with this name already exists.
    #[error("it exists already, at revision {current}")]
    AlreadyExists {
        /// Revision of the object that has the name.
        current: Revision,
    },
    /// The object does not exist.
    #[error("it does not exist")]
    NotFound,
    /// The object has changed since the caller read it.
    #[error("its revision is {current}, not the expected one")]
    Conflict {
        /// The object's current revision.
        current: Revision,
    },
    /// The name belongs to another object now.
    #[error("its uid is {current}, not the expected one")]
    UidMismatch {
        /// Uid of the object that has the name.
        current: Uid,
    },
    /// The caller lacks the permission at this position in the log.
    #[error("{reason}")]
    Forbidden {
        /// The missing permission.
        reason: String,
    },
    /// The caller's credential is no longer valid at this position in the log.
    #[error("{0}")]
    InvalidCredential(InvalidCredential),
    /// The pod does not fit the node, according to the committed state.
    #[error("{reason}")]
    Infeasible {
        /// Every reason, joined.
        reason: String,
    },
    /// The pod is already bound, and a pod is bound only once.
    #[error("it is bound to node {node}")]
    AlreadyBound {
        /// The node to which it is bound.
        node: NodeName,
    },
    /// The request id has expired, so it is unknown whether the request had an effect.
    #[error("the request id is older than revision {floor}, up to which request ids have expired")]
    RequestExpired {
        /// Ids whose observed revision is below this one are no longer remembered.
        floor: Revision,
    },
    /// A controller of the leader proposed the operation in another term.
    #[error("it was proposed by the leader of term {proposed}, its entry is of term {entry}")]
    StaleLeader {
        /// Term that the operation carries.
        proposed: u64,
        /// The term of the log entry.
        entry: u64,
    },
    /// A field is invalid.
    #[error("{field}: {problem}")]
    Invalid {
        /// The path of the field, such as `spec.nodeName`.
        field: String,
        /// A description of the problem.
        problem: String,
        /// A suggested fix. May be empty.
        hint: String,
    },
    /// The namespace does not exist.
    #[error("namespace {namespace:?} does not exist")]
    NamespaceMissing {
        /// The name of the namespace.
        namespace: String,
    },
    /// The namespace is being deleted and accepts no new objects.
    #[error("namespace {namespace:?} is being deleted")]
    NamespaceTerminating {
        /// The name of the namespace.
        namespace: String,
    },
    /// The object's encoding is above the limit.
    #[error("it has {bytes} bytes encoded, the limit is {max}")]
    TooLarge {
        /// Encoded size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The write would exceed a quota of the namespace.
    #[error(
        "quota {quota:?} allows {hard} of {resource}: {used} are used, {requested} more are asked for"
    )]
    QuotaExceeded {
        /// Name of the quota.
        quota: String,
        /// The resource that the quota limits.
        resource: String,
        /// The amount that the namespace uses.
        used: String,
        /// The additional amount that the write requests.
        requested: String,
        /// The quota's limit.
        hard: String,
    },
    /// Evicting the pod now would violate a PodDisruptionBudget.
    #[error("disruption budget {budget:?} does not allow the eviction: {reason}")]
    DisruptionBudget {
        /// Name of the budget.
        budget: String,
        /// The required and the actual number of healthy pods.
        reason: String,
    },
    /// The SandboxPool has reached its limit of claimed pods.
    #[error("{max} of its sandboxes are claimed, which is its spec.max")]
    PoolExhausted {
        /// The pool's limit.
        max: u32,
    },
    /// One operation of a transaction was rejected, so none was applied.
    #[error("operation {index} of the transaction, {key}: {rejection}")]
    InTxn {
        /// The index of the operation in the chosen branch.
        index: usize,
        /// The object that the operation names.
        key: Key,
        /// The reason the operation was rejected.
        rejection: Box<Rejection>,
    },
    /// Applying the operation panicked, and every server discarded it in the same way. This is a
    /// bug in Boss.
    #[error("applying it failed inside Boss; it was discarded on every server")]
    Internal,
}

impl Rejection {
    pub(super) fn invalid(
        field: impl Into<String>,
        problem: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        Self::Invalid { field: field.into(), problem: problem.into(), hint: hint.into() }
    }
}
