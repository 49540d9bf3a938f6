//! Saves a frozen container as a checkpoint: CRIU's images, and what only the monitor knows.

#[cfg(target_arch = "x86_64")]
mod sleeps;

use std::{
    fs::{self, File},
    io::{self, Read},
    os::{fd::AsFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
};

use boss_base::proc_stat::{self, ProcStat};
use rustix::{
    fs::{AtFlags, StatxFlags, statx},
    process::Pid,
    thread::move_into_link_name_space,
};
use serde::{Deserialize, Serialize};

use super::{
    child_stdio::SavedStdio,
    control::Server,
    criu::{
        self,
        container_view::Root,
        open_files::{CURRENT_VERSION, Volumes},
        unix_sockets::Sockets,
    },
    processes::SavedProcess,
    volume_archives::Volume,
};
use crate::{
    Workload,
    checkpoint::{Purpose, SaveRequest},
    container::{
        Container, DetachedMounts, ExternalMount, Identity, RootFs, Security, external_mounts,
    },
    files::{self, Plan},
};

/// The file of a checkpoint with the [`SavedContainer`].
pub(super) const STATE: &str = "container.json";
/// The file of a checkpoint with the init's binary. A later release may have another one.
pub(super) const INIT_BINARY: &str = "init";
const INIT_BYTES_MAX: u64 = 1 << 20;
/// The number of files in the root directory among which CRIU searches for those that are watched.
const TOP_LEVEL_FILES_MAX: usize = 1000;
/// The descriptor on which the init reports exits.
const INIT_SOCKET: u32 = 3;
/// The size limit of a deleted file that a process has open, which CRIU stores in 32 bits.
const DELETED_FILE_BYTES_MAX: u32 = u32::MAX;

/// What the monitor knows about a saved container.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedContainer {
    /// The program and its arguments.
    pub(super) command: Vec<String>,
    pub(super) privileges: SavedPrivileges,
    pub(super) identity: Identity,
    pub(super) init: Option<SavedInit>,
    pub(super) mounts: Vec<ExternalMount>,
    pub(super) streams: SavedStreams,
}

/// The processes that the monitor has started, and their streams.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedStreams {
    /// The main process is first.
    pub(super) processes: Vec<SavedProcess>,
    /// The outputs that the descendants of finished processes still have open.
    pub(super) released: Vec<SavedStdio>,
}

/// The settings that the saved processes keep, whatever the pod that restores them says.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedPrivileges {
    security: Security,
    has_user_namespace: bool,
    without_init: bool,
}

/// CRIU's keys for the files of the init that are outside the container.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedInit {
    pub(super) binary: String,
    pub(super) socket: String,
}

/// A running container.
pub(super) struct Source<'a> {
    pub(super) plan: &'a Plan,
    /// PID 1 of the container.
    pub(super) root: Pid,
    pub(super) has_init: bool,
    pub(super) identity: Identity,
}

impl SavedPrivileges {
    pub(super) fn of(container: &Container) -> Self {
        // The user is compared by its IDs, because a snapshot's image takes over its name.
        let security = Security {
            user: None,
            user_name: String::new(),
            group: None,
            ..container.security.clone()
        };
        Self {
            security,
            has_user_namespace: container.has_user_namespace,
            without_init: container.without_init,
        }
    }
}

/// Returns the program of a plan, with its arguments.
pub(super) fn command_of(plan: &Plan) -> Vec<String> {
    std::iter::once(&plan.spec.program).chain(&plan.spec.args).cloned().collect()
}

/// Returns the container of a plan, and its root file system.
pub(super) fn container_of(plan: &Plan) -> io::Result<(&Container, &RootFs)> {
    match (&plan.spec.workload, &plan.root) {
        (Workload::Container(container), Some(root)) => Ok((container, root)),
        _ => Err(io::Error::other("only containers have checkpoints")),
    }
}

/// Whether the mount is one of the pod's emptyDir volumes.
pub(super) fn is_empty_dir(plan: &Plan, external: &ExternalMount) -> bool {
    let mut mounts = plan.root.iter().flat_map(|root| &root.mounts);
    let volume = mounts.rfind(|mount| mount.target == external.path);
    volume.is_some_and(|volume| volume.is_empty_dir_of(&plan.spec.id))
}

impl Source<'_> {
    /// Writes the checkpoint. The container stays frozen.
    pub(super) fn save(
        self,
        request: &SaveRequest,
        streams: SavedStreams,
        server: &mut Server,
    ) -> io::Result<()> {
        let (container, root) = container_of(self.plan)?;
        check_settings(container, root)?;
        self.check_process_tree()?;
        let checkpoint = &request.checkpoint;
        checkpoint.create()?;
        let saved = SavedContainer {
            command: command_of(self.plan),
            privileges: SavedPrivileges::of(container),
            identity: self.identity.clone(),
            init: self.has_init.then(|| self.save_init(checkpoint.dir())).transpose()?,
            mounts: external_mounts(self.root, root)?,
            streams,
        };
        let volumes = self.volumes(root, request);
        #[cfg(target_arch = "x86_64")]
        sleeps::make_restartable(&request.freezer);
        self.dump(request, &saved, server)?;
        self.adapt_images(checkpoint.dir(), &volumes)?;
        self.save_volumes(request, &saved.mounts, root, server)?;
        files::write_without_sync(checkpoint.dir(), STATE, &saved)?;
        // The agent has reserved an estimate, which omits deleted files and the buffers of sockets.
        let disk = rustix::fs::statvfs(checkpoint.dir())?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < request.free_bytes_min {
            let message =
                "the checkpoint would fill the node's disk: `bossctl df` shows what takes it";
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        checkpoint.complete()
    }

    /// Repairs what CRIU has saved but could not restore, or fails.
    fn adapt_images(&self, dir: &Path, volumes: &Volumes) -> io::Result<()> {
        let root = File::open(self.proc_path("root"))?.into();
        let root = Root(&root);
        let sandbox = &self.plan.spec.id.uid;
        criu::sessions::check(dir)?;
        volumes.adapt_open_files(dir, &root)?;
        criu::deleted_files::relocate(dir, &root, sandbox)?;
        Sockets { root: &root, pids: &volumes.pids, shared: &volumes.shared, sandbox }
            .adapt(dir)?;
        criu::images::resolve_controlling_terminals(dir)
    }

    /// Fails if a process of the container does not descend from its PID 1, because CRIU would leave
    /// it out and still succeed.
    fn check_process_tree(&self) -> io::Result<()> {
        let namespace = |pid: u32| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
        let parent = |pid: &u32| Some(ProcStat::read(*pid).ok()??.parent).filter(|pid| *pid > 0);
        let root = self.root.as_raw_pid().unsigned_abs();
        let own = namespace(root).ok_or_else(|| io::Error::other("the container has exited"))?;
        let is_outside_tree = |pid: &u32| {
            namespace(*pid).as_ref() == Some(&own)
                && !proc_stat::has_exited(*pid)
                && !std::iter::successors(Some(*pid), parent).any(|ancestor| ancestor == root)
        };
        let Some(pid) = proc_stat::all_pids()?.into_iter().find(is_outside_tree) else {
            return Ok(());
        };
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        Err(io::Error::other(format!(
            "process {:?} does not descend from the container's PID 1: end it, or set init: true in the container (docker run --init)",
            name.trim_end()
        )))
    }

    fn volumes(&self, root: &RootFs, request: &SaveRequest) -> Volumes {
        let pids = request.freezer.members();
        let mut volumes = Volumes { saves_shared_memory: true, pids, ..Volumes::default() };
        for mount in &root.mounts {
            let source = mount.source.join(&mount.sub_path);
            let version = fs::read_link(source.join(CURRENT_VERSION));
            volumes.versions.extend(version.map(|version| mount.target.join(version)));
            let is_own = mount.is_empty_dir_of(&self.plan.spec.id) || !source.is_dir();
            if request.purpose != Purpose::Hibernation && !is_own {
                volumes.shared.push(mount.target.clone());
            }
            volumes.saves_shared_memory &= !mount.target.starts_with("/dev/shm");
        }
        volumes
    }

    fn save_init(&self, dir: &Path) -> io::Result<SavedInit> {
        let binary = File::open(self.proc_path("exe"))?;
        let status = statx(&binary, "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID | StatxFlags::INO)?;
        io::copy(&mut binary.take(INIT_BYTES_MAX), &mut File::create(dir.join(INIT_BINARY))?)?;
        let descriptor = |number: u32| fs::metadata(self.proc_path(&format!("fd/{number}")));
        // An init that was frozen before it first ran still has the socket as its stdin.
        let socket = descriptor(INIT_SOCKET).or_else(|_| descriptor(0))?;
        Ok(SavedInit {
            binary: format!("file[{:x}:{:x}]", status.stx_mnt_id, status.stx_ino),
            socket: format!("socket:[{}]", socket.ino()),
        })
    }

    fn dump(
        &self,
        request: &SaveRequest,
        saved: &SavedContainer,
        server: &mut Server,
    ) -> io::Result<()> {
        let mut external = Vec::new();
        for (index, mount) in saved.mounts.iter().enumerate() {
            external.push(format!("mnt[{}]:{index}", mount.path.display()));
        }
        if let Some(init) = &saved.init {
            external.extend([init.binary.clone(), init.socket.replace("socket:", "unix")]);
        }
        let SavedStreams { processes, released } = &saved.streams;
        let streams = processes.iter().map(|process| &process.stdio).chain(released);
        let terminals: Vec<&str> = streams.filter_map(SavedStdio::terminal_key).collect();
        if !terminals.is_empty() {
            let tty = fs::metadata(self.proc_path("root/dev/tty"))?;
            external.push(format!("tty[{:x}:{:x}]", tty.rdev(), tty.dev()));
        }
        external.extend(terminals.into_iter().map(str::to_owned));

        let mut command = criu::command(&request.criu, "dump", &request.checkpoint);
        command.arg(format!("--tree={}", self.root)).args(["--leave-running", "--skip-in-flight"]);
        command.arg("--freeze-cgroup").arg(request.freezer.dir());
        // Named semaphores are deleted files that have another link.
        command.arg("--link-remap");
        command.arg(format!("--ghost-limit={DELETED_FILE_BYTES_MAX}"));
        command.args(external.iter().map(|resource| format!("--external={resource}")));
        // Overlayfs cannot open a file by its handle, so CRIU must search for what inotify watches.
        command.arg("--force-irmap");
        for path in self.top_level_paths()? {
            command.arg("--irmap-scan-path").arg(path);
        }
        // From inside the pod's network, CRIU saves the sockets but not the links and routes.
        let network = File::open(self.proc_path("ns/net"))?;
        criu::run(command, server, move || Ok(move_into_link_name_space(network.as_fd(), None)?))
    }

    fn top_level_paths(&self) -> io::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(self.proc_path("root"))?.flatten();
        let (directories, files): (Vec<_>, Vec<_>) =
            entries.partition(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        let entries = files.iter().take(TOP_LEVEL_FILES_MAX).chain(&directories);
        let names = entries.map(fs::DirEntry::file_name);
        let searched = names.filter(|name| !["proc", "sys", "dev"].iter().any(|own| name == own));
        Ok(searched.map(|name| Path::new("/").join(name)).collect())
    }

    /// Saves the emptyDir volumes in memory, and for a snapshot also those on disk.
    fn save_volumes(
        &self,
        request: &SaveRequest,
        mounts: &[ExternalMount],
        root: &RootFs,
        server: &mut Server,
    ) -> io::Result<()> {
        let is_saved = |mount: &ExternalMount| {
            (mount.is_tmpfs || request.purpose != Purpose::Hibernation)
                && is_empty_dir(self.plan, mount)
                && !request.skips_volume(&mount.path)
        };
        let namespace = File::open(self.proc_path("ns/mnt"))?;
        let users = root.users.map(|_| File::open(self.proc_path("ns/user"))).transpose()?;
        let mut bytes_in_memory = 0;
        for (index, external) in mounts.iter().enumerate().filter(|(_, mount)| is_saved(mount)) {
            let detached = DetachedMounts::clone_from(&namespace, [&*external.path].into_iter())?;
            let Some(mount) = detached.get(0) else { continue };
            let volume = Volume { index, mount, users: users.as_ref() };
            let bytes = volume.save(&request.checkpoint, server)?;
            bytes_in_memory += if external.is_tmpfs { bytes } else { 0 };
        }
        self.check_memory_limit(bytes_in_memory)
    }

    /// Refuses volumes that the restored container would have no room for. Other containers may have
    /// written them, but a restore counts them toward this one.
    fn check_memory_limit(&self, volume_bytes: u64) -> io::Result<()> {
        // The container may have been resized since the monitor read its plan.
        let limit = self
            .plan
            .cgroups
            .iter()
            .find_map(|group| group.memory_usage()?.limit_bytes)
            .filter(|_| volume_bytes > 0);
        let Some(limit) = limit else { return Ok(()) };
        if volume_bytes + crate::cgroup::anonymous_bytes(&self.plan.cgroups).unwrap_or(0) <= limit {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "a restore counts the {} MiB of the volumes in memory toward this container's memory limit of {} MiB, \
             which they would exceed: remove files from them",
            volume_bytes >> 20,
            limit >> 20
        )))
    }

    fn proc_path(&self, name: &str) -> String {
        format!("/proc/{}/{name}", self.root)
    }
}

/// Refuses a container that has state outside its processes and files, or can change its mounts.
fn check_settings(container: &Container, root: &RootFs) -> io::Result<()> {
    let security = &container.security;
    let can_mount =
        security.add_capabilities.iter().any(|name| name == "SYS_ADMIN" || name == "ALL");
    let obstacle = if !root.devices.is_empty() {
        "a GPU or a host device"
    } else if security.privileged || can_mount {
        "privileged mode or the capability SYS_ADMIN"
    } else if !container.has_own_pid_namespace() {
        "hostPID or shareProcessNamespace"
    } else {
        return Ok(());
    };
    Err(io::Error::other(format!(
        "a container with {obstacle} cannot be saved: suspend or stop it instead"
    )))
}
