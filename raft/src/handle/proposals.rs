//! Submits proposals and limits the number in flight, including those whose caller has gone away.

use std::{pin::pin, sync::Arc, time::Duration};

use boss_base::{
    cached,
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_proto::{
    limits::{PROPOSALS_IN_FLIGHT_MAX, PROPOSALS_RESERVED},
    raft::v1::{Command, Operation, operation::Action},
};
use boss_raft_state::{ApplyVersion, Outcome};
use metrics::Gauge;
use openraft::{
    Instant, Raft, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, ForwardToLeader},
    impls::ProgressResponder,
    raft::ClientWriteResult,
    type_config::alias::OneshotReceiverOf,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::{disk::WriteGate, errors::ProposeError};
use crate::{
    metric_definitions::{
        PROPOSAL_SECONDS, PROPOSALS_COMMITTED, PROPOSALS_FAILED, PROPOSALS_IN_FLIGHT,
        PROPOSALS_REFUSED,
    },
    storage::StateMachine,
    types::{Member, Proposal, TypeConfig},
};

/// The time after which the caller is told that the outcome is unknown. A leader that has lost its
/// majority reports this much earlier.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How many times per lease a waiting write checks that the leader still has a majority.
const QUORUM_CHECKS_PER_LEASE: u32 = 2;

/// The values of the `reason` label for failed proposals.
const FAILURE_REASONS: [&str; 6] =
    ["busy", "disk_full", "too_large", "not_leader", "timeout", "stopping"];

type ResponseReceiver = OneshotReceiverOf<TypeConfig, ClientWriteResult<TypeConfig>>;

/// Proposes commands, up to a limit on proposals in flight. Clones share the limit.
#[derive(Clone)]
pub(super) struct Proposals {
    raft: Raft<TypeConfig, StateMachine>,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    slots: ProposalSlots,
    gate: watch::Receiver<WriteGate>,
    /// How long a leader may go without a response from a majority.
    lease: Duration,
}

impl Proposals {
    pub(super) fn new(
        raft: Raft<TypeConfig, StateMachine>,
        clock: Arc<dyn Clock>,
        tasks: Tasks,
        gate: watch::Receiver<WriteGate>,
        lease: Duration,
    ) -> Self {
        // Initialize the counters, because an alert detects an increase but not a new series.
        for reason in FAILURE_REASONS {
            metrics::counter!(PROPOSALS_FAILED, "reason" => reason).increment(0);
        }
        Self { raft, clock, tasks, slots: ProposalSlots::default(), gate, lease }
    }

    fn check_write_gate(&self) -> Result<(), ProposeError> {
        match &*self.gate.borrow() {
            WriteGate::Open => Ok(()),
            // A server with free space is about to take over.
            WriteGate::Transferring => Err(ProposeError::NotLeader { leader: None }),
            WriteGate::Closed(servers) => {
                metrics::counter!(PROPOSALS_REFUSED).increment(1);
                Err(ProposeError::DiskFull { servers: servers.clone() })
            }
        }
    }

    /// Proposes the operations as one entry, and returns once it is applied locally. `version` is
    /// the state's apply version, unless the entry raises it.
    pub(super) async fn propose(
        &self,
        version: ApplyVersion,
        operations: Vec<Operation>,
    ) -> Result<Vec<Outcome>, ProposeError> {
        let started_at = self.clock.monotonic();
        let result = self.submit(version, operations).await;
        record_metrics(&result, self.clock.monotonic().saturating_sub(started_at));
        result
    }

    async fn submit(
        &self,
        version: ApplyVersion,
        operations: Vec<Operation>,
    ) -> Result<Vec<Outcome>, ProposeError> {
        self.check_write_gate()?;
        let slot = self.slots.acquire(&operations)?;
        let format = version.number();
        let proposed_at_ms = self.clock.unix_millis();
        let command = Command { format, proposed_at_ms, operations };
        let proposal =
            Proposal::new(command).map_err(|error| ProposeError::TooLarge(error.to_string()))?;
        let (responder, response) = ProgressResponder::complete_only();
        let in_flight = InFlight::new(response, slot, self.tasks.clone());
        match self.raft.client_write_ff(proposal, Some(responder)).await {
            Ok(_) => into_outcomes(self.wait_for_outcome(in_flight).await?),
            Err(_) => Err(ProposeError::ShuttingDown),
        }
    }

    /// Waits for the outcome, but gives up once the majority is lost. The client can then retry on
    /// another server, which responds as soon as it knows a leader.
    async fn wait_for_outcome(
        &self,
        in_flight: InFlight,
    ) -> Result<ClientWriteResult<TypeConfig>, ProposeError> {
        let mut outcome = pin!(in_flight.into_result());
        let check_interval = self.lease / QUORUM_CHECKS_PER_LEASE;
        let mut waited = Duration::ZERO;
        while waited < TIMEOUT {
            match tokio::time::timeout(check_interval, &mut outcome).await {
                Ok(result) => return result,
                Err(_) if self.has_lost_its_majority() => break,
                Err(_) => waited += check_interval,
            }
        }
        Err(ProposeError::Timeout)
    }

    /// Whether this leader's lease has expired. The core rejects new writes by the same rule.
    pub(super) fn has_lost_its_majority(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_only_voter = metrics.membership_config.voter_ids().nth(1).is_none();
        let last_acked = metrics.last_quorum_acked.as_ref();
        metrics.state == ServerState::Leader
            && !is_only_voter
            && last_acked.is_some_and(|acked_at| acked_at.elapsed() > self.lease)
    }
}

/// The slots for proposals in flight. Clones share them.
#[derive(Clone)]
struct ProposalSlots {
    general: Arc<Semaphore>,
    reserve: Arc<Semaphore>,
    in_flight: Gauge,
}

impl Default for ProposalSlots {
    fn default() -> Self {
        let general = Arc::new(Semaphore::new(PROPOSALS_IN_FLIGHT_MAX - PROPOSALS_RESERVED));
        let in_flight = metrics::gauge!(PROPOSALS_IN_FLIGHT);
        Self { general, reserve: Arc::new(Semaphore::new(PROPOSALS_RESERVED)), in_flight }
    }
}

impl ProposalSlots {
    /// Acquires a slot. Some slots are reserved for deletions and for the leader's controllers, so
    /// that a registry saturated with user writes can still be cleaned up.
    fn acquire(&self, operations: &[Operation]) -> Result<SlotGuard, ProposeError> {
        let permit = Arc::clone(&self.general).try_acquire_owned().or_else(|full| {
            if operations.iter().all(may_use_reserve) {
                Arc::clone(&self.reserve).try_acquire_owned()
            } else {
                Err(full)
            }
        });
        match permit {
            Ok(permit) => Ok(SlotGuard::new(permit, self.in_flight.clone())),
            Err(_) => {
                cached!(counter PROPOSALS_REFUSED).increment(1);
                Err(ProposeError::Busy)
            }
        }
    }
}

/// An acquired slot, counted in the gauge until it is dropped.
struct SlotGuard {
    _permit: OwnedSemaphorePermit,
    gauge: Gauge,
}

impl SlotGuard {
    fn new(permit: OwnedSemaphorePermit, gauge: Gauge) -> Self {
        gauge.increment(1);
        Self { _permit: permit, gauge }
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        self.gauge.decrement(1);
    }
}

fn may_use_reserve(operation: &Operation) -> bool {
    operation.leader_term.is_some() || matches!(operation.action, Some(Action::Delete(_)))
}

fn record_metrics(result: &Result<Vec<Outcome>, ProposeError>, elapsed: Duration) {
    let reason = match result {
        Ok(_) => {
            cached!(counter PROPOSALS_COMMITTED).increment(1);
            cached!(histogram PROPOSAL_SECONDS).record(elapsed.as_secs_f64());
            return;
        }
        Err(ProposeError::NotLeader { .. }) => "not_leader",
        Err(ProposeError::Timeout) => "timeout",
        Err(ProposeError::ShuttingDown) => "stopping",
        Err(ProposeError::Busy) => "busy",
        Err(ProposeError::DiskFull { .. }) => "disk_full",
        Err(ProposeError::TooLarge(_)) => "too_large",
    };
    metrics::counter!(PROPOSALS_FAILED, "reason" => reason).increment(1);
}

fn into_outcomes(result: ClientWriteResult<TypeConfig>) -> Result<Vec<Outcome>, ProposeError> {
    match result {
        Ok(response) => Ok(response.data.0),
        Err(ClientWriteError::ForwardToLeader(forward)) => {
            Err(ProposeError::NotLeader { leader: leader_of(forward) })
        }
        // The entry was truncated from this log, but another leader may still have committed it.
        Err(ClientWriteError::LogEntryDiscarded(_)) => Err(ProposeError::Timeout),
        Err(
            ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_),
        ) => {
            unreachable!("a command never changes the membership and has no openraft preconditions")
        }
    }
}

fn leader_of(forward: ForwardToLeader<TypeConfig>) -> Option<Member> {
    let (id, node) = forward.leader_id.zip(forward.leader_node)?;
    Some(Member::new(id, node))
}

/// A proposal that holds its slot until it has an outcome, even if its caller has gone away.
struct InFlight {
    parts: Option<(ResponseReceiver, SlotGuard)>,
    tasks: Tasks,
}

impl InFlight {
    fn new(response: ResponseReceiver, slot: SlotGuard, tasks: Tasks) -> Self {
        Self { parts: Some((response, slot)), tasks }
    }

    async fn into_result(mut self) -> Result<ClientWriteResult<TypeConfig>, ProposeError> {
        let Some((response, _)) = &mut self.parts else { return Err(ProposeError::ShuttingDown) };
        let result = response.await;
        self.parts = None;
        result.map_err(|_| ProposeError::ShuttingDown)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let Some((response, slot)) = self.parts.take() else { return };
        let token = self.tasks.token();
        self.tasks.spawn("abandoned-proposal", OnExit::Log, async move {
            // Resolves with an outcome, or when the core stops.
            if let Some(Ok(Ok(_))) = token.run_until_cancelled(response).await {
                cached!(counter PROPOSALS_COMMITTED).increment(1);
            }
            drop(slot);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use boss_proto::raft::v1::{Create, Delete};

    use super::*;

    fn operation(action: Action) -> Operation {
        Operation { action: Some(action), ..Operation::default() }
    }

    fn take_all(slots: &ProposalSlots, operations: &[Operation], count: usize) -> Vec<SlotGuard> {
        (0..count).map(|_| slots.acquire(operations).unwrap()).collect()
    }

    #[test]
    fn proposals_over_the_limit_are_rejected_but_deletes_use_the_reserve() {
        let slots = ProposalSlots::default();
        let create = [operation(Action::Create(Create::default()))];
        let delete = [operation(Action::Delete(Delete::default()))];
        let leader_write = [Operation { leader_term: Some(1), ..create[0].clone() }];
        let mut taken = take_all(&slots, &create, PROPOSALS_IN_FLIGHT_MAX - PROPOSALS_RESERVED);
        assert!(matches!(slots.acquire(&create), Err(ProposeError::Busy)));
        let mixed = [delete[0].clone(), create[0].clone()];
        assert!(
            matches!(slots.acquire(&mixed), Err(ProposeError::Busy)),
            "a delete must not carry other operations into the reserve"
        );
        taken.extend(take_all(&slots, &delete, PROPOSALS_RESERVED - 1));
        taken.extend(take_all(&slots, &leader_write, 1));
        assert_eq!(taken.len(), PROPOSALS_IN_FLIGHT_MAX);
        assert!(matches!(slots.acquire(&delete), Err(ProposeError::Busy)));
        taken.truncate(taken.len() - 1);
        assert!(slots.acquire(&delete).is_ok(), "a released slot can be reused");
    }

    #[tokio::test]
    async fn an_abandoned_proposal_counts_until_it_has_an_outcome() {
        let gauge_bits = Arc::new(AtomicU64::new(0));
        let slots = ProposalSlots {
            in_flight: Gauge::from(Arc::clone(&gauge_bits)),
            ..ProposalSlots::default()
        };
        let in_flight = || f64::from_bits(gauge_bits.load(Ordering::Acquire));
        let (core, response) =
            ProgressResponder::<TypeConfig, ClientWriteResult<TypeConfig>>::complete_only();
        let proposal = InFlight::new(response, slots.acquire(&[]).unwrap(), Tasks::new());
        // The caller gives up, as it does when the majority is unavailable for a long time.
        drop(proposal);
        tokio::task::yield_now().await;
        assert!(in_flight() > 0.0, "the proposal still holds its slot");
        drop(core);
        while in_flight() > 0.0 {
            tokio::task::yield_now().await;
        }
    }
}
