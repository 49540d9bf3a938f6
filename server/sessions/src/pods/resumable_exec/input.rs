//! The input of an exec. It keeps what may still be in flight, so that it can be sent again.

use std::collections::VecDeque;

use boss_proto::{
    limits::{EXEC_IN_FLIGHT_BYTES_MAX, EXEC_MESSAGE_BYTES_MAX},
    v1::{ExecRequest, TerminalSize, exec_request::Body},
};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream, Fuse},
};
use tokio::sync::OwnedMutexGuard;

pub(super) struct Input {
    caller: Fuse<BoxStream<'static, ExecRequest>>,
    /// The last bytes from the caller.
    recent: VecDeque<u8>,
    /// The number of all bytes from the caller.
    end: u64,
    size: Option<TerminalSize>,
    /// The message with which the caller has closed the input, or has left.
    last: Option<Body>,
    /// The messages to send again.
    repeated: VecDeque<Body>,
}

impl Input {
    pub(super) fn new(caller: BoxStream<'static, ExecRequest>) -> Self {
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
    pub(super) fn requests(input: OwnedMutexGuard<Self>) -> BoxStream<'static, ExecRequest> {
        stream::unfold(input, |mut input| async move { Some((input.next().await?, input)) }).boxed()
    }

    /// Continues after the bytes that the program has received. Fails if the next ones are not kept.
    pub(super) fn rewind(&mut self, offset: u64) -> Option<()> {
        let missing = usize::try_from(self.end.checked_sub(offset)?).ok()?;
        let start = self.recent.len().checked_sub(missing)?;
        let chunks = self.recent.make_contiguous()[start..].chunks(EXEC_MESSAGE_BYTES_MAX);
        let bytes = chunks.map(|chunk| Body::Input(chunk.to_vec().into()));
        let size = self.size.map(Body::Resize);
        self.repeated = size.into_iter().chain(bytes).chain(self.last.clone()).collect();
        Some(())
    }

    /// Cancel-safe.
    async fn next(&mut self) -> Option<ExecRequest> {
        if let Some(body) = self.repeated.pop_front() {
            return Some(ExecRequest { body: Some(body) });
        }
        let request = self.caller.next().await?;
        match &request.body {
            Some(Body::Input(bytes)) => {
                let excess =
                    (self.recent.len() + bytes.len()).saturating_sub(EXEC_IN_FLIGHT_BYTES_MAX);
                self.recent.drain(..excess);
                self.recent.extend(&bytes[..]);
                self.end += bytes.len() as u64;
            }
            Some(Body::Resize(size)) => self.size = Some(*size),
            body => self.last.clone_from(body),
        }
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::ExecInputEnd;

    use super::*;

    #[tokio::test]
    async fn input_is_repeated_from_any_offset_that_may_have_been_in_flight() {
        let bytes: Vec<u8> = (0..=250).cycle().take(2 * EXEC_IN_FLIGHT_BYTES_MAX).collect();
        let end = Body::InputEnd(ExecInputEnd {});
        let chunks = bytes.chunks(50_000).map(|chunk| Body::Input(chunk.to_vec().into()));
        let bodies: Vec<_> = chunks.chain([end.clone()]).collect();
        let requests = stream::iter(bodies).map(|body| ExecRequest { body: Some(body) });
        let mut input = Input::new(requests.boxed());
        while input.next().await.is_some() {}

        for offset in [bytes.len() - 1, EXEC_IN_FLIGHT_BYTES_MAX, bytes.len()] {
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
        assert_eq!(input.rewind(EXEC_IN_FLIGHT_BYTES_MAX as u64 - 1), None);
        assert_eq!(input.rewind(bytes.len() as u64 + 1), None);
    }
}
