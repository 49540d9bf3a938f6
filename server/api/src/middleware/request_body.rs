//! Buffers the whole body of a single-message request before it takes a flow control slot, so that
//! a caller who never sends the body cannot block other requests. The body is not parsed.

use std::{
    collections::VecDeque,
    future::poll_fn,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::body::HttpBody;
use boss_base::shares::{Limits, Share, Shares};
use boss_proto::limits::{
    MESSAGE_WAIT_MAX, QUEUED_PER_SUBJECT_MAX, REQUEST_BYTES_MAX, WAITING_BYTES_MAX,
    WAITING_BYTES_PER_SUBJECT_MAX,
};
use boss_server_access::{auth::Identity, error::Error};
use bytes::Bytes;
use http::{Extensions, Request};
use http_body::Frame;
use tonic::{Status, body::Body};

use super::{message_size, source};

/// The largest message, including its gRPC frame header.
const BYTES_MAX: usize = REQUEST_BYTES_MAX + 5;
/// The minimum size charged for a chunk, because it keeps its whole read buffer alive.
const CHUNK_BYTES_MIN: usize = 16 * 1024;

/// The buffer limits. The guaranteed share is twice the largest message, which may arrive in partly
/// filled chunks.
const LIMITS: Limits = Limits {
    per_subject: WAITING_BYTES_PER_SUBJECT_MAX,
    total: WAITING_BYTES_MAX,
    guaranteed: 2 * REQUEST_BYTES_MAX,
};

/// The buffer limits for unauthenticated callers. They send only short health, join and login
/// requests, and may have many addresses.
const UNAUTHENTICATED_LIMITS: Limits = Limits { guaranteed: 2 * CHUNK_BYTES_MIN, ..LIMITS };

// Every small request that fits into the queue must also fit into the buffer budget.
const _: () =
    assert!(QUEUED_PER_SUBJECT_MAX * CHUNK_BYTES_MIN * 2 <= WAITING_BYTES_PER_SUBJECT_MAX);

/// The request bodies buffered on one server. Clones share the budgets.
#[derive(Clone)]
pub(super) struct RequestBodies(Arc<Budgets>);

struct Budgets {
    authenticated: Shares,
    /// A separate budget, so that unauthenticated callers cannot starve authenticated callers.
    unauthenticated: Shares,
    timeout: Duration,
}

impl RequestBodies {
    pub(super) fn new() -> Self {
        Self::with_timeout(MESSAGE_WAIT_MAX)
    }

    fn with_timeout(timeout: Duration) -> Self {
        let authenticated = Shares::new(LIMITS);
        let unauthenticated = Shares::new(UNAUTHENTICATED_LIMITS);
        Self(Arc::new(Budgets { authenticated, unauthenticated, timeout }))
    }

    /// Waits until the whole body has arrived. Returns its reservation, which the request holds
    /// until it has a slot.
    pub(super) async fn buffer(&self, request: &mut Request<Body>) -> Result<Option<Share>, Error> {
        let mut message = PartialMessage::new(mem::take(request.body_mut()));
        let first_poll = poll_fn(|cx| Poll::Ready(message.poll(cx))).await;
        let reservation = match first_poll {
            // Most bodies arrive with their headers in one chunk, and need neither a timer nor a
            // reservation.
            Poll::Ready(result) if message.chunks.rest.is_empty() => {
                result?;
                None
            }
            _ => {
                let reservation = self.reservation_for(request.extensions());
                Some(self.wait(&mut message, reservation).await?)
            }
        };
        *request.body_mut() = Body::new(message.chunks);
        Ok(reservation)
    }

    async fn wait(
        &self,
        message: &mut PartialMessage,
        mut reservation: Share,
    ) -> Result<Share, Error> {
        let body_received = poll_fn(|cx| {
            let result = message.poll(cx);
            let is_refused = matches!(result, Poll::Ready(Err(_)));
            if is_refused || reservation.grow_to(message.charged_bytes.max(CHUNK_BYTES_MIN)) {
                result
            } else {
                Poll::Ready(Err(budget_exhausted()))
            }
        });
        tokio::time::timeout(self.0.timeout, body_received)
            .await
            .unwrap_or_else(|_elapsed| Err(self.timeout_error()))?;
        Ok(reservation)
    }

    fn reservation_for(&self, extensions: &Extensions) -> Share {
        match extensions.get::<Arc<Identity>>() {
            Some(identity) => self.0.authenticated.share_for(&identity.uid),
            None => self.0.unauthenticated.share_for(&source(extensions).to_string()),
        }
    }

    fn timeout_error(&self) -> Error {
        let problem = format!(
            "the request body did not arrive within {} s of its headers; the request was not processed",
            self.0.timeout.as_secs()
        );
        Error::Unavailable(problem)
    }
}

fn budget_exhausted() -> Error {
    let problem = "your other requests that are waiting at this server have used up your buffer space: send fewer at once, or use another server";
    Error::Exhausted(problem.to_owned())
}

/// A partially received message.
struct PartialMessage {
    body: Body,
    chunks: Chunks,
    /// The number of payload bytes received.
    bytes: usize,
    /// The memory charged for the chunks.
    charged_bytes: usize,
    is_complete: bool,
}

impl PartialMessage {
    fn new(body: Body) -> Self {
        Self { body, chunks: Chunks::default(), bytes: 0, charged_bytes: 0, is_complete: false }
    }

    /// Reads the available chunks. Ready when the body has ended or is too large.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        while !self.is_complete {
            if self.bytes > BYTES_MAX {
                return Poll::Ready(Err(message_size::too_large()));
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(chunk) => self.add(chunk),
                None => self.is_complete = true,
            }
        }
        Poll::Ready(Ok(()))
    }

    fn add(&mut self, chunk: Chunk) {
        let bytes = chunk.as_ref().ok().and_then(Frame::data_ref).map(Bytes::len);
        // The end of a body often arrives as a separate empty chunk.
        if bytes == Some(0) {
            return;
        }
        // The error is passed on to the service, which reports it.
        self.is_complete = chunk.is_err();
        self.bytes += bytes.unwrap_or_default();
        self.charged_bytes += bytes.unwrap_or_default().max(CHUNK_BYTES_MIN);
        self.chunks.push(chunk);
    }
}

type Chunk = Result<Frame<Bytes>, Status>;

/// The buffered chunks, replayed as a body. The usual single chunk needs no allocation.
#[derive(Default)]
struct Chunks {
    first: Option<Chunk>,
    rest: VecDeque<Chunk>,
}

impl Chunks {
    fn push(&mut self, chunk: Chunk) {
        if self.first.is_none() {
            self.first = Some(chunk);
        } else {
            self.rest.push_back(chunk);
        }
    }
}

impl HttpBody for Chunks {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Chunk>> {
        let first = self.first.take();
        Poll::Ready(first.or_else(|| self.rest.pop_front()))
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_empty()
    }
}

#[cfg(test)]
mod tests;
