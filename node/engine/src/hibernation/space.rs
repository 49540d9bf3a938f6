//! Applies the quota for checkpoints, and keeps hibernated pods asleep under disk or memory pressure.

use std::time::Duration;

use boss_client::{Client, Error};
use boss_node_host::disk::ADVICE;
use boss_node_runtime::{Runtime, checkpoint_size};
use boss_node_services::events::Severity;
use boss_proto::{
    hibernation::active_move,
    ids::Uid,
    intent::{Reason, SandboxClass},
    object::Resource,
};
use boss_sandbox::SandboxId;

use super::{HibernationEvent, checkpoint};
use crate::{Engine, lifecycle::Phase, messages::Progress, pod::Pod, status::size};

/// How often a pod that should wake checks whether the pressure has ended.
const PRESSURE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of those checks in which the node may free memory before the wake counts as failed.
const MEMORY_POLLS_MAX: u32 = 20;
const LACKS_MEMORY: &str =
    "the node has too little free memory for the pod: move it, or remove other pods from the node";

/// What a new checkpoint needs of the quota `checkpoints.storage`.
pub(super) struct QuotaCheck {
    client: Client,
    /// `None` if the checkpoint only carries the pod off this node.
    namespace: Option<String>,
    /// The size of the namespace's other checkpoints on this node, including those being written.
    other_bytes: u64,
}

impl QuotaCheck {
    pub(super) async fn check(
        self,
        runtime: &dyn Runtime,
        ids: &[SandboxId],
    ) -> Result<(), String> {
        let Some(namespace) = &self.namespace else { return Ok(()) };
        let limit = match self.client.node_quota(namespace).await {
            Ok(quota) => quota.checkpoint_bytes,
            // The servers of release 0.4.0 have neither the call nor the quota.
            Err(Error::Internal(_)) => None,
            Err(error) => return Err(format!("cannot read the namespace's quota: {error}")),
        };
        let Some(left) = limit.map(|limit| limit.saturating_sub(self.other_bytes)) else {
            return Ok(());
        };
        let bytes = checkpoint_size(runtime, ids).await.max(1);
        if bytes <= left {
            return Ok(());
        }
        Err(format!(
            "the checkpoint of {} exceeds the quota checkpoints.storage, of which {} are left: \
             resume or remove hibernated pods, or raise the quota",
            size(bytes),
            size(left)
        ))
    }
}

impl Engine {
    pub(super) fn checkpoint_quota(&self, uid: &Uid) -> QuotaCheck {
        let namespace_of = |uid: &Uid| Some(&self.desired.get(uid)?.metadata()?.namespace);
        let is_leaving = self.desired.get(uid).is_some_and(|pod| active_move(pod).is_some());
        let namespace = namespace_of(uid).filter(|_| !is_leaving);
        let others = self.pods.values().filter(|pod| {
            pod.hibernation.checkpoint_bytes > 0
                && pod.uid != *uid
                && namespace_of(&pod.uid) == namespace
        });
        QuotaCheck {
            client: self.deps.client.clone(),
            namespace: namespace.cloned(),
            other_bytes: others.map(|pod| pod.hibernation.checkpoint_bytes).sum(),
        }
    }

    /// Fails the wake of a hibernated pod if the node is under disk pressure, where the pod could be
    /// evicted, or if the restore would cause an OOM kill. Returns whether the pod must wait.
    pub(super) fn delay_wake_under_pressure(&mut self, uid: &Uid) -> bool {
        let memory_polls = self.delay_wake_for_memory(uid);
        let ledger = self.claims().volumes.snapshots().ledger().clone();
        let Some(pod) = self.pods.get_mut(uid) else { return false };
        let is_asleep = pod.hibernation.has_checkpoint() && pod.phase() == Phase::Halted;
        let message = format!("the node is under disk pressure: {ADVICE}");
        let saved = is_asleep.then(|| checkpoint(pod)).flatten();
        let dir = saved.as_ref().and_then(|saved| saved.dir().parent());
        let lacks_disk = dir.and_then(|dir| ledger.shortage(dir)).is_some();
        let failure = &mut pod.hibernation.restore_failure;
        if !lacks_disk && memory_polls.is_none() {
            failure.take_if(|failure| *failure == message || failure.as_str() == LACKS_MEMORY);
            return false;
        }
        let message = if lacks_disk { message } else { LACKS_MEMORY.to_owned() };
        let has_failed = lacks_disk || memory_polls > Some(MEMORY_POLLS_MAX);
        let is_new = has_failed && failure.replace(message.clone()).is_none();
        pod.hibernation.is_backing_off = true;
        let reply = self.sandbox_tasks.reply(pod, pod.attempt);
        self.sandbox_tasks.spawn("delay a wake", async move {
            tokio::time::sleep(PRESSURE_POLL_INTERVAL).await;
            reply.report(Progress::Hibernation(HibernationEvent::BackoffElapsed)).await;
        });
        if is_new {
            self.emit(uid, Severity::Warning, Reason::RestoreFailed.as_str(), message);
        }
        self.report(uid);
        true
    }

    /// Returns how often the pod has found too little memory, or `None` if it need not wait.
    fn delay_wake_for_memory(&self, uid: &Uid) -> Option<u32> {
        let is_asleep = |pod: &&Pod| matches!(pod.phase(), Phase::Halting | Phase::Halted);
        let bytes = self.pods.get(uid).filter(is_asleep).map_or(0, memory_to_restore);
        let others = self.pods.values().filter(|pod| !is_asleep(pod)).map(memory_to_restore);
        self.deps.index.memory.delay_wake(uid, bytes, if bytes > 0 { others.sum() } else { 0 })
    }
}

/// The memory that a restore of the pod's checkpoint takes at once. A guest maps its memory instead.
fn memory_to_restore(pod: &Pod) -> u64 {
    let class = pod.runtime.as_ref().map(|runtime| runtime.description().class());
    let is_guest = matches!(class, Some(SandboxClass::Microvm | SandboxClass::Vm));
    if pod.hibernation.has_checkpoint() && !is_guest { pod.hibernation.checkpoint_bytes } else { 0 }
}
