//! Reads and updates the ControlPlane object with optimistic concurrency.

use boss_proto::{
    ids::Uid,
    key::Key,
    object::Resource,
    raft::v1::{Caller, Create, Operation, Update, operation::Action},
    v1::{ControlPlane, ControlPlaneSpec, ObjectMeta, Preconditions},
};
use boss_raft_state::{Outcome, Rejection, View, rbac::SERVERS_GROUP};
use boss_server_access::error::{Error, write};
use boss_server_registry::writes;

use super::{
    Members,
    on_behalf_of::{Delegation, delegated_caller},
};

/// The maximum number of attempts of a conflicting update. Each conflict means that another writer
/// made progress.
pub(crate) const EDITS_MAX: usize = 16;

/// The way in which an update is authorized.
#[derive(Clone, Copy)]
enum Writer<'a> {
    /// The update runs as the caller. The state machine checks the one permission that it needs.
    Caller(&'a Caller),
    /// The update runs as the servers on the caller's behalf, because it needs additional
    /// permissions that the state machine does not check.
    Delegated(Delegation<'a>),
}

/// Returns the caller with which the servers themselves act, named after `component`.
pub(crate) fn own_caller(component: &str) -> Caller {
    let uid = format!("system:{component}");
    Caller {
        username: uid.clone(),
        uid,
        groups: vec![SERVERS_GROUP.to_owned()],
        ..Caller::default()
    }
}

impl Members {
    /// Returns the current term if this server is the leader and ready to act.
    pub(crate) fn leading_term(&self) -> Result<u64, Error> {
        let leadership = *self.0.raft.leadership().borrow();
        if leadership.is_self && leadership.ready {
            Ok(leadership.term)
        } else {
            Err(write::Error::NotLeader.into())
        }
    }

    /// Returns the current spec, which is empty before the first operation.
    pub(crate) fn control_plane(&self) -> ControlPlaneSpec {
        self.spec()
    }

    pub(crate) fn spec(&self) -> ControlPlaneSpec {
        let record = self.0.raft.view().get(&Key::control_plane()).cloned();
        record.and_then(|record| super::spec_of(&record.object).cloned()).unwrap_or_default()
    }

    /// Updates the spec as the caller. Apply checks the permission again at the entry's position in
    /// the log. `edit` may run several times; the result is that of the run that was written.
    pub(crate) async fn edit<T>(
        &self,
        caller: &Caller,
        edit: impl Fn(&mut ControlPlaneSpec) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.edit_as(Writer::Caller(caller), edit).await
    }

    /// Updates the spec on a caller's behalf, when more permissions are needed than the one to
    /// update it.
    pub(crate) async fn edit_delegated<T>(
        &self,
        delegation: Delegation<'_>,
        edit: impl Fn(&mut ControlPlaneSpec) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.edit_as(Writer::Delegated(delegation), edit).await
    }

    async fn edit_as<T>(
        &self,
        writer: Writer<'_>,
        edit: impl Fn(&mut ControlPlaneSpec) -> Result<T, Error>,
    ) -> Result<T, Error> {
        for _ in 0..EDITS_MAX {
            let term = self.leading_term()?;
            let view = self.0.raft.view();
            let record = view.get(&Key::control_plane()).cloned();
            let stored =
                record.as_ref().and_then(|record| ControlPlane::from_object(&record.object));
            let mut control_plane = stored.cloned().unwrap_or_else(new_control_plane);
            let spec = control_plane.spec.get_or_insert_default();
            let before = spec.clone();
            let result = edit(spec)?;
            if *spec == before {
                return Ok(result);
            }
            let object = Some(control_plane.into_object());
            let (action, preconditions) = match &record {
                None => (Action::Create(Create { object }), None),
                Some(record) => {
                    let resource_version = Some(record.revision.0);
                    (
                        Action::Update(Update { object }),
                        Some(Preconditions { resource_version, uid: None }),
                    )
                }
            };
            let is_written = match writer {
                Writer::Caller(caller) => self.propose(term, caller, action, preconditions).await?,
                Writer::Delegated(delegation) => {
                    let operation =
                        Operation { action: Some(action), preconditions, ..Operation::default() };
                    self.propose_delegated(term, delegation, &view, vec![operation]).await?
                }
            };
            if is_written {
                return Ok(result);
            }
        }
        Err(write::Error::KeepsChanging.into())
    }

    /// Proposes the operations atomically on a caller's behalf. Returns `false` if a dependency,
    /// such as a granting role, has changed since the view.
    pub(crate) async fn propose_delegated(
        &self,
        term: u64,
        delegation: Delegation<'_>,
        view: &View,
        operations: Vec<Operation>,
    ) -> Result<bool, Error> {
        let txn = delegation.txn(view, operations)?;
        self.propose(term, &delegated_caller(delegation.identity), Action::Txn(txn), None).await
    }

    /// Proposes one action. Returns `false` if the object has changed since it was read.
    pub(crate) async fn propose(
        &self,
        term: u64,
        caller: &Caller,
        action: Action,
        preconditions: Option<Preconditions>,
    ) -> Result<bool, Error> {
        let caller = Some(caller.clone());
        let leader_term = Some(term);
        let action = Some(action);
        let operation =
            Operation { caller, leader_term, action, preconditions, ..Operation::default() };
        let key = writes::key_of(&operation);
        let outcomes = self.0.raft.propose(vec![operation]).await.map_err(write::Error::from)?;
        match outcomes.into_iter().next() {
            Some(Outcome::Rejected(rejection)) if is_conflict(&rejection) => Ok(false),
            Some(Outcome::Rejected(rejection)) => {
                Err(write::Error::Rejected { key, rejection: Box::new(rejection) }.into())
            }
            Some(Outcome::Txn { succeeded, .. }) => Ok(succeeded),
            Some(_) => Ok(true),
            None => Err(write::Error::Unknown { retryable: true }.into()),
        }
    }
}

/// Whether another writer has changed the object since it was read.
fn is_conflict(rejection: &Rejection) -> bool {
    match rejection {
        Rejection::Conflict { .. } | Rejection::AlreadyExists { .. } | Rejection::NotFound => true,
        Rejection::InTxn { rejection, .. } => is_conflict(rejection),
        _ => false,
    }
}

fn new_control_plane() -> ControlPlane {
    let metadata = ObjectMeta {
        name: Key::control_plane().name,
        uid: Uid::random().to_string(),
        ..ObjectMeta::default()
    };
    ControlPlane { metadata: Some(metadata), ..ControlPlane::default() }
}
