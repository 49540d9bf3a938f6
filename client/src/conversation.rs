//! Streams in which both sides speak: one question opens them, and more may follow. Starts nothing twice.

use std::time::Duration;

use boss_proto::streams::TOO_MANY_CONNECTIONS;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::{
    Client, Error,
    error::{Detail, Failed},
    servers::{Connection, Usage},
};

/// Messages that wait for the transport.
const MESSAGES_MAX: usize = 4;

/// Between two questions to a node that is busy.
const BUSY_PAUSE: Duration = Duration::from_millis(300);

/// Both ends of one.
pub(crate) struct Conversation<Q, A> {
    pub(crate) said: mpsc::Sender<Q>,
    pub(crate) answers: Streaming<A>,
}

impl Client {
    /// As [`Client::converse_on`], on a connection that it rarely shares.
    pub(crate) async fn converse<Q, A, F, Fut>(
        &self,
        first: Q,
        send: F,
    ) -> Result<Conversation<Q, A>, Error>
    where
        Q: Clone + Send + 'static,
        F: Fn(Connection, Request<ReceiverStream<Q>>) -> Fut,
        Fut: Future<Output = Result<Response<Streaming<A>>, Status>>,
    {
        self.converse_on(Usage::Sending, first, send).await
    }

    /// Opens one, and waits for a busy node until the overall deadline. It is asked for again only when it has surely not begun; a
    /// server that dies meanwhile is noticed by the connection's pings.
    pub(crate) async fn converse_on<Q, A, F, Fut>(
        &self,
        usage: Usage,
        first: Q,
        send: F,
    ) -> Result<Conversation<Q, A>, Error>
    where
        Q: Clone + Send + 'static,
        F: Fn(Connection, Request<ReceiverStream<Q>>) -> Fut,
        Fut: Future<Output = Result<Response<Streaming<A>>, Status>>,
    {
        let shared = self.shared();
        let mut left = shared.servers.len();
        let mut renewed = false;
        let overall = self.overall_deadline();
        let deadline = self.clock().boottime().saturating_add(overall);
        let mut is_slow = false;
        loop {
            let asked_at = self.clock().boottime();
            let mut server = shared.servers.pick(usage);
            let (said, messages) = mpsc::channel(MESSAGES_MAX);
            // There is room, and somebody who takes it.
            let _ = said.try_send(first.clone());
            let mut request = Request::new(ReceiverStream::new(messages));
            server.sign(&shared.shown, &mut request);
            let opened = Box::pin(send(server.connection(), request));
            let status = match tokio::time::timeout(deadline.saturating_sub(asked_at), opened).await
            {
                Ok(Ok(response)) => {
                    shared.warn_of(response.metadata());
                    return Ok(Conversation { said, answers: response.into_inner() });
                }
                Ok(Err(status)) => status,
                Err(_elapsed) => {
                    shared.servers.leave(&server);
                    return Err(Error::Timeout(Detail::new(format!(
                        "the node has not answered within {overall:?}, and the request is withdrawn"
                    ))));
                }
            };
            shared.warn_of(status.metadata());
            let failed = server.judge(&status);
            let now = self.clock().boottime();
            is_slow |= now.saturating_sub(asked_at) >= self.attempt_deadline();
            let has_time = |after: &Duration| now.saturating_add(BUSY_PAUSE.max(*after)) < deadline;
            let may_ask_again = match &failed {
                // Only once: a newer credential that is refused too will not get better.
                Failed::Refused { error: Error::Unauthenticated(_), .. }
                    if !renewed && shared.has_newer_than(&server) =>
                {
                    renewed = true;
                    continue;
                }
                // Connections to pods may stay open for days.
                Failed::Refused { error, .. } if error.detail().reason == TOO_MANY_CONNECTIONS => {
                    false
                }
                // The node runs too many programs, and some will end.
                Failed::Refused { error: Error::Overloaded(_), after, .. } if has_time(after) => {
                    tokio::time::sleep(BUSY_PAUSE.max(*after)).await;
                    continue;
                }
                // The server gave up waiting for the node, which may even have lost its session for a moment. A node that was not
                // connected from the start is not waited for.
                Failed::Refused { error: Error::Unavailable(_), retry: true, after }
                    if is_slow && has_time(after) =>
                {
                    shared.servers.leave(&server);
                    tokio::time::sleep(BUSY_PAUSE.max(*after)).await;
                    continue;
                }
                Failed::NotReached { .. } => true,
                Failed::Refused { retry, .. } => *retry,
                Failed::Lost(_) => false,
            };
            left = left.saturating_sub(1);
            if !may_ask_again || left == 0 {
                return Err(failed.into_error());
            }
            shared.servers.leave(&server);
        }
    }
}
