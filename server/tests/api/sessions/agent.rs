//! A fake agent: the node's side of a session. It has no tunnel, so its streams are those of 0.3.0.

use std::time::Duration;

use boss_proto::v1::{
    FromNode, Heartbeat, Hello, LogBatch, LogRecord, OpenLogs, OpenStream, StreamAnswer, StreamEnd,
    StreamFrame, ToNode, Welcome, from_node, node_sessions_client::NodeSessionsClient,
    stream_frame, to_node,
};
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming, transport::Channel};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The node's side of one session.
pub(crate) struct Agent {
    outbound: mpsc::Sender<FromNode>,
    inbound: Streaming<ToNode>,
    sequence: u64,
}

impl Agent {
    /// Opens a session without sending `Hello`.
    pub(crate) async fn connect(channel: Channel) -> Result<Self, Status> {
        let (outbound, messages) = mpsc::channel(64);
        let inbound = NodeSessionsClient::new(channel)
            .session(ReceiverStream::new(messages))
            .await?
            .into_inner();
        Ok(Self { outbound, inbound, sequence: 0 })
    }

    /// Opens a session and sends `Hello` like an older agent that does not support dedicated stream
    /// connections.
    pub(crate) async fn open(channel: Channel, name: &str) -> Result<(Self, Welcome), Status> {
        Self::open_with_purposes(channel, name, &[]).await
    }

    /// Opens a session as an agent that supports dedicated connections for the given stream
    /// purposes.
    pub(crate) async fn open_with_purposes(
        channel: Channel,
        name: &str,
        purposes: &[&str],
    ) -> Result<(Self, Welcome), Status> {
        let mut agent = Self::connect(channel).await?;
        let stream_purposes = purposes.iter().map(ToString::to_string).collect();
        let hello = Hello { node_name: name.to_owned(), stream_purposes, ..Default::default() };
        agent.send(from_node::Body::Hello(hello)).await;
        match agent.receive().await? {
            to_node::Body::Welcome(welcome) => Ok((agent, welcome)),
            other => panic!("expected Welcome, got {other:?}"),
        }
    }

    pub(crate) async fn send(&self, body: from_node::Body) {
        // If the session has ended, the next receive returns the cause.
        let _ = self.outbound.send(FromNode { body: Some(body) }).await;
    }

    /// Returns the next message. The end of the session is an error, even if it is clean.
    pub(crate) async fn receive(&mut self) -> Result<to_node::Body, Status> {
        let message = tokio::time::timeout(TIMEOUT, self.inbound.message())
            .await
            .expect("timed out waiting for a server message");
        message?
            .and_then(|message| message.body)
            .ok_or_else(|| Status::cancelled("the session ended"))
    }

    /// Sends one heartbeat and returns the acknowledged lease in milliseconds, which is 0 if the
    /// heartbeat was not confirmed.
    pub(crate) async fn heartbeat(&mut self) -> Result<u32, Status> {
        self.sequence += 1;
        let beat = Heartbeat { sequence: self.sequence, ..Default::default() };
        self.send(from_node::Body::Heartbeat(beat)).await;
        match self.receive().await? {
            to_node::Body::HeartbeatAck(ack) => {
                assert_eq!(ack.sequence, self.sequence);
                Ok(ack.lease_ms)
            }
            other => panic!("expected an acknowledgement, got {other:?}"),
        }
    }

    /// Sends heartbeats until one is confirmed, because the cluster may have no leader yet.
    pub(crate) async fn heartbeat_until_confirmed(&mut self) -> Result<u32, Status> {
        let confirmed = async {
            loop {
                match self.heartbeat().await? {
                    0 => tokio::time::sleep(Duration::from_millis(50)).await,
                    lease => return Ok(lease),
                }
            }
        };
        tokio::time::timeout(TIMEOUT, confirmed).await.expect("no heartbeat was confirmed")
    }

    /// Sends heartbeats without reading the responses for as long as it is polled, because a
    /// session that is idle for a lease duration is closed.
    pub(crate) async fn send_heartbeats_forever(&self) {
        loop {
            self.send(from_node::Body::Heartbeat(Heartbeat::default())).await;
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }

    pub(crate) async fn expect_open_stream(&mut self) -> OpenStream {
        match self.receive().await.expect("the session is open") {
            to_node::Body::OpenStream(open) => open,
            other => panic!("expected OpenStream, got {other:?}"),
        }
    }

    pub(crate) async fn expect_open_logs(&mut self) -> OpenLogs {
        match self.receive().await.expect("the session is open") {
            to_node::Body::OpenLogs(open) => open,
            other => panic!("expected OpenLogs, got {other:?}"),
        }
    }

    /// Sends one batch of lines, numbered from `first`.
    pub(crate) async fn send_lines(&self, stream_id: u64, first: u64, lines: &[&str]) {
        self.send(from_node::Body::LogBatch(batch(stream_id, first, lines))).await;
    }

    pub(crate) async fn end_stream(&self, stream_id: u64, error: &str) {
        let end = StreamEnd { stream_id, error: error.to_owned(), ..StreamEnd::default() };
        self.send(from_node::Body::StreamEnd(end)).await;
    }
}

/// Builds a batch of lines, numbered from `first`.
fn batch(stream_id: u64, first: u64, lines: &[&str]) -> LogBatch {
    let record = |(number, line): (u64, &&str)| LogRecord {
        stream: "stdout".into(),
        content: line.as_bytes().to_vec().into(),
        sequence: number,
        ..Default::default()
    };
    LogBatch { stream_id, records: (first..).zip(lines).map(record).collect() }
}

/// The agent's side of a stream on a dedicated connection.
pub(crate) struct DedicatedStream {
    outbound: mpsc::Sender<StreamFrame>,
    inbound: Streaming<StreamFrame>,
}

impl DedicatedStream {
    pub(crate) async fn connect(
        channel: Channel,
        stream_id: u64,
        secret: &[u8],
    ) -> Result<Self, Status> {
        let (outbound, frames) = mpsc::channel(4);
        let answer = StreamAnswer { stream_id, secret: secret.to_vec().into() };
        let _ = outbound.try_send(frame(stream_frame::Body::Answer(answer)));
        let response = NodeSessionsClient::new(channel).answer(ReceiverStream::new(frames)).await?;
        Ok(Self { outbound, inbound: response.into_inner() })
    }

    pub(crate) async fn send_lines(&self, lines: &[&str]) {
        let message = batch(0, 1, lines).encode_to_vec().into();
        let _ = self.outbound.send(frame(stream_frame::Body::Message(message))).await;
    }

    pub(crate) async fn end(&self) {
        let _ = self.outbound.send(frame(stream_frame::Body::End(StreamEnd::default()))).await;
    }

    /// Waits until the server closes the stream.
    pub(crate) async fn closed(mut self) {
        let closed = async { while let Ok(Some(_)) = self.inbound.message().await {} };
        tokio::time::timeout(TIMEOUT, closed).await.expect("the server did not close the stream");
    }
}

fn frame(body: stream_frame::Body) -> StreamFrame {
    StreamFrame { body: Some(body) }
}
