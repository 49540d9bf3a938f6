//! Keeps the device number of a container's root file system across a hibernation.
//!
//! The kernel gives each new overlay the lowest free anonymous device number. While the pod is
//! hibernated, a bind mount of its old overlay reserves that number. The restore occupies all free
//! numbers below it, releases the reservation, and mounts the new overlay.

use std::{
    fs::{self, File},
    io,
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use nix::sched::{CloneFlags, unshare};
use rustix::{
    fs::{fstat, minor},
    mount::{MountAttrFlags, UnmountFlags, unmount},
};

use super::{
    DetachedMounts, RootFs, WORK,
    mounts::{self, NOSUID_NODEV_NOEXEC, Submounts},
};
use crate::files;

/// The directory of the reservations in the pod's directory, and the entries of each.
const DIRECTORY: &str = "root-device";
const MOUNT_POINT: &str = "mount";
const NUMBER: &str = "number";
/// Another process can take or free a number between the steps of an attempt.
const ATTEMPTS_MAX: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(10);
const PLACEHOLDERS_MAX: usize = 8_192;

/// The reservation of a container, whether it exists or not.
#[derive(Debug, Clone)]
pub struct RootDevice(PathBuf);

impl RootDevice {
    /// Returns the reservation of the container that the sandbox in `dir` runs.
    pub fn of_sandbox(dir: &Path) -> io::Result<Self> {
        Ok(Self(dir.with_file_name(DIRECTORY).join(files::container_name(dir)?)))
    }

    /// Frees the numbers of the pod with this directory.
    pub fn release_all(pod_dir: &Path) -> io::Result<()> {
        let mut containers = fs::read_dir(pod_dir.join(DIRECTORY)).into_iter().flatten();
        containers.try_for_each(|entry| Self(entry?.path()).release())
    }

    /// Frees and forgets the numbers of the pod with this directory.
    pub fn remove_all(pod_dir: &Path) -> io::Result<()> {
        Self::release_all(pod_dir)?;
        unless_missing(fs::remove_dir_all(pod_dir.join(DIRECTORY)))
    }

    /// Reserves the number of this process's root file system, in place of an earlier one. Blocks.
    pub fn reserve(&self, pid: u32) -> io::Result<()> {
        self.remove()?;
        let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
        // A thread can change its mount namespace only if it shares its root with no other.
        let clone = move || {
            unshare(CloneFlags::CLONE_FS)?;
            DetachedMounts::clone_from(&namespace, std::iter::once(Path::new("/")))
        };
        let cloned = thread::Builder::new().spawn(clone)?.join();
        let cloned = cloned.map_err(|_| io::Error::other("the thread has panicked"))??;
        let root = cloned.get(0).ok_or(io::ErrorKind::NotFound)?;
        let attributes = NOSUID_NODEV_NOEXEC | MountAttrFlags::MOUNT_ATTR_RDONLY;
        mounts::change_attributes(root, Submounts::Exclude, attributes, MountAttrFlags::empty())?;
        fs::create_dir_all(self.0.join(MOUNT_POINT))?;
        fs::write(self.0.join(NUMBER), fstat(root)?.st_dev.to_string())?;
        mounts::attach(root, File::open(self.0.join(MOUNT_POINT))?)
    }

    /// Frees the number. A restore still gets it if nothing else has taken it.
    fn release(&self) -> io::Result<()> {
        let mount_point = self.0.join(MOUNT_POINT);
        let _ = unmount(&mount_point, UnmountFlags::DETACH);
        // This also detaches the copies of the mount in other namespaces.
        unless_missing(fs::remove_dir(mount_point))
    }

    /// Frees the number and forgets it.
    pub fn remove(&self) -> io::Result<()> {
        self.release()?;
        unless_missing(fs::remove_dir_all(&self.0))
    }

    fn number(&self) -> Option<u64> {
        fs::read_to_string(self.0.join(NUMBER)).ok()?.parse().ok()
    }
}

/// Calls `mount_overlay` so that the root file system gets its earlier device number, if that is
/// possible. The agent warns if it was not.
pub(super) fn mount_with_earlier_number(
    root: &RootFs,
    mount_overlay: impl Fn() -> io::Result<()>,
) -> io::Result<()> {
    let reservation = root.files.parent().and_then(|dir| RootDevice::of_sandbox(dir).ok());
    let number = reservation.as_ref().and_then(RootDevice::number);
    let Some((reservation, number)) = reservation.zip(number) else { return mount_overlay() };
    let mut placeholders = Vec::new();
    for remaining in (0..ATTEMPTS_MAX).rev() {
        occupy_numbers_below(number, &mut placeholders);
        reservation.release()?;
        mount_overlay()?;
        if remaining == 0 || fs::metadata(&root.files)?.dev() == number {
            break;
        }
        unmount(&root.files, UnmountFlags::DETACH)?;
        // A volatile overlay leaves a marker there that prevents the next mount.
        unless_missing(fs::remove_dir_all(root.files.join(WORK).join("work")))?;
        #[expect(clippy::disallowed_methods, reason = "nothing signals that a number is free")]
        thread::sleep(RETRY_DELAY);
    }
    Ok(())
}

fn occupy_numbers_below(number: u64, placeholders: &mut Vec<OwnedFd>) {
    let is_below =
        |mount: &OwnedFd| fstat(mount).is_ok_and(|status| minor(status.st_dev) < minor(number));
    while placeholders.len() < PLACEHOLDERS_MAX {
        match mounts::create("tmpfs", &[], NOSUID_NODEV_NOEXEC) {
            Ok(mount) if is_below(&mount) => placeholders.push(mount),
            Ok(_) => return,
            // The overlay needs descriptors too.
            Err(_) => return placeholders.clear(),
        }
    }
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
