//! Starts a program without privileges: as a dedicated user, in new mount, PID, network, IPC and
//! UTS namespaces, and with a read-only root that holds only the host's programs and libraries and
//! the files that it is given.

use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd},
        unix::{fs::PermissionsExt, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::mpsc,
    thread,
};

use nix::{
    sched::{CloneFlags, unshare},
    sys::signal::{self, SigSet},
};
use rustix::{
    fs::{CWD, FileType, Mode, mknodat},
    io::{FdFlags, fcntl_setfd},
    mount::{
        MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind, mount_change,
        mount_remount, unmount,
    },
    process::{Pid, PidfdFlags, Signal, chdir, pidfd_open, pidfd_send_signal, pivot_root, umask},
};
use tokio::sync::watch;

use crate::{Context, private_memory};

/// The base of the jail's user ID, above the ranges of pods with user namespaces. The PID of this
/// process is added.
const UID_BASE: u32 = 0x7100_0000;
/// The mount point at which a new root is assembled. Every host has it, and the jail needs nothing
/// below it.
pub(crate) const NEW_ROOT: &str = "/sys";
const HOST_PATHS: [&str; 4] = ["/usr", "/lib", "/lib64", "/etc/ld.so.cache"];

/// The files, devices and descriptors that a jailed program gets.
#[derive(Default)]
pub(crate) struct Jail<'a> {
    /// Host files to mount: the absolute path in the jail, the source, and whether it is writable.
    pub(crate) files: Vec<(PathBuf, PathBuf, bool)>,
    /// In-memory files: the absolute path and the content.
    pub(crate) memory_files: Vec<(PathBuf, String)>,
    /// Host devices to create.
    pub(crate) devices: Vec<&'static str>,
    /// The descriptors that the program inherits, under the same numbers.
    pub(crate) descriptors: Vec<BorrowedFd<'a>>,
    /// Turns transparent huge pages off.
    pub(crate) has_small_pages: bool,
    /// The file in the jail that the program maps as [`private_memory`].
    pub(crate) private_memory: Option<&'static str>,
}

/// A jailed program. It is killed when this is dropped or when this process dies.
pub(crate) struct Jailed {
    process: OwnedFd,
    status: watch::Receiver<Option<ExitStatus>>,
}

/// Returns the user and group ID of the programs that this process starts.
pub(crate) fn user() -> u32 {
    UID_BASE + std::process::id()
}

impl Jail<'_> {
    /// Starts the program from a new thread, which enters the namespaces and remains the program's
    /// parent.
    pub(crate) fn start(self, command: Command) -> io::Result<Jailed> {
        // The thread outlives the borrow, but uses the descriptors only until it reports the start,
        // which this function waits for.
        let inherited = self.descriptors.iter().map(AsRawFd::as_raw_fd).collect();
        let Self { files, memory_files, devices, has_small_pages, private_memory, .. } = self;
        let jail = Jail {
            files,
            memory_files,
            devices,
            descriptors: Vec::new(),
            has_small_pages,
            private_memory,
        };
        let (started, process) = mpsc::channel();
        let (exit_sender, status) = watch::channel(None);
        thread::Builder::new().name("jail".to_owned()).spawn(move || {
            match jail.enter().and_then(|()| jail.spawn(command, inherited)) {
                Ok(mut child) => {
                    let process = pidfd_open(Pid::from_child(&child), PidfdFlags::empty());
                    let _ = started.send(process.map_err(io::Error::from));
                    let _ = exit_sender.send(child.wait().ok());
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        Ok(Jailed { process: process.recv().map_err(io::Error::other)??, status })
    }

    fn enter(&self) -> io::Result<()> {
        let extra_namespaces = CloneFlags::CLONE_NEWPID | CloneFlags::CLONE_NEWNET;
        create_root(extra_namespaces | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS)?;
        for path in HOST_PATHS.iter().map(Path::new).filter(|path| path.exists()) {
            bind(path, &path_in_root(path)?, false)?;
        }
        for (path, source, is_writable) in &self.files {
            bind(source, &path_in_root(path)?, *is_writable)?;
        }
        for (path, text) in &self.memory_files {
            fs::write(path_in_root(path)?, text)?;
        }
        for device in self.devices.iter().map(Path::new) {
            let number = rustix::fs::stat(device).context(format_args!("use {device:?}"))?.st_rdev;
            let node = path_in_root(device)?;
            mknodat(CWD, &node, FileType::CharacterDevice, Mode::empty(), number)?;
            fs::set_permissions(node, Permissions::from_mode(0o666))?;
        }
        enter_root()
    }

    #[expect(unsafe_code, reason = "code between fork and exec")]
    fn spawn(&self, mut command: Command, descriptors: Vec<RawFd>) -> io::Result<Child> {
        let has_small_pages = self.has_small_pages;
        let memory = self.private_memory.map(File::open).transpose()?;
        let has_private_memory = memory.is_some();
        // Signals to the whole sandbox are meant for the guest's processes, which receive them
        // through the shim.
        let blocked = SigSet::from_iter([signal::SIGTERM, signal::SIGINT, signal::SIGHUP]);
        let prepare = move || {
            for descriptor in &descriptors {
                // SAFETY: `start` borrows the descriptors, so they stay open until the program
                // runs.
                fcntl_setfd(unsafe { BorrowedFd::borrow_raw(*descriptor) }, FdFlags::empty())?;
            }
            if has_small_pages {
                let _ = rustix::thread::disable_transparent_huge_pages(true);
            }
            rustix::process::setsid()?;
            rustix::thread::set_no_new_privs(true)?;
            if has_private_memory {
                private_memory::install_filter()?;
            }
            rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
            Ok(blocked.thread_block()?)
        };
        command.stdin(memory.map_or_else(Stdio::null, Stdio::from));
        command.env_clear().stdout(Stdio::null()).uid(user()).gid(user());
        // SAFETY: `prepare` only makes system calls.
        let child = unsafe { command.pre_exec(prepare) }.spawn();
        child.context(format_args!("start {}", command.get_program().display()))
    }
}

impl Jailed {
    /// Completes when the program has exited.
    pub(crate) fn exited(&self) -> impl Future<Output = ExitStatus> + use<> {
        let mut status = self.status.clone();
        async move {
            status
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|status| *status)
                .unwrap_or_default()
        }
    }

    /// Kills the program, and completes when it can no longer write to any file.
    pub(crate) async fn kill(self) {
        let exited = self.exited();
        drop(self);
        exited.await;
    }
}

impl Drop for Jailed {
    fn drop(&mut self) {
        let _ = pidfd_send_signal(&self.process, Signal::KILL);
    }
}

/// Moves this thread into a new mount namespace and the namespaces in `extra_namespaces`, and mounts an empty
/// file system at [`NEW_ROOT`].
pub(crate) fn create_root(extra_namespaces: CloneFlags) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS | extra_namespaces).context("create namespaces")?;
    umask(Mode::from_raw_mode(0o022));
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    Ok(mount("tmpfs", NEW_ROOT, "tmpfs", MountFlags::NOSUID, c"mode=755")?)
}

/// Makes [`NEW_ROOT`] this thread's read-only root, and unmounts the host's root.
pub(crate) fn enter_root() -> io::Result<()> {
    mount_remount(NEW_ROOT, MountFlags::BIND | MountFlags::RDONLY | MountFlags::NOSUID, "")?;
    chdir(NEW_ROOT)?;
    pivot_root(".", ".").context("switch to the jail's root")?;
    unmount(".", UnmountFlags::DETACH)?;
    Ok(chdir("/")?)
}

/// Maps a path into the new root and creates its parent directories.
fn path_in_root(path: &Path) -> io::Result<PathBuf> {
    let target = Path::new(NEW_ROOT).join(path.strip_prefix("/").unwrap_or(path));
    target.parent().map(fs::create_dir_all).transpose()?;
    Ok(target)
}

fn bind(source: &Path, target: &Path, is_writable: bool) -> io::Result<()> {
    if source.is_dir() {
        fs::create_dir_all(target)?
    } else {
        drop(File::create(target)?)
    }
    mount_bind(source, target).context(format_args!("use {}", source.display()))?;
    let access = if is_writable { MountFlags::empty() } else { MountFlags::RDONLY };
    Ok(mount_remount(
        target,
        MountFlags::BIND | MountFlags::NOSUID | MountFlags::NODEV | access,
        "",
    )?)
}
