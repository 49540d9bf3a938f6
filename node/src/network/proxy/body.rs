//! Streams the body of a request or response through the proxy.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use boss_base::tls::Slot;
use bytes::Bytes;
use http::Version;
use hyper::body::{Body, Frame, Incoming, SizeHint};

use super::inject::Redactions;

/// A body with redacted trailers, which fails if its sender aborts it.
pub(super) struct ForwardedBody {
    body: Incoming,
    version: Version,
    redactions: Redactions,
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
        Self { body, version, redactions, _slot: slot }
    }
}

impl Body for ForwardedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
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
