//! Tracks when data last moved, for the idle timeouts of requests and connections.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::time::Instant;

/// How often to check whether the limit has become shorter.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The time of the last activity. Clones share it.
#[derive(Clone)]
pub(super) struct Activity(Arc<Mutex<Instant>>);

impl Activity {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    pub(super) fn touch(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Resolves when the idle time reaches the current value of `limit`.
    pub(super) async fn idle_for(&self, limit: impl Fn() -> Duration) {
        loop {
            let idle = self.0.lock().unwrap_or_else(PoisonError::into_inner).elapsed();
            let remaining = limit().saturating_sub(idle);
            if remaining.is_zero() {
                return;
            }
            tokio::time::sleep(remaining.min(POLL_INTERVAL)).await;
        }
    }
}

/// Wraps a body to call `on_frame` for each frame. The closure's captures live as long as the body.
pub(super) fn observe<B>(body: B, on_frame: impl FnMut() + Send + Unpin + 'static) -> Body
where
    B: http_body::Body<Data = Bytes, Error: Into<axum::BoxError>> + Send + Unpin + 'static,
{
    Body::new(Observed { body, on_frame })
}

struct Observed<B, F> {
    body: B,
    on_frame: F,
}

impl<B: http_body::Body + Unpin, F: FnMut() + Unpin> http_body::Body for Observed<B, F> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        (self.on_frame)();
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
