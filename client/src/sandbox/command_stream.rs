//! Streams the output of a command that outlives its client. After a lost connection, the stream
//! resumes at its offset through any server.

use std::time::Duration;

use boss_proto::v1::{self, command_response::Body};
use bytes::Bytes;
use tonic::{Request, Streaming};

use super::{CommandHandle, Error, Progress, Sandbox, commands::client};
use crate::{Detail, Error as ApiError};

/// The delay before a retry.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// The longest outage to wait out: enough for a leader election or an agent upgrade.
const OUTAGE_MAX: Duration = Duration::from_secs(120);

type Responses = Box<Streaming<v1::CommandResponse>>;

/// An event of a running command.
#[derive(Debug, Clone, PartialEq)]
pub enum CommandEvent {
    /// Output on standard output or the terminal.
    Stdout(Bytes),
    /// Output on standard error.
    Stderr(Bytes),
    /// This many bytes of output are no longer retained.
    Skipped(u64),
    /// The last event, with the command's final record.
    Finished(Box<v1::Command>),
}

/// The complete output and the final record of a command.
#[derive(Debug, Clone, PartialEq)]
pub struct CommandOutput {
    /// The final record. Its state distinguishes an exit from a timeout, an OOM kill and the
    /// container's termination.
    pub record: v1::Command,
    /// The standard output.
    pub stdout: Vec<u8>,
    /// The standard error.
    pub stderr: Vec<u8>,
}

/// A reader of a command's output. Dropping it leaves the command running.
pub struct CommandStream {
    handle: CommandHandle,
    record: Box<v1::Command>,
    offset: u64,
    /// The response stream, or `None` while disconnected.
    responses: Option<Responses>,
    /// Output that has been received but not yet delivered. A gap before it is reported first.
    pending: Option<v1::CommandOutput>,
    is_finished: bool,
    /// Whether this stream started the command, which then waits for it.
    is_starter: bool,
    /// Whether the next connection continues one that was interrupted.
    was_interrupted: bool,
}

impl CommandOutput {
    /// Whether the command exited by itself with 0.
    #[must_use]
    pub fn success(&self) -> bool {
        self.record.state() == v1::command::State::Exited && self.record.exit_code == Some(0)
    }
}

impl CommandStream {
    pub(super) async fn start(
        handle: CommandHandle,
        request: v1::StartCommandRequest,
    ) -> Result<Self, Error> {
        let follows = request.follow;
        let open_request =
            OpenRequest::Start(Box::new(request), handle.sandbox.client.clock().monotonic());
        let (record, responses) = connect(&handle, open_request).await?;
        let responses = follows.then_some(responses);
        Ok(Self {
            handle,
            record,
            offset: 0,
            responses,
            is_starter: true,
            was_interrupted: false,
            pending: None,
            is_finished: false,
        })
    }

    pub(super) async fn follow(handle: CommandHandle, offset: u64) -> Result<Self, Error> {
        let (record, responses) = connect(
            &handle,
            OpenRequest::Follow { offset, is_starter: false, is_reconnect: false },
        )
        .await?;
        let offset = offset.min(record.output_bytes);
        let responses = Some(responses);
        Ok(Self {
            handle,
            record,
            offset,
            responses,
            is_starter: false,
            was_interrupted: false,
            pending: None,
            is_finished: false,
        })
    }

    /// Returns a handle for input and signals, which other tasks can use too.
    #[must_use]
    pub fn handle(&self) -> &CommandHandle {
        &self.handle
    }

    /// Returns the command's record as of the last connection, or its final record.
    #[must_use]
    pub fn record(&self) -> &v1::Command {
        &self.record
    }

    /// Returns the offset of the next output, at which another reader can resume.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the next event, and [`CommandEvent::Finished`] repeatedly after the end.
    /// Cancel-safe, and may be called again after an error.
    ///
    /// # Errors
    /// [`Error::ConnectionLost`] if the node is unreachable for two minutes.
    pub async fn next(&mut self) -> Result<CommandEvent, Error> {
        loop {
            let next_offset = match &self.pending {
                Some(output) => output.offset,
                None if self.is_finished => self.record.output_bytes,
                None => 0,
            };
            if next_offset > self.offset {
                let skipped = next_offset - std::mem::replace(&mut self.offset, next_offset);
                return Ok(CommandEvent::Skipped(skipped));
            }
            if let Some(v1::CommandOutput { offset, is_stderr, data }) = self.pending.take() {
                let already_read = usize::try_from(self.offset - offset).unwrap_or(usize::MAX);
                if already_read < data.len() {
                    self.offset = offset + data.len() as u64;
                    let event = if is_stderr { CommandEvent::Stderr } else { CommandEvent::Stdout };
                    return Ok(event(data.slice(already_read..)));
                }
            }
            if self.is_finished {
                return Ok(CommandEvent::Finished(self.record.clone()));
            }
            self.receive().await?;
        }
    }

    /// Reads the rest of the output into memory.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if standard output and error together exceed `limit` bytes; the command
    /// keeps running. [`Error::OutputLost`] if a part is no longer retained.
    pub async fn output(mut self, limit: usize) -> Result<CommandOutput, Error> {
        let mut stdout = Vec::new();
        let mut stderr = Vec::new();
        loop {
            match self.next().await? {
                CommandEvent::Stdout(bytes) => stdout.extend_from_slice(&bytes),
                CommandEvent::Stderr(bytes) => stderr.extend_from_slice(&bytes),
                CommandEvent::Skipped(bytes) => return Err(Error::OutputLost { bytes }),
                CommandEvent::Finished(record) => {
                    return Ok(CommandOutput { record: *record, stdout, stderr });
                }
            }
            if stdout.len() + stderr.len() > limit {
                return Err(Error::TooLarge { limit });
            }
        }
    }

    /// Discards the rest of the output, and returns the final record.
    pub async fn wait(mut self) -> Result<v1::Command, Error> {
        loop {
            if let CommandEvent::Finished(record) = self.next().await? {
                return Ok(*record);
            }
        }
    }

    /// Processes one response, or reconnects if disconnected.
    async fn receive(&mut self) -> Result<(), Error> {
        let Some(responses) = &mut self.responses else {
            let request = OpenRequest::Follow {
                offset: self.offset,
                is_starter: self.is_starter,
                is_reconnect: self.was_interrupted,
            };
            let connected = connect(&self.handle, request).await;
            self.was_interrupted = false;
            let (record, responses) = connected?;
            (self.record, self.responses) = (record, Some(responses));
            return Ok(());
        };
        match read_response(responses).await {
            Ok(Some(Body::Output(output))) => self.pending = Some(output),
            Ok(Some(Body::Finished(record))) => {
                (*self.record, self.is_finished, self.responses) = (record, true, None);
            }
            Ok(Some(Body::Command(_)) | None) => {}
            // An expired credential may have been renewed, so reconnect in that case too.
            Err(cause) => {
                self.responses = None;
                self.was_interrupted = true;
                self.handle.sandbox.report_progress(Progress::Interrupted(&cause));
                if !Error::from(cause.clone()).is_transient()
                    && !matches!(cause, ApiError::Unauthenticated(_))
                {
                    return Err(self.handle.sandbox.explain_if_bound(cause).await);
                }
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
        }
        Ok(())
    }
}

/// The RPC that opens a stream. Both are idempotent.
enum OpenRequest {
    /// Starts the command. Carries the time of the first attempt.
    Start(Box<v1::StartCommandRequest>, Duration),
    Follow {
        offset: u64,
        is_starter: bool,
        is_reconnect: bool,
    },
}

/// Retries until the node responds with the command's record.
async fn connect(
    handle: &CommandHandle,
    open_request: OpenRequest,
) -> Result<(Box<v1::Command>, Responses), Error> {
    let mut outage = OutageRetry::new(&handle.sandbox);
    loop {
        match open(handle, &open_request).await {
            Ok(opened) => return Ok(opened),
            Err(cause) => outage.wait_or_fail(cause).await?,
        }
    }
}

/// The retry deadline of an idempotent request during an outage.
pub(super) struct OutageRetry<'a> {
    sandbox: &'a Sandbox,
    deadline: Duration,
}

impl<'a> OutageRetry<'a> {
    pub(super) fn new(sandbox: &'a Sandbox) -> Self {
        Self { sandbox, deadline: sandbox.client.clock().monotonic() + OUTAGE_MAX }
    }

    /// Waits before the next attempt. Fails if the error is permanent, the deadline has passed, or
    /// the pod reports an infrastructure failure.
    pub(super) async fn wait_or_fail(&mut self, cause: ApiError) -> Result<(), Error> {
        let Sandbox { client, key, .. } = self.sandbox;
        // A server holds the request during a pause, which is no outage.
        if matches!(cause, ApiError::Timeout(_)) && client.is_paused_temporarily(key).await {
            *self = Self::new(self.sandbox);
        }
        let error = self.sandbox.explain(cause.clone().into()).await;
        let is_outage = error.is_transient() && !matches!(cause, ApiError::Overloaded(_));
        if !is_outage || self.sandbox.client.clock().monotonic() >= self.deadline {
            return Err(error);
        }
        self.sandbox.report_progress(Progress::Interrupted(&cause));
        tokio::time::sleep(RETRY_BACKOFF).await;
        Ok(())
    }
}

async fn open(
    handle: &CommandHandle,
    open_request: &OpenRequest,
) -> Result<(Box<v1::Command>, Responses), ApiError> {
    let api = &handle.sandbox.client;
    let mut responses = Box::new(match open_request {
        OpenRequest::Start(request, started_at) => {
            let send = |connection, mut request: Request<v1::StartCommandRequest>| {
                let age = api.clock().monotonic().saturating_sub(*started_at);
                request.get_mut().retry_age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
                async move { client(connection).start(request).await }
            };
            api.open_stream(v1::StartCommandRequest::clone(request), send).await?
        }
        &OpenRequest::Follow { offset, is_starter, is_reconnect } => {
            let target = Some(handle.sandbox.target());
            let id = handle.id.clone();
            let send =
                |connection, request| async move { client(connection).follow(request).await };
            api.open_stream(
                v1::FollowCommandRequest { target, id, offset, is_starter, is_reconnect },
                send,
            )
            .await?
        }
    });
    match read_response(&mut responses).await? {
        Some(Body::Command(record)) => Ok((Box::new(record), responses)),
        _ => Err(crate::client::malformed_response("output without a command")),
    }
}

/// Reads the next response. Returns `None` for a kind of response that this release does not know.
async fn read_response(responses: &mut Responses) -> Result<Option<Body>, ApiError> {
    let response = responses.message().await.map_err(|status| ApiError::from_status(&status))?;
    let ended = || ApiError::Unavailable(Detail::new("the stream ended before the command"));
    Ok(response.ok_or_else(ended)?.body)
}
