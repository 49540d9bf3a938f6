//! Wakes a pod with several containers. They are prepared one by one like any others, and then
//! restored together instead of being started in order.

use std::collections::BTreeSet;

use boss_node_runtime::Runtime;
use boss_proto::ids::Uid;
use boss_sandbox::{
    SandboxId,
    checkpoint::{Checkpoint, pod::SavedPodContainer},
};

use super::checkpoint;
use crate::{
    Engine,
    lifecycle::{Event, Phase},
    messages::Progress,
    pod::Pod,
    serial,
};

/// The containers that are being restored together, by index. Empty for any other start.
#[derive(Default)]
pub(super) struct RestoredContainers {
    all: Vec<usize>,
    prepared: BTreeSet<usize>,
}

impl RestoredContainers {
    /// Returns the containers of the pod that are in its checkpoint, if that has several.
    pub(super) fn of(pod: &Pod) -> Self {
        let saved = checkpoint(pod).and_then(|checkpoint| checkpoint.read_pod().ok());
        let index_of = |saved: SavedPodContainer| {
            pod.containers.iter().position(|container| container.name == saved.name)
        };
        let all = saved.into_iter().flat_map(|saved| saved.containers).filter_map(index_of);
        Self { all: all.collect(), prepared: BTreeSet::new() }
    }
}

impl Pod {
    /// Whether the pod's containers are started by one restore.
    pub(crate) fn is_restored_together(&self) -> bool {
        !self.hibernation.restored.all.is_empty()
    }

    /// Returns the containers to begin now, given those that are due in the order of a start.
    pub(crate) fn containers_to_begin(&self, due: Vec<usize>) -> Vec<usize> {
        if !self.is_restored_together() {
            return due;
        }
        let restored = self.hibernation.restored.all.iter().copied();
        restored.filter(|index| self.containers[*index].phase == Phase::Waiting).collect()
    }
}

impl Engine {
    /// Starts a prepared container, or restores the pod once all its containers are prepared.
    pub(crate) fn start_prepared(&mut self, uid: &Uid, index: usize) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        if !pod.is_restored_together() {
            return self.step(uid, index, Event::Prepared);
        }
        let restored = &mut pod.hibernation.restored;
        restored.prepared.insert(index);
        if restored.prepared.len() == restored.all.len() {
            let indexes = restored.all.clone();
            indexes.iter().for_each(|index| self.step(uid, *index, Event::Prepared));
            self.restore_together(uid, &indexes);
        }
    }

    fn restore_together(&mut self, uid: &Uid, indexes: &[usize]) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let Some(runtime) = pod.runtime.clone() else { return };
        let mut sandboxes = Vec::new();
        let mut replies = Vec::new();
        for index in indexes {
            let container = &mut pod.containers[*index];
            let attempt = container.attempt;
            sandboxes.push((SandboxId::new(uid, attempt), std::mem::take(&mut container.values)));
            replies.push(self.sandbox_tasks.reply(pod, attempt));
        }
        let lock = serial::enqueue(&pod.serial);
        let providers = self.deps.providers.clone();
        let ports = self.deps.index.reverse_ports.clone();
        let last = indexes.last().and_then(|index| pod.sandbox(*index));
        self.sandbox_tasks.spawn("restore pod", async move {
            let _guard = lock.await;
            let _slot = providers.start_slot(&*runtime).await;
            let results = runtime.restore_pod(&sandboxes).await;
            if let Some(sandbox) = &last {
                ports.listen_all(sandbox).await;
            }
            let mut results: Vec<_> = replies.into_iter().zip(results).collect();
            // If some processes run, the pod is awake before it learns that others are lost.
            results.sort_by_key(|(_, result)| result.is_err());
            for (reply, result) in results {
                reply.report(result.map_or_else(Progress::NotStarted, Progress::Started)).await;
            }
        });
    }
}

/// Waits for the exit of a sandbox whose pod has a usable checkpoint of several containers. If the
/// previous agent died while it saved or restored them, their monitors are killing them.
pub(crate) async fn wait_if_saved(runtime: &dyn Runtime, id: &SandboxId) {
    let checkpoint = runtime.description().dir(id).map(|dir| Checkpoint::of_pod(&dir));
    if checkpoint.is_some_and(|checkpoint| checkpoint.has_containers() && checkpoint.is_usable()) {
        // This fails for a sandbox that was never started.
        let _ = runtime.wait(id).await;
    }
}
