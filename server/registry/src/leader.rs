//! A controller's access to the registry during one term: reads, writes under its own name, and
//! change notifications.

use std::sync::Arc;

use boss_proto::{
    ids::Revision,
    key::Key,
    kind::Kind,
    limits,
    raft::v1::{
        Admitted, Bind, Caller, Create, Delete, Operation, Txn, Update, UpdateStatus,
        operation::Action,
    },
    v1::{Object, PodStatus, Preconditions, Propagation, object::Body},
};
use boss_raft::{Handle, ProposeError, WatchError, Watcher};
use boss_raft_state::{Outcome, Record, Rejection, View, WatchFilter, rbac::SERVERS_GROUP};
use futures_util::{
    FutureExt, StreamExt, TryFutureExt, TryStreamExt,
    future::{BoxFuture, select_all},
    stream,
};

use crate::writes;

/// One controller's handle to the registry. It is valid for one term: apply rejects its writes in
/// any other.
#[derive(Clone)]
pub struct Leader {
    handle: Handle,
    term: u64,
    caller: Caller,
    /// Gets the rejected writes, under the name of the controller.
    failures: Option<(Arc<dyn FailureReporter>, &'static str)>,
}

/// Shows on an object what the controller `source` cannot do for it.
pub trait FailureReporter: Send + Sync {
    /// Reports that the controller cannot do its work for the object.
    fn report(&self, record: &Record, source: &'static str, reason: &'static str, message: String);

    /// Records the outcome of a write: the reason and message of its rejection, if any.
    fn record_write(
        &self,
        record: &Record,
        source: &'static str,
        rejection: Option<(&'static str, String)>,
    );
}

/// A write with its preconditions.
#[derive(Debug, Clone, Default)]
pub struct Write {
    action: Option<Action>,
    preconditions: Option<Preconditions>,
    /// The admission epoch at which the write was admitted, if it went through admission. If the
    /// state that admission read has changed since, the outcome is `Outcome::Readmit`.
    admission_epoch: u64,
    admitted_revision: u64,
    admitted: Option<Admitted>,
    /// The object that shows a rejection, and the reason with which it does.
    subject: Option<(Key, &'static str)>,
}

impl From<Action> for Write {
    fn from(action: Action) -> Self {
        Self { action: Some(action), ..Self::default() }
    }
}

impl Write {
    /// Creates an object whose uid is set.
    #[must_use]
    pub fn create(object: impl Into<Object>) -> Self {
        Action::Create(Create { object: Some(object.into()) }).into()
    }

    /// Wraps an admitted operation, to be proposed under the controller's own name.
    #[must_use]
    pub fn admitted(operation: Operation) -> Self {
        let Operation {
            action, preconditions, admission_epoch, admitted_revision, admitted, ..
        } = operation;
        Self { action, preconditions, admission_epoch, admitted_revision, admitted, subject: None }
    }

    /// Makes a rejection show on `record`, instead of on the object that is written.
    #[must_use]
    pub fn on_behalf_of(self, record: &Record, reason: &'static str) -> Self {
        Self { subject: Some((record.key.clone(), reason)), ..self }
    }

    /// Whether the write creates a pod.
    pub fn creates_pod(&self) -> bool {
        let Some(Action::Create(create)) = &self.action else { return false };
        create.object.as_ref().and_then(Object::kind) == Some(Kind::Pod)
    }

    /// Whether the write deletes an object.
    pub fn is_deletion(&self) -> bool {
        matches!(self.action, Some(Action::Delete(_)))
    }

    /// Returns what the write does, and to which object.
    fn target(&self) -> Option<(&'static str, Key)> {
        match self.action.as_ref()? {
            Action::Create(create) => Some(("create", create.object.as_ref()?.key()?)),
            Action::Update(Update { object }) | Action::UpdateStatus(UpdateStatus { object }) => {
                Some(("update", object.as_ref()?.key()?))
            }
            Action::Delete(delete) => Some(("delete", Key::try_from(delete.key.as_ref()?).ok()?)),
            _ => None,
        }
    }

    /// Returns the uid of the object that the write creates.
    pub fn created_uid(&self) -> Option<&str> {
        let Some(Action::Create(create)) = &self.action else { return None };
        Some(&create.object.as_ref()?.metadata()?.uid)
    }

    /// Sets the sandbox id of the pod that the write creates. Admission clears the id, so this must
    /// come after it. Apply ignores the id below version 10.
    #[must_use]
    pub fn with_sandbox_uid(mut self, uid: &str) -> Self {
        if let Some(Action::Create(Create { object: Some(object) })) = &mut self.action
            && let Some(Body::Pod(pod)) = &mut object.body
        {
            uid.clone_into(&mut pod.status.get_or_insert_default().sandbox_uid);
        }
        self
    }

    /// Sets the run state of the pod that the write creates, and the status fields with which it
    /// continues another pod. Admission allows neither, so this must come after it.
    #[must_use]
    pub fn with_state(mut self, run_state: &str, status: PodStatus) -> Self {
        if let Some(Action::Create(Create { object: Some(object) })) = &mut self.action
            && let Some(Body::Pod(pod)) = &mut object.body
        {
            run_state.clone_into(&mut pod.spec.get_or_insert_default().run_state);
            pod.status = Some(status);
        }
        self
    }

    /// Makes a pod create replace the pod with the same name, if that is unchanged since
    /// `observed`.
    #[must_use]
    pub fn replace_if_unchanged(self, observed: &Record) -> Self {
        Self { preconditions: Some(unchanged_precondition(observed)), ..self }
    }

    /// Replaces an object if it is unchanged since `observed`.
    #[must_use]
    pub fn update(observed: &Record, object: impl Into<Object>) -> Self {
        let action = Action::Update(Update { object: Some(object.into()) });
        Self { preconditions: Some(unchanged_precondition(observed)), ..action.into() }
    }

    /// Replaces an object's status if the object is unchanged since `observed`.
    #[must_use]
    pub fn status(observed: &Record, object: impl Into<Object>) -> Self {
        let action = Action::UpdateStatus(UpdateStatus { object: Some(object.into()) });
        Self { preconditions: Some(unchanged_precondition(observed)), ..action.into() }
    }

    /// Deletes the object with this uid, even if it has changed.
    #[must_use]
    pub fn delete(observed: &Record) -> Self {
        let delete = Delete { key: Some(observed.key.to_proto()), ..Default::default() };
        let preconditions =
            Preconditions { uid: Some(observed.uid().to_string()), resource_version: None };
        Self { preconditions: Some(preconditions), ..Action::Delete(delete).into() }
    }

    /// Deletes the object if it is unchanged since `observed`.
    #[must_use]
    pub fn delete_unchanged(observed: &Record) -> Self {
        Self { preconditions: Some(unchanged_precondition(observed)), ..Self::delete(observed) }
    }

    /// Deletes a pod without a grace period, if it is unchanged since `observed`.
    #[must_use]
    pub fn kill_unchanged(observed: &Record) -> Self {
        let mut write = Self::delete_unchanged(observed);
        if let Some(Action::Delete(delete)) = &mut write.action {
            delete.grace_period_seconds = Some(0);
        }
        write
    }

    /// Deletes the object with this uid in the foreground, after its dependents.
    #[must_use]
    pub fn delete_in_foreground(observed: &Record) -> Self {
        let mut write = Self::delete(observed);
        if let Some(Action::Delete(delete)) = &mut write.action {
            delete.set_propagation(Propagation::Foreground);
        }
        write
    }

    /// Combines writes into one atomic transaction.
    #[must_use]
    pub fn transaction(writes: impl Iterator<Item = Self>) -> Self {
        let inner = |write: Self| Operation {
            action: write.action,
            preconditions: write.preconditions,
            ..Operation::default()
        };
        Action::Txn(Txn { success: writes.map(inner).collect(), ..Txn::default() }).into()
    }

    /// Converts the write to a log operation.
    pub fn operation(self, caller: Caller, term: u64) -> Operation {
        Operation {
            caller: Some(caller),
            preconditions: self.preconditions,
            leader_term: Some(term),
            action: self.action,
            admission_epoch: self.admission_epoch,
            admitted_revision: self.admitted_revision,
            admitted: self.admitted,
            ..Operation::default()
        }
    }

    /// Binds a pod to a node.
    #[must_use]
    pub fn bind(bind: Bind) -> Self {
        Action::Bind(bind).into()
    }
}

fn unchanged_precondition(observed: &Record) -> Preconditions {
    Preconditions {
        uid: Some(observed.uid().to_string()),
        resource_version: Some(observed.revision.0),
    }
}

impl Leader {
    /// Creates the handle of the named controller for this term.
    #[must_use]
    pub fn new(handle: Handle, term: u64, name: &str) -> Self {
        let uid = if name == "scheduler" {
            "system:scheduler".to_owned()
        } else {
            format!("system:controller:{name}")
        };
        let groups = vec![SERVERS_GROUP.to_owned()];
        let caller = Caller { username: uid.clone(), uid, groups, ..Default::default() };
        Self { handle, term, caller, failures: None }
    }

    /// Makes [`Self::write`] report the writes that apply rejects.
    #[must_use]
    pub fn reporting_to(
        self,
        failures: Arc<dyn FailureReporter>,
        controller: &'static str,
    ) -> Self {
        Self { failures: Some((failures, controller)), ..self }
    }

    /// Shows on the object that this controller cannot do its work for it.
    pub fn report(&self, record: &Record, reason: &'static str, message: String) {
        if let Some((failures, controller)) = &self.failures {
            failures.report(record, controller, reason, message);
        }
    }

    /// Returns the locally applied state. On a ready leader it includes all earlier terms.
    #[must_use]
    pub fn view(&self) -> View {
        self.handle.view()
    }

    /// Returns the addresses at which clients reach the members.
    pub fn api_addresses(&self) -> Vec<String> {
        self.handle.members().into_iter().map(|member| member.api).collect()
    }

    /// Watches a kind for changes after `from`.
    #[must_use]
    pub fn watch(&self, kind: Kind, from: Revision) -> Watcher {
        self.handle.watch(WatchFilter::in_kind(kind), from)
    }

    /// Subscribes to future changes of these kinds.
    #[must_use]
    pub fn changes(&self, kinds: &[Kind]) -> Changes {
        self.changes_after(kinds, self.view().revision())
    }

    /// Subscribes to changes of these kinds after the revision `from`.
    #[must_use]
    pub fn changes_after(&self, kinds: &[Kind], from: Revision) -> Changes {
        let watchers = kinds.iter().map(|kind| (*kind, self.watch(*kind, from))).collect();
        Changes { leader: self.clone(), watchers }
    }

    /// Resolves when a write after `observed` has changed an ownership or started a deletion that
    /// waits for dependents.
    pub async fn owners_changed(&self, observed: Revision) {
        let mut applied = self.handle.applied();
        if applied.wait_for(|_| self.view().owners().last_change() > observed).await.is_err() {
            // The server is stopping, and will cancel this controller.
            std::future::pending::<()>().await;
        }
    }

    /// Commits the writes in order, in as few entries as possible. Returns one outcome for each.
    pub fn write(&self, writes: Vec<Write>) -> BoxFuture<'_, Result<Vec<Outcome>, Error>> {
        Box::pin(async move {
            let reported = writes.iter().filter(|_| self.failures.is_some());
            let targets: Vec<_> =
                reported.map(|write| (write.target(), write.subject.clone())).collect();
            let outcomes =
                self.commit(writes.into_iter().map(|write| vec![self.operation(write)])).await?;
            let Some((failures, controller)) = &self.failures else { return Ok(outcomes) };
            let view = self.view();
            for ((target, subject), outcome) in targets.into_iter().zip(&outcomes) {
                let Some((verb, key)) = target else { continue };
                let rejection = match was_written(outcome, &key) {
                    Ok(true) => None,
                    // The message lacks the name, which may differ between attempts.
                    Err(Error::Refused { reason, .. }) => {
                        Some(format!("cannot {verb} {}: {reason}", key.kind))
                    }
                    Ok(false) | Err(_) => continue,
                };
                let (subject, reason) = subject.unwrap_or((key, "WriteRejected"));
                match (view.get(&subject), rejection) {
                    (Some(record), rejection) => {
                        failures.record_write(
                            record,
                            controller,
                            rejection.map(|message| (reason, message)),
                        );
                    }
                    (None, Some(message)) => tracing::warn!(controller, object = %subject, message),
                    (None, None) => {}
                }
            }
            Ok(outcomes)
        })
    }

    /// Commits operations, which may come from other callers in this term. Each group stays within
    /// one entry.
    pub async fn commit(
        &self,
        groups: impl Iterator<Item = Vec<Operation>>,
    ) -> Result<Vec<Outcome>, Error> {
        self.commit_pipelined(groups, 1).await
    }

    /// Like [`Self::commit`], with up to `depth` entries in flight. After an error, later entries
    /// than the failed one may still be committed.
    pub async fn commit_pipelined(
        &self,
        groups: impl Iterator<Item = Vec<Operation>>,
        depth: usize,
    ) -> Result<Vec<Outcome>, Error> {
        let entries = into_entries(&self.view(), groups);
        self.propose_entries(entries, depth).await
    }

    fn propose_entries(
        &self,
        entries: Vec<Vec<Operation>>,
        depth: usize,
    ) -> BoxFuture<'_, Result<Vec<Outcome>, Error>> {
        let proposals = stream::iter(entries).map(|entry| self.handle.propose(entry));
        Box::pin(proposals.buffered(depth).try_concat().err_into())
    }

    /// Waits until every earlier proposal has either been applied locally or can never be
    /// committed.
    pub async fn barrier(&self) -> Result<(), Error> {
        self.handle.propose(Vec::new()).await?;
        Ok(())
    }

    /// Converts a write to a log operation of this controller.
    pub fn operation(&self, write: Write) -> Operation {
        write.operation(self.caller.clone(), self.term)
    }
}

fn into_entries(view: &View, groups: impl Iterator<Item = Vec<Operation>>) -> Vec<Vec<Operation>> {
    let mut entries: Vec<Vec<Operation>> = Vec::new();
    let mut bytes = 0;
    for group in groups {
        let size: usize = group.iter().map(|operation| writes::weight(view, operation)).sum();
        match entries.last_mut() {
            Some(entry)
                if entry.len() + group.len() <= limits::COMMAND_OPERATIONS_MAX
                    && bytes + size <= limits::BATCH_BYTES_MAX =>
            {
                bytes += size;
                entry.extend(group);
            }
            _ => {
                bytes = size;
                entries.push(group);
            }
        }
    }
    entries
}

/// Lets irrelevant events accumulate, so that a busy kind does not wake a controller for each write.
const IRRELEVANT_BATCH_DELAY: std::time::Duration = std::time::Duration::from_millis(10);

/// Change notifications for a controller. They carry no data.
pub struct Changes {
    leader: Leader,
    watchers: Vec<(Kind, Watcher)>,
}

impl Changes {
    /// Resolves when one of the kinds has changed since the last call.
    pub async fn next(&mut self) {
        self.next_batch().await;
    }

    /// Resolves when a relevant event has occurred, or may have been missed.
    pub async fn next_matching(&mut self, is_relevant: fn(&boss_raft_state::Event) -> bool) {
        while self
            .next_batch()
            .await
            .is_some_and(|events| !events.iter().any(|event| is_relevant(event)))
        {
            tokio::time::sleep(IRRELEVANT_BATCH_DELAY).await;
        }
    }

    /// Returns the next events of one kind, or `None` if some were missed.
    async fn next_batch(&mut self) -> Option<Vec<std::sync::Arc<boss_raft_state::Event>>> {
        // The first watcher with events wins, so a busy kind must not always be first.
        self.watchers.rotate_left(1);
        let waits = self.watchers.iter_mut().map(|(_, watcher)| watcher.next().boxed());
        let (result, index, others) = select_all(waits).await;
        drop(others);
        match result {
            Ok(events) => Some(events),
            // Treat missed events as a change: the reconcile finds out what happened.
            Err(WatchError::Expired { .. }) => {
                let kind = self.watchers[index].0;
                self.watchers[index].1 = self.leader.watch(kind, self.leader.view().revision());
                None
            }
            // The server is stopping. Returning would cause a busy loop that delays the shutdown.
            Err(WatchError::Closed) => std::future::pending().await,
        }
    }
}

/// The reason why a reconcile failed. It is retried with backoff.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The write was not proposed, or its outcome is unknown.
    #[error("the outcome of a write is unknown: {0}")]
    Propose(#[from] ProposeError),
    /// Apply rejected a controller's write, which indicates a bug or a newer leader.
    #[error("{subject} was refused: {reason}")]
    Refused {
        /// The subject of the write.
        subject: String,
        /// The reason for the rejection.
        reason: String,
    },
}

/// Returns whether a controller's write was applied. `false` means that the object changed or was
/// deleted since it was read, which triggers another reconcile. Any other rejection is an error.
pub fn was_written(outcome: &Outcome, key: &Key) -> Result<bool, Error> {
    match outcome {
        Outcome::Written { .. } | Outcome::Deleted { .. } | Outcome::Txn { .. } => Ok(true),
        Outcome::Readmit
        | Outcome::Rejected(
            Rejection::Conflict { .. }
            | Rejection::NotFound
            | Rejection::UidMismatch { .. }
            | Rejection::AlreadyExists { .. }
            | Rejection::NamespaceMissing { .. }
            | Rejection::NamespaceTerminating { .. },
        ) => Ok(false),
        Outcome::Rejected(rejection) => {
            Err(Error::Refused { subject: key.to_string(), reason: rejection.to_string() })
        }
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::v1;

    use super::*;

    fn event(bytes: usize) -> Operation {
        let event = v1::Event { message: "x".repeat(bytes), ..Default::default() };
        Operation { action: Write::create(event).action, ..Default::default() }
    }

    #[test]
    fn entries_stay_within_their_limits_and_keep_the_order() {
        let small = into_entries(&View::default(), (0..1_200).map(|_| vec![event(10)]));
        assert_eq!(small.iter().map(Vec::len).collect::<Vec<_>>(), [512, 512, 176]);
        let pairs = into_entries(&View::default(), (0..300).map(|_| vec![event(10), event(300)]));
        assert!(pairs.len() > 1 && pairs.iter().all(|entry| entry.len() % 2 == 0));
        let large = into_entries(&View::default(), (0..5).map(|_| vec![event(50_000)]));
        assert_eq!(large.iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 1]);
        assert!(into_entries(&View::default(), std::iter::empty()).is_empty());
    }
}
