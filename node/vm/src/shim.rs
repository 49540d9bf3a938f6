//! The shim: the process that represents a VM under its sandbox's monitor. It starts QEMU,
//! relays the standard streams of the guest's main process, and exits with that process's status.

mod disk_image;
mod supervisor;

use std::{
    fs::{self, File},
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_guest::{
    client,
    protocol::{
        Exec, Exit, Failure, FailureKind,
        machine::{Action, Configuration},
    },
    shim::{Shim, Status},
    stdio,
};
use serde::{Deserialize, Serialize};
use tokio::{net::UnixListener, sync::Notify};

pub use self::disk_image::DiskImage;
use self::supervisor::Supervisor;
use crate::{
    cache,
    control::{self, Snapshot},
    disk, file_server,
    hardware::{Host, SavedGuest, Shape},
    machine::{Agent, Machine, seed_and_clock},
    network::{self, Link},
    prepare::KernelModules,
    qemu::{Devices, Disk, Start},
    tail::Tail,
};

const TERMINATION_MESSAGE_BYTES_MAX: usize = 4096;

/// The instructions for a shim. The node writes them when it prepares a sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// QEMU and the kernel.
    pub host: Host,
    /// The guest's hardware.
    pub shape: Shape,
    /// How long the guest may take to boot or to respond.
    pub timeout: Duration,
    /// The writable disk. It is created unless a stopped pod left one.
    pub disk: PathBuf,
    /// The pod's network, or `None` for a VM without one.
    pub link: Option<Link>,
    /// The system to boot.
    pub guest: Guest,
}

/// The system that a VM boots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Guest {
    /// The Boss kernel and agent, with a root file system.
    Root(Root),
    /// A tenant's disk, with its own kernel.
    DiskImage(DiskImage),
}

/// A root file system, and the saved guests that can replace a boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    /// The EROFS image.
    pub image: PathBuf,
    /// The size of a new writable disk.
    pub disk_bytes: u64,
    /// A warm guest to restore instead of booting.
    pub warm: Option<SavedGuest>,
    /// A snapshot, or the warm guest of this image. It takes precedence unless the pod already has
    /// a disk. An error says why this host cannot restore it.
    pub snapshot: Option<Result<Snapshot, String>>,
    /// The kernel modules, if the pod's capabilities let it use additional drivers.
    #[serde(default)]
    pub modules: Option<KernelModules>,
    /// The guest that belongs to the pod's disk, if the pod is hibernated. It takes precedence.
    #[serde(default)]
    pub checkpoint: Option<SavedGuest>,
}

/// The pod-specific inputs of a guest that runs the agent.
pub struct Pod {
    /// The configuration, without the network, seed and clock, which the shim adds.
    pub configuration: Configuration,
    /// The detached volume mounts, in the order of their targets in the configuration, followed by
    /// the mount of the kernel modules.
    pub volumes: Vec<OwnedFd>,
    /// The host file for the termination message.
    pub termination_message: PathBuf,
    /// Called before the guest's processes run, when QEMU no longer needs the saved files.
    pub before_thaw: Box<dyn FnOnce() -> io::Result<()>>,
}

/// Returns the files of the guest in `dir`, which exist while it is suspended.
#[must_use]
pub fn suspended_guest(dir: &Path) -> SavedGuest {
    SavedGuest::in_dir(&dir.join(supervisor::SUSPENDED_DIR))
}

/// Runs the shim of the sandbox in `dir`. Returns only if this process was not started by a
/// monitor.
pub fn run(dir: &Path, read_plan: impl FnOnce() -> io::Result<(Plan, Pod)>) -> io::Error {
    let follow = async {
        let Shim { main, listener, mut status } = Shim::inherit()?;
        let run_guest = async {
            // Listen immediately: a slow start counts as running, so requests must queue.
            let requests = control::listen(dir)?;
            let (plan, pod) = read_plan()?;
            let sandbox =
                Sandbox { dir, plan: &plan, main, listener, requests, status: &mut status };
            match &plan.guest {
                Guest::Root(root) => follow_agent(sandbox, root, pod).await,
                Guest::DiskImage(image) => disk_image::follow(sandbox, image).await,
            }
        };
        let to_failed_exit =
            |error: io::Error| Exit::Failed(Failure::new(FailureKind::Other, error.to_string()));
        let exit = run_guest.await.unwrap_or_else(to_failed_exit);
        status.exit(exit)
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.and_then(|runtime| runtime.block_on(follow)).unwrap_or_else(|error| error)
}

/// The state that both kinds of shim share.
struct Sandbox<'a> {
    dir: &'a Path,
    plan: &'a Plan,
    main: Exec,
    listener: UnixListener,
    requests: UnixListener,
    status: &'a mut Status,
}

async fn follow_agent(sandbox: Sandbox<'_>, root: &Root, pod: Pod) -> io::Result<Exit> {
    let Sandbox { dir, plan, main, listener, requests, status } = sandbox;
    let Pod { mut configuration, volumes, termination_message, before_thaw } = pod;
    let (io, stdio) = stdio::bridge(main.terminal.is_some())?;
    let _modules =
        root.modules.as_ref().map(|modules| cache::lock_shared(&modules.entry)).transpose()?;
    let saved = match &root.snapshot {
        _ if plan.disk.exists() => root.checkpoint.as_ref().or(root.warm.as_ref()),
        Some(Err(problem)) => return Err(io::Error::other(problem.clone())),
        Some(Ok(snapshot)) => {
            disk::unpack(&snapshot.disk, &plan.disk).map(|()| Some(&snapshot.saved))?
        }
        None => disk::create_ext4(&plan.disk, root.disk_bytes).map(|()| root.warm.as_ref())?,
    };
    let tap = match plan.link.as_ref().map(Link::connect).transpose()? {
        Some(connected) => {
            configuration.network = Some(connected.network);
            connected.tap
        }
        None => network::unconnected_tap()?,
    };
    let (tail, output) = Tail::new()?;
    let (mut devices, ports) = Devices::new(&output, true, tap)?;
    devices.read_only = Disk::Raw(File::open(&root.image)?);
    devices.image = Some(root.image.clone());
    devices.writable = Disk::Raw(open_writable(&plan.disk)?);
    // Keep the port open even without volumes, because a warm guest was saved with it connected.
    let _port = ports.volumes.try_clone()?;
    if !volumes.is_empty() {
        file_server::start(volumes, ports.volumes)?;
    }
    let mut machine = Machine::new(&plan.host, plan.shape, plan.timeout, devices, tail)?;
    machine.start(saved.map_or(Start::Boot, Start::Restore)).await?;
    let mut agent = Agent::connect(&machine, ports.agent).await?;
    before_thaw()?;
    configuration.seed_and_clock = Some(seed_and_clock()?);
    let configuring = agent.request(Some(Action::Configure(Box::new(configuration))));
    machine.guard().run("the guest was not set up", configuring).await?;

    let mux = agent.mux.clone();
    let stream = mux.open()?;
    let mut supervisor = Supervisor::new(dir, &plan.disk, machine, Some(agent), requests)?;
    let run = async {
        let main = async {
            let has_started = Notify::new();
            let started = || {
                status.started();
                has_started.notify_one();
            };
            // Forward calls only after the main process has started, because commands inherit from
            // it.
            let forward = async {
                has_started.notified().await;
                mux.forward(&listener).await
            };
            tokio::select! {
                biased;
                exit = client::main(stream, main, io, started) => exit,
                never = forward => match never {},
            }
        };
        let exit = supervisor.run(main).await;
        let mut message = supervisor.finish(&exit).await;
        message.truncate(TERMINATION_MESSAGE_BYTES_MAX);
        if !message.is_empty() {
            let _ = fs::write(termination_message, message);
        }
        exit
    };
    Ok(tokio::join!(run, stdio).0)
}

fn open_writable(disk: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(disk)
}
