//! What the work of a stream sees of it: messages in, messages out. Knows no connection.

use std::marker::PhantomData;

use boss_proto::streams::Purpose;
use bytes::Bytes;
use prost::Message;
use tokio::sync::mpsc;

/// Both ends of one stream, for whatever it is for.
pub(crate) struct Ends {
    input: mpsc::Receiver<Bytes>,
    output: mpsc::Sender<Bytes>,
}

/// What the caller says.
pub struct Input<P> {
    messages: mpsc::Receiver<Bytes>,
    purpose: PhantomData<fn() -> P>,
}

/// What the caller is told. Sending waits until there is room: whoever does not read stops who sends.
pub struct Output<P> {
    messages: mpsc::Sender<Bytes>,
    purpose: PhantomData<fn(P)>,
}

impl<P> Clone for Output<P> {
    fn clone(&self) -> Self {
        Self { messages: self.messages.clone(), purpose: PhantomData }
    }
}

/// Nobody listens any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("nobody listens any more")]
pub struct Closed;

impl Ends {
    pub(crate) fn new(input: mpsc::Receiver<Bytes>, output: mpsc::Sender<Bytes>) -> Self {
        Self { input, output }
    }

    /// For a purpose in which the caller says nothing.
    pub(crate) fn output<P: Purpose>(self) -> Output<P> {
        self.both().1
    }

    pub(crate) fn both<P: Purpose>(self) -> (Input<P>, Output<P>) {
        let purpose = PhantomData;
        (Input { messages: self.input, purpose }, Output::new(self.output))
    }
}

impl<P: Purpose> Input<P> {
    /// The next message; `None` when no more will come, or what comes is no message.
    pub async fn next(&mut self) -> Option<P::ToNode> {
        P::ToNode::decode(self.messages.recv().await?).ok()
    }
}

impl<P: Purpose> Output<P> {
    /// Encodes what it is given into this channel.
    #[must_use]
    pub fn new(messages: mpsc::Sender<Bytes>) -> Self {
        Self { messages, purpose: PhantomData }
    }

    /// Sends one message, of at most some 100 KiB.
    pub async fn send(&self, message: &P::FromNode) -> Result<(), Closed> {
        self.messages.send(message.encode_to_vec().into()).await.map_err(|_| Closed)
    }

    /// Resolves when nobody listens any more.
    pub async fn closed(&self) {
        self.messages.closed().await;
    }
}
