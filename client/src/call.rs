//! The retry loop of one RPC: chooses a server, applies deadlines and decides whether to retry.

use std::{any::Any, sync::Arc, time::Duration};

use boss_base::backoff::Backoff;
use futures_util::future::BoxFuture;
use tonic::{Request, Response, Status};

use crate::{
    Deadlines, Error,
    client::ClientState,
    credential_errors::Rejections,
    error::{AttemptError, Detail},
    servers::{Connection, PickedServer, Usage},
};

/// The initial backoff after every server has failed once.
pub(crate) const ROUND_DELAY_MIN: Duration = Duration::from_millis(20);
/// The maximum backoff. A leader election takes less time.
pub(crate) const ROUND_DELAY_MAX: Duration = Duration::from_millis(500);

/// Starts one attempt, by adding the message to a signed request. It hides the types of the RPC, so
/// that the retry loop is compiled once and not for each method in each crate.
pub(crate) type SendAttempt<'a> = dyn Fn(Connection, Request<()>) -> Attempt<'a> + Sync + 'a;
/// One attempt of any RPC.
pub(crate) type Attempt<'a> = BoxFuture<'a, Result<Response<AnyResponse>, Status>>;

/// The response of any RPC.
pub(crate) struct AnyResponse(Box<dyn Any + Send>);

impl AnyResponse {
    /// Hides the type of an attempt's response.
    pub(crate) fn of<'a, R: Send + 'static>(
        attempt: impl Future<Output = Result<Response<R>, Status>> + Send + 'a,
    ) -> Attempt<'a> {
        Box::pin(async { Ok(attempt.await?.map(|response| Self(Box::new(response)))) })
    }

    /// Returns the response that [`AnyResponse::of`] was given.
    pub(crate) fn downcast<R: 'static>(self) -> R {
        *self.0.downcast().expect("the attempt returns this type")
    }
}

/// The kind of response that an RPC has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseKind {
    /// A single message. Servers may abandon the request when its deadline passes.
    Message,
    /// A stream. Only its opening has a deadline.
    Stream,
}

impl ResponseKind {
    fn usage(self) -> Usage {
        match self {
            Self::Message => Usage::Call,
            Self::Stream => Usage::Receiving,
        }
    }
}

/// The failure of an RPC after all attempts.
#[derive(Debug)]
pub(crate) struct CallFailed {
    pub(crate) error: Error,
    /// Whether the outcome of some attempt is unknown, so that it may have taken effect.
    pub(crate) is_outcome_unknown: bool,
}

impl CallFailed {
    /// Converts to the error of a write, which must say if the write may have taken effect.
    pub(crate) fn into_write_error(self) -> Error {
        if self.is_outcome_unknown { self.error.after_lost_attempt() } else { self.error }
    }
}

/// One RPC, across all of its attempts.
pub(crate) struct Call<'a> {
    shared: &'a Arc<ClientState>,
    deadlines: Deadlines,
    response_kind: ResponseKind,
    state: RetryState,
}

/// The retry state of an RPC.
struct RetryState {
    backoff: Backoff,
    failures: usize,
    /// Rejections of an expired or not yet valid credential, and TLS trust failures on either side.
    /// Once the whole cluster rejects the client, retrying is pointless.
    rejections: Rejections,
    /// The generation of the certificate and CA bundle that the last attempt used.
    tls_generation: u64,
    is_outcome_unknown: bool,
    renewed: bool,
    last_error: Option<Detail>,
}

impl<'a> Call<'a> {
    pub(crate) fn new(
        shared: &'a Arc<ClientState>,
        deadlines: Deadlines,
        response_kind: ResponseKind,
    ) -> Self {
        let deadlines =
            Deadlines { attempt: shared.servers.scale_deadline(deadlines.attempt), ..deadlines };
        let state = RetryState {
            backoff: Backoff::new(ROUND_DELAY_MIN, ROUND_DELAY_MAX),
            failures: 0,
            rejections: Rejections::new(deadlines.overall),
            tls_generation: 0,
            is_outcome_unknown: false,
            renewed: false,
            last_error: None,
        };
        Self { shared, deadlines, response_kind, state }
    }

    /// Makes attempts until a server responds or the deadline passes. Writes carry their request id
    /// in the message, so it is the same in every attempt.
    pub(crate) async fn run(mut self, send: &SendAttempt<'_>) -> Result<AnyResponse, CallFailed> {
        let overall = self.deadlines.overall;
        match tokio::time::timeout(overall, self.retry_loop(send)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                Err(CallFailed { error, is_outcome_unknown: self.state.is_outcome_unknown })
            }
            Err(_elapsed) => Err(self.state.into_failure(overall)),
        }
    }

    async fn retry_loop(&mut self, send: &SendAttempt<'_>) -> Result<AnyResponse, Error> {
        loop {
            self.shared.servers.pause.wait().await;
            let mut picked = self.shared.servers.pick(self.response_kind.usage());
            let failure = match self.attempt(&mut picked, send).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            let delay = self.handle_failure(&picked, failure)?;
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
        }
    }

    async fn attempt(
        &mut self,
        picked: &mut PickedServer,
        send: &SendAttempt<'_>,
    ) -> Result<AnyResponse, AttemptError> {
        self.state.tls_generation = self.shared.credential.generation();
        let mut request = Request::new(());
        picked.sign(&self.shared.credential, &mut request);
        if self.response_kind == ResponseKind::Message {
            request.set_timeout(self.deadlines.attempt);
        }
        // Mark the outcome as unknown before awaiting: the overall deadline may cancel this future
        // after the request has been sent.
        let lost_before = std::mem::replace(&mut self.state.is_outcome_unknown, true);
        let result =
            tokio::time::timeout(self.deadlines.attempt, send(picked.connection(), request)).await;
        let failure = match result {
            Ok(Ok(response)) => {
                self.shared.retries.deposit();
                self.shared.warn_from_metadata(response.metadata());
                return Ok(response.into_inner());
            }
            Ok(Err(status)) => {
                self.shared.warn_from_metadata(status.metadata());
                picked.classify(&status)
            }
            Err(_elapsed) => {
                let waited = self.deadlines.attempt;
                // When a burst of streams has made every server slow, retries at the same pace would
                // all time out too.
                if self.response_kind == ResponseKind::Stream
                    && self.state.failures + 1 >= self.shared.servers.len()
                {
                    self.deadlines.attempt = waited.saturating_mul(3);
                }
                AttemptError::Lost(Detail::new(format!(
                    "{} did not answer within {waited:?}",
                    picked.address()
                )))
            }
        };
        self.state.is_outcome_unknown = lost_before || matches!(failure, AttemptError::Lost(_));
        Err(failure)
    }

    /// Returns the delay before the next attempt, or the error if there should be none.
    fn handle_failure(
        &mut self,
        picked: &PickedServer,
        failure: AttemptError,
    ) -> Result<Duration, Error> {
        let state = &mut self.state;
        state.last_error = Some(failure.detail().clone());
        match failure {
            AttemptError::Refused { error: Error::Unauthenticated(detail), retry, .. } => {
                // Renew only once: if the newer credential is rejected too, retrying will not help.
                if !state.renewed && self.shared.has_newer_credential(picked) {
                    state.renewed = true;
                    state.rejections.reset();
                    return Ok(Duration::ZERO);
                }
                // One server's clock may be wrong, so try the others before giving up.
                if !retry || self.shared.record_rejection(&mut state.rejections, picked) {
                    return Err(Error::Unauthenticated(detail));
                }
            }
            AttemptError::Refused { error, retry: false, .. } => return Err(error),
            AttemptError::Refused {
                error: error @ Error::Overloaded(_),
                retry_after: after,
                ..
            } => {
                state.rejections.restart_timer();
                return self.overload_delay(picked, error, after);
            }
            // The CA may have been rotated since the files were read.
            AttemptError::NotReached { untrusted: true, .. }
                if self.shared.credential.reload_after_trust_failure(state.tls_generation) =>
            {
                state.rejections.reset();
                return Ok(Duration::ZERO);
            }
            AttemptError::NotReached { detail, untrusted: true } => {
                if self.shared.record_rejection(&mut state.rejections, picked) {
                    return Err(Error::Untrusted(detail));
                }
            }
            AttemptError::Refused { .. } => state.rejections.restart_timer(),
            AttemptError::NotReached { .. } | AttemptError::Lost(_) => {}
        }
        tracing::debug!(server = %picked.address(), problem = ?state.last_error, "attempt failed, trying another server");
        self.shared.servers.fail_over(picked);
        state.failures += 1;
        let is_round_complete = state.failures.is_multiple_of(self.shared.servers.len());
        if is_round_complete {
            self.shared.all_servers_failed.notify_one();
        }
        Ok(if is_round_complete {
            state.backoff.next_delay(&*self.shared.clock)
        } else {
            Duration::ZERO
        })
    }

    /// Returns the delay after an overload. Honors the server's retry-after time, and without one
    /// moves to another server. Retries are limited by the budget, because unlimited ones would
    /// feed the overload.
    fn overload_delay(
        &mut self,
        picked: &PickedServer,
        error: Error,
        retry_after: Duration,
    ) -> Result<Duration, Error> {
        if !self.shared.retries.try_withdraw() {
            return Err(error);
        }
        let backoff = self.state.backoff.next_delay(&*self.shared.clock);
        if retry_after.is_zero() {
            self.shared.servers.fail_over(picked);
            return Ok(backoff);
        }
        // Add jitter, so that clients rejected together do not retry together.
        let jitter_max = u64::try_from(retry_after.as_micros() / 2).unwrap_or(u64::MAX).max(1);
        Ok(backoff
            .max(retry_after + Duration::from_micros(self.shared.clock.random_u64() % jitter_max)))
    }
}

impl RetryState {
    fn into_failure(self, waited: Duration) -> CallFailed {
        let mut detail = self.last_error.unwrap_or_default();
        detail.message = match detail.message.as_str() {
            "" => format!("no server answered within {waited:?}"),
            message => {
                format!("no server could answer within {waited:?}; the last problem: {message}")
            }
        };
        let error = if self.is_outcome_unknown {
            Error::Timeout(detail)
        } else {
            Error::Unavailable(detail)
        };
        CallFailed { error, is_outcome_unknown: self.is_outcome_unknown }
    }
}
