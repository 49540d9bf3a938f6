//! Delays a hibernation that Boss has chosen for the calls that it would break, such as uploads.

use std::time::Duration;

use boss_proto::{hibernation::is_paused_temporarily, ids::Uid};

use super::{Engine, HibernationEvent, Progress};

/// The default grace period of a pod, which a drain or a preemption has to allow for anyway.
const TIMEOUT_SECONDS: u32 = 30;
/// The longest wait on a node that is short of memory.
const INTERVAL: Duration = Duration::from_secs(1);

/// The wait of one hibernation.
#[derive(Default)]
pub(super) struct CallsWait {
    /// The generation that has asked for the hibernation.
    generation: Option<u32>,
    has_ended: bool,
}

impl Engine {
    /// Whether the hibernation that this generation asks for must wait. The servers already hold new calls.
    pub(super) fn awaits_calls(&mut self, uid: &Uid, generation: u32) -> bool {
        let activity = self.deps.index.activity(uid);
        let must_wait = self.desired.get(uid).is_some_and(|pod| is_paused_temporarily(pod))
            && !activity.is_interruptible();
        let memory = self.deps.index.memory.clone();
        let Some(pod) = self.pods.get_mut(uid).filter(|_| must_wait) else { return false };
        if pod.hibernation.calls.generation != Some(generation) {
            pod.hibernation.calls = CallsWait { generation: Some(generation), has_ended: false };
            let reply = self.sandbox_tasks.reply(pod, pod.attempt);
            self.sandbox_tasks.spawn("wait for calls", async move {
                for _ in 0..TIMEOUT_SECONDS {
                    let waited = tokio::time::timeout(INTERVAL, activity.until_interruptible());
                    if waited.await.is_ok() || memory.is_short() {
                        break;
                    }
                }
                reply
                    .report(Progress::Hibernation(HibernationEvent::CallsAwaited(generation)))
                    .await;
            });
        }
        !pod.hibernation.calls.has_ended
    }

    pub(super) fn end_wait_for_calls(&mut self, uid: &Uid, generation: u32) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let wait = &mut pod.hibernation.calls;
        wait.has_ended |= wait.generation == Some(generation);
    }
}
