//! The namespaces and root of one container. They are created once and entered by the main program
//! and by every exec.

use std::{
    fs::File,
    io::{self, Write},
    os::fd::{AsFd, OwnedFd},
    path::Path,
    rc::Rc,
};

use nix::sys::{prctl, signal::Signal};
use rustix::{
    fs::{CWD, Mode, OFlags, openat},
    process::Pid,
    system::sethostname,
    thread::{ThreadNameSpaceType, UnshareFlags, move_into_link_name_space},
};

use crate::cgroup;

use super::{
    Container, Context, ID_RANGE_SIZE, Identity, Network, PrivateUsers, RootFs, Security,
    fork::{self, ChildStatus, StatusSender},
    init::Init,
    root,
    root_dir::{Kind, RootDir},
    user_namespace,
};

/// A container that is ready to run programs.
pub(crate) struct Namespaces {
    /// The namespace files, except the PID namespace, which the monitor has entered for all its
    /// children. They are kept open because a rootless monitor cannot reopen those of a
    /// non-dumpable process.
    files: Vec<File>,
    pub(crate) identity: Identity,
    /// The user ID of the program as seen from the host.
    pub(crate) host_uid: u32,
    /// The container's `/dev/pts`, so that its terminals have names inside it.
    pub(crate) terminals: Option<OwnedFd>,
    /// The init, if the container has one. Programs must be started as its children.
    pub(crate) init: Option<Rc<Init>>,
}

/// The inputs for creating a container.
#[derive(Clone, Copy)]
pub(crate) struct ContainerConfig<'a> {
    pub(crate) container: &'a Container,
    pub(crate) root: &'a RootFs,
    /// The working directory, which is created if it is missing. Defaults to the root.
    pub(crate) working_dir: Option<&'a str>,
    /// Files through which a process joins the container's cgroups.
    pub(crate) join_files: &'a [File],
    /// The cgroups that those files belong to.
    pub(crate) cgroups: &'a [cgroup::Cgroup],
    /// The private user namespace, if any.
    pub(crate) users: Option<&'a PrivateUsers>,
    /// Whether the monitor has joined the shared namespaces of another container of the pod.
    pub(crate) has_joined: bool,
    /// Whether CRIU restores processes into the container.
    pub(crate) is_restored: bool,
}

/// Returns the namespaces in which the container's first process must be started.
pub(crate) fn clone_flags(config: ContainerConfig<'_>) -> ThreadNameSpaceType {
    let mut flags = ThreadNameSpaceType::MOUNT;
    // The monitor has already entered a shared PID namespace.
    flags.set(ThreadNameSpaceType::PROCESS_ID, config.container.has_own_pid_namespace());
    if config.users.is_some() {
        // The other namespaces must belong to the container's user namespace, which is entered
        // later.
        return flags;
    }
    if config.has_joined {
        return flags;
    }
    let flags = flags
        | ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME
        | ThreadNameSpaceType::INTER_PROCESS_COMMUNICATION;
    match config.container.network {
        Network::None => flags | ThreadNameSpaceType::NETWORK,
        // With `Nat`, the monitor has already entered the pod's network namespace.
        Network::Host | Network::Nat => flags,
    }
}

impl Namespaces {
    /// Opens the namespaces of `pid`. From then on, all children of this process start in its
    /// PID namespace.
    pub(crate) fn open(
        pid: Pid,
        identity: Identity,
        config: ContainerConfig<'_>,
    ) -> io::Result<Self> {
        // The mount namespace comes last, because entering it hides the host's /proc.
        let names = match config.container.network {
            Network::None => &["cgroup", "ipc", "uts", "net", "mnt"][..],
            Network::Host | Network::Nat => &["cgroup", "ipc", "uts", "mnt"],
        };
        // The user namespace comes first, because it owns the others.
        let names = config.users.map(|_| "user").into_iter().chain(names.iter().copied());
        Self::open_named(pid, identity, config, names)
    }

    /// Like [`Self::open`], for a container that CRIU has restored in this process's network
    /// namespace.
    pub(crate) fn open_restored(
        pid: Pid,
        identity: Identity,
        config: ContainerConfig<'_>,
        init: Option<Rc<Init>>,
    ) -> io::Result<Self> {
        // CRIU adds a time namespace where the kernel has them, so that monotonic clocks continue.
        // That and the cgroup namespace belong to the host's user namespace.
        let time = Path::new("/proc/self/ns/time").exists().then_some("time");
        let names = time.into_iter().chain(["cgroup"]).chain(config.users.map(|_| "user"));
        let opened = Self::open_named(pid, identity, config, names.chain(["ipc", "uts", "mnt"]))?;
        Ok(Self { init, ..opened })
    }

    fn open_named<'n>(
        pid: Pid,
        identity: Identity,
        config: ContainerConfig<'_>,
        names: impl Iterator<Item = &'n str>,
    ) -> io::Result<Self> {
        let open = |name: &str| File::open(format!("/proc/{pid}/ns/{name}"));
        // Without this, programs get host terminals, which have no names in the container. An
        // interpreter's container is excluded because the pod controls its /dev.
        let terminals = open_terminals(pid).ok().filter(|_| config.root.interpreter.is_none());
        let open_all = || {
            move_into_link_name_space(open("pid")?.as_fd(), None)?;
            names.map(open).collect::<io::Result<Vec<File>>>()
        };
        let files = open_all().context("open the container's namespaces")?;
        let host_uid = config.users.map_or(identity.uid, |users| users.to_host_id(identity.uid));
        Ok(Self { files, identity, host_uid, terminals, init: None })
    }

    /// Returns the same container for another user. A child process looks the user up in the
    /// container's current files.
    pub(crate) fn for_user(&self, user: &str, security: &Security) -> io::Result<Self> {
        let child_main = |status: StatusSender| {
            fork::set_undumpable();
            let lookup = self.enter().and_then(|()| {
                let root = RootDir::new(File::open("/")?.into());
                Identity::find_for_exec(&root, user, security)
            });
            let _ = status
                .send(&lookup.map_or_else(|error| failure_status(&error), ChildStatus::Created));
            0
        };
        let mut lookup = Err(io::Error::other(format!("cannot look up the user {user:?}")));
        // The monitor reaps this child with all its others.
        fork::start(ThreadNameSpaceType::empty(), child_main, |_, status| {
            lookup = match status {
                ChildStatus::Created(identity) => Ok(identity),
                ChildStatus::Failed { message, .. } => Err(io::Error::other(message)),
            };
            Ok(())
        })?;
        let identity = lookup?;
        let host_uid = match self.host_uid.saturating_sub(self.identity.uid) {
            0 => identity.uid,
            first if identity.uid.max(identity.gid) < ID_RANGE_SIZE => first + identity.uid,
            _ => {
                let message = format!(
                    "with hostUsers: false, user and group IDs must be below {ID_RANGE_SIZE}"
                );
                return Err(io::Error::other(message));
            }
        };
        let files = self.files.iter().map(File::try_clone).collect::<Result<_, _>>()?;
        Ok(Self { files, identity, host_uid, terminals: None, init: self.init.clone() })
    }

    /// Returns the mount namespace, which distinguishes the container's processes from those of the
    /// pod's other containers.
    pub(crate) fn mounts(&self) -> &File {
        self.files.last().expect("every container has a mount namespace, and it is last")
    }

    /// Moves this process into the container, at its root directory.
    pub(crate) fn enter(&self) -> io::Result<()> {
        let mut namespaces = self.files.iter();
        namespaces
            .try_for_each(|namespace| move_into_link_name_space(namespace.as_fd(), None))
            .context("enter the container")
    }
}

/// Opens the `/dev/pts` of the container of `pid`.
pub(super) fn open_terminals(pid: Pid) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(openat(CWD, format!("/proc/{pid}/root/dev/pts"), flags, Mode::empty())?)
}

/// Moves this process into the cgroups that the files belong to.
pub(crate) fn join_cgroups(join_files: &[File]) -> io::Result<()> {
    join_files.iter().try_for_each(|mut group| group.write_all(b"0")).context("join the cgroups")
}

/// Converts an error to a failure message with a stable reason.
pub(crate) fn failure_status(error: &io::Error) -> ChildStatus {
    use boss_proto::intent::Reason;
    // Even an invalid pod or image setting is retryable, because the image tag may later point to
    // another image.
    let reason = match error.kind() {
        io::ErrorKind::PermissionDenied => Reason::PermissionDenied,
        _ => Reason::CreateFailed,
    };
    ChildStatus::Failed { reason: reason.to_string(), message: error.to_string(), program: None }
}

/// Builds the container around this process, which is the first in its namespaces. Returns the user
/// of its program.
pub(crate) fn build(config: ContainerConfig<'_>) -> io::Result<Identity> {
    // A container must not keep running without its monitor.
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    join_cgroups(config.join_files)?;
    let umask = rustix::process::umask(rustix::fs::Mode::empty());
    let root_dir = root::enter(config, user_namespace::is_initial()?)?;
    unshare_cgroups().context("hide the host's cgroups")?;
    if config.container.network == Network::None {
        super::network::start_loopback().context("start the loopback network")?;
    }
    sethostname(config.container.hostname.as_bytes()).context("set the host name")?;
    let identity = Identity::find(&root_dir, &config.root.user, &config.container.security)?;
    create_working_dir(&root_dir, config.working_dir)?;
    if config.container.security.read_only_root {
        root::make_read_only().context("make the root read-only")?;
    }
    rustix::process::umask(umask);
    Ok(identity)
}

fn create_working_dir(root_dir: &RootDir, dir: Option<&str>) -> io::Result<()> {
    let Some(dir) = dir else { return Ok(()) };
    root_dir
        .find_or_create(&Path::new("/").join(dir), Kind::Directory)
        .map(drop)
        .context(format_args!("create the working directory {dir:?}"))
}

/// Makes this process's cgroups the roots of a new cgroup namespace.
#[expect(unsafe_code, reason = "unshare is unsafe because it can unshare the descriptor table")]
pub(crate) fn unshare_cgroups() -> io::Result<()> {
    // SAFETY: the descriptor table is not unshared, and the process is single-threaded.
    Ok(unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWCGROUP) }?)
}
