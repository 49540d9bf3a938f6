//! Starts a container from a checkpoint.
//!
//! The container is first built as for any start, so that the pod's current volumes, limits and
//! network apply. CRIU then restores the processes on top of that template's mounts.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::fd::{AsFd, OwnedFd},
    path::Path,
    rc::Rc,
};

use boss_base::process_tree;
use boss_proto::intent::Reason;
use rustix::{process::Pid, thread::move_into_link_name_space};

use super::{
    child_stdio::{ParentStdio, Replacements, StreamOwner},
    control::Server,
    criu::{self, container_view::Root, images::Destination},
    environment::Environment,
    pid_one::PidOne,
    processes::{RestoredProcess, SavedProcess},
    programs::PID_LIMIT,
    save::{self, INIT_BINARY, STATE, SavedContainer, SavedPrivileges},
    spawn::{self, Child, StartError},
    volume_archives::Volume,
};
use crate::{
    checkpoint::{Restore, TEMPORARY},
    container::{
        self, ContainerConfig, DetachedMounts, ExternalMount, Namespaces, PrivateUsers, Template,
        UPPER,
        init::{self, Init},
    },
    files::{self, Plan},
};

/// The file in which CRIU reports the host PID of the container's PID 1.
const PID_FILE: &str = "restored.pid";

/// The monitor's state of a restored container, besides that of any started one.
pub(super) struct Restored {
    pub(super) main: SavedProcess,
    pub(super) others: Vec<RestoredProcess>,
    /// The outputs that the descendants of finished processes have open.
    pub(super) released: Vec<File>,
    /// Keeps the paths of the terminals valid, which were opened in the template.
    pub(super) template: Template,
}

/// Restores the plan's checkpoint. Returns `None` if the program must be started instead.
pub(super) fn restore(
    dir: &Path,
    plan: &Plan,
    environment: &Environment,
    server: &mut Server,
) -> Result<Option<(Child, Restored)>, StartError> {
    let Some(restore) = &plan.restore else { return Ok(None) };
    let failed = |error: io::Error| {
        StartError::new(Reason::RestoreFailed, format!("cannot restore the processes: {error}"))
    };
    let saved = files::read(restore.checkpoint.dir(), STATE);
    let saved = saved.and_then(|saved| saved.ok_or_else(|| io::ErrorKind::NotFound.into()));
    let saved: SavedContainer = saved.map_err(failed)?;
    if restore.is_copy && !continues_snapshot(plan, &saved, environment).map_err(failed)? {
        return Ok(None);
    }
    let groups = spawn::join_files(plan)?;
    let restorer = Restorer { dir, plan, restore, groups: &groups };
    restorer.run(saved, environment, server).map(Some).map_err(failed)
}

/// Whether a pod that starts from a snapshot runs the snapshot's processes. It does not if it has
/// another command, or already has files of its own.
fn continues_snapshot(
    plan: &Plan,
    saved: &SavedContainer,
    environment: &Environment,
) -> io::Result<bool> {
    let (_, root) = save::container_of(plan)?;
    let has_files = fs::read_dir(root.files.join(UPPER))?.next().is_some();
    Ok(!has_files && environment.is_same_command(&saved.command, &save::command_of(plan)))
}

struct Restorer<'a> {
    dir: &'a Path,
    plan: &'a Plan,
    restore: &'a Restore,
    /// The files through which a process joins the container's cgroups.
    groups: &'a [File],
}

impl Restorer<'_> {
    fn run(
        &self,
        saved: SavedContainer,
        environment: &Environment,
        server: &mut Server,
    ) -> io::Result<(Child, Restored)> {
        let (container, root) = save::container_of(self.plan)?;
        let users = root.users.map(PrivateUsers::create).transpose()?;
        let config = ContainerConfig {
            container,
            root,
            working_dir: self.plan.spec.working_dir.as_deref(),
            join_files: self.groups,
            cgroups: &self.plan.cgroups,
            users: users.as_ref(),
            has_joined: false,
            is_restored: true,
        };
        container::enter_network(config)?;
        let template = Template::build(config)?;
        // CRIU leaves the processes in its own network namespace, and new commands inherit it.
        move_into_link_name_space(template.network.as_fd(), None)?;
        super::pod_checkpoint::join_pod(self.dir, self.plan)?;
        self.check(&saved, &template)?;
        let mounts = self.prepare_mounts(&saved, &template, users.as_ref(), server)?;
        let destination = Destination {
            hostname: &container.hostname,
            addresses: self.restore.addresses,
            first_host_id: root.users,
        };
        let images = self.restore.checkpoint.dir();
        criu::images::set_apparmor_profile(images, root.has_apparmor_profile)?;
        criu::images::adapt(images, &destination)?;
        // Volumes may have changed since the checkpoint.
        criu::deleted_files::relocate(images, &Root(&template.root), &self.plan.spec.id.uid)?;

        let first_host_id = root.users.unwrap_or(0);
        let mut streams =
            Replacements::new(StreamOwner { terminals: &template.terminals, first_host_id });
        let processes = saved.streams.processes.iter().map(|process| &process.stdio);
        let ends = processes.chain(&saved.streams.released).map(|stdio| streams.create(stdio));
        let mut ends = ends.collect::<io::Result<Vec<ParentStdio>>>()?.into_iter();
        let (root_pid, reports) =
            self.run_criu(&saved, mounts, streams.into_child_ends(), server)?;

        let host_pids = host_pids(root_pid);
        // The init reports the exit of a process that is already gone by its PID in the container.
        let host_pid = |pid: u32| {
            let host_pid = host_pids.get(&pid).copied().unwrap_or(PID_LIMIT + pid);
            Pid::from_raw(host_pid.cast_signed()).unwrap_or(root_pid)
        };
        let container_pids = saved.streams.processes.iter().map(|process| process.record.pid);
        let init = reports.map(|reports| {
            Rc::new(Init::restored(
                root_pid,
                reports,
                container_pids.map(|pid| (host_pid(pid), pid)),
            ))
        });
        let mut processes = saved.streams.processes.into_iter().zip(&mut ends);
        let (main, stdio) = processes.next().ok_or(io::ErrorKind::InvalidData)?;
        let others = processes
            .map(|(saved, ends)| RestoredProcess { pid: host_pid(saved.record.pid), saved, ends })
            .collect();
        let released = ends.flat_map(|ends| ends.outputs).map(|(_, output)| output).collect();
        // This fails if the container has already exited, which the event loop then reports.
        let namespaces = Namespaces::open_restored(root_pid, saved.identity, config, init.clone());
        let pid = host_pid(main.record.pid);
        let child = Child {
            pid,
            running: spawn::running(pid),
            stdio,
            namespaces: namespaces.ok(),
            pid_one: init.map_or(PidOne::Unmanaged, PidOne::Init),
            environment: environment.with_saved(self.plan, pid),
        };
        Ok((child, Restored { main, others, released, template }))
    }

    /// Refuses a checkpoint whose processes would have other permissions or mounts than this pod
    /// was admitted with.
    fn check(&self, saved: &SavedContainer, template: &Template) -> io::Result<()> {
        let (container, _) = save::container_of(self.plan)?;
        let ids = |identity: &container::Identity| (identity.uid, identity.gid);
        if self.restore.is_copy
            && (saved.privileges != SavedPrivileges::of(container)
                || ids(&saved.identity) != ids(&template.identity))
        {
            return Err(io::Error::other(
                "they were saved with another securityContext, hostUsers or init: use the settings \
                 of the snapshot's source, or another command to start with its files only",
            ));
        }
        let has = |mounts: &[ExternalMount], mount: &ExternalMount| {
            let is_same = |other: &ExternalMount| {
                other.path == mount.path && other.is_read_only == mount.is_read_only
            };
            mounts.iter().any(is_same)
        };
        // The template has the memory cgroup even if the saved container started without a limit.
        let is_required = |mount: &&ExternalMount| mount.path != Path::new("/sys/fs/cgroup/memory");
        let all = saved.mounts.iter().chain(template.mounts.iter().filter(is_required));
        let mut different =
            all.filter(|mount| !(has(&saved.mounts, mount) && has(&template.mounts, mount)));
        let Some(ExternalMount { path, .. }) = different.next() else { return Ok(()) };
        let advice = if path.starts_with("/sys") || path.starts_with("/proc") {
            "use the limits of the source, and a node with its kernel and cgroup version"
        } else {
            "use the volumes of the source"
        };
        Err(io::Error::other(format!(
            "the mount {} differs from that of the saved container: {advice}",
            path.display()
        )))
    }

    /// Takes the root and the external mounts from the template, and fills the saved volumes.
    fn prepare_mounts(
        &self,
        saved: &SavedContainer,
        template: &Template,
        users: Option<&PrivateUsers>,
        server: &mut Server,
    ) -> io::Result<DetachedMounts> {
        let paths = saved.mounts.iter().map(|mount| &*mount.path);
        let paths = std::iter::once(Path::new("/")).chain(paths);
        let mounts = DetachedMounts::clone_from(&template.mount_namespace, paths)?;
        let all: Vec<_> = (0..).map_while(|index| mounts.get(index)).collect();
        for (index, external) in saved.mounts.iter().enumerate() {
            // The path may be a claim in this pod, whose files must not be replaced.
            if save::is_empty_dir(self.plan, external)
                && let Some(mount) = mounts.get(index + 1)
            {
                let users = users.map(PrivateUsers::namespace);
                let volume = Volume { index, mount, users };
                volume.restore(&self.restore.checkpoint, &all, self.groups, server)?;
            }
        }
        Ok(mounts)
    }

    /// Restores the processes as children of the monitor. Returns PID 1, and the socket of the init.
    fn run_criu(
        &self,
        saved: &SavedContainer,
        mounts: DetachedMounts,
        mut inherited: Vec<(String, OwnedFd)>,
        server: &mut Server,
    ) -> io::Result<(Pid, Option<OwnedFd>)> {
        let checkpoint = &self.restore.checkpoint;
        let mut reports = None;
        let mut _binary_mount = None;
        if let Some(keys) = &saved.init {
            let (mount, binary) =
                init::install_saved(&fs::read(checkpoint.dir().join(INIT_BINARY))?)?;
            let (monitor_end, init_end) = std::os::unix::net::UnixStream::pair()?;
            inherited
                .extend([(keys.binary.clone(), binary), (keys.socket.clone(), init_end.into())]);
            reports = Some(monitor_end.into());
            _binary_mount = Some(mount);
        }
        let mut command = criu::command(&self.restore.criu, "restore", checkpoint);
        command.args(["--restore-detached", "--restore-sibling"]);
        // The permissions of a file on a volume may have changed, which does not affect an open one.
        command.arg("--skip-file-rwx-check");
        command.arg("--work-dir").arg(self.dir).arg("--pidfile").arg(self.dir.join(PID_FILE));
        command.arg("--root").arg(DetachedMounts::path(0));
        for index in 0..saved.mounts.len() {
            let path = DetachedMounts::path(index + 1);
            command.arg(format!("--external=mnt[{index}]:{}", path.display()));
        }
        for (key, descriptor) in &inherited {
            criu::inherit(&mut command, key, descriptor)?;
        }
        let _script = super::pod_checkpoint::prepare_restore(self.dir, self.plan, &mut command)?;
        let groups = self.groups.iter().map(File::try_clone).collect::<io::Result<Vec<_>>>()?;
        let enter = move || {
            container::join_cgroups(&groups)?;
            container::unshare_cgroups()?;
            mounts.attach()
        };
        checkpoint.claim()?;
        if let Err(error) = criu::run(command, server, enter) {
            // CRIU fails before any restored process runs, so the checkpoint is still current.
            process_tree::kill_all();
            checkpoint.release()?;
            return Err(error);
        }
        let _ = fs::rename(checkpoint.dir(), self.dir.join(TEMPORARY));
        let pid = fs::read_to_string(self.dir.join(PID_FILE))?.trim().parse().ok();
        Ok((pid.and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidData)?, reports))
    }
}

/// Returns the host PIDs of PID 1 and its children, by their PIDs in the container.
fn host_pids(root: Pid) -> BTreeMap<u32, u32> {
    let root = root.as_raw_pid().unsigned_abs();
    let children = process_tree::children(root).into_iter();
    children.filter_map(|pid| Some((spawn::namespace_pid(pid)?, pid))).chain([(1, root)]).collect()
}
