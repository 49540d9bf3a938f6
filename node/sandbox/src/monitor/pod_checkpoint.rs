//! The monitor's part in the checkpoint of a pod with several containers: the namespaces that they
//! share, and the waits for each other.
//!
//! CRIU saves only the namespaces that differ from its own, which are the monitor's. It restores the
//! processes into its own where it has saved none.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::Path,
    process::{self, Command},
    thread::sleep,
    time::Duration,
};

use nix::sched::{CloneFlags, unshare};
use rustix::{process::Pid, thread::move_into_link_name_space};

use super::{control::Server, save::container_of};
use crate::{
    checkpoint::{
        SaveRequest,
        pod::{BARRIER_SCRIPT, PodRestore, PodSave},
    },
    container::init,
    control::Report,
    files::Plan,
};

/// The namespaces that the containers of a pod share, besides the network.
const SHARED: [&str; 2] = ["ipc", "uts"];
/// The file in which the first sandbox of a restored pod records the PID of its monitor.
const MONITOR_PID: &str = "monitor.pid";
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The number of polls between two reports that the monitor is busy.
const POLLS_PER_REPORT: u64 = 250;

/// Moves the monitor so that CRIU saves the shared namespaces of `root` only if it should.
pub(super) fn prepare_save(plan: &Plan, root: Pid, request: &SaveRequest) -> io::Result<()> {
    let (container, root_fs) = container_of(plan)?;
    if !container.has_sibling_containers {
        return Ok(());
    }
    let Some(pod) = &request.pod else { return leave_shared_namespaces() };
    SHARED.into_iter().try_for_each(|name| join(root, name))?;
    if root_fs.users.is_some() && has_system_v_objects() {
        return Err(io::Error::other(
            "with hostUsers: false, containers cannot keep sharing System V IPC objects: remove them",
        ));
    }
    if pod.saves_namespaces { leave_shared_namespaces() } else { Ok(()) }
}

/// Reports that the container is saved, and waits until the agent has disconnected. Fails unless
/// the agent has completed the pod's checkpoint.
pub(super) fn wait_for_pod(pod: &PodSave, server: &mut Server, peer_id: u64) -> io::Result<()> {
    server.send(peer_id, &Report::Command(Ok(0)));
    let mut polls = 0_u64;
    while !server.has_hung_up(peer_id) {
        polls += 1;
        if polls.is_multiple_of(POLLS_PER_REPORT) {
            server.report_busy();
        }
        #[expect(clippy::disallowed_methods, reason = "the monitor has no async runtime")]
        sleep(POLL_INTERVAL);
    }
    if pod.checkpoint.is_usable() {
        Ok(())
    } else {
        Err(io::Error::other("another container of the pod was not saved"))
    }
}

/// If the sandbox in `dir` is restored with others, moves the monitor into the pod's namespaces.
/// Call it before creating a socket for the container: CRIU saves only those of its network.
pub(super) fn join_pod(dir: &Path, plan: &Plan) -> io::Result<()> {
    let Some(PodRestore { first_sandbox, .. }) = PodRestore::read(dir)? else { return Ok(()) };
    if first_sandbox == dir {
        leave_shared_namespaces()?;
        return fs::write(dir.join(MONITOR_PID), process::id().to_string());
    }
    let first = fs::read_to_string(first_sandbox.join(MONITOR_PID))?;
    let first = first.parse().ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidData)?;
    shared_after_restore(plan)?.iter().chain(&["net"]).try_for_each(|name| join(first, name))
}

/// CRIU creates a user namespace for each container, from which it cannot join those of another.
fn shared_after_restore(plan: &Plan) -> io::Result<&'static [&'static str]> {
    Ok(if container_of(plan)?.1.users.is_some() { &[] } else { &SHARED })
}

/// If the sandbox in `dir` is restored with others, makes `criu` use the pod's namespaces and wait
/// at its barriers. The result must be kept until `criu` has run.
pub(super) fn prepare_restore(
    dir: &Path,
    plan: &Plan,
    criu: &mut Command,
) -> io::Result<Option<(OwnedFd, OwnedFd)>> {
    let Some(PodRestore { first_sandbox, container }) = PodRestore::read(dir)? else {
        return Ok(None);
    };
    let shared = shared_after_restore(plan)?;
    let own_pid = process::id();
    if container.has_namespaces {
        criu.args(shared.iter().map(|name| format!("--join-ns={name}:/proc/{own_pid}/ns/{name}")));
    }
    // The state directory may be mounted with noexec.
    let (mount, script) = init::install_saved(BARRIER_SCRIPT.as_bytes())?;
    criu.arg(format!("--action-script=/proc/{own_pid}/fd/{}", script.as_raw_fd()));
    criu.env("BOSS_BARRIERS", first_sandbox).env("BOSS_CONTAINER", container.name);
    Ok(Some((mount, script)))
}

fn join(pid: Pid, name: &str) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/{name}"))?;
    Ok(move_into_link_name_space(namespace.as_fd(), None)?)
}

fn leave_shared_namespaces() -> io::Result<()> {
    Ok(unshare(CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS)?)
}

/// Whether the monitor's IPC namespace has an object. Each table starts with a header.
fn has_system_v_objects() -> bool {
    let read = |kind| fs::read_to_string(format!("/proc/sysvipc/{kind}")).unwrap_or_default();
    ["msg", "sem", "shm"].into_iter().any(|kind| read(kind).lines().count() > 1)
}
