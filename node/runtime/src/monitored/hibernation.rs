//! Hibernates sandboxes, and takes in the files of a sandbox from another node.

use std::{
    convert::Infallible,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_node_host::{disk::Reservation, fsync};
use boss_proto::intent::Reason;
use boss_sandbox::{
    SandboxId, Spec,
    checkpoint::{self, Checkpoint},
    commands,
    files::{self, ImageRef},
    logs,
};
use serde::{Deserialize, Serialize};

use super::{Monitored, create_failed, owner, retained_files, status_unknown};
use crate::{Error, Runtime, Suspension, inodes};

/// The directories of an exported sandbox besides its commands and its checkpoint.
const LAYER: &str = "layer";
const ORIGIN: &str = "origin";
const LOG: &str = "exported-log";
/// The file in [`ORIGIN`].
const ORIGIN_FILE: &str = "origin.json";
/// Follows the provider's name in the origin of a checkpoint with several containers. An agent that
/// would drop the files of all but one then refuses it.
const SEVERAL_CONTAINERS: &str = "+containers";
/// The file that marks a sandbox as created by an import.
const IMPORTED: &str = "imported";
const WRITEBACK_INTERVAL: Duration = Duration::from_millis(25);

/// What another node must know about exported files.
#[derive(PartialEq, Serialize, Deserialize)]
struct Origin {
    provider: String,
    /// The container's name. Release 0.4.0 omits it, and exports only the default container.
    container: Option<String>,
    /// The image that the writable layer is on top of.
    image: Option<ImageRef>,
    /// The host ID of the container's root, if it has a user namespace.
    first_host_id: Option<u32>,
}

impl Monitored {
    /// Writes the pod's checkpoint and ends the sandbox. After a failure the sandbox is as it was.
    pub(super) async fn hibernate_sandbox(&self, id: &SandboxId) -> Result<(), Error> {
        let dir = self.owned_dir(id)?;
        let was_suspended = self.is_marked_suspended(id);
        let saved = async {
            let _lock = self.suspensions.lock(id).await;
            if self.read_exit(id)?.is_none() {
                self.save_and_kill(id, &dir).await?;
            }
            Ok(())
        };
        let saved: Result<(), Error> = saved.await;
        if self.read_exit(id)?.is_some() && Checkpoint::of_pod(&dir).is_usable() {
            return Ok(());
        }
        if !was_suspended {
            self.resume_sandbox(id).await?;
        }
        saved.and(Err(Error::sandbox(Reason::CheckpointFailed, "the sandbox has exited")))
    }

    async fn save_and_kill(&self, id: &SandboxId, dir: &Path) -> Result<(), Error> {
        let uses_criu = matches!(self.provider.suspension(), Suspension::Freezer);
        let _space = if uses_criu {
            Some(self.reserve_checkpoint(std::slice::from_ref(id)).await?)
        } else {
            None
        };
        // With the marker, a new agent does not thaw the sandbox while it is being saved.
        self.mark_suspended(id)?;
        let freezer = match self.provider.suspension() {
            Suspension::Freezer => Some(self.freeze_in_place(id).await?),
            Suspension::Custom(_) | Suspension::Unsupported => None,
        };
        let reservation = inodes::record(dir, self.checkpoint_processes(id)).await;
        let reservation = reservation.map_err(create_failed)?;
        tokio::select! {
            saved = self.provider.hibernate(dir, freezer) => saved?,
            never = write_back_continuously(Checkpoint::of_pod(dir)) => match never {},
        }
        reservation.keep();
        self.request_stop(id, Duration::ZERO).await
    }

    /// Reserves the space for the checkpoints of containers. CRIU cannot be stopped halfway.
    pub(super) async fn reserve_checkpoint(&self, ids: &[SandboxId]) -> Result<Reservation, Error> {
        let bytes = crate::checkpoint_size(self, ids).await;
        self.settings.ledger.reserve(&self.settings.root, bytes).await.map_err(|error| {
            let message = format!("the checkpoint needs {} MiB, but {error}", (bytes >> 20) + 1);
            Error::sandbox(Reason::CheckpointFailed, message)
        })
    }

    /// Returns the directories that another node needs to continue the sandbox, by name.
    pub(super) fn export_sandbox(&self, id: &SandboxId) -> Result<Vec<(String, PathBuf)>, Error> {
        let dir = self.owned_dir(id)?;
        let plan =
            self.read_plan(id)?.ok_or_else(|| status_unknown(io::ErrorKind::NotFound.into()))?;
        let first_host_id = plan.root.and_then(|root| root.users);
        let checkpoint = Checkpoint::of_pod(&dir);
        let is_hibernated = checkpoint.is_usable() && !self.may_run(id)?;
        let suffix =
            if is_hibernated && checkpoint.has_containers() { SEVERAL_CONTAINERS } else { "" };
        let container = plan.spec.container;
        let origin = Origin {
            provider: format!("{}{suffix}", self.provider.name()),
            container: Some(container.clone()),
            image: plan.image,
            first_host_id,
        };
        let written = files::read::<Origin>(&dir.join(ORIGIN), ORIGIN_FILE).ok().flatten();
        if written.as_ref() != Some(&origin) {
            fs::create_dir_all(dir.join(ORIGIN)).map_err(create_failed)?;
            files::write(&dir.join(ORIGIN), ORIGIN_FILE, &origin).map_err(create_failed)?;
        }
        // After a failed start, the commands are still in an earlier sandbox.
        let siblings =
            owner::list(&self.settings.root, Some(&id.pod_uid())).map_err(status_unknown)?;
        let is_same_container = |sibling: &&owner::OwnedSandbox| {
            let plan = self.read_plan(&sibling.id).ok().flatten();
            plan.is_none_or(|plan| plan.spec.container == container)
        };
        let mut commands = siblings
            .iter()
            .filter(is_same_container)
            .map(|sibling| self.dir(&sibling.id).join(commands::DIRECTORY));
        // A checkpoint has the log already.
        let has_own_log = !is_hibernated && !self.may_run(id)?;
        if has_own_log {
            let linked =
                fs::create_dir_all(dir.join(LOG)).and_then(|()| logs::link(&dir, &dir.join(LOG)));
            linked.map_err(create_failed)?;
        }
        let roots = [
            (LOG, has_own_log.then(|| dir.join(LOG))),
            (ORIGIN, Some(dir.join(ORIGIN))),
            (LAYER, self.provider.writable_layer(&dir)),
            (commands::DIRECTORY, commands.rfind(|commands| commands.exists())),
            (checkpoint::DIRECTORY, is_hibernated.then(|| checkpoint.dir().to_owned())),
        ];
        Ok(roots.into_iter().filter_map(|(name, dir)| Some((name.to_owned(), dir?))).collect())
    }

    /// Whether the sandbox was started and has not exited.
    fn may_run(&self, id: &SandboxId) -> Result<bool, Error> {
        Ok(self.dir(id).join(files::SOCKET).exists() && self.read_exit(id)?.is_none())
    }

    /// Creates a sandbox that never runs, and that holds the exported directories in `from` for the
    /// pod's next one. It can be repeated after an interruption.
    pub(super) async fn import_sandbox(&self, spec: &Spec, from: &Path) -> Result<(), Error> {
        let dir = self.owned_dir(&spec.id)?;
        let is_default = spec.id.attempt == SandboxId::CREATED;
        let has_own_roots = from.join(container_root(&spec.container, ORIGIN)).exists();
        let root = |name: &str| {
            if has_own_roots {
                from.join(container_root(&spec.container, name))
            } else {
                from.join(name)
            }
        };
        let origin = files::read::<Origin>(&root(ORIGIN), ORIGIN_FILE).map_err(create_failed)?;
        let exported_container = origin.as_ref().and_then(|origin| origin.container.as_ref());
        if !is_default && exported_container != Some(&spec.container) {
            return Ok(());
        }
        let is_supported = |origin: &Origin| {
            origin.provider.trim_end_matches(SEVERAL_CONTAINERS) == self.provider.name()
        };
        let Some(origin) = origin.filter(is_supported) else {
            let provider = self.provider.name();
            let message = format!("the snapshot is not of a pod of provider {provider}");
            return Err(Error::sandbox(Reason::RestoreFailed, message));
        };
        owner::create(&dir, self.provider.name()).map_err(create_failed)?;
        fs::write(dir.join(IMPORTED), b"").map_err(create_failed)?;
        let layer = self
            .provider
            .writable_layer(&dir)
            .ok_or_else(|| Error::hibernation_unsupported(self.provider.name()))?;
        let mut plan = self.plan(spec);
        plan.cgroups.clear();
        plan.provider = Some(self.provider.name().to_owned());
        plan.image = origin.image;
        self.provider.plan_import(&mut plan)?;
        // An agent removes such a sandbox unless it is marked, so mark it before it gets the files.
        files::write(&dir, files::PLAN, &plan).map_err(create_failed)?;
        retained_files::mark(&dir, None, false).map_err(create_failed)?;
        for (name, to) in [(LAYER, &layer), (commands::DIRECTORY, &dir.join(commands::DIRECTORY))] {
            move_if_present(&root(name), to).map_err(create_failed)?;
        }
        logs::link(&root(LOG), &dir).map_err(create_failed)?;
        if is_default {
            let checkpoint = Checkpoint::of_pod(&dir);
            move_if_present(&from.join(checkpoint::DIRECTORY), checkpoint.dir())
                .map_err(create_failed)?;
        }
        self.provider.import_layer(&plan, &layer, origin.first_host_id).await
    }
}

/// Returns the name of an exported directory of a container other than the default one.
pub fn container_root(container: &str, name: &str) -> String {
    format!("{container}.{name}")
}

/// Whether the sandbox in `dir` only holds the files of a container from another node.
pub fn is_imported(dir: &Path) -> bool {
    dir.join(IMPORTED).exists()
}

/// Writes a checkpoint to disk while it is being taken. Syncing it only afterwards would take as long
/// again.
async fn write_back_continuously(checkpoint: Checkpoint) -> Infallible {
    loop {
        tokio::time::sleep(WRITEBACK_INTERVAL).await;
        let dir = checkpoint.dir().to_owned();
        let _ = boss_base::tasks::spawn_blocking(move || fsync::start_tree_writeback(&dir)).await;
    }
}

/// Renames a directory durably, unless it does not exist.
pub fn move_if_present(from: &Path, to: &Path) -> io::Result<()> {
    let Some(parent) = to.parent().filter(|_| from.exists()) else { return Ok(()) };
    fs::create_dir_all(parent)?;
    fs::rename(from, to)?;
    parent.ancestors().take(2).try_for_each(boss_base::files::sync_directory)
}

/// Completes the checkpoint that the exited sandbox in `dir` has left, if any, and syncs it after
/// `sync_files` has synced the sandbox's files. Blocks.
pub(super) fn sync_checkpoint(
    dir: &Path,
    sync_files: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let checkpoint = Checkpoint::of_pod(dir);
    if !checkpoint.is_usable() {
        return sync_files();
    }
    let sync = |checkpoint: &Checkpoint| {
        logs::link(dir, checkpoint.dir())?;
        inodes::link(dir, checkpoint)?;
        checkpoint.sync_with(|| sync_files().and_then(|()| fsync::sync_tree(checkpoint.dir())))
    };
    if !checkpoint.has_containers() {
        return sync(&checkpoint);
    }
    sync(&checkpoint.container(&files::container_name(dir)?))?;
    let containers = checkpoint.read_pod()?.containers;
    if containers.iter().all(|container| checkpoint.container(&container.name).is_synced()) {
        checkpoint.sync_with(|| fsync::sync_tree(checkpoint.dir()))?;
    }
    Ok(())
}

/// Removes the checkpoint that the sandbox in `dir` has restored, in the background: freeing its
/// blocks takes longer than the first command.
pub(super) fn remove_restored(dir: &Path) {
    let restored = dir.join(checkpoint::TEMPORARY);
    if restored.exists() {
        drop(boss_base::tasks::spawn_blocking(move || fs::remove_dir_all(restored)));
    }
}
