//! The open files of an SFTP session, and the requests of the base protocol.

use std::{
    collections::HashMap,
    fs::{self, DirBuilder, File, ReadDir},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, FileExt, symlink},
    path::{Path, PathBuf},
};

use russh_sftp::protocol::{self, Attrs, Data, Name, OpenFlags, Packet, SftpHandle, StatusCode};
use rustix::{
    fs::{Mode, OFlags, PROC_SUPER_MAGIC, fstatfs},
    io::Errno,
};

use super::{attributes, extensions};
use crate::{info::PERMISSION_BITS, operations::check_regular, path_to_string, users::Users};

/// The maximum number of open files and directories. The server runs outside the pod's limits.
pub(super) const HANDLES_MAX: usize = 256;
/// The maximum data in one packet, which OpenSSH limits to 256 KiB with its header.
pub(super) const TRANSFER_BYTES_MAX: u32 = 255 * 1024;
const ENTRIES_PER_RESPONSE: usize = 100;

pub(super) struct Session<'a> {
    directory: &'a Path,
    users: &'a Users,
    handles: HashMap<SftpHandle, Handle>,
    handles_opened: u64,
}

enum Handle {
    File(File),
    Directory(ReadDir),
}

impl<'a> Session<'a> {
    pub(super) fn new(directory: &'a Path, users: &'a Users) -> Self {
        Self { directory, users, handles: HashMap::new(), handles_opened: 0 }
    }

    /// Performs a request and returns its response.
    pub(super) fn handle(&mut self, request: Packet) -> io::Result<Packet> {
        let id = request.get_request_id();
        let attrs =
            |metadata: fs::Metadata| Packet::Attrs(Attrs { id, attrs: attributes::of(&metadata) });
        let name = |path: PathBuf| {
            Packet::Name(Name { id, files: vec![protocol::File::dummy(path_to_string(&path))] })
        };
        match request {
            Packet::Init(_) => Ok(extensions::version()),
            Packet::Open(request) => {
                let path = self.path(&request.filename)?;
                let mode = request.attrs.permissions.unwrap_or(0o666);
                self.insert(id, || open(&path, request.pflags, mode).map(Handle::File))
            }
            Packet::OpenDir(request) => {
                let path = self.path(&request.path)?;
                self.insert(id, || fs::read_dir(path).map(Handle::Directory))
            }
            Packet::Read(request) => self.read(&request),
            Packet::ReadDir(request) => self.read_directory(id, &request.handle),
            Packet::Stat(request) => fs::metadata(self.path(&request.path)?).map(attrs),
            Packet::Lstat(request) => fs::symlink_metadata(self.path(&request.path)?).map(attrs),
            Packet::Fstat(request) => self.file(&request.handle)?.metadata().map(attrs),
            Packet::RealPath(request) => real_path(&self.path(&request.path)?).map(name),
            Packet::ReadLink(request) => fs::read_link(self.path(&request.path)?).map(name),
            Packet::Extended(request) => extensions::handle(self, request),
            request => self.modify(request).map(|()| Packet::error(id, StatusCode::Ok)),
        }
    }

    /// Performs a request whose response is only a status.
    fn modify(&mut self, request: Packet) -> io::Result<()> {
        match request {
            Packet::Close(request) => {
                Ok(self.handles.remove(&request.handle).map(drop).ok_or(Errno::BADF)?)
            }
            Packet::Write(request) => {
                self.file(&request.handle)?.write_all_at(&request.data, request.offset)
            }
            Packet::SetStat(request) => {
                attributes::set_on_path(&self.path(&request.path)?, &request.attrs)
            }
            Packet::FSetStat(request) => {
                attributes::set_on_file(self.file(&request.handle)?, &request.attrs)
            }
            Packet::Remove(request) => fs::remove_file(self.path(&request.filename)?),
            Packet::RmDir(request) => fs::remove_dir(self.path(&request.path)?),
            Packet::MkDir(request) => {
                let mode = request.attrs.permissions.unwrap_or(0o777) & PERMISSION_BITS;
                DirBuilder::new().mode(mode).create(self.path(&request.path)?)
            }
            Packet::Rename(request) => {
                let destination = self.path(&request.newpath)?;
                if fs::symlink_metadata(&destination).is_ok() {
                    return Err(Errno::EXIST.into());
                }
                fs::rename(self.path(&request.oldpath)?, destination)
            }
            // OpenSSH sends the two paths in the opposite order, and other clients follow it.
            Packet::Symlink(request) => symlink(&request.linkpath, self.path(&request.targetpath)?),
            _ => Err(ErrorKind::Unsupported.into()),
        }
    }

    pub(super) fn path(&self, path: &str) -> io::Result<PathBuf> {
        // The decoder has replaced invalid bytes, so different names could refer to one file.
        if path.contains(char::REPLACEMENT_CHARACTER) {
            return Err(io::Error::other("the name is not valid UTF-8: use rsync or tar"));
        }
        Ok(self.directory.join(path))
    }

    pub(super) fn file(&self, handle: &SftpHandle) -> io::Result<&File> {
        match self.handles.get(handle) {
            Some(Handle::File(file)) => Ok(file),
            _ => Err(Errno::BADF.into()),
        }
    }

    fn insert(&mut self, id: u32, open: impl FnOnce() -> io::Result<Handle>) -> io::Result<Packet> {
        if self.handles.len() == HANDLES_MAX {
            return Err(Errno::MFILE.into());
        }
        self.handles_opened += 1;
        let handle = SftpHandle::from(self.handles_opened.to_string());
        self.handles.insert(handle.clone(), open()?);
        Ok(Packet::Handle(protocol::Handle { id, handle }))
    }

    fn read(&self, request: &protocol::Read) -> io::Result<Packet> {
        let mut data = vec![0; request.len.min(TRANSFER_BYTES_MAX) as usize];
        let length = self.file(&request.handle)?.read_at(&mut data, request.offset)?;
        if length == 0 && request.len > 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        data.truncate(length);
        Ok(Packet::Data(Data { id: request.id, data }))
    }

    fn read_directory(&mut self, id: u32, handle: &SftpHandle) -> io::Result<Packet> {
        let Some(Handle::Directory(entries)) = self.handles.get_mut(handle) else {
            return Err(Errno::BADF.into());
        };
        let mut files = Vec::new();
        while files.len() < ENTRIES_PER_RESPONSE
            && let Some(entry) = entries.next().transpose()?
        {
            match entry.metadata() {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                metadata => {
                    files.push(attributes::entry(&entry.file_name(), &metadata?, self.users))
                }
            }
        }
        if files.is_empty() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(Packet::Name(Name { id, files }))
    }
}

/// Opens a regular file. A named pipe or a device could block forever.
pub(super) fn open(path: &Path, requested: OpenFlags, mode: u32) -> io::Result<File> {
    if let Ok(metadata) = fs::metadata(path) {
        check_regular(&metadata)?;
    }
    let is_write = requested.contains(OpenFlags::WRITE);
    let mut flags = match (requested.contains(OpenFlags::READ), is_write) {
        (true, true) => OFlags::RDWR,
        (false, true) => OFlags::WRONLY,
        (_, false) => OFlags::RDONLY,
    };
    flags |= OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    flags.set(OFlags::APPEND, requested.contains(OpenFlags::APPEND));
    flags.set(OFlags::CREATE, requested.contains(OpenFlags::CREATE));
    flags.set(OFlags::TRUNC, requested.contains(OpenFlags::TRUNCATE));
    flags.set(OFlags::EXCL, requested.contains(OpenFlags::EXCLUDE));
    let file =
        File::from(rustix::fs::open(path, flags, Mode::from_raw_mode(mode & PERMISSION_BITS))?);
    check_regular(&file.metadata()?)?;
    // Files in /proc would refer to this process and its namespaces, not to the container's.
    if is_write && fstatfs(&file)?.f_type == PROC_SUPER_MAGIC {
        return Err(Errno::ACCESS.into());
    }
    Ok(file)
}

/// Resolves a path whose last component need not exist, as `scp -r` expects for its destination.
fn real_path(path: &Path) -> io::Result<PathBuf> {
    match (fs::canonicalize(path), path.parent(), path.file_name()) {
        (Err(error), Some(parent), Some(name)) if error.kind() == ErrorKind::NotFound => {
            Ok(fs::canonicalize(parent)?.join(name))
        }
        (resolved, ..) => resolved,
    }
}
