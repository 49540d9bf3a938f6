//! Bounds what callers leave unread of answers with many or large objects: a page of a list takes memory until the last of its bytes
//! is sent, long after its turn. Knows no object, and does not look at the answers of other methods.

use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll},
};

use axum::body::HttpBody;
use boss_base::shares::{Bounds, Share, Shares};
use boss_proto::limits::{
    MESSAGE_BYTES_MAX, OBJECT_BYTES_MAX, UNREAD_BYTES_MAX, UNREAD_BYTES_PER_SUBJECT_MAX,
};
use bytes::Bytes;
use http::Response;
use http_body::Frame;
use tonic::{Status, body::Body};

use super::Error;
use crate::writes;

const GET: &str = "/boss.v1.Registry/Get";
const LIST: &str = "/boss.v1.Registry/List";
const PATCH: &str = "/boss.v1.Registry/Patch";
const APPLY: &str = "/boss.v1.Registry/Apply";
const TXN: &str = "/boss.v1.Registry/Txn";

/// Whoever reads one answer after the other always has room for the next.
const BOUNDS: Bounds = Bounds {
    of_one: UNREAD_BYTES_PER_SUBJECT_MAX,
    in_all: UNREAD_BYTES_MAX,
    always: MESSAGE_BYTES_MAX,
};

/// What callers have not read yet on one server. Clones share the room.
#[derive(Clone)]
pub(super) struct Answers(Shares);

/// The room for the answer to one call.
pub(super) struct Room {
    method: &'static str,
    share: Share,
}

impl Answers {
    pub(super) fn new() -> Self {
        Self(Shares::new(BOUNDS))
    }

    /// Where the answer to the subject's call needs room, if it may be much larger than the request.
    pub(super) fn room_for(&self, method: &'static str, subject: &str) -> Option<Room> {
        [GET, LIST, PATCH, APPLY, TXN]
            .contains(&method)
            .then(|| Room { method, share: self.0.of(subject) })
    }
}

impl Room {
    /// The answer, which has the room until the last of its bytes is sent or nobody wants them any more.
    pub(super) async fn hold(mut self, response: Response<Body>) -> Result<Response<Body>, Error> {
        let (parts, mut rest) = response.into_parts();
        // Only here its message is encoded. The whole of it comes in one piece.
        let mut first = poll_fn(|cx| Pin::new(&mut rest).poll_frame(cx)).await;
        let message = match &first {
            Some(Ok(frame)) => frame.data_ref().cloned(),
            _ => None,
        };
        // What is no larger than an ordinary object costs nothing: any write may leave as much.
        if let Some(message) = message.filter(|message| message.len() > OBJECT_BYTES_MAX) {
            if !self.share.grow_to(message.len()) {
                return Err(self.refusal());
            }
            first =
                Some(Ok(Frame::data(Bytes::from_owner(Counted { message, _share: self.share }))));
        }
        Ok(Response::from_parts(parts, Body::new(Begun { first, rest })))
    }

    fn refusal(&self) -> Error {
        if ![GET, LIST].contains(&self.method) {
            // What it writes is written.
            return writes::Error::Unknown { retryable: false }.into();
        }
        let problem = format!(
            "answers that you have not read yet take {UNREAD_BYTES_PER_SUBJECT_MAX} bytes at this server, or those of all \
             callers {UNREAD_BYTES_MAX}, which is the limit: read them first, or ask another server"
        );
        Error::Exhausted(problem)
    }
}

/// A message with the room that it takes: the connection lets go of both together.
struct Counted {
    message: Bytes,
    _share: Share,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}

/// An answer whose first piece is there already.
struct Begun {
    first: Option<Result<Frame<Bytes>, Status>>,
    rest: Body,
}

impl HttpBody for Begun {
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
    use super::*;

    #[tokio::test]
    async fn without_room_small_answers_pass_and_no_transaction_is_told_as_not_done() {
        let full = Answers(Shares::new(Bounds { of_one: 0, in_all: 0, always: 0 }));
        let answer = async |method, bytes| {
            let room = full.room_for(method, "ann").expect("it may show many objects");
            room.hold(Response::new(Body::new("x".repeat(bytes)))).await.map(drop)
        };
        for method in [LIST, TXN] {
            assert_eq!(answer(method, OBJECT_BYTES_MAX).await, Ok(()));
        }
        for method in [GET, LIST] {
            let refused = answer(method, OBJECT_BYTES_MAX + 1).await;
            assert!(matches!(refused, Err(Error::Exhausted(_))), "{refused:?}");
        }
        let unknown = writes::Error::Unknown { retryable: false };
        for method in [PATCH, APPLY, TXN] {
            assert_eq!(answer(method, OBJECT_BYTES_MAX + 1).await, Err(unknown.clone().into()));
        }
        assert!(full.room_for("/boss.v1.Registry/Create", "ann").is_none());
    }
}
