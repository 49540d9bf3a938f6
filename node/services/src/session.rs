//! The agent's one outbound stream to a server: it sends heartbeats and receives requests for
//! tunnels. If the stream breaks or its server has no leader, the agent tries another server.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use boss_base::{backoff::Backoff, clock::Clock, tasks::Tasks};
use boss_client::Client;
use boss_node_images::Images;
use boss_proto::{
    ids::{NodeName, Uid},
    v1::{
        self, from_node::Body as FromNodeBody, node_sessions_client::NodeSessionsClient,
        to_node::Body as ToNodeBody,
    },
};
use futures_util::future::BoxFuture;
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, interval_at, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{
    sandbox_index::SandboxIndex,
    streams::{self, Connections, StreamContext, from_node, network::PodNetworks},
    volumes::claims::NodeClaims,
};

/// The capacity of the outbound queue.
const OUTBOUND_MAX: usize = 16;
/// The timeout for a server to accept the session.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of heartbeats without a leader's confirmation before another server is tried. A
/// partitioned server still accepts heartbeats.
const UNCONFIRMED_MAX: u32 = 5;
/// The same limit as a duration, so that the lease outlasts the failover even with infrequent
/// heartbeats.
const UNCONFIRMED_TIMEOUT: Duration = Duration::from_secs(24);
const BACKOFF_INITIAL: Duration = Duration::from_millis(50);
/// Long enough that hundreds of reconnecting nodes leave a busy server time to accept them.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Opens and maintains the agent's sessions.
#[derive(Clone)]
pub struct Sessions {
    /// The API client, which chooses servers.
    pub client: Client,
    /// The name of this node.
    pub node: NodeName,
    /// The uid of its Node object.
    pub node_uid: Uid,
    /// The boot id of the machine.
    pub boot_id: String,
    /// The number of running sandboxes.
    pub running: Arc<AtomicU32>,
    /// The index of sandboxes.
    pub index: SandboxIndex,
    /// The image store.
    pub images: Images,
    /// The node's PersistentVolumeClaims; `None` on a simulated node.
    pub claims: Option<NodeClaims>,
    /// The node's usage ledger; `None` on a simulated node.
    pub accounting: Option<crate::accounting::Accounting>,
    /// The node's network; a simulated node has none.
    pub network: Option<Arc<dyn PodNetworks>>,
    /// Receives the server of each session that opens.
    pub connected: tokio::sync::watch::Sender<Option<boss_client::Endpoint>>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Owns the tasks of pod streams.
    pub tasks: Tasks,
}

/// The reason why a session ended.
#[derive(Debug, thiserror::Error)]
enum SessionEnd {
    #[error("the server rejected the session: {}", .0.message())]
    Refused(tonic::Status),
    #[error("the server did not respond in time")]
    TimedOut,
    #[error("the stream failed: {}", .0.message())]
    Broken(tonic::Status),
    #[error("the server ended the session")]
    Closed,
    #[error("no leader has confirmed the latest heartbeats")]
    Unconfirmed,
    #[error("the server violated the session protocol")]
    ProtocolViolation,
    #[error("the server cannot be dialled for a tunnel, but others can")]
    Misrouted,
}

impl SessionEnd {
    /// Whether a session that ended after `duration` resets the backoff. A timeout does not, or all
    /// agents would keep retrying an overloaded server without a pause.
    fn was_stable(&self, duration: Duration) -> bool {
        duration > OPEN_TIMEOUT && !matches!(self, Self::Refused(_) | Self::TimedOut)
    }
}

impl Sessions {
    /// Runs one session after another, until cancelled.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut backoff = Backoff::new(BACKOFF_INITIAL, BACKOFF_MAX);
            loop {
                self.client.pause_over().await;
                let session = self.client.session();
                let started_at = self.clock.monotonic();
                let end = self.run_session(&session).await;
                if end.was_stable(self.clock.monotonic().saturating_sub(started_at)) {
                    backoff.reset();
                }
                tracing::info!(server = %session.server(), reason = %end, "the session ended; opening another");
                session.mark_bad();
                tokio::time::sleep(backoff.next_delay(&*self.clock)).await;
            }
        })
    }

    async fn run_session(&self, session: &boss_client::Session) -> SessionEnd {
        let (outbound, messages) = mpsc::channel(OUTBOUND_MAX);
        let hello = FromNodeBody::Hello(v1::Hello {
            node_name: self.node.to_string(),
            node_uid: self.node_uid.to_string(),
            boot_id: self.boot_id.clone(),
            agent_version: env!("CARGO_PKG_VERSION").to_owned(),
            stream_purposes: streams::purposes(),
        });
        if outbound.send(from_node(hello)).await.is_err() {
            return SessionEnd::Closed;
        }
        let open_timeout = session.stretch(OPEN_TIMEOUT);
        let mut client = NodeSessionsClient::new(session.connection());
        let request = session.request(ReceiverStream::new(messages));
        let inbound = match timeout(open_timeout, client.session(request)).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return SessionEnd::Refused(status),
            Err(_) => return SessionEnd::TimedOut,
        };
        match self.welcome(inbound, open_timeout).await {
            Ok((welcome, inbound)) => {
                tracing::info!(server = %session.server(), server_id = welcome.server_id, "session open");
                self.connected.send_replace(Some(session.server().clone()));
                let open = OpenSession::new(self, session.clone(), outbound, &welcome);
                let misrouted = open.connections.misrouted.clone();
                misrouted
                    .run_until_cancelled(open.run(inbound))
                    .await
                    .unwrap_or(SessionEnd::Misrouted)
            }
            Err(end) => end,
        }
    }

    /// Applies the server's heartbeat interval, clamped to between 100 ms and one minute. Servers
    /// of a large cluster ask for fewer heartbeats, and the agent's other periodic requests slow
    /// down accordingly.
    fn apply_interval(&self, milliseconds: u32) -> Duration {
        let milliseconds = milliseconds.clamp(100, 60_000);
        self.client.set_poll_factor(milliseconds / 1_000);
        Duration::from_millis(u64::from(milliseconds))
    }

    async fn welcome(
        &self,
        mut inbound: Streaming<v1::ToNode>,
        open_timeout: Duration,
    ) -> Result<(v1::Welcome, Streaming<v1::ToNode>), SessionEnd> {
        match timeout(open_timeout, inbound.message()).await {
            Ok(Ok(Some(v1::ToNode { body: Some(ToNodeBody::Welcome(welcome)) }))) => {
                Ok((welcome, inbound))
            }
            Ok(Ok(Some(_))) => Err(SessionEnd::ProtocolViolation),
            Ok(Ok(None)) => Err(SessionEnd::Closed),
            Ok(Err(status)) => Err(SessionEnd::Refused(status)),
            Err(_) => Err(SessionEnd::TimedOut),
        }
    }
}

/// A session that a server has accepted.
struct OpenSession<'a> {
    sessions: &'a Sessions,
    outbound: mpsc::Sender<v1::FromNode>,
    heartbeat_interval: Duration,
    sequence: u64,
    unconfirmed: u32,
    connections: Connections,
}

impl<'a> OpenSession<'a> {
    fn new(
        sessions: &'a Sessions,
        session: boss_client::Session,
        outbound: mpsc::Sender<v1::FromNode>,
        welcome: &v1::Welcome,
    ) -> Self {
        let heartbeat_interval = sessions.apply_interval(welcome.heartbeat_interval_ms);
        let connections = Connections {
            misrouted: Default::default(),
            context: StreamContext {
                session,
                budget: Default::default(),
                fetcher: super::snapshots::Fetcher::new(
                    sessions.client.clone(),
                    sessions.images.clone(),
                )
                .with_networks(sessions.network.clone()),
                index: sessions.index.clone(),
                images: sessions.images.clone(),
                claims: sessions.claims.clone(),
                accounting: sessions.accounting.clone(),
                network: sessions.network.clone(),
                usage: Default::default(),
                tasks: sessions.tasks.clone(),
            },
            outbound: outbound.clone(),
            open: std::collections::BTreeMap::new(),
        };
        Self { sessions, outbound, heartbeat_interval, sequence: 0, unconfirmed: 0, connections }
    }

    async fn run(mut self, mut inbound: Streaming<v1::ToNode>) -> SessionEnd {
        let mut ticks = interval(self.heartbeat_interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let end = tokio::select! {
                _ = ticks.tick() => self.send_heartbeat().await,
                message = inbound.message() => match message {
                    Ok(Some(message)) => self.handle(message),
                    Ok(None) => Some(SessionEnd::Closed),
                    Err(status) => Some(SessionEnd::Broken(status)),
                },
            };
            if let Some(end) = end {
                return end;
            }
            if ticks.period() != self.heartbeat_interval {
                // Add jitter: all agents receive the new interval at the same time.
                let jitter = u32::try_from(self.sessions.clock.random_u64() % 256).unwrap_or(0);
                let first = Instant::now() + self.heartbeat_interval * jitter / 256;
                ticks = interval_at(first, self.heartbeat_interval);
                ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            }
        }
    }

    async fn send_heartbeat(&mut self) -> Option<SessionEnd> {
        if self.unconfirmed >= UNCONFIRMED_MAX
            || (self.unconfirmed > 1
                && self.heartbeat_interval * self.unconfirmed >= UNCONFIRMED_TIMEOUT)
        {
            return Some(SessionEnd::Unconfirmed);
        }
        self.sequence += 1;
        self.unconfirmed += 1;
        let boottime = self.sessions.clock.boottime().as_millis();
        let heartbeat = FromNodeBody::Heartbeat(v1::Heartbeat {
            sequence: self.sequence,
            sent_at_boottime_ms: u64::try_from(boottime).unwrap_or(u64::MAX),
            running_sandboxes: self.sessions.running.load(Ordering::Relaxed),
            memory: self.sessions.index.memory.report(),
        });
        // A server that reads nothing for two intervals is considered dead.
        match timeout(self.heartbeat_interval * 2, self.outbound.send(from_node(heartbeat))).await {
            Ok(Ok(())) => None,
            Ok(Err(_)) => Some(SessionEnd::Closed),
            Err(_) => Some(SessionEnd::TimedOut),
        }
    }

    fn handle(&mut self, message: v1::ToNode) -> Option<SessionEnd> {
        match message.body {
            Some(ToNodeBody::HeartbeatAck(ack)) => {
                if ack.lease_ms > 0 {
                    self.unconfirmed = 0;
                }
                if ack.heartbeat_interval_ms > 0 {
                    self.heartbeat_interval =
                        self.sessions.apply_interval(ack.heartbeat_interval_ms);
                }
            }
            Some(ToNodeBody::OpenStream(open)) => self.connections.dial(open),
            Some(ToNodeBody::CloseStream(close)) => self.connections.close(close.stream_id),
            // Ignore messages that newer servers may add, and those for agents of 0.3.0.
            Some(_) | None => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_that_took_long_to_fail_does_not_reset_the_backoff() {
        let long = 2 * OPEN_TIMEOUT;
        assert!(!SessionEnd::TimedOut.was_stable(long));
        assert!(!SessionEnd::Closed.was_stable(BACKOFF_INITIAL));
        assert!(SessionEnd::Closed.was_stable(long));
    }
}
