//! Batches concurrent writes into one log entry, to amortize the per-entry cost on every server.
//! Each caller receives its own outcomes.

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::{
    limits::{BATCH_BYTES_MAX, COMMAND_OPERATIONS_MAX, WRITES_IN_FLIGHT_MAX},
    raft::v1::{Operation, operation::Action},
};
use boss_raft::{Handle, ProposeError};
use boss_raft_state::Outcome;
use futures_util::FutureExt;
use prost::Message;
use tokio::sync::{mpsc, oneshot};

type Outcomes = Result<Vec<Outcome>, ProposeError>;

/// Batches and proposes the operations of concurrent requests.
pub(super) struct Batcher {
    raft: Handle,
    queue: mpsc::Sender<PendingRequest>,
}

/// The operations of one request.
struct PendingRequest {
    operations: Vec<Operation>,
    bytes: usize,
    outcomes: oneshot::Sender<Outcomes>,
}

impl Batcher {
    /// Starts the task that builds entries.
    pub(super) fn start(raft: Handle, tasks: &Tasks) -> Self {
        let (queue, receiver) = mpsc::channel(WRITES_IN_FLIGHT_MAX);
        let token = tasks.token();
        let task_owner = tasks.clone();
        let raft_handle = raft.clone();
        // The next entry does not wait for the outcome of this one.
        let propose = move |entry: Entry| {
            let raft_handle = raft_handle.clone();
            task_owner.spawn(
                "entry",
                OnExit::Log,
                async move { entry.propose(&raft_handle).await },
            );
        };
        tasks.spawn("entries", OnExit::StopProcess, async move {
            token.run_until_cancelled(run_batch_loop(receiver, propose)).await;
        });
        Self { raft, queue }
    }

    /// Proposes the operations in one entry, possibly shared with other requests, and waits until
    /// it is applied here.
    pub(super) async fn propose(&self, operations: Vec<Operation>) -> Outcomes {
        if !operations.iter().all(may_share) {
            // Boxed, because this path is rare and would enlarge the future of every pending write.
            return Box::pin(self.raft.propose(operations)).await;
        }
        let (outcomes, receiver) = oneshot::channel();
        let bytes = operations.iter().map(Message::encoded_len).sum();
        let request = PendingRequest { operations, bytes, outcomes };
        self.queue.send(request).await.map_err(|_| ProposeError::ShuttingDown)?;
        receiver.await.map_err(|_| ProposeError::ShuttingDown)?
    }
}

/// Whether an operation may share an entry. A deletion gets its own entry, because the log reserves
/// capacity for deletions. So does a transaction, which may fill a whole entry.
fn may_share(operation: &Operation) -> bool {
    matches!(
        operation.action,
        Some(Action::Create(_) | Action::Update(_) | Action::UpdateStatus(_) | Action::Claim(_))
    )
}

/// Batches queued requests into entries and proposes each, until the queue is closed.
async fn run_batch_loop(mut queue: mpsc::Receiver<PendingRequest>, propose: impl Fn(Entry)) {
    let mut requests = Vec::new();
    while queue.recv_many(&mut requests, COMMAND_OPERATIONS_MAX).await > 0 {
        // Requests that arrived together are admitted one after another. Yield, so that those about
        // to write can join this batch. Without load this takes almost no time.
        tokio::task::yield_now().await;
        queue.recv_many(&mut requests, COMMAND_OPERATIONS_MAX).now_or_never();
        split_into_entries(requests.drain(..)).into_iter().for_each(&propose);
    }
}

/// Splits the requests into entries, preserving their order.
fn split_into_entries(requests: impl Iterator<Item = PendingRequest>) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    for request in requests {
        match entries.last_mut().filter(|entry| entry.has_room_for(&request)) {
            Some(entry) => entry.add(request),
            None => entries.push(Entry::new(request)),
        }
    }
    entries
}

/// The operations of one log entry.
struct Entry {
    operations: Vec<Operation>,
    bytes: usize,
    /// The number of operations and the reply channel of each request, in order.
    requests: Vec<(usize, oneshot::Sender<Outcomes>)>,
}

impl Entry {
    /// Starts an entry. The first request always fits; the log rejects it if it is too large.
    fn new(call: PendingRequest) -> Self {
        let PendingRequest { operations, bytes, outcomes } = call;
        Self { requests: vec![(operations.len(), outcomes)], operations, bytes }
    }

    fn has_room_for(&self, call: &PendingRequest) -> bool {
        self.operations.len() + call.operations.len() <= COMMAND_OPERATIONS_MAX
            && self.bytes + call.bytes <= BATCH_BYTES_MAX
    }

    fn add(&mut self, call: PendingRequest) {
        self.requests.push((call.operations.len(), call.outcomes));
        self.operations.extend(call.operations);
        self.bytes += call.bytes;
    }

    async fn propose(self, raft: &Handle) {
        let Self { operations, requests, .. } = self;
        distribute(requests, raft.propose(operations).await);
    }
}

/// Sends each request the outcomes of its own operations. An error of the entry goes to all of
/// them.
fn distribute(requests: Vec<(usize, oneshot::Sender<Outcomes>)>, outcomes: Outcomes) {
    let mut outcomes = outcomes.map(Vec::into_iter);
    for (count, call) in requests {
        let result = match &mut outcomes {
            Ok(outcomes) => Ok(outcomes.take(count).collect()),
            Err(error) => Err(error.clone()),
        };
        // The caller may have disconnected.
        drop(call.send(result));
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use boss_proto::{
        ids::Revision,
        raft::v1::{Command, Create, Delete},
        v1::ConfigMap,
    };
    use boss_raft_state::Rejection;
    use futures_util::poll;

    use super::*;

    /// Builds a request that creates an object of this size. Its outcome is discarded.
    fn call(bytes: usize) -> PendingRequest {
        let data = [("value".to_owned(), "x".repeat(bytes))].into();
        let create = Create { object: Some(ConfigMap { data, ..ConfigMap::default() }.into()) };
        let operation = Operation { action: Some(Action::Create(create)), ..Operation::default() };
        PendingRequest {
            bytes: operation.encoded_len(),
            operations: vec![operation],
            outcomes: oneshot::channel().0,
        }
    }

    #[tokio::test]
    async fn calls_that_arrived_with_the_first_one_share_its_entry() {
        let (queue, waiting) = mpsc::channel(2);
        let (proposed, mut entries) = mpsc::unbounded_channel();
        let mut batch_loop =
            pin!(run_batch_loop(waiting, |entry| proposed.send(entry.requests.len()).unwrap()));
        // The requests and the batcher are separate tasks, so interleave them.
        for _ in 0..2 {
            assert!(queue.try_send(call(1)).is_ok());
            assert!(poll!(&mut batch_loop).is_pending());
        }
        assert_eq!(entries.try_recv(), Ok(2));
    }

    #[test]
    fn entries_stay_within_their_limits_and_a_large_write_goes_alone() {
        let split = |bytes: &[usize]| split_into_entries(bytes.iter().map(|bytes| call(*bytes)));
        let lengths = |bytes: &[usize]| {
            split(bytes).iter().map(|entry| entry.operations.len()).collect::<Vec<_>>()
        };
        assert_eq!(lengths(&[1; COMMAND_OPERATIONS_MAX + 1]), [COMMAND_OPERATIONS_MAX, 1]);
        assert_eq!(lengths(&[1, BATCH_BYTES_MAX, 1, 1]), [1, 1, 2]);
        for entry in split(&[1_000; COMMAND_OPERATIONS_MAX]) {
            let command = Command { operations: entry.operations, ..Command::default() };
            assert!(command.encoded_len() <= 2 * BATCH_BYTES_MAX, "{}", command.encoded_len());
        }
    }

    #[test]
    fn each_request_gets_its_own_outcomes_or_the_entrys_error() {
        let outcome =
            |revision| Outcome::Rejected(Rejection::AlreadyExists { current: Revision(revision) });
        let (ann, mut ann_result) = oneshot::channel();
        let (bob, mut bob_result) = oneshot::channel();
        distribute(vec![(1, ann), (2, bob)], Ok((1..=3).map(outcome).collect()));
        assert_eq!(ann_result.try_recv().unwrap().unwrap(), [outcome(1)]);
        assert_eq!(bob_result.try_recv().unwrap().unwrap(), [outcome(2), outcome(3)]);

        let (ann, mut ann_result) = oneshot::channel();
        let (bob, mut bob_result) = oneshot::channel();
        distribute(vec![(1, ann), (1, bob)], Err(ProposeError::Timeout));
        for receiver in [&mut ann_result, &mut bob_result] {
            assert!(matches!(receiver.try_recv(), Ok(Err(ProposeError::Timeout))));
        }
    }

    #[test]
    fn deletions_do_not_share_an_entry() {
        let deletion =
            Operation { action: Some(Action::Delete(Delete::default())), ..Operation::default() };
        assert!(!may_share(&deletion) && call(1).operations.iter().all(may_share));
    }
}
