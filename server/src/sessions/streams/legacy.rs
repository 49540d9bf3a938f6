//! Streams outside the tunnel, for agents of 0.3.0 and on behalf of its servers. Each has a
//! dedicated connection, and the server that holds the node's session enforces their limits.

mod in_session;

use boss_client::tunnel::quota::{self, StreamHolder, StreamLimitReached};
use boss_proto::{
    ids::NodeName,
    streams::{Exec, ExecWithOptions, Purpose},
};
use futures_util::stream::BoxStream;
use tonic::Status;

pub(in crate::sessions) use self::in_session::Part;
pub(super) use self::in_session::Pipe;
use self::in_session::StreamClosed;
use super::{
    between_servers::map_peer_error,
    table::{Stream, StreamMap, Streams, Transport},
};
use crate::{
    error::{Error, status},
    sessions::{
        Sessions,
        calls::{Responses, evicted_error},
    },
    writes,
};

impl Sessions {
    /// Opens a stream on a dedicated connection, or else in the session.
    pub(in crate::sessions) async fn legacy_stream<P: Purpose>(
        &self,
        node: &NodeName,
        holder: StreamHolder,
        request: &P::Request,
        input: BoxStream<'static, P::ToNode>,
    ) -> Result<Responses<P>, Status> {
        Box::pin(self.open_dedicated::<P>(node, holder, request, input)).await
    }
}

impl StreamMap {
    /// Admits a stream, evicting another if necessary.
    pub(super) fn admit(&mut self, holder: &StreamHolder) -> Result<(), StreamLimitReached> {
        let holders =
            self.by_id.iter().filter_map(|(id, stream)| Some((*id, stream.holder.as_ref()?)));
        if let Some(victim) = quota::admit(holders, holder)? {
            self.close(victim, Some(evicted_error()));
        }
        Ok(())
    }
}

impl Streams {
    /// Delivers a message that arrived through the session. Never waits.
    pub(in crate::sessions) fn deliver(&self, id: u64, part: Part) -> Result<(), StreamClosed> {
        let mut open = self.lock();
        let sent = match open.by_id.get(&id).map(|stream| &stream.transport) {
            Some(Transport::InSession(pipe)) => pipe.deliver(part),
            _ => return Err(StreamClosed),
        };
        if sent.is_err() {
            open.close(id, None);
        }
        Ok(())
    }

    /// Adds input credit to a stream in the session.
    pub(in crate::sessions) fn add_credit(&self, id: u64, messages: u32) {
        if let Some(Stream { transport: Transport::InSession(pipe), .. }) =
            self.lock().by_id.get(&id)
        {
            pipe.add_credit(messages);
        }
    }
}

/// Maps a failure to open a stream. A server that was lost while opening an exec may have started
/// the program, so clients must not retry automatically.
pub(super) fn map_open_error(purpose: &str, error: Status) -> Status {
    let runs_program = [Exec::NAME, ExecWithOptions::NAME].contains(&purpose);
    if !runs_program || status::read_refusal(&error).is_some() {
        return map_peer_error(error);
    }
    let unknown = Error::Write(writes::Error::Unknown { retryable: false });
    let mut refusal = status::to_refusal(&unknown);
    refusal.message = format!(
        "the connection to another server was lost, and the program may have been started: {}",
        error.message()
    );
    refusal.info.get_or_insert_default().hint =
        "check whether the program ran before retrying".into();
    Error::Write(writes::Error::Forwarded(Box::new(refusal))).into()
}

#[cfg(test)]
mod tests {
    use boss_proto::streams::Logs;

    use super::*;
    use crate::sessions::streams::not_connected;

    #[test]
    fn an_exec_is_not_retryable_after_its_server_is_lost() {
        let is_retryable = |purpose, error| {
            status::read_refusal(&map_open_error(purpose, error)).unwrap().info.unwrap().retryable
        };
        let reset = || Status::from(std::io::Error::from(std::io::ErrorKind::ConnectionReset));
        assert!(!is_retryable(Exec::NAME, reset()));
        assert!(is_retryable(Logs::NAME, reset()));
        assert!(is_retryable(Exec::NAME, not_connected(&NodeName::new("n1")).into()));
    }
}
