//! The sending end of forwarded writes. The writes of all callers of this server travel to the
//! leader on one stream, many per message, so that none costs an RPC of its own.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Mutex, PoisonError},
};

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::{
    ids::ServerId,
    peer::v1::{
        Credential, ForwardedOutcome, ForwardedOutcomes, ForwardedWrites, NumberedOutcome,
        NumberedWrite,
    },
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::peers::Peers;

/// The number of writes queued for the stream. Above it, callers wait.
const WAITING_MAX: usize = 1_024;
/// The maximum number of writes without a response. The leader responds within ten seconds, so the
/// writes of disconnected callers do not accumulate.
const UNANSWERED_MAX: usize = 8_192;
/// The maximum number of writes in one message. A fast leader responds to them together.
const MESSAGE_WRITES_MAX: usize = 256;
/// The maximum size of the requests in one message. A larger request goes alone.
const MESSAGE_BYTES_MAX: usize = 512 * 1024;
/// The number of messages that may wait for the transport. While it is busy, the next message
/// grows.
const MESSAGES_MAX: usize = 2;

/// The reason why a forwarded write has no response.
#[derive(Debug, Clone)]
pub(super) enum ForwardError {
    /// The write never left this server, or the leader did not read it. Nothing happened.
    NotRead(String),
    /// The leader may have executed the write.
    Unknown(String),
    /// The leader is an older build that supports only single writes. Nothing happened.
    Unimplemented,
}

/// One write, as it was received.
pub(super) struct Outgoing {
    pub(super) method: &'static str,
    pub(super) request: Bytes,
    pub(super) credential: Credential,
    pub(super) trace: Option<boss_trace::TraceContext>,
}

struct QueuedWrite {
    write: Outgoing,
    reply: oneshot::Sender<Result<ForwardedOutcome, ForwardError>>,
}

/// One stream to each server to which writes have been forwarded.
pub(super) struct ForwardStreams {
    id: ServerId,
    peers: Peers,
    tasks: Tasks,
    open: Mutex<HashMap<ServerId, mpsc::Sender<QueuedWrite>>>,
}

impl ForwardStreams {
    /// Creates the streams of server `id`. They end with `tasks`.
    pub(super) fn new(id: ServerId, peers: Peers, tasks: Tasks) -> Self {
        Self { id, peers, tasks, open: Mutex::default() }
    }

    /// Forwards a write to the leader. Dropping the future does not cancel the write.
    pub(super) async fn send(
        &self,
        leader: ServerId,
        write: Outgoing,
    ) -> Result<ForwardedOutcome, ForwardError> {
        let (reply, response) = oneshot::channel();
        let stream = self.stream(leader);
        if stream.send(QueuedWrite { write, reply }).await.is_err() {
            return Err(ForwardError::NotRead("this server is stopping".to_owned()));
        }
        response
            .await
            .unwrap_or_else(|_| Err(ForwardError::Unknown("this server is stopping".to_owned())))
    }

    fn stream(&self, leader: ServerId) -> mpsc::Sender<QueuedWrite> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.entry(leader).or_insert_with(|| self.start(leader)).clone()
    }

    fn start(&self, leader: ServerId) -> mpsc::Sender<QueuedWrite> {
        let (sender, jobs) = mpsc::channel(WAITING_MAX);
        let stream = ForwardStream { id: self.id, leader, peers: self.peers.clone(), jobs };
        let token = self.tasks.token();
        self.tasks.spawn("forwarded-writes", OnExit::Log, async move {
            token.run_until_cancelled(stream.run()).await;
        });
        sender
    }
}

/// The task that forwards writes to one server.
struct ForwardStream {
    id: ServerId,
    leader: ServerId,
    peers: Peers,
    jobs: mpsc::Receiver<QueuedWrite>,
}

impl ForwardStream {
    /// Opens a stream whenever there is something to send and the previous stream has ended.
    async fn run(mut self) {
        while let Some(first) = self.jobs.recv().await {
            let waiting = VecDeque::from([first]);
            match self.open().await {
                Ok((messages, responses)) => {
                    OpenStream::new(self.id, messages, responses, waiting).run(&mut self.jobs).await
                }
                Err(error) => {
                    tracing::debug!(leader = %self.leader, ?error, "failed to open the stream of forwarded writes");
                    let others = std::iter::from_fn(|| self.jobs.try_recv().ok());
                    fail(waiting.into_iter().chain(others).map(|job| job.reply), &error);
                }
            }
        }
    }

    async fn open(
        &self,
    ) -> Result<(mpsc::Sender<ForwardedWrites>, Streaming<ForwardedOutcomes>), ForwardError> {
        let mut client = self
            .peers
            .client(self.leader)
            .map_err(|error| ForwardError::NotRead(error.to_string()))?;
        let (messages, outbound) = mpsc::channel(MESSAGES_MAX);
        match client.writes(ReceiverStream::new(outbound)).await {
            Ok(responses) => Ok((messages, responses.into_inner())),
            Err(status) if status.code() == Code::Unimplemented => Err(ForwardError::Unimplemented),
            // Nothing has been sent on the stream yet.
            Err(status) => Err(ForwardError::NotRead(status.message().to_owned())),
        }
    }
}

/// One open stream.
struct OpenStream<A> {
    id: ServerId,
    messages: mpsc::Sender<ForwardedWrites>,
    responses: A,
    waiting: VecDeque<QueuedWrite>,
    unanswered: Unanswered,
    last_number: u64,
}

impl<A: Stream<Item = Result<ForwardedOutcomes, Status>> + Unpin> OpenStream<A> {
    fn new(
        id: ServerId,
        messages: mpsc::Sender<ForwardedWrites>,
        responses: A,
        waiting: VecDeque<QueuedWrite>,
    ) -> Self {
        Self { id, messages, responses, waiting, unanswered: HashMap::new(), last_number: 0 }
    }

    /// Runs until the stream ends or the job queue is closed.
    async fn run(mut self, jobs: &mut mpsc::Receiver<QueuedWrite>) {
        let mut arrived = Vec::new();
        let mut is_open = true;
        let error = loop {
            let may_take = is_open
                && self.waiting.len() < MESSAGE_WRITES_MAX
                && self.unanswered.len() < UNANSWERED_MAX;
            tokio::select! {
                // Add queued writes to the next message before sending it.
                biased;
                response = self.responses.next() => match response {
                    Some(Ok(outcomes)) => deliver(&mut self.unanswered, outcomes),
                    // A deposed leader ends the stream cleanly after responding to every write that
                    // it has read. A broken stream ends without a status, which is an error.
                    None => break ForwardError::NotRead("the leader ended the stream".to_owned()),
                    Some(Err(status)) => break ForwardError::Unknown(status.message().to_owned()),
                },
                count = jobs.recv_many(&mut arrived, MESSAGE_WRITES_MAX), if may_take => {
                    if count == 0 {
                        break ForwardError::Unknown("this server is stopping".to_owned());
                    }
                    let begins_message = self.waiting.is_empty();
                    self.waiting.extend(arrived.drain(..));
                    if begins_message {
                        // Batching amortizes the per-message cost on both servers. Requests that
                        // arrived together get here one after another, so yield to let them join
                        // the batch. Without load this takes almost no time.
                        tokio::task::yield_now().await;
                    }
                }
                slot = self.messages.reserve(), if is_open && !self.waiting.is_empty() => match slot {
                    Ok(slot) => slot.send(pack(self.id, &mut self.waiting, &mut self.unanswered, &mut self.last_number)),
                    // The response stream reports how the stream ended.
                    Err(_) => is_open = false,
                },
            }
        };
        fail(
            self.waiting.into_iter().map(|job| job.reply),
            &ForwardError::NotRead("the stream has ended".to_owned()),
        );
        fail(self.unanswered.into_values(), &error);
    }
}

type Unanswered = HashMap<u64, oneshot::Sender<Result<ForwardedOutcome, ForwardError>>>;

fn deliver(unanswered: &mut Unanswered, outcomes: ForwardedOutcomes) {
    for NumberedOutcome { number, outcome } in outcomes.outcomes {
        if let Some(reply) = unanswered.remove(&number) {
            // The caller may have disconnected.
            drop(reply.send(Ok(outcome.unwrap_or_default())));
        }
    }
}

/// Packs the oldest queued writes into one message.
fn pack(
    id: ServerId,
    waiting: &mut VecDeque<QueuedWrite>,
    unanswered: &mut Unanswered,
    last_number: &mut u64,
) -> ForwardedWrites {
    let mut message = ForwardedWrites { from_server: id.0, ..ForwardedWrites::default() };
    let mut bytes = 0;
    while let Some(job) = waiting.pop_front() {
        bytes += job.write.request.len();
        let full = message.writes.len() >= MESSAGE_WRITES_MAX || bytes > MESSAGE_BYTES_MAX;
        if full && !message.writes.is_empty() {
            waiting.push_front(job);
            break;
        }
        let QueuedWrite { write: Outgoing { method, request, credential, trace }, reply } = job;
        // A message has few distinct credentials, and the last one usually matches, so search from
        // the end.
        let existing = message.credentials.iter().rposition(|other| *other == credential);
        let index = existing.unwrap_or_else(|| {
            message.credentials.push(credential);
            message.credentials.len() - 1
        });
        *last_number += 1;
        unanswered.insert(*last_number, reply);
        let credential = u32::try_from(index).expect("a message has a few hundred writes");
        message.writes.push(NumberedWrite {
            number: *last_number,
            credential,
            method: method.to_owned(),
            request,
            traceparent: trace.map(|context| context.to_string()).unwrap_or_default(),
        });
    }
    message
}

fn fail(
    replies: impl Iterator<Item = oneshot::Sender<Result<ForwardedOutcome, ForwardError>>>,
    error: &ForwardError,
) {
    for reply in replies {
        drop(reply.send(Err(error.clone())));
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test plays the leader")]
mod tests {
    use std::pin::pin;

    use boss_proto::peer::v1::credential::Proof;
    use futures_util::{future, poll, stream};

    use super::*;

    fn job(caller: &str, bytes: usize) -> QueuedWrite {
        let credential = Credential { proof: Some(Proof::Token(caller.to_owned())) };
        let write = Outgoing {
            method: "/boss.v1.Registry/Update",
            request: vec![0; bytes].into(),
            credential,
            trace: None,
        };
        QueuedWrite { write, reply: oneshot::channel().0 }
    }

    fn pack_all(jobs: Vec<QueuedWrite>) -> Vec<ForwardedWrites> {
        let mut waiting = VecDeque::from(jobs);
        let mut unanswered = HashMap::new();
        let mut last_number = 0;
        let mut messages = Vec::new();
        while !waiting.is_empty() {
            messages.push(pack(ServerId(2), &mut waiting, &mut unanswered, &mut last_number));
        }
        assert_eq!(unanswered.len() as u64, last_number, "each write has a number of its own");
        messages
    }

    #[test]
    fn a_message_names_each_caller_once() {
        let messages = pack_all(vec![job("ann", 1), job("bob", 1), job("ann", 1)]);
        let [message] = &messages[..] else { panic!("{messages:?}") };
        assert_eq!((message.from_server, message.credentials.len()), (2, 2));
        let indexes: Vec<u32> = message.writes.iter().map(|write| write.credential).collect();
        assert_eq!(indexes, [0, 1, 0]);
    }

    #[tokio::test]
    async fn writes_that_arrived_with_the_first_one_share_its_message() {
        let (messages, mut sent) = mpsc::channel(MESSAGES_MAX);
        let (callers, mut jobs) = mpsc::channel(2);
        let open_stream =
            OpenStream::new(ServerId(2), messages, stream::pending(), VecDeque::new());
        let mut running = pin!(open_stream.run(&mut jobs));
        // The requests and the stream are separate tasks, so interleave them.
        for _ in 0..2 {
            assert!(callers.try_send(job("ann", 1)).is_ok());
            assert!(poll!(&mut running).is_pending());
        }
        assert_eq!(sent.try_recv().expect("the message is sent").writes.len(), 2);
    }

    /// Returns the error of an in-flight write when the response stream ends in this way.
    async fn error_after(end: Option<Status>) -> ForwardError {
        let (messages, mut sent) = mpsc::channel(MESSAGES_MAX);
        let (_callers, mut jobs) = mpsc::channel(1);
        let (reply, response) = oneshot::channel();
        let responses = stream::once(async move {
            sent.recv().await.expect("the write is sent");
            end.map(Err::<ForwardedOutcomes, _>)
        });
        let responses = Box::pin(responses.filter_map(future::ready));
        let waiting = VecDeque::from([QueuedWrite { reply, ..job("ann", 1) }]);
        OpenStream::new(ServerId(2), messages, responses, waiting).run(&mut jobs).await;
        response.await.expect("the caller is notified").expect_err("the leader sent no outcome")
    }

    #[tokio::test]
    async fn a_clean_end_means_not_read_and_a_broken_stream_means_unknown() {
        let deposed = error_after(None).await;
        assert!(matches!(deposed, ForwardError::NotRead(_)), "{deposed:?}");
        let killed = error_after(Some(Status::unavailable("the connection is gone"))).await;
        assert!(matches!(killed, ForwardError::Unknown(_)), "{killed:?}");
    }

    #[test]
    fn a_message_is_bounded_and_a_large_write_goes_alone() {
        let many = (0..MESSAGE_WRITES_MAX + 1).map(|_| job("ann", 1)).collect();
        assert_eq!(
            pack_all(many).iter().map(|message| message.writes.len()).collect::<Vec<_>>(),
            [MESSAGE_WRITES_MAX, 1]
        );
        let large = vec![job("ann", 10), job("ann", MESSAGE_BYTES_MAX + 1), job("ann", 10)];
        assert_eq!(
            pack_all(large).iter().map(|message| message.writes.len()).collect::<Vec<_>>(),
            [1, 1, 1]
        );
    }
}
