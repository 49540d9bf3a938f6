//! Asks the other servers for their time, and has a server whose clock is off not lead: it hands over, and does not stand for
//! election while others can. Decides nothing about clocks; that is `clocks` beside the handle.

use std::{collections::BTreeSet, time::Duration};

use boss_proto::ids::ServerId;
use futures_util::future::join_all;

use super::{DESCRIBE_TIMEOUT, Handle, handover::best};
use crate::{
    clocks::{Clocks, ahead_ms, is_off},
    metric_definitions::CLOCK_OFFSET_SECONDS,
    types::Member,
};

/// How often a server asks the others: a small call for each.
const LOOK_INTERVAL: Duration = Duration::from_secs(3);
/// Without a leader for so long, a server stands for election although its clock is off: the others had their chance.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);

impl Handle {
    /// This server's wall clock, for others who ask.
    pub(crate) fn wall_clock_ms(&self) -> u64 {
        self.0.clock.unix_millis()
    }

    /// How far this server's wall clock is ahead of the voters' median, in milliseconds, as far as it is known.
    #[must_use]
    pub fn clock_ahead_ms(&self) -> Option<i64> {
        *self.0.clock_ahead_ms.borrow()
    }

    /// What somebody should know of this server's clock; nothing while it is good.
    #[must_use]
    pub fn clock_problem(&self) -> Option<String> {
        let ahead_ms = self.clock_ahead_ms().filter(|ahead_ms| is_off(*ahead_ms))?;
        let seconds = ahead_ms.unsigned_abs() / 1_000;
        let way = if ahead_ms > 0 { "ahead of" } else { "behind" };
        let leads = if self.leadership().borrow().is_self {
            "it leads only because no other server can take over"
        } else {
            "it does not lead while others can"
        };
        Some(format!(
            "its clock is {seconds} s {way} the other servers': {leads}. Look at how this machine gets its time"
        ))
    }

    /// Asks every other member now and then, and at once when this server begins to lead. That also tells a leader
    /// whether it may use its lease, and a server that was away while it was removed: it hears of it in no other way.
    pub(super) async fn keep_comparing_clocks(self) {
        let mut leadership = self.leadership();
        loop {
            self.compare_clocks().await;
            let leads = leadership.borrow().ready;
            let begins_to_lead = async { drop(leadership.wait_for(|now| now.ready).await) };
            tokio::select! {
                () = begins_to_lead, if !leads => {}
                () = tokio::time::sleep(LOOK_INTERVAL) => {}
            }
        }
    }

    async fn compare_clocks(&self) {
        let clocks = self.ask_clocks().await;
        let voters: BTreeSet<ServerId> = self.status().voters.into_iter().collect();
        let own = clocks.ahead_ms(self.server_id(), &voters);
        self.note_own_clock(own);
        self.0.peers.set_clocks_off(clocks.off(&voters));
        let is_off = own.is_some_and(is_off);
        self.0.raft.runtime_config().elect(self.may_stand(is_off));
        if is_off && self.leadership().borrow().is_self {
            self.leave_to_others(&clocks.good(&voters)).await;
        }
    }

    async fn ask_clocks(&self) -> Clocks {
        let members = self.members();
        let others = members.iter().filter(|member| member.id != self.server_id());
        let asked = others.map(async |member| Some((member.id, self.clock_of(member).await?)));
        let told = join_all(asked).await.into_iter().flatten();
        Clocks(told.chain([(self.server_id(), 0)]).collect())
    }

    async fn clock_of(&self, member: &Member) -> Option<i64> {
        let clock = &self.0.clock;
        let began = clock.monotonic();
        let answer = self.0.peers.describe(member, DESCRIBE_TIMEOUT).await.ok()?;
        let now_ms = clock.unix_millis();
        let took = clock.monotonic().saturating_sub(began);
        ahead_ms(answer.unix_ms, now_ms, took)
    }

    #[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
    fn note_own_clock(&self, ahead_ms: Option<i64>) {
        metrics::gauge!(CLOCK_OFFSET_SECONDS).set(ahead_ms.unwrap_or_default() as f64 / 1_000.0);
        let was_off = self.0.clock_ahead_ms.send_replace(ahead_ms).is_some_and(is_off);
        match (was_off, self.clock_problem()) {
            (false, Some(problem)) => {
                tracing::error!("this server must get the right time: {problem}")
            }
            (true, None) => tracing::info!("the clock of this server is good again"),
            _ => {}
        }
    }

    /// Others may have no reason to stand, or too short a log to win: somebody must.
    fn may_stand(&self, clock_is_off: bool) -> bool {
        let leader = self.leadership().borrow().leader;
        let silence = leader.and_then(|leader| self.0.contact.silence_of(leader));
        let others_lead = silence.is_some_and(|silence| silence < LEADERLESS_MAX);
        let is_fit = !self.0.promise.is_forgotten() && self.why_aside().is_none();
        is_fit && !(clock_is_off && others_lead)
    }

    async fn leave_to_others(&self, good: &BTreeSet<ServerId>) {
        let among: Vec<ServerId> =
            good.iter().copied().filter(|id| *id != self.server_id()).collect();
        let Some(successor) = best(&self.metrics(), &among, &self.0.peers.full_disks()) else {
            return;
        };
        match self.transfer_leader(Some(ServerId(successor))).await {
            Ok(leader) => {
                tracing::warn!(%leader, "the clock of this server is off: leadership went to another one")
            }
            Err(error) => {
                tracing::warn!(%error, "the clock of this server is off, and it leads: no other server took over")
            }
        }
    }
}
