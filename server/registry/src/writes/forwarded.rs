//! The leader's end of the streams on which other servers forward writes. Each write is
//! authenticated, queued, admitted and proposed independently of the others.

use std::sync::Arc;

use boss_proto::{
    limits::{COMMAND_BYTES_MAX, MESSAGE_BYTES_MAX, TXN_STORED_BYTES_MAX, WRITES_IN_FLIGHT_MAX},
    peer::v1::{
        ForwardedOutcome, ForwardedOutcomes, ForwardedWrites, NumberedOutcome,
        forwarded_outcome::Result as Forwarded,
    },
};
use boss_server_access::{
    auth::Identity,
    error::{status, write::Error},
};
use futures_util::{
    FutureExt, Stream, StreamExt,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use prost::Message;

use super::{ReplyWithWarnings, Writes};

/// The maximum number of writes in progress from one stream, including queued ones. Above it, the
/// stream is not read.
const RUNNING_MAX: usize = 4 * WRITES_IN_FLIGHT_MAX;
/// The maximum number of outcomes in one message. Outcomes that are ready together are sent
/// together.
const OUTCOMES_MAX: usize = 256;
/// A message of this size takes no more outcomes. Exceeding the transport's limit would end the
/// stream for all callers.
const OUTCOMES_BYTES_MAX: usize = 512 * 1024;

// The last outcome added must also fit. The largest is that of a transaction with reads.
const _: () =
    assert!(OUTCOMES_BYTES_MAX + TXN_STORED_BYTES_MAX + COMMAND_BYTES_MAX < MESSAGE_BYTES_MAX);

type Running = FuturesUnordered<BoxFuture<'static, NumberedOutcome>>;

struct InboundStream<S> {
    writes: Writes,
    input: S,
    /// The input has ended, or this server is no longer the leader.
    closed: bool,
    running: Running,
}

impl Writes {
    /// Executes the writes that another server forwards, and streams their outcomes. Ends when this
    /// server is no longer the leader and every write that was read has its outcome.
    pub fn handle_forwarded_many(
        &self,
        input: impl Stream<Item = Result<ForwardedWrites, Error>> + Send + Unpin + 'static,
    ) -> impl Stream<Item = Result<ForwardedOutcomes, Error>> + Send + 'static {
        let inbound = InboundStream {
            writes: self.clone(),
            input,
            closed: false,
            running: FuturesUnordered::new(),
        };
        stream::try_unfold(inbound, |mut inbound| async move {
            Ok(inbound.next().await?.map(|outcomes| (outcomes, inbound)))
        })
    }

    async fn execute_forwarded(
        &self,
        identity: Result<Arc<Identity>, Error>,
        method: &str,
        request: bytes::Bytes,
    ) -> ForwardedOutcome {
        encode_outcome(match identity {
            Ok(identity) => self.execute_authenticated(&identity, method, request).await,
            Err(error) => Err(error),
        })
    }
}

/// Collects `first` and the other outcomes that are ready into one message.
fn collect_ready(running: &mut Running, first: NumberedOutcome) -> ForwardedOutcomes {
    let mut bytes = first.encoded_len();
    let mut outcomes = vec![first];
    while outcomes.len() < OUTCOMES_MAX
        && bytes < OUTCOMES_BYTES_MAX
        && let Some(Some(outcome)) = running.next().now_or_never()
    {
        bytes += outcome.encoded_len();
        outcomes.push(outcome);
    }
    ForwardedOutcomes { outcomes }
}

/// Encodes a result for the forwarding server.
pub(super) fn encode_outcome(response: Result<ReplyWithWarnings, Error>) -> ForwardedOutcome {
    let (result, warnings) = match response {
        Ok(ReplyWithWarnings { reply, warnings }) => {
            (Forwarded::Response(reply.encode()), warnings)
        }
        Err(error) => (Forwarded::Refusal(status::to_refusal(&error.into())), Vec::new()),
    };
    ForwardedOutcome { result: Some(result), warnings }
}

impl<S> InboundStream<S>
where
    S: Stream<Item = Result<ForwardedWrites, Error>> + Send + Unpin + 'static,
{
    async fn next(&mut self) -> Result<Option<ForwardedOutcomes>, Error> {
        let mut leadership = self.writes.0.raft.leadership();
        loop {
            if self.closed && self.running.is_empty() {
                return Ok(None);
            }
            let may_read = !self.closed && self.running.len() < RUNNING_MAX;
            tokio::select! {
                biased;
                Some(first) = self.running.next(), if !self.running.is_empty() => {
                    return Ok(Some(collect_ready(&mut self.running, first)));
                }
                message = self.input.next(), if may_read => match message {
                    Some(message) => self.start_writes(message?),
                    None => self.closed = true,
                },
                // The senders find the next leader themselves. An error means that this server is
                // stopping.
                _ = leadership.wait_for(|leadership| !leadership.is_self), if !self.closed => self.closed = true,
            }
        }
    }

    fn start_writes(&mut self, message: ForwardedWrites) {
        let identities: Vec<Result<Arc<Identity>, Error>> = message
            .credentials
            .iter()
            .map(|credential| self.writes.authenticate_caller(credential))
            .collect();
        for write in message.writes {
            let identity =
                identities.get(write.credential as usize).cloned().unwrap_or_else(|| {
                    Err(Error::BadMessage(
                        "a forwarded write refers to a credential that was not sent".to_owned(),
                    ))
                });
            let writes = self.writes.clone();
            let context = boss_trace::TraceContext::parse(&write.traceparent);
            self.running.push(Box::pin(boss_trace::scope(context, async move {
                let outcome =
                    writes.execute_forwarded(identity, &write.method, write.request).await;
                NumberedOutcome { number: write.number, outcome: Some(outcome) }
            })));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future;

    use super::*;

    #[test]
    fn large_outcomes_that_are_ready_together_go_in_messages_within_their_limit() {
        let ready = |number| {
            let response =
                Forwarded::Response(vec![0; boss_proto::limits::OBJECT_BYTES_MAX].into());
            let outcome = ForwardedOutcome { result: Some(response), warnings: Vec::new() };
            future::ready(NumberedOutcome { number, outcome: Some(outcome) }).boxed()
        };
        let mut running: Running = (0..OUTCOMES_MAX as u64).map(ready).collect();
        let mut answered = 0;
        while let Some(Some(first)) = running.next().now_or_never() {
            let message = collect_ready(&mut running, first);
            let bytes = message.encoded_len();
            assert!(
                bytes <= MESSAGE_BYTES_MAX,
                "{} outcomes of {bytes} bytes",
                message.outcomes.len()
            );
            answered += message.outcomes.len();
        }
        assert_eq!(answered, OUTCOMES_MAX);
    }
}
