//! A process of a local cluster, held by a pidfd so that a signal never reaches another process
//! that reused the pid.

use std::{
    fs, io,
    os::fd::OwnedFd,
    process::{Child, ExitStatus},
};

use boss_base::proc_stat::ProcStat;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::io::{Interest, unix::AsyncFd};

use super::records::Record;

/// A running or exited process.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) record: Record,
    pidfd: AsyncFd<OwnedFd>,
    /// Set only if this command started the process.
    child: Option<Child>,
}

impl Process {
    /// Wraps a child that was just spawned.
    pub(super) fn from_child(name: &str, child: Child) -> io::Result<Self> {
        // The pid cannot be reused until the child is reaped, so these lookups are safe.
        let pidfd = open(child.id())?;
        let record = Record {
            name: name.to_owned(),
            pid: child.id(),
            start_ticks: ProcStat::read(child.id())?.ok_or(io::ErrorKind::NotFound)?.start_ticks,
            boot_id: boot_id()?,
        };
        Ok(Self { record, pidfd, child: Some(child) })
    }

    /// Finds a process that another command started. Returns `None` if it has exited.
    pub(super) fn from_record(record: &Record) -> io::Result<Option<Self>> {
        if boot_id()? != record.boot_id {
            return Ok(None);
        }
        let pidfd = match open(record.pid) {
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error()) => {
                return Ok(None);
            }
            opened => opened?,
        };
        // Read after opening the pidfd: if the start time matches, the pidfd refers to the recorded
        // process.
        let is_running = ProcStat::read(record.pid)?
            .is_some_and(|stat| stat.start_ticks == record.start_ticks && stat.is_alive());
        Ok(is_running.then(|| Self { record: record.clone(), pidfd, child: None }))
    }

    /// Sends a signal. It is not an error if the process has exited.
    pub(super) fn signal(&self, signal: Signal) -> io::Result<()> {
        match pidfd_send_signal(self.pidfd.get_ref(), signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits for the process to exit. The status is only available for our own children.
    pub(super) async fn wait_exit(&mut self) -> io::Result<Option<ExitStatus>> {
        let _ready = self.pidfd.ready(Interest::READABLE).await?;
        match &mut self.child {
            Some(child) => child.wait().map(Some),
            None => Ok(None),
        }
    }

    /// Whether this command started the process.
    pub(super) fn is_child(&self) -> bool {
        self.child.is_some()
    }
}

fn open(pid: u32) -> io::Result<AsyncFd<OwnedFd>> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "not a process id"))?;
    let pidfd = pidfd_open(pid, PidfdFlags::NONBLOCK)?;
    #[expect(
        deprecated,
        reason = "the replacement is unsafe; an OwnedFd meets its requirement that the descriptor stays open and unchanged"
    )]
    AsyncFd::with_interest(pidfd, Interest::READABLE)
}

fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[tokio::test]
    async fn a_recorded_process_can_be_found_signalled_and_awaited() {
        let mut started =
            Process::from_child("x", Command::new("sleep").arg("60").spawn().unwrap()).unwrap();
        let found = Process::from_record(&started.record).unwrap().unwrap();
        found.signal(Signal::TERM).unwrap();
        let status = started.wait_exit().await.unwrap().unwrap();
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(15));
        assert!(Process::from_record(&started.record).unwrap().is_none());
        started.signal(Signal::KILL).unwrap();
    }

    #[tokio::test]
    async fn a_process_that_reuses_the_pid_is_not_matched() {
        let mut started =
            Process::from_child("x", Command::new("sleep").arg("60").spawn().unwrap()).unwrap();
        let older =
            Record { start_ticks: started.record.start_ticks - 1, ..started.record.clone() };
        assert!(Process::from_record(&older).unwrap().is_none());
        let before_reboot = Record { boot_id: "other".into(), ..started.record.clone() };
        assert!(Process::from_record(&before_reboot).unwrap().is_none());
        started.signal(Signal::KILL).unwrap();
        started.wait_exit().await.unwrap();
    }
}
