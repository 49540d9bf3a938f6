//! Runs a command in a pod's sandbox over a bidirectional stream. Retries never start the command
//! twice.

use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{
        self, exec_request::Body as RequestBody, exec_response::Body as ResponseBody,
        pods_client::PodsClient,
    },
};
use tonic::Streaming;

use crate::{
    Client, Error,
    bidi_stream::BidiStream,
    error::Detail,
    input::{Input, Sender},
    servers::Usage,
};

/// A running command. Dropping this value sends the command a hangup, unless the command has a
/// session. A session is kept for a while, and a new exec request with the same session name
/// resumes it.
pub struct Exec {
    input: Input,
    output: Streaming<v1::ExecResponse>,
    /// A message that was read ahead of `next`.
    pending: Option<ResponseBody>,
    pub(crate) position: Position,
}

/// A reader's position in the output of a process.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Position {
    pub(crate) offset: u64,
    pub(crate) skipped_bytes: u64,
}

impl Position {
    /// Counts one message. If it reports skipped output, its data is only a notice.
    pub(crate) fn advance(&mut self, data: &[u8], skipped_bytes: u64) {
        let length = if skipped_bytes > 0 { skipped_bytes } else { data.len() as u64 };
        self.offset = self.offset.saturating_add(length);
        self.skipped_bytes = self.skipped_bytes.saturating_add(skipped_bytes);
    }
}

impl Exec {
    /// Returns a handle to the command's input.
    #[must_use]
    pub fn input(&self) -> Input {
        self.input.clone()
    }

    /// Returns the state of the session, which the node sends first. `None` means that the command
    /// has no session and cannot be resumed, as on older nodes.
    pub async fn begun(&mut self) -> Result<Option<v1::ExecBegun>, Error> {
        match self.message().await? {
            v1::ExecResponse { begun: Some(begun), .. } => Ok(Some(begun)),
            v1::ExecResponse { body, .. } => {
                self.pending = body;
                Ok(None)
            }
        }
    }

    /// Returns the next output, and last the exit. A stream that ends earlier is an error, and the
    /// command may still be running.
    pub async fn next(&mut self) -> Result<ResponseBody, Error> {
        if let Some(body) = self.pending.take() {
            return Ok(body);
        }
        loop {
            if let Some(body) = self.message().await?.body {
                return Ok(body);
            }
        }
    }

    async fn message(&mut self) -> Result<v1::ExecResponse, Error> {
        let message = self.output.message().await.map_err(|status| Error::from_status(&status))?;
        let message = message.ok_or_else(|| {
            Error::Timeout(Detail::new("the stream closed before the program exited"))
        })?;
        if let Some(begun) = &message.begun {
            self.position.offset = begun.offset;
        }
        if let Some(ResponseBody::Output(data) | ResponseBody::ErrorOutput(data)) = &message.body {
            self.position.advance(data, message.skipped_bytes);
        }
        Ok(message)
    }
}

impl Client {
    /// Runs a command in a pod's sandbox. Another server is tried only if the previous one
    /// certainly did not start it.
    pub async fn exec(&self, start: v1::ExecStart) -> Result<Exec, Error> {
        self.exec_on(Usage::Sending, start).await
    }

    pub(crate) async fn exec_on(&self, usage: Usage, start: v1::ExecStart) -> Result<Exec, Error> {
        let pod = Key::new(Kind::Pod, &*start.namespace, &*start.name);
        let has_options = start.options.is_some();
        let start = if has_options {
            RequestBody::StartWithOptions(start)
        } else {
            RequestBody::Start(start)
        };
        let first = v1::ExecRequest { body: Some(start) };
        let send =
            |connection, request| async move { PodsClient::new(connection).exec(request).await };
        let opened = self.open_bidi_on(usage, Some(&pod), first, send).await;
        let opened = opened.map_err(|error| match error {
            Error::Invalid { field, .. } if has_options && field == "start" => {
                Error::Precondition(Detail::new(
                    "the server is too old to support exec options: upgrade it, or omit them",
                ))
            }
            other => other,
        });
        let BidiStream { requests, responses } = opened?;
        Ok(Exec {
            input: Input(Sender::Exec(requests)),
            output: responses,
            pending: None,
            position: Position::default(),
        })
    }
}
