//! One agent's session, from Hello until it ends. Heartbeats are passed to the relay; liveness is
//! decided elsewhere.

use std::{sync::Arc, time::Duration};

use boss_base::tasks::OnExit;
use boss_proto::{
    ids::NodeName,
    v1::{
        self, FromNode, Hello, StreamFrame, ToNode, Welcome, from_node,
        node_sessions_server::NodeSessions, stream_frame, to_node,
    },
};
use boss_server_access::{auth::Identity, error::Error};
use boss_server_membership::Members;
use futures_util::{StreamExt, stream::BoxStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::{Sessions, liveness::Timing, relay::Signal, streams::OUTBOUND_MAX, table::Session};

/// How long to wait for an agent's Hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which an idle session checks whether its certificate was revoked. A large
/// cluster checks on each heartbeat instead, because this polling would cost more than the
/// heartbeats.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The `boss.v1.NodeSessions` gRPC service.
#[derive(Clone)]
pub struct NodeSessionsService {
    sessions: Arc<Sessions>,
}

impl NodeSessionsService {
    pub(super) fn new(sessions: Arc<Sessions>) -> Self {
        Self { sessions }
    }
}

#[boss_service::grpc_service]
impl NodeSessions for NodeSessionsService {
    type SessionStream = BoxStream<'static, Result<ToNode, Status>>;
    type AnswerStream = BoxStream<'static, Result<StreamFrame, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<FromNode>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let node = identity.node().cloned().ok_or_else(not_a_node_error)?;
        let (outbound, responses) = mpsc::channel(OUTBOUND_MAX);
        let id = self.sessions.deps.clock.random_u64();
        let session =
            Session { id, outbound, streams: Arc::default(), superseded: CancellationToken::new() };
        let task = SessionTask {
            sessions: Arc::clone(&self.sessions),
            node,
            session,
            identity,
            inbound: request.into_inner(),
        };
        self.sessions.deps.tasks.spawn("node-session", OnExit::Log, task.run());
        Ok(Response::new(ReceiverStream::new(responses).boxed()))
    }

    async fn answer(
        &self,
        request: Request<Streaming<StreamFrame>>,
    ) -> Result<Response<Self::AnswerStream>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let node = identity.node().ok_or_else(not_a_node_error)?;
        let mut frames = request.into_inner();
        let first = tokio::time::timeout(HELLO_TIMEOUT, frames.message()).await;
        let Ok(Ok(Some(StreamFrame { body: Some(stream_frame::Body::Answer(answer)) }))) = first
        else {
            return Err(Error::invalid("answer", "must be the first frame", "").into());
        };
        // Look up the stream only in this node's own session, or in a tunnel relayed through that
        // session. The stream ends when the session does.
        let streams = self.sessions.table.get(node).map(|session| session.streams);
        let streams = streams.or_else(|| self.sessions.tunnels.direct_streams(node));
        let streams = streams.ok_or_else(|| Error::NotFound(format!("{node} has no session")))?;
        Ok(Response::new(streams.accept_connection(&answer, frames)?))
    }
}

fn not_a_node_error() -> Error {
    Error::Forbidden("only the certificate of a node may open a session".to_owned())
}

/// The task that runs one session.
struct SessionTask {
    sessions: Arc<Sessions>,
    node: NodeName,
    session: Session,
    /// The agent's identity.
    identity: Arc<Identity>,
    inbound: Streaming<FromNode>,
}

/// The reason why a session ended.
#[derive(Debug)]
enum SessionEnd {
    /// The agent closed the session, or its connection broke.
    Disconnected,
    /// The server ended the session, and reports this error to the agent.
    Refused(Error),
}

impl SessionTask {
    async fn run(mut self) {
        let stopping = self.sessions.deps.tasks.token();
        let end = match stopping.run_until_cancelled(self.handshake()).await {
            Some(Ok(())) => self.serve(&stopping).await,
            Some(Err(end)) => end,
            None => SessionEnd::Refused(stopping_error()),
        };
        self.close(end);
    }

    /// Receives the agent's Hello, checks its name against the certificate, and registers the
    /// session.
    async fn handshake(&mut self) -> Result<(), SessionEnd> {
        let timeout = HELLO_TIMEOUT.max(self.sessions.timing().lease() / 2);
        let first = tokio::time::timeout(timeout, self.inbound.message()).await;
        let hello = match first {
            Err(_) => return Err(protocol_error("timed out waiting for Hello")),
            Ok(Err(_) | Ok(None)) => return Err(SessionEnd::Disconnected),
            Ok(Ok(Some(FromNode { body: Some(from_node::Body::Hello(hello)) }))) => hello,
            Ok(Ok(Some(_))) => return Err(protocol_error("the first message must be Hello")),
        };
        check_name(&self.node, &hello)?;
        let deps = &self.sessions.deps;
        let timing = self.sessions.timing();
        let welcome = Welcome {
            cluster_id: deps.cluster_id.to_string(),
            server_id: deps.server_id.0,
            heartbeat_interval_ms: millis(timing.interval),
            lease_ms: millis(timing.lease()),
        };
        self.try_send(to_node::Body::Welcome(welcome));
        tracing::info!(node = %self.node, agent = hello.agent_version, boot = hello.boot_id, "node connected");
        self.sessions.table.insert(self.node.clone(), self.session.clone());
        Ok(())
    }

    async fn serve(&mut self, stopping: &CancellationToken) -> SessionEnd {
        let superseded = self.session.superseded.clone();
        let outbound = self.session.outbound.clone();
        let clock = self.sessions.deps.clock.clone();
        let mut last_message_at = clock.monotonic();
        // Create this future once: all sessions share the token's list of waiters.
        let mut stopped = std::pin::pin!(stopping.cancelled());
        loop {
            let timing = self.sessions.timing();
            let check_interval = if timing == Timing::default() {
                CERTIFICATE_CHECK_INTERVAL
            } else {
                timing.lease()
            };
            let message = tokio::select! {
                biased;
                () = &mut stopped => return SessionEnd::Refused(stopping_error()),
                () = superseded.cancelled() => return SessionEnd::Refused(superseded_error(&self.node)),
                // The response stream was closed because the node's credential expired or was
                // revoked. Ignore further messages from the node.
                () = outbound.closed() => return SessionEnd::Disconnected,
                message = tokio::time::timeout(check_interval, self.inbound.message()) => message,
            };
            if !self.has_valid_certificate() {
                return SessionEnd::Refused(invalid_certificate_error(&self.node));
            }
            match message {
                Err(_) if clock.monotonic().saturating_sub(last_message_at) < timing.lease() => {}
                Err(_) => return protocol_error("no message was received for a whole lease"),
                Ok(Err(_) | Ok(None)) => return SessionEnd::Disconnected,
                Ok(Ok(Some(message))) => {
                    last_message_at = clock.monotonic();
                    if let Some(end) = self.handle(message) {
                        return end;
                    }
                }
            }
        }
    }

    /// Whether the agent's certificate is not revoked, and has not expired without a replacement.
    fn has_valid_certificate(&self) -> bool {
        let deps = &self.sessions.deps;
        let view = deps.handle.view();
        let identity = &*self.identity;
        view.check_credential(identity.credential_info()).is_ok()
            && Members::may_session_continue(&view, identity, deps.clock.unix_seconds())
    }

    fn handle(&self, message: FromNode) -> Option<SessionEnd> {
        match message.body {
            Some(from_node::Body::Heartbeat(heartbeat)) => self.relay_heartbeat(&heartbeat),
            Some(from_node::Body::StreamEnd(end)) => self.session.streams.end(end),
            Some(from_node::Body::Hello(_)) => {
                return Some(protocol_error("received a second Hello"));
            }
            // A newer agent may send messages that this server does not know. The others respond to
            // requests that only servers of 0.3.0 make.
            Some(_) | None => {}
        }
        None
    }

    fn relay_heartbeat(&self, heartbeat: &v1::Heartbeat) {
        let signal = Signal::Heartbeat {
            node: self.node.clone(),
            session: self.session.id,
            heartbeat: heartbeat.clone(),
        };
        if self.sessions.signals.try_send(signal).is_err() {
            tracing::warn!(node = %self.node, "heartbeat dropped: the relay is behind");
        }
    }

    /// Sends a message without waiting: an agent that does not read its session must not block its
    /// own heartbeats.
    fn try_send(&self, body: to_node::Body) {
        let _ = self.session.outbound.try_send(Ok(ToNode { body: Some(body) }));
    }

    fn close(self, end: SessionEnd) {
        self.session.streams.close_all();
        self.sessions.table.remove(&self.node, self.session.id);
        let ended = Signal::Ended { node: self.node.clone(), session: self.session.id };
        if self.sessions.signals.try_send(ended).is_err() {
            tracing::debug!(node = %self.node, "the end of the session was not relayed");
        }
        match end {
            SessionEnd::Disconnected => tracing::info!(node = %self.node, "node disconnected"),
            SessionEnd::Refused(error) => {
                tracing::info!(node = %self.node, %error, "session ended");
                let _ = self.session.outbound.try_send(Err(error.into()));
            }
        }
    }
}

fn check_name(node: &NodeName, hello: &Hello) -> Result<(), SessionEnd> {
    if hello.node_name == node.as_str() {
        return Ok(());
    }
    let claimed = &hello.node_name;
    Err(SessionEnd::Refused(Error::Forbidden(format!(
        "the certificate belongs to node {node}, but Hello says {claimed}"
    ))))
}

fn protocol_error(problem: &str) -> SessionEnd {
    SessionEnd::Refused(Error::Precondition(problem.to_owned()))
}

fn stopping_error() -> Error {
    Error::Unavailable("this server is stopping; open the session with another one".to_owned())
}

fn invalid_certificate_error(node: &NodeName) -> Error {
    Error::Forbidden(format!("the certificate of node {node} was revoked or has expired"))
}

fn superseded_error(node: &NodeName) -> Error {
    Error::Aborted(format!("a newer session of node {node} exists"))
}

/// Converts a duration to the whole milliseconds used on the wire. All such durations are below a
/// minute.
pub(super) fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
