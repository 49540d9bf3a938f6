//! Routes write streams to the leader: locally, or over one forwarded stream. A stream ends when
//! its leader changes; the client then opens another and resends the unacknowledged writes.

use std::sync::{Arc, OnceLock};

use boss_base::metric_definitions::server as metric;
use boss_proto::{
    ids::ServerId,
    peer::v1::{ForwardedStreamWrites, StreamOpening, forwarded_stream_writes::Body},
    v1::{WriteStreamRequest, WriteStreamResponse},
};
use boss_server_access::{
    auth::Identity,
    error::{status, write::Error},
};
use boss_server_admission::upgrade::check_before_forwarding;
use futures_util::{
    Stream, StreamExt, future,
    stream::{self, BoxStream},
};

use super::{LEADER_WAIT_TIMEOUT, Writes, stream::WriteStream, wire::from_streamed};

pub(crate) type Responses = BoxStream<'static, Result<WriteStreamResponse, Error>>;

impl Writes {
    /// Opens a write stream of an authenticated caller on the current leader.
    pub async fn stream(
        &self,
        identity: Arc<Identity>,
        input: impl Stream<Item = Result<WriteStreamRequest, Error>> + Send + Unpin + 'static,
    ) -> Result<Responses, Error> {
        let deadline = self.0.clock.monotonic() + LEADER_WAIT_TIMEOUT;
        loop {
            match self.leader() {
                Some(leader) if leader == self.0.id => {
                    return Ok(WriteStream::new(self.clone(), identity, input)
                        .into_responses()
                        .boxed());
                }
                Some(leader) => return self.forward_stream(leader, identity, input).await,
                None if self.0.clock.monotonic() >= deadline => return Err(Error::NoLeader),
                None => self.wait_for_leadership_change().await,
            }
        }
    }

    async fn forward_stream(
        &self,
        leader: ServerId,
        identity: Arc<Identity>,
        input: impl Stream<Item = Result<WriteStreamRequest, Error>> + Send + Unpin + 'static,
    ) -> Result<Responses, Error> {
        let mut client = self.0.peers.client(leader).map_err(|_| Error::NoLeader)?;
        metrics::counter!(metric::WRITES_FORWARDED).increment(1);
        let opening = StreamOpening {
            credential: Some(identity.credential.clone()),
            from_server: self.0.id.0,
        };
        let opening = ForwardedStreamWrites { body: Some(Body::Opening(opening)) };
        // An input error ends the stream: the writes already sent are executed, and no others. The
        // client may still be reading, and gets the error after the last response.
        let input_error: Arc<OnceLock<Error>> = Arc::default();
        let error_slot = Arc::clone(&input_error);
        let writes = self.clone();
        let input = input.map(move |message| {
            let message = message?;
            writes.check_compatibility(&identity, &message)?;
            Ok::<_, Error>(message)
        });
        let writes = input.take_while(move |message| {
            if let Err(problem) = message {
                // The stream ends at the first error, so this is set only once.
                let _ = error_slot.set(problem.clone());
            }
            future::ready(message.is_ok())
        });
        let writes = writes.filter_map(|message| future::ready(message.ok()));
        let writes =
            writes.map(|message| ForwardedStreamWrites { body: Some(Body::Writes(message)) });
        let messages = stream::iter([opening]).chain(writes);
        let responses = client
            .write_stream(messages)
            .await
            .map_err(|status| stream_error(&status))?
            .into_inner();
        let responses = responses.map(|response| response.map_err(|status| stream_error(&status)));
        let reason =
            stream::once(async move { input_error.get().cloned() }).filter_map(future::ready);
        Ok(responses.chain(reason.map(Err)).boxed())
    }

    /// Rejects writes with fields that a leader of an older build would silently drop.
    fn check_compatibility(
        &self,
        identity: &Identity,
        message: &WriteStreamRequest,
    ) -> Result<(), Error> {
        let Some(version) = self.legacy_apply_version() else { return Ok(()) };
        message.writes.iter().cloned().try_for_each(|write| {
            Ok(check_before_forwarding(version, identity, &from_streamed(write)?)?)
        })
    }

    /// Handles a forwarded stream on the leader: authenticates the caller again, and never forwards
    /// it further.
    pub fn handle_forwarded_stream(
        &self,
        opening: StreamOpening,
        input: impl Stream<Item = Result<WriteStreamRequest, Error>> + Send + Unpin + 'static,
    ) -> Result<Responses, Error> {
        let identity = self.authenticate_caller(&opening.credential.unwrap_or_default())?;
        Ok(WriteStream::new(self.clone(), identity, input).into_responses().boxed())
    }
}

/// Converts a stream failure to the leader's own error, or to an unknown outcome if the leader was
/// lost.
fn stream_error(status: &tonic::Status) -> Error {
    match status::read_refusal(status) {
        Some(refusal) => Error::forwarded(refusal),
        None => Error::Unknown { retryable: true },
    }
}

#[cfg(test)]
mod tests {
    use boss_base::jwt;
    use boss_server_access::{auth, error::status::to_status};
    use tonic::Code;

    use super::*;

    #[test]
    fn a_stream_rejected_only_by_the_leaders_clock_is_retryable() {
        let refused = Error::from(auth::Error::Token(jwt::TokenError::NotYetValid));
        let returned = to_status(&stream_error(&to_status(&refused.into())).into());
        assert_eq!(
            (returned.code(), returned.message()),
            (Code::Unavailable, "by the leader's clock the token is not valid yet")
        );
    }
}
