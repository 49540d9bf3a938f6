//! Ends a streaming response when the caller's credential expires or is revoked.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use axum::body::HttpBody;
use boss_server_access::error::{Error, status};
use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body::{Frame, SizeHint};
use tonic::{Status, body::Body};

/// A future that resolves with the error that ends the stream.
pub(super) type EndSignal = Pin<Box<dyn Future<Output = Error> + Send>>;

/// Wraps a response so that its body ends when `end` resolves.
pub(super) fn end_on(end: EndSignal, response: Response<Body>) -> Response<Body> {
    response.map(|body| Body::new(ExpiringBody { body: Some(body), end }))
}

struct ExpiringBody {
    /// Dropped when the stream is ended, which cancels the service behind it.
    body: Option<Body>,
    end: EndSignal,
}

impl HttpBody for ExpiringBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        if let Poll::Ready(error) = this.end.as_mut().poll(cx) {
            this.body = None;
            return Poll::Ready(Some(Ok(Frame::trailers(trailers(&error)))));
        }
        Pin::new(body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(SizeHint::default, HttpBody::size_hint)
    }
}

fn trailers(error: &Error) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    // Details that are invalid in a header are omitted; the code is always valid.
    let _ = status::to_status(error).add_header(&mut trailers);
    trailers
}

#[cfg(test)]
mod tests {
    use boss_server_access::auth;
    use tokio::sync::oneshot;

    use super::*;

    struct PendingBody;

    impl HttpBody for PendingBody {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Pending
        }
    }

    async fn next(body: &mut Body) -> Option<Frame<Bytes>> {
        std::future::poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await.map(Result::unwrap)
    }

    #[tokio::test]
    async fn a_stream_ends_with_the_reason_when_its_credential_does() {
        let (end, ended) = oneshot::channel::<()>();
        let expiry = Box::pin(async move {
            ended.await.unwrap();
            auth::Error::Expired(auth::Method::Token).into()
        });
        let mut body = end_on(expiry, Response::new(Body::new(PendingBody))).into_body();
        assert!(futures_util::poll!(Box::pin(next(&mut body))).is_pending());
        end.send(()).unwrap();
        let trailers = next(&mut body).await.unwrap().into_trailers().unwrap();
        assert_eq!(trailers.get("grpc-status").unwrap(), "16");
        assert!(next(&mut body).await.is_none(), "nothing comes after the end");
    }

    #[tokio::test]
    async fn a_stream_that_completes_first_is_unchanged() {
        let body = Body::new("all".to_owned());
        let mut body = end_on(Box::pin(std::future::pending()), Response::new(body)).into_body();
        assert_eq!(next(&mut body).await.unwrap().into_data().unwrap(), "all");
        assert!(next(&mut body).await.is_none());
    }
}
