//! Looks up the paths and descriptors that CRIU has recorded, without leaving the container.

use std::{
    collections::BTreeSet,
    fs, io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

use boss_guest::root_dir::open_in_root;
use rustix::{
    fs::{AtFlags, Mode, OFlags, ResolveFlags, StatxAttributes, StatxFlags, openat2, statx},
    process::Pid,
};

/// The root directory of a container, with its mounts.
pub(in crate::monitor) struct Root<'a>(pub(in crate::monitor) &'a OwnedFd);

impl Root<'_> {
    /// Opens a path as CRIU does when it restores.
    pub(super) fn open(&self, path: &Path, flags: OFlags) -> rustix::io::Result<OwnedFd> {
        open_in_root(self.0, path, flags)
    }

    /// Opens a directory whose path has no symbolic link.
    pub(super) fn directory(&self, path: &Path) -> rustix::io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS;
        openat2(self.0, path, flags, Mode::empty(), resolve)
    }

    /// Returns the nearest directory that is left of a deleted file's path, on the file's mount.
    pub(super) fn surviving_directory<'a>(&self, deleted: &'a Path) -> &'a Path {
        let is_mount_point = self.directory(deleted).is_ok_and(|dir| {
            statx(dir, "", AtFlags::EMPTY_PATH, StatxFlags::empty())
                .is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
        });
        let mut ancestors = deleted.ancestors().skip(usize::from(!is_mount_point));
        ancestors.find(|dir| self.directory(dir).is_ok()).unwrap_or(Path::new("/"))
    }
}

/// An open file descriptor of a process.
pub(super) struct Descriptor {
    pub(super) pid: Pid,
    pub(super) number: i32,
    /// The path of its file, or a text such as `socket:[7]`.
    pub(super) target: PathBuf,
}

/// Lists the descriptors of frozen processes.
pub(super) fn descriptors(pids: &BTreeSet<u32>) -> impl Iterator<Item = Descriptor> {
    pids.iter().filter_map(|pid| Pid::from_raw(pid.cast_signed())).flat_map(|pid| {
        let entries = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        entries.filter_map(move |entry| {
            let number = entry.file_name().to_str()?.parse().ok()?;
            Some(Descriptor { pid, number, target: fs::read_link(entry.path()).ok()? })
        })
    })
}

/// Returns the error for something that a process does, named if its descriptor is known.
pub(super) fn refusal(holder: Option<&Descriptor>, problem: impl std::fmt::Display) -> io::Error {
    let name = holder.and_then(|open| fs::read_to_string(format!("/proc/{}/comm", open.pid)).ok());
    io::Error::other(match name {
        Some(name) => format!("process {:?} {problem}", name.trim_end()),
        None => format!("a process {problem}"),
    })
}

/// Returns a name under which CRIU can create and remove a file without touching one of the user's.
pub(super) fn temporary_name(sandbox: &str, id: u64) -> String {
    format!(".deleted-{sandbox}-{id}")
}
