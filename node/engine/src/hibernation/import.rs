//! Brings the files and the checkpoint of a pod from a storage snapshot onto this node.

use std::{fs, io, path::PathBuf, sync::Arc};

use boss_node_host::volumes::{MOVED_MEMORY_PREFIX, VOLUMES_DIR};
use boss_node_runtime::{
    Runtime,
    monitored::{IMPORT_DIR, move_if_present},
};
use boss_node_services::{
    Sandbox, SandboxIndex, StorageSnapshots,
    intent::{self, Execution, Node, Role},
    volumes_dir,
};
use boss_proto::{hibernation::restored_from, ids::Uid, v1};
use boss_sandbox::{SandboxId, Spec, checkpoint::Checkpoint};

use super::{HibernationEvent, Stage, checkpoint};
use crate::{Engine, lifecycle::Phase, messages::Progress, pod::Pod, serial};

impl Engine {
    /// Starts the fetch of a pod's storage snapshot, unless this node already has the pod's files.
    pub(super) fn begin_import(&mut self, uid: &Uid) -> bool {
        let (Some(desired), Some(pod)) = (self.desired.get(uid), self.pods.get_mut(uid)) else {
            return false;
        };
        let is_interrupted = |runtime: &Arc<dyn Runtime>| {
            import_dir(&**runtime, uid).is_some_and(|dir| dir.exists())
        };
        if pod.attempt > 0 || !pod.runtime.iter().all(is_interrupted) {
            return false;
        }
        pod.apply_spec(desired);
        pod.set_phase(Phase::Halted);
        self.set_stage(uid, Stage::Fetching);
        self.fetch(uid);
        true
    }

    pub(super) fn fetch(&mut self, uid: &Uid) {
        let (Some(desired), Some(pod)) = (self.desired.get(uid), self.pods.get_mut(uid)) else {
            return;
        };
        let node = Node {
            name: self.deps.node.as_str(),
            address: &self.deps.host_ip,
            allocatable: self.deps.allocatable,
        };
        let plan = |(id, container)| {
            let execution = Execution { id, container, restarts: 0, failures_before: 0 };
            intent::sandbox(desired, execution, node)
        };
        let planned = self.deps.providers.choose(desired).and_then(|runtime| {
            let others = other_sandboxes(pod).map(plan).collect::<Result<_, _>>()?;
            Ok((runtime, plan(default_sandbox(pod))?, others))
        });
        let (runtime, spec, others) = match planned {
            Ok(planned) => planned,
            Err(refusal) => return self.finish_import(uid, Err(refusal.message)),
        };
        pod.runtime = Some(Arc::clone(&runtime));
        let snapshots = self.deps.volumes.storage_snapshots().clone();
        let import = Import { pod: Arc::clone(desired), spec, others, runtime, snapshots };
        let reply = self.sandbox_tasks.reply(pod, 0);
        let lock = serial::enqueue(&pod.serial);
        // Cancelled when the pod is deleted.
        let cancel = pod.file_access.child_token();
        self.sandbox_tasks.spawn("fetch pod", async move {
            let _guard = lock.await;
            let Some(fetched) = cancel.run_until_cancelled(Box::pin(import.fetch())).await else {
                return;
            };
            let result =
                async { import.install(fetched?).await.map_err(|error| error.to_string()) };
            reply.report(Progress::Hibernation(HibernationEvent::Fetched(result.await))).await;
        });
    }

    pub(super) fn finish_import(&mut self, uid: &Uid, result: Result<(), String>) {
        let Some(pod) = self.pods.get_mut(uid).filter(|pod| pod.phase() == Phase::Halted) else {
            return;
        };
        if let Err(message) = result {
            self.back_off(uid, message);
            return self.report(uid);
        }
        (pod.hibernation.restore_failure, pod.hibernation.failures) = (None, 0);
        let has_memory = checkpoint(pod).is_some_and(|checkpoint| checkpoint.is_usable());
        if let Some(runtime) = pod.runtime.clone() {
            for (id, container) in other_sandboxes(pod).chain([default_sandbox(pod)]) {
                let runtime = Arc::clone(&runtime);
                let sandbox = Sandbox { runtime, id, container: container.to_owned() };
                if sandbox.dir().is_some_and(|dir| dir.exists()) {
                    self.deps.index.set_imported(uid, sandbox);
                }
            }
        }
        self.set_stage(uid, if has_memory { Stage::Hibernated } else { Stage::Awake });
        // A pod that starts at once reports that instead.
        if self.is_held_by_hibernation(uid)
            || self.desired.get(uid).is_some_and(|pod| super::super::desired_state(pod).halted)
        {
            self.report(uid);
        }
    }
}

/// Returns the sandbox that holds the files of the default container, with the container's name.
fn default_sandbox(pod: &Pod) -> (SandboxId, &str) {
    (SandboxId::new(&pod.uid, SandboxId::CREATED), pod.main_container_name())
}

/// Returns the same for the other containers. They take the first attempt numbers, which the pod's
/// executions then skip.
fn other_sandboxes(pod: &Pod) -> impl Iterator<Item = (SandboxId, &str)> {
    let others = pod.containers.iter().filter(|container| {
        matches!(container.role, Role::Main | Role::Sidecar)
            && container.name != pod.main_container_name()
    });
    others
        .zip(1..)
        .map(|(container, attempt)| (SandboxId::new(&pod.uid, attempt), &*container.name))
}

/// Returns the highest attempt number that an import has used for the pod.
pub(super) fn last_attempt(index: &SandboxIndex, uid: &Uid) -> u32 {
    let Some(entry) = index.follow(uid) else { return 0 };
    entry.borrow().imported.iter().map(|sandbox| sandbox.id.attempt).max().unwrap_or(0)
}

/// The fetch of one pod.
struct Import {
    pod: Arc<v1::Pod>,
    /// The sandbox that holds the files until the first execution takes them over.
    spec: Spec,
    /// The sandboxes that do so for the other containers.
    others: Vec<Spec>,
    runtime: Arc<dyn Runtime>,
    snapshots: StorageSnapshots,
}

impl Import {
    /// Returns the directory with the contents of the snapshot.
    async fn fetch(&self) -> Result<PathBuf, String> {
        let dir = import_dir(&*self.runtime, &self.spec.id.pod_uid());
        let dir = dir.ok_or("the pod's provider keeps no files")?;
        let created = dir.parent().map(boss_base::files::create_private_directory);
        created
            .transpose()
            .map_err(|error| format!("cannot create the pod's directory: {error}"))?;
        let name = restored_from(&self.pod).unwrap_or_default();
        let restored = self.snapshots.restore(&self.spec.namespace, name, &dir).await;
        restored.map_err(|error| format!("cannot fetch the storage snapshot {name}: {error}"))?;
        Ok(dir)
    }

    /// Moves the contents into place. `dir` exists until that is complete.
    async fn install(&self, dir: PathBuf) -> io::Result<()> {
        for spec in self.others.iter().chain([&self.spec]) {
            self.runtime.import(spec, &dir).await.map_err(io::Error::other)?;
        }
        let root = self.runtime.description().root.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let volumes = volumes_dir(root, &self.spec.id.pod_uid());
        move_if_present(&dir.join(VOLUMES_DIR), &volumes)?;
        for entry in fs::read_dir(&dir)? {
            let name = entry?.file_name();
            if name.to_string_lossy().starts_with(MOVED_MEMORY_PREFIX) {
                boss_base::files::create_private_directory(&volumes)?;
                move_if_present(&dir.join(&name), &volumes.join(&name))?;
            }
        }
        let checkpoint = Checkpoint::of_pod(&dir);
        if checkpoint.dir().exists() {
            // The snapshot's files were synced when they were restored.
            checkpoint.sync_with(|| Ok(()))?;
        }
        let finished = dir.with_extension("finished");
        fs::rename(&dir, &finished)?;
        fs::remove_dir_all(finished)
    }
}

fn import_dir(runtime: &dyn Runtime, uid: &Uid) -> Option<PathBuf> {
    Some(runtime.description().root.as_ref()?.join(uid.as_str()).join(IMPORT_DIR))
}
