//! Admits transactions. Each operation is admitted as if it were a single write, in both branches,
//! because the branch is chosen only in apply.

use std::cell::RefCell;

use boss_proto::{
    key::Key,
    kind::Kind,
    limits::TXN_OPERATIONS_MAX,
    raft::v1::{Operation, Read, Txn, operation::Action as Proposed},
    v1::{
        Compare, Object, RequestId, TxnOperation, TxnRequest, compare::Condition,
        txn_operation::Operation as Inner,
    },
};
use boss_raft_state::rbac::Attributes;
use boss_server_access::error::Refusal;

use super::{
    AdmissionContext, Write, checks,
    phases::{PendingAction, PendingOperation},
};

impl AdmissionContext<'_> {
    pub(super) fn txn(&self, request: TxnRequest) -> Result<PendingOperation, Refusal> {
        // An agent's access is authorized for each request, and no agent needs transactions.
        if let Some(node) = self.identity.node() {
            let reason = format!("the agent of node {node} may not run transactions");
            return Err(Refusal::Forbidden { reason });
        }
        let TxnRequest { compare, success, failure, .. } = request;
        let count = compare.len() + success.len() + failure.len();
        if count == 0 || count > TXN_OPERATIONS_MAX {
            let problem = format!("has {count} comparisons and operations");
            return Err(Refusal::invalid("txn", problem, format!("use 1 to {TXN_OPERATIONS_MAX}")));
        }
        for (index, compare) in compare.iter().enumerate() {
            self.check_compare(compare)
                .map_err(|refusal| refusal.with_prefix(&format!("compare[{index}]")))?;
        }
        let action = PendingAction::Txn {
            txn: Txn { compare, ..Txn::default() },
            success: map_branch("success", success, |inner| self.mutate_inner(inner))?,
            failure: map_branch("failure", failure, |inner| self.mutate_inner(inner))?,
        };
        let operation = Operation {
            request_id: self.request_id.clone(),
            caller: Some(self.caller.clone()),
            ..Operation::default()
        };
        Ok(PendingOperation { operation, action })
    }

    /// Requires read permission on the compared object, because the chosen branch reveals the
    /// result.
    fn check_compare(&self, compare: &Compare) -> Result<(), Refusal> {
        let key = checks::key(compare.key.clone())?;
        self.check_custom_key(&key)?;
        match &compare.condition {
            None => {
                return Err(Refusal::invalid(
                    "condition",
                    "is missing",
                    "compare exists, resourceVersion or uid",
                ));
            }
            Some(Condition::Exists(_) | Condition::ResourceVersion(_) | Condition::Uid(_)) => {}
        }
        self.authorize(&Attributes::for_object("get", &key))
    }

    pub(super) fn finalize_branch(
        &self,
        name: &str,
        branch: Vec<PendingOperation>,
    ) -> Result<Vec<Operation>, Refusal> {
        let admitted = map_branch(name, branch, |inner| inner.finalize(self))?;
        check_namespaces(&admitted, name)?;
        Ok(admitted)
    }

    fn mutate_inner(&self, operation: TxnOperation) -> Result<PendingOperation, Refusal> {
        let notes = RefCell::default();
        let inner = AdmissionContext { request_id: None, notes: &notes, ..*self };
        let mut pending = match operation.operation {
            None => {
                return Err(Refusal::invalid(
                    "operation",
                    "is missing",
                    "create, update, delete or get",
                ));
            }
            Some(Inner::Get(request)) => {
                let key: Key = checks::key(request.key)?;
                self.check_custom_key(&key)?;
                self.authorize(&Attributes::for_object("get", &key))?;
                let action = Some(Proposed::Read(Read { key: Some(key.to_proto()) }));
                return Ok(Operation { action, ..Operation::default() }.into());
            }
            Some(Inner::Create(request)) => {
                check_no_request_options(request.request_id.as_ref(), request.dry_run)?;
                inner.mutate(Write::Create(request))?
            }
            Some(Inner::Update(request)) => {
                check_no_request_options(request.request_id.as_ref(), request.dry_run)?;
                inner.mutate(Write::Update(request))?
            }
            Some(Inner::UpdateStatus(request)) => {
                check_no_request_options(request.request_id.as_ref(), request.dry_run)?;
                inner.mutate(Write::UpdateStatus(request))?
            }
            Some(Inner::Delete(request)) => {
                check_no_request_options(request.request_id.as_ref(), request.dry_run)?;
                // The response contains the deleted object.
                self.authorize(&Attributes::for_object("get", &checks::key(request.key.clone())?))?;
                inner.mutate(Write::Delete(request))?
            }
        };
        // The transaction records the caller once for all its operations.
        pending.operation.caller = None;
        Ok(pending)
    }
}

/// Runs a phase on each operation of a branch. A refusal names the operation.
pub(super) fn map_branch<T, U>(
    name: &str,
    branch: impl IntoIterator<Item = T>,
    phase: impl Fn(T) -> Result<U, Refusal>,
) -> Result<Vec<U>, Refusal> {
    let run = |(index, operation)| {
        phase(operation).map_err(|refusal| refusal.with_prefix(&format!("{name}[{index}]")))
    };
    super::webhooks::try_all(branch.into_iter().enumerate().map(run))
}

/// Rejects a branch that creates an object in a namespace that it also deletes. Each operation is
/// evaluated against the state before the transaction, in which the namespace still exists. An
/// empty namespace is deleted immediately, which would orphan the new object.
fn check_namespaces(list: &[Operation], name: &str) -> Result<(), Refusal> {
    let is_deleted = |namespace: &str| {
        list.iter().any(|operation| match &operation.action {
            Some(Proposed::Delete(delete)) => delete
                .key
                .as_ref()
                .is_some_and(|key| key.kind == Kind::Namespace.as_str() && key.name == namespace),
            _ => false,
        })
    };
    for (index, operation) in list.iter().enumerate() {
        let Some(Proposed::Create(create)) = &operation.action else { continue };
        let Some(metadata) = create.object.as_ref().and_then(Object::metadata) else { continue };
        if is_deleted(&metadata.namespace) {
            let problem = format!("is {:?}, which the same branch deletes", metadata.namespace);
            let hint = "delete the namespace in a separate request, and create the object after recreating it";
            return Err(Refusal::invalid(
                format!("{name}[{index}].metadata.namespace"),
                problem,
                hint,
            ));
        }
    }
    Ok(())
}

fn check_no_request_options(request_id: Option<&RequestId>, dry_run: bool) -> Result<(), Refusal> {
    let problem = "belongs to the whole transaction";
    if request_id.is_some() {
        return Err(Refusal::invalid("requestId", problem, "set it on the transaction"));
    }
    if dry_run {
        return Err(Refusal::invalid("dryRun", problem, "set it on the transaction"));
    }
    Ok(())
}
