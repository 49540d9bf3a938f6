//! Streams the body of a request or response through the proxy.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{Request, StatusCode, Version};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::sync::Notify;

use super::{inject::Redactions, slots::Slot};

/// How long to wait for `100 Continue`, which a host need not send.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(2);

/// A body with redacted trailers, which fails if its sender aborts it.
pub(super) struct ForwardedBody {
    body: Incoming,
    version: Version,
    redactions: Redactions,
    /// The body is not read until this is ready.
    hold: Option<BoxFuture<'static, ()>>,
    /// A request counts against the pod's limit until its response ends.
    _slot: Option<Slot>,
}

impl ForwardedBody {
    /// Wraps a body that is received over this version of HTTP.
    pub(super) fn new(
        body: Incoming,
        version: Version,
        redactions: Redactions,
        slot: Option<Slot>,
    ) -> Self {
        Self { body, version, redactions, hold: None, _slot: slot }
    }

    /// Lets the host answer a request with `Expect: 100-continue`. The first read of the body sends
    /// `100 Continue` to the pod.
    pub(super) fn hold_until_continue(request: &mut Request<Self>) {
        let continued = Arc::new(Notify::new());
        let notify = Arc::clone(&continued);
        hyper::ext::on_informational(request, move |response| {
            if response.status() == StatusCode::CONTINUE {
                notify.notify_one();
            }
        });
        request.body_mut().hold = Some(Box::pin(async move {
            let _ = tokio::time::timeout(CONTINUE_TIMEOUT, continued.notified()).await;
        }));
    }
}

impl Body for ForwardedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let Some(hold) = &mut self.hold {
            ready!(hold.poll_unpin(context));
            self.hold = None;
        }
        let next = ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(match next {
            Some(Ok(mut frame)) => {
                if let Some(trailers) = frame.trailers_mut() {
                    self.redactions.apply(trailers);
                }
                Some(Ok(frame))
            }
            Some(Err(error)) => Some(Err(io::Error::other(error))),
            // hyper reports a reset with NO_ERROR as the end of the body, even without END_STREAM.
            None if self.version == Version::HTTP_2 && !self.body.is_end_stream() => {
                Some(Err(io::ErrorKind::UnexpectedEof.into()))
            }
            None => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
