//! Gives the deleted files of a checkpoint paths at which CRIU can restore them. The field numbers
//! are those of its `images/*.proto`.
//!
//! CRIU creates such a file at its former path, opens it and removes it. If a directory has taken
//! that path, CRIU opens and removes that one instead, or fails if it is not empty.

use std::{collections::BTreeMap, io, os::unix::ffi::OsStrExt, path::Path};

use rustix::{fs::FileType, io::Errno};

use super::{
    container_view::{Root, temporary_name},
    open_files::{NAME, REGULAR_FILE, path},
    protobuf::{edit_image, read_image},
};

/// The fields of `reg_file_entry`.
const ID: u32 = 1;
const MODE: u32 = 10;
/// The fields of `remap_file_path_entry`. CRIU calls a deleted file a ghost.
const FILE_ID: u32 = 1;
const GHOST_ID: u32 = 2;
const REMAP_TYPE: u32 = 3;
const GHOST: u64 = 1;
/// The longest file name to which CRIU can add its suffixes.
const NAME_BYTES_MAX: usize = 230;

/// Changes the images in `dir` to fit the files in `root`. It can be repeated. `sandbox` keeps apart
/// the names that the forks of one pod use on a shared volume.
pub(in crate::monitor) fn relocate(dir: &Path, root: &Root<'_>, sandbox: &str) -> io::Result<()> {
    let remaps = match read_image(&dir.join("remap-fpath.img")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read?,
    };
    let ghosts: BTreeMap<u64, u64> = remaps
        .iter()
        .filter(|remap| remap.number(REMAP_TYPE) == GHOST)
        .map(|remap| (remap.number(FILE_ID), remap.number(GHOST_ID)))
        .collect();
    edit_image(&dir.join("files.img"), |files| {
        files.iter_mut().try_for_each(|file| {
            file.edit(REGULAR_FILE, |file| {
                let Some(ghost) = ghosts.get(&file.number(ID)) else { return Ok(()) };
                let former = path(file, NAME);
                let kind = FileType::from_raw_mode(file.number(MODE) as u32);
                if kind == FileType::Directory || is_obstructed(root, former) {
                    let new =
                        root.surviving_directory(former).join(temporary_name(sandbox, *ghost));
                    file.set_text(NAME, new.as_os_str().as_bytes());
                }
                Ok(())
            })
        })
    })
}

/// Whether CRIU cannot create a file next to this path. It does cope with missing directories.
fn is_obstructed(root: &Root<'_>, file: &Path) -> bool {
    let parent = file.parent().map(|parent| root.directory(parent));
    matches!(parent, Some(Err(Errno::NOTDIR | Errno::LOOP)))
        || file.file_name().is_some_and(|name| name.len() > NAME_BYTES_MAX)
}
