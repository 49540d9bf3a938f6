//! Streams on connections of their own: the session only says that there is one, and the agent dials for it. HTTP/2 stops
//! whoever sends what nobody reads, and nothing else travels there.

use std::{sync::Arc, time::Duration};

use boss_base::sealing;
use boss_proto::{
    ids::ServerId,
    v1::{OpenStream, StreamAnswer, StreamEnd, StreamFrame, stream_frame::Body, to_node},
};
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::sync::oneshot;
use tonic::{Status, Streaming};

use super::{
    Input, Output, Wanted,
    table::{Called, Opened, Refused, SECRET_LEN, Streams, Way, session_ended},
};
use crate::{error::Error, sessions::table::Session};

/// For the agent to dial: twice, if the first address leads to somebody else.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// This server, as an agent dials it.
pub(super) struct Here {
    pub(super) id: ServerId,
    /// Of its API.
    pub(super) address: String,
}

/// What an agent did that was called.
pub(super) enum Outcome {
    /// It answered.
    Answered(Output),
    /// It does not reach this server a second time.
    NotReached(Input),
}

impl Session {
    /// Has the agent dial for a stream.
    pub(super) async fn call(
        &self,
        wanted: &Wanted,
        input: Input,
        here: Here,
    ) -> Result<Outcome, Error> {
        let secret = sealing::random::<SECRET_LEN>()
            .map_err(|error| Error::Unavailable(error.to_string()))?;
        let (caller, mut answered) = oneshot::channel();
        let way = Way::Called(Called { secret, input, caller });
        let opened = self.register(wanted, way).await?;
        let order = OpenStream {
            stream_id: opened.id,
            secret: Bytes::copy_from_slice(&secret),
            server_id: here.id.0,
            server_address: here.address,
            start: Some(wanted.start.clone()),
        };
        self.order(to_node::Body::OpenStream(order)).await?;
        let answer = tokio::time::timeout(ANSWER_MAX, &mut answered).await.or_else(|elapsed| {
            // An agent that was let in at this very moment starts the program, so the caller must not be told to try again.
            answered.close();
            answered.try_recv().map(Ok).map_err(|_| elapsed)
        });
        match answer {
            Ok(Ok(Ok(frames))) => Ok(Outcome::Answered(messages(frames, opened))),
            Ok(Ok(Err(Refused { end: StreamEnd { not_reached: true, error, .. }, input }))) => {
                tracing::warn!(problem = error, "a node cannot dial for a stream");
                Ok(Outcome::NotReached(input))
            }
            Ok(Ok(Err(Refused { end, .. }))) => Err(Error::NodeRefused(end.error)),
            Ok(Err(_closed)) => Err(session_ended()),
            Err(_elapsed) => Err(Error::Unavailable(format!(
                "the node did not open a connection for it within {ANSWER_MAX:?}; try again"
            ))),
        }
    }
}

impl Streams {
    /// What the agent is sent that has dialled: all that there is to say, and then nothing until the stream is closed.
    pub(in crate::sessions) fn welcome(
        self: &Arc<Self>,
        answer: &StreamAnswer,
        frames: Streaming<StreamFrame>,
    ) -> Result<BoxStream<'static, Result<StreamFrame, Status>>, Error> {
        let (input, open) = self.answer(answer, frames)?;
        let frames = input.map(|message| Ok(StreamFrame { body: Some(Body::Message(message)) }));
        Ok(frames.chain(stream::pending()).take_until(open.cancelled_owned()).boxed())
    }
}

fn messages(frames: Streaming<StreamFrame>, opened: Opened) -> Output {
    let messages = stream::unfold(Some((frames, opened)), |open| async move {
        let (mut frames, mut opened) = open?;
        match next(&mut frames, &mut opened).await {
            Ok(message) => Some((Ok(message?), Some((frames, opened)))),
            Err(error) => Some((Err(error.into()), None)),
        }
    });
    messages.boxed()
}

/// The next message; `None` when the agent has said all.
async fn next(
    frames: &mut Streaming<StreamFrame>,
    opened: &mut Opened,
) -> Result<Option<Bytes>, Error> {
    let frame = tokio::select! {
        biased;
        reason = &mut opened.reason => return Err(reason.unwrap_or_else(|_| session_ended())),
        frame = frames.message() => frame,
    };
    match frame.ok().flatten().and_then(|frame| frame.body) {
        Some(Body::Message(message)) => Ok(Some(message)),
        Some(Body::End(StreamEnd { error, .. })) => {
            opened.ended();
            if error.is_empty() { Ok(None) } else { Err(Error::NodeRefused(error)) }
        }
        Some(Body::Answer(_)) | None => Err(Error::Unavailable(
            "the node's connection broke before the stream ended; try again".to_owned(),
        )),
    }
}
