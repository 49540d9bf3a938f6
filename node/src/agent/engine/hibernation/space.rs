//! Applies the quota for checkpoints, and keeps hibernated pods asleep under disk pressure.

use std::time::Duration;

use boss_client::{Client, Error};
use boss_proto::{hibernation::active_move, ids::Uid, intent::Reason, object::Resource};
use boss_sandbox::SandboxId;

use super::{HibernationEvent, checkpoint};
use crate::{
    agent::{
        engine::{Engine, lifecycle::Phase, messages::Progress},
        status::{events::Severity, size},
    },
    disk::ADVICE,
    runtime::{Runtime, checkpoint_size},
};

/// How often a pod that should wake checks whether the pressure has ended.
const PRESSURE_POLL_INTERVAL: Duration = Duration::from_secs(1);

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
    /// evicted, and returns whether it did.
    pub(super) fn delay_wake_under_pressure(&mut self, uid: &Uid) -> bool {
        let ledger = self.claims().volumes.snapshots().ledger().clone();
        let Some(pod) = self.pods.get_mut(uid) else { return false };
        let is_asleep = pod.hibernation.has_checkpoint() && pod.phase() == Phase::Halted;
        let message = format!("the node is under disk pressure: {ADVICE}");
        let saved = is_asleep.then(|| checkpoint(pod)).flatten();
        let dir = saved.as_ref().and_then(|saved| saved.dir().parent());
        if dir.and_then(|dir| ledger.shortage(dir)).is_none() {
            pod.hibernation.restore_failure.take_if(|failure| *failure == message);
            return false;
        }
        let is_new = pod.hibernation.restore_failure.replace(message.clone()).is_none();
        pod.hibernation.is_backing_off = true;
        let reply = self.sandbox_tasks.reply(pod, pod.attempt);
        self.sandbox_tasks.spawn("wait for disk space", async move {
            tokio::time::sleep(PRESSURE_POLL_INTERVAL).await;
            reply.report(Progress::Hibernation(HibernationEvent::BackoffElapsed)).await;
        });
        if is_new {
            self.emit(uid, Severity::Warning, Reason::RestoreFailed.as_str(), message);
        }
        self.report(uid);
        true
    }
}
