//! The input of a call. It keeps what may still be in flight, so that it can be sent again.

use std::collections::VecDeque;

use boss_proto::{
    limits::{EXEC_IN_FLIGHT_BYTES_MAX, EXEC_MESSAGE_BYTES_MAX},
    v1::{AttachRequest, ExecRequest, FileRequest, attach_request, exec_request, file_request},
};
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream, Fuse},
};
use tokio::sync::OwnedMutexGuard;

/// Doubled, because the buffers between a monitor and its VM hold input too.
const KEPT_BYTES: usize = 2 * EXEC_IN_FLIGHT_BYTES_MAX;

/// A message from a caller.
pub(in crate::pods) trait Message: Clone + Send + 'static {
    fn role(&self) -> Role<'_>;
    fn from_bytes(bytes: Bytes) -> Self;
}

/// The meaning of a message for a repetition.
pub(in crate::pods) enum Role<'a> {
    Bytes(&'a [u8]),
    TerminalSize,
    /// The caller has closed the input, or has left.
    Last,
    /// It must not be delivered twice.
    Signal,
}

impl Message for ExecRequest {
    fn role(&self) -> Role<'_> {
        match &self.body {
            Some(exec_request::Body::Input(bytes)) => Role::Bytes(bytes),
            Some(exec_request::Body::Resize(_)) => Role::TerminalSize,
            _ => Role::Last,
        }
    }

    fn from_bytes(bytes: Bytes) -> Self {
        Self { body: Some(exec_request::Body::Input(bytes)) }
    }
}

impl Message for AttachRequest {
    fn role(&self) -> Role<'_> {
        match &self.body {
            Some(attach_request::Body::Input(bytes)) => Role::Bytes(bytes),
            Some(attach_request::Body::Resize(_)) => Role::TerminalSize,
            Some(attach_request::Body::Signal(_)) => Role::Signal,
            _ => Role::Last,
        }
    }

    fn from_bytes(bytes: Bytes) -> Self {
        Self { body: Some(attach_request::Body::Input(bytes)) }
    }
}

impl Message for FileRequest {
    fn role(&self) -> Role<'_> {
        match &self.body {
            Some(file_request::Body::Data(bytes)) => Role::Bytes(bytes),
            _ => Role::Last,
        }
    }

    fn from_bytes(bytes: Bytes) -> Self {
        Self { body: Some(file_request::Body::Data(bytes)) }
    }
}

pub(in crate::pods) struct Input<M> {
    caller: Fuse<BoxStream<'static, M>>,
    /// The last bytes from the caller.
    recent: VecDeque<u8>,
    end: u64,
    size: Option<M>,
    last: Option<M>,
    /// The messages to send again.
    repeated: VecDeque<M>,
}

impl<M: Message> Input<M> {
    pub(in crate::pods) fn new(caller: BoxStream<'static, M>) -> Self {
        Self {
            caller: caller.fuse(),
            recent: VecDeque::new(),
            end: 0,
            size: None,
            last: None,
            repeated: VecDeque::new(),
        }
    }

    /// Returns the messages for one call to a node.
    pub(in crate::pods) fn requests(input: OwnedMutexGuard<Self>) -> BoxStream<'static, M> {
        stream::unfold(input, |mut input| async move { Some((input.next().await?, input)) }).boxed()
    }

    /// Returns the number of all bytes from the caller.
    pub(in crate::pods) fn end(&self) -> u64 {
        self.end
    }

    /// Returns the offset of the oldest byte that is kept.
    pub(in crate::pods) fn start(&self) -> u64 {
        self.end - self.recent.len() as u64
    }

    /// Continues after the bytes that the sandbox has received. Fails if the next ones are not kept.
    pub(in crate::pods) fn rewind(&mut self, offset: u64) -> Option<()> {
        let missing = usize::try_from(self.end.checked_sub(offset)?).ok()?;
        let start = self.recent.len().checked_sub(missing)?;
        let chunks = self.recent.make_contiguous()[start..].chunks(EXEC_MESSAGE_BYTES_MAX);
        let bytes = chunks.map(|chunk| M::from_bytes(Bytes::copy_from_slice(chunk)));
        self.repeated =
            self.size.clone().into_iter().chain(bytes).chain(self.last.clone()).collect();
        Some(())
    }

    /// Cancel-safe.
    async fn next(&mut self) -> Option<M> {
        if let Some(message) = self.repeated.pop_front() {
            return Some(message);
        }
        let message = self.caller.next().await?;
        match message.role() {
            Role::Bytes(bytes) => {
                let excess = (self.recent.len() + bytes.len()).saturating_sub(KEPT_BYTES);
                self.recent.drain(..excess);
                self.recent.extend(bytes);
                self.end += bytes.len() as u64;
            }
            Role::TerminalSize => self.size = Some(message.clone()),
            Role::Last => self.last = Some(message.clone()),
            Role::Signal => {}
        }
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{ExecInputEnd, exec_request::Body};

    use super::*;

    #[tokio::test]
    async fn input_is_repeated_from_any_offset_that_may_have_been_in_flight() {
        let bytes: Vec<u8> = (0..=250).cycle().take(2 * KEPT_BYTES).collect();
        let end = Body::InputEnd(ExecInputEnd {});
        let chunks = bytes.chunks(50_000).map(|chunk| Body::Input(chunk.to_vec().into()));
        let bodies: Vec<_> = chunks.chain([end.clone()]).collect();
        let requests = stream::iter(bodies).map(|body| ExecRequest { body: Some(body) });
        let mut input = Input::new(requests.boxed());
        while input.next().await.is_some() {}

        for offset in [bytes.len() - 1, KEPT_BYTES, bytes.len()] {
            input.rewind(offset as u64).unwrap();
            let mut repeated = Vec::new();
            loop {
                match input.next().await.unwrap().body.unwrap() {
                    Body::Input(chunk) => repeated.extend(chunk),
                    other => break assert_eq!(other, end),
                }
            }
            assert!(repeated == bytes[offset..], "from {offset}");
        }
        assert_eq!(input.rewind(KEPT_BYTES as u64 - 1), None);
        assert_eq!(input.rewind(bytes.len() as u64 + 1), None);
    }
}
