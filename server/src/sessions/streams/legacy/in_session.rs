//! Carries logs and exec through the session itself, for agents of 0.3.0 that cannot dial this
//! server a second time. Each stream has a window, so that a slow reader does not slow the others.

use std::sync::Arc;

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::{
    limits::{EXEC_INPUT_WINDOW, LOG_WINDOW_BATCHES},
    streams::{Exec, Logs, Purpose},
    v1::{
        ExecInput, ExecRequest, ExecResponse, ExecStart, LogBatch, LogsRequest, OpenExec, OpenLogs,
        StreamCredit, StreamStart, to_node,
    },
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use prost::Message;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    error::Error,
    sessions::{
        streams::{
            Input, Output, StreamRequest,
            table::{StreamHandle, Transport},
        },
        table::{Outbound, Session, send},
    },
};

/// Credit is returned half a window at a time, so that the agent does not wait a round trip for
/// each message.
const CREDIT_STEP: u32 = LOG_WINDOW_BATCHES / 2;

/// One message of a stream from the agent.
#[derive(Debug, PartialEq)]
pub(in crate::sessions) enum Part {
    /// A batch of a pod's log.
    Records(LogBatch),
    /// A response from an exec.
    Response(ExecResponse),
    /// The agent ended the stream. The error is empty on success.
    End(String),
}

/// The stream has no reader, or the agent exceeded its window. The agent must be told to stop.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::sessions) struct StreamClosed;

/// The channel for a stream's messages, and the agent's credit for input messages.
pub(in crate::sessions) struct Pipe {
    parts: mpsc::Sender<Part>,
    input_credit: Arc<Semaphore>,
}

impl Pipe {
    fn new() -> (Self, mpsc::Receiver<Part>) {
        // Capacity for the window, and one more for the end.
        let (parts, receiver) = mpsc::channel(LOG_WINDOW_BATCHES as usize + 1);
        (
            Self { parts, input_credit: Arc::new(Semaphore::new(EXEC_INPUT_WINDOW as usize)) },
            receiver,
        )
    }

    pub(super) fn deliver(&self, part: Part) -> Result<(), StreamClosed> {
        self.parts.try_send(part).map_err(|_| StreamClosed)
    }

    /// Ends the stream. The channel is full only if the agent overran its window; the reader then
    /// sees it close without an end.
    pub(in crate::sessions) fn end(self, error: String) {
        let _ = self.parts.try_send(Part::End(error));
    }

    /// Adds input credit, up to one window.
    pub(super) fn add_credit(&self, messages: u32) {
        let used_credit =
            (EXEC_INPUT_WINDOW as usize).saturating_sub(self.input_credit.available_permits());
        self.input_credit.add_permits(used_credit.min(messages as usize));
    }
}

impl Session {
    /// Opens a stream inside the session. Only logs and exec, which predate dedicated connections,
    /// can travel this way.
    pub(in crate::sessions::streams) async fn open_in_session(
        &self,
        request: &StreamRequest,
        input: Input,
        tasks: &Tasks,
    ) -> Result<Output, Error> {
        let open_message = open_message(&request.start)?;
        let (pipe, parts) = Pipe::new();
        let input_credit = Arc::clone(&pipe.input_credit);
        let handle = self.register(request, Transport::InSession(pipe)).await?;
        self.send_reliably(open_message(handle.id)).await?;
        let pump =
            InputPump { stream_id: handle.id, outbound: self.outbound.clone(), input_credit };
        let token = CancellationToken::new();
        let guard = token.clone().drop_guard();
        tasks.spawn("stream input", OnExit::Log, async move {
            token.run_until_cancelled(pump.run(input)).await;
        });
        let outbound = self.outbound.clone();
        let reader = Reader { parts, outbound, handle, consumed: 0, _input: guard };
        let messages = stream::unfold(Some(reader), |reader| async move {
            let mut reader = reader?;
            match reader.next().await {
                Ok(message) => Some((Ok(message?), Some(reader))),
                Err(error) => Some((Err(error.into()), None)),
            }
        });
        Ok(messages.boxed())
    }
}

type OpenMessage = Box<dyn FnOnce(u64) -> to_node::Body + Send>;

fn open_message(start: &StreamStart) -> Result<OpenMessage, Error> {
    let pod_uid = start.pod_uid.clone();
    match &*start.purpose {
        Logs::NAME => {
            let request = Some(decode::<LogsRequest>(&start.request)?);
            let window_batches = LOG_WINDOW_BATCHES;
            Ok(Box::new(move |stream_id| {
                to_node::Body::OpenLogs(OpenLogs { stream_id, pod_uid, request, window_batches })
            }))
        }
        Exec::NAME => {
            let start = Some(decode::<ExecStart>(&start.request)?);
            Ok(Box::new(move |stream_id| {
                to_node::Body::OpenExec(OpenExec {
                    stream_id,
                    pod_uid,
                    start,
                    window_messages: LOG_WINDOW_BATCHES,
                    input_window_messages: EXEC_INPUT_WINDOW,
                })
            }))
        }
        other => Err(Error::Precondition(format!(
            "the agent of that node does not support {other:?}: it is older than this server, or cannot open a second \
             connection; upgrade the agent, or let it reach the servers by their own addresses"
        ))),
    }
}

fn decode<M: Message + Default>(bytes: &Bytes) -> Result<M, Error> {
    M::decode(bytes.clone()).map_err(|error| Error::invalid("start", error.to_string(), ""))
}

/// Sends the caller's input to the agent as fast as the program consumes it.
struct InputPump {
    stream_id: u64,
    outbound: Outbound,
    input_credit: Arc<Semaphore>,
}

impl InputPump {
    async fn run(self, mut input: Input) {
        while let Some(message) = input.next().await {
            let Ok(request) = ExecRequest::decode(message) else { return };
            let Ok(permit) = self.input_credit.acquire().await else { return };
            permit.forget();
            let input = ExecInput { stream_id: self.stream_id, request: Some(request) };
            if send(&self.outbound, to_node::Body::ExecInput(input)).await.is_err() {
                return;
            }
        }
    }
}

/// Receives messages as fast as its consumer does, and returns credit to the agent.
struct Reader {
    parts: mpsc::Receiver<Part>,
    outbound: Outbound,
    handle: StreamHandle,
    consumed: u32,
    /// Stops the input pump when the reader is dropped.
    _input: DropGuard,
}

impl Reader {
    /// Returns the next message, or `None` when the agent has finished. Cancel-safe.
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        self.return_credit().await;
        let message = match self.parts.recv().await {
            Some(Part::Records(batch)) => batch.encode_to_vec(),
            Some(Part::Response(response)) => response.encode_to_vec(),
            Some(Part::End(error)) if error.is_empty() => return Ok(None),
            Some(Part::End(error)) => return Err(Error::NodeRefused(error)),
            None => return Err(self.handle.close_reason()),
        };
        self.consumed += 1;
        Ok(Some(message.into()))
    }

    /// Returns credit once enough is due. A closed session is detected on the next receive.
    async fn return_credit(&mut self) {
        if self.consumed >= CREDIT_STEP {
            let credit = StreamCredit { stream_id: self.handle.id, batches: self.consumed };
            if send(&self.outbound, to_node::Body::StreamCredit(credit)).await.is_ok() {
                self.consumed = 0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records() -> Part {
        Part::Records(LogBatch::default())
    }

    #[test]
    fn a_pipe_buffers_one_window_and_the_end() {
        let (pipe, mut receiver) = Pipe::new();
        for _ in 0..LOG_WINDOW_BATCHES {
            pipe.deliver(records()).expect("within the window");
        }
        pipe.end(String::new());
        let mut last = None;
        while let Ok(part) = receiver.try_recv() {
            last = Some(part);
        }
        assert_eq!(last, Some(Part::End(String::new())));

        let (pipe, mut receiver) = Pipe::new();
        for _ in 0..=LOG_WINDOW_BATCHES {
            pipe.deliver(records()).expect("there is room for one more");
        }
        assert_eq!(pipe.deliver(records()), Err(StreamClosed));
        drop(pipe);
        let mut taken = 0;
        while receiver.try_recv().is_ok() {
            taken += 1;
        }
        assert_eq!(taken, LOG_WINDOW_BATCHES + 1);
    }

    #[test]
    fn input_credit_is_capped_at_one_window() {
        let (pipe, _receiver) = Pipe::new();
        pipe.add_credit(u32::MAX);
        assert_eq!(pipe.input_credit.available_permits(), EXEC_INPUT_WINDOW as usize);
        pipe.input_credit.try_acquire_many(EXEC_INPUT_WINDOW).expect("there is room").forget();
        pipe.add_credit(1);
        assert_eq!(pipe.input_credit.available_permits(), 1);
    }
}
