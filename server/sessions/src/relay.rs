//! Relays heartbeats to the leader and its confirmations back to the agents. One round covers all
//! nodes that have reported since the last. Interacts with sessions only through the session table.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, PoisonError},
    time::Duration,
};

use boss_base::backoff::Backoff;
use boss_proto::{
    ids::{NodeName, ServerId},
    peer::v1::{HeartbeatBatch, HeartbeatConfirmation, NodeHeartbeat},
    v1::{Heartbeat, HeartbeatAck, NodeMemory, ToNode, to_node},
};
use boss_raft::Leadership;
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

use super::{Sessions, liveness::SessionHolder, session::millis};

/// The minimum interval between rounds. A lone heartbeat does not wait, and many share a round.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The timeout of a round, after which agents learn that their heartbeats were not confirmed.
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between counts of the nodes, which determine the heartbeat interval.
const COUNT_INTERVAL: Duration = Duration::from_secs(2);
/// Only one batch is in flight at a time.
const BATCHES_MAX: usize = 1;

/// A message from a session to the relay.
#[derive(Debug)]
pub(super) enum Signal {
    Heartbeat { node: NodeName, session: u64, heartbeat: Heartbeat },
    Ended { node: NodeName, session: u64 },
}

/// The newest heartbeat of each session since the last round.
#[derive(Debug, Default)]
struct Batch {
    beats: HashMap<(NodeName, u64), Heartbeat>,
    ended: Vec<(NodeName, u64)>,
}

impl Batch {
    fn add(&mut self, signal: Signal) {
        match signal {
            Signal::Heartbeat { node, session, heartbeat } => {
                self.beats.insert((node, session), heartbeat);
            }
            Signal::Ended { node, session } => {
                self.beats.remove(&(node.clone(), session));
                self.ended.push((node, session));
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.beats.is_empty() && self.ended.is_empty()
    }

    fn to_message(&self, number: u64) -> HeartbeatBatch {
        let beat = |(node, session): &(NodeName, u64), heartbeat: &Heartbeat| NodeHeartbeat {
            node_name: node.to_string(),
            session_id: *session,
            running_sandboxes: heartbeat.running_sandboxes,
            memory: heartbeat.memory.clone(),
        };
        HeartbeatBatch {
            batch: number,
            heartbeats: self
                .beats
                .iter()
                .map(|(session, heartbeat)| beat(session, heartbeat))
                .collect(),
            ended: self.ended.iter().map(|session| beat(session, &Heartbeat::default())).collect(),
        }
    }
}

/// The relay task.
pub(super) struct Relay {
    sessions: Arc<Sessions>,
    signals: mpsc::Receiver<Signal>,
    leadership: watch::Receiver<Leadership>,
    batch: Batch,
    next_round: Instant,
    next_count: Instant,
    backoff: Backoff,
}

impl Relay {
    pub(super) fn new(sessions: Arc<Sessions>, signals: mpsc::Receiver<Signal>) -> Self {
        let leadership = sessions.deps.handle.leadership();
        let backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
        Self {
            sessions,
            signals,
            leadership,
            batch: Batch::default(),
            next_round: Instant::now(),
            next_count: Instant::now(),
            backoff,
        }
    }

    pub(super) async fn run(mut self, stopping: CancellationToken) {
        stopping.run_until_cancelled(self.follow_leadership()).await;
    }

    /// Restarts the relay on every change of leadership, which cancels the round in progress.
    async fn follow_leadership(&mut self) {
        loop {
            let current = *self.leadership.borrow_and_update();
            let mut changes = self.leadership.clone();
            tokio::select! {
                changed = changes.wait_for(|leadership| *leadership != current) => if changed.is_err() { return },
                () = self.serve(current) => {}
            }
            self.sessions.liveness().end_term();
        }
    }

    async fn serve(&mut self, leadership: Leadership) {
        match leadership {
            Leadership { is_self: true, ready: true, term, .. } => self.run_as_leader(term).await,
            Leadership { is_self: false, leader: Some(leader), .. } => {
                self.run_as_follower(leader).await
            }
            Leadership { .. } => self.wait_for_a_leader().await,
        }
    }

    async fn run_as_leader(&mut self, term: u64) {
        self.sessions.liveness().start_term(self.sessions.now());
        loop {
            self.collect_signals().await;
            let batch = std::mem::take(&mut self.batch);
            let message = batch.to_message(0);
            let superseded =
                self.sessions.record_heartbeats(self.sessions.deps.server_id, &message);
            let confirmed = self.sessions.confirm_leadership(term).await;
            let lease = if confirmed { self.sessions.timing().lease() } else { Duration::ZERO };
            self.acknowledge(&batch, lease, &superseded);
        }
    }

    /// Relays to the leader until it is unreachable or rejects the stream.
    async fn run_as_follower(&mut self, leader: ServerId) {
        if let Some(problem) = self.relay_to(leader).await {
            tracing::debug!(%leader, problem, "failed to relay heartbeats");
            self.acknowledge_unconfirmed();
            let delay = self.backoff.next_delay(&*self.sessions.deps.clock);
            tokio::time::sleep(delay).await;
        }
    }

    async fn relay_to(&mut self, leader: ServerId) -> Option<String> {
        // Open no stream before there is a heartbeat, so that a server without sessions costs the
        // leader nothing.
        self.collect_signals().await;
        let mut client = match self.sessions.deps.peers.client(leader) {
            Ok(client) => client,
            Err(unreachable) => return Some(unreachable.to_string()),
        };
        let (batches, outbound) = mpsc::channel(BATCHES_MAX);
        let opened =
            tokio::time::timeout(ROUND_TIMEOUT, client.heartbeats(ReceiverStream::new(outbound)))
                .await;
        let mut confirmations = match opened {
            Err(_) => return Some("the leader did not respond".to_owned()),
            Ok(Err(status)) => return Some(status.message().to_owned()),
            Ok(Ok(response)) => response.into_inner(),
        };
        let mut number = 0;
        loop {
            number += 1;
            let batch = std::mem::take(&mut self.batch);
            match exchange(&batches, &mut confirmations, batch.to_message(number)).await {
                Ok(confirmation) => {
                    self.backoff.reset();
                    let lease = Duration::from_millis(confirmation.lease_ms.into());
                    self.acknowledge(&batch, lease, &confirmation.superseded);
                }
                Err(problem) => {
                    self.acknowledge(&batch, Duration::ZERO, &[]);
                    return Some(problem);
                }
            }
            self.collect_signals().await;
        }
    }

    async fn wait_for_a_leader(&mut self) {
        loop {
            self.collect_signals().await;
            self.acknowledge_unconfirmed();
        }
    }

    /// Collects signals until the next round may begin. Cancel-safe: the collected signals are
    /// kept.
    async fn collect_signals(&mut self) {
        while self.batch.is_empty() {
            match self.signals.recv().await {
                Some(signal) => self.batch.add(signal),
                // The channel cannot close, because this task holds the sender through `sessions`.
                None => std::future::pending().await,
            }
        }
        tokio::time::sleep_until(self.next_round).await;
        while let Ok(signal) = self.signals.try_recv() {
            self.batch.add(signal);
        }
        self.next_round = Instant::now() + ROUND_INTERVAL_MIN;
        if self.next_count <= Instant::now() {
            self.next_count = Instant::now() + COUNT_INTERVAL;
            self.sessions.count_nodes();
        }
    }

    fn acknowledge_unconfirmed(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        self.acknowledge(&batch, Duration::ZERO, &[]);
    }

    fn acknowledge(&self, batch: &Batch, lease: Duration, superseded: &[NodeHeartbeat]) {
        let heartbeat_interval_ms = millis(self.sessions.timing().interval);
        for ((node, session), Heartbeat { sequence, .. }) in &batch.beats {
            let Some(entry) = self.sessions.table.get_by_id(node, *session) else { continue };
            if superseded
                .iter()
                .any(|beat| beat.node_name == node.as_str() && beat.session_id == *session)
            {
                entry.superseded.cancel();
                continue;
            }
            let ack = HeartbeatAck {
                sequence: *sequence,
                lease_ms: millis(lease),
                heartbeat_interval_ms,
            };
            // If the agent is not reading, drop this acknowledgement; the next follows in a second.
            let _ = entry
                .outbound
                .try_send(Ok(ToNode { body: Some(to_node::Body::HeartbeatAck(ack)) }));
        }
    }
}

async fn exchange(
    batches: &mpsc::Sender<HeartbeatBatch>,
    confirmations: &mut Streaming<HeartbeatConfirmation>,
    batch: HeartbeatBatch,
) -> Result<HeartbeatConfirmation, String> {
    let number = batch.batch;
    batches.send(batch).await.map_err(|_| "the leader closed the stream".to_owned())?;
    let response = tokio::time::timeout(ROUND_TIMEOUT, confirmations.message()).await;
    match response {
        Err(_) => Err("the leader did not confirm in time".to_owned()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Ok(Ok(None)) => Err("the leader closed the stream".to_owned()),
        Ok(Ok(Some(confirmation))) if confirmation.batch == number => Ok(confirmation),
        Ok(Ok(Some(_))) => Err("the leader confirmed another batch".to_owned()),
    }
}

impl Sessions {
    /// Returns the memory that nodes have reported to this leader since the last call.
    pub fn take_memory_reports(&self) -> BTreeMap<NodeName, NodeMemory> {
        std::mem::take(&mut *self.memory_reports.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Records a batch in the leader's liveness state. Returns the heartbeats of superseded
    /// sessions.
    pub(super) fn record_heartbeats(
        &self,
        server: ServerId,
        batch: &HeartbeatBatch,
    ) -> Vec<NodeHeartbeat> {
        let now = self.now();
        let session_of = |beat: &NodeHeartbeat| {
            (NodeName::new(&*beat.node_name), SessionHolder { server, session: beat.session_id })
        };
        let mut superseded = Vec::new();
        let mut returned = false;
        let mut liveness = self.liveness();
        for beat in &batch.heartbeats {
            let (node, holder) = session_of(beat);
            match liveness.heartbeat(&node, holder, now) {
                super::liveness::HeartbeatEffect::Expected => {}
                super::liveness::HeartbeatEffect::Returned => returned = true,
                super::liveness::HeartbeatEffect::Superseded => superseded.push(beat.clone()),
            }
        }
        for beat in &batch.ended {
            let (node, holder) = session_of(beat);
            liveness.session_ended(&node, holder);
        }
        drop(liveness);
        let current = batch.heartbeats.iter().filter(|beat| !superseded.contains(*beat));
        let reports = current.filter_map(|beat| Some((session_of(beat).0, beat.memory.clone()?)));
        self.memory_reports.lock().unwrap_or_else(PoisonError::into_inner).extend(reports);
        if returned {
            self.node_returned_notify.notify_one();
        }
        superseded
    }
}
