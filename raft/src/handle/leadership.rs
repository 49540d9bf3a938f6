//! Tracks the current leader and the applied position, and detects when the Raft core stops.

use std::time::Duration;

use boss_base::cached;
use boss_proto::ids::{Revision, ServerId};
use openraft::{
    Raft, ServerState, async_runtime::watch::WatchReceiver, metrics::RaftServerMetrics,
};
use tokio::sync::watch;

use super::{Handle, status::Leadership};
use crate::{
    metric_definitions::{APPLIED_INDEX, IS_LEADER, LEADER_CHANGES, TERM},
    storage::{Applied, PublishedState, StateMachine},
    types::TypeConfig,
};

/// A leader that has been silent this long is considered lost. An election takes less, even with
/// the slowest disks.
const SILENCE_MAX: Duration = Duration::from_secs(5);

impl Handle {
    /// The leader, if it has been in contact recently. The last known leader is stale when no
    /// majority is left to elect another.
    #[must_use]
    pub fn live_leader(&self) -> Option<ServerId> {
        let Leadership { leader, is_self, .. } = *self.0.leadership.borrow();
        leader.filter(|leader| {
            if is_self {
                !self.0.proposals.has_lost_its_majority()
            } else {
                self.0
                    .contact
                    .elapsed_since(*leader)
                    .is_some_and(|since_contact| since_contact < SILENCE_MAX)
            }
        })
    }
}

/// The channels that [`watch_leadership`] updates.
pub(super) struct LeadershipChannels {
    pub(super) leadership: watch::Sender<Leadership>,
    pub(super) applied: watch::Sender<Revision>,
}

/// Publishes leadership and revision changes until the core stops.
pub(super) async fn watch_leadership(
    raft: Raft<TypeConfig, StateMachine>,
    published: PublishedState,
    channels: LeadershipChannels,
) {
    let mut servers = raft.server_metrics();
    let mut applied = published.applied();
    let mut terms = TermTracker::default();
    loop {
        let position = *applied.borrow_and_update();
        let leadership = leadership(&servers.borrow_watched(), position);
        update_gauges(leadership, position);
        published.partial_transfer().set_applied_index(position.log_id.map_or(0, |id| id.index));
        if terms.observe(leadership)
            && let Some(leader) = leadership.leader
        {
            tracing::info!(%leader, term = leadership.term, "a leader was elected");
            metrics::counter!(LEADER_CHANGES).increment(1);
        }
        channels.applied.send_if_modified(|revision| {
            std::mem::replace(revision, position.revision) != position.revision
        });
        channels
            .leadership
            .send_if_modified(|current| std::mem::replace(current, leadership) != leadership);
        let changed = tokio::select! {
            changed = servers.changed() => changed.is_ok(),
            changed = applied.changed() => changed.is_ok(),
        };
        if !changed {
            return;
        }
    }
}

/// The last observed leader and its term. The term matters because a leader that is reelected
/// repeatedly is as disruptive as two that alternate.
#[derive(Default)]
struct TermTracker(Option<(u64, ServerId)>);

impl TermTracker {
    /// Records the leadership, and returns whether a new leader or term has begun.
    fn observe(&mut self, leadership: Leadership) -> bool {
        let Some(leader) = leadership.leader else { return false };
        self.0.replace((leadership.term, leader)) != Some((leadership.term, leader))
    }
}

/// Derives the leadership from the metrics. After a restart the vote may name this server, so only
/// the server state shows that it leads.
fn leadership(metrics: &RaftServerMetrics<TypeConfig>, applied: Applied) -> Leadership {
    let term = metrics.vote.leader_id.term;
    let is_self = metrics.state == ServerState::Leader;
    let leader = metrics.current_leader.filter(|id| *id != metrics.id || is_self).map(ServerId);
    let ready = is_self && applied.log_id.is_some_and(|id| id.leader_id.term == term);
    Leadership { term, leader, is_self, ready }
}

#[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
fn update_gauges(leadership: Leadership, applied: Applied) {
    cached!(gauge TERM).set(leadership.term as f64);
    cached!(gauge IS_LEADER).set(if leadership.is_self { 1.0 } else { 0.0 });
    cached!(gauge APPLIED_INDEX).set(applied.log_id.map_or(0, |id| id.index) as f64);
}

/// Resolves with the reason when the core has stopped.
pub(super) async fn core_stopped(raft: &Raft<TypeConfig, StateMachine>) -> String {
    // The server metrics change less often than the full ones. They close when the core stops, and
    // by then it has recorded the reason, unless it panicked.
    let mut servers = raft.server_metrics();
    while servers.changed().await.is_ok() {}
    match &raft.metrics().borrow_watched().running_state {
        Err(fatal) => format!("consensus has stopped: {fatal}"),
        Ok(()) => "consensus has stopped".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use boss_base::{clock::SystemClock, tasks::Tasks};

    use super::*;
    use crate::{
        Config, DialError, Member, PeerDialer,
        handle::start,
        types::{LogId, Vote},
    };

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_stopped_core_is_detected_with_its_reason() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = Config::new(ServerId(1), "c".into(), directory.path().to_owned());
        config.limits.segment_bytes = 256 * 1024;
        let failing_dial = |peer: &Member| {
            Err(DialError { peer: peer.peer.clone(), problem: "unreachable".to_owned() })
        };
        let handle =
            start(config, PeerDialer::new(failing_dial), Arc::new(SystemClock), Tasks::new())
                .await
                .unwrap();
        let raft = &handle.0.raft;
        let stopped = tokio::time::timeout(Duration::from_secs(60), core_stopped(raft));
        let (reason, shutdown) = tokio::join!(stopped, raft.shutdown());
        assert_eq!(
            (reason.unwrap().as_str(), shutdown.is_ok()),
            ("consensus has stopped: raft stopped", true)
        );
        handle.shutdown().await;
    }

    fn check(
        state: ServerState,
        leader: u64,
        applied_term: u64,
        expected: (Option<u64>, bool, bool),
    ) {
        let metrics = RaftServerMetrics {
            id: 1,
            vote: Vote::new_committed(5, leader),
            state,
            current_leader: Some(leader),
            last_leader_contact: None,
            membership_config: Default::default(),
            committed_membership_config: Default::default(),
        };
        let applied =
            Applied { log_id: Some(LogId::new_term_index(applied_term, 9)), revision: Revision(3) };
        let actual = leadership(&metrics, applied);
        assert_eq!((actual.leader.map(|id| id.0), actual.is_self, actual.ready), expected);
        assert_eq!(actual.term, 5);
    }

    #[test]
    fn a_leader_is_ready_once_it_has_applied_an_entry_of_its_own_term() {
        check(ServerState::Leader, 1, 4, (Some(1), true, false));
        check(ServerState::Leader, 1, 5, (Some(1), true, true));
    }

    #[test]
    fn each_new_term_with_a_leader_counts_once() {
        let mut terms = TermTracker::default();
        let mut observe = |term, leader: Option<u64>| {
            terms.observe(Leadership {
                term,
                leader: leader.map(ServerId),
                ..Leadership::default()
            })
        };
        assert!(!observe(1, None) && observe(1, Some(2)) && !observe(1, Some(2)));
        assert!(!observe(2, None) && observe(2, Some(2)), "the same leader, reelected");
        assert!(
            !observe(2, None) && !observe(2, Some(2)),
            "the same leader and term, after losing contact"
        );
        assert!(observe(3, Some(1)));
    }

    #[test]
    fn a_follower_is_never_ready() {
        check(ServerState::Follower, 2, 5, (Some(2), false, false));
    }

    #[test]
    fn a_restarted_server_is_not_leader_just_because_the_vote_names_it() {
        check(ServerState::Follower, 1, 5, (None, false, false));
    }
}
