//! Hard links to files of lower layers. Some tools write them, though a layer alone cannot have them: what they lead to is copied
//! into one more layer, which is stacked above. Follows no link out of a layer.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{
        CWD, FileType, Mode, OFlags, ResolveFlags, Timespec, fgetxattr, flistxattr, fstat, openat,
        openat2,
    },
    io::Errno,
};
use serde::{Deserialize, Serialize};

use super::{
    Ownership, Unpacked, invalid,
    tree::{Attributes, Node, Tree},
};

pub(super) const OPAQUE: [&str; 2] = ["trusted.overlay.opaque", "user.overlay.opaque"];
const XATTR_BYTES_MAX: usize = 64 * 1024;

/// A link whose file the layer does not have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::artifacts) struct Borrowed {
    pub(super) path: PathBuf,
    pub(super) target: PathBuf,
}

/// Makes the links of the last of these layers, lowest first, in `folder`, which is there and empty.
pub(in crate::artifacts) fn lend(
    layers: &[PathBuf],
    borrowed: &[Borrowed],
    folder: &Path,
    ownership: Ownership,
) -> io::Result<Unpacked> {
    let open = |layer: &PathBuf| {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Layer(openat(CWD, layer, flags, Mode::empty())?))
    };
    let layers: Vec<Layer> = layers.iter().map(open).collect::<io::Result<_>>()?;
    let Some((own, lower)) = layers.split_last() else { return Err(invalid("it has no layers")) };
    let mut lent = Lent {
        layers: &layers,
        tree: Tree::open(folder, ownership)?,
        ownership,
        folders: BTreeSet::new(),
        size_bytes: 0,
    };
    let mut made = BTreeMap::<&Path, &Path>::new();
    for Borrowed { path, target } in borrowed {
        if let Some(first) = made.get(target.as_path()) {
            lent.link(path, first)?;
            continue;
        }
        let file = find(lower, target)?.ok_or_else(|| {
            let named = (path.display(), target.display());
            invalid(format!("{} links to {}, which no layer below it has", named.0, named.1))
        })?;
        lent.copy(path, file)?;
        // The other name is the same file, unless the layer has deleted it.
        if matches!(own.look(target)?, Look::Nothing) {
            lent.link(target, path)?;
        }
        made.insert(target, path);
    }
    let size_bytes = lent.size_bytes;
    lent.tree.finish()?;
    Ok(Unpacked { size_bytes, ..Unpacked::default() })
}

/// The layer that is being made.
struct Lent<'l> {
    layers: &'l [Layer],
    tree: Tree,
    ownership: Ownership,
    folders: BTreeSet<PathBuf>,
    size_bytes: u64,
}

impl Lent<'_> {
    fn copy(&mut self, path: &Path, file: OwnedFd) -> io::Result<()> {
        self.make_folders(path)?;
        let attributes = attributes(&file, self.ownership)?;
        self.size_bytes += self.tree.write_file(path, &mut File::from(file), &attributes)?;
        Ok(())
    }

    fn link(&mut self, path: &Path, first: &Path) -> io::Result<()> {
        self.make_folders(path)?;
        self.tree.hard_link(path, first).map(drop)
    }

    /// The uppermost layer says what a folder is like, so they are made as they are seen below.
    fn make_folders(&mut self, path: &Path) -> io::Result<()> {
        let above: Vec<_> = path.ancestors().skip(1).collect();
        for folder in above.into_iter().rev() {
            if !self.folders.insert(folder.to_owned()) {
                continue;
            }
            let Some(seen) = find(self.layers, folder)? else { continue };
            let attributes = attributes(&seen, self.ownership)?;
            if folder.as_os_str().is_empty() {
                self.tree.describe_root(&attributes)?;
            } else {
                self.tree.make(folder, &Node::Folder, &attributes)?;
            }
        }
        Ok(())
    }
}

/// What an unpacked file or directory has, for a copy of it.
pub(super) fn attributes(file: &OwnedFd, ownership: Ownership) -> io::Result<Attributes> {
    let stat = fstat(file)?;
    // Recorded owners stand in an extended attribute, which is copied.
    let is_kept = ownership == Ownership::Kept;
    let modified = Timespec { tv_sec: stat.st_mtime, tv_nsec: 0 };
    Ok(Attributes {
        uid: if is_kept { stat.st_uid } else { 0 },
        gid: if is_kept { stat.st_gid } else { 0 },
        mode: stat.st_mode & 0o7777,
        modified,
        xattrs: xattrs(file)?,
    })
}

struct Layer(OwnedFd);

/// What a layer says of a path.
enum Look {
    /// It has it.
    Here(OwnedFd),
    /// It hides what lower layers have.
    Hidden,
    Nothing,
}

impl Layer {
    fn look(&self, path: &Path) -> io::Result<Look> {
        match self.open(path) {
            Ok(found) if is_whiteout(&found)? => return Ok(Look::Hidden),
            Ok(found) => return Ok(Look::Here(found)),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
            Err(error) => return Err(error.into()),
        }
        for folder in path.ancestors().skip(1) {
            match self.open(folder) {
                Ok(folder) if is_whiteout(&folder)? || is_opaque(&folder) => {
                    return Ok(Look::Hidden);
                }
                _ => {}
            }
        }
        Ok(Look::Nothing)
    }

    fn open(&self, path: &Path) -> rustix::io::Result<OwnedFd> {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        // A device of an image must do nothing when it is opened: first only its place.
        let place = openat2(
            &self.0,
            path,
            OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
            resolve,
        )?;
        match FileType::from_raw_mode(fstat(&place)?.st_mode) {
            FileType::RegularFile | FileType::Directory => {
                let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                openat2(&self.0, path, flags, Mode::empty(), resolve)
            }
            _ => Ok(place),
        }
    }
}

/// What is seen at `path` through all of these layers.
fn find(layers: &[Layer], path: &Path) -> io::Result<Option<OwnedFd>> {
    for layer in layers.iter().rev() {
        match layer.look(path)? {
            Look::Here(found) => return Ok(Some(found)),
            Look::Hidden => return Ok(None),
            Look::Nothing => {}
        }
    }
    Ok(None)
}

fn is_whiteout(file: &OwnedFd) -> io::Result<bool> {
    let stat = fstat(file)?;
    let kind = FileType::from_raw_mode(stat.st_mode);
    Ok(kind == FileType::CharacterDevice && stat.st_rdev == 0)
}

fn is_opaque(folder: &OwnedFd) -> bool {
    OPAQUE.iter().any(|name| fgetxattr(folder, *name, &mut [0_u8; 8][..]).is_ok())
}

fn xattrs(file: impl AsFd) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut names = vec![0; XATTR_BYTES_MAX];
    let length = match flistxattr(&file, &mut names[..]) {
        Err(Errno::NOTSUP) => 0,
        length => length?,
    };
    let mut found = Vec::new();
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = vec![0; XATTR_BYTES_MAX];
        let length = fgetxattr(&file, name, &mut value[..])?;
        value.truncate(length);
        found.push((name.to_vec(), value));
    }
    Ok(found)
}
