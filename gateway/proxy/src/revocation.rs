//! Aborts request and response bodies when the caller's access is revoked.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use axum::{BoxError, body::Body};
use bytes::Bytes;
use futures_util::future::{BoxFuture, Shared};
use http_body::{Frame, SizeHint};

use super::Failure;

/// Resolves when a request's access is revoked. Each clone can be awaited once.
pub(super) type Revoked = Shared<BoxFuture<'static, ()>>;

/// Waits for revocation. Never resolves for a request whose access cannot be revoked.
pub(super) async fn wait(revoked: Option<Revoked>) {
    match revoked {
        Some(revoked) => revoked.await,
        None => std::future::pending().await,
    }
}

/// Wraps a body so that it fails when access is revoked.
pub(super) fn guard(body: Body, revoked: Option<&Revoked>) -> Body {
    match revoked {
        Some(revoked) if !http_body::Body::is_end_stream(&body) => {
            Body::new(Guarded { body, revoked: Some(revoked.clone()) })
        }
        _ => body,
    }
}

struct Guarded {
    body: Body,
    /// `None` once it has resolved.
    revoked: Option<Revoked>,
}

impl http_body::Body for Guarded {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.revoked.as_mut().is_none_or(|revoked| Pin::new(revoked).poll(cx).is_ready()) {
            self.revoked = None;
            return Poll::Ready(Some(Err(Failure::Forbidden.into())));
        }
        Pin::new(&mut self.body).poll_frame(cx).map_err(axum::Error::into_inner)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
