//! Gives storage snapshots the directories that make up a pod's state, and pauses pods for them.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use boss_base::clock::SystemClock;
use boss_node_host::volumes::VOLUMES_DIR;
use boss_node_runtime::{Error, Paused, monitored::container_root};
use boss_proto::{ids::Uid, intent::Reason};
use boss_sandbox::checkpoint;

use super::{freezes::Freeze, sandbox::Sandbox, sandbox_index::SandboxIndex};

/// The state of one pod.
pub(crate) struct PodExport {
    /// The directories, by name.
    pub(crate) roots: Vec<(String, PathBuf)>,
    /// Whether they include the checkpoint of the hibernated pod.
    pub(crate) has_memory: bool,
    /// The sandbox that has the files of the default container.
    pub(crate) sandbox: Sandbox,
    index: SandboxIndex,
    uid: Uid,
}

/// The pod continues when this is dropped.
pub(crate) struct PausedPod {
    _sandboxes: Vec<Paused>,
    _freeze: Freeze,
}

impl PodExport {
    /// Pauses the pod, unless nothing of it runs.
    pub(crate) async fn pause(&self) -> Result<PausedPod, Error> {
        self.index.pause(&self.uid).await
    }
}

impl SandboxIndex {
    /// Returns the files and commands of the pod's containers, its checkpoint, and its volumes on disk.
    pub(crate) async fn export(&self, uid: &Uid) -> Result<PodExport, Error> {
        let entry = self.follow(uid).map(|entry| entry.borrow().clone()).unwrap_or_default();
        let index = self.clone();
        let uid = uid.clone();
        let export = move || {
            let has_files = |sandbox: &&Sandbox| {
                sandbox
                    .runtime
                    .inspect(&sandbox.id)
                    .is_ok_and(|record| record.writable_layer.is_some())
            };
            let sandboxes = entry.imported.iter().chain(&entry.attempts).filter(has_files);
            let mut latest: BTreeMap<&str, &Sandbox> =
                sandboxes.map(|sandbox| (&*sandbox.container, sandbox)).collect();
            let main = entry.imported_files("").map_or(&entry.main, |created| &created.container);
            let sandbox = latest.remove(main.as_str()).ok_or_else(no_files)?.clone();
            let mut roots = sandbox.runtime.export(&sandbox.id)?;
            for (container, other) in latest {
                if entry.ended.contains(container) {
                    continue;
                }
                let own = other.runtime.export(&other.id)?.into_iter();
                let own = own.filter(|(name, _)| name != checkpoint::DIRECTORY);
                roots.extend(own.map(|(name, dir)| (container_root(container, &name), dir)));
            }
            let has_memory = roots.iter().any(|(name, _)| name == checkpoint::DIRECTORY);
            let volumes =
                sandbox.runtime.description().root.as_ref().map(|root| volumes_dir(root, &uid));
            roots.extend(
                volumes.filter(|dir| dir.exists()).map(|dir| (VOLUMES_DIR.to_owned(), dir)),
            );
            Ok(PodExport { roots, has_memory, sandbox, index, uid })
        };
        boss_base::tasks::spawn_blocking(export).await.map_err(|_| no_files())?
    }

    /// Freezes the running sandboxes of a pod, as far as the node can.
    pub(crate) async fn pause(&self, uid: &Uid) -> Result<PausedPod, Error> {
        let freeze = self.freezes(uid).begin(Arc::new(SystemClock));
        let sandboxes = self.follow(uid).map(|entry| entry.borrow().attempts.clone());
        let mut paused = Vec::new();
        for sandbox in sandboxes.into_iter().flatten().filter(|sandbox| self.is_current(sandbox)) {
            paused.push(sandbox.runtime.pause(&sandbox.id).await?);
        }
        Ok(PausedPod { _sandboxes: paused, _freeze: freeze })
    }
}

/// Returns the directory of a pod's volumes on disk, given that of all sandboxes.
pub fn volumes_dir(sandboxes: &std::path::Path, uid: &Uid) -> PathBuf {
    sandboxes.with_file_name(VOLUMES_DIR).join(uid.as_str())
}

fn no_files() -> Error {
    let message = "the node does not have the pod's files: start the pod, and use a class with its own file system";
    Error::sandbox(Reason::StatusUnknown, message)
}
