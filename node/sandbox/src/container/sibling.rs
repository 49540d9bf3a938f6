//! Finds and joins the other containers of a pod. Every running container is in the pod's shared
//! namespaces, so a new container enters them through any one. Nothing else keeps them alive: when
//! no container is running, the next one creates new namespaces.

use std::{
    fs::{self, File},
    io,
    os::fd::AsFd,
    path::Path,
};

use rustix::thread::{CapabilitySet, capabilities, move_into_link_name_space};

use super::{Container, Context, Network, Pause};
use crate::{
    files::{self, Plan, State},
    proc_stat::{self, ProcStat},
};

/// The shared namespaces of a running container of the same pod. Holding this keeps them alive.
pub(crate) struct Sibling {
    users: File,
    shared: Vec<File>,
    pause: Option<Pause>,
}

impl Sibling {
    /// Finds a running sibling of the sandbox in `dir`, if there is one. For a container with a PID
    /// target, only that one qualifies.
    pub(crate) fn find(dir: &Path, container: &Container) -> Option<Self> {
        let pod = dir.parent().filter(|_| container.has_sibling_containers)?;
        let siblings = fs::read_dir(pod).ok()?.filter_map(|entry| Some(entry.ok()?.path()));
        let boot_id = proc_stat::boot_id();
        let mut running = siblings.filter(|sibling| sibling != dir).filter_map(|sibling| {
            let state: State = files::read(&sibling, files::STATE).ok()??;
            let has_exited = state.boot_id != boot_id || sibling.join(files::EXIT).exists();
            let is_wanted = container.pid_target.as_ref().is_none_or(|name| runs(&sibling, name));
            (!has_exited && is_wanted).then_some((sibling, state.running))
        });
        running.find_map(|(sibling, running)| {
            let open = |name: &str| File::open(format!("/proc/{}/ns/{name}", running.pid)).ok();
            let names: &[&str] = match container.network {
                Network::None => &["ipc", "uts", "net"],
                // The host network needs no joining, and a pod network is entered through its own
                // file.
                Network::Host | Network::Nat => &["ipc", "uts"],
            };
            let joins_pid = container.shares_processes || container.pid_target.is_some();
            let names = names.iter().chain(joins_pid.then_some(&"pid"));
            let shared = names.map(|name| open(name)).collect::<Option<Vec<_>>>()?;
            let users = open("user")?;
            // The sibling's monitor holds the pause process for as long as the check below
            // succeeds.
            let pause =
                container.shares_processes.then(|| Pause::share(&sibling, dir)).transpose().ok()?;
            // The PID may have been reused since it was recorded.
            let stat = ProcStat::read(running.pid).ok()??;
            (stat.start_ticks == running.start_ticks).then_some(Self { users, shared, pause })
        })
    }

    /// Returns the user namespace that owns the shared namespaces.
    pub(crate) fn users(&self) -> &File {
        &self.users
    }

    /// Permanently moves the monitor into the shared namespaces, so that all its children inherit
    /// them. Returns the pod's pause process, if it has one.
    pub(crate) fn join(self) -> io::Result<Option<Pause>> {
        let enter = || {
            // A rootless monitor has privileges over these namespaces only inside their user
            // namespace.
            if !capabilities(None)?.effective.contains(CapabilitySet::SYS_ADMIN) {
                move_into_link_name_space(self.users.as_fd(), None)?;
            }
            self.shared
                .iter()
                .try_for_each(|namespace| move_into_link_name_space(namespace.as_fd(), None))
        };
        enter().context("join the other containers of the pod")?;
        Ok(self.pause)
    }
}

/// Whether the sandbox in `dir` belongs to the named container.
fn runs(dir: &Path, container: &str) -> bool {
    matches!(files::read::<Plan>(dir, files::PLAN), Ok(Some(plan)) if plan.spec.container == container)
}
