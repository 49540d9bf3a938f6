//! Makes a directory tree durable, file by file.
//!
//! `syncfs` would also wait for the dirty pages of every pod on the file system, which cgroup v2
//! writes back no faster than that pod's disk limit allows.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    path::Path,
};

use nix::libc;
use rustix::fs::{Mode, OFlags, open, syncfs};

/// Syncs `root`, what is below it, and its entry in its parent. A missing `root` is ignored.
/// Blocks.
pub fn sync_tree(root: &Path) -> io::Result<()> {
    sync_changed_since(root, i64::MIN)
}

/// Like [`sync_tree`], but skips what has not changed since this Unix time in seconds.
pub fn sync_changed_since(root: &Path, since: i64) -> io::Result<()> {
    let parent = match File::open(root.parent().unwrap_or(root)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    // With all writes started first, one journal commit covers most files.
    let synced =
        walk(root, since, start_writeback).and_then(|()| walk(root, since, File::sync_all));
    match synced {
        Ok(()) => parent.sync_all(),
        // An agent that is not root cannot open every file, and a path can exceed PATH_MAX.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidFilename
            ) =>
        {
            Ok(syncfs(parent)?)
        }
        Err(error) => Err(error),
    }
}

/// Starts writing the dirty pages below `root`, so that a later sync has less to wait for. Blocks.
pub fn start_tree_writeback(root: &Path) {
    // The sync reports errors.
    let _ = walk(root, i64::MIN, start_writeback);
}

/// Visits regular files and directories. Other entries become durable with their directory.
fn walk(root: &Path, since: i64, visit: fn(&File) -> io::Result<()>) -> io::Result<()> {
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let mut step = || {
            let metadata = fs::symlink_metadata(&path)?;
            if metadata.is_dir() {
                for entry in fs::read_dir(&path)? {
                    pending.push(entry?.path());
                }
            }
            if !(metadata.is_dir() || metadata.is_file()) || metadata.ctime() < since {
                return Ok(());
            }
            // A pod that shares a volume can replace the file with a link or a FIFO meanwhile.
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            visit(&open(&path, flags, Mode::empty())?.into())
        };
        match step() {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

#[expect(unsafe_code, reason = "neither rustix nor nix has sync_file_range")]
#[expect(clippy::unnecessary_wraps, reason = "`walk` requires this signature")]
fn start_writeback(file: &File) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the call accesses no memory. The fsync that follows
    // reports write errors.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use rustix::fs::{CWD, FileType, mknodat};

    use super::*;

    #[test]
    fn only_the_files_and_directories_of_the_tree_are_synced() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("tree");
        fs::create_dir_all(root.join("a/b")).unwrap();
        fs::write(dir.path().join("outside"), "other").unwrap();
        symlink(dir.path(), root.join("link")).unwrap();
        mknodat(CWD, root.join("fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();
        let reject_files = |file: &File| {
            if file.metadata()?.is_dir() { Ok(()) } else { Err(io::Error::other("a file")) }
        };
        walk(&root, i64::MIN, reject_files).unwrap();
        fs::write(root.join("a/b/file"), "data").unwrap();
        walk(&root, i64::MIN, reject_files).unwrap_err();
        walk(&root, i64::MAX, reject_files).unwrap();
        sync_tree(&root).unwrap();
        sync_tree(&root.join("missing/too")).unwrap();
    }
}
