//! Creates files and directories. A file appears atomically, with its contents, owner and mode,
//! unless the request asks for a write in place.

use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    hash::{BuildHasher, RandomState},
    io::{self, ErrorKind, Read, Seek, SeekFrom, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown, lchown},
    path::{Path, PathBuf},
};

use prost::Message;
use rustix::{
    fs::{FallocateFlags, OFlags, fallocate},
    io::Errno,
};

use crate::{
    attributes,
    info::PERMISSION_BITS,
    messages::{Request, RequestBody, Start, read_frame},
    operations::check_regular,
    users::Owner,
};

const FILE_MODE: u32 = 0o644;
const DIRECTORY_MODE: u32 = 0o755;
/// The kernel's limit on symbolic links in a path.
const LINKS_MAX: usize = 40;
const TEMPORARY_PREFIX: &str = ".boss-write-";

/// A temporary path that is removed on drop.
pub(crate) struct Temporary(pub(crate) PathBuf);

impl Temporary {
    pub(crate) fn next_to(path: &Path) -> Self {
        Self::with_id(path, RandomState::new().hash_one(std::process::id()))
    }

    fn with_id(path: &Path, id: u64) -> Self {
        Self(path.with_file_name(format!("{TEMPORARY_PREFIX}{id:016x}")))
    }

    pub(crate) fn is_name(name: &OsStr) -> bool {
        name.as_encoded_bytes().starts_with(TEMPORARY_PREFIX.as_bytes())
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0).or_else(|_| fs::remove_dir_all(&self.0));
    }
}

/// Writes a file. If the write is suspended, returns the length of the contents that it has kept.
pub(crate) fn file(
    path: &Path,
    start: &Start,
    owner: Option<Owner>,
    mut input: impl Read,
) -> io::Result<Option<u64>> {
    let path = follow_links(path)?;
    if path.file_name().is_none() || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
        return Err(Errno::ISDIR.into());
    }
    let old = match fs::metadata(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        old => Some(old?),
    };
    match &old {
        // A rename would replace a file that the user may not write.
        Some(old) => check_regular(old).and_then(|()| open_existing(&path).map(drop))?,
        None => create_parents(&path, owner)?,
    }
    let (temporary, mut new) = open_temporary(&path, start)?;
    loop {
        match Request::decode(&*read_frame(&mut input)?)?.body {
            Some(RequestBody::Data(data)) => new.write_all(&data)?,
            Some(RequestBody::End(_)) => break,
            Some(RequestBody::Suspend(_)) if start.resume_id.is_some() => {
                let length = new.stream_position()?;
                if length > 0 {
                    std::mem::forget(temporary);
                }
                return Ok(Some(length));
            }
            Some(RequestBody::Start(_) | RequestBody::Suspend(_)) | None => {}
        }
    }
    install(&temporary, new, &path, old, start, owner).map(|()| None)
}

/// Creates the file that receives the contents, or opens the one that a suspended write has kept.
fn open_temporary(path: &Path, start: &Start) -> io::Result<(Temporary, File)> {
    let temporary =
        start.resume_id.map_or_else(|| Temporary::next_to(path), |id| Temporary::with_id(path, id));
    let length = start.resume_id.map_or(0, |_| start.offset);
    let mut options = File::options();
    options.read(true).write(true).create_new(length == 0).mode(0o600);
    let mut file =
        options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(&temporary.0)?;
    if length > 0 && file.seek(SeekFrom::End(0))? != length {
        return Err(io::Error::other("its temporary file has changed while the pod was paused"));
    }
    Ok((temporary, file))
}

/// Gives the complete contents their metadata and their path.
fn install(
    temporary: &Temporary,
    mut new: File,
    path: &Path,
    old: Option<fs::Metadata>,
    start: &Start,
    owner: Option<Owner>,
) -> io::Result<()> {
    attributes::replace(&new, &start.attribute_prefix, &start.attributes)?;
    if let Some(old) = old.as_ref().filter(|_| start.in_place) {
        let file = overwrite(path, &mut new)?;
        // A change of owner that changes nothing would still be reported to watchers.
        if let Some(Owner { uid, gid }) = owner
            && (uid, gid) != (old.uid(), old.gid())
        {
            fchown(&file, Some(uid), Some(gid))?;
        }
        if let Some(mode) = start.mode {
            file.set_permissions(Permissions::from_mode(mode & PERMISSION_BITS))?;
        }
        return attributes::replace(&file, &start.attribute_prefix, &start.attributes);
    }
    match (owner, &old) {
        (Some(Owner { uid, gid }), _) => fchown(&new, Some(uid), Some(gid))?,
        // Only root can keep another user's ownership.
        (None, Some(old)) => drop(fchown(&new, Some(old.uid()), Some(old.gid()))),
        (None, None) => {}
    }
    // New contents do not inherit set-user-ID and set-group-ID.
    let mode = start.mode.or(old.map(|old| old.mode() & 0o777)).unwrap_or(FILE_MODE);
    new.set_permissions(Permissions::from_mode(mode & PERMISSION_BITS))?;
    match fs::rename(&temporary.0, path) {
        // A mounted file, such as /etc/hosts, can only be written in place.
        Err(error) if error.kind() == ErrorKind::ResourceBusy => {
            overwrite(path, &mut new).map(drop)
        }
        renamed => renamed,
    }
}

/// Copies `contents` into an existing file, and returns that file.
fn overwrite(path: &Path, contents: &mut File) -> io::Result<File> {
    let mut file = open_existing(path)?;
    // Reserve the space where possible, so that a full disk leaves the old contents intact.
    let length = contents.metadata()?.len();
    if let Err(error @ (Errno::NOSPC | Errno::DQUOT)) =
        fallocate(&file, FallocateFlags::KEEP_SIZE, 0, length)
    {
        return Err(error.into());
    }
    contents.rewind()?;
    io::copy(contents, &mut file)?;
    file.set_len(length).map(|()| file)
}

fn open_existing(path: &Path) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, rustix::fs::Mode::empty())?.into())
}

/// Resolves a chain of links. A write replaces the final target, which need not exist, and keeps
/// the links.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { return Ok(path) };
        path.pop();
        path.push(target);
    }
    Err(Errno::LOOP.into())
}

pub(crate) fn directory(path: &Path, start: &Start, owner: Option<Owner>) -> io::Result<()> {
    if start.in_place && fs::symlink_metadata(path).is_ok_and(|old| old.is_dir()) {
        return set_access(path, start.mode, owner);
    }
    create_parents(path, owner)?;
    create(path, start.mode.unwrap_or(DIRECTORY_MODE), owner)
}

/// Creates the missing directories above `path`.
pub(crate) fn create_parents(path: &Path, owner: Option<Owner>) -> io::Result<()> {
    let is_missing = |ancestor: &&Path| {
        fs::metadata(ancestor).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    };
    let missing: Vec<&Path> = path.ancestors().skip(1).take_while(is_missing).collect();
    missing.iter().rev().try_for_each(|parent| match create(parent, DIRECTORY_MODE, owner) {
        // A concurrent write created it.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created,
    })
}

fn create(path: &Path, mode: u32, owner: Option<Owner>) -> io::Result<()> {
    fs::create_dir(path)?;
    set_access(path, Some(mode), owner).inspect_err(|_| drop(fs::remove_dir(path)))
}

fn set_access(path: &Path, mode: Option<u32>, owner: Option<Owner>) -> io::Result<()> {
    owner.map_or(Ok(()), |Owner { uid, gid }| lchown(path, Some(uid), Some(gid)))?;
    let permissions = mode.map(|mode| Permissions::from_mode(mode & PERMISSION_BITS));
    permissions.map_or(Ok(()), |permissions| fs::set_permissions(path, permissions))
}
