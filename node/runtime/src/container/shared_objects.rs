//! Finds the kernel objects that two frozen containers of a pod share. CRIU saves each container on
//! its own, so each would get a copy, or a socket without its peer.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::Path,
};

use rustix::{
    fs::makedev,
    net::{SocketAddrAny, SocketAddrUnix, getpeername, getsockname},
    process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open},
};

use crate::FrozenContainer;

/// The permission bit of a link in `/proc/PID/fd` whose file is open for writing.
const OPEN_FOR_WRITING: u32 = 0o200;

/// What the processes of one container have open.
#[derive(Default)]
struct OpenObjects {
    /// The pipes, sockets and deleted files, by device and inode.
    files: BTreeMap<(u64, u64), OpenFile>,
    /// The names of its Unix sockets.
    socket_names: BTreeSet<String>,
    /// The names of the Unix sockets that it is connected to.
    peer_names: BTreeSet<String>,
    has_system_v_memory: bool,
}

struct OpenFile {
    name: String,
    is_writable: bool,
}

/// Fails if two containers share an object that a restore would separate. Returns the index of the
/// container that uses System V shared memory, which must save the IPC namespace. Blocks.
pub(super) fn check(containers: &[FrozenContainer]) -> Result<Option<usize>, String> {
    let mut all: Vec<(&str, OpenObjects)> = Vec::new();
    for container in containers {
        let name = &container.plan.spec.container;
        let mut objects = OpenObjects::default();
        for pid in container.freezer.members() {
            match objects.add_process(pid) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(format!("container {name}: cannot list the open files: {error}"));
                }
                Ok(()) | Err(_) => {}
            }
        }
        for (other, earlier) in &all {
            if let Some(shared) = objects.shared_with(earlier) {
                return Err(format!(
                    "containers {other} and {name} share {shared}: close it, or suspend the pod instead"
                ));
            }
        }
        all.push((name, objects));
    }
    Ok(all.iter().position(|(_, objects)| objects.has_system_v_memory))
}

impl OpenObjects {
    fn shared_with(&self, other: &Self) -> Option<String> {
        if self.has_system_v_memory && other.has_system_v_memory {
            return Some("System V shared memory".to_owned());
        }
        if let Some(name) = self.connection_to(other).or_else(|| other.connection_to(self)) {
            return Some(format!("a connection to the Unix socket {name:?}"));
        }
        let (_, file) = self.files.iter().find(|(key, file)| {
            other.files.get(key).is_some_and(|same| file.is_writable || same.is_writable)
        })?;
        Some(format!("the open pipe, socket or deleted file {:?}", file.name))
    }

    fn connection_to(&self, other: &Self) -> Option<&String> {
        self.peer_names
            .difference(&self.socket_names)
            .find(|name| other.socket_names.contains(*name))
    }

    fn add_process(&mut self, pid: u32) -> io::Result<()> {
        for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
            let path = entry?.path();
            // CRIU reports a file that cannot be examined.
            let Ok(file) = fs::metadata(&path) else { continue };
            let kind = file.file_type();
            if kind.is_socket() {
                self.add_socket_names(pid, &path)?;
            }
            if kind.is_socket() || kind.is_fifo() || (kind.is_file() && file.nlink() == 0) {
                let is_writable = fs::symlink_metadata(&path)?.mode() & OPEN_FOR_WRITING != 0;
                let name = fs::read_link(&path)?.display().to_string();
                self.add_file((file.dev(), file.ino()), OpenFile { name, is_writable });
            }
        }
        let maps = fs::read(format!("/proc/{pid}/maps"))?;
        for (key, file) in String::from_utf8_lossy(&maps).lines().filter_map(deleted_mapping) {
            self.has_system_v_memory |= file.name.starts_with("/SYSV");
            self.add_file(key, file);
        }
        Ok(())
    }

    fn add_file(&mut self, key: (u64, u64), file: OpenFile) {
        let is_writable = file.is_writable;
        self.files.entry(key).or_insert(file).is_writable |= is_writable;
    }

    fn add_socket_names(&mut self, pid: u32, link: &Path) -> io::Result<()> {
        let number = link.file_name().and_then(|name| name.to_str()?.parse().ok());
        let (number, pid) =
            number.zip(Pid::from_raw(pid.cast_signed())).ok_or(io::ErrorKind::InvalidData)?;
        let process = pidfd_open(pid, PidfdFlags::empty())?;
        let socket = pidfd_getfd(process, number, PidfdGetfdFlags::empty())?;
        self.socket_names.extend(getsockname(&socket).ok().and_then(unix_name));
        self.peer_names.extend(getpeername(&socket).ok().flatten().and_then(unix_name));
        Ok(())
    }
}

fn unix_name(address: SocketAddrAny) -> Option<String> {
    let address = SocketAddrUnix::try_from(address).ok()?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let path = address.path_bytes().filter(|path| !path.is_empty()).map(text);
    path.or_else(|| Some(format!("@{}", text(address.abstract_name()?))))
}

/// Parses a line of `/proc/PID/maps` that is a shared mapping of a deleted file. Anonymous shared
/// memory counts as one.
fn deleted_mapping(line: &str) -> Option<((u64, u64), OpenFile)> {
    let mut fields = line.strip_suffix(" (deleted)")?.splitn(6, ' ').skip(1);
    let permissions = fields.next().filter(|permissions| permissions.ends_with('s'))?;
    let (major, minor) = fields.nth(1)?.split_once(':')?;
    let hex = |text| u32::from_str_radix(text, 16).ok();
    let key = (makedev(hex(major)?, hex(minor)?), fields.next()?.parse().ok()?);
    let name = fields.next()?.trim_start().to_owned();
    Some((key, OpenFile { name, is_writable: permissions.contains('w') }))
}
