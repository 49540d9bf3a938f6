//! The typed input and output of a stream, as its handler sees them. Independent of the transport.

use std::marker::PhantomData;

use boss_proto::streams::Purpose;
use bytes::Bytes;
use prost::Message;
use tokio::sync::mpsc;

/// The capacity of each direction, on top of the transport's buffers.
const MESSAGES_MAX: usize = 2;

/// Both directions of one stream, before they are typed by its purpose.
pub(crate) struct StreamChannels {
    input: mpsc::Receiver<Bytes>,
    output: mpsc::Sender<Bytes>,
}

/// The messages from the caller.
pub(crate) struct Input<P> {
    messages: mpsc::Receiver<Bytes>,
    purpose: PhantomData<fn() -> P>,
}

/// The messages to the caller. Sending waits for space, so a slow reader applies backpressure.
pub(crate) struct Output<P> {
    messages: mpsc::Sender<Bytes>,
    purpose: PhantomData<fn(P)>,
}

impl<P> Clone for Output<P> {
    fn clone(&self) -> Self {
        Self { messages: self.messages.clone(), purpose: PhantomData }
    }
}

/// The receiver of the stream has gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stream is closed")]
pub(crate) struct Closed;

impl StreamChannels {
    /// Returns the handler's channels, and the transport's ends of their input and output.
    pub(crate) fn new() -> (Self, mpsc::Sender<Bytes>, mpsc::Receiver<Bytes>) {
        let (sender, input) = mpsc::channel(MESSAGES_MAX);
        let (output, receiver) = mpsc::channel(MESSAGES_MAX);
        (Self { input, output }, sender, receiver)
    }

    /// Returns only the output, for a purpose without input.
    pub(crate) fn output<P: Purpose>(self) -> Output<P> {
        self.split().1
    }

    pub(crate) fn split<P: Purpose>(self) -> (Input<P>, Output<P>) {
        let purpose = PhantomData;
        (Input { messages: self.input, purpose }, Output::new(self.output))
    }
}

impl<P: Purpose> Input<P> {
    /// Returns the next message; `None` at the end of the stream, or if the message cannot be
    /// decoded.
    pub(crate) async fn next(&mut self) -> Option<P::ToNode> {
        P::ToNode::decode(self.messages.recv().await?).ok()
    }
}

impl<P: Purpose> Output<P> {
    /// Creates an output that encodes messages into this channel.
    #[must_use]
    pub(crate) fn new(messages: mpsc::Sender<Bytes>) -> Self {
        Self { messages, purpose: PhantomData }
    }

    /// Sends one message, which should not exceed about 100 KiB.
    pub(crate) async fn send(&self, message: &P::FromNode) -> Result<(), Closed> {
        self.messages.send(message.encode_to_vec().into()).await.map_err(|_| Closed)
    }

    /// Resolves when the receiver has gone.
    pub(crate) async fn closed(&self) {
        self.messages.closed().await;
    }
}
