//! Streams of writes find the leader: here, or over one stream to it. A stream ends when its leader does; its client
//! opens another and sends again what was not answered.

use std::sync::{Arc, OnceLock};

use boss_proto::{
    ids::ServerId,
    peer::v1::{ForwardedStreamWrites, StreamOpening, forwarded_stream_writes::Body},
    v1::{WriteStreamRequest, WriteStreamResponse},
};
use futures_util::{
    Stream, StreamExt, future,
    stream::{self, BoxStream},
};

use super::{Error, LEADER_WAIT, Writes, stream::WriteStream, wire::streamed};
use crate::{
    admission::upgrade::check_before_passing_on, auth::Identity, error::status,
    metric_definitions as metric,
};

type Answers = BoxStream<'static, Result<WriteStreamResponse, Error>>;

impl Writes {
    /// Opens a stream of writes of an authenticated caller, wherever the leader is.
    pub async fn stream(
        &self,
        identity: Arc<Identity>,
        input: impl Stream<Item = Result<WriteStreamRequest, Error>> + Send + Unpin + 'static,
    ) -> Result<Answers, Error> {
        let give_up_at = self.0.clock.monotonic() + LEADER_WAIT;
        loop {
            match self.leader() {
                Some(leader) if leader == self.0.id => {
                    return Ok(WriteStream::new(self.clone(), identity, input)
                        .into_answers()
                        .boxed());
                }
                Some(leader) => return self.forward_stream(leader, identity, input).await,
                None if self.0.clock.monotonic() >= give_up_at => return Err(Error::NoLeader),
                None => self.wait_for_news().await,
            }
        }
    }

    async fn forward_stream(
        &self,
        leader: ServerId,
        identity: Arc<Identity>,
        input: impl Stream<Item = Result<WriteStreamRequest, Error>> + Send + Unpin + 'static,
    ) -> Result<Answers, Error> {
        let mut client = self.0.peers.client(leader).map_err(|_| Error::NoLeader)?;
        metrics::counter!(metric::WRITES_FORWARDED).increment(1);
        let opening = StreamOpening {
            credential: Some(identity.credential.clone()),
            from_server: self.0.id.0,
        };
        let opening = ForwardedStreamWrites { body: Some(Body::Opening(opening)) };
        // A client that breaks off ends its stream: what it sent is done, nothing else can be. It may still listen, and hears
        // why after the last answer.
        let broken: Arc<OnceLock<Error>> = Arc::default();
        let noticed = Arc::clone(&broken);
        let writes = self.clone();
        let input = input.map(move |message| {
            let message = message?;
            writes.check_before_passing_on(&identity, &message)?;
            Ok::<_, Error>(message)
        });
        let writes = input.take_while(move |message| {
            if let Err(problem) = message {
                // Nothing comes after the first one.
                let _ = noticed.set(problem.clone());
            }
            future::ready(message.is_ok())
        });
        let writes = writes.filter_map(|message| future::ready(message.ok()));
        let writes =
            writes.map(|message| ForwardedStreamWrites { body: Some(Body::Writes(message)) });
        let messages = stream::iter([opening]).chain(writes);
        let answers =
            client.write_stream(messages).await.map_err(|status| lost(&status))?.into_inner();
        let answers = answers.map(|answer| answer.map_err(|status| lost(&status)));
        let reason = stream::once(async move { broken.get().cloned() }).filter_map(future::ready);
        Ok(answers.chain(reason.map(Err)).boxed())
    }

    /// A leader of an older build would drop what it does not know.
    fn check_before_passing_on(
        &self,
        identity: &Identity,
        message: &WriteStreamRequest,
    ) -> Result<(), Error> {
        let Some(version) = self.older_rules() else { return Ok(()) };
        message.writes.iter().cloned().try_for_each(|write| {
            Ok(check_before_passing_on(version, identity, &streamed(write)?)?)
        })
    }

    /// The leader's end of a stream that another server passes on: authenticates again, never passes on.
    pub fn handle_forwarded_stream(
        &self,
        opening: StreamOpening,
        input: impl Stream<Item = Result<WriteStreamRequest, Error>> + Send + Unpin + 'static,
    ) -> Result<Answers, Error> {
        let identity = self.who_forwards(&opening.credential.unwrap_or_default())?;
        Ok(WriteStream::new(self.clone(), identity, input).into_answers().boxed())
    }
}

/// The leader's own words, or that it is gone.
fn lost(status: &tonic::Status) -> Error {
    match status::read_refusal(status) {
        Some(refusal) => Error::forwarded(refusal),
        None => Error::Unknown { retryable: true },
    }
}

#[cfg(test)]
mod tests {
    use boss_base::jwt;
    use tonic::Code;

    use super::*;
    use crate::auth;

    #[test]
    fn a_stream_that_only_the_leaders_clock_refuses_may_be_opened_again() {
        let refused = Error::from(auth::Error::Token(jwt::Refusal::NotYetValid));
        let told = status::to_status(&lost(&status::to_status(&refused.into())).into());
        assert_eq!(
            (told.code(), told.message()),
            (Code::Unavailable, "by the leader's clock the token is not valid yet")
        );
    }
}
