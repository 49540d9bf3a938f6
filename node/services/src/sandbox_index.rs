//! An index of each pod's sandboxes, for log and exec streams. The engine writes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, OnceLock},
};

use boss_proto::ids::Uid;
use boss_sandbox::SandboxId;
use tokio::sync::{mpsc, watch};

use super::{
    activity::{Activity, BusyGuard, WakeError},
    builds::Masker,
    file_access::FileRequest,
    freezes::Freezes,
    memory::MemoryState,
    metrics::UsageRecorder,
    reverse_ports::ReversePorts,
    sandbox::Sandbox,
};

/// The number of executions kept per container: the current one, and earlier ones for their logs.
pub fn executions_kept(keeps_files: bool) -> usize {
    if keeps_files { 8 } else { 2 }
}

/// The place where the processes of a pod are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Residence {
    /// The pod is not hibernated.
    #[default]
    InMemory,
    /// The pod is being hibernated, which may fail.
    Saving,
    /// The pod is hibernated, or on its way to this node.
    OnDisk,
}

/// The index entry of one pod.
#[derive(Clone, Default)]
pub struct PodEntry {
    /// The executions that are kept, oldest first.
    pub attempts: Vec<Sandbox>,
    /// The name of the default container.
    pub(crate) main: String,
    /// The containers that will not run again.
    pub(crate) ended: BTreeSet<String>,
    /// Whether no container of the pod will run again.
    pub is_finished: bool,
    /// Whether the pod's files are being removed.
    pub(crate) is_deleted: bool,
    /// The pod's `keepFilesOnRestart`.
    pub(crate) keeps_files: bool,
    /// Tracks the uses of the pod.
    pub(crate) activity: Activity,
    /// The periods in which the pod was frozen for snapshots.
    pub(crate) freezes: Freezes,
    pub(crate) residence: Residence,
    /// Whether a restored cluster does not know the pod.
    pub(crate) is_orphan: bool,
    /// The sandboxes that hold the pod's files from another node until its first execution.
    pub imported: Vec<Sandbox>,
    /// The values to mask in the output of a build step. `None` unless this agent has prepared one.
    pub(crate) build_secrets: Option<Masker>,
}

/// The index of all pods on this node. Clones share it.
#[derive(Clone, Default)]
pub struct SandboxIndex {
    pods: Arc<Mutex<BTreeMap<Uid, watch::Sender<PodEntry>>>>,
    /// The recorded usage of the node and its pods.
    pub usage: UsageRecorder,
    /// The measured memory of the node.
    pub memory: MemoryState,
    /// The records of pods; unset on a simulated node.
    pub records: Arc<OnceLock<crate::records::Records>>,
    /// The ports of reverse forwards.
    pub reverse_ports: ReversePorts,
    /// Asks the engine for the files of stopped containers.
    pub file_requests: Arc<OnceLock<mpsc::Sender<FileRequest>>>,
}

impl PodEntry {
    /// The executions of a container, oldest first.
    pub(crate) fn executions<'a>(
        &'a self,
        container: &'a str,
    ) -> impl DoubleEndedIterator<Item = &'a Sandbox> {
        let name = if container.is_empty() { &self.main } else { container };
        self.attempts.iter().filter(move |sandbox| sandbox.container == name)
    }

    /// The sandbox that holds a container's files and log from another node.
    pub fn imported_files(&self, container: &str) -> Option<&Sandbox> {
        self.imported.iter().find(|sandbox| match container {
            "" => sandbox.id.attempt == SandboxId::CREATED,
            name => sandbox.container == name,
        })
    }

    /// Whether the container will not run again.
    pub(crate) fn has_finished(&self, container: &str) -> bool {
        let name = if container.is_empty() { &self.main } else { container };
        self.is_finished || self.ended.contains(name)
    }
}

impl SandboxIndex {
    /// Adds a pod, which may have no execution yet.
    pub fn register(&self, uid: &Uid, keeps_files: bool) {
        self.modify_entry(uid, |entry| entry.keeps_files = keeps_files);
    }

    /// Records a new execution. `main` names the pod's default container.
    pub fn begin(&self, uid: &Uid, main: &str, sandbox: Sandbox) {
        self.modify_entry(uid, |entry| {
            entry.attempts.retain(|existing| existing.id != sandbox.id);
            let same_container =
                entry.executions(&sandbox.container).map(|existing| existing.id.clone());
            let earlier: Vec<_> = same_container.collect();
            // Drop older executions from the index, because their sandboxes are removed from disk.
            let expired =
                &earlier[..(earlier.len() + 1).saturating_sub(executions_kept(entry.keeps_files))];
            entry.attempts.retain(|existing| !expired.contains(&existing.id));
            entry.ended.remove(&sandbox.container);
            main.clone_into(&mut entry.main);
            entry.attempts.push(sandbox);
            entry.is_finished = false;
            entry.is_deleted = false;
        });
    }

    /// Records that the container will not run again.
    pub fn end_container(&self, uid: &Uid, container: &str) {
        self.modify_entry(uid, |entry| {
            entry.ended.insert(container.to_owned());
        });
    }

    /// Records whether the pod's processes are in memory or on disk.
    pub fn set_residence(&self, uid: &Uid, residence: Residence) {
        self.modify_entry(uid, |entry| entry.residence = residence);
    }

    /// Records whether a restored cluster does not know the pod.
    pub fn set_orphan(&self, uid: &Uid, is_orphan: bool) {
        self.modify_entry(uid, |entry| entry.is_orphan = is_orphan);
    }

    /// Records a sandbox that holds files from another node.
    pub fn set_imported(&self, uid: &Uid, sandbox: Sandbox) {
        self.modify_entry(uid, |entry| {
            entry.imported.retain(|existing| existing.id != sandbox.id);
            entry.imported.push(sandbox);
        });
    }

    /// Records the secrets of a build step.
    pub(crate) fn set_build_secrets(&self, uid: &Uid, secrets: Masker) {
        self.modify_entry(uid, |entry| entry.build_secrets = Some(secrets));
    }

    /// Records that the pod will have no further execution.
    pub fn end(&self, uid: &Uid) {
        self.modify_entry(uid, |entry| entry.is_finished = true);
    }

    /// Must be called before the first of the pod's files is removed.
    pub fn begin_deletion(&self, uid: &Uid) {
        self.modify_entry(uid, |entry| entry.is_deleted = true);
    }

    /// Whether the pod's files may have been removed. An operation that sees `false` after it has
    /// finished did not race with their removal.
    pub fn is_deleted(&self, uid: &Uid) -> bool {
        self.follow(uid).is_none_or(|entry| entry.borrow().is_deleted)
    }

    /// Whether the sandbox is its container's latest. Only the latest has the container's files,
    /// because each new sandbox takes them over.
    pub(crate) fn is_current(&self, sandbox: &Sandbox) -> bool {
        let Some(entry) = self.follow(&Uid::from(sandbox.id.uid.as_str())) else { return false };
        let entry = entry.borrow();
        let latest = entry.executions(&sandbox.container).next_back().map(|latest| &latest.id);
        let imported = entry.imported_files(&sandbox.container).map(|imported| &imported.id);
        !entry.is_deleted
            && match sandbox.id.attempt {
                SandboxId::CREATED => latest.is_none(),
                SandboxId::FILE_SERVER => true,
                _ => latest.or(imported) == Some(&sandbox.id),
            }
    }

    /// Removes a deleted pod. Streams that follow its log reach their end.
    pub fn remove(&self, uid: &Uid) {
        self.end(uid);
        self.usage.update(uid, None);
        self.memory.track(uid, None);
        self.pods.lock().expect("the lock is not poisoned").remove(uid);
    }

    /// Subscribes to a pod's entry.
    #[must_use]
    pub fn follow(&self, uid: &Uid) -> Option<watch::Receiver<PodEntry>> {
        self.pods.lock().expect("the lock is not poisoned").get(uid).map(watch::Sender::subscribe)
    }

    /// Begins a use of the pod once it is awake; an idle pod is woken.
    pub(crate) async fn wake(&self, uid: &Uid) -> Result<BusyGuard, WakeError> {
        self.activity(uid).wake().await
    }

    /// Begins a use of the pod without waiting for it.
    pub(crate) fn busy(&self, uid: &Uid) -> BusyGuard {
        self.activity(uid).busy()
    }

    /// The activity tracker of a pod; a detached one if the pod never ran here.
    pub fn activity(&self, uid: &Uid) -> Activity {
        self.follow(uid).map(|entry| entry.borrow().activity.clone()).unwrap_or_default()
    }

    /// The freezes of a pod; empty if the pod never ran here.
    pub fn freezes(&self, uid: &Uid) -> Freezes {
        self.follow(uid).map(|entry| entry.borrow().freezes.clone()).unwrap_or_default()
    }

    /// The entries of all pods.
    pub(crate) fn entries(&self) -> Vec<(Uid, PodEntry)> {
        let pods = self.pods.lock().expect("the lock is not poisoned");
        pods.iter().map(|(uid, entry)| (uid.clone(), entry.borrow().clone())).collect()
    }

    /// The latest execution of each container of each pod.
    #[must_use]
    pub fn latest(&self) -> Vec<Sandbox> {
        let pods = self.pods.lock().expect("the lock is not poisoned");
        let mut latest = BTreeMap::new();
        for entry in pods.values() {
            for sandbox in &entry.borrow().attempts {
                let key = (sandbox.id.uid.clone(), sandbox.container.clone());
                latest.insert(key, sandbox.clone());
            }
        }
        latest.into_values().collect()
    }

    /// Like [`Self::latest`], by pod and only for the selected sandboxes.
    pub(crate) fn latest_by_pod(
        &self,
        is_selected: fn(&Sandbox) -> bool,
    ) -> BTreeMap<Uid, Vec<Sandbox>> {
        let pods = self.pods.lock().expect("the lock is not poisoned");
        let of_pod = |(uid, entry): (&Uid, &watch::Sender<PodEntry>)| {
            let mut latest: Vec<Sandbox> = Vec::new();
            for sandbox in entry.borrow().attempts.iter().filter(|sandbox| is_selected(sandbox)) {
                latest.retain(|earlier| earlier.container != sandbox.container);
                latest.push(sandbox.clone());
            }
            (!latest.is_empty()).then(|| (uid.clone(), latest))
        };
        pods.iter().filter_map(of_pod).collect()
    }

    fn modify_entry(&self, uid: &Uid, modify: impl FnOnce(&mut PodEntry)) {
        let mut pods = self.pods.lock().expect("the lock is not poisoned");
        pods.entry(uid.clone()).or_default().send_modify(modify);
    }
}

#[cfg(test)]
mod tests {
    use boss_node_runtime::fake::FakeRuntime;

    use super::*;

    #[test]
    fn two_executions_of_each_container_are_kept() {
        let index = SandboxIndex::default();
        let uid = Uid::from("u");
        let runtime = Arc::new(FakeRuntime::default());
        for (attempt, container) in [(1, "a"), (2, "b"), (3, "b"), (4, "b")] {
            let id = SandboxId::new(&uid, attempt);
            let container = container.to_owned();
            index.begin(&uid, "b", Sandbox { runtime: runtime.clone(), id, container });
        }
        let entry = index.follow(&uid).unwrap().borrow().clone();
        let attempts = |container| -> Vec<u32> {
            entry.executions(container).map(|sandbox| sandbox.id.attempt).collect()
        };
        assert_eq!((attempts("a"), attempts("b"), attempts("")), (vec![1], vec![3, 4], vec![3, 4]));
        assert_eq!(index.latest().len(), 2);
    }
}
