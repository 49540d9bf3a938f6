//! Detects state divergence by comparing the members' state hashes at one log entry. The hash of a
//! majority of the voters is authoritative. Recovery is in the `divergence` module.

use std::time::Duration;

use boss_proto::ids::ServerId;
use boss_raft_state::Digest;
use futures_util::future::join_all;

use super::{Handle, ProposeError};
use crate::{
    codec::log_id_from_proto,
    metric_definitions::{HASH_CHECKS, STATES_DIFFER},
    storage::HashCheckpoint,
    types::{LogId, Member},
};

/// How often the leader checks for a new hash checkpoint.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A comparison to which some member did not respond is repeated after this interval, unless there
/// is a newer checkpoint.
const REPEAT_INTERVAL: Duration = Duration::from_secs(20);
/// How long a member may take to apply the entry and respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The outcome of a hash comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// A majority of the voters has the same state, and no responding member differs.
    Agreed,
    /// A majority has the same state, and at least one member differs.
    Diverged,
    /// The states differ and none has a majority, so the correct one cannot be determined.
    NoMajority,
    /// Too few members responded, and their states do not differ.
    Unknown,
}

impl Verdict {
    /// The name shown to users and used in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Agreed => "agreed",
            Self::Diverged => "odd",
            Self::NoMajority => "no-majority",
            Self::Unknown => "unknown",
        }
    }
}

/// One member's response to a hash comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberHash {
    /// The member.
    pub id: ServerId,
    /// Whether the member is a voter.
    pub voter: bool,
    /// The member's hash at the entry, or the reason it is unavailable.
    pub hash: Result<Digest, String>,
}

/// The result of comparing the members' state hashes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HashCheck {
    /// The index of the entry at which the hashes were compared.
    pub index: u64,
    /// The outcome of the comparison.
    pub verdict: Verdict,
    /// The hash of a majority of the voters, if there is one.
    pub agreed: Option<Digest>,
    /// The response of each member.
    pub responses: Vec<MemberHash>,
}

impl HashCheck {
    /// The members whose state differs from the majority's.
    pub fn diverged(&self) -> impl Iterator<Item = ServerId> + '_ {
        let differs = |response: &&MemberHash| {
            response.hash.as_ref().is_ok_and(|hash| Some(*hash) != self.agreed)
        };
        self.responses
            .iter()
            .filter(move |response| self.agreed.is_some() && differs(response))
            .map(|response| response.id)
    }

    /// Members that have the majority's state.
    pub fn agreeing(&self) -> impl Iterator<Item = ServerId> + '_ {
        let agrees = |response: &&MemberHash| response.hash.as_ref().ok() == self.agreed.as_ref();
        self.responses
            .iter()
            .filter(move |response| self.agreed.is_some() && agrees(response))
            .map(|response| response.id)
    }

    /// The alarm message for the operator, or `None` if no divergence was found.
    fn alarm(&self) -> Option<String> {
        match self.verdict {
            Verdict::Agreed | Verdict::Unknown => None,
            Verdict::Diverged => {
                let diverged: Vec<String> = self.diverged().map(|id| id.to_string()).collect();
                let names = diverged.join(", ");
                let index = self.index;
                Some(format!(
                    "the state of server {names} differs from the majority's at entry {index}"
                ))
            }
            Verdict::NoMajority => Some(format!(
                "the servers' states differ at entry {} and none of them has a majority: {}. The correct state cannot be determined: keep the logs and snapshots, and choose a server's snapshot to restore from",
                self.index,
                self.describe_hashes()
            )),
        }
    }

    fn describe_hashes(&self) -> String {
        let descriptions: Vec<String> = self
            .responses
            .iter()
            .map(|response| match &response.hash {
                Ok(hash) => {
                    format!("server {} has {}", response.id, &hash.to_string()[..HASH_DIGITS])
                }
                Err(_) => format!("server {} did not answer", response.id),
            })
            .collect();
        descriptions.join(", ")
    }
}

/// Enough digits to distinguish hashes.
const HASH_DIGITS: usize = 12;

fn evaluate_hashes(index: u64, responses: Vec<MemberHash>) -> HashCheck {
    let voters = responses.iter().filter(|response| response.voter);
    let majority = voters.clone().count() / 2 + 1;
    let hashes: Vec<Digest> =
        voters.filter_map(|response| response.hash.as_ref().ok().copied()).collect();
    let agreed = hashes
        .iter()
        .copied()
        .find(|hash| hashes.iter().filter(|other| *other == hash).count() >= majority);
    let mut reported_hashes = responses.iter().filter_map(|response| response.hash.as_ref().ok());
    let differ =
        reported_hashes.next().is_some_and(|first| reported_hashes.any(|other| other != first));
    let verdict = match (agreed, differ) {
        (Some(_), true) => Verdict::Diverged,
        (Some(_), false) => Verdict::Agreed,
        (None, true) => Verdict::NoMajority,
        (None, false) => Verdict::Unknown,
    };
    HashCheck { index, verdict, agreed, responses }
}

/// The leader's most recent comparison.
#[derive(Default)]
struct LastComparison {
    checkpoint: Option<LogId>,
    complete: bool,
    compared_at: Duration,
}

impl LastComparison {
    fn is_current(&self, newest: LogId, now: Duration) -> bool {
        self.checkpoint == Some(newest)
            && (self.complete || now.saturating_sub(self.compared_at) < REPEAT_INTERVAL)
    }
}

impl Handle {
    /// Compares the states now, at an entry proposed for the purpose. Leader only. A diverged
    /// server is notified, as in the periodic comparisons.
    pub async fn check_hashes(&self) -> Result<HashCheck, ProposeError> {
        self.propose(Vec::new()).await?;
        let checkpoint = self.0.published.checkpoints().pop().ok_or(ProposeError::Timeout)?;
        Ok(self.compare_and_act(checkpoint).await)
    }

    /// Describes a known state divergence. Only the leader, which compares the states, reports it.
    #[must_use]
    pub fn alarm(&self) -> Option<String> {
        self.0.alarm.borrow().clone()
    }

    /// Compares the hashes at every new checkpoint while this server is the leader.
    pub(super) async fn run_hash_checks(self) {
        let mut ticker = tokio::time::interval(POLL_INTERVAL);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut last_comparison = LastComparison::default();
        loop {
            ticker.tick().await;
            if !self.0.leadership.borrow().ready || self.divergence_reason().is_some() {
                // Every new leader starts over, including this server if it is reelected.
                last_comparison = LastComparison::default();
                self.clear_alarm_on_step_down();
                continue;
            }
            let now = self.0.clock.monotonic();
            let Some(checkpoint) = self
                .0
                .published
                .checkpoints()
                .pop()
                .filter(|checkpoint| !last_comparison.is_current(checkpoint.log_id, now))
            else {
                continue;
            };
            let check = self.compare_and_act(checkpoint).await;
            let complete = check.responses.iter().all(|response| response.hash.is_ok());
            last_comparison =
                LastComparison { checkpoint: Some(checkpoint.log_id), complete, compared_at: now };
        }
    }

    async fn compare_and_act(&self, checkpoint: HashCheckpoint) -> HashCheck {
        let check = self.compare(checkpoint).await;
        metrics::counter!(HASH_CHECKS, "verdict" => check.verdict.as_str()).increment(1);
        match check.alarm() {
            // Too few responses are inconclusive, so they do not clear the alarm either.
            None if check.verdict == Verdict::Unknown => {}
            alarm => self.set_alarm(alarm),
        }
        for diverged in check.diverged() {
            self.notify_diverged(diverged, checkpoint, &check).await;
        }
        check
    }

    fn set_alarm(&self, alarm: Option<String>) {
        metrics::gauge!(STATES_DIFFER).set(if alarm.is_some() { 1.0 } else { 0.0 });
        self.0.alarm.send_if_modified(|current| {
            let changed = *current != alarm;
            match (&alarm, changed) {
                (Some(alarm), true) => tracing::error!(alarm, "the servers' states differ"),
                (None, true) => tracing::info!("the servers' states agree again"),
                _ => {}
            }
            *current = alarm;
            changed
        });
    }

    fn clear_alarm_on_step_down(&self) {
        if self.0.alarm.send_replace(None).is_some() && self.divergence_reason().is_none() {
            metrics::gauge!(STATES_DIFFER).set(0.0);
        }
    }

    async fn notify_diverged(
        &self,
        diverged: ServerId,
        checkpoint: HashCheckpoint,
        check: &HashCheck,
    ) {
        if diverged == self.0.server_id {
            return self.start_divergence_recovery(checkpoint.log_id, check.agreeing().collect());
        }
        let Some(agreed) = check.agreed else { return };
        let Some(member) = self.members().into_iter().find(|member| member.id == diverged) else {
            return;
        };
        let donors: Vec<ServerId> = check.agreeing().collect();
        let result = self
            .0
            .peers
            .report_divergence(
                &member,
                HashCheckpoint { hash: agreed, ..checkpoint },
                &donors,
                RESPONSE_TIMEOUT,
            )
            .await;
        if let Err(status) = result {
            tracing::error!(server = %diverged, %status, "cannot notify a server that its state has diverged");
        }
    }

    pub(super) async fn compare(&self, checkpoint: HashCheckpoint) -> HashCheck {
        let status = self.status();
        let requests = status.members.iter().map(async |member| MemberHash {
            id: member.id,
            voter: status.voters.contains(&member.id),
            hash: self.fetch_hash(member, checkpoint).await,
        });
        evaluate_hashes(checkpoint.log_id.index, join_all(requests).await)
    }

    async fn fetch_hash(
        &self,
        member: &Member,
        checkpoint: HashCheckpoint,
    ) -> Result<Digest, String> {
        if member.id == self.0.server_id {
            return Ok(checkpoint.hash);
        }
        let response =
            self.0.peers.state_hashes(member, checkpoint.log_id.index, RESPONSE_TIMEOUT).await;
        let marks = response.map_err(|status| status.message().to_owned())?.marks;
        let is_same_entry =
            |id: boss_proto::raft::v1::LogId| log_id_from_proto(id) == checkpoint.log_id;
        let checkpoint_entry = marks.iter().find(|other| other.log_id.is_some_and(is_same_entry));
        let hash = checkpoint_entry.and_then(|entry| Digest::from_bytes(&entry.hash));
        hash.ok_or_else(|| "the server recorded no hash at this entry".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is one server's hash: uppercase for a voter, lowercase for a learner. `-` is a
    /// voter that does not respond.
    fn check_verdict(responses: &str, verdict: Verdict, diverged: &[u64]) {
        let response = |(id, letter): (u64, char)| MemberHash {
            id: ServerId(id),
            voter: letter.is_ascii_uppercase() || letter == '-',
            hash: match letter.to_ascii_lowercase() {
                '-' => Err("no answer".to_owned()),
                letter => Ok(Digest::of(&[letter.to_string().as_bytes()])),
            },
        };
        let check = evaluate_hashes(7, (1..).zip(responses.chars()).map(response).collect());
        assert_eq!(check.verdict, verdict, "{responses}");
        assert_eq!(check.diverged().map(|id| id.0).collect::<Vec<_>>(), diverged, "{responses}");
        assert!(check.agreeing().all(|id| !diverged.contains(&id.0)), "{responses}");
        assert_eq!(
            check.alarm().is_some(),
            matches!(verdict, Verdict::Diverged | Verdict::NoMajority),
            "{responses}"
        );
    }

    #[test]
    fn a_majority_of_the_voters_decides() {
        check_verdict("A", Verdict::Agreed, &[]);
        check_verdict("AAA", Verdict::Agreed, &[]);
        check_verdict("AAB", Verdict::Diverged, &[3]);
        check_verdict("BAA", Verdict::Diverged, &[1]);
        check_verdict("AA-", Verdict::Agreed, &[]);
        check_verdict("AAABC", Verdict::Diverged, &[4, 5]);
    }

    #[test]
    fn without_a_majority_no_server_counts_as_diverged() {
        check_verdict("AB-", Verdict::NoMajority, &[]);
        check_verdict("ABC", Verdict::NoMajority, &[]);
        check_verdict("AABB", Verdict::NoMajority, &[]);
        check_verdict("AB---", Verdict::NoMajority, &[]);
    }

    #[test]
    fn too_few_responses_are_inconclusive() {
        check_verdict("A--", Verdict::Unknown, &[]);
        check_verdict("AA---", Verdict::Unknown, &[]);
    }

    #[test]
    fn a_learner_can_diverge_but_does_not_count_toward_the_majority() {
        check_verdict("AAb", Verdict::Diverged, &[3]);
        check_verdict("ABbb", Verdict::NoMajority, &[]);
        check_verdict("-Aaaa", Verdict::Unknown, &[]);
    }

    #[test]
    fn an_incomplete_comparison_is_repeated_later() {
        let first = LogId::new_term_index(1, 1_024);
        let second = LogId::new_term_index(1, 2_048);
        let compared_at = Duration::from_secs(100);
        let complete = LastComparison { checkpoint: Some(first), complete: true, compared_at };
        let incomplete = LastComparison { complete: false, ..complete };
        assert!(
            complete.is_current(first, compared_at * 10)
                && !complete.is_current(second, compared_at)
        );
        assert!(
            incomplete.is_current(first, compared_at)
                && !incomplete.is_current(first, compared_at + REPEAT_INTERVAL)
        );
    }
}
