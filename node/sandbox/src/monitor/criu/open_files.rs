//! Makes the open files of a new checkpoint independent of later changes to volumes, and refuses
//! those that could not be opened again. The field numbers are those of CRIU's `images/*.proto`.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use nix::libc;
use rustix::fs::{OFlags, fstat};

use super::{
    container_view::{Root, descriptors, refusal},
    protobuf::{Message, edit_image},
};

/// The fields of `file_entry`.
pub(super) const REGULAR_FILE: u32 = 3;
const INOTIFY: u32 = 13;
/// The fields of `reg_file_entry`.
const FLAGS: u32 = 2;
pub(super) const NAME: u32 = 6;
const SIZE: u32 = 8;
/// The fields that lead from `inotify_file_entry` to the path of a watch.
const WATCH: u32 = 5;
const HANDLE: u32 = 7;
const HANDLE_PATH: u32 = 4;
/// The name under which CRIU links a deleted file that has another hard link.
const TEMPORARY_LINK: &[u8] = b"link_remap.";
/// The link to the current version of a ConfigMap, Secret or projected volume.
pub(in crate::monitor) const CURRENT_VERSION: &str = "..data";

/// The directories of a container whose files are not in its checkpoint or its writable layer.
#[derive(Default)]
pub(in crate::monitor) struct Volumes {
    /// The current version of each volume that has versions. Their names differ between pods.
    pub(in crate::monitor) versions: Vec<PathBuf>,
    /// The volumes that a copy of the container would share with it.
    pub(in crate::monitor) shared: Vec<PathBuf>,
    /// Whether CRIU saves `/dev/shm`, and with it the temporary links there.
    pub(in crate::monitor) saves_shared_memory: bool,
    /// The container's processes, for naming the one that is refused.
    pub(in crate::monitor) pids: BTreeSet<u32>,
}

impl Volumes {
    /// Changes the images in `dir`.
    pub(in crate::monitor) fn adapt_open_files(
        &self,
        dir: &Path,
        root: &Root<'_>,
    ) -> io::Result<()> {
        edit_image(&dir.join("files.img"), |files| {
            files.iter_mut().try_for_each(|file| self.adapt(file, root))
        })
    }

    fn adapt(&self, file: &mut Message, root: &Root<'_>) -> io::Result<()> {
        file.edit(REGULAR_FILE, |file| {
            self.check(path(file, NAME), file.number(FLAGS) as libc::c_int)?;
            // Others may write to a volume, just as they may while a process is only frozen.
            file.set_numbers(SIZE, &[]);
            self.follow_version(file, NAME)
        })?;
        file.edit(INOTIFY, |inotify| {
            let mut watched = BTreeSet::new();
            inotify.edit(WATCH, |watch| {
                watch.edit(HANDLE, |handle| {
                    self.check_watch(path(handle, HANDLE_PATH), root, &mut watched)?;
                    self.follow_version(handle, HANDLE_PATH)
                })
            })
        })
    }

    fn follow_version(&self, message: &mut Message, field: u32) -> io::Result<()> {
        let saved = path(message, field);
        let followed = self.versions.iter().find_map(|version| {
            Some(version.with_file_name(CURRENT_VERSION).join(saved.strip_prefix(version).ok()?))
        });
        if let Some(followed) = followed {
            message.set_text(field, followed.as_os_str().as_bytes());
        }
        Ok(())
    }

    /// CRIU follows a symbolic link when it restores a watch on one. That fails if the link is broken,
    /// or leads to one of the files that are already `watched`.
    fn check_watch(
        &self,
        path: &Path,
        root: &Root<'_>,
        watched: &mut BTreeSet<(u64, u64)>,
    ) -> io::Result<()> {
        let file = root.open(path, OFlags::PATH).and_then(fstat);
        if file.is_ok_and(|file| watched.insert((file.st_dev, file.st_ino))) {
            return Ok(());
        }
        let holder =
            descriptors(&self.pids).find(|open| open.target.ends_with("anon_inode:inotify"));
        let problem = format_args!(
            "watches {path:?} through a symbolic link that cannot be restored: end it"
        );
        Err(refusal(holder.as_ref(), problem))
    }

    fn check(&self, path: &Path, flags: libc::c_int) -> io::Result<()> {
        let is_link =
            path.file_name().is_some_and(|name| name.as_bytes().starts_with(TEMPORARY_LINK));
        let dir = path.parent().unwrap_or(path);
        if is_link && !(self.saves_shared_memory && path.starts_with("/dev/shm")) {
            let holder = descriptors(&self.pids).find(|open| {
                open.target.parent() == Some(dir)
                    && open.target.as_os_str().as_bytes().ends_with(b" (deleted)")
            });
            return Err(refusal(
                holder.as_ref(),
                format_args!(
                    "has a deleted file of {dir:?} open that has another hard link: close it"
                ),
            ));
        }
        // A database would be corrupted by a process that remembers an earlier state of it.
        let overwrites = flags & libc::O_ACCMODE != libc::O_RDONLY && flags & libc::O_APPEND == 0;
        if overwrites && self.shared.iter().any(|volume| path.starts_with(volume)) {
            let holder = descriptors(&self.pids).find(|open| open.target == path);
            return Err(refusal(
                holder.as_ref(),
                format_args!(
                    "has {path:?} open for writing, on a volume that the snapshot does not \
                 include: close the file, or leave out the memory"
                ),
            ));
        }
        Ok(())
    }
}

pub(super) fn path(message: &Message, field: u32) -> &Path {
    Path::new(OsStr::from_bytes(message.text(field)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_a_restore_cannot_open_safely_are_refused() {
        let shared = vec!["/claim".into()];
        let volumes = Volumes { shared, saves_shared_memory: true, ..Volumes::default() };
        for (path, flags, is_accepted) in [
            ("/claim/data.db", libc::O_RDWR, false),
            ("/claim/data.db", libc::O_RDONLY, true),
            ("/claim/log", libc::O_WRONLY | libc::O_APPEND, true),
            ("/claims/data.db", libc::O_RDWR, true),
            ("/dev/shm/link_remap.7", libc::O_RDWR, true),
            ("/home/link_remap.7", libc::O_RDONLY, false),
        ] {
            assert_eq!(volumes.check(Path::new(path), flags).is_ok(), is_accepted, "{path}");
        }
    }
}
