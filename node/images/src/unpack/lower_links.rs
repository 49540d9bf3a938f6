//! Resolves hard links to files of lower layers. Some tools write them, although a layer on its own
//! cannot hold them, so their targets are copied into a derived layer that is stacked above. No
//! link is followed out of a layer.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
};

use boss_guest::root_dir::open_in_root;
use rustix::{
    fs::{CWD, FileType, Mode, OFlags, Timespec, fgetxattr, flistxattr, fstat, openat},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use super::{
    Ownership, Unpacked, invalid,
    tree::{Attributes, Node, Tree},
};

pub(crate) const OPAQUE_XATTRS: [&str; 2] = ["trusted.overlay.opaque", "user.overlay.opaque"];
const XATTR_BYTES_MAX: usize = 64 * 1024;

/// A hard link whose target is not in its own layer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LowerLink {
    pub(super) path: PathBuf,
    pub(super) target: PathBuf,
}

/// Creates the top layer's hard links in `dir`, which must exist and be empty. `layers` is ordered
/// lowest first.
pub(crate) fn resolve_links(
    layers: &[PathBuf],
    links: &[LowerLink],
    dir: &Path,
    ownership: Ownership,
) -> io::Result<Unpacked> {
    let open = |layer: &PathBuf| {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Layer(openat(CWD, layer, flags, Mode::empty())?))
    };
    let layers: Vec<Layer> = layers.iter().map(open).collect::<io::Result<_>>()?;
    let Some((top, lower)) = layers.split_last() else {
        return Err(invalid("the image has no layers"));
    };
    let mut derived = DerivedLayer {
        layers: &layers,
        tree: Tree::open(dir, ownership)?,
        ownership,
        created_dirs: BTreeSet::new(),
        size_bytes: 0,
    };
    let mut copied = BTreeMap::<&Path, &Path>::new();
    for LowerLink { path, target } in links {
        if let Some(first) = copied.get(target.as_path()) {
            derived.link(path, first)?;
            continue;
        }
        let file = find(lower, target)?.ok_or_else(|| {
            let paths = (path.display(), target.display());
            invalid(format!("{} links to {}, which no layer below it has", paths.0, paths.1))
        })?;
        derived.copy(path, file)?;
        // The target must become the same inode, unless the layer has deleted it.
        if matches!(top.lookup(target)?, Lookup::Absent) {
            derived.link(target, path)?;
        }
        copied.insert(target, path);
    }
    let size_bytes = derived.size_bytes;
    derived.tree.finish()?;
    Ok(Unpacked { size_bytes, ..Unpacked::default() })
}

/// The derived layer under construction.
struct DerivedLayer<'l> {
    layers: &'l [Layer],
    tree: Tree,
    ownership: Ownership,
    created_dirs: BTreeSet<PathBuf>,
    size_bytes: u64,
}

impl DerivedLayer<'_> {
    fn copy(&mut self, path: &Path, file: OwnedFd) -> io::Result<()> {
        self.create_parents(path)?;
        let attributes = attributes(&file, self.ownership)?;
        self.size_bytes += self.tree.write_file(path, &mut File::from(file), &attributes)?;
        Ok(())
    }

    fn link(&mut self, path: &Path, first: &Path) -> io::Result<()> {
        self.create_parents(path)?;
        self.tree.hard_link(path, first).map(drop)
    }

    /// Creates the parents of `path` with the attributes visible below, since overlayfs shows those
    /// of the top layer.
    fn create_parents(&mut self, path: &Path) -> io::Result<()> {
        let ancestors: Vec<_> = path.ancestors().skip(1).collect();
        for dir in ancestors.into_iter().rev() {
            if !self.created_dirs.insert(dir.to_owned()) {
                continue;
            }
            let Some(existing) = find(self.layers, dir)? else { continue };
            let attributes = attributes(&existing, self.ownership)?;
            if dir.as_os_str().is_empty() {
                self.tree.set_root_attributes(&attributes)?;
            } else {
                self.tree.create(dir, &Node::Directory, &attributes)?;
            }
        }
        Ok(())
    }
}

/// Reads the attributes of an unpacked file or directory, for a copy of it.
pub(super) fn attributes(file: &OwnedFd, ownership: Ownership) -> io::Result<Attributes> {
    let stat = fstat(file)?;
    // Recorded owners are in an extended attribute, which is copied.
    let preserves_owners = ownership == Ownership::Preserved;
    let modified = Timespec { tv_sec: stat.st_mtime, tv_nsec: 0 };
    Ok(Attributes {
        uid: if preserves_owners { stat.st_uid } else { 0 },
        gid: if preserves_owners { stat.st_gid } else { 0 },
        mode: stat.st_mode & 0o7777,
        modified,
        xattrs: xattrs(file)?,
    })
}

struct Layer(OwnedFd);

/// The result of looking up a path in one layer.
enum Lookup {
    /// The layer has the path.
    Present(OwnedFd),
    /// The layer hides the path in lower layers.
    Hidden,
    Absent,
}

impl Layer {
    fn lookup(&self, path: &Path) -> io::Result<Lookup> {
        match self.open(path) {
            Ok(file) if is_whiteout(&file)? => return Ok(Lookup::Hidden),
            Ok(file) => return Ok(Lookup::Present(file)),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
            Err(error) => return Err(error.into()),
        }
        for ancestor in path.ancestors().skip(1) {
            match self.open(ancestor) {
                Ok(dir) if is_whiteout(&dir)? || is_opaque(&dir) => {
                    return Ok(Lookup::Hidden);
                }
                _ => {}
            }
        }
        Ok(Lookup::Absent)
    }

    fn open(&self, path: &Path) -> rustix::io::Result<OwnedFd> {
        // Open with `O_PATH` first: opening a device node of an image must have no effect.
        let handle = open_in_root(&self.0, path, OFlags::PATH | OFlags::NOFOLLOW)?;
        match FileType::from_raw_mode(fstat(&handle)?.st_mode) {
            FileType::RegularFile | FileType::Directory => {
                open_in_root(&self.0, path, OFlags::RDONLY | OFlags::NOFOLLOW)
            }
            _ => Ok(handle),
        }
    }
}

/// Opens the file that is visible at `path` through these layers.
fn find(layers: &[Layer], path: &Path) -> io::Result<Option<OwnedFd>> {
    for layer in layers.iter().rev() {
        match layer.lookup(path)? {
            Lookup::Present(file) => return Ok(Some(file)),
            Lookup::Hidden => return Ok(None),
            Lookup::Absent => {}
        }
    }
    Ok(None)
}

fn is_whiteout(file: &OwnedFd) -> io::Result<bool> {
    let stat = fstat(file)?;
    let kind = FileType::from_raw_mode(stat.st_mode);
    Ok(kind == FileType::CharacterDevice && stat.st_rdev == 0)
}

fn is_opaque(dir: &OwnedFd) -> bool {
    OPAQUE_XATTRS.iter().any(|name| fgetxattr(dir, *name, &mut [0_u8; 8][..]).is_ok())
}

pub(crate) fn xattrs(file: impl AsFd) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut names = vec![0; XATTR_BYTES_MAX];
    let length = match flistxattr(&file, &mut names[..]) {
        Err(Errno::NOTSUP) => 0,
        length => length?,
    };
    let mut entries = Vec::new();
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = vec![0; XATTR_BYTES_MAX];
        let length = fgetxattr(&file, name, &mut value[..])?;
        entries.push((name.to_vec(), value[..length].to_vec()));
    }
    Ok(entries)
}
