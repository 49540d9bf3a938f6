//! Has one thread of ours see ports as a process of a sandbox does, for probes and forwarded connections.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsFd, unix::fs::MetadataExt},
};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::{files::Running, proc_stat::ProcStat};

/// Where a process of a sandbox has its ports.
#[derive(Debug)]
pub struct Network(File);

impl Network {
    /// That of a process that runs.
    pub fn of(running: &Running) -> io::Result<Self> {
        let network = Self(File::open(format!("/proc/{}/ns/net", running.pid))?);
        check(running)?;
        Ok(network)
    }

    /// That of the calling thread.
    pub fn own() -> io::Result<Self> {
        Ok(Self(File::open("/proc/thread-self/ns/net")?))
    }

    /// Whether the calling thread has the same one.
    pub fn is_own(&self) -> io::Result<bool> {
        let theirs = self.0.metadata()?;
        let ours = fs::metadata("/proc/thread-self/ns/net")?;
        Ok((theirs.dev(), theirs.ino()) == (ours.dev(), ours.ino()))
    }

    /// The calling thread opens its sockets there from now on.
    pub fn enter(&self) -> io::Result<()> {
        if self.is_own()? {
            return Ok(());
        }
        Ok(move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))?)
    }
}

/// A process' number may have gone to another one since somebody read it.
pub(crate) fn check(running: &Running) -> io::Result<()> {
    match ProcStat::read(running.pid)? {
        Some(stat) if stat.start_ticks == running.start_ticks => Ok(()),
        _ => Err(io::Error::new(io::ErrorKind::NotFound, "the process has ended")),
    }
}
