//! Sets up a container's `/dev`: the standard devices, and private terminals and shared memory.
//! Device nodes created in the container cannot be opened, so no device allowlist is needed.

use std::{io, os::fd::OwnedFd, path::Path};

use rustix::{
    fs::{CWD, FileType, Mode, makedev, mkdirat, mknodat, symlinkat},
    mount::MountAttrFlags,
};

use super::{
    Context,
    mounts::{self, NOSUID_NODEV_NOEXEC, Submounts},
    root_dir::{Kind, RootDir},
};

/// The name, major number and minor number of each standard device.
const NODES: [(&str, u32, u32); 6] = [
    ("null", 1, 3),
    ("zero", 1, 5),
    ("full", 1, 7),
    ("random", 1, 8),
    ("urandom", 1, 9),
    ("tty", 5, 0),
];
const LINKS: [(&str, &str); 5] = [
    ("/proc/self/fd", "fd"),
    ("/proc/self/fd/0", "stdin"),
    ("/proc/self/fd/1", "stdout"),
    ("/proc/self/fd/2", "stderr"),
    ("pts/ptmx", "ptmx"),
];
/// The size of `/dev/shm`, the same as Docker's default.
const SHARED_MEMORY_SIZE: &str = "64m";
/// All containers of a node share `kernel.pty.max`.
const TERMINALS_MAX: &str = "1024";

/// The mounts of `/dev`. They are prepared before the root is switched, because some come from the
/// host.
pub(super) struct Devices {
    directory: OwnedFd,
    terminals: OwnedFd,
    memory: OwnedFd,
    queues: OwnedFd,
    source: Source,
}

enum Source {
    /// Device nodes created for the container.
    Created,
    /// Individual bind mounts of the host's nodes, used where nodes cannot be created.
    BindMounted(Vec<OwnedFd>),
    /// The host's entire `/dev`.
    Host,
}

impl Devices {
    pub(super) fn prepare(is_privileged: bool, is_real_root: bool) -> io::Result<Self> {
        let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NOEXEC;
        let source = match (is_privileged, is_real_root) {
            (true, true) => Source::Host,
            (_, true) => Source::Created,
            _ => Source::BindMounted(
                NODES
                    .iter()
                    .map(|(name, ..)| {
                        mounts::clone_tree(CWD, &format!("/dev/{name}"), Submounts::Exclude)
                    })
                    .collect::<Result<_, _>>()
                    .context("bind-mount the host's devices")?,
            ),
        };
        let directory = match source {
            Source::Host => {
                mounts::clone_tree(CWD, "/dev", Submounts::Exclude).context("bind-mount /dev")?
            }
            _ => mounts::create("tmpfs", &[("mode", "755"), ("size", "64m")], attributes)?,
        };
        let mut terminals = vec![("ptmxmode", "0666"), ("mode", "0620"), ("max", TERMINALS_MAX)];
        if is_real_root {
            // GID 5 is conventionally the group tty.
            terminals.push(("gid", "5"));
        }
        let memory = [("mode", "1777"), ("size", SHARED_MEMORY_SIZE)];
        Ok(Self {
            directory,
            terminals: mounts::create("devpts", &terminals, attributes)?,
            memory: mounts::create("tmpfs", &memory, NOSUID_NODEV_NOEXEC)?,
            queues: mounts::create("mqueue", &[], NOSUID_NODEV_NOEXEC)?,
            source,
        })
    }

    pub(super) fn attach(self, root_dir: &RootDir) -> io::Result<()> {
        mounts::attach(
            &self.directory,
            root_dir.find_or_create(Path::new("/dev"), Kind::Directory)?,
        )
        .context("mount /dev")?;
        match &self.source {
            Source::Host => {}
            Source::Created => self.populate(root_dir, None).context("populate /dev")?,
            Source::BindMounted(nodes) => {
                self.populate(root_dir, Some(nodes)).context("populate /dev")?
            }
        }
        for (mount, path) in [
            (&self.terminals, "/dev/pts"),
            (&self.memory, "/dev/shm"),
            (&self.queues, "/dev/mqueue"),
        ] {
            let mount_point = root_dir.find_or_create(Path::new(path), Kind::Directory)?;
            mounts::attach(mount, mount_point).context(format_args!("mount {path}"))?;
        }
        Ok(())
    }

    fn populate(&self, root_dir: &RootDir, host_nodes: Option<&Vec<OwnedFd>>) -> io::Result<()> {
        for (index, (name, major, minor)) in NODES.into_iter().enumerate() {
            let created;
            let node = match host_nodes {
                Some(host_nodes) => {
                    root_dir.find_or_create(&Path::new("/dev").join(name), Kind::File)?;
                    &host_nodes[index]
                }
                None => {
                    let mode = Mode::from_raw_mode(0o666);
                    let device = makedev(major, minor);
                    mknodat(&self.directory, name, FileType::CharacterDevice, mode, device)?;
                    created = mounts::clone_tree(&self.directory, name, Submounts::Exclude)?;
                    &created
                }
            };
            mounts::attach(node, root_dir.find(&Path::new("/dev").join(name))?)?;
        }
        for (target, name) in LINKS {
            symlinkat(target, &self.directory, name)?;
        }
        for name in ["pts", "shm", "mqueue"] {
            mkdirat(&self.directory, name, Mode::from_raw_mode(0o755))?;
        }
        // After this, only the devices that have their own mounts can be opened.
        let nodev = MountAttrFlags::MOUNT_ATTR_NODEV;
        mounts::change_attributes(
            &self.directory,
            Submounts::Exclude,
            nodev,
            MountAttrFlags::empty(),
        )
    }
}
