//! Removes a pod's directory. Besides the sandboxes it may hold a checkpoint, an import and mounts.

use std::{fs, io, path::Path};

use boss_node_runtime::{Error, monitored::owner};
use boss_proto::{ids::Uid, intent::Reason};
use boss_sandbox::container::RootDevice;

use super::{Engine, is_deleting, pod::Pod};
use crate::providers::Providers;

impl Engine {
    /// Adopts the deleted pods that have a directory but no sandbox, so that they are removed like
    /// any other. An agent that dies while it creates or removes a pod leaves such a directory.
    pub(super) fn adopt_pod_directories(&mut self) {
        let Some(root) = root(&self.deps.providers) else { return };
        let uids = owner::pods(root).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list the directories of pods");
            Vec::new()
        });
        for uid in uids {
            let is_deleted = self.desired.get(&uid).is_none_or(|pod| is_deleting(pod));
            if is_deleted && !self.unsupported.contains_key(&uid) {
                // The pod's record was saved while it still had its sandboxes.
                let pod = Pod { is_recorded: true, ..Pod::new(uid.clone()) };
                self.pods.entry(uid).or_insert(pod);
            }
        }
    }
}

/// Removes the directory of a pod whose sandboxes have been removed.
pub(super) async fn remove(providers: &Providers, pod: &Uid) -> Result<(), Error> {
    let Some(dir) = root(providers).map(|root| root.join(pod.as_str())).filter(|dir| dir.exists())
    else {
        return Ok(());
    };
    let remove = move || RootDevice::remove_all(&dir).and_then(|()| fs::remove_dir_all(&dir));
    let removed =
        boss_base::tasks::spawn_blocking(remove).await.map_err(io::Error::other).flatten();
    removed.map_err(|error| {
        Error::sandbox(Reason::RemoveFailed, format!("cannot remove the pod's directory: {error}"))
    })
}

fn root(providers: &Providers) -> Option<&Path> {
    providers.runtimes().iter().find_map(|runtime| runtime.description().root.as_deref())
}
