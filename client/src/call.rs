//! One call over many attempts: which server, how long, again or not. Knows no method.

use std::{sync::Arc, time::Duration};

use boss_base::backoff::Backoff;
use tonic::{Request, Response, Status};

use crate::{
    Deadlines, Error,
    client::Shared,
    credential_errors::Refusals,
    error::{Detail, Failed},
    servers::{Connection, Picked, Usage},
};

/// After a whole round of servers has failed, the next round waits this long at first.
pub(crate) const ROUND_DELAY_MIN: Duration = Duration::from_millis(20);
/// And this long at last: an election takes less.
pub(crate) const ROUND_DELAY_MAX: Duration = Duration::from_millis(500);

/// What the answer is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    /// One message: servers may stop working on it when its time is over.
    Message,
    /// A stream: only its opening has a deadline.
    Stream,
}

impl Answer {
    fn usage(self) -> Usage {
        match self {
            Self::Message => Usage::Call,
            Self::Stream => Usage::Receiving,
        }
    }
}

/// A call that gave nothing.
#[derive(Debug)]
pub(crate) struct CallFailed {
    pub(crate) error: Error,
    /// Some attempt may have been done.
    pub(crate) lost: bool,
}

impl CallFailed {
    /// For whoever wanted something written.
    pub(crate) fn into_error_of_write(self) -> Error {
        if self.lost { self.error.after_lost_attempt() } else { self.error }
    }
}

/// One call.
pub(crate) struct Call<'a> {
    shared: &'a Arc<Shared>,
    deadlines: Deadlines,
    answer: Answer,
    progress: Progress,
}

/// What is known after some attempts.
struct Progress {
    backoff: Backoff,
    failures: usize,
    /// Of the credential by clocks, and of trust, whoever lacks it: when the cluster means it, waiting will not help.
    refusals: Refusals,
    /// Generation of the certificates and authorities that the last attempt went by.
    tried: u64,
    lost: bool,
    renewed: bool,
    last: Option<Detail>,
}

impl<'a> Call<'a> {
    pub(crate) fn new(shared: &'a Arc<Shared>, deadlines: Deadlines, answer: Answer) -> Self {
        let deadlines =
            Deadlines { attempt: shared.servers.stretch(deadlines.attempt), ..deadlines };
        let progress = Progress {
            backoff: Backoff::new(ROUND_DELAY_MIN, ROUND_DELAY_MAX),
            failures: 0,
            refusals: Refusals::new(deadlines.overall),
            tried: 0,
            lost: false,
            renewed: false,
            last: None,
        };
        Self { shared, deadlines, answer, progress }
    }

    /// Sends `message` until some server answers or time is over. Writes carry their request id in the message,
    /// so that it is the same in each attempt.
    pub(crate) async fn run<M, R, F, Fut>(mut self, message: M, send: F) -> Result<R, CallFailed>
    where
        M: Clone,
        F: Fn(Connection, Request<M>) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        let overall = self.deadlines.overall;
        // Boxed: a tonic call is some 20 KiB of state, which would be part of every caller's own future.
        match tokio::time::timeout(overall, Box::pin(self.attempts(&message, &send))).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => Err(CallFailed { error, lost: self.progress.lost }),
            Err(_elapsed) => Err(self.progress.into_failure(overall)),
        }
    }

    async fn attempts<M, R, F, Fut>(&mut self, message: &M, send: &F) -> Result<R, Error>
    where
        M: Clone,
        F: Fn(Connection, Request<M>) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        loop {
            self.shared.servers.pause.over().await;
            let mut picked = self.shared.servers.pick(self.answer.usage());
            let failed = match self.attempt(&mut picked, message.clone(), send).await {
                Ok(answer) => return Ok(answer),
                Err(failed) => failed,
            };
            let delay = self.handle_failure(&picked, failed)?;
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
        }
    }

    async fn attempt<M, R, F, Fut>(
        &mut self,
        picked: &mut Picked,
        message: M,
        send: &F,
    ) -> Result<R, Failed>
    where
        F: Fn(Connection, Request<M>) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        self.progress.tried = self.shared.shown.generation();
        let mut request = Request::new(message);
        picked.sign(&self.shared.shown, &mut request);
        if self.answer == Answer::Message {
            request.set_timeout(self.deadlines.attempt);
        }
        // Set before the wait: when the overall deadline cuts it off, the request may have been sent.
        let lost_before = std::mem::replace(&mut self.progress.lost, true);
        let answer =
            tokio::time::timeout(self.deadlines.attempt, send(picked.connection(), request)).await;
        let failed = match answer {
            Ok(Ok(answer)) => {
                self.shared.retries.earn();
                self.shared.warn_of(answer.metadata());
                return Ok(answer.into_inner());
            }
            Ok(Err(status)) => {
                self.shared.warn_of(status.metadata());
                picked.judge(&status)
            }
            Err(_elapsed) => {
                let waited = self.deadlines.attempt;
                Failed::Lost(Detail::new(format!(
                    "{} did not answer within {waited:?}",
                    picked.address()
                )))
            }
        };
        self.progress.lost = lost_before || matches!(failed, Failed::Lost(_));
        Err(failed)
    }

    /// How long to wait before the next attempt; an error when there should be none.
    fn handle_failure(&mut self, picked: &Picked, failed: Failed) -> Result<Duration, Error> {
        let progress = &mut self.progress;
        progress.last = Some(failed.detail().clone());
        match failed {
            Failed::Refused { error: Error::Unauthenticated(detail), retry, .. } => {
                // Only once: a newer credential that is refused too will not get better.
                if !progress.renewed && self.shared.has_newer_than(picked) {
                    progress.renewed = true;
                    progress.refusals.forget();
                    return Ok(Duration::ZERO);
                }
                // The clock of one server may be wrong, not those of all.
                if !retry || self.shared.is_refused(&mut progress.refusals, picked) {
                    return Err(Error::Unauthenticated(detail));
                }
            }
            Failed::Refused { error, retry: false, .. } => return Err(error),
            Failed::Refused { error: error @ Error::Overloaded(_), after, .. } => {
                progress.refusals.doubt();
                return self.wait_out_overload(picked, error, after);
            }
            // An authority may have taken the place of another one since the files were read.
            Failed::NotReached { untrusted: true, .. }
                if self.shared.shown.believe_anew(progress.tried) =>
            {
                progress.refusals.forget();
                return Ok(Duration::ZERO);
            }
            Failed::NotReached { detail, untrusted: true } => {
                if self.shared.is_refused(&mut progress.refusals, picked) {
                    return Err(Error::Untrusted(detail));
                }
            }
            Failed::Refused { .. } => progress.refusals.doubt(),
            Failed::NotReached { .. } | Failed::Lost(_) => {}
        }
        tracing::debug!(server = %picked.address(), problem = ?progress.last, "attempt failed, trying another server");
        self.shared.servers.leave(picked);
        progress.failures += 1;
        let round_is_over = progress.failures.is_multiple_of(self.shared.servers.len());
        if round_is_over {
            self.shared.trouble.notify_one();
        }
        Ok(if round_is_over {
            progress.backoff.next_delay(&*self.shared.clock)
        } else {
            Duration::ZERO
        })
    }

    /// An overloaded server knows best when it has room. Who is told no moment asks another server, as for any refusal;
    /// and nobody asks again for ever, because that is what overloads are made of.
    fn wait_out_overload(
        &mut self,
        picked: &Picked,
        error: Error,
        after: Duration,
    ) -> Result<Duration, Error> {
        if !self.shared.retries.spend() {
            return Err(error);
        }
        let own = self.progress.backoff.next_delay(&*self.shared.clock);
        if after.is_zero() {
            self.shared.servers.leave(picked);
            return Ok(own);
        }
        // Those who were refused together must not come back together.
        let spread = u64::try_from(after.as_micros() / 2).unwrap_or(u64::MAX).max(1);
        Ok(own.max(after + Duration::from_micros(self.shared.clock.random_u64() % spread)))
    }
}

impl Progress {
    fn into_failure(self, waited: Duration) -> CallFailed {
        let mut detail = self.last.unwrap_or_default();
        detail.message = match detail.message.as_str() {
            "" => format!("no server answered within {waited:?}"),
            message => {
                format!("no server could answer within {waited:?}; the last problem: {message}")
            }
        };
        let error = if self.lost { Error::Timeout(detail) } else { Error::Unavailable(detail) };
        CallFailed { error, lost: self.lost }
    }
}
