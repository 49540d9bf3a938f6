//! The three phases of admission: mutation, validation and finalization. All phases read the view of
//! the first; if that is outdated by then, apply sends the write back through admission.

use std::cell::RefCell;

use boss_proto::raft::v1::{Caller, Operation, Txn, operation::Action};
use boss_raft_state::View;
use boss_server_access::{auth::Identity, error::Refusal};

use super::{
    AdmissionContext, LeaderInputs, Write, change::Change, check_credential, checks,
    txn::map_branch,
};

/// A write after authorization, defaults and mutating policies. Its objects may still be invalid.
pub(crate) struct Mutated(PendingWrite);

/// A write that has passed validation and the validating policies. Secrets are not sealed yet.
pub(crate) struct Validated(PendingWrite);

struct PendingWrite {
    state: RequestState,
    pending: PendingOperation,
}

/// The inputs that stay the same in all phases.
pub(super) struct RequestState {
    pub(super) view: View,
    pub(super) caller: Caller,
    pub(super) dry_run: bool,
}

/// An operation between two phases.
pub(super) struct PendingOperation {
    /// The operation, which lacks its action while that is pending.
    pub(super) operation: Operation,
    pub(super) action: PendingAction,
}

/// The part of an operation that is still being admitted.
pub(super) enum PendingAction {
    /// A read, a delete, a status update or a retry, which the first phase admits completely.
    Complete,
    /// A create or an update.
    Change(Box<Change>),
    /// A transaction, and the branches that it still lacks.
    Txn { txn: Txn, success: Vec<PendingOperation>, failure: Vec<PendingOperation> },
}

/// Authorizes a write, merges it if it is a patch, and applies defaults and mutating policies. The
/// later phases must get the same `identity`.
pub(crate) fn mutate(
    view: &View,
    identity: &Identity,
    write: Write,
    inputs: LeaderInputs<'_>,
) -> Result<Mutated, Refusal> {
    check_credential(view, identity)?;
    let dry_run = write.is_dry_run();
    // A dry run must neither read nor write the request deduplication table.
    let request_id = checks::request_id(write.request_id().cloned())?.filter(|_| !dry_run);
    let state = RequestState { view: view.clone(), caller: identity.caller(), dry_run };
    let pending = state.with_context(identity, inputs, |context| {
        AdmissionContext { request_id, ..*context }.mutate(write)
    })?;
    Ok(Mutated(PendingWrite { state, pending }))
}

impl Mutated {
    /// Sets the fields that the servers own, and checks the objects, the permissions that their
    /// content requires, and the validating policies.
    pub(crate) fn validate(
        mut self,
        identity: &Identity,
        inputs: LeaderInputs<'_>,
    ) -> Result<Validated, Refusal> {
        let PendingWrite { state, pending } = &mut self.0;
        state.with_context(identity, inputs, |context| pending.validate(context))?;
        Ok(Validated(self.0))
    }
}

impl Validated {
    /// Converts the objects to their stored form, and returns the operation to propose.
    pub(crate) fn finalize(
        self,
        identity: &Identity,
        inputs: LeaderInputs<'_>,
    ) -> Result<Operation, Refusal> {
        let PendingWrite { state, pending } = self.0;
        state.with_context(identity, inputs, |context| pending.finalize(context))
    }
}

impl RequestState {
    pub(super) fn with_context<T>(
        &self,
        identity: &Identity,
        inputs: LeaderInputs<'_>,
        phase: impl FnOnce(&AdmissionContext<'_>) -> T,
    ) -> T {
        phase(&AdmissionContext {
            view: &self.view,
            identity,
            caller: &self.caller,
            request_id: None,
            inputs,
            dry_run: self.dry_run,
            notes: &RefCell::default(),
        })
    }
}

impl From<Operation> for PendingOperation {
    fn from(operation: Operation) -> Self {
        Self { operation, action: PendingAction::Complete }
    }
}

impl PendingOperation {
    pub(super) fn validate(&mut self, context: &AdmissionContext<'_>) -> Result<(), Refusal> {
        match &mut self.action {
            PendingAction::Complete => Ok(()),
            PendingAction::Change(change) => change.validate(context),
            PendingAction::Txn { success, failure, .. } => {
                map_branch("success", success, |inner| inner.validate(context))?;
                map_branch("failure", failure, |inner| inner.validate(context))?;
                Ok(())
            }
        }
    }

    pub(super) fn finalize(self, context: &AdmissionContext<'_>) -> Result<Operation, Refusal> {
        match self.action {
            PendingAction::Complete => Ok(self.operation),
            PendingAction::Change(change) => change.finalize(context, self.operation),
            PendingAction::Txn { mut txn, success, failure } => {
                txn.success = context.finalize_branch("success", success)?;
                txn.failure = context.finalize_branch("failure", failure)?;
                Ok(Operation { action: Some(Action::Txn(txn)), ..self.operation })
            }
        }
    }
}
