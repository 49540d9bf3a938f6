//! Streams of many writes: they are admitted one by one, proposed in few entries, and acknowledged
//! in order. The stream is read only as far as writes may be in flight, so that the transport
//! applies backpressure to a fast sender.

mod backlog;
mod draft;
mod permits;

use std::{collections::HashMap, sync::Arc};

use boss_proto::{
    encoded::{DeleteResponse, WriteResponse},
    key::Key,
    limits::{BATCH_BYTES_MAX, COMMAND_OPERATIONS_MAX, STREAM_WRITES_IN_FLIGHT_MAX},
    raft::v1::Operation,
    v1::{
        self, StreamedResult, StreamedWrite, WriteRefusal, WriteStreamRequest, WriteStreamResponse,
        streamed_result,
    },
    wire::Wire,
};
use boss_raft::ProposeError;
use boss_raft_state::Outcome;
use boss_server_access::{
    auth::Identity,
    error::{Refusal, status, write::Error},
    flow_control::{Permit, Purpose, QueueFull},
};
use boss_server_admission::{self as admission, Write};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, future::BoxFuture, stream::FuturesOrdered};

use self::{backlog::Backlog, draft::EntryBuilder, permits::PermitSource};
use super::{
    Attempt, IncomingWrite, Reply, ReplyWithWarnings, Writes, generates_name, large, wire,
};
use crate::writes::placement::AssumedPlacement;

/// The maximum number of entries in flight from one stream. Writes that arrive meanwhile are
/// batched for the next.
const ENTRIES_MAX: usize = 4;

/// One write of the stream that has been assigned to an entry.
struct EntryWrite {
    sequence: u64,
    return_object: bool,
    /// The object that the write concerns. `None` for a write that is in flight alone, and for a
    /// rejected one.
    key: Option<Key>,
    state: State,
    /// The warnings from admission policies.
    warnings: Vec<String>,
    /// The placement of a new pod that is bound in the same entry. The binding's outcome directly
    /// follows the write's.
    placed: Option<AssumedPlacement>,
}

enum State {
    /// The outcome arrives with the entry. The write is kept in case it must be admitted again.
    Proposed(Box<StreamedWrite>),
    /// The write is admitted again by itself, with nothing else in flight. Either it is large and
    /// needs its own permit, or it was rejected on registry state that this server may not have
    /// caught up with.
    Exclusive(Box<StreamedWrite>),
    Refused(Error),
}

type Entry = (Vec<EntryWrite>, Result<Vec<Outcome>, ProposeError>);

/// One write stream on the leader.
pub(super) struct WriteStream<S> {
    writes: Writes,
    identity: Arc<Identity>,
    input: S,
    ended: bool,
    /// The error that ended the input. It is reported after the last response.
    input_error: Option<Error>,
    waiting: Backlog,
    running: FuturesOrdered<BoxFuture<'static, Entry>>,
    permits: PermitSource,
    /// The first queued write depends on one in flight. No permit is requested until an entry
    /// completes.
    blocked: bool,
    /// The number of writes in flight for each object, and whether any of them depends on the
    /// object's previous state.
    keys: HashMap<Key, (usize, bool)>,
    in_flight: usize,
    /// Whether a write that must run alone is in flight: a transaction, which may concern any
    /// object, or a write in `State::Exclusive`.
    has_exclusive_write: bool,
    last_sequence: u64,
}

impl<S> WriteStream<S>
where
    S: Stream<Item = Result<WriteStreamRequest, Error>> + Send + Unpin + 'static,
{
    pub(super) fn new(writes: Writes, identity: Arc<Identity>, input: S) -> Self {
        let permits =
            PermitSource::new(writes.0.flow_control.writes.clone(), Arc::clone(&identity));
        Self {
            writes,
            identity,
            input,
            permits,
            blocked: false,
            ended: false,
            input_error: None,
            waiting: Backlog::default(),
            running: FuturesOrdered::new(),
            keys: HashMap::new(),
            in_flight: 0,
            has_exclusive_write: false,
            last_sequence: 0,
        }
    }

    /// Returns the responses. The stream ends after its first error.
    pub(super) fn into_responses(
        self,
    ) -> impl Stream<Item = Result<WriteStreamResponse, Error>> + Send {
        futures_util::stream::unfold(Some(self), |stream| async move {
            let mut stream = stream?;
            match stream.next().await {
                Ok(Some(response)) => Some((Ok(response), Some(stream))),
                Ok(None) => None,
                Err(error) => Some((Err(error), None)),
            }
        })
    }

    async fn next(&mut self) -> Result<Option<WriteStreamResponse>, Error> {
        loop {
            if self.running.len() < ENTRIES_MAX
                && !self.waiting.is_empty()
                && !self.has_exclusive_write
                && !self.blocked
            {
                self.permits.request(self.purpose());
            }
            if self.ended && self.waiting.is_empty() && self.running.is_empty() {
                return self.input_error.take().map_or(Ok(None), Err);
            }
            let may_read = !self.ended && self.waiting.has_room(self.in_flight);
            tokio::select! {
                biased;
                Some(entry) = self.running.next(), if !self.running.is_empty() => {
                    self.blocked = false;
                    return self.respond(entry).await.map(Some);
                }
                to_streamed_result = self.permits.next() => match to_streamed_result {
                    Ok(permit) => self.blocked = !self.start_entry(permit),
                    Err(full) => self.refuse_waiting(full),
                },
                message = self.input.next(), if may_read => self.enqueue(message)?,
            }
        }
    }

    fn enqueue(&mut self, message: Option<Result<WriteStreamRequest, Error>>) -> Result<(), Error> {
        let writes = match message {
            Some(Ok(message)) => message.writes,
            // The writes received before the end are still executed.
            end => {
                (self.ended, self.input_error) = (true, end.and_then(Result::err));
                return Ok(());
            }
        };
        self.writes.0.authenticator.check_not_expired(&self.identity)?;
        if writes.len() > STREAM_WRITES_IN_FLIGHT_MAX {
            let problem =
                format!("has {} writes, the limit is {STREAM_WRITES_IN_FLIGHT_MAX}", writes.len());
            return Err(Refusal::invalid("writes", problem, "send them in several messages").into());
        }
        for write in writes {
            if write.sequence <= self.last_sequence {
                let problem = format!("is {} after {}", write.sequence, self.last_sequence);
                return Err(Refusal::invalid(
                    "sequence",
                    problem,
                    "use increasing sequence numbers within a stream",
                )
                .into());
            }
            self.last_sequence = write.sequence;
            self.waiting.push_back(write);
        }
        Ok(())
    }

    /// A batch of deletions may use the reserved seats, as a single deletion would.
    fn purpose(&self) -> Purpose {
        if self.waiting.iter().all(wire::is_deletion) { Purpose::Delete } else { Purpose::Other }
    }

    /// Rejects the queued writes because the flow control queue is full; the caller may resend
    /// them. They form a pseudo-entry, so that responses stay in order.
    fn refuse_waiting(&mut self, full: QueueFull) {
        let waiting = std::iter::from_fn(|| self.waiting.pop_front()).take(COMMAND_OPERATIONS_MAX);
        let refused = waiting.map(|streamed| EntryWrite {
            sequence: streamed.sequence,
            return_object: streamed.return_object,
            key: None,
            state: State::Refused(full.into()),
            warnings: Vec::new(),
            placed: None,
        });
        let writes: Vec<EntryWrite> = refused.collect();
        self.in_flight += writes.len();
        self.running.push_back(Box::pin(async move { (writes, Ok(Vec::new())) }));
    }

    /// Proposes the writes that can go now, holding the permit until the outcome arrives. Returns
    /// `false` if there are none.
    fn start_entry(&mut self, permit: Permit) -> bool {
        let view = self.writes.0.raft.view();
        let mut entry_writes = Vec::new();
        let mut draft = EntryBuilder::default();
        while entry_writes.len() < COMMAND_OPERATIONS_MAX && draft.has_room() {
            let Some(streamed) = self.waiting.pop_front() else { break };
            let sequence = streamed.sequence;
            let return_object = streamed.return_object;
            let untracked_write = |state| EntryWrite {
                sequence,
                return_object,
                key: None,
                state,
                warnings: Vec::new(),
                placed: None,
            };
            let write = match parse_write(streamed.clone()) {
                Ok(write) => write,
                Err(error) => {
                    entry_writes.push(untracked_write(State::Refused(error)));
                    continue;
                }
            };
            let admitted =
                admission::admit(&view, &self.identity, write, self.writes.leader_inputs(0));
            let is_exclusive = match &admitted {
                Ok(operation) => large::weight(&view, operation) > BATCH_BYTES_MAX,
                // An in-flight write on this stream may create the state that admission needs.
                Err(refusal) => refusal.depends_on_state(),
            };
            if is_exclusive {
                if self.in_flight + entry_writes.len() > 0 {
                    self.waiting.push_front(streamed);
                } else {
                    self.has_exclusive_write = true;
                    entry_writes.push(untracked_write(State::Exclusive(Box::new(streamed))));
                }
                break;
            }
            match admitted {
                Err(refusal) => entry_writes.push(untracked_write(State::Refused(refusal.into()))),
                Ok(operation) => {
                    let key = wire::key_of(&operation);
                    let returned =
                        key.as_ref().filter(|_| return_object).and_then(|key| view.get(key));
                    let weight = draft::weight(&operation, returned.map(|record| &**record));
                    let has_others = !draft.operations.is_empty();
                    if !draft.fits(weight) || self.must_wait(key.as_ref(), &operation, has_others) {
                        self.waiting.push_front(streamed);
                        break;
                    }
                    self.track(key.as_ref(), &operation);
                    let state = State::Proposed(Box::new(streamed));
                    let warnings = admission::warnings(&operation);
                    let placed = self.writes.0.placer.place(&view, &operation);
                    draft.add(operation, weight, placed.as_ref().map(AssumedPlacement::binding));
                    entry_writes.push(EntryWrite {
                        sequence,
                        return_object,
                        key,
                        state,
                        warnings,
                        placed,
                    });
                    if self.has_exclusive_write {
                        break;
                    }
                }
            }
        }
        if entry_writes.is_empty() {
            return false;
        }
        self.in_flight += entry_writes.len();
        let raft = self.writes.0.raft.clone();
        let operations = draft.operations;
        self.running.push_back(Box::pin(async move {
            let _permit = permit;
            let outcomes =
                if operations.is_empty() { Ok(Vec::new()) } else { raft.propose(operations).await };
            (entry_writes, outcomes)
        }));
        true
    }

    /// Whether a write must wait. Writes to one object take effect in order, so one that depends on
    /// the object waits for the earlier ones.
    fn must_wait(&self, key: Option<&Key>, operation: &Operation, has_others: bool) -> bool {
        match key {
            None => has_others || !self.keys.is_empty(),
            Some(key) => {
                self.keys.get(key).is_some_and(|(_, depends)| *depends || !operation.any_revision)
            }
        }
    }

    fn track(&mut self, key: Option<&Key>, operation: &Operation) {
        let Some(key) = key else {
            self.has_exclusive_write = true;
            return;
        };
        let (count, depends) = self.keys.entry(key.clone()).or_default();
        *count += 1;
        *depends |= !operation.any_revision;
    }

    /// Removes a write from those in flight. Returns whether others for the same object remain.
    fn untrack(&mut self, write: &EntryWrite) -> bool {
        self.in_flight -= 1;
        let Some(key) = &write.key else {
            self.has_exclusive_write &= matches!(write.state, State::Refused(_));
            return false;
        };
        let Some((count, _)) = self.keys.get_mut(key) else { return false };
        *count -= 1;
        let has_others = *count > 0;
        if !has_others {
            self.keys.remove(key);
        }
        has_others
    }

    async fn respond(
        &mut self,
        (entry_writes, outcomes): Entry,
    ) -> Result<WriteStreamResponse, Error> {
        let mut outcomes = match outcomes {
            Ok(outcomes) => outcomes.into_iter(),
            // Nothing was proposed, so each write may be resent.
            Err(ProposeError::Busy) => return Ok(self.refuse_all(entry_writes, &Error::Busy)),
            // The outcome is unknown. Only a retry with request ids, on another stream, can
            // determine it.
            Err(ProposeError::Timeout | ProposeError::ShuttingDown) => {
                return Err(Error::Unknown { retryable: true });
            }
            Err(error) => return Err(error.into()),
        };
        let writes = self.writes.clone();
        let identity = Arc::clone(&self.identity);
        let mut results = Vec::with_capacity(entry_writes.len());
        for write in entry_writes {
            let has_others = self.untrack(&write);
            let sequence = write.sequence;
            let return_object = write.return_object;
            let key = write.key;
            let with_warnings = |reply| ReplyWithWarnings { reply, warnings: write.warnings };
            let response = match write.state {
                State::Refused(error) => Err(error),
                State::Exclusive(streamed) => {
                    readmit(&writes, &identity, *streamed, has_others).await?
                }
                State::Proposed(streamed) => {
                    let outcome = outcomes.next();
                    if let Some(placed) = write.placed {
                        placed.record_outcome(outcomes.next().as_ref());
                    }
                    match outcome {
                        Some(outcome) if needs_readmission(&outcome, &streamed) => {
                            readmit(&writes, &identity, *streamed, has_others).await?
                        }
                        Some(outcome) => {
                            writes.reply(outcome, key, return_object).map(with_warnings)
                        }
                        None => return Err(Error::Unknown { retryable: true }),
                    }
                }
            };
            results.push(to_streamed_result(sequence, return_object, response));
        }
        Ok(WriteStreamResponse { results })
    }

    /// Rejects all writes of an entry that was not proposed.
    fn refuse_all(&mut self, entry_writes: Vec<EntryWrite>, reason: &Error) -> WriteStreamResponse {
        let refuse = |write: EntryWrite| {
            self.untrack(&write);
            let error =
                if let State::Refused(error) = write.state { error } else { reason.clone() };
            to_streamed_result(write.sequence, write.return_object, Err(error))
        };
        WriteStreamResponse { results: entry_writes.into_iter().map(refuse).collect() }
    }
}

fn parse_write(streamed: StreamedWrite) -> Result<Write, Error> {
    let write = wire::from_streamed(streamed)?;
    if write.is_dry_run() {
        return Err(Refusal::invalid(
            "dryRun",
            "is not supported on a stream",
            "use a separate call",
        )
        .into());
    }
    Ok(write)
}

/// Admits a write again, because its dependencies may have changed. Fails instead if later writes
/// to the same object are in flight, because it would be reordered after them.
async fn readmit(
    writes: &Writes,
    identity: &Identity,
    streamed: StreamedWrite,
    has_others: bool,
) -> Result<Result<ReplyWithWarnings, Error>, Error> {
    if has_others {
        return Ok(Err(Error::KeepsChanging));
    }
    let write = match parse_write(streamed) {
        Ok(write) => IncomingWrite::from(write),
        Err(error) => return Ok(Err(error)),
    };
    loop {
        match writes.admit_and_propose(identity, &write).await {
            Ok(Attempt::Done(response)) => return Ok(Ok(*response)),
            Ok(Attempt::NoLeader | Attempt::Unknown) => return Err(Error::NotLeader),
            // A retry by the client would come after its later writes.
            Err(error) if error.is_webhook_pending() => {}
            Err(error) => return Ok(Err(error)),
        }
        tokio::time::sleep(super::LEADER_RETRY_INTERVAL).await;
    }
}

fn needs_readmission(outcome: &Outcome, streamed: &StreamedWrite) -> bool {
    use boss_proto::v1::streamed_write::Operation;
    use boss_raft_state::Rejection;
    match outcome {
        Outcome::Readmit => true,
        Outcome::Rejected(Rejection::AlreadyExists { .. }) => {
            matches!(&streamed.operation, Some(Operation::Create(request)) if generates_name(request))
        }
        _ => false,
    }
}

fn to_streamed_result(
    sequence: u64,
    return_object: bool,
    response: Result<ReplyWithWarnings, Error>,
) -> StreamedResult {
    use streamed_result::Outcome as StreamedOutcome;
    let (reply, warnings) = match response {
        Ok(ReplyWithWarnings { reply, warnings }) => (Ok(reply), warnings),
        Err(error) => (Err(error), Vec::new()),
    };
    let (revision, outcome) = match reply {
        Ok(Reply::Written(WriteResponse { object, revision })) => {
            match returned_object(object, return_object) {
                Ok(object) => {
                    (revision, StreamedOutcome::Written(v1::WriteResponse { object, revision }))
                }
                Err(error) => (0, to_refused_outcome(error)),
            }
        }
        Ok(Reply::Deleted(DeleteResponse { object, revision, gone })) => {
            match returned_object(object, return_object) {
                Ok(object) => (
                    revision,
                    StreamedOutcome::Deleted(v1::DeleteResponse { object, revision, gone }),
                ),
                Err(error) => (0, to_refused_outcome(error)),
            }
        }
        Ok(Reply::Txn(response)) => (response.revision, StreamedOutcome::Txn(response)),
        Ok(Reply::CollectionDeleted(_) | Reply::Claimed(_)) => (
            0,
            to_refused_outcome(Error::BadMessage(
                "the reply does not match the request".to_owned(),
            )),
        ),
        Err(error) => (0, to_refused_outcome(error)),
    };
    StreamedResult { sequence, revision, outcome: Some(outcome), warnings }
}

/// Decodes the object if the caller asked for it. Most streams do not, so it is decoded only here.
fn returned_object(object: Bytes, return_object: bool) -> Result<Option<v1::Object>, Error> {
    let decode_error =
        |error| Error::BadMessage(format!("a written object cannot be read: {error}"));
    return_object.then(|| v1::Object::from_bytes(&object).map_err(decode_error)).transpose()
}

fn to_refused_outcome(error: Error) -> streamed_result::Outcome {
    let refusal = status::to_refusal(&error.into());
    let code = refusal.code;
    let message = refusal.message;
    let info = refusal.info;
    streamed_result::Outcome::Refused(WriteRefusal { code, message, info })
}
