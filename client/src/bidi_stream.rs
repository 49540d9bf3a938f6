//! Opens bidirectional streams. The opening message is retried only if it certainly had no effect.

use std::time::Duration;

use boss_proto::{key::Key, streams::TOO_MANY_CONNECTIONS};
use futures_util::future::BoxFuture;
use tokio::{
    sync::mpsc,
    time::{sleep, sleep_until, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::{
    Client, Error,
    error::{AttemptError, Detail},
    servers::{Connection, Usage},
};

/// The capacity of the queue of outgoing messages.
const MESSAGES_MAX: usize = 4;

/// The delay before retrying a busy node.
const BUSY_BACKOFF: Duration = Duration::from_millis(300);

/// The two halves of a bidirectional stream.
pub(crate) struct BidiStream<Q, A> {
    pub(crate) requests: mpsc::Sender<Q>,
    pub(crate) responses: Streaming<A>,
}

impl Client {
    /// Calls [`Client::open_bidi_on`] with `Usage::Sending`, whose connections are rarely shared
    /// between streams.
    pub(crate) async fn open_bidi<Q, A, F, Fut>(
        &self,
        pod: &Key,
        first: Q,
        send: F,
    ) -> Result<BidiStream<Q, A>, Error>
    where
        Q: Clone + Send + 'static,
        F: Fn(Connection, Request<ReceiverStream<Q>>) -> Fut,
        Fut: Future<Output = Result<Response<Streaming<A>>, Status>>,
    {
        self.open_bidi_on(Usage::Sending, Some(pod), first, send).await
    }

    /// Opens a bidirectional stream, waiting for a busy node until the overall deadline. It retries
    /// only if the operation has certainly not started. Keep-alive pings detect a server that dies
    /// meanwhile. The deadline starts again after a temporary pause of `pod`.
    pub(crate) async fn open_bidi_on<Q, A, F, Fut>(
        &self,
        usage: Usage,
        pod: Option<&Key>,
        first: Q,
        send: F,
    ) -> Result<BidiStream<Q, A>, Error>
    where
        Q: Clone + Send + 'static,
        F: Fn(Connection, Request<ReceiverStream<Q>>) -> Fut,
        Fut: Future<Output = Result<Response<Streaming<A>>, Status>>,
    {
        let shared = self.shared();
        let mut attempts_left = shared.servers.len();
        let mut renewed = false;
        let overall = self.overall_deadline();
        let mut deadline = self.clock().boottime().saturating_add(overall);
        let mut is_slow = false;
        loop {
            let sent_at = self.clock().boottime();
            let mut server = shared.servers.pick(usage);
            let (requests, messages) = mpsc::channel(MESSAGES_MAX);
            // This cannot fail: the channel is empty and its receiver is alive.
            let _ = requests.try_send(first.clone());
            let mut request = Request::new(ReceiverStream::new(messages));
            server.sign(&shared.credential, &mut request);
            let opened = Box::pin(send(server.connection(), request));
            let result = tokio::select! {
                biased;
                result = opened => Some(result),
                () = self.wait_for_deadline(&mut deadline, pod) => None,
            };
            let status = match result {
                Some(Ok(response)) => {
                    shared.warn_from_metadata(response.metadata());
                    return Ok(BidiStream { requests, responses: response.into_inner() });
                }
                Some(Err(status)) => status,
                None => {
                    shared.servers.fail_over(&server);
                    return Err(Error::Timeout(Detail::new(format!(
                        "the node did not respond within {overall:?}, so the request was cancelled"
                    ))));
                }
            };
            shared.warn_from_metadata(status.metadata());
            let failure = server.classify(&status);
            let now = self.clock().boottime();
            is_slow |= now.saturating_sub(sent_at) >= self.attempt_deadline();
            let has_time =
                |delay: &Duration| now.saturating_add(BUSY_BACKOFF.max(*delay)) < deadline;
            let may_retry = match &failure {
                // Renew only once: if the newer credential is rejected too, retrying will not help.
                AttemptError::Refused { error: Error::Unauthenticated(_), .. }
                    if !renewed && shared.has_newer_credential(&server) =>
                {
                    renewed = true;
                    continue;
                }
                // Connections to pods may stay open for days, so waiting for a free slot is
                // pointless.
                AttemptError::Refused { error, .. }
                    if error.detail().reason == TOO_MANY_CONNECTIONS =>
                {
                    false
                }
                // The node runs too many commands, and some will exit soon.
                AttemptError::Refused {
                    error: Error::Overloaded(_), retry_after: delay, ..
                } if has_time(delay) => {
                    sleep(BUSY_BACKOFF.max(*delay)).await;
                    continue;
                }
                // The server timed out waiting for the node, which may have lost its session
                // briefly. A node that was disconnected from the start is not waited for.
                AttemptError::Refused {
                    error: Error::Unavailable(_),
                    retry: true,
                    retry_after: delay,
                } if is_slow && has_time(delay) => {
                    shared.servers.fail_over(&server);
                    sleep(BUSY_BACKOFF.max(*delay)).await;
                    continue;
                }
                // The pause has begun just before the call reached the node.
                AttemptError::Refused { error: Error::Unavailable(_), retry: true, .. }
                    if attempts_left == 1
                        && has_time(&Duration::ZERO)
                        && let Some(pod) = pod
                        && self.is_paused_temporarily(pod).await =>
                {
                    sleep(BUSY_BACKOFF).await;
                    continue;
                }
                AttemptError::NotReached { .. } => true,
                AttemptError::Refused { retry, .. } => *retry,
                AttemptError::Lost(_) => false,
            };
            attempts_left = attempts_left.saturating_sub(1);
            if !may_retry || attempts_left == 0 {
                return Err(failure.into_error());
            }
            shared.servers.fail_over(&server);
        }
    }

    /// Resolves at the deadline, which it postpones for as long as the pod is paused temporarily.
    fn wait_for_deadline<'a>(
        &'a self,
        deadline: &'a mut Duration,
        pod: Option<&'a Key>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            loop {
                let remaining = deadline.saturating_sub(self.clock().boottime());
                // Unlike an addition, this cannot overflow.
                let end = sleep(remaining).deadline();
                sleep(remaining / 2).await;
                match pod {
                    Some(pod)
                        if timeout_at(end, self.is_paused_temporarily(pod)).await == Ok(true) =>
                    {
                        *deadline = self.clock().boottime().saturating_add(self.overall_deadline());
                    }
                    _ => return sleep_until(end).await,
                }
            }
        })
    }
}
