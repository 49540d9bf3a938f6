//! `boss-node follow-container DIR`, the shim process that stands in for a container on the
//! host: it has the runtime start the container, runs the pod's command in it, and exits with the
//! command's status.

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use boss_guest::{
    client, mux,
    protocol::{Exit, Failure, FailureKind},
    server::Connection,
    shim::Shim,
    stdio,
};
use boss_sandbox::{
    Workload,
    cgroup::{self, Cgroup},
    container::{Container, Mount},
    files::{self, Plan},
    meter,
    spec::Limits,
};
use nix::libc::SIGKILL;

use super::{Engine, LAUNCH, Launch, docker, name, oci};

/// The subcommand that runs this process.
pub const COMMAND: &str = "follow-container";

/// The path of the guest agent inside a container. `/dev` is a tmpfs, so the image's files are
/// unchanged.
pub(super) const AGENT: &str = "/dev/.boss-guest";
/// The timeout for one operation of the runtime, and for the guest agent's first response.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const CPU_PERIOD_US: u64 = 100_000;

/// The guest agent's resource usage, which is added to the container's limits.
const AGENT_OVERHEAD: Overhead = Overhead { memory_bytes: 4 << 20, tasks: 3 };
/// The overhead under gVisor, whose kernel has threads of its own.
const GVISOR_OVERHEAD: Overhead = Overhead { memory_bytes: 48 << 20, tasks: 512 };

struct Overhead {
    memory_bytes: u64,
    tasks: u64,
}

/// The container to start.
pub(super) struct ContainerSpec<'a> {
    pub(super) dir: &'a Path,
    pub(super) name: String,
    pub(super) launch: &'a Launch,
    pub(super) container: &'a Container,
    pub(super) working_dir: PathBuf,
    pub(super) resources: CgroupLimits,
    /// The parent cgroup of the node's pods, if it has one.
    pub(super) cgroup_parent: Option<PathBuf>,
}

impl ContainerSpec<'_> {
    /// The container's volumes and files, followed by the guest agent.
    pub(super) fn mounts(&self) -> Vec<Mount> {
        let source = self.launch.agent.clone();
        let agent = Mount { source, target: AGENT.into(), read_only: true, ..Mount::default() };
        self.launch.root.mounts.iter().cloned().chain([agent]).collect()
    }
}

/// Limits in the units of cgroup v1, which all runtimes accept.
pub(super) struct CgroupLimits {
    pub(super) memory_bytes: Option<u64>,
    pub(super) cpu_quota_us: Option<u64>,
    pub(super) cpu_shares: u64,
    pub(super) tasks: Option<u64>,
}

impl CgroupLimits {
    pub(super) fn from_limits(limits: &Limits, engine: &Engine) -> Self {
        let is_gvisor = matches!(engine, Engine::Oci(runtime) if runtime.is_gvisor);
        let overhead = if is_gvisor { GVISOR_OVERHEAD } else { AGENT_OVERHEAD };
        let quota = |millis: u64| (millis.saturating_mul(CPU_PERIOD_US) / 1_000).max(1_000);
        Self {
            memory_bytes: limits
                .memory_bytes_max
                .map(|bytes| bytes.saturating_add(overhead.memory_bytes)),
            cpu_quota_us: limits.cpu_millis_max.map(quota),
            cpu_shares: cgroup::cpu_shares(limits),
            tasks: limits.tasks_max.map(|tasks| tasks.saturating_add(overhead.tasks)),
        }
    }
}

/// A container in which the guest agent runs.
pub(super) struct Started {
    /// The agent's standard input and output.
    pub(super) stream: Connection,
    /// The host pid of a process in the container's cgroups.
    pub(super) pid: u32,
    /// The id that appears in the paths of those cgroups.
    pub(super) id: String,
}

/// Runs the sandbox whose directory is the first argument.
pub fn run(args: &mut dyn Iterator<Item = OsString>) -> ExitCode {
    let Some(dir) = args.next().map(PathBuf::from) else { return ExitCode::from(2) };
    // Single-threaded, so that the runtime's processes inherit the mount namespace that this thread
    // creates.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    // This only returns if it has no way to report the failure to the monitor.
    let _ = runtime.and_then(|runtime| runtime.block_on(Box::pin(follow(&dir))));
    ExitCode::FAILURE
}

async fn follow(dir: &Path) -> io::Result<()> {
    let Shim { mut main, listener, mut status } = Shim::inherit()?;
    let (started, groups) = match start(dir).await {
        Ok(started) => started,
        Err(error) => {
            status.exit(Exit::Failed(Failure::new(FailureKind::Other, error.to_string())))
        }
    };
    // The runtime has given the agent its user and groups.
    (main.user, main.groups) = Default::default();
    let running = async {
        let (mux, driver) = with_timeout("the guest agent", mux::connect(started.stream)).await?;
        let (io, stdio) = stdio::bridge(main.terminal.is_some())?;
        let program = client::main(mux.open()?, main, io, || status.started());
        let finished = Box::pin(async {
            let (exit, ()) = tokio::join!(program, stdio);
            // The runtime removes the cgroups as soon as the connection closes.
            meter::save_final_cpu(dir, &groups);
            exit
        });
        tokio::select! {
            biased;
            exit = finished => Ok(exit),
            error = driver => Err(error),
            never = mux.forward(&listener) => match never {},
        }
    };
    let exit = running.await.unwrap_or_else(|error: io::Error| {
        Exit::Failed(Failure::new(FailureKind::Lost, error.to_string()))
    });
    // Read OOM kills from the cgroups: the guest agent's own count covers the whole machine.
    let was_oom_killed = cgroup::memory_kills(&groups) > 0;
    status.exit(match exit {
        Exit::Signal(SIGKILL) | Exit::OutOfMemory if was_oom_killed => Exit::OutOfMemory,
        Exit::OutOfMemory => Exit::Signal(SIGKILL),
        Exit::Failed(failure) if failure.kind() == FailureKind::Lost => {
            // gVisor holds the memory of all guest processes, so the OOM killer kills the whole
            // sandbox.
            if was_oom_killed { Exit::OutOfMemory } else { lost_connection_exit(&failure.message) }
        }
        exit => exit,
    })
}

fn lost_connection_exit(cause: &str) -> Exit {
    let message = format!(
        "lost the connection to the container: its runtime or Docker daemon has stopped, or has killed it ({cause})"
    );
    Exit::Failed(Failure::new(FailureKind::Lost, message))
}

async fn start(dir: &Path) -> io::Result<(Started, Vec<Cgroup>)> {
    let mut plan: Plan = files::read(dir, files::PLAN)?.ok_or(io::ErrorKind::NotFound)?;
    let launch: Launch = files::read(dir, LAUNCH)?.ok_or(io::ErrorKind::NotFound)?;
    let Workload::Container(container) = &plan.spec.workload else {
        return Err(io::Error::other("the plan has no container"));
    };
    let spec = ContainerSpec {
        dir,
        name: name(&plan.spec.id, dir),
        launch: &launch,
        container,
        working_dir: Path::new("/").join(plan.spec.working_dir.as_deref().unwrap_or_default()),
        resources: CgroupLimits::from_limits(&plan.spec.limits, &launch.engine),
        cgroup_parent: cgroup::parent_for_runtime(&launch.cgroups),
    };
    // Creating these cgroups sets up the parent cgroup, and prevents its removal until the
    // container has joined it.
    launch.cgroups.iter().try_for_each(cgroup::create)?;
    let started = match &launch.engine {
        Engine::Docker(docker) => docker::start(docker, &spec).await,
        Engine::Oci(runtime) => oci::start(runtime, &spec).await,
    };
    for group in &launch.cgroups {
        let _ = cgroup::remove(group);
    }
    let started = started?;
    let mut groups = cgroup::for_process(started.pid)?;
    // A runtime may leave the container in a shared cgroup of some hierarchy, whose other members
    // must never be killed or frozen with it.
    groups.retain(|group| group.dir.to_string_lossy().contains(&started.id));
    if groups.is_empty() {
        return Err(io::Error::other(
            "the runtime created no cgroup for the container on this machine",
        ));
    }
    groups.iter().for_each(|group| group.set_swap_limit(Some(0)));
    // Runtimes get no disk limits, and each converts CPU shares to a weight by its own formula.
    let settings = launch.cgroups.iter().flat_map(|group| &group.settings);
    let is_set_by_node =
        |name: &str| name == "cpu.weight" || name.starts_with("blkio.") || name.starts_with("io.");
    for (name, value) in settings.filter(|(name, _)| is_set_by_node(name)) {
        let mut files = groups.iter().map(|group| group.dir.join(name));
        if let Some(file) = files.find(|file| file.exists()) {
            fs::write(file, value)?;
        }
    }
    // The node agent uses these cgroups to read the container's usage and to prove that it has
    // stopped.
    plan.cgroups.clone_from(&groups);
    files::write_without_sync(dir, files::PLAN, &plan)?;
    Ok((started, groups))
}

/// Runs `step` with the timeout [`STEP_TIMEOUT`]. `peer` is named in the error.
pub(super) async fn with_timeout<T>(
    peer: &str,
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::time::timeout(STEP_TIMEOUT, step).await.unwrap_or_else(|_| {
        let message = format!("{peer} did not respond within {} seconds", STEP_TIMEOUT.as_secs());
        Err(io::Error::new(io::ErrorKind::TimedOut, message))
    })
}
