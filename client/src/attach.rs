//! Attaches to the main program of a pod. The program keeps running when no client is attached.

use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{
        self, attach_request::Body as RequestBody, attach_response::Body as ResponseBody,
        pods_client::PodsClient,
    },
};

use crate::{
    Client, Error,
    bidi_stream::BidiStream,
    error::Detail,
    exec::Position,
    input::{Input, InputHistory, Sender},
    servers::Usage,
};

/// An attachment to a program. Dropping it leaves the program running.
pub struct Attached {
    stream: BidiStream<v1::AttachRequest, v1::AttachResponse>,
    pub(crate) position: Position,
    pub(crate) history: Option<InputHistory>,
}

impl Attached {
    /// Returns a handle to the program's input.
    #[must_use]
    pub fn input(&self) -> Input {
        Input(Sender::Attach(self.stream.requests.clone(), self.history.clone()))
    }

    /// Returns the next message: first the program's description, then its output, and last its
    /// exit. A stream that ends earlier is an error, and the program may still be running.
    pub async fn next(&mut self) -> Result<ResponseBody, Error> {
        match self.stream.responses.message().await {
            Ok(Some(v1::AttachResponse { body: Some(body), skipped_bytes })) => {
                match &body {
                    ResponseBody::Begun(begun) => {
                        self.position.offset = begun.offset;
                        self.history.iter().for_each(|history| history.begin(begun));
                    }
                    ResponseBody::Output(data) | ResponseBody::ErrorOutput(data) => {
                        self.position.advance(data, skipped_bytes)
                    }
                    ResponseBody::End(_) => {}
                }
                Ok(body)
            }
            Ok(_) => {
                Err(Error::Unavailable(Detail::new("the stream closed before the program exited")))
            }
            Err(status) => Err(Error::from_status(&status)),
        }
    }
}

impl Client {
    /// Returns the resource usage of a node and its pods, optionally limited to one namespace.
    pub async fn usage(&self, request: v1::UsageRequest) -> Result<v1::UsageResponse, Error> {
        let send = |channel, request| async move { PodsClient::new(channel).usage(request).await };
        self.unary(request, send).await
    }

    /// Attaches to the main program of a pod.
    pub async fn attach(&self, start: v1::AttachStart) -> Result<Attached, Error> {
        self.attach_on(Usage::Sending, start).await
    }

    pub(crate) async fn attach_on(
        &self,
        usage: Usage,
        start: v1::AttachStart,
    ) -> Result<Attached, Error> {
        let pod = Key::new(Kind::Pod, &*start.namespace, &*start.name);
        let first = v1::AttachRequest { body: Some(RequestBody::Start(start)) };
        let send =
            |connection, request| async move { PodsClient::new(connection).attach(request).await };
        let stream = self.open_bidi_on(usage, Some(&pod), first, send).await?;
        Ok(Attached { stream, position: Position::default(), history: None })
    }
}
