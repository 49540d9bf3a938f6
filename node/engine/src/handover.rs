//! Hands a sandbox's command records from a pod to its restored successor on the same node. They
//! wait in `restored-commands/SANDBOX_ID/CONTAINER`, because the old pod's directory is removed at
//! once.

use std::{
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_node_runtime::Runtime;
use boss_node_services::Sandbox;
use boss_proto::{ids::Uid, lifetime::sandbox_uid, v1};
use boss_sandbox::commands;

use super::Engine;

/// How long records wait for a successor, which may have been placed on another node.
const RETENTION: Duration = Duration::from_secs(3_600);

impl Engine {
    /// Saves the records of a pod that a restore has replaced.
    pub(super) fn save_commands(&self, uid: &Uid, pod: &v1::Pod) {
        let Some(entry) = self.deps.index.follow(uid) else { return };
        for sandbox in entry.borrow().attempts.iter().rev() {
            if let Some((own, saved)) = directories(sandbox, pod) {
                move_records(&own, &saved);
            }
        }
        self.expire_saved_commands();
    }

    /// Removes the records that are saved now, unless a successor takes them in time.
    pub(super) fn expire_saved_commands(&self) {
        let root = self.deps.providers.runtimes().iter().find_map(|runtime| root(&**runtime));
        let Some(root) = root.filter(|root| root.exists()) else { return };
        self.sandbox_tasks.spawn("expire command records", async move {
            tokio::time::sleep(RETENTION).await;
            for entry in fs::read_dir(root).into_iter().flatten().flatten() {
                let modified = entry.metadata().and_then(|metadata| metadata.modified());
                if modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > RETENTION / 2)) {
                    let _ = tokio::fs::remove_dir_all(entry.path()).await;
                }
            }
        });
    }
}

/// Moves the saved records, if there are any, into a sandbox that is about to start.
pub(super) fn take_commands(sandbox: &Sandbox, pod: &v1::Pod) {
    if let Some((own, saved)) = directories(sandbox, pod) {
        move_records(&saved, &own);
    }
}

fn root(runtime: &dyn Runtime) -> Option<PathBuf> {
    Some(runtime.description().root.as_ref()?.with_file_name("restored-commands"))
}

/// Returns the sandbox's own directory of records, and the one in which they are saved.
fn directories(sandbox: &Sandbox, pod: &v1::Pod) -> Option<(PathBuf, PathBuf)> {
    let saved = root(&*sandbox.runtime)?.join(sandbox_uid(pod)).join(&sandbox.container);
    Some((sandbox.dir()?.join(commands::DIRECTORY), saved))
}

fn move_records(from: &Path, to: &Path) {
    let Some(parent) = to.parent().filter(|_| from.exists()) else { return };
    let created = DirBuilder::new().recursive(true).mode(0o700).create(parent);
    if let Err(error) = created.and_then(|()| fs::rename(from, to)) {
        tracing::warn!(%error, from = %from.display(), "cannot keep the command records across a restore");
    }
}
