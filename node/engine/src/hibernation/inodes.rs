//! Reports the open files whose inode numbers a pod relies on, and keeps an idle pod in memory if a
//! wake would change them.

use std::path::Path;

use boss_node_runtime::Runtime;
use boss_node_services::events::{Severity, timestamp};
use boss_proto::{
    hibernation,
    ids::Uid,
    inodes::{self as report, Cause},
    intent::Reason,
    snapshots, v1,
};
use boss_sandbox::{SandboxId, container::RootDevice, inodes};

use super::{SaveFailure, checkpoint};
use crate::{Engine, pod::Pod};

/// Fails if the pod is hibernated because it is idle, and has such a file on a tmpfs.
pub(super) async fn check_idle(
    desired: Option<&v1::Pod>,
    runtime: &dyn Runtime,
    ids: &[SandboxId],
) -> Result<(), String> {
    let needs_check = |pod: &v1::Pod| {
        report::automatic_cause(pod) == Some(Cause::Idle) && !report::has_consent(pod)
    };
    if !desired.is_some_and(needs_check) {
        return Ok(());
    }
    let mut files = find(runtime, ids).await;
    files.retain(|file| file.is_on_tmpfs);
    inodes::describe(&files).map_or(Ok(()), |files| Err(report::refusal(&files)))
}

/// Adds such files to the cause of a failed hibernation, so that a drain does not evict the pod instead.
pub(super) async fn add_to_failure(
    cause: String,
    desired: Option<&v1::Pod>,
    runtime: &dyn Runtime,
    ids: &[SandboxId],
) -> SaveFailure {
    if desired.is_none_or(report::has_consent) {
        return cause.into();
    }
    match inodes::describe(&find(runtime, ids).await) {
        Some(files) => SaveFailure {
            message: format!("{cause}; {}: {files}", report::STILL_IN_USE),
            inodes_in_use: Some(files),
        },
        None => cause.into(),
    }
}

async fn find(runtime: &dyn Runtime, ids: &[SandboxId]) -> Vec<inodes::OpenFile> {
    let pids = ids.iter().flat_map(|id| runtime.checkpoint_processes(id)).collect();
    boss_node_runtime::inodes::find(pids).await
}

/// Frees the device numbers that the hibernated pod has reserved, if any.
pub(super) fn release_root_device(pod: &Pod) {
    let dir = pod
        .runtime
        .as_ref()
        .and_then(|runtime| runtime.description().dir(&SandboxId::new(&pod.uid, pod.attempt)));
    if let Some(Err(error)) = dir.as_deref().and_then(Path::parent).map(RootDevice::release_all) {
        tracing::warn!(pod = %pod.uid, %error, "cannot release the device number of the root file system");
    }
}

/// Names the files that the restore of this container has given new numbers.
fn changed_files(pod: &Pod, index: usize) -> Option<String> {
    inodes::describe(&inodes::read(&pod.sandbox(index)?.dir()?, inodes::CHANGED)?)
}

impl Engine {
    pub(super) fn warn_of_changed_inodes(&self, uid: &Uid, index: usize) {
        if let Some(files) = self.pods.get(uid).and_then(|pod| changed_files(pod, index)) {
            self.emit(uid, Severity::Warning, report::CHANGED, report::warning(&files));
        }
    }
}

impl Pod {
    /// Adds the conditions that list such files after a hibernation, also a failed one, or a restore.
    pub(crate) fn apply_inodes_to_status(
        &self,
        desired: &v1::Pod,
        status: &mut v1::PodStatus,
        now_ms: u64,
    ) {
        let find = || {
            if self.hibernation.has_checkpoint() {
                let files = inodes::read_saved(&checkpoint(self)?);
                let is_on_tmpfs = files.iter().any(|file| file.is_on_tmpfs);
                let reason = if is_on_tmpfs { report::ON_TMPFS } else { "OpenOnDisk" };
                return Some((report::IN_USE, reason, inodes::describe(&files)?));
            }
            let may_be_restored = hibernation::transition(desired).is_some()
                || hibernation::restored_from(desired).is_some()
                || desired.spec.iter().any(|spec| snapshots::used_by(spec).next().is_some());
            let mut running = (0..self.containers.len())
                .filter(|index| may_be_restored && self.containers[*index].running.is_some());
            let files = running.find_map(|index| changed_files(self, index))?;
            Some((report::CHANGED, "Restored", files))
        };
        let failure = self.hibernation.save_failure.as_ref();
        let unsaved = failure.and_then(|(_, failure)| failure.inodes_in_use.clone());
        let unsaved =
            unsaved.map(|files| (report::IN_USE, Reason::CheckpointFailed.as_str(), files));
        status.conditions.extend(find().into_iter().chain(unsaved).map(
            |(name, reason, message)| v1::Condition {
                r#type: name.to_owned(),
                status: "True".to_owned(),
                reason: reason.to_owned(),
                message,
                last_transition_time: timestamp(now_ms * 1_000),
                observed_generation: status.observed_generation,
            },
        ));
    }
}
