//! Saves the emptyDir volumes of a checkpoint that the restored pod would lack, and restores them.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::{Path, PathBuf},
    process::Command,
};

use rustix::{
    fs::{Stat, fstat, lstat},
    process::{Gid, Uid, fchdir},
    thread::{move_into_link_name_space, set_thread_res_gid, set_thread_res_uid},
};

use super::{control::Server, criu};
use crate::{checkpoint::Checkpoint, container};

/// One volume of a container.
pub(super) struct Volume<'a> {
    /// Its position among the checkpoint's external mounts.
    pub(super) index: usize,
    pub(super) mount: &'a OwnedFd,
    /// The container's user namespace, in which the owners of the files are meaningful.
    pub(super) users: Option<&'a File>,
}

impl Volume<'_> {
    /// Writes the archive, and returns its size. The container must be frozen.
    pub(super) fn save(&self, checkpoint: &Checkpoint, server: &mut Server) -> io::Result<u64> {
        let mut tar = tar();
        tar.args(["--create", "--sparse", "--warning=no-file-ignored", "."]);
        tar.stdout(File::create(self.archive(checkpoint))?);
        self.run(tar, &[], server)?;
        Ok(self.archive(checkpoint).metadata()?.len())
    }

    /// Extracts the archive, if the checkpoint has one. No container may use the volume.
    /// `groups` are the files for joining the container's cgroups: memory counts toward the cgroup
    /// of the process that writes it. `mounts` are all of the container's.
    pub(super) fn restore(
        &self,
        checkpoint: &Checkpoint,
        mounts: &[&OwnedFd],
        groups: &[File],
        server: &mut Server,
    ) -> io::Result<()> {
        let archive = match File::open(self.archive(checkpoint)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened?,
        };
        let mounted = mounts.iter().map(fstat).collect::<Result<Vec<_>, _>>()?;
        remove_files(format!("/proc/self/fd/{}", self.mount.as_raw_fd()).into(), &mounted)?;
        let mut tar = tar();
        tar.args(["--extract", "--overwrite", "--same-owner", "--same-permissions"]).stdin(archive);
        self.run(tar, groups, server)
    }

    fn archive(&self, checkpoint: &Checkpoint) -> PathBuf {
        checkpoint.dir().join(format!("volume-{}.tar", self.index))
    }

    fn run(&self, tar: Command, groups: &[File], server: &mut Server) -> io::Result<()> {
        let mount = self.mount.try_clone()?;
        let users = self.users.map(File::try_clone).transpose()?;
        let groups = groups.iter().map(File::try_clone).collect::<io::Result<Vec<_>>>()?;
        criu::run(tar, server, move || {
            container::join_cgroups(&groups)?;
            fchdir(&mount)?;
            if let Some(users) = &users {
                move_into_link_name_space(users.as_fd(), None)?;
                set_thread_res_gid(Gid::ROOT, Gid::ROOT, Gid::ROOT)?;
                set_thread_res_uid(Uid::ROOT, Uid::ROOT, Uid::ROOT)?;
            }
            Ok(())
        })
    }
}

fn tar() -> Command {
    let mut tar = criu::host_command(Path::new("tar"));
    tar.args(["--file=-", "--format=posix", "--numeric-owner", "--xattrs", "--xattrs-include=*"]);
    tar
}

/// Removes what an init container has written, so that tar cannot follow a symbolic link out of the
/// volume. Directories stay, because they may be mounted as subPaths, and so do the `mounted` files.
fn remove_files(root: PathBuf, mounted: &[Stat]) -> io::Result<()> {
    let is_mounted = |file: Stat| {
        mounted.iter().any(|mount| (mount.st_dev, mount.st_ino) == (file.st_dev, file.st_ino))
    };
    let mut pending = vec![root];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                pending.push(entry.path());
            } else if !is_mounted(lstat(entry.path())?) {
                fs::remove_file(entry.path())?;
            }
        }
    }
    Ok(())
}
