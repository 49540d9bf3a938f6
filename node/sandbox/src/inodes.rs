//! Finds the open files of a container whose inode and device numbers its processes rely on.
//!
//! Closing any descriptor of a file releases all POSIX locks of the process on it, so databases keep
//! a table of their open files by inode number. The container controls all that is read here: every
//! read is bounded, and only regular files that store data are opened.

use std::{
    collections::HashSet,
    fs::{self, File},
    io::Read,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::{ffi::OsStrExt, fs::MetadataExt},
    },
    path::Path,
};

use nix::sys::statfs::{self, FsType};
use rustix::fs::{Mode, OFlags, ResolveFlags, open, openat2};
use serde::{Deserialize, Serialize};

use crate::checkpoint::Checkpoint;

/// The list of such files, in a checkpoint and in the directory of the sandbox that was saved.
pub const IN_USE: &str = "inodes-in-use.json";
/// The list of those with new numbers, in the directory of the sandbox that was restored.
pub const CHANGED: &str = "inodes-changed.json";

const SQLITE_HEADER: &[u8; 16] = b"SQLite format 3\0";
/// The bytes that SQLite locks in every database, also in an encrypted one.
const SQLITE_LOCK_BYTES: std::ops::Range<u64> = 0x4000_0000..0x4000_0200;
/// A locked file up to this size is a lock file or a PID file, and holds no data.
const LOCK_FILE_BYTES_MAX: u64 = 4096;
const DESCRIPTORS_MAX: usize = 1 << 20;
const FILES_MAX: usize = 256;
const PROC_FILE_BYTES_MAX: u64 = 1 << 20;
/// The limits of a description, which must fit into events and annotations.
const NAMED_FILES_MAX: usize = 4;
const NAME_CHARS_MAX: usize = 160;
/// The file systems on which a read can block, or have an effect.
const KERNEL_FILE_SYSTEMS: [FsType; 6] = [
    statfs::PROC_SUPER_MAGIC,
    statfs::SYSFS_MAGIC,
    statfs::CGROUP_SUPER_MAGIC,
    statfs::CGROUP2_SUPER_MAGIC,
    statfs::DEBUGFS_MAGIC,
    statfs::TRACEFS_MAGIC,
];

/// An open file whose identity a process relies on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenFile {
    /// The path in the container. It need not be UTF-8.
    path: Vec<u8>,
    is_sqlite: bool,
    /// Whether it is on a tmpfs, whose files a restore creates anew.
    pub is_on_tmpfs: bool,
    /// Its device number.
    pub device: u64,
    inode: u64,
}

/// What `/proc/PID/fdinfo` says about a descriptor.
#[derive(Debug, Default, PartialEq, Eq)]
struct DescriptorInfo {
    flags: u32,
    /// The first byte of each POSIX lock.
    locks: Vec<u64>,
    has_lease: bool,
}

impl DescriptorInfo {
    fn parse(text: &str) -> Self {
        let mut info = Self::default();
        for line in text.lines() {
            match line.split_ascii_whitespace().collect::<Vec<_>>()[..] {
                ["flags:", flags] => info.flags = u32::from_str_radix(flags, 8).unwrap_or(0),
                ["lock:", _, "POSIX", .., start, _] => info.locks.extend(start.parse::<u64>()),
                ["lock:", _, "LEASE", ..] => info.has_lease = true,
                _ => {}
            }
        }
        info
    }
}

/// Returns such files of these processes, those on a tmpfs first. Blocks.
#[must_use]
pub fn find(pids: &[u32]) -> Vec<OpenFile> {
    let descriptors = pids.iter().flat_map(|pid| {
        let entries = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        entries.filter_map(|entry| Some((*pid, entry.file_name().to_str()?.parse().ok()?)))
    });
    let mut seen = HashSet::new();
    let mut sqlite_user = None;
    let mut files: Vec<OpenFile> = descriptors
        .take(DESCRIPTORS_MAX)
        .filter_map(|(pid, number)| examine(pid, number, &mut sqlite_user))
        .filter(|file| seen.insert((file.device, file.inode)))
        .take(FILES_MAX)
        .collect();
    // The index of a write-ahead log is locked too, but is part of its database.
    let databases = files.iter().filter(|file| file.is_sqlite);
    let indexes: HashSet<_> = databases.map(|file| [&file.path[..], b"-shm"].concat()).collect();
    files.retain(|file| !indexes.contains(&file.path));
    files.sort_by_key(|file| (!file.is_on_tmpfs, !file.is_sqlite));
    files
}

/// `sqlite_user` caches whether the last process that was checked has loaded SQLite.
fn examine(pid: u32, number: u32, sqlite_user: &mut Option<(u32, bool)>) -> Option<OpenFile> {
    // Unlike a real open, this neither blocks on a FIFO nor calls a device's driver.
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let file = File::from(open(format!("/proc/{pid}/fd/{number}"), flags, Mode::empty()).ok()?);
    // A deleted file cannot be opened a second time.
    let metadata = file.metadata().ok().filter(|found| found.is_file() && found.nlink() > 0)?;
    let file_system = statfs::fstatfs(&file).ok()?.filesystem_type();
    if KERNEL_FILE_SYSTEMS.contains(&file_system) {
        return None;
    }
    let link = format!("/proc/self/fd/{}", file.as_raw_fd());
    let info = DescriptorInfo::parse(&read_proc(pid, &format!("fdinfo/{number}")));
    let is_sqlite = if info.locks.iter().any(|start| SQLITE_LOCK_BYTES.contains(start)) {
        true
    } else if metadata.len() == 0 {
        // A new database has neither a header nor a lock before its first write.
        let relevant = OFlags::RWMODE | OFlags::NOFOLLOW | OFlags::APPEND;
        OFlags::from_bits_retain(info.flags) & relevant == OFlags::RDWR | OFlags::NOFOLLOW
            && has_loaded_sqlite(pid, sqlite_user)
    } else {
        // An open would break the lease.
        !info.has_lease && has_sqlite_header(&link)
    };
    if !is_sqlite && (info.locks.is_empty() || metadata.len() <= LOCK_FILE_BYTES_MAX) {
        return None;
    }
    Some(OpenFile {
        path: fs::read_link(link).unwrap_or_default().as_os_str().as_bytes().to_vec(),
        is_sqlite,
        is_on_tmpfs: file_system == statfs::TMPFS_MAGIC,
        device: metadata.dev(),
        inode: metadata.ino(),
    })
}

fn has_sqlite_header(path: &str) -> bool {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOATIME | OFlags::CLOEXEC;
    let mut header = [0; SQLITE_HEADER.len()];
    open(path, flags, Mode::empty())
        .is_ok_and(|file| File::from(file).read_exact(&mut header).is_ok())
        && header == *SQLITE_HEADER
}

fn has_loaded_sqlite(pid: u32, cached: &mut Option<(u32, bool)>) -> bool {
    let known = cached.filter(|(checked, _)| *checked == pid);
    cached.insert(known.unwrap_or_else(|| (pid, read_proc(pid, "maps").contains("sqlite")))).1
}

fn read_proc(pid: u32, name: &str) -> String {
    let mut bytes = Vec::new();
    if let Ok(file) = File::open(format!("/proc/{pid}/{name}")) {
        let _ = file.take(PROC_FILE_BYTES_MAX).read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Removes the files that have their saved numbers in the container of this process. Blocks.
pub fn retain_changed(files: &mut Vec<OpenFile>, pid: u32) {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let Ok(root) = open(format!("/proc/{pid}/root"), flags, Mode::empty()) else { return };
    files.retain(|file| identity(&root, &file.path) != Some((file.device, file.inode)));
}

fn identity(root: &OwnedFd, path: &[u8]) -> Option<(u64, u64)> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS;
    let file = openat2(root, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve).ok()?;
    File::from(file).metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Reads the list [`IN_USE`] or [`CHANGED`]. Returns `None` if there is none, as in the checkpoints
/// of release 0.4.0.
#[must_use]
pub fn read(dir: &Path, list: &str) -> Option<Vec<OpenFile>> {
    crate::files::read(dir, list).ok().flatten()
}

/// Reads the lists [`IN_USE`] of all containers in a checkpoint, the files on a tmpfs first.
#[must_use]
pub fn read_saved(checkpoint: &Checkpoint) -> Vec<OpenFile> {
    let containers = checkpoint.read_pod().map(|pod| pod.containers).unwrap_or_default();
    let parts = containers.iter().map(|container| checkpoint.container(&container.name));
    let lists = parts.chain([checkpoint.clone()]).filter_map(|part| read(part.dir(), IN_USE));
    let mut files: Vec<OpenFile> = lists.flatten().collect();
    files.sort_by_key(|file| !file.is_on_tmpfs);
    files
}

/// Names the files in one line of printable ASCII. Returns `None` if there are none.
#[must_use]
pub fn describe(files: &[OpenFile]) -> Option<String> {
    let name = |file: &OpenFile| {
        let kind = if file.is_sqlite { "SQLite database" } else { "locked file" };
        let path = file.path.escape_ascii().to_string();
        match path.len().checked_sub(NAME_CHARS_MAX) {
            Some(start @ 1..) => format!("the {kind} \"...{}\"", &path[start..]),
            _ => format!("the {kind} \"{path}\""),
        }
    };
    let mut names: Vec<String> = files.iter().take(NAMED_FILES_MAX).map(name).collect();
    if files.len() > NAMED_FILES_MAX {
        names.push(format!("and {} more", files.len() - NAMED_FILES_MAX));
    }
    (!names.is_empty()).then(|| names.join(", "))
}
