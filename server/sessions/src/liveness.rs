//! The leader's in-memory record of which nodes are alive. Pure: the caller supplies the time.

use std::{collections::HashMap, time::Duration};

use boss_proto::ids::{NodeName, ServerId};

/// The grace period after a lease before the leader declares a node lost. Clocks drift, and the
/// leader counts from receipt.
pub(crate) const MARGIN: Duration = Duration::from_secs(2);
/// If the leader has not checked for this long, it was stalled itself, and heartbeats may still be
/// waiting in its sockets.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);
/// This many nodes opening a session within [`BURST_WINDOW`] form a reconnection burst, as after a
/// restart of the servers or of all agents.
const BURST_NODES: u32 = 50;
const BURST_WINDOW: Duration = Duration::from_secs(10);
/// The maximum extra time for a node during a burst, because it may be queued behind the others.
const BURST_GRACE_MAX: Duration = Duration::from_secs(180);

/// The heartbeat interval and the lease. Both grow with the cluster, so that the total cost of
/// heartbeats stays constant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The interval between heartbeats.
    pub interval: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self::for_cluster_size(0)
    }
}

impl Timing {
    /// Returns the timing for a cluster size: one second per 1,000 nodes, and at most eight. An
    /// agent pings a connection that is idle for nine seconds, which costs as much as a heartbeat.
    #[must_use]
    pub fn for_cluster_size(nodes: usize) -> Self {
        Self { interval: Duration::from_secs(nodes.div_ceil(1_000).clamp(1, 8) as u64) }
    }

    /// Returns the lease that a confirmed heartbeat grants. The agent counts it from sending.
    #[must_use]
    pub fn lease(self) -> Duration {
        self.interval * 7 + Duration::from_secs(3)
    }

    /// Returns the time without a heartbeat after which a node counts as not reporting.
    fn silence_timeout(self) -> Duration {
        self.interval * 3
    }

    /// Returns the time without a heartbeat after which a node counts as lost.
    fn loss_timeout(self) -> Duration {
        self.lease() + MARGIN
    }
}

/// Identifies a node's session and the server that holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SessionHolder {
    /// The server that holds the session.
    pub(crate) server: ServerId,
    /// A random id chosen by that server.
    pub(crate) session: u64,
}

/// The effect of a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeartbeatEffect {
    /// The node was already alive.
    Expected,
    /// The node was lost or unknown, so its status must be reconciled.
    Returned,
    /// The session was replaced by a newer one of the same node, so the heartbeat extends no lease.
    Superseded,
}

/// The leader's verdict on a node's liveness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The node has reported in time.
    Alive {
        /// The time at which the lease and the margin expire. Check again then.
        until: Duration,
    },
    /// This leader has no recent heartbeat from the node, but has not led long enough to declare it
    /// lost.
    Undecided {
        /// The time at which the node is lost unless it reports. Check again then.
        until: Duration,
    },
    /// The node's lease has expired.
    Lost,
}

#[derive(Debug)]
struct NodeState {
    holder: Option<SessionHolder>,
    /// The previous session. It reports at most once more, and is then told that it was superseded.
    replaced: Option<SessionHolder>,
    last_heartbeat: Duration,
    /// The time at which the node last opened a session.
    opened_at: Duration,
    lost: bool,
}

/// Detects reconnection bursts by counting the nodes that open sessions.
#[derive(Debug, Default)]
struct ReconnectBurst {
    window_start: Duration,
    nodes: u32,
    /// The time until which more sessions are expected.
    until: Duration,
}

impl ReconnectBurst {
    /// Records a new session. A node whose previous session opened, at `before`, in the same window
    /// counts only once.
    fn record(&mut self, before: Option<Duration>, now: Duration) {
        if now > self.window_start + BURST_WINDOW {
            (self.window_start, self.nodes) = (now, 0);
        }
        if before.is_none_or(|before| before < self.window_start) {
            self.nodes += 1;
            if self.nodes >= BURST_NODES {
                self.until = now + BURST_WINDOW * 2;
            }
        }
    }
}

/// The leader's liveness state. Empty while another server leads.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    /// The earliest start of any lease: the start of the leadership, or the end of a stall.
    since: Option<Duration>,
    last_tick: Duration,
    nodes: HashMap<NodeName, NodeState>,
    timing: Timing,
    burst: ReconnectBurst,
}

impl Liveness {
    /// Starts a leadership term. Every node gets a full lease from now.
    pub(crate) fn start_term(&mut self, now: Duration) {
        *self = Self { since: Some(now), last_tick: now, ..Self::default() };
    }

    /// Ends the leadership term.
    pub(crate) fn end_term(&mut self) {
        *self = Self::default();
    }

    /// Records a heartbeat.
    pub(crate) fn heartbeat(
        &mut self,
        node: &NodeName,
        holder: SessionHolder,
        now: Duration,
    ) -> HeartbeatEffect {
        let Some(state) = self.nodes.get_mut(node) else {
            let state = NodeState {
                holder: Some(holder),
                replaced: None,
                last_heartbeat: now,
                opened_at: now,
                lost: false,
            };
            self.burst.record(None, now);
            self.nodes.insert(node.clone(), state);
            return HeartbeatEffect::Returned;
        };
        if state.replaced == Some(holder) {
            return HeartbeatEffect::Superseded;
        }
        if state.holder != Some(holder) {
            state.replaced = state.holder.replace(holder);
            self.burst.record(Some(std::mem::replace(&mut state.opened_at, now)), now);
        }
        let returned =
            state.lost || now.saturating_sub(state.last_heartbeat) > self.timing.loss_timeout();
        (state.last_heartbeat, state.lost) = (now, false);
        if returned { HeartbeatEffect::Returned } else { HeartbeatEffect::Expected }
    }

    /// Records the end of a session. The lease continues, because the agent may reconnect through
    /// another server.
    pub(crate) fn session_ended(&mut self, node: &NodeName, holder: SessionHolder) {
        if let Some(state) = self.nodes.get_mut(node)
            && state.holder == Some(holder)
        {
            state.holder = None;
        }
    }

    /// Records that a server's heartbeat stream broke, so that no node is reachable through it for
    /// now.
    pub(crate) fn server_disconnected(&mut self, server: ServerId) {
        for state in self.nodes.values_mut() {
            if state.holder.is_some_and(|holder| holder.server == server) {
                state.holder = None;
            }
        }
    }

    /// Returns the server that holds the node's session.
    #[must_use]
    pub(crate) fn holder(&self, node: &NodeName) -> Option<ServerId> {
        self.nodes.get(node)?.holder.map(|holder| holder.server)
    }

    /// Whether the node has a session and has reported recently.
    #[must_use]
    pub(crate) fn is_reporting(&self, node: &NodeName, now: Duration) -> bool {
        self.nodes.get(node).is_some_and(|state| {
            state.holder.is_some() && state.last_heartbeat + self.timing.silence_timeout() > now
        })
    }

    /// Detects that the leader itself has stalled. Call it before each round of verdicts, and at
    /// least every few seconds.
    pub(crate) fn tick(&mut self, now: Duration, timing: Timing) {
        self.timing = timing;
        if now.saturating_sub(self.last_tick) > STALL_THRESHOLD && self.since.is_some() {
            self.since = Some(now);
        }
        self.last_tick = now;
    }

    /// Returns the current verdict on a node.
    pub(crate) fn verdict(&mut self, node: &NodeName, now: Duration) -> Verdict {
        let Some(since) = self.since else {
            return Verdict::Undecided { until: now + self.timing.lease() };
        };
        let state = self.nodes.get_mut(node);
        let deadline = state.as_ref().map_or(since, |state| state.last_heartbeat.max(since))
            + self.timing.loss_timeout();
        let is_in_burst_grace = now < self.burst.until.min(deadline + BURST_GRACE_MAX);
        match state {
            _ if deadline <= now && is_in_burst_grace => {
                Verdict::Undecided { until: self.burst.until }
            }
            _ if deadline <= now => {
                state.into_iter().for_each(|state| state.lost = true);
                Verdict::Lost
            }
            Some(state)
                if !state.lost && state.last_heartbeat + self.timing.loss_timeout() > now =>
            {
                Verdict::Alive { until: deadline }
            }
            Some(_) | None => Verdict::Undecided { until: deadline },
        }
    }

    /// Forgets unregistered nodes, but only once they are silent: an agent reports before it has
    /// registered.
    pub(crate) fn retain(&mut self, registered: impl Fn(&NodeName) -> bool, now: Duration) {
        let lost_after = self.timing.loss_timeout();
        self.nodes
            .retain(|name, state| state.last_heartbeat + lost_after > now || registered(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "n1";

    fn holder(server: u64, session: u64) -> SessionHolder {
        SessionHolder { server: ServerId(server), session }
    }

    fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn leader_liveness() -> Liveness {
        let mut liveness = Liveness::default();
        liveness.start_term(secs(100));
        liveness
    }

    /// Applies events such as `beat@1 tick@4`, timed in seconds since the leadership began, and
    /// checks the verdict at `at`.
    #[track_caller]
    fn check(events: &str, at: u64, expected: Verdict) {
        let mut liveness = leader_liveness();
        for event in events.split_whitespace() {
            let (event_name, offset) =
                event.split_once('@').expect("an event has the form NAME@SECONDS");
            let now = secs(100 + offset.parse::<u64>().expect("seconds"));
            match event_name {
                "beat" => {
                    liveness.heartbeat(&NODE.into(), holder(1, 1), now);
                }
                "verdict" => {
                    liveness.verdict(&NODE.into(), now);
                }
                "end" => liveness.session_ended(&NODE.into(), holder(1, 1)),
                "tick" => liveness.tick(now, Timing::default()),
                other => panic!("unknown event {other}"),
            }
        }
        assert_eq!(
            liveness.verdict(&NODE.into(), secs(100 + at)),
            expected,
            "{events} checked at {at}"
        );
    }

    #[test]
    fn leases_run_from_the_last_heartbeat_or_the_start_of_the_leadership() {
        check("", 0, Verdict::Undecided { until: secs(112) });
        check("", 11, Verdict::Undecided { until: secs(112) });
        check("", 12, Verdict::Lost);
        check("beat@1", 2, Verdict::Alive { until: secs(113) });
        check("beat@1", 13, Verdict::Lost);
        check("beat@1 beat@5", 13, Verdict::Alive { until: secs(117) });
        check("beat@1 end@2", 12, Verdict::Alive { until: secs(113) });
        check("beat@1 verdict@14 beat@15", 16, Verdict::Alive { until: secs(127) });
    }

    #[test]
    fn a_stalled_leader_grants_every_node_another_lease() {
        check("beat@1 tick@2 tick@40", 40, Verdict::Undecided { until: secs(152) });
        check("beat@1 tick@2 tick@40 tick@44 tick@48", 53, Verdict::Lost);
        check("beat@1 tick@2 tick@40 beat@41", 42, Verdict::Alive { until: secs(153) });
    }

    #[test]
    fn leases_grow_with_the_cluster() {
        let leases =
            [0, 1_000, 1_001, 10_000, 99_999].map(|nodes| Timing::for_cluster_size(nodes).lease());
        assert_eq!(leases, [10, 10, 17, 59, 59].map(secs));
        let mut liveness = leader_liveness();
        liveness.heartbeat(&NODE.into(), holder(1, 1), secs(101));
        liveness.tick(secs(102), Timing::for_cluster_size(10_000));
        assert_eq!(liveness.verdict(&NODE.into(), secs(161)), Verdict::Alive { until: secs(162) });
        assert_eq!(liveness.verdict(&NODE.into(), secs(162)), Verdict::Lost);
    }

    /// Returns the second at which a silent node is declared lost, if ten sessions open every
    /// second until `end`.
    fn lost_at(end: u64, name: impl Fn(u64) -> String) -> u64 {
        let mut liveness = leader_liveness();
        let is_lost = |second: &u64| {
            for session in (0..10).map(|index| second * 10 + index).filter(|_| *second < end) {
                liveness.heartbeat(&name(session).into(), holder(1, session), secs(100 + *second));
            }
            liveness.verdict(&NODE.into(), secs(100 + *second)) == Verdict::Lost
        };
        (0..1_000).find(is_lost).expect("the node is eventually lost")
    }

    #[test]
    fn a_reconnection_wave_delays_the_loss_of_a_node_for_a_limited_time() {
        let many = |session| format!("other-{session}");
        assert_eq!(lost_at(0, many), 12);
        assert_eq!(lost_at(61, many), 80);
        assert_eq!(lost_at(999, many), 192);
        assert_eq!(lost_at(999, |_| "flapping".to_owned()), 12);
    }

    #[test]
    fn a_heartbeat_reports_when_a_node_appears_or_returns() {
        let mut liveness = leader_liveness();
        let node = NodeName::new(NODE);
        assert_eq!(liveness.heartbeat(&node, holder(1, 1), secs(101)), HeartbeatEffect::Returned);
        assert_eq!(liveness.heartbeat(&node, holder(1, 1), secs(102)), HeartbeatEffect::Expected);
        assert_eq!(liveness.verdict(&node, secs(120)), Verdict::Lost);
        assert_eq!(liveness.heartbeat(&node, holder(1, 1), secs(121)), HeartbeatEffect::Returned);
        assert_eq!(liveness.heartbeat(&node, holder(1, 1), secs(122)), HeartbeatEffect::Expected);
    }

    #[test]
    fn the_newest_session_supersedes_the_previous_one() {
        let mut liveness = leader_liveness();
        let node = NodeName::new(NODE);
        liveness.heartbeat(&node, holder(1, 1), secs(101));
        liveness.heartbeat(&node, holder(2, 7), secs(102));
        assert_eq!(liveness.holder(&node), Some(ServerId(2)));
        assert_eq!(liveness.heartbeat(&node, holder(1, 1), secs(103)), HeartbeatEffect::Superseded);
        liveness.session_ended(&node, holder(1, 1));
        assert_eq!(
            liveness.holder(&node),
            Some(ServerId(2)),
            "the end of a replaced session has no effect"
        );
        assert_eq!(
            liveness.verdict(&node, secs(113)),
            Verdict::Alive { until: secs(114) },
            "the replaced session's heartbeat did not extend the lease"
        );
    }

    #[test]
    fn a_node_stops_reporting_with_its_session_or_after_three_missed_heartbeats() {
        let mut liveness = leader_liveness();
        let node = NodeName::new(NODE);
        assert!(!liveness.is_reporting(&node, secs(100)));
        liveness.heartbeat(&node, holder(1, 1), secs(101));
        assert!(
            liveness.is_reporting(&node, secs(103)) && !liveness.is_reporting(&node, secs(104))
        );
        liveness.session_ended(&node, holder(1, 1));
        assert!(!liveness.is_reporting(&node, secs(101)));
    }

    #[test]
    fn no_node_is_reachable_through_a_disconnected_server() {
        let mut liveness = leader_liveness();
        let node = NodeName::new(NODE);
        liveness.heartbeat(&node, holder(1, 1), secs(101));
        liveness.server_disconnected(ServerId(2));
        assert_eq!(liveness.holder(&node), Some(ServerId(1)));
        liveness.server_disconnected(ServerId(1));
        assert_eq!(liveness.holder(&node), None);
        assert_eq!(liveness.heartbeat(&node, holder(1, 1), secs(102)), HeartbeatEffect::Expected);
        assert_eq!(liveness.holder(&node), Some(ServerId(1)));
    }

    #[test]
    fn an_unregistered_node_is_forgotten_once_it_is_silent() {
        let mut liveness = leader_liveness();
        let node = NodeName::new(NODE);
        liveness.heartbeat(&node, holder(1, 1), secs(101));
        liveness.retain(|_| false, secs(112));
        assert_eq!(liveness.holder(&node), Some(ServerId(1)));
        liveness.retain(|_| true, secs(113));
        assert_eq!(liveness.holder(&node), Some(ServerId(1)));
        liveness.retain(|_| false, secs(113));
        assert_eq!(liveness.holder(&node), None);
    }

    #[test]
    fn a_follower_declares_no_node_lost() {
        let mut liveness = leader_liveness();
        liveness.heartbeat(&NODE.into(), holder(1, 1), secs(101));
        liveness.end_term();
        assert!(liveness.since.is_none());
        assert!(matches!(liveness.verdict(&NODE.into(), secs(500)), Verdict::Undecided { .. }));
    }
}
