//! Limits the unread bytes of responses with many or large objects. A page of a list uses memory
//! until its last byte is sent, long after its flow control slot is released.

use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll},
};

use axum::body::HttpBody;
use boss_base::shares::{Limits, Share, Shares};
use boss_proto::limits::{
    MESSAGE_BYTES_MAX, OBJECT_BYTES_MAX, UNREAD_BYTES_MAX, UNREAD_BYTES_PER_SUBJECT_MAX,
};
use boss_server_access::error::{Error, write};
use bytes::Bytes;
use http::Response;
use http_body::Frame;
use tonic::{Status, body::Body};

const GET: &str = "/boss.v1.Registry/Get";
const LIST: &str = "/boss.v1.Registry/List";
const PATCH: &str = "/boss.v1.Registry/Patch";
const APPLY: &str = "/boss.v1.Registry/Apply";
const TXN: &str = "/boss.v1.Registry/Txn";
const FORK: &str = "/boss.v1.Sandboxes/Fork";

/// The limits. The guaranteed share lets a caller that reads its responses one by one always
/// receive the next.
const LIMITS: Limits = Limits {
    per_subject: UNREAD_BYTES_PER_SUBJECT_MAX,
    total: UNREAD_BYTES_MAX,
    guaranteed: MESSAGE_BYTES_MAX,
};

/// The unread responses on one server. Clones share the budget.
#[derive(Clone)]
pub(super) struct UnreadResponses(Shares);

/// The budget for the response to one request.
pub(super) struct ResponseBudget {
    method: &'static str,
    share: Share,
}

impl UnreadResponses {
    pub(super) fn new() -> Self {
        Self(Shares::new(LIMITS))
    }

    /// Returns the subject's budget, if the method's response can be much larger than its request.
    pub(super) fn budget_for(&self, method: &'static str, subject: &str) -> Option<ResponseBudget> {
        [GET, LIST, PATCH, APPLY, TXN, FORK]
            .contains(&method)
            .then(|| ResponseBudget { method, share: self.0.share_for(subject) })
    }
}

impl ResponseBudget {
    /// Charges the response to the budget until its last byte is sent or it is dropped.
    pub(super) async fn charge(
        mut self,
        response: Response<Body>,
    ) -> Result<Response<Body>, Error> {
        let (parts, mut rest) = response.into_parts();
        // Polling encodes the message, which arrives as a single frame.
        let mut first = poll_fn(|cx| Pin::new(&mut rest).poll_frame(cx)).await;
        let message = match &first {
            Some(Ok(frame)) => frame.data_ref().cloned(),
            _ => None,
        };
        // A response no larger than an ordinary object is not charged, because any write can return
        // a response of that size.
        if let Some(message) = message.filter(|message| message.len() > OBJECT_BYTES_MAX) {
            if !self.share.grow_to(message.len()) {
                return Err(self.refusal());
            }
            first = Some(Ok(Frame::data(Bytes::from_owner(ChargedMessage {
                message,
                _share: self.share,
            }))));
        }
        Ok(Response::from_parts(parts, Body::new(PrefetchedBody { first, rest })))
    }

    fn refusal(&self) -> Error {
        if ![GET, LIST].contains(&self.method) {
            // The write may already be committed, so report its outcome as unknown.
            return write::Error::Unknown { retryable: false }.into();
        }
        let problem = format!(
            "unread responses have reached the limit of {UNREAD_BYTES_PER_SUBJECT_MAX} bytes per caller or {UNREAD_BYTES_MAX} bytes in total on this server: read them first, or use another server"
        );
        Error::Exhausted(problem)
    }
}

/// A message with its share of the budget, so that the connection releases both together.
struct ChargedMessage {
    message: Bytes,
    _share: Share,
}

impl AsRef<[u8]> for ChargedMessage {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}

/// A response body whose first frame has already been read.
struct PrefetchedBody {
    first: Option<Result<Frame<Bytes>, Status>>,
    rest: Body,
}

impl HttpBody for PrefetchedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(first)),
            None => Pin::new(&mut self.rest).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use boss_server_access::error::write;

    use super::*;

    #[tokio::test]
    async fn without_a_budget_small_responses_pass_and_no_write_is_reported_as_failed() {
        let full = UnreadResponses(Shares::new(Limits { per_subject: 0, total: 0, guaranteed: 0 }));
        let respond = async |method, bytes| {
            let budget =
                full.budget_for(method, "ann").expect("the method can return many objects");
            budget.charge(Response::new(Body::new("x".repeat(bytes)))).await.map(drop)
        };
        for method in [LIST, TXN] {
            assert_eq!(respond(method, OBJECT_BYTES_MAX).await, Ok(()));
        }
        for method in [GET, LIST] {
            let refused = respond(method, OBJECT_BYTES_MAX + 1).await;
            assert!(matches!(refused, Err(Error::Exhausted(_))), "{refused:?}");
        }
        let unknown = write::Error::Unknown { retryable: false };
        for method in [PATCH, APPLY, TXN] {
            assert_eq!(respond(method, OBJECT_BYTES_MAX + 1).await, Err(unknown.clone().into()));
        }
        assert!(full.budget_for("/boss.v1.Registry/Create", "ann").is_none());
    }
}
