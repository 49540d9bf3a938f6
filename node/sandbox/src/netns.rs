//! Moves a thread into the network namespace of a sandbox, for probes and port forwarding.

pub mod socket_helper;

use std::{
    fs::{self, File},
    io,
    net::TcpStream,
    os::{fd::AsFd, unix::fs::MetadataExt},
};

use rustix::{
    net::{AddressFamily, SocketFlags, SocketType, socket_with},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};

use crate::{files::Running, proc_stat::ProcStat};

/// A handle to a network namespace.
#[derive(Debug)]
pub struct NetworkNamespace(File);

impl NetworkNamespace {
    /// Opens the network namespace of a running process.
    pub fn for_process(running: &Running) -> io::Result<Self> {
        open_namespace(running, "net").map(Self)
    }

    /// Opens the network namespace that is mounted at `path`.
    pub fn open(path: &std::path::Path) -> io::Result<Self> {
        File::open(path).map(Self)
    }

    /// Opens the network namespace of the calling thread.
    pub fn current() -> io::Result<Self> {
        Ok(Self(File::open("/proc/thread-self/ns/net")?))
    }

    /// Returns whether the calling thread is in this namespace.
    pub fn is_current(&self) -> io::Result<bool> {
        let target = self.0.metadata()?;
        let current = fs::metadata("/proc/thread-self/ns/net")?;
        Ok((target.dev(), target.ino()) == (current.dev(), current.ino()))
    }

    /// Moves the calling thread into this namespace. Needs `CAP_SYS_ADMIN`, even for the current
    /// namespace.
    pub fn enter(&self) -> io::Result<()> {
        Ok(move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))?)
    }
}

/// Creates an unconnected, non-blocking TCP socket in the calling thread's network namespace.
pub fn tcp_socket(family: AddressFamily) -> io::Result<TcpStream> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(socket_with(family, SocketType::STREAM, flags, None)?.into())
}

/// Opens a namespace of a process. Fails with [`io::ErrorKind::NotFound`] as soon as the process has begun to exit.
pub(crate) fn open_namespace(running: &Running, name: &str) -> io::Result<File> {
    let opened = File::open(format!("/proc/{}/ns/{name}", running.pid));
    // Check the process before returning the result: `open` fails with EACCES if the process is
    // reaped during the call.
    check_identity(running)?;
    opened
}

/// Fails unless the process still exists. Its PID may have been reused since it was recorded.
fn check_identity(running: &Running) -> io::Result<()> {
    match ProcStat::read(running.pid)? {
        Some(stat) if stat.start_ticks == running.start_ticks => Ok(()),
        _ => Err(io::Error::new(io::ErrorKind::NotFound, "the process has ended")),
    }
}
