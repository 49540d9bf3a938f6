//! Hibernates sandboxes, and takes in the files of a sandbox from another node.

use std::{
    convert::Infallible,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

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
use crate::{
    fsync,
    runtime::{Error, Suspension},
};

/// The directories of an exported sandbox besides its commands and its checkpoint.
const LAYER: &str = "layer";
const ORIGIN: &str = "origin";
/// The file in [`ORIGIN`].
const ORIGIN_FILE: &str = "origin.json";
const WRITEBACK_INTERVAL: Duration = Duration::from_millis(25);

/// What another node must know about exported files.
#[derive(Serialize, Deserialize)]
struct Origin {
    provider: String,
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
        // With the marker, a new agent does not thaw the sandbox while it is being saved.
        self.mark_suspended(id)?;
        let freezer = match self.provider.suspension() {
            Suspension::Freezer => Some(self.freeze_in_place(id).await?),
            Suspension::Custom(_) | Suspension::Unsupported => None,
        };
        tokio::select! {
            saved = self.provider.hibernate(dir, freezer) => saved?,
            never = write_back_continuously(Checkpoint::of_pod(dir)) => match never {},
        }
        self.request_stop(id, Duration::ZERO).await
    }

    /// Returns the directories that another node needs to continue the sandbox, by name.
    pub(super) fn export_sandbox(&self, id: &SandboxId) -> Result<Vec<(String, PathBuf)>, Error> {
        let dir = self.owned_dir(id)?;
        let plan =
            self.read_plan(id)?.ok_or_else(|| status_unknown(io::ErrorKind::NotFound.into()))?;
        let first_host_id = plan.root.and_then(|root| root.users);
        let origin =
            Origin { provider: self.provider.name().to_owned(), image: plan.image, first_host_id };
        if !dir.join(ORIGIN).join(ORIGIN_FILE).exists() {
            fs::create_dir_all(dir.join(ORIGIN)).map_err(create_failed)?;
            files::write(&dir.join(ORIGIN), ORIGIN_FILE, &origin).map_err(create_failed)?;
        }
        let checkpoint = Checkpoint::of_pod(&dir);
        let is_hibernated = checkpoint.is_usable() && !self.may_run(id)?;
        // After a failed start, the commands are still in an earlier sandbox.
        let siblings =
            owner::list(&self.settings.root, Some(&id.pod_uid())).map_err(status_unknown)?;
        let mut commands =
            siblings.iter().map(|sibling| self.dir(&sibling.id).join(commands::DIRECTORY));
        let roots = [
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
        let origin =
            files::read::<Origin>(&from.join(ORIGIN), ORIGIN_FILE).map_err(create_failed)?;
        let Some(origin) = origin.filter(|origin| origin.provider == self.provider.name()) else {
            let provider = self.provider.name();
            let message = format!("the snapshot is not of a pod of provider {provider}");
            return Err(Error::sandbox(Reason::RestoreFailed, message));
        };
        owner::create(&dir, self.provider.name()).map_err(create_failed)?;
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
        let checkpoint = Checkpoint::of_pod(&dir);
        for (name, to) in [
            (LAYER, &*layer),
            (commands::DIRECTORY, &dir.join(commands::DIRECTORY)),
            (checkpoint::DIRECTORY, checkpoint.dir()),
        ] {
            move_if_present(&from.join(name), to).map_err(create_failed)?;
        }
        self.provider.import_layer(&plan, &layer, origin.first_host_id).await
    }
}

/// Writes a checkpoint to disk while it is being taken. Syncing it only afterwards would take as long
/// again.
async fn write_back_continuously(checkpoint: Checkpoint) -> Infallible {
    loop {
        tokio::time::sleep(WRITEBACK_INTERVAL).await;
        let dir = checkpoint.dir().to_owned();
        let _ = tokio::task::spawn_blocking(move || fsync::start_tree_writeback(&dir)).await;
    }
}

/// Renames a directory durably, unless it does not exist.
pub(crate) fn move_if_present(from: &Path, to: &Path) -> io::Result<()> {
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
    logs::link(dir, checkpoint.dir())?;
    checkpoint.sync_with(|| sync_files().and_then(|()| fsync::sync_tree(checkpoint.dir())))
}

/// Removes the checkpoint that the sandbox in `dir` has restored, in the background: freeing its
/// blocks takes longer than the first command.
pub(super) fn remove_restored(dir: &Path) {
    let restored = dir.join(checkpoint::TEMPORARY);
    if restored.exists() {
        drop(tokio::task::spawn_blocking(move || fs::remove_dir_all(restored)));
    }
}
