//! Initializes volumes from the image, as Docker does. An empty volume is populated from the
//! directory that it hides, and a path that the image declares with `VOLUME` stays writable under a
//! read-only root.
//!
//! This runs after the host's files have become unreachable and before anything else is mounted, so
//! no symlink can lead out of the image.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, Metadata, Permissions},
    io,
    os::{
        fd::OwnedFd,
        unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown, symlink},
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{
        AtFlags, CWD, FlockOperation, Timespec, Timestamps, XattrFlags, flock, fstat, getxattr,
        listxattr, lsetxattr, utimensat,
    },
    io::Errno,
    process::{chdir, fchdir},
};

use super::{
    Context, Mount, RootFs,
    mounts::{self, Submounts},
    root_dir::{Kind, RootDir, is_normalized},
};

/// The directory that files are copied to first, so that an interrupted copy is not mistaken for
/// the volume's data.
const STAGING: &str = ".boss-populating";
/// The extended attributes that are copied. The others belong to the host.
const XATTR_PREFIXES: [&[u8]; 3] = [b"user.", b"system.posix_acl_", b"security.capability"];
/// The kernel's limit for one value, and for the list of names.
const XATTR_BYTES_MAX: usize = 64 * 1024;

/// Returns a writable mount of each volume to populate, with its target. The container's own mount
/// may be read-only.
pub(super) fn mounts_to_populate(
    root: &RootFs,
    clone_mount: impl Fn(&Mount) -> io::Result<OwnedFd>,
) -> io::Result<Vec<(OwnedFd, &Path)>> {
    let specs = root.mounts.iter().filter(|mount| mount.populate);
    specs
        .map(|spec| Ok((clone_mount(&Mount { read_only: false, ..spec.clone() })?, &*spec.target)))
        .collect()
}

/// Populates volumes and sets up those that the image declares. This process's root must be the
/// image.
pub(super) fn prepare(
    root_dir: &RootDir,
    root: &RootFs,
    populated: &[(OwnedFd, &Path)],
    is_read_only: bool,
) -> io::Result<()> {
    populate_all(populated)?;
    let is_mounted = |path: &Path| root.mounts.iter().any(|mount| path.starts_with(&mount.target));
    for path in root.volumes.iter().filter(|path| is_normalized(path) && !is_mounted(path)) {
        create_image_volume(root_dir, path, is_read_only)
            .context(format_args!("create the image's volume {}", path.display()))?;
    }
    Ok(())
}

/// Populates each volume from its target path in this process's root.
pub(super) fn populate_all(populated: &[(OwnedFd, &Path)]) -> io::Result<()> {
    for (volume, target) in populated {
        fchdir(volume)?;
        populate(target)
            .context(format_args!("populate the volume at {} from the image", target.display()))?;
        chdir("/")?;
    }
    Ok(())
}

/// Bind-mounts the directory on itself. Its files stay in the container's writable layer and count
/// towards its disk limit.
fn create_image_volume(root_dir: &RootDir, path: &Path, is_read_only: bool) -> io::Result<()> {
    let mount_point = match root_dir.find_or_create(path, Kind::Directory) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(()),
        result => result?,
    };
    let identity = |file: &OwnedFd| fstat(file).map(|stat| (stat.st_dev, stat.st_ino));
    // An image must not undo the read-only root by declaring all of it a volume.
    if is_read_only && identity(&mount_point)? != identity(&root_dir.find(Path::new("/"))?)? {
        mounts::attach(mounts::clone_tree(&mount_point, "", Submounts::Include)?, &mount_point)?;
    }
    Ok(())
}

/// Copies the contents of `source` into the volume, which must be the working directory. Does
/// nothing unless the volume is empty and `source` is a directory.
fn populate(source: &Path) -> io::Result<()> {
    let Some(metadata) = fs::metadata(source).ok().filter(Metadata::is_dir) else { return Ok(()) };
    let volume = Path::new(".");
    let is_empty = || {
        Ok::<_, io::Error>(
            fs::read_dir(volume)?.flatten().all(|entry| entry.file_name() == STAGING),
        )
    };
    if !is_empty()? {
        return Ok(());
    }
    // Other containers may be starting with the same volume.
    let lock = fs::File::open(volume)?;
    flock(&lock, FlockOperation::LockExclusive)?;
    if !is_empty()? {
        return Ok(());
    }
    let staging = Path::new(STAGING);
    if staging.symlink_metadata().is_ok() {
        fs::remove_dir_all(staging)?;
    }
    copy_tree(source, staging)?;
    for entry in fs::read_dir(staging)?.collect::<io::Result<Vec<_>>>()? {
        fs::rename(entry.path(), entry.file_name())?;
    }
    fs::remove_dir(staging)?;
    copy_attributes(source, &metadata, volume)
}

/// Copies directories, files, hard links and symlinks, which are not followed. Leaves out devices, sockets and pipes.
fn copy_tree(source: &Path, target: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(target)?;
    copy_below(source, target)
}

/// Copies the files, owner and mode of a directory that nothing uses into an empty one.
pub fn copy_contents(source: &Path, target: &Path) -> io::Result<()> {
    copy_below(source, target)?;
    copy_attributes(source, &fs::metadata(source)?, target)
}

fn copy_below(source: &Path, target: &Path) -> io::Result<()> {
    let mut pending = vec![(source.to_owned(), target.to_owned())];
    let mut directories = Vec::new();
    let mut linked = BTreeMap::<(u64, u64), PathBuf>::new();
    while let Some((source, target)) = pending.pop() {
        for entry in fs::read_dir(source)? {
            let entry = entry?;
            let metadata = match entry.metadata() {
                // overlayfs lists the whiteouts of a directory that only one layer has.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            let copy = target.join(entry.file_name());
            if metadata.is_dir() {
                DirBuilder::new().mode(0o700).create(&copy)?;
                pending.push((entry.path(), copy.clone()));
                directories.push((entry.path(), metadata, copy));
            } else if metadata.is_symlink() {
                symlink(fs::read_link(entry.path())?, &copy)?;
                copy_attributes(&entry.path(), &metadata, &copy)?;
            } else if let Some(first) = linked.get(&(metadata.dev(), metadata.ino())) {
                fs::hard_link(first, &copy)?;
            } else if metadata.is_file() {
                fs::copy(entry.path(), &copy)?;
                copy_attributes(&entry.path(), &metadata, &copy)?;
                linked.extend(
                    (metadata.nlink() > 1).then(|| ((metadata.dev(), metadata.ino()), copy)),
                );
            }
        }
    }
    // Do this last, because creating files in a directory changes its mtime.
    directories
        .iter()
        .try_for_each(|(source, metadata, copy)| copy_attributes(source, metadata, copy))
}

fn copy_attributes(source: &Path, metadata: &Metadata, path: &Path) -> io::Result<()> {
    match lchown(path, Some(metadata.uid()), Some(metadata.gid())) {
        // The user namespace of a rootless agent may not map this owner.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
        changed => changed?,
    }
    if !metadata.is_symlink() {
        // Set these after the owner, because a chown clears capabilities, setuid and setgid.
        copy_xattrs(source, path)?;
        fs::set_permissions(path, Permissions::from_mode(metadata.mode() & 0o7777))?;
    }
    let modified = Timespec { tv_sec: metadata.mtime(), tv_nsec: metadata.mtime_nsec() };
    let times = Timestamps { last_access: modified, last_modification: modified };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

fn copy_xattrs(source: &Path, target: &Path) -> io::Result<()> {
    let mut buffer = vec![0_u8; XATTR_BYTES_MAX];
    let length = listxattr(source, &mut buffer[..]).unwrap_or(0);
    let names = buffer[..length].to_vec();
    let is_copied = |name: &&[u8]| XATTR_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    for name in names.split(|byte| *byte == 0).filter(is_copied) {
        let copied = getxattr(source, name, &mut buffer[..])
            .and_then(|length| lsetxattr(target, name, &buffer[..length], XattrFlags::empty()));
        match copied {
            // The volume's file system or the user namespace does not allow this attribute.
            Err(Errno::NOTSUP | Errno::PERM | Errno::ACCESS | Errno::INVAL | Errno::OVERFLOW) => {}
            copied => copied?,
        }
    }
    Ok(())
}
