//! A connection to a port of a pod, through the servers. Listens nowhere.

use boss_proto::v1::{
    self, pods_client::PodsClient, port_forward_request::Body as Said,
    port_forward_response::Body as Answer,
};
use bytes::Bytes;
use tokio::sync::mpsc;
use tonic::Streaming;

use crate::{Client, Error, conversation::Conversation, error::Detail};

/// What is sent to the pod. The pod sees the end when this is dropped.
pub struct PortInput(mpsc::Sender<v1::PortForwardRequest>);

/// What comes from the pod. Dropped, the connection ends.
pub struct PortOutput(Streaming<v1::PortForwardResponse>);

impl PortInput {
    /// At most 64 KiB. Waits until there is room for it; false once the connection has ended.
    pub async fn write(&self, bytes: impl Into<Bytes>) -> bool {
        self.say(Said::Data(bytes.into())).await
    }

    /// There is no more.
    pub async fn finish(&self) {
        self.say(Said::End(v1::PortForwardEnd {})).await;
    }

    async fn say(&self, body: Said) -> bool {
        self.0.send(v1::PortForwardRequest { body: Some(body) }).await.is_ok()
    }
}

impl PortOutput {
    /// The next bytes; `None` when the pod sends no more.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            match self.0.message().await {
                Ok(Some(v1::PortForwardResponse { body: Some(Answer::Data(bytes)), .. })) => {
                    return Ok(Some(bytes));
                }
                Ok(Some(v1::PortForwardResponse { body: Some(Answer::End(_)), .. }) | None) => {
                    return Ok(None);
                }
                Ok(Some(_)) => {}
                Err(status) => return Err(Error::from_status(&status)),
            }
        }
    }
}

impl Client {
    /// Connects to a port of a pod, as its own processes would.
    pub async fn port_forward(
        &self,
        start: v1::PortForwardStart,
    ) -> Result<(PortInput, PortOutput), Error> {
        let first = v1::PortForwardRequest { body: Some(Said::Start(start)) };
        let send = |connection, request| async move {
            PodsClient::new(connection).port_forward(request).await
        };
        let Conversation { said, mut answers } = self.converse(first, send).await?;
        // Nothing came before it: if nobody takes the connection, that is heard here.
        match answers.message().await {
            Ok(Some(_)) => Ok((PortInput(said), PortOutput(answers))),
            Ok(None) => {
                Err(Error::Unavailable(Detail::new("the pod ended the connection at once")))
            }
            Err(status) => Err(Error::from_status(&status)),
        }
    }
}
