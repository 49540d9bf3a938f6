//! Has the one message of a call whole before the call takes a place: who announces a message and never sends it holds
//! up nobody else. Knows no method, and does not look into messages.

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
use boss_base::shares::{Bounds, Share, Shares};
use boss_proto::limits::{
    MESSAGE_WAIT_MAX, QUEUED_PER_SUBJECT_MAX, REQUEST_BYTES_MAX, WAITING_BYTES_MAX,
    WAITING_BYTES_PER_SUBJECT_MAX,
};
use bytes::Bytes;
use http::{Extensions, Request};
use http_body::Frame;
use tonic::{Status, body::Body};

use super::{Error, message_size, source};
use crate::auth::Identity;

/// The largest message, with what gRPC puts before it.
const BYTES_MAX: usize = REQUEST_BYTES_MAX + 5;
/// What a piece of a message takes at least: it keeps the buffer that it was read into.
const PIECE_BYTES_MIN: usize = 16 * 1024;

/// A largest message may come in pieces that are smaller than they could be.
const BOUNDS: Bounds = Bounds {
    of_one: WAITING_BYTES_PER_SUBJECT_MAX,
    in_all: WAITING_BYTES_MAX,
    always: 2 * REQUEST_BYTES_MAX,
};

/// Strangers ask for the health, join or log in, with short messages; and they may have many addresses.
const BOUNDS_OF_STRANGERS: Bounds = Bounds { always: 2 * PIECE_BYTES_MIN, ..BOUNDS };

// Small messages must find room as long as their calls find a place in the queue.
const _: () =
    assert!(QUEUED_PER_SUBJECT_MAX * PIECE_BYTES_MIN * 2 <= WAITING_BYTES_PER_SUBJECT_MAX);

/// The messages that wait on one server. Clones share their room.
#[derive(Clone)]
pub(super) struct Messages(Arc<Rooms>);

struct Rooms {
    known: Shares,
    /// Of its own, so that nobody who is nobody takes the room of those who are known.
    strangers: Shares,
    patience: Duration,
}

impl Messages {
    pub(super) fn new() -> Self {
        Self::waiting_for(MESSAGE_WAIT_MAX)
    }

    fn waiting_for(patience: Duration) -> Self {
        let known = Shares::new(BOUNDS);
        let strangers = Shares::new(BOUNDS_OF_STRANGERS);
        Self(Arc::new(Rooms { known, strangers, patience }))
    }

    /// Waits until the request has its whole message. The call keeps the room that its message takes until it has a place.
    pub(super) async fn complete(
        &self,
        request: &mut Request<Body>,
    ) -> Result<Option<Share>, Error> {
        let mut message = Message::of(mem::take(request.body_mut()));
        let at_once = poll_fn(|cx| Poll::Ready(message.poll(cx))).await;
        let room = match at_once {
            // Most come with their headers and in one piece: they need no timer, and no more room than their call.
            Poll::Ready(whole) if message.pieces.more.is_empty() => {
                whole?;
                None
            }
            _ => {
                let room = self.room_of(request.extensions());
                Some(self.wait(&mut message, room).await?)
            }
        };
        *request.body_mut() = Body::new(message.pieces);
        Ok(room)
    }

    async fn wait(&self, message: &mut Message, mut room: Share) -> Result<Share, Error> {
        let arrives = poll_fn(|cx| {
            let whole = message.poll(cx);
            let is_refused = matches!(whole, Poll::Ready(Err(_)));
            if is_refused || room.grow_to(message.held.max(PIECE_BYTES_MIN)) {
                whole
            } else {
                Poll::Ready(Err(full()))
            }
        });
        tokio::time::timeout(self.0.patience, arrives)
            .await
            .unwrap_or_else(|_elapsed| Err(self.late()))?;
        Ok(room)
    }

    fn room_of(&self, caller: &Extensions) -> Share {
        match caller.get::<Arc<Identity>>() {
            Some(identity) => self.0.known.of(&identity.uid),
            None => self.0.strangers.of(&source(caller).to_string()),
        }
    }

    fn late(&self) -> Error {
        let problem = format!(
            "the message of this call did not come within {} s after its headers, and nothing was done",
            self.0.patience.as_secs()
        );
        Error::Unavailable(problem)
    }
}

fn full() -> Error {
    let problem = "messages of your other calls that wait at this server take all the room that you have: send fewer at \
                   once, or ask another server";
    Error::Exhausted(problem.to_owned())
}

/// A message as far as it has come.
struct Message {
    body: Body,
    pieces: Pieces,
    /// Of the message itself.
    bytes: usize,
    /// What its pieces take.
    held: usize,
    is_whole: bool,
}

impl Message {
    fn of(body: Body) -> Self {
        Self { body, pieces: Pieces::default(), bytes: 0, held: 0, is_whole: false }
    }

    /// Takes what is there; ready when nothing more will come, or the message is too large.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        while !self.is_whole {
            if self.bytes > BYTES_MAX {
                return Poll::Ready(Err(message_size::too_large()));
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(piece) => self.add(piece),
                None => self.is_whole = true,
            }
        }
        Poll::Ready(Ok(()))
    }

    fn add(&mut self, piece: Piece) {
        let bytes = piece.as_ref().ok().and_then(Frame::data_ref).map(Bytes::len);
        // The end of a message often comes by itself, as a piece with nothing in it.
        if bytes == Some(0) {
            return;
        }
        // Whoever reads the message says what is wrong with it.
        self.is_whole = piece.is_err();
        self.bytes += bytes.unwrap_or_default();
        self.held += bytes.unwrap_or_default().max(PIECE_BYTES_MIN);
        self.pieces.push(piece);
    }
}

type Piece = Result<Frame<Bytes>, Status>;

/// What has come of a message, to be read once more. One piece, as most have, needs no memory of its own.
#[derive(Default)]
struct Pieces {
    first: Option<Piece>,
    more: VecDeque<Piece>,
}

impl Pieces {
    fn push(&mut self, piece: Piece) {
        if self.first.is_none() {
            self.first = Some(piece);
        } else {
            self.more.push_back(piece);
        }
    }
}

impl HttpBody for Pieces {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Piece>> {
        let first = self.first.take();
        Poll::Ready(first.or_else(|| self.more.pop_front()))
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.more.is_empty()
    }
}

#[cfg(test)]
mod tests;
