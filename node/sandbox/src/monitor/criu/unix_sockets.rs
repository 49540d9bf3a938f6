//! Makes the Unix sockets of a new checkpoint follow their files, and refuses those that could not
//! be bound again. The field numbers are those of CRIU's `images/*.proto`.
//!
//! CRIU records the address that a socket was bound to, wherever its file is by now. To restore the
//! socket, it removes any socket file at that address and binds there.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs, io,
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
};

use nix::libc;
use rustix::{
    fs::{AtFlags, Dir, FileType, OFlags, Stat, fstat, statat},
    io::Errno,
    process::{PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open},
};

use super::{
    container_view::{Descriptor, Root, descriptors, refusal, temporary_name},
    open_files::path,
    protobuf::{Message, edit_image},
};

/// The field of `file_entry` with a Unix socket.
const UNIX_SOCKET: u32 = 16;
/// The fields of `unix_sk_entry`.
const INODE: u32 = 2;
const TYPE: u32 = 3;
const STATE: u32 = 4;
const CRIU_FLAGS: u32 = 6;
const NAME: u32 = 11;
const NAME_DIRECTORY: u32 = 14;
const IS_DELETED: u32 = 15;
const ESTABLISHED: u64 = 1;
/// The flag of a socket outside the container, to which one inside is connected.
const EXTERNAL: u64 = 1;
/// The longest address, without its terminating NUL.
const ADDRESS_BYTES_MAX: usize = 107;
/// The request of ioctl(2) that opens the file of a socket.
const SIOCUNIXFILE: libc::Ioctl = 0x89e0;

/// The frozen container that has just been saved.
pub(in crate::monitor) struct Sockets<'a> {
    pub(in crate::monitor) root: &'a Root<'a>,
    pub(in crate::monitor) pids: &'a BTreeSet<u32>,
    /// The volumes that a copy of the container would share with it.
    pub(in crate::monitor) shared: &'a [PathBuf],
    pub(in crate::monitor) sandbox: &'a str,
}

impl Sockets<'_> {
    /// Changes the images in `dir`.
    pub(in crate::monitor) fn adapt(&self, dir: &Path) -> io::Result<()> {
        let mut holders: Option<BTreeMap<PathBuf, Descriptor>> = None;
        let mut adapt = |socket: &mut Message| {
            let Some(address) = address(socket) else { return Ok(()) };
            if socket.number(CRIU_FLAGS) & EXTERNAL != 0 {
                return self.check_peer(&address);
            }
            // CRIU does not bind a connection again, but would still remove the file.
            if socket.number(STATE) == ESTABLISHED && socket.number(TYPE) != libc::SOCK_DGRAM as u64
            {
                socket.set_text(NAME, &[]);
                socket.set_numbers(NAME_DIRECTORY, &[]);
                socket.set_numbers(IS_DELETED, &[]);
                return Ok(());
            }
            let holders = holders.get_or_insert_with(|| {
                descriptors(self.pids).map(|open| (open.target.clone(), open)).collect()
            });
            // A socket that is being sent to another process has no descriptor.
            let target = PathBuf::from(format!("socket:[{}]", socket.number(INODE)));
            holders.get(&target).map_or(Ok(()), |holder| self.follow(socket, &address, holder))
        };
        edit_image(&dir.join("files.img"), |files| {
            files.iter_mut().try_for_each(|file| file.edit(UNIX_SOCKET, &mut adapt))
        })
    }

    fn check_peer(&self, address: &Path) -> io::Result<()> {
        let is_socket = |status: Stat| FileType::from_raw_mode(status.st_mode) == FileType::Socket;
        if self.root.open(address, OFlags::PATH).and_then(fstat).is_ok_and(is_socket) {
            return Ok(());
        }
        let problem = "is connected to a Unix socket outside the container, which is mounted at \
                       another path than its own or is gone: close the connection";
        Err(refusal(None, problem))
    }

    fn follow(&self, socket: &mut Message, address: &Path, holder: &Descriptor) -> io::Result<()> {
        let file = open_socket_file(holder)?;
        let status = fstat(&file)?;
        let mut current = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        if status.st_nlink == 0 {
            self.relocate_deleted(socket, address, &current);
            return Ok(());
        }
        let refuse = |path: &Path, problem| {
            Err(refusal(Some(holder), format_args!("has the Unix socket {path:?}, {problem}")))
        };
        if status.st_nlink > 1 {
            return refuse(address, "whose file has several hard links: remove all but one");
        }
        if !self.leads_to(&current, &status) {
            // Its first name was removed after it had been linked to another.
            let Some(link) = current.parent().and_then(|dir| self.find_link(dir, &status)) else {
                return refuse(address, "which was linked into another directory: close it");
            };
            current = link;
        }
        if self.is_shared(&current) {
            let problem = "which a copy would take over, on a volume that the snapshot does not \
                           include: close it, or leave out the memory";
            return refuse(&current, problem);
        }
        socket.set_numbers(IS_DELETED, &[]);
        if !self.leads_to(address, &status) && !set_address(socket, &current) {
            return refuse(&current, "whose name is too long for an address: rename it");
        }
        Ok(())
    }

    /// Moves a socket without a file away from an address that is now, or may become, another's.
    fn relocate_deleted(&self, socket: &mut Message, address: &Path, former: &Path) {
        let is_free = address.parent().is_some_and(|dir| self.root.directory(dir).is_ok())
            && self.root.open(address, OFlags::PATH | OFlags::NOFOLLOW).err() == Some(Errno::NOENT);
        if !is_free || self.is_shared(former) {
            let name = temporary_name(self.sandbox, socket.number(INODE));
            set_address(socket, &self.root.surviving_directory(former).join(name));
        }
    }

    fn is_shared(&self, path: &Path) -> bool {
        self.shared.iter().any(|volume| path.starts_with(volume))
    }

    fn leads_to(&self, path: &Path, file: &Stat) -> bool {
        let found = self.root.open(path, OFlags::PATH | OFlags::NOFOLLOW).and_then(fstat);
        found.is_ok_and(|found| is_same(&found, file))
    }

    fn find_link(&self, dir: &Path, file: &Stat) -> Option<PathBuf> {
        let opened = self.root.open(dir, OFlags::RDONLY | OFlags::DIRECTORY).ok()?;
        let entry = Dir::read_from(&opened).ok()?.map_while(Result::ok).find(|entry| {
            statat(&opened, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW)
                .is_ok_and(|found| is_same(&found, file))
        })?;
        Some(dir.join(OsStr::from_bytes(entry.file_name().to_bytes())))
    }
}

fn is_same(left: &Stat, right: &Stat) -> bool {
    (left.st_dev, left.st_ino) == (right.st_dev, right.st_ino)
}

/// Returns the absolute path at which CRIU would bind the socket, unless it is unnamed or abstract.
fn address(socket: &Message) -> Option<PathBuf> {
    let name = socket.text(NAME).split(|byte| *byte == 0).next().filter(|name| !name.is_empty())?;
    Some(Path::new("/").join(path(socket, NAME_DIRECTORY)).join(OsStr::from_bytes(name)))
}

/// Sets an absolute path as the address, or its last part if it is long. Returns whether that fits.
fn set_address(socket: &mut Message, address: &Path) -> bool {
    let mut name = address.as_os_str();
    socket.set_numbers(NAME_DIRECTORY, &[]);
    if name.len() > ADDRESS_BYTES_MAX
        && let (Some(dir), Some(last)) = (address.parent(), address.file_name())
    {
        socket.set_text(NAME_DIRECTORY, dir.as_os_str().as_bytes());
        name = last;
    }
    socket.set_text(NAME, &[name.as_bytes(), b"\0"].concat());
    name.len() <= ADDRESS_BYTES_MAX
}

#[expect(unsafe_code, reason = "no library wraps SIOCUNIXFILE")]
fn open_socket_file(holder: &Descriptor) -> io::Result<OwnedFd> {
    let process = pidfd_open(holder.pid, PidfdFlags::empty())?;
    let socket = pidfd_getfd(process, holder.number, PidfdGetfdFlags::empty())?;
    // SAFETY: the request takes no argument.
    let file = nix::Error::result(unsafe { libc::ioctl(socket.as_raw_fd(), SIOCUNIXFILE) })?;
    // SAFETY: the kernel has just created the descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(file) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_too_long_only_if_its_last_part_is() {
        let long = "x".repeat(ADDRESS_BYTES_MAX);
        for (path, fits) in [
            ("/run/control".to_owned(), true),
            (format!("/{long}/{long}"), true),
            (format!("/run/{long}x"), false),
        ] {
            let mut socket = Message::default();
            socket.set_text(NAME_DIRECTORY, b"/former");
            assert_eq!(set_address(&mut socket, Path::new(&path)), fits);
            assert_eq!(address(&socket), Some(path.into()));
        }
    }
}
