//! Mounts the volumes that an image declares directly from the writable disk. A container engine
//! needs that for its data, because overlayfs cannot keep its writable layers on another overlay.

use std::{
    fs, io,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, chown},
    },
    path::{Path, PathBuf},
};

use rustix::{mount::mount_bind, thread::CapabilitySet};

use super::{Context, export::UPPER};
use crate::protocol::machine::{Configuration, EXPORT_VOLUME};

pub(super) fn mount(pod: &Configuration) -> io::Result<()> {
    // A build step exports only the overlay.
    let is_build = pod.volumes.iter().any(|path| path == EXPORT_VOLUME);
    let can_mount = pod.capabilities & CapabilitySet::SYS_ADMIN.bits() != 0;
    pod.writable_paths.iter().try_for_each(|path| {
        mount_volume(path, can_mount && !is_build)
            .context(format_args!("mount the image's volume {path}"))
    })
}

/// A volume that exists is always mounted, so that a fork with fewer capabilities keeps its files.
fn mount_volume(path: &str, may_create: bool) -> io::Result<()> {
    let upper = UPPER.get().ok_or(io::ErrorKind::NotFound)?.as_raw_fd();
    let name = path.replace('%', "%25").replace('/', "%2F");
    let source = PathBuf::from(format!("/proc/self/fd/{upper}/../volume-{name}"));
    let exists = source.exists();
    if !(exists || may_create) || !is_empty_overlay_directory(Path::new(path)).unwrap_or(false) {
        return Ok(());
    }
    if !exists {
        let target = fs::metadata(path)?;
        fs::create_dir(&source)?;
        chown(&source, Some(target.uid()), Some(target.gid()))?;
        fs::set_permissions(&source, target.permissions())?;
    }
    Ok(mount_bind(&source, path)?)
}

/// Creates the directory if it is missing. Files in it must not be hidden, and in a restored VM it
/// is already a mount point.
fn is_empty_overlay_directory(path: &Path) -> io::Result<bool> {
    fs::create_dir_all(path)?;
    Ok(fs::metadata(path)?.dev() == fs::metadata("/")?.dev()
        && fs::read_dir(path)?.next().is_none())
}
