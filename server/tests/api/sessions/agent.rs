//! A fake agent: the node's side of a session, and of the tunnel in which it serves logs.

use std::{collections::VecDeque, io, time::Duration};

use boss_base::tasks::{OnExit, Tasks};
use boss_client::tunnel::{FRAME_BYTES_MAX, Frames, Listener, Refusal, Socket, write_message};
use boss_proto::{
    streams::{Purpose, Tunnel},
    v1::{
        FromNode, Heartbeat, Hello, LogBatch, LogRecord, LogsRequest, OpenStream, StreamAnswer,
        StreamEnd, StreamFrame, ToNode, Welcome, from_node,
        node_sessions_client::NodeSessionsClient, stream_frame, to_node,
    },
};
use bytes::Bytes;
use prost::Message;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming, transport::Channel};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The node's side of one session.
pub(crate) struct Agent {
    outbound: mpsc::Sender<FromNode>,
    inbound: Streaming<ToNode>,
    sequence: u64,
    /// The requests for connections that arrived while a heartbeat waited.
    requested: VecDeque<OpenStream>,
}

impl Agent {
    /// Opens a session without sending `Hello`.
    pub(crate) async fn connect(channel: Channel) -> Result<Self, Status> {
        let (outbound, messages) = mpsc::channel(64);
        let inbound = NodeSessionsClient::new(channel)
            .session(ReceiverStream::new(messages))
            .await?
            .into_inner();
        Ok(Self { outbound, inbound, sequence: 0, requested: VecDeque::new() })
    }

    /// Opens a session and sends `Hello`.
    pub(crate) async fn open(channel: Channel, name: &str) -> Result<(Self, Welcome), Status> {
        let mut agent = Self::connect(channel).await?;
        let stream_purposes = vec![Tunnel::NAME.to_owned()];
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

    /// Returns the next message that is not about a connection. The end of the session is an error,
    /// even if it is clean.
    pub(crate) async fn receive(&mut self) -> Result<to_node::Body, Status> {
        loop {
            match self.receive_any().await? {
                to_node::Body::OpenStream(open) => self.requested.push_back(open),
                to_node::Body::CloseStream(_) => {}
                other => return Ok(other),
            }
        }
    }

    async fn receive_any(&mut self) -> Result<to_node::Body, Status> {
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

    /// Sends heartbeats until the server asks for a connection.
    pub(crate) async fn expect_open_stream(&mut self) -> Result<OpenStream, Status> {
        loop {
            if let Some(open) = self.requested.pop_front() {
                return Ok(open);
            }
            self.heartbeat().await?;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// An agent that keeps its session alive and opens its tunnel in the background, until it is dropped.
pub(crate) struct ServingAgent {
    calls: mpsc::Receiver<LogCall>,
    tasks: Tasks,
}

impl ServingAgent {
    pub(crate) async fn start(channel: Channel, name: &str) -> Self {
        let (mut agent, _) = Agent::open(channel.clone(), name).await.unwrap();
        agent.heartbeat_until_confirmed().await.unwrap();
        let (sender, calls) = mpsc::channel(4);
        let tasks = Tasks::new();
        let owner = tasks.clone();
        spawn(&tasks, async move {
            while let Ok(open) = agent.expect_open_stream().await {
                let connection = Connection::open(channel.clone(), open.stream_id, &open.secret);
                if let Ok(connection) = connection.await {
                    spawn(&owner, connection.serve(owner.clone(), sender.clone()));
                }
            }
        });
        Self { calls, tasks }
    }

    pub(crate) async fn expect_logs(&mut self) -> LogCall {
        tokio::time::timeout(TIMEOUT, self.calls.recv())
            .await
            .expect("no logs were requested")
            .unwrap()
    }
}

impl Drop for ServingAgent {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

fn spawn(tasks: &Tasks, work: impl Future<Output = ()> + Send + 'static) {
    let token = tasks.token();
    tasks.spawn("fake agent", OnExit::Log, async move {
        token.run_until_cancelled(Box::pin(work)).await;
    });
}

/// The connection that carries a tunnel.
pub(crate) struct Connection {
    outbound: mpsc::Sender<StreamFrame>,
    inbound: Streaming<StreamFrame>,
}

impl Connection {
    pub(crate) async fn open(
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

    async fn serve(self, tasks: Tasks, calls: mpsc::Sender<LogCall>) {
        let Self { outbound, mut inbound } = self;
        let (transport, other_end) = tokio::io::duplex(1 << 16);
        let (mut reader, mut writer) = tokio::io::split(other_end);
        spawn(&tasks, async move {
            while let Ok(Some(StreamFrame { body: Some(stream_frame::Body::Message(message)) })) =
                inbound.message().await
                && writer.write_all(&Bytes::decode(message).unwrap()).await.is_ok()
            {}
        });
        spawn(&tasks, async move {
            let mut buffer = vec![0; 1 << 14];
            while let Ok(count @ 1..) = reader.read(&mut buffer).await {
                let message = buffer[..count].to_vec().encode_to_vec().into();
                let _ = outbound.send(frame(stream_frame::Body::Message(message))).await;
            }
        });
        let Ok(mut listener) = Listener::handshake(transport).await else { return };
        while let Some(call) = listener.accept().await {
            let Some(pod_uid) = call
                .path()
                .strip_prefix("/logs/")
                .and_then(|rest| rest.split('/').next())
                .map(str::to_owned)
            else {
                call.refuse(&Refusal::Failed("the fake agent serves only logs".to_owned()));
                continue;
            };
            let Ok(stream) = call.accept() else { continue };
            let mut socket = Socket::start(&tasks, stream, ());
            let calls = calls.clone();
            spawn(&tasks, async move {
                let request: io::Result<_> = Frames::new(&mut socket, FRAME_BYTES_MAX).next().await;
                let _ = calls.send(LogCall { pod_uid, request: request.unwrap(), socket }).await;
            });
        }
    }
}

/// A server's request for logs.
pub(crate) struct LogCall {
    pub(crate) pod_uid: String,
    pub(crate) request: LogsRequest,
    socket: Socket,
}

impl LogCall {
    /// Sends one batch of lines, numbered from `first`.
    pub(crate) async fn send_lines(&mut self, first: u64, lines: &[&str]) {
        let record = |(number, line): (u64, &&str)| LogRecord {
            stream: "stdout".into(),
            content: line.as_bytes().to_vec().into(),
            sequence: number,
            ..Default::default()
        };
        let batch = LogBatch { stream_id: 0, records: (first..).zip(lines).map(record).collect() };
        let message = frame(stream_frame::Body::Message(batch.encode_to_vec().into()));
        write_message(&mut self.socket, &message).await.unwrap();
    }

    pub(crate) async fn end(&mut self) {
        let end = frame(stream_frame::Body::End(StreamEnd::default()));
        write_message(&mut self.socket, &end).await.unwrap();
    }

    /// Waits until the server closes the stream.
    pub(crate) async fn closed(mut self) {
        let mut rest = Vec::new();
        let closed = tokio::time::timeout(TIMEOUT, self.socket.read_to_end(&mut rest)).await;
        assert!(closed.is_ok(), "the server did not close the stream");
    }
}

fn frame(body: stream_frame::Body) -> StreamFrame {
    StreamFrame { body: Some(body) }
}
