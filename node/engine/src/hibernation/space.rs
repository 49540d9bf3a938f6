//! Applies the quota for checkpoints, and keeps hibernated pods asleep under disk or memory pressure.

use std::time::Duration;

use boss_client::{Client, Error};
use boss_node_host::disk::ADVICE;
use boss_node_runtime::{Runtime, checkpoint_size};
use boss_node_services::events::Severity;
use boss_proto::{
    hibernation::{LACKS_MEMORY, active_move},
    ids::Uid,
    intent::{Reason, SandboxClass},
    object::Resource,
    v1::{GetNodeQuotaRequest, node_quota::Reservation},
};
use boss_sandbox::SandboxId;

use super::{HibernationEvent, checkpoint};
use crate::{
    Engine, lifecycle::Phase, messages::Progress, pod::Pod, sandbox_tasks::Reply, status::size,
};

/// How often a pod that should wake checks whether the pressure has ended.
const PRESSURE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of those checks in which the node may free memory before the wake counts as failed.
const MEMORY_POLLS_MAX: u32 = 20;
/// The interval between the checks of a reservation grows by this step, to about a minute in all.
const RESERVATION_POLL_STEP: Duration = Duration::from_millis(10);
const RESERVATION_POLLS_MAX: u32 = 110;

/// What a new checkpoint needs of the quota `checkpoints.storage`.
pub(super) struct QuotaCheck {
    client: Client,
    /// The pod's namespace and name. `None` if the checkpoint only carries the pod off this node.
    pod: Option<(String, String)>,
    /// The size of the namespace's other checkpoints on this node, including those being written.
    other_bytes: u64,
}

impl QuotaCheck {
    /// Reserves the checkpoint's size in the pod's status, where other nodes' checks see it.
    pub(super) async fn reserve(
        self,
        runtime: &dyn Runtime,
        ids: &[SandboxId],
        reply: &Reply,
    ) -> Result<(), String> {
        let Some((namespace, pod_name)) = self.pod else { return Ok(()) };
        let unreadable = |error| format!("cannot read the namespace's quota: {error}");
        let limit = match self.client.node_quota(&namespace).await {
            Ok(quota) => quota.checkpoint_bytes,
            // The servers of release 0.4.0 have neither the call nor the quota.
            Err(Error::Internal(_)) => None,
            Err(error) => return Err(unreadable(error)),
        };
        let Some(left) = limit.map(|limit| limit.saturating_sub(self.other_bytes)) else {
            return Ok(());
        };
        let checkpoint_bytes = checkpoint_size(runtime, ids).await.max(1);
        let exceeds = |detail: &str| {
            Err(format!(
                "the checkpoint of {} exceeds the quota checkpoints.storage{detail}: \
                 resume or remove hibernated pods, or raise the quota",
                size(checkpoint_bytes),
            ))
        };
        if checkpoint_bytes > left {
            return exceeds(&format!(", of which {} are left", size(left)));
        }
        reply.report(Progress::Hibernation(HibernationEvent::Estimated(checkpoint_bytes))).await;
        let request = GetNodeQuotaRequest { namespace, pod_name, checkpoint_bytes };
        for poll in 1..=RESERVATION_POLLS_MAX {
            tokio::time::sleep(RESERVATION_POLL_STEP * poll).await;
            let quota = self.client.reserve_node_quota(request.clone()).await;
            match quota.map_err(unreadable)?.reservation() {
                Reservation::Unspecified | Reservation::Granted => return Ok(()),
                Reservation::Pending => {}
                Reservation::Refused => break,
            }
        }
        exceeds(" beside the pods that hibernate at the same time")
    }
}

impl Engine {
    pub(super) fn checkpoint_quota(&self, uid: &Uid) -> QuotaCheck {
        let metadata_of = |uid: &Uid| self.desired.get(uid)?.metadata();
        let is_leaving = self.desired.get(uid).is_some_and(|pod| active_move(pod).is_some());
        let own = metadata_of(uid).filter(|_| !is_leaving);
        let others = self.pods.values().filter(|pod| {
            pod.hibernation.checkpoint_bytes > 0
                && pod.uid != *uid
                && metadata_of(&pod.uid).map(|it| &it.namespace) == own.map(|it| &it.namespace)
        });
        QuotaCheck {
            client: self.deps.client.clone(),
            pod: own.map(|own| (own.namespace.clone(), own.name.clone())),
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
