//! Decides when a pod's record is saved: after it has ended, and before its files are removed.

use std::{sync::Arc, time::Duration};

use boss_proto::ids::Uid;

use super::{Engine, serial};

/// Most pods are deleted right after their end, and then need only the final record.
const ENDED_DELAY: Duration = Duration::from_secs(2);

impl Engine {
    /// Saves the record of a pod that has ended, so that it survives the node.
    pub(super) fn save_ended_record(&self, uid: &Uid) {
        let (Some(pod), Some(object)) = (self.pods.get(uid), self.desired.get(uid).cloned()) else {
            return;
        };
        let serial = Arc::clone(&pod.serial);
        let index = self.deps.index.clone();
        let uid = uid.clone();
        self.sandbox_tasks.spawn("save record", async move {
            let Some(records) = index.records.get() else { return };
            tokio::time::sleep(ENDED_DELAY).await;
            let _guard = serial.lock().await;
            if !index.is_deleted(&uid) {
                records.save(&uid, Some(object), false).await;
            }
        });
    }

    /// Saves the final record, once. A removal that starts later waits for it.
    pub(super) fn save_final_record(&mut self, uid: &Uid) {
        let Some(records) = self.deps.index.records.get().cloned() else { return };
        let Some(pod) = self.pods.get_mut(uid).filter(|pod| !pod.is_recorded) else { return };
        pod.is_recorded = true;
        let object = self.desired.get(uid).cloned().or_else(|| pod.deleted_object.take());
        let lock = serial::enqueue(&pod.serial);
        let uid = uid.clone();
        self.sandbox_tasks.spawn("save record", async move {
            let _guard = lock.await;
            records.save(&uid, object, true).await;
        });
    }
}
