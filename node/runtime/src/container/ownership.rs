//! Moves the files of a container with `hostUsers: false` to another range of host IDs.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt, lchown},
    path::Path,
};

use boss_sandbox::container::ID_RANGE_SIZE;

/// Changes the owners below `root` from the range at `from` to that at `to`. It can be repeated
/// after an interruption. No container may use the files. Blocks.
pub(super) fn shift(root: &Path, from: u32, to: u32) -> io::Result<()> {
    let shifted = |id: u32| id.checked_sub(from).filter(|id| *id < ID_RANGE_SIZE).map(|id| id + to);
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = fs::symlink_metadata(&path)?;
        lchown(&path, shifted(metadata.uid()), shifted(metadata.gid()))?;
        if metadata.is_file() {
            // A change of owner clears setuid and setgid.
            fs::set_permissions(&path, metadata.permissions())?;
        } else if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        }
    }
    Ok(())
}
