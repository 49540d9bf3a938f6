//! Moves the sandboxes and claims of a drained node to other nodes.

use std::{collections::HashMap, fmt::Display, time::Duration};

use boss_proto::{
    hibernation::{self, last_move, run_state},
    inodes,
    intent::{PodPhase, Reason, RunState, SandboxClass},
    key::Key,
    kind::Kind,
    lifetime::sandbox_uid,
    object::Resource,
    pod_restart,
    v1::{
        Node, NodeDrain, NodeDrainFailure as Failure, ObjectMeta, PersistentVolumeClaim, Pod,
        PodMove,
    },
};
use futures_util::{StreamExt, future::BoxFuture, stream};
use tokio::time::timeout;

use super::{
    Judgement, Step,
    plan::{is_terminating, judge, key_of},
    procedure::{Drain, POLL_INTERVAL, failed},
    uses_claim,
};
use crate::{Client, DeleteOptions, Query, Sandbox, sandbox};

/// More moves at once would lengthen the pause of each.
pub(super) const CONCURRENT_MOVES_MAX: usize = 4;
/// How often a move is tried while it fails for a reason that may pass, such as a lost target.
const ATTEMPTS_MAX: usize = 5;
/// How long an eviction waits for a pod that is starting, stopping or moving.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// What has become of a pod that the drain has tried to move.
pub(super) enum Outcome {
    /// It has moved, or its owner has deleted it.
    Left,
    /// It relies on inode numbers, and stays hibernated.
    Hibernated,
    /// The next pass decides again.
    Retry,
    /// It may be evicted.
    Failed,
    /// It relies on inode numbers, and cannot be hibernated.
    Blocked(String),
}

impl Drain<'_> {
    pub(super) async fn move_pods(
        &self,
        pods: Vec<Pod>,
        attempts: &HashMap<String, usize>,
    ) -> Result<Vec<(Pod, Outcome)>, Failure> {
        let move_pod = |pod: Pod| -> BoxFuture<'_, _> {
            let may_retry = attempts.get(sandbox_uid(&pod)).is_none_or(|n| n + 1 < ATTEMPTS_MAX);
            Box::pin(async move {
                let outcome = self.move_pod(&pod, may_retry).await;
                (pod, outcome)
            })
        };
        let moves: Vec<_> = pods.into_iter().map(move_pod).collect();
        let moves = stream::iter(moves).buffer_unordered(CONCURRENT_MOVES_MAX).collect();
        timeout(self.remaining(), moves).await.map_err(|_| self.timed_out("moving sandboxes"))
    }

    /// Returns the handle for the moves of a drain. Scaling in must not make a sandbox wait for room.
    pub(super) fn sandbox(&self, pod: &Pod) -> Sandbox {
        // Only a leader's request has a user. An older server would take the newer field manager for
        // the pod's owner, whose moves may change inode numbers.
        let may_queue = self.request.user.is_some() && !self.request.scale_in;
        Sandbox::of(self.client, pod.clone()).field_manager(match may_queue {
            true => inodes::QUEUEING_DRAIN_FIELD_MANAGER,
            false => inodes::DRAIN_FIELD_MANAGER,
        })
    }

    async fn move_pod(&self, pod: &Pod, may_retry: bool) -> Outcome {
        let (key, node) = (key_of(pod), self.node);
        let stays = |problem: &dyn Display| {
            self.print(format!("pods/{} hibernated on {node}", key.name));
            self.note(format!("warning: {key} stays on {node}: {problem}"));
            Outcome::Hibernated
        };
        if let Some(problem) = inodes::obstacle(pod) {
            return stays(&problem);
        }
        if self.is_dry_run {
            self.print(format!("pods/{} moved", key.name));
            return Outcome::Left;
        }
        let mut sandbox = self.sandbox(pod);
        // A pod that waits in the queue is disrupted.
        let eviction = DeleteOptions { dry_run: true, ..DeleteOptions::default() };
        if !self.request.disable_eviction
            && self
                .client
                .evict(&key, &eviction)
                .await
                .is_err_and(|error| error.detail().reason == "DISRUPTION_BUDGET")
        {
            sandbox = sandbox.field_manager(inodes::DRAIN_FIELD_MANAGER);
        }
        let failed = match move_away(&sandbox).await {
            Ok(moved) => {
                self.print(format!("pods/{} {}", key.name, describe(&moved)));
                return Outcome::Left;
            }
            Err(failed) => failed,
        };
        let may_pass = failed.may_pass();
        let FailedMove { error, reason } = failed;
        let now = match sandbox.pod().await {
            Err(sandbox::Error::NotFound(_)) => return Outcome::Left,
            now => now.ok(),
        };
        let is_still_running =
            reason == Reason::CheckpointFailed.as_str() && has_inodes_in_use(&sandbox).await;
        // The pod's run state would not tell: a use may have woken it already.
        if reason == inodes::IN_USE || is_still_running {
            if !self.request.scale_in || run_state(pod) == Some(RunState::Hibernated) {
                return if is_still_running {
                    Outcome::Blocked(error.to_string())
                } else {
                    stays(&error)
                };
            }
            // The node stays, so the pod can continue. If this fails, its next use wakes it.
            sandbox.resume().await.ok();
            if run_state(pod) == Some(RunState::Suspended) {
                sandbox.suspend().await.ok();
            }
            return Outcome::Failed;
        }
        let state = |pod: &Pod| (PodPhase::of(pod), run_state(pod), is_terminating(pod));
        let may_pass = may_pass
            || now.is_none_or(|now| {
                state(&now) != state(pod)
                    || hibernation::active_move(&now).is_some()
                    || now.spec.iter().any(|spec| spec.node_name != node)
            });
        if may_pass && may_retry {
            return Outcome::Retry;
        }
        self.note(format!("warning: cannot move {key}: {error}"));
        if judge(pod, self.request) != Judgement::Delete {
            return Outcome::Failed;
        }
        let sandbox = sandbox.field_manager(inodes::DRAIN_FIELD_MANAGER);
        match hibernate_if_inodes_are_in_use(pod, &sandbox).await {
            Ok(Some(problem)) => stays(&problem),
            Err(error) if has_inodes_in_use(&sandbox).await => Outcome::Blocked(error.to_string()),
            Ok(None) | Err(_) => Outcome::Failed,
        }
    }

    /// Moves the claims that are still on the node, except those of the `hibernated` pods.
    pub(super) async fn move_claims(&self, hibernated: &[Pod]) -> Result<(), Failure> {
        let listed = self.client.list(&Query::all(Kind::PersistentVolumeClaim)).await;
        let listed = listed.map_err(|error| failed("cannot list the claims", &error))?;
        for claim in listed.objects.iter().filter_map(PersistentVolumeClaim::from_object) {
            let ObjectMeta { namespace, name, .. } = claim.metadata.clone().unwrap_or_default();
            let is_user = |pod: &Pod| key_of(pod).namespace == namespace && uses_claim(pod, &name);
            if claim.status.iter().all(|status| status.node_name != self.node)
                || hibernated.iter().any(is_user)
            {
                continue;
            }
            let subject = format!("persistentvolumeclaims/{name}");
            if self.is_dry_run {
                self.print(format!("{subject} moved"));
                continue;
            }
            let moving = timeout(self.remaining(), self.client.move_claim(&namespace, &name, None));
            let moved = moving.await.map_err(|_| self.timed_out("moving volumes"))?;
            let node = moved.map_err(|error| failed(&format!("cannot move {subject}"), &error))?;
            self.print(format!("{subject} moved to {node}"));
        }
        Ok(())
    }
}

impl Client {
    /// Moves a pod of a cordoned node instead of evicting it, if an eviction would lose it for good,
    /// and is permitted. Returns whether the pod has left. This is for clients that drain by evicting.
    pub fn move_instead_of_evicting<'a>(
        &'a self,
        key: &'a Key,
        options: &'a DeleteOptions,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async { self.try_move_instead_of_evicting(key, options).await.unwrap_or(false) })
    }

    /// Like [`Self::move_instead_of_evicting`], but fails if a later attempt may move the pod.
    pub fn try_move_instead_of_evicting<'a>(
        &'a self,
        key: &'a Key,
        options: &'a DeleteOptions,
    ) -> BoxFuture<'a, Result<bool, sandbox::Error>> {
        let try_move = async move {
            let mut pod = self.api::<Pod>(&*key.namespace).get(&key.name).await.ok()?;
            let name = pod.spec.as_ref()?.node_name.clone();
            (pod_restart::workload(&pod).is_none() && !options.dry_run).then_some(())?;
            let node = self.api::<Node>("").get(&name).await.ok()?;
            node.spec.as_ref()?.unschedulable.then_some(())?;
            self.evict(key, &DeleteOptions { dry_run: true, ..options.clone() }).await.ok()?;
            let sandbox =
                Sandbox::of(self, pod.clone()).field_manager(inodes::QUEUEING_DRAIN_FIELD_MANAGER);
            let deadline = self.clock().monotonic() + SETTLE_TIMEOUT;
            while pod.spec.as_ref()?.node_name == name {
                match Step::of(&pod, &node, &NodeDrain::default(), self.clock().unix_millis()) {
                    Step::Move => {
                        let Err(failed) = move_away(&sandbox).await else { break };
                        return failed.may_pass().then_some(Err(failed.error));
                    }
                    Step::Wait if self.clock().monotonic() < deadline => {}
                    Step::Wait | Step::Judge(_) => return None,
                }
                tokio::time::sleep(POLL_INTERVAL).await;
                pod = sandbox.pod().await.ok()?;
            }
            Some(Ok(true))
        };
        Box::pin(async move { try_move.await.unwrap_or(Ok(false)) })
    }
}

/// Says where a pod is after its move.
pub(super) fn describe(moved: &Pod) -> String {
    let node = moved.spec.as_ref().map_or("", |spec| &spec.node_name);
    let is_queued = last_move(moved).is_some_and(|last| last.queue_resume);
    format!("{}moved to {node}", if is_queued { "hibernated and " } else { "" })
}

/// The error of a move.
pub(super) struct FailedMove {
    pub(super) error: sandbox::Error,
    /// The reason in `status.lastMove`, or empty if the move has not started.
    pub(super) reason: String,
}

/// Moves a sandbox to any other node.
impl FailedMove {
    /// Whether another attempt may succeed, such as after the end of a command outside the process tree.
    fn may_pass(&self) -> bool {
        self.error.is_transient()
            || matches!(&*self.reason, "NodeNotReady" | "TransferFailed" | "Interrupted")
            || self.error.to_string().contains("does not descend from the container's PID 1")
    }
}

pub(super) async fn move_away(sandbox: &Sandbox) -> Result<Pod, FailedMove> {
    async fn read_last_move(sandbox: &Sandbox) -> Option<PodMove> {
        last_move(&sandbox.pod().await.ok()?).cloned()
    }
    let earlier_id = read_last_move(sandbox).await.map(|earlier| earlier.id);
    match sandbox.move_to(None).await {
        Ok(moved) => Ok(moved),
        Err(error) => {
            let own =
                read_last_move(sandbox).await.filter(|last| Some(&last.id) != earlier_id.as_ref());
            Err(FailedMove { error, reason: own.map(|own| own.reason).unwrap_or_default() })
        }
    }
}

/// Whether a failed hibernation has left a pod running that relies on inode numbers. That is
/// assumed if the pod cannot be read, so that it is not evicted.
async fn has_inodes_in_use(sandbox: &Sandbox) -> bool {
    match sandbox.pod().await {
        // Another client may have hibernated it meanwhile.
        Ok(pod) => inodes::are_still_in_use(&pod) || inodes::obstacle(&pod).is_some(),
        Err(error) => !matches!(error, sandbox::Error::NotFound(_)),
    }
}

/// Hibernates a pod that is about to be evicted, because only its checkpoint shows whether it relies
/// on inode numbers. Returns the reason why it then stays. Any other pod is woken again, so that it
/// can terminate gracefully.
async fn hibernate_if_inodes_are_in_use(
    pod: &Pod,
    sandbox: &Sandbox,
) -> Result<Option<String>, sandbox::Error> {
    let has_processes = matches!(run_state(pod), Some(RunState::Running | RunState::Suspended));
    let is_container =
        pod.spec.as_ref().map(SandboxClass::resolve) == Some(Ok(SandboxClass::Container));
    if !has_processes || !is_container || inodes::has_consent(pod) {
        return Ok(None);
    }
    let problem = inodes::obstacle(&sandbox.hibernate(None).await?);
    if problem.is_none() {
        // The eviction also removes a pod that has not woken.
        sandbox.resume().await.ok();
    }
    Ok(problem)
}
