//! The steps of a drain. They keep no state outside the cluster's objects, so a new leader runs them
//! again. A pod whose loss would be permanent is moved, or deleted only with an explicit option.

use std::{collections::HashMap, fmt::Display, time::Duration};

use boss_proto::{
    drains::FailureReason,
    lifetime::sandbox_uid,
    node_groups, shared_network,
    v1::{EvacuateRecordsRequest, NodeDrain, NodeDrainFailure as Failure, NodeDrainMessage, Pod},
};
use futures_util::future::BoxFuture;

use super::{
    Judgement, Step,
    moves::Outcome,
    plan::{judge, key_of},
    replacements::Replacements,
};
use crate::{Client, Error};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The delay between the checks of copies, each of which lists all snapshots and nodes.
const COPIES_INTERVAL: Duration = Duration::from_millis(500);

/// Receives the messages of a drain.
pub type Report<'a> = &'a (dyn Fn(NodeDrainMessage) + Send + Sync);

/// The drain of one node.
pub(super) struct Drain<'a> {
    pub(super) client: &'a Client,
    pub(super) node: &'a str,
    /// The other nodes that a dry run treats as cordoned.
    pub(super) others: &'a [String],
    pub(super) request: &'a NodeDrain,
    pub(super) is_dry_run: bool,
    /// On the client's monotonic clock.
    pub(super) deadline: Duration,
    pub(super) report: Report<'a>,
}

/// What the earlier passes over the node's pods have found.
#[derive(Default)]
struct Progress {
    /// The pods that rely on inode numbers. They stay hibernated, and are never evicted.
    hibernated: Vec<Pod>,
    /// The number of failed moves, by sandbox id.
    attempts: HashMap<String, usize>,
    evicted: Vec<Pod>,
    replacements: Replacements,
}

/// Describes the failure of a drain.
pub fn failure(reason: FailureReason, action: &str, message: &dyn Display, hint: &str) -> Failure {
    let (action, hint) = (action.to_owned(), hint.to_owned());
    Failure { reason: reason.to_string(), action, message: message.to_string(), hint }
}

/// Converts the error of a request.
pub(super) fn failed(action: &str, error: &Error) -> Failure {
    let reason = match error {
        Error::NotFound(_) => FailureReason::NotFound,
        Error::AlreadyExists(_) | Error::Precondition(_) | Error::Conflict { .. } => {
            FailureReason::Blocked
        }
        Error::Invalid { .. } => FailureReason::Invalid,
        Error::Forbidden(_) | Error::Unauthenticated(_) => FailureReason::Forbidden,
        _ if is_transient(error) => FailureReason::Timeout,
        _ => FailureReason::Failed,
    };
    failure(reason, action, error, error.hint().unwrap_or_default())
}

pub(super) fn is_transient(error: &Error) -> bool {
    matches!(error, Error::Overloaded(_) | Error::Unavailable(_) | Error::Timeout(_))
}

impl Client {
    /// Drains a cordoned node with this client's own requests, within `time`. A dry run only reports
    /// what would happen. Use [`Client::drain`] for a drain that outlives this process.
    pub fn run_drain<'a>(
        &'a self,
        node: &'a str,
        request: &'a NodeDrain,
        time: Duration,
        is_dry_run: bool,
        report: Report<'a>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        let deadline = self.clock().monotonic().saturating_add(time);
        let drain =
            Drain { client: self, node, others: &[], request, is_dry_run, deadline, report };
        if request.best_effort && !is_dry_run {
            Box::pin(drain.evacuate(time))
        } else {
            Box::pin(drain.run())
        }
    }

    /// Reports what a drain would do if it ran together with those of the `others`.
    pub fn dry_run_drain<'a>(
        &'a self,
        node: &'a str,
        others: &'a [String],
        request: &'a NodeDrain,
        time: Duration,
        report: Report<'a>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        let deadline = self.clock().monotonic().saturating_add(time);
        Box::pin(
            Drain { client: self, node, others, request, is_dry_run: true, deadline, report }.run(),
        )
    }
}

impl Drain<'_> {
    async fn run(self) -> Result<(), Failure> {
        if !self.is_dry_run {
            let steps: Vec<_> = self.steps().await?.into_iter().map(|(_, step)| step).collect();
            Box::pin(self.wait_for_target(&steps)).await;
        }
        let mut progress = Progress::default();
        while let Some(pod) = Box::pin(self.pass(&mut progress)).await? {
            if !self.pause(POLL_INTERVAL).await {
                return Err(self.timed_out(&format!("waiting for {}", key_of(&pod))));
            }
        }
        if self.request.move_volumes {
            Box::pin(self.move_claims(&progress.hibernated)).await?;
        } else {
            let nodes = [self.node.to_owned()];
            for warning in Box::pin(self.client.claim_warnings(&nodes, &progress.evicted)).await {
                self.note(format!("warning: {warning}"));
            }
        }
        if !self.is_dry_run {
            Box::pin(progress.replacements.wait(&self)).await?;
        }
        Box::pin(self.wait_for_copies()).await
    }

    /// Moves and evicts the pods that are ready for it. Returns one that needs another pass.
    async fn pass(&self, progress: &mut Progress) -> Result<Option<Pod>, Failure> {
        let (mut movable, mut unmovable, mut waiting) = (Vec::new(), Vec::new(), None);
        for (pod, step) in self.steps().await? {
            if progress.hibernated.iter().any(|other| sandbox_uid(other) == sandbox_uid(&pod)) {
                continue;
            }
            // It may have changed since the leader chose the node.
            if let Some(problem) = node_groups::obstacle(&pod).filter(|_| self.request.scale_in) {
                let action = format!("{} cannot leave", key_of(&pod));
                return Err(failure(FailureReason::Blocked, &action, &problem, ""));
            }
            match step {
                Step::Wait if !self.is_dry_run => waiting = Some(pod),
                Step::Move | Step::Wait => movable.push(pod),
                Step::Judge(_) => unmovable.push(pod),
            }
        }
        // A pod cannot move or hibernate while another one uses its network, so those go first.
        let (joined, mut to_evict): (Vec<_>, Vec<_>) = (self.evictable(unmovable)?.into_iter())
            .partition(|pod| pod.spec.as_ref().and_then(shared_network::owner).is_some());
        Box::pin(self.evict(&joined, self.request.grace_period_seconds)).await?;
        let mut unmoved = Vec::new();
        for (pod, outcome) in Box::pin(self.move_pods(movable, &progress.attempts)).await? {
            match outcome {
                Outcome::Left => {}
                Outcome::Hibernated => progress.hibernated.push(pod),
                Outcome::Retry => {
                    *progress.attempts.entry(sandbox_uid(&pod).to_owned()).or_default() += 1;
                    waiting = Some(pod);
                }
                Outcome::Failed => unmoved.push(pod),
                Outcome::Blocked(problem) => {
                    let action = format!("cannot hibernate {}", key_of(&pod));
                    let hint = "the node stays cordoned: remove the cause, or stop or delete the pod; then drain again";
                    return Err(failure(FailureReason::Blocked, &action, &problem, hint));
                }
            }
        }
        to_evict.extend(self.evictable(unmoved)?);
        Box::pin(progress.replacements.add(&to_evict, self)).await;
        Box::pin(self.evict(&to_evict, self.request.grace_period_seconds)).await?;
        progress.evicted.extend(to_evict);
        Ok(waiting)
    }

    async fn steps(&self) -> Result<Vec<(Pod, Step)>, Failure> {
        let drained = [self.others, &[self.node.to_owned()]].concat();
        let warn = |warning| self.note(warning);
        loop {
            let steps = match self.is_dry_run {
                true => {
                    Box::pin(self.client.plan_drain_among(self.node, &drained, self.request, &warn))
                        .await
                }
                false => Box::pin(self.client.drain_steps(self.node, self.request)).await,
            };
            match steps {
                Err(error) if is_transient(&error) && self.pause(POLL_INTERVAL).await => {}
                steps => return steps.map_err(|error| failed(&self.action(), &error)),
            }
        }
    }

    /// Returns those of the pods to evict, or names the options that are missing for that.
    fn evictable(&self, mut pods: Vec<Pod>) -> Result<Vec<Pod>, Failure> {
        let mut needs = Vec::new();
        pods.retain(|pod| {
            let (judgement, key) = (judge(pod, self.request), key_of(pod));
            if let Judgement::Needs(option) = judgement {
                needs.push(format!("{}/{} needs {option}", key.namespace, key.name));
            }
            judgement == Judgement::Delete
        });
        if needs.is_empty() {
            return Ok(pods);
        }
        let hint = match self.is_dry_run {
            true => "pass these options",
            false => "the node stays cordoned: pass these options, or bossctl uncordon it",
        };
        Err(failure(FailureReason::Blocked, &self.action(), &needs.join(", "), hint))
    }

    /// Waits until records, snapshots and image indexes are copied to other nodes, and warns about those that
    /// cannot be.
    pub(super) async fn wait_for_copies(&self) -> Result<(), Failure> {
        Box::pin(self.evacuate_records()).await;
        loop {
            let remaining = match Box::pin(self.remaining_copies()).await {
                Ok(remaining) => remaining,
                Err(error) if is_transient(&error) && self.pause(COPIES_INTERVAL).await => continue,
                Err(error) => {
                    self.note(format!("warning: not waiting for snapshots: {error}"));
                    return Ok(());
                }
            };
            let moving = remaining.iter().find(|(_, can_move)| *can_move && !self.is_dry_run);
            let Some((moving, _)) = moving else {
                remaining.iter().for_each(|(text, _)| self.note(format!("warning: {text}")));
                return Ok(());
            };
            if !self.pause(COPIES_INTERVAL).await {
                let action = "the pods are evicted, but the snapshots or images have not moved";
                let hint = "bossctl get snapshots,imageindexes -A -o wide shows their copies; then drain again";
                return Err(failure(FailureReason::Timeout, action, moving, hint));
            }
        }
    }

    async fn evacuate_records(&self) {
        let (node, time) = (self.node, self.remaining().max(COPIES_INTERVAL));
        let request =
            EvacuateRecordsRequest { node_name: node.to_owned(), dry_run: self.is_dry_run };
        let cause = match self.client.evacuate_records(request, time).await {
            Ok(false) => return,
            Ok(true) => "no other node is Ready and schedulable".to_owned(),
            Err(error) => error.to_string(),
        };
        self.note(format!("warning: the records of sandboxes stay on {node}: {cause}"));
    }

    /// Describes what is still needed on the node, each with whether it can be copied now.
    async fn remaining_copies(&self) -> Result<Vec<(String, bool)>, Error> {
        let nodes = [self.node.to_owned()];
        let snapshots = self.client.remaining_snapshots(&nodes).await?;
        let indexes = self.client.remaining_image_indexes(&nodes).await?;
        let snapshots = snapshots.iter().map(|snapshot| (snapshot.to_string(), snapshot.can_move));
        Ok(snapshots.chain(indexes.iter().map(|it| (it.to_string(), it.can_move))).collect())
    }

    pub(super) fn action(&self) -> String {
        format!("cannot drain nodes/{}", self.node)
    }

    pub(super) fn timed_out(&self, activity: &str) -> Failure {
        let hint =
            "the node stays cordoned, and the moves that have begun continue: drain it again";
        let message = format!("it is still {activity}");
        failure(FailureReason::Timeout, "the drain has not ended in time", &message, hint)
    }

    pub(super) fn remaining(&self) -> Duration {
        self.deadline.saturating_sub(self.client.clock().monotonic())
    }

    /// Sleeps, unless the time has run out. Returns whether it has slept.
    pub(super) async fn pause(&self, interval: Duration) -> bool {
        let remaining = self.remaining();
        tokio::time::sleep(interval.min(remaining)).await;
        !remaining.is_zero()
    }

    /// Reports a result.
    pub(super) fn print(&self, mut text: String) {
        text.extend(self.is_dry_run.then_some(" (dry run)"));
        (self.report)(NodeDrainMessage { text, note: false });
    }

    pub(super) fn note(&self, text: String) {
        (self.report)(NodeDrainMessage { text, note: true });
    }
}
