//! The write path: a write is admitted and proposed here if this server is the leader, and
//! otherwise forwarded to the leader once, with the caller's own credential. Independent of the
//! caller's transport.

mod batching;
mod forks;
mod forward_stream;
mod forwarded;
mod forwarding;
mod incarnation;
mod large;
mod peers;
mod placement;
mod pools;
mod stream;
mod streaming;
mod traces;
mod wire;

use std::{sync::Arc, time::Duration};

use boss_base::{clock::Clock, failpoints, metric_definitions::server as metric, tasks::Tasks};
use boss_proto::{
    encoded::WriteResponse,
    ids::{Revision, ServerId, Uid},
    key::Key,
    kind::Kind,
    raft::v1::{Command, Operation},
    v1::{CollectedObject, CreateRequest, DeleteCollectionRequest, DeleteCollectionResponse},
};
use boss_raft::{Handle, Leadership, ProposeError};
use boss_raft_state::{Digest, Outcome, Rejection, View, preview, rbac::Attributes};
use boss_server_access::{
    auth::{Authenticator, Identity},
    error::{Refusal, write::Error},
    flow_control::{FlowControl, Purpose},
    sealing::Sealer,
};
use boss_server_admission::{
    self as admission, Collection, LeaderInputs, Policies, Write, webhooks::Calls,
};
use boss_server_objects::ingress;
use boss_trace::{Span, TraceContext};
use futures_util::future::BoxFuture;

use self::{batching::Batcher, forward_stream::ForwardStreams};
pub use self::{
    forwarding::is_connect_error,
    incarnation::check_incarnation,
    peers::{PeerClient, Peers},
    placement::{Placer, Scheduler, WhenBusy},
    wire::{IncomingWrite, Reply, ReplyWithWarnings, key_of},
};
pub(crate) use self::{incarnation::IncarnationInterceptor, large::weight};
use crate::{
    nodes::Nodes,
    webhooks::{self, Webhooks},
};

/// How long a write waits for a leader. Most elections take less, and clients abandon an attempt
/// after three seconds without learning the reason.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The interval between attempts to find a leader that accepts the write.
const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(25);
/// The maximum number of admissions of one write whose dependencies keep changing. After that the
/// caller must retry.
const ADMISSIONS_MAX: usize = 8;

/// The entry point for writes. Cheap to clone.
#[derive(Clone)]
pub struct Writes(Arc<WritesState>);

boss_proto::declare_send_sync!(Writes { 0 });

struct WritesState {
    id: ServerId,
    raft: Handle,
    authenticator: Authenticator,
    batcher: Batcher,
    peers: Peers,
    forward_streams: ForwardStreams,
    flow_control: FlowControl,
    sealer: Sealer,
    clock: Arc<dyn Clock>,
    policies: Policies,
    webhooks: Webhooks,
    placer: Placer,
    sessions: Arc<dyn Nodes>,
    ingress: Option<ingress::Settings>,
}

/// The dependencies of the write path.
pub struct WritesDeps {
    /// This server's id.
    pub id: ServerId,
    /// The Raft handle, used to read the registry and propose writes.
    pub raft: Handle,
    /// Verifies the credentials of forwarded writes again.
    pub authenticator: Authenticator,
    /// The other servers.
    pub peers: Peers,
    /// Queues forwarded writes. Direct requests are already queued by the middleware.
    pub flow_control: FlowControl,
    /// Seals secrets before they are proposed.
    pub sealer: Sealer,
    /// The clock for deadlines.
    pub clock: Arc<dyn Clock>,
    /// Owns the batching task and the streams to the leader. These must stop last.
    pub tasks: Tasks,
    /// Calls admission webhooks.
    pub webhooks: Webhooks,
    /// Places new pods on nodes.
    pub placer: Placer,
    /// Tracks node liveness. Used to avoid claiming a pod on an unresponsive node.
    pub sessions: Arc<dyn Nodes>,
    /// The Ingress settings, used to warn the authors of Ingresses that this server does not serve.
    pub ingress: Option<ingress::Settings>,
}

/// The result of one attempt.
enum Attempt {
    Done(Box<ReplyWithWarnings>),
    /// Nothing happened, and the leader must be found again.
    NoLeader,
    /// The outcome is unknown. The write's request id makes a retry safe.
    Unknown,
}

impl Attempt {
    fn done(response: impl Into<ReplyWithWarnings>) -> Self {
        Self::Done(Box::new(response.into()))
    }
}

impl Writes {
    /// Creates the write path of this server.
    #[must_use]
    pub fn new(deps: WritesDeps) -> Self {
        let WritesDeps {
            id,
            raft,
            authenticator,
            peers,
            flow_control,
            sealer,
            clock,
            tasks,
            webhooks,
            placer,
            sessions,
            ingress,
        } = deps;
        let batcher = Batcher::start(raft.clone(), &tasks);
        let forward_streams = ForwardStreams::new(id, peers.clone(), tasks);
        let policies = Policies::default();
        Self(Arc::new(WritesState {
            id,
            raft,
            authenticator,
            batcher,
            peers,
            forward_streams,
            flow_control,
            sealer,
            clock,
            policies,
            webhooks,
            placer,
            sessions,
            ingress,
        }))
    }

    /// Executes one write of an authenticated caller on the current leader.
    pub fn submit<'a>(
        &'a self,
        identity: &'a Identity,
        write: IncomingWrite,
    ) -> BoxFuture<'a, Result<ReplyWithWarnings, Error>> {
        Box::pin(async move {
            let deadline = self.0.clock.monotonic() + LEADER_WAIT_TIMEOUT;
            let mut may_have_happened = false;
            loop {
                let attempt = match self.leader() {
                    Some(leader) if leader == self.0.id => {
                        self.admit_and_propose(identity, &write).await
                    }
                    Some(leader) => {
                        match self.acquire_if_large(identity, &write, write.bytes()).await {
                            Ok(_permit) => self.forward(leader, identity, &write).await,
                            Err(error) => Err(error),
                        }
                    }
                    None => Ok(Attempt::NoLeader),
                };
                let attempt = match attempt {
                    Err(error) if may_have_happened && !error.rules_out_earlier_attempts() => {
                        return Err(Error::Unknown { retryable: true });
                    }
                    attempt => attempt?,
                };
                match attempt {
                    Attempt::Done(response) => return Ok(*response),
                    Attempt::NoLeader => {}
                    Attempt::Unknown => may_have_happened = true,
                }
                if self.0.clock.monotonic() >= deadline {
                    return Err(if may_have_happened {
                        Error::Unknown { retryable: true }
                    } else {
                        Error::NoLeader
                    });
                }
                self.wait_for_leadership_change().await;
            }
        })
    }

    /// Like `submit`, for a step of a long-running call, which the middleware has not queued.
    pub async fn submit_step(
        &self,
        identity: &Identity,
        write: IncomingWrite,
    ) -> Result<ReplyWithWarnings, Error> {
        let deadline = self.0.clock.monotonic() + webhooks::WAIT_MAX;
        loop {
            let permit = self.0.flow_control.writes.acquire(identity, Purpose::Other).await?;
            match self.submit(identity, write.clone()).await {
                Err(error) if error.is_webhook_pending() && self.0.clock.monotonic() < deadline => {
                }
                result => return result,
            }
            drop(permit);
            tokio::time::sleep(LEADER_RETRY_INTERVAL).await;
        }
    }

    /// Returns the leader to send a write to, if one can accept it now.
    fn leader(&self) -> Option<ServerId> {
        let Leadership { leader, is_self, ready, .. } = *self.0.raft.leadership().borrow();
        // A new leader admits nothing until it has applied everything that its predecessors
        // acknowledged.
        if is_self {
            ready.then_some(self.0.id)
        } else {
            leader.filter(|leader| *leader != self.0.id)
        }
    }

    async fn wait_for_leadership_change(&self) {
        let mut leadership = self.0.raft.leadership();
        leadership.mark_unchanged();
        // The timeout catches changes that are not announced here, such as a peer coming up.
        let _ = tokio::time::timeout(LEADER_RETRY_INTERVAL, leadership.changed()).await;
    }

    /// Admits and proposes a write on the leader, whether it arrived directly or was forwarded.
    async fn admit_and_propose(
        &self,
        identity: &Identity,
        write: &IncomingWrite,
    ) -> Result<Attempt, Error> {
        if let IncomingWrite::Decoded(Write::DeleteCollection(request)) = write {
            return self.delete_collection(identity, write, request).await;
        }
        if let IncomingWrite::Decoded(Write::Claim(request)) = write {
            return self.claim(identity, write, request).await;
        }
        if let IncomingWrite::Forks(request) = write {
            return self.create_forks(identity, write, request).await;
        }
        let mut permit =
            self.acquire_if_large(identity, write, self.estimated_weight(write)).await?;
        for attempt in 0..ADMISSIONS_MAX {
            let view = self.view_for(write).await?;
            // Return only what is needed later: everything held across the await enlarges the
            // future of every pending write.
            let admit = |view: &View, inputs: LeaderInputs<'_>| -> Result<_, Refusal> {
                let operation = admission::admit(view, identity, write.to_write()?, inputs)?;
                Ok((wire::key_of(&operation), admission::warnings(&operation), vec![operation]))
            };
            let Some((view, admitted)) =
                self.admit_with_recheck(view, Some((identity, write)), attempt, admit).await?
            else {
                return Ok(Attempt::NoLeader);
            };
            let (key, warnings, operations) = admitted;
            if permit.is_none() {
                // The objects of an apply, a deletion or a transaction are known only after
                // admission.
                let bytes = operations.iter().map(|operation| weight(&view, operation)).sum();
                permit = self.acquire_if_large(identity, write, bytes).await?;
            }
            let outcome = match self.execute_one(&view, write, operations).await {
                Ok(outcome) => outcome,
                Err(ProposeError::NotLeader { .. }) => return Ok(Attempt::NoLeader),
                Err(error) => return Err(Error::from_propose(error, write.is_repeatable())),
            };
            match outcome {
                Some(Outcome::Readmit) => metrics::counter!(metric::WRITES_READMITTED).increment(1),
                // The generated name is taken, so try another.
                Some(Outcome::Rejected(Rejection::AlreadyExists { .. }))
                    if write.generates_name() => {}
                Some(outcome) => {
                    let preview = write.is_dry_run().then_some((&view, identity));
                    let reply =
                        match preview.map(|(view, caller)| self.preview(view, caller, &outcome)) {
                            Some(Some(reply)) => reply?,
                            _ => self.reply(outcome, key, true)?,
                        };
                    return Ok(Attempt::done(ReplyWithWarnings { reply, warnings }));
                }
                None => return Err(Error::Unknown { retryable: write.is_repeatable() }),
            }
        }
        Err(Error::KeepsChanging)
    }

    /// Runs admission, and returns its result with the view that it used. Returns `None` if this
    /// server cannot confirm its leadership.
    ///
    /// Another server may have applied and acknowledged a write that this one has not applied yet,
    /// or this one may have been deposed while paused. A rejection that depends on registry state
    /// is therefore checked again on a linearizable view.
    ///
    /// Webhooks are called only in that second run. If `request` is given and can be retried, it
    /// does not wait long for them.
    async fn admit_with_recheck<T>(
        &self,
        view: View,
        request: Option<(&Identity, &IncomingWrite)>,
        attempt: usize,
        admit: impl Fn(&View, LeaderInputs<'_>) -> Result<T, Refusal>,
    ) -> Result<Option<(View, T)>, Refusal> {
        let mut span = Span::start("admission");
        match admit(&view, self.leader_inputs(attempt)) {
            Err(refusal) if refusal.depends_on_state() => {}
            Err(refusal) => {
                span.fail("Refused");
                return Err(refusal);
            }
            Ok(admitted) => return Ok(Some((view, admitted))),
        }
        let Ok(view) = self.0.raft.linearizable_read().await else { return Ok(None) };
        let id = request.filter(|(_, write)| write.is_repeatable()).map(|(identity, write)| {
            let (method, encoded) = write.encode();
            Digest::of(&[identity.uid.as_bytes(), method.as_bytes(), &encoded[..]])
        });
        let replay = move |view: &View, calls: &Calls| {
            calls.replay(self.leader_inputs(attempt), |inputs| admit(view, inputs))
        };
        let admitted = self.0.webhooks.admit(view, id, replay).await;
        admitted.inspect_err(|_| span.fail("Refused")).map(Some)
    }

    /// Returns the view for admission. A dry run is not checked again by apply, so it waits for a
    /// linearizable view.
    async fn view_for(&self, write: &IncomingWrite) -> Result<View, Error> {
        if write.is_dry_run() {
            return self.0.raft.linearizable_read().await.map_err(|_| Error::NoLeader);
        }
        Ok(self.0.raft.view())
    }

    fn leader_inputs(&self, attempt: usize) -> LeaderInputs<'_> {
        let attempt = u32::try_from(attempt).unwrap_or(u32::MAX);
        let WritesState { sealer, policies, .. } = &*self.0;
        LeaderInputs {
            uid: &Uid::random,
            now_ms: self.0.clock.unix_millis(),
            attempt,
            sealer,
            policies,
            ingress: self.0.ingress.as_ref(),
            webhooks: None,
            is_fork: false,
        }
    }

    /// Commits one operation, or previews it in a dry run. A new pod that fits is bound in the same
    /// entry; the outcome is that of its creation.
    async fn execute_one(
        &self,
        view: &View,
        write: &IncomingWrite,
        mut operations: Vec<Operation>,
    ) -> Result<Option<Outcome>, ProposeError> {
        let operation = operations.first().filter(|_| !write.is_dry_run());
        let placed = operation.and_then(|operation| self.0.placer.place(view, operation));
        let Some(placed) = placed else {
            return Ok(self.execute(view, write, operations).await?.pop());
        };
        operations.push(placed.binding());
        failpoints::reach("bind.proposing");
        let outcomes = self.execute(view, write, operations).await?;
        failpoints::reach("bind.proposed");
        placed.record_outcome(outcomes.get(1));
        Ok(outcomes.into_iter().next())
    }

    /// Commits the operations, or previews them in a dry run.
    async fn execute(
        &self,
        view: &View,
        write: &IncomingWrite,
        mut operations: Vec<Operation>,
    ) -> Result<Vec<Outcome>, ProposeError> {
        if !write.is_dry_run() {
            if boss_trace::is_enabled() {
                traces::annotate_pods(&mut operations, TraceContext::current());
            }
            let mut span = Span::start("raft.commit");
            span.set_number("boss.raft.operations", operations.len());
            failpoints::reach("write.proposing");
            let outcomes = self.0.batcher.propose(operations).await;
            failpoints::reach("write.proposed");
            return outcomes.inspect_err(|_| span.fail("ProposalFailed"));
        }
        let term = self.0.raft.leadership().borrow().term;
        let format = view.apply_version().number();
        let command = Command { format, proposed_at_ms: self.0.clock.unix_millis(), operations };
        Ok(preview(view, term, &command)
            .into_iter()
            .map(|outcome| with_revision(view.revision(), outcome))
            .collect())
    }

    /// Deletes one page of a collection. Objects that have changed meanwhile count as deleted, or
    /// are left for the next request.
    async fn delete_collection(
        &self,
        identity: &Identity,
        write: &IncomingWrite,
        request: &DeleteCollectionRequest,
    ) -> Result<Attempt, Error> {
        let view = self.view_for(write).await?;
        let collect = |view: &View, inputs: LeaderInputs<'_>| {
            admission::collect(view, identity, request, inputs)
        };
        let Some((view, collection)) =
            self.admit_with_recheck(view, Some((identity, write)), 0, collect).await?
        else {
            return Ok(Attempt::NoLeader);
        };
        let Collection { operations, mut has_more, warnings } = collection;
        let to_attempt = |response| {
            Attempt::done(ReplyWithWarnings { reply: Reply::CollectionDeleted(response), warnings })
        };
        let (keys, operations): (Vec<_>, Vec<_>) = operations.into_iter().unzip();
        if operations.is_empty() {
            let revision = view.revision().0;
            return Ok(to_attempt(DeleteCollectionResponse {
                items: Vec::new(),
                more: has_more,
                revision,
            }));
        }
        let bytes = operations.iter().map(|operation| weight(&view, operation)).sum();
        let _permit = self.acquire_if_large(identity, write, bytes).await?;
        let outcomes = match self.execute(&view, write, operations).await {
            Ok(outcomes) => outcomes,
            Err(ProposeError::NotLeader { .. }) => return Ok(Attempt::NoLeader),
            Err(error) => return Err(Error::from_propose(error, write.is_repeatable())),
        };
        let mut items = Vec::with_capacity(keys.len());
        let mut last = view.revision();
        for (key, outcome) in keys.into_iter().zip(outcomes) {
            match outcome {
                Outcome::Deleted { record, revision, gone } => {
                    last = last.max(revision);
                    items.push(CollectedObject {
                        key: Some(key.to_proto()),
                        uid: record.uid().to_string(),
                        gone,
                    });
                }
                Outcome::Rejected(Rejection::NotFound | Rejection::UidMismatch { .. }) => {}
                Outcome::Readmit => has_more = true,
                other => return self.reply(other, Some(key), true).map(Attempt::done),
            }
        }
        Ok(to_attempt(DeleteCollectionResponse { items, more: has_more, revision: last.0 }))
    }
}

impl Writes {
    /// Returns the decrypted Secret that a dry run would store, if the caller may read it. Without
    /// its values, a diff would show them all as removed. Returns `None` for anything else.
    fn preview(
        &self,
        view: &View,
        identity: &Identity,
        outcome: &Outcome,
    ) -> Option<Result<Reply, Error>> {
        let Outcome::Written { record, revision } = outcome else { return None };
        let key = record.key.clone();
        let may_read =
            || view.authorize(&identity.caller(), &Attributes::for_object("get", &key)).allowed;
        if key.kind != Kind::Secret || !may_read() {
            return None;
        }
        let encoded =
            self.0.sealer.encode_for_reader(record).map_err(|error| Refusal::from(error).into());
        Some(encoded.map(|object| Reply::Written(WriteResponse { object, revision: revision.0 })))
    }

    /// Converts an outcome to a reply, which includes the object only if the caller asked for it.
    fn reply(
        &self,
        outcome: Outcome,
        key: Option<Key>,
        include_object: bool,
    ) -> Result<Reply, Error> {
        match outcome {
            Outcome::Written { record, revision } => {
                Ok(Reply::written(&record, revision, include_object))
            }
            Outcome::Deleted { record, revision, gone } => {
                Ok(Reply::deleted(&record, revision, gone, include_object))
            }
            Outcome::Txn { succeeded, revision, results } => {
                Reply::txn(&self.0.sealer, succeeded, revision, results)
            }
            Outcome::Readmit => Err(Error::KeepsChanging),
            Outcome::Rejected(rejection) => {
                Err(Error::Rejected { key, rejection: Box::new(rejection) })
            }
        }
    }
}

/// Sets a dry run's outcome to the revision of its view, because the next revision does not exist
/// yet. If a client recorded that future revision as observed, its next write could be applied
/// twice after a lost response.
fn with_revision(revision: Revision, outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Written { record, .. } => Outcome::Written { record, revision },
        Outcome::Deleted { record, gone, .. } => Outcome::Deleted { record, revision, gone },
        Outcome::Txn { succeeded, results, .. } => Outcome::Txn { succeeded, revision, results },
        other => other,
    }
}

/// Whether the request has a generated name, which each admission chooses anew.
fn generates_name(request: &CreateRequest) -> bool {
    let metadata = request.object.as_ref().and_then(boss_proto::v1::Object::metadata);
    metadata.is_some_and(|metadata| metadata.name.is_empty() && !metadata.generate_name.is_empty())
}
