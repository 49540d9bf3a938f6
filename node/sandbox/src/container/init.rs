//! Starts the container init and tracks the processes that the monitor starts under it. Its source
//! is `init/main.rs` in this crate. The container can trace the init, so its reports are untrusted.

use std::{
    cell::{Cell, RefCell},
    fs::{File, Permissions},
    io::{self, Write},
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::{
            fs::PermissionsExt,
            net::UnixStream,
            process::{CommandExt, ExitStatusExt},
        },
    },
    process::{Command, ExitStatus},
};

use boss_base::proc_stat::ProcStat;
use nix::sys::signal::SigSet;
use rustix::{
    event::{PollFd, PollFlags},
    fs::{MemfdFlags, Mode, OFlags, memfd_create, openat},
    mount::MountAttrFlags,
    net::{RecvFlags, Shutdown, recv, shutdown},
    process::{Pid, Signal},
};

use super::{
    fork::{self, Forked, StatusSender},
    mounts::{self, Submounts},
};
use crate::descriptors;

const EXECUTABLE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/boss-init"));
/// The process name that `ps` shows.
const NAME: &str = "boss-init";

/// The argument that tells the init that there is no main program.
pub(crate) const IDLE_ARGUMENT: &str = "--idle";

/// The size of a report: a PID in the container and a wait status, as native integers.
const REPORT_BYTES: usize = 8;

/// The monitor's handle to a running init.
pub(crate) struct Init {
    pid: Pid,
    reports: OwnedFd,
    is_closed: Cell<bool>,
    /// The processes whose exit has not been reported, oldest first.
    children: RefCell<Vec<Adopted>>,
}

struct Adopted {
    host_pid: Pid,
    container_pid: u32,
}

impl Init {
    /// Receives the socket that the process `pid` has sent with [`connect`].
    pub(crate) fn accept(pid: Pid, channel: &UnixStream) -> io::Result<Self> {
        let mut received = Vec::new();
        descriptors::receive(channel, &mut [0], &mut received)?;
        let reports = received.pop().ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(Self { pid, reports, is_closed: Cell::new(false), children: RefCell::default() })
    }

    /// Returns the handle to a restored init, with the host and container PIDs of the processes that
    /// the monitor had started under it.
    pub(crate) fn restored(
        pid: Pid,
        reports: OwnedFd,
        children: impl Iterator<Item = (Pid, u32)>,
    ) -> Self {
        let children =
            children.map(|(host_pid, container_pid)| Adopted { host_pid, container_pid });
        Self {
            pid,
            reports,
            is_closed: Cell::new(false),
            children: RefCell::new(children.collect()),
        }
    }

    /// Returns the init's host PID.
    pub(crate) fn pid(&self) -> Pid {
        self.pid
    }

    /// Runs `child_main` in a child of the init. It must call [`StatusSender::wait`] before `exec`,
    /// because its host PID can only be found while it exists.
    pub(crate) fn fork(&self, child_main: impl FnOnce(StatusSender) -> i32) -> io::Result<Forked> {
        let (child, container_pid) = fork::fork_orphan(child_main)?;
        self.children.borrow_mut().push(Adopted { host_pid: child.pid(), container_pid });
        Ok(child)
    }

    /// Makes the init the main process. It reports its own exit when it gets the stop signal, and
    /// keeps running until the commands have exited.
    pub(crate) fn track_as_main(&self) {
        self.children.borrow_mut().push(Adopted { host_pid: self.pid, container_pid: 1 });
    }

    /// Translates the host PID of a process whose exit has not been collected.
    pub(crate) fn container_pid(&self, host_pid: Pid) -> Option<u32> {
        let children = self.children.borrow();
        children.iter().rfind(|child| child.host_pid == host_pid).map(|child| child.container_pid)
    }

    /// Returns the descriptor that becomes readable when a process exits.
    pub(crate) fn poll_fd(&self) -> Option<PollFd<'_>> {
        (!self.is_closed.get()).then(|| PollFd::new(&self.reports, PollFlags::IN))
    }

    /// Adds the exits of the init's children to those of the monitor's, and removes the init's own.
    pub(crate) fn collect_exits(&self, exits: &mut Vec<(Pid, ExitStatus)>) {
        let has_exited = exits.extract_if(.., |(pid, _)| *pid == self.pid).count() > 0;
        if has_exited {
            // The init may have passed its end to a process of another container.
            let _ = shutdown(&self.reports, Shutdown::Read);
        }
        // Read once while the init runs, so that a flood of reports cannot stall the monitor.
        while self.read_reports(exits) && has_exited {}
        if has_exited {
            // The kernel kills all processes of a PID namespace when its init exits.
            let killed = ExitStatus::from_raw(Signal::KILL.as_raw());
            exits.extend(self.children.take().into_iter().map(|child| (child.host_pid, killed)));
        }
    }

    /// Returns false if no report was waiting.
    fn read_reports(&self, exits: &mut Vec<(Pid, ExitStatus)>) -> bool {
        let mut buffer = [0; 64 * REPORT_BYTES];
        let Ok((length, _)) = recv(&self.reports, &mut buffer, RecvFlags::DONTWAIT) else {
            return false;
        };
        self.is_closed.set(length == 0);
        let mut children = self.children.borrow_mut();
        let (integers, _) = buffer[..length].as_chunks();
        for &[pid, status] in integers.as_chunks().0 {
            // A report for a process that still exists is forged, or is for an earlier process
            // with the same PID.
            let is_reported = |child: &Adopted| {
                child.container_pid == u32::from_ne_bytes(pid) && !self.is_parent_of(child.host_pid)
            };
            if let Some(index) = children.iter().position(is_reported) {
                let status = ExitStatus::from_raw(i32::from_ne_bytes(status));
                exits.push((children.remove(index).host_pid, status));
            }
        }
        length > 0
    }

    fn is_parent_of(&self, pid: Pid) -> bool {
        let stat = ProcStat::read(pid.as_raw_pid().unsigned_abs());
        matches!(stat, Ok(Some(stat)) if stat.parent == self.pid.as_raw_pid().unsigned_abs())
    }
}

/// Creates the socket for the reports, sends one end to the monitor, and returns the init's stdin.
/// Call it inside the container, because a socket gives access to the network namespace in which it
/// was created. A pipe would not do: any reader of `/proc/1/fd` could consume the reports.
pub(crate) fn connect(channel: &UnixStream) -> io::Result<OwnedFd> {
    let (monitor_end, init_end) = UnixStream::pair()?;
    descriptors::send_some(channel, &[0], &[monitor_end.as_fd()])?;
    Ok(init_end.into())
}

/// Returns a mount with the init's binary, which must stay open until the spawn, and the command
/// that starts it. The mount is read-only because the container can open the binary through
/// `/proc/1/exe`.
pub(crate) fn install() -> io::Result<(OwnedFd, Command)> {
    let mount = mount_binary(EXECUTABLE)?;
    let mut command = Command::new(format!("/proc/self/fd/{}/{NAME}", mount.as_raw_fd()));
    command.arg0(NAME).env_clear();
    Ok((mount, command))
}

/// Like [`install`], for the binary of a saved init. Returns the mount and the open binary.
pub(crate) fn install_saved(binary: &[u8]) -> io::Result<(OwnedFd, OwnedFd)> {
    let mount = mount_binary(binary)?;
    let file = openat(&mount, NAME, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    Ok((mount, file))
}

fn mount_binary(binary: &[u8]) -> io::Result<OwnedFd> {
    let mount = mounts::create("tmpfs", &[("mode", "755")], MountAttrFlags::empty())?;
    let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
    let mut file = File::from(openat(&mount, NAME, flags, Mode::empty())?);
    file.write_all(binary)?;
    file.set_permissions(Permissions::from_mode(0o555))?;
    drop(file);
    mounts::change_attributes(
        &mount,
        Submounts::Exclude,
        MountAttrFlags::MOUNT_ATTR_RDONLY,
        MountAttrFlags::empty(),
    )?;
    Ok(mount)
}

/// Like [`install`], but for a process sandbox, whose monitor may not be allowed to mount.
pub(crate) fn install_on_host() -> io::Result<(OwnedFd, Command)> {
    let mut file = File::from(memfd_create(NAME, MemfdFlags::CLOEXEC)?);
    file.write_all(EXECUTABLE)?;
    file.set_permissions(Permissions::from_mode(0o555))?;
    let mut command = Command::new(format!("/proc/self/fd/{}", file.as_raw_fd()));
    command.arg0(NAME).arg(IDLE_ARGUMENT).env_clear();
    Ok((file.into(), command))
}

/// Blocks all signals. Call it before exec, because the kernel drops signals for a PID 1 that
/// neither blocks nor handles them.
pub(crate) fn block_signals() -> io::Result<()> {
    Ok(SigSet::all().thread_set_mask()?)
}
