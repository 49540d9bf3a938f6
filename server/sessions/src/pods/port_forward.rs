//! Relays one `PortForward` RPC to a connection with the pod. The caller's data is read from its
//! HTTP/2 connection immediately, up to the granted credit, so that a pod that does not read blocks
//! no other RPC on that connection.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_client::tunnel::{Refusal, Socket as PodConnection};
use boss_proto::{
    key::Key,
    limits::POD_CONNECTION_WINDOW_BYTES,
    v1::{
        PortConnected, PortForwardEnd, PortForwardRequest, PortForwardResponse,
        port_forward_request::Body as RequestBody, port_forward_response::Body as ResponseBody,
    },
};
use boss_server_access::error::{Error, status};
use bytes::Bytes;
use futures_util::{StreamExt, future::BoxFuture, stream::BoxStream};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::ResponseStream;
use crate::tunnels::DialError;

const WINDOW_BYTES: usize = POD_CONNECTION_WINDOW_BYTES as usize;
/// The minimum amount of credit returned at once.
const CREDIT_STEP_BYTES: usize = WINDOW_BYTES / 4;
/// The size of one read, and therefore of the largest response.
const READ_BYTES: usize = 32 * 1024;
/// How long the pod may take to read the remaining data after the caller has disconnected.
const LINGER: Duration = Duration::from_secs(5);

/// A port-forward RPC with an established connection to the pod.
pub(super) struct PortForward {
    pub(super) connection: PodConnection,
    pub(super) requests: BoxStream<'static, PortForwardRequest>,
    /// Whether the caller has requested credit-based flow control.
    pub(super) has_flow_control: bool,
    /// Resolves when the caller's permission or credential is revoked.
    pub(super) revoked: BoxFuture<'static, Error>,
}

/// The sending side of the RPC.
struct Responder {
    responses: mpsc::Sender<Result<PortForwardResponse, Status>>,
    has_flow_control: bool,
    /// The bytes received from the caller for which no credit has been returned yet.
    pending_credit: AtomicUsize,
}

impl PortForward {
    /// Starts relaying and returns the responses. The connection closes when the permission is
    /// revoked, even if the responses are not being read.
    pub(super) fn start(self, tasks: &Tasks) -> ResponseStream<PortForwardResponse> {
        let Self { connection, requests, has_flow_control, revoked } = self;
        let (responses, receiver) = mpsc::channel(1);
        let credit = if has_flow_control { POD_CONNECTION_WINDOW_BYTES } else { 0 };
        let body = Some(ResponseBody::Connected(PortConnected {}));
        // This cannot fail, because the channel is empty.
        let _ = responses.try_send(Ok(PortForwardResponse { body, credit }));
        let responder =
            Responder { responses, has_flow_control, pending_credit: AtomicUsize::new(0) };
        let stopping = tasks.token();
        tasks.spawn("port forward", OnExit::Log, async move {
            let result = tokio::select! {
                biased;
                dial_error_to_status = revoked => Err(dial_error_to_status),
                () = stopping.cancelled() => Err(Error::Unavailable("this server is stopping".to_owned())),
                relay_result = responder.relay(requests, connection) => relay_result,
            };
            if let Err(error) = result {
                let _ = responder.responses.send(Err(error.into())).await;
            }
        });
        ReceiverStream::new(receiver).boxed()
    }
}

impl Responder {
    async fn relay(
        &self,
        requests: BoxStream<'static, PortForwardRequest>,
        connection: PodConnection,
    ) -> Result<(), Error> {
        let (from_pod, to_pod) = tokio::io::split(connection);
        let (queue, queued) = tokio::io::duplex(WINDOW_BYTES);
        let upload = async {
            let mut drain = std::pin::pin!(self.drain(queued, to_pod));
            tokio::select! {
                () = self.receive(requests, queue) => drain.await,
                // The pod has stopped reading.
                () = &mut drain => {}
            }
            Ok::<_, Error>(())
        };
        let download = async {
            tokio::select! {
                relay_result = self.download(from_pod) => relay_result,
                () = self.responses.closed() => Ok(()),
            }
        };
        let abandoned = async {
            self.responses.closed().await;
            tokio::time::sleep(LINGER).await;
        };
        tokio::select! {
            relay_result = async { tokio::try_join!(upload, download) } => relay_result.map(drop),
            () = abandoned => Ok(()),
        }
    }

    /// Queues the caller's data. Waits for room only if the caller sends more than its credit.
    async fn receive(
        &self,
        mut requests: BoxStream<'static, PortForwardRequest>,
        mut queue: DuplexStream,
    ) {
        while let Some(RequestBody::Data(data)) =
            requests.next().await.and_then(|request| request.body)
        {
            self.pending_credit.fetch_add(data.len(), Ordering::Relaxed);
            if queue.write_all(&data).await.is_err() {
                return;
            }
        }
        drop(queue);
        // Returning all credit tells the caller that everything has been received.
        self.return_credit(usize::MAX).await;
    }

    /// Writes the queued data to the pod, and then shuts down the write side.
    async fn drain(&self, mut queued: DuplexStream, mut to_pod: impl AsyncWrite + Unpin) {
        let mut buffer = Vec::with_capacity(READ_BYTES);
        let mut forwarded_bytes = 0;
        while let Ok(length @ 1..) = queued.read_buf(&mut buffer).await {
            if to_pod.write_all(&buffer).await.is_err() {
                return;
            }
            buffer.clear();
            forwarded_bytes += length;
            if forwarded_bytes >= CREDIT_STEP_BYTES {
                self.return_credit(std::mem::take(&mut forwarded_bytes)).await;
            }
        }
        let _ = to_pod.shutdown().await;
        self.return_credit(usize::MAX).await;
    }

    async fn download(&self, mut from_pod: impl AsyncRead + Unpin) -> Result<(), Error> {
        let mut buffer = Vec::with_capacity(READ_BYTES);
        loop {
            buffer.clear();
            let read = from_pod.read_buf(&mut buffer).await;
            let length = read.map_err(|error| Error::Unavailable(error.to_string()))?;
            let body = match length {
                0 => ResponseBody::End(PortForwardEnd {}),
                _ => ResponseBody::Data(Bytes::copy_from_slice(&buffer)),
            };
            let response = PortForwardResponse { body: Some(body), credit: 0 };
            if self.responses.send(Ok(response)).await.is_err() || length == 0 {
                return Ok(());
            }
        }
    }

    /// Returns up to `max` bytes of the credit that is owed. Cancel-safe.
    async fn return_credit(&self, max: usize) {
        if !self.has_flow_control || self.pending_credit.load(Ordering::Relaxed) == 0 {
            return;
        }
        let Ok(slot) = self.responses.reserve().await else { return };
        let credit = self.pending_credit.load(Ordering::Relaxed).min(max);
        self.pending_credit.fetch_sub(credit, Ordering::Relaxed);
        let credit = u32::try_from(credit).unwrap_or(u32::MAX);
        slot.send(Ok(PortForwardResponse { body: None, credit }));
    }
}

/// Converts a failed dial to the status for the caller.
pub(super) fn dial_error_to_status(error: DialError, pod: &Key, port: u16) -> Status {
    let error = match error {
        DialError::Unsupported(status) | DialError::Unreachable(status) => return status,
        DialError::Limit(_) | DialError::Refused(Refusal::TooMany | Refusal::Busy(_)) => {
            Error::TooManyConnections(error.to_string())
        }
        DialError::Refused(Refusal::PortClosed) => Error::PortClosed(port),
        DialError::Refused(Refusal::NotRunning | Refusal::TimedOut | Refusal::Failed(_)) => {
            Error::NodeRefused(format!("cannot connect to port {port} of the pod: {error}"))
        }
    };
    status::with_pod_hint(error.into(), pod)
}
