//! Takes a container's mounts out of its mount namespace, and attaches them where CRIU finds them.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{CWD, FileType, Mode, OFlags, ResolveFlags, fstat, open, openat2},
    mount::MountAttrFlags,
    thread::move_into_link_name_space,
};

use super::{
    Context,
    mounts::{self, Submounts},
    root,
};

/// Where the mounts are attached. Every host has it, every user can enter it, and CRIU does not
/// need what it hides.
const STAGE: &str = "/dev/shm";

/// Bind mounts of some paths of a container, without their submounts.
pub(crate) struct DetachedMounts(Vec<OwnedFd>);

impl DetachedMounts {
    /// Clones the paths in a mount namespace. This process must be single-threaded.
    pub(crate) fn clone_from<'a>(
        namespace: &File,
        paths: impl Iterator<Item = &'a Path>,
    ) -> io::Result<Self> {
        let own = File::open("/proc/self/ns/mnt")?;
        move_into_link_name_space(namespace.as_fd(), None)?;
        let clone = |path: &Path| {
            let flags = OFlags::PATH | OFlags::CLOEXEC;
            let opened = openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS);
            let cloned = opened.map_err(io::Error::from);
            cloned
                .and_then(|opened| mounts::clone_tree(opened, "", Submounts::Exclude))
                .context(format_args!("bind-mount {}", path.display()))
        };
        let cloned = paths.map(clone).collect::<io::Result<_>>();
        move_into_link_name_space(own.as_fd(), None)?;
        cloned.map(Self)
    }

    /// Returns one of the mounts.
    pub(crate) fn get(&self, index: usize) -> Option<&OwnedFd> {
        self.0.get(index)
    }

    /// Returns the path that a mount has after [`Self::attach`].
    pub(crate) fn path(index: usize) -> PathBuf {
        Path::new(STAGE).join(index.to_string())
    }

    /// Moves this process into a mount namespace of its own, and attaches all mounts there. The
    /// first is the container's root.
    pub(crate) fn attach(&self) -> io::Result<()> {
        let open_path = |path: &Path| open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
        root::unshare_mounts()?;
        root::stop_mount_propagation()?;
        let stage = mounts::create("tmpfs", &[("mode", "755")], MountAttrFlags::empty())?;
        mounts::attach(stage, open_path(Path::new(STAGE))?)?;
        for (index, mount) in self.0.iter().enumerate() {
            let path = Self::path(index);
            if FileType::from_raw_mode(fstat(mount)?.st_mode) == FileType::Directory {
                fs::create_dir(&path)?;
            } else {
                File::create(&path)?;
            }
            mounts::attach(mount, open_path(&path)?)?;
        }
        Ok(())
    }
}
