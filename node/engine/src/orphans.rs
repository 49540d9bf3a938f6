//! Keeps the files of pods that are missing after the cluster is restored from a backup. Such a pod
//! may have been created after the backup, and never deleted by its owner.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_base::files;
use boss_node_services::events::Severity;
use boss_proto::{
    ids::{Incarnation, Uid},
    intent::RunState,
};
use serde::{Deserialize, Serialize};

use super::{
    Engine,
    lifecycle::{Event, Phase},
};

/// How long after a restore a pod that has replaced another one keeps running, so that the leader
/// can adopt it with its processes.
const ADOPTION_PERIOD: Duration = Duration::from_secs(30);

/// The period after a restore in which pods that are missing from the registry are kept.
#[derive(Debug)]
pub struct OrphanRetention {
    file: PathBuf,
    duration: Duration,
    restore: Restore,
}

/// The latest restore that this node has observed. The default stands for none.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Restore {
    incarnation: u64,
    observed_at_ms: u64,
}

impl OrphanRetention {
    /// Reads the latest restore from `file`. If the file is damaged, the period starts again.
    #[must_use]
    pub fn open(file: PathBuf, duration: Duration) -> Self {
        let restore = fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self { file, duration, restore: restore.unwrap_or_default() }
    }

    /// Starts the period if the cluster has a new incarnation, and returns what is left of it.
    fn remaining(&mut self, incarnation: Incarnation, now_ms: u64) -> Duration {
        if incarnation == Incarnation::FIRST {
            return Duration::ZERO;
        }
        if incarnation.0 != self.restore.incarnation {
            self.restore = Restore { incarnation: incarnation.0, observed_at_ms: now_ms };
            // This small write happens once for each restore, so it may block the event loop.
            if let Err(error) = self.save() {
                tracing::warn!(%error, "failed to record the restore of the cluster");
            }
        }
        let elapsed = Duration::from_millis(now_ms.saturating_sub(self.restore.observed_at_ms));
        self.duration.saturating_sub(elapsed)
    }

    fn save(&self) -> std::io::Result<()> {
        files::write_atomic(&self.file, &serde_json::to_vec(&self.restore)?, files::PRIVATE)
    }
}

impl Engine {
    /// Returns how long orphans are still kept. Call it for each pod list, so that the period
    /// starts when the node first reaches a restored cluster.
    pub(super) fn orphan_retention(&mut self) -> Duration {
        let now_ms = self.deps.clock.unix_millis();
        self.deps.orphan_retention.remaining(self.deps.client.incarnation(), now_ms)
    }

    /// Does what a cluster restore or the loss of its files requires of a pod, before it is
    /// reconciled. Returns whether the pod must be left alone.
    pub(super) fn reconcile_recovery(&mut self, uid: &Uid) -> bool {
        if self.awaits_recovery(uid) {
            return true;
        }
        self.resume_adopted(uid);
        self.release_claims_of_orphan(uid);
        self.record_successor(uid);
        self.protect_files(uid);
        false
    }

    /// Lets users restore the volumes of a stopped orphan, and other pods use them.
    fn release_claims_of_orphan(&self, uid: &Uid) {
        if self.pods.get(uid).is_some_and(|pod| pod.is_orphan && pod.phase() == Phase::Halted)
            && let Err(error) = self.deps.volumes.store().release_claims(uid)
        {
            tracing::warn!(pod = %uid, %error, "cannot release the claims of the orphan");
        }
    }

    /// Handles a pod that has disappeared from the registry without a deletion event.
    pub(super) fn handle_missing(&mut self, uid: &Uid) {
        let remaining = self.orphan_retention();
        let Some(pod) = self.pods.get_mut(uid) else { return };
        if remaining.is_zero() {
            tracing::info!(pod = %uid, "the pod no longer exists in the registry; stopping its sandboxes");
            return self.apply(uid, Event::StopRequested);
        }
        if std::mem::replace(&mut pod.is_orphan, true) {
            return;
        }
        self.deps.index.set_orphan(uid, true);
        let elapsed = self.deps.orphan_retention.duration.saturating_sub(remaining);
        let adoption_period = ADOPTION_PERIOD.saturating_sub(elapsed);
        let has_record = self.deps.volumes.store().pod_records().get(uid.as_str()).is_some();
        if has_record && !adoption_period.is_zero() {
            return self.sandbox_tasks.expire_orphan(pod, adoption_period);
        }
        for sandbox in (0..pod.containers.len()).filter_map(|index| pod.sandbox(index)) {
            let record = sandbox.runtime.inspect(&sandbox.id).unwrap_or_default();
            let name = record.spec.map(|spec| format!("{}/{}", spec.namespace, spec.name));
            tracing::warn!(
                pod = name,
                %uid,
                container = sandbox.container,
                files = record.writable_layer.as_ref().map(|path| tracing::field::display(path.display())),
                removed_in = %humantime::format_duration(Duration::from_secs(remaining.as_secs())),
                "the restored cluster does not know this pod; stopping it, and keeping its files"
            );
            if let Some((name, files)) = name.zip(record.writable_layer) {
                let message = orphan_message(&name, &sandbox.container, &files, remaining);
                self.deps.events.emit_for_node(Severity::Warning, "OrphanedPod", message);
            }
        }
        self.sandbox_tasks.expire_orphan(pod, remaining);
        let run_state =
            if pod.hibernation.has_checkpoint() { RunState::Hibernated } else { RunState::Stopped };
        self.update_record(uid, |record| record.run_state = run_state.to_string());
        self.apply(uid, Event::HaltRequested);
        self.release_claims_of_orphan(uid);
    }
}

fn orphan_message(pod: &str, container: &str, files: &Path, remaining: Duration) -> String {
    let remaining = humantime::format_duration(Duration::from_secs(remaining.as_secs() / 60 * 60));
    format!(
        "pod {pod} is newer than the backup, so it is stopped, and its files are deleted in {remaining}: \
         save those of container {container} on the node with `tar -c -f {}-{container}.tar -C '{}' .`",
        pod.replace('/', "-"),
        files.display().to_string().replace('\'', "'\\''")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_restore_starts_a_period_that_a_restart_of_the_agent_does_not_extend() {
        let directory = tempfile::tempdir().unwrap();
        let remaining_s = |incarnation: u64, now_s: u64| {
            let file = directory.path().join("restore.json");
            let mut retention = OrphanRetention::open(file, Duration::from_secs(100));
            retention.remaining(Incarnation(incarnation), now_s * 1_000).as_secs()
        };
        assert_eq!(remaining_s(0, 10), 0);
        assert_eq!(remaining_s(7, 20), 100);
        assert_eq!(remaining_s(7, 50), 70);
        assert_eq!(remaining_s(7, 500), 0);
        assert_eq!(remaining_s(3, 500), 100);
    }
}
