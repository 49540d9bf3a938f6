//! Keeps the files of temporarily stopped sandboxes for the next sandbox of their pod. A marker
//! file in the directory records this, so it survives agent restarts.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
};

use boss_node_host::fsync;
use boss_sandbox::{
    SandboxId, Spec, Workload,
    checkpoint::Checkpoint,
    files::{self, Plan},
};

use super::is_imported;
use crate::Provider;

const MARKER_FILE: &str = "kept";

/// Marks the files of the sandbox in `dir` as retained. If it has exited, also syncs its files to disk.
pub(super) fn mark(dir: &Path, external_files: Option<&Path>, has_exited: bool) -> io::Result<()> {
    if !dir.exists() {
        return Ok(());
    }
    boss_base::files::write_atomic(&dir.join(MARKER_FILE), b"", boss_base::files::PRIVATE)?;
    if has_exited {
        fsync::sync_tree(dir)?;
        external_files.map(fsync::sync_tree).transpose()?;
        sync_volumes(dir)?;
    }
    Ok(())
}

/// Syncs what has changed since the sandbox's start in the volumes that the node manages. A
/// `hostPath` volume can be the whole host, and is left to the kernel.
fn sync_volumes(dir: &Path) -> io::Result<()> {
    let Ok(Some(plan)) = files::read::<Plan>(dir, files::PLAN) else { return Ok(()) };
    let Workload::Container(container) = &plan.spec.workload else { return Ok(()) };
    // `dir` is STATE/sandboxes/UID/ATTEMPT.
    let state_dir = dir.ancestors().nth(3).unwrap_or(dir);
    let started = fs::metadata(dir.join(files::PLAN))?.mtime();
    let writable = container.mounts.iter().filter(|mount| !mount.read_only);
    writable
        .filter(|mount| mount.source.starts_with(state_dir))
        .try_for_each(|mount| fsync::sync_changed_since(&mount.source, started))
}

pub(super) fn is_marked(dir: &Path) -> bool {
    dir.join(MARKER_FILE).exists()
}

/// Removes the marker. Called once the sandbox is running, so that its files are not passed to the
/// next sandbox if it exits without being stopped.
pub(super) fn unmark(dir: &Path) {
    let _ = fs::remove_file(dir.join(MARKER_FILE));
}

/// Whether the sandbox in `dir` takes over files that a program has run on, here or on another node.
pub(crate) fn inherits_used_files(spec: &Spec, dir: &Path) -> bool {
    retained_predecessors(dir, spec).unwrap_or_default().iter().any(|earlier| {
        let Ok(Some(plan)) = files::read::<Plan>(earlier, files::PLAN) else { return false };
        let has_failed_restore = plan.restore.is_some_and(|restore| restore.is_copy)
            && !earlier.join(files::RESUMED).exists();
        is_imported(earlier) || (plan.spec.id.attempt != SandboxId::CREATED && !has_failed_restore)
    })
}

/// Moves the files of the pod's latest retained sandbox to the sandbox in `dir`. Safe against an agent
/// crash at any step: one sandbox always has both the marker and the files. With [`Spec::keeps_files`],
/// every earlier sandbox of the container counts as retained, and no marker is needed.
pub(super) fn inherit_files(provider: &dyn Provider, spec: &Spec, dir: &Path) -> io::Result<()> {
    let predecessors = retained_predecessors(dir, spec).unwrap_or_default();
    if !predecessors.is_empty() && !spec.keeps_files {
        mark(dir, None, false)?;
    }
    if let Some(layer) = provider.writable_layer(dir) {
        let previous = predecessors
            .iter()
            .filter_map(|dir| provider.writable_layer(dir))
            .rfind(|layer| layer.exists());
        if spec.id.attempt == SandboxId::FILE_SERVER {
            // The files stay with the stopped sandbox.
            let removed = || io::Error::other("the container's files have been removed");
            return symlink(fs::canonicalize(previous.ok_or_else(removed)?)?, layer);
        }
        match previous {
            Some(previous) if !layer.exists() => fs::rename(previous, &layer)?,
            Some(_) | None => fs::create_dir_all(&layer)?,
        }
        // The layer may be a container's root directory, which all of its users must be able to
        // enter.
        fs::set_permissions(layer, fs::Permissions::from_mode(0o755))?;
    }
    predecessors.iter().for_each(|dir| unmark(dir));
    Ok(())
}

/// Returns the earlier sandboxes of the given container that are retained, ordered by attempt.
fn retained_predecessors(dir: &Path, spec: &Spec) -> Option<Vec<PathBuf>> {
    let siblings = fs::read_dir(dir.parent()?).ok()?;
    let keeps_all = spec.keeps_files || Checkpoint::of_pod(dir).is_usable();
    let mut previous: Vec<(u32, PathBuf)> = siblings
        .filter_map(|entry| {
            let path = entry.ok()?.path();
            let other: u32 = path.file_name()?.to_str()?.parse().ok()?;
            (other < spec.id.attempt && (keeps_all || is_marked(&path))).then_some((other, path))
        })
        .collect();
    previous.sort();
    let is_same_container =
        |path: &PathBuf| container_name(path).is_none_or(|name| name == spec.container);
    Some(previous.into_iter().map(|(_, path)| path).filter(is_same_container).collect())
}

/// Returns the name of the container that the sandbox runs, or `None` if its plan is corrupt.
fn container_name(dir: &Path) -> Option<String> {
    let plan: Plan = files::read(dir, files::PLAN).ok()??;
    Some(plan.spec.container)
}
