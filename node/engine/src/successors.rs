//! Lets a restored cluster continue with the pods that have replaced those of its backup: records
//! them, holds back their predecessors, and resumes managing them once the leader has adopted them.

use boss_node_services::{events::Severity, intent::Refusal};
use boss_proto::{
    hibernation::{self, Location},
    ids::Uid,
    intent::{Reason, RestartPolicy, RunState},
    lifetime,
    recovery::{self, PodRecord},
    v1,
};

use super::{
    Engine, desired_state,
    lifecycle::{Event, Phase},
    reconcile::DesiredState,
};

impl Engine {
    /// Whether the pod must not start yet: this node does not have it, and another node may have
    /// its successor.
    pub(super) fn awaits_recovery(&self, uid: &Uid) -> bool {
        let Some(desired) = self.desired.get(uid) else { return false };
        let is_waiting = recovery::awaits_recovery(desired.metadata.as_ref())
            && desired_state(desired) == DesiredState::default()
            && !self.pods.contains_key(uid);
        if is_waiting {
            let message = "the cluster was restored: the pod waits until the servers have looked for a newer copy on every node, so bring back or delete the nodes that are not Ready";
            self.emit(uid, Severity::Normal, "AwaitingRecovery", message);
        }
        is_waiting
    }

    /// Records a pod that a backup may know under another uid, once this node has its files.
    pub(super) fn record_successor(&self, uid: &Uid) {
        let (Some(desired), Some(pod)) = (self.desired.get(uid), self.pods.get(uid)) else {
            return;
        };
        let has_imported_files =
            || self.deps.index.follow(uid).is_some_and(|entry| !entry.borrow().imported.is_empty());
        let is_relevant = recovery::first_sandbox_id(desired) != uid.as_str()
            || Location::of(desired) == Location::Bucket;
        if is_relevant && (pod.attempt > 0 || has_imported_files()) && !pod.phase().is_terminating()
        {
            let provider = pod.runtime.as_ref().map_or("", |runtime| runtime.description().name());
            self.save_record(&record_of(desired, provider));
        }
    }

    /// Changes the pod's record, if it has one.
    pub(super) fn update_record(&self, uid: &Uid, change: impl FnOnce(&mut PodRecord)) {
        if let Some(mut record) = self.deps.volumes.store().pod_records().get(uid.as_str()) {
            change(&mut record);
            self.save_record(&record);
        }
    }

    /// A record changes only with its pod's run state, so this may block the event loop.
    fn save_record(&self, record: &PodRecord) {
        if let Err(error) = self.deps.volumes.store().pod_records().put(record) {
            tracing::warn!(pod = record.uid, %error, "cannot write the pod's record");
        }
    }

    /// Resumes managing an orphan that is in the registry again.
    pub(super) fn resume_adopted(&mut self, uid: &Uid) {
        let (Some(desired), Some(pod)) = (self.desired.get(uid), self.pods.get_mut(uid)) else {
            return;
        };
        if !std::mem::take(&mut pod.is_orphan) {
            return;
        }
        self.deps.index.set_orphan(uid, false);
        // The generations of the new object start again.
        let generation = desired.metadata.as_ref().map_or(0, |metadata| metadata.generation);
        pod.generation = pod.generation.min(boss_proto::pod_restart::generation(desired));
        for spec in pod.containers.iter_mut().filter_map(|container| container.spec.as_mut()) {
            spec.generation = spec.generation.min(generation);
        }
        let would_run_again = pod.phase().is_halted()
            && !pod.hibernation.has_checkpoint()
            && !desired_state(desired).halted;
        if would_run_again && pod.restart_policy == RestartPolicy::Never {
            let message =
                "the pod was stopped after a cluster restore, and the restart policy is Never";
            pod.refusal =
                Some(Refusal { reason: Reason::StatusUnknown, message: message.to_owned() });
        }
        if pod.is_running() {
            self.deps.volumes.adopt(desired, &pod.serial);
        }
        // A restart cannot be prepared without the pod's object, so it has to begin again.
        if pod.phase() == Phase::Preparing {
            self.apply(uid, Event::HaltRequested);
        }
        self.report(uid);
    }
}

fn record_of(pod: &v1::Pod, provider: &str) -> PodRecord {
    let metadata = pod.metadata.clone().unwrap_or_default();
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    PodRecord {
        uid: metadata.uid,
        namespace: metadata.namespace,
        name: metadata.name,
        sandbox_id: lifetime::sandbox_uid(pod).to_owned(),
        first_sandbox_id: recovery::first_sandbox_id(pod).to_owned(),
        created_ms: metadata.creation_timestamp.as_ref().map_or(0, lifetime::unix_ms),
        run_state: hibernation::run_state(pod).unwrap_or(RunState::Stopped).to_string(),
        provider: provider.to_owned(),
        images: containers.map(|container| container.image.clone()).collect(),
        is_removed: false,
        upload: None,
    }
}
