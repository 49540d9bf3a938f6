//! The boss-node binary: the agent and its helper processes.

use std::{
    alloc::System,
    env, iter,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use boss_base::{
    bugs,
    clock::{Clock, SystemClock},
    open_files, telemetry,
    tls::{Identity, renewal},
};
use boss_node::{
    agent::{self, Startup},
    config::{Args, Config},
    identity, simulate,
};
use boss_node_host::state_dir::StateDir;
use boss_node_images::build::download;
use boss_node_network::{dns_server, proxy};
use boss_node_runtime::{external, remote, vm};
use boss_profiler::Allocator;
use boss_sandbox::{copy, launcher, netns::socket_helper, user};
use clap::Parser;

#[global_allocator]
static ALLOCATOR: Allocator<System> = Allocator(System);

/// Bad configuration or arguments.
const EXIT_BAD_CONFIG: u8 = 2;

fn main() -> ExitCode {
    boss_base::version::set_commit(option_env!("BOSS_COMMIT"));
    // Dispatch helpers first, without the command line parser: they must stay small and
    // single-threaded.
    let mut args = env::args_os().skip(1);
    match args.next().as_deref().and_then(|first| first.to_str()) {
        Some("launcher") => return launcher::run(),
        Some(boss_guest::relay::COMMAND) => return boss_guest::relay::run(),
        Some(external::shim::COMMAND) => return external::shim::run(&mut args),
        Some(vm::helper::COMMAND) => return vm::helper::run(&mut args),
        Some(download::COMMAND) => return download::run(&mut args),
        Some(copy::COMMAND) => return copy::run(args),
        Some(socket_helper::COMMAND) => return socket_helper::run(args),
        Some(dns_server::COMMAND) => {
            let dir = args.next().map(PathBuf::from);
            let table = args.next().and_then(|table| table.into_string().ok());
            return dir.zip(table).map_or(ExitCode::from(EXIT_BAD_CONFIG), |(dir, table)| {
                dns_server::run(&dir, &table)
            });
        }
        Some(boss_imagefs::server::COMMAND) => return boss_imagefs::server::run(args),
        Some(proxy::process::COMMAND) => return proxy::process::run(&mut args),
        Some(remote::shim::COMMAND) => return remote::shim::run(&mut args),
        Some(simulate::COMMAND) => return run_simulation(),
        _ => {}
    }
    if let Err(error) = bugs::check() {
        return fail_to_start(&[error.to_string()]);
    }
    let startup = match prepare(&Args::parse()) {
        Ok(startup) => startup,
        Err(problems) => return fail_to_start(&problems),
    };
    match run(startup) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "the agent failed");
            ExitCode::FAILURE
        }
    }
}

/// Runs simulated nodes.
fn run_simulation() -> ExitCode {
    let args = simulate::Args::parse_from(env::args_os().skip(1));
    if let Err(error) = telemetry::init(telemetry::Format::default(), "info") {
        return fail_to_start(&[error.to_string()]);
    }
    open_files::raise_limit();
    let result = tokio::runtime::Runtime::new()
        .map_err(simulate::Error::Threads)
        .and_then(|runtime| runtime.block_on(simulate::run(args)));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is_bad_input() => fail_to_start(&[error.to_string()]),
        Err(error) => {
            tracing::error!(%error, "the simulation failed");
            ExitCode::FAILURE
        }
    }
}

/// Performs the startup steps that must happen while the process is single-threaded.
fn prepare(args: &Args) -> Result<Startup, Vec<String>> {
    let config = Config::load(args)
        .map_err(|problems| problems.iter().map(ToString::to_string).collect::<Vec<_>>())?;
    let to_problems = |problem: String| vec![problem];
    if config.process.user.is_some() {
        user::check_agent()
            .map_err(|error| to_problems(format!("providers.process.user: {error}")))?;
    }
    telemetry::init(config.log_format, "info").map_err(|error| to_problems(error.to_string()))?;
    // Supervisors often set a limit of 1,024, less than a node's sandboxes need. The sandboxes do
    // not inherit the raised limit.
    open_files::raise_limit();
    raise_kernel_limits();
    protect_from_oom_killer();
    boss_base::swap::protect_process();
    renewal::recover(&config.tls).map_err(|error| {
        to_problems(format!("tls: cannot recover from an interrupted renewal: {error}"))
    })?;
    // Ignore errors here: loading the identity reports unreadable files.
    if matches!(renewal::switch_to_valid_pair(&config.tls, SystemClock.unix_seconds()), Ok(true)) {
        tracing::warn!(
            "the certificate is not valid at this time; switched back to the previous one"
        );
    }
    let tls = Identity::load(&config.tls).map_err(|error| to_problems(format!("tls: {error}")))?;
    let cluster_id = identity::check(tls.certificate().as_deref(), &config.name)
        .map_err(|error| to_problems(error.to_string()))?;
    let state = StateDir::open(&config.state_dir, &cluster_id, &config.name)
        .map_err(|error| to_problems(error.to_string()))?;
    let lock = state.share_lock().map_err(|error| to_problems(error.to_string()))?;
    let launcher = launcher::start(Path::new("/proc/self/exe"), lock)
        .map_err(|error| to_problems(format!("cannot start the launcher: {error}")))?;
    let sandboxes = state.sandboxes();
    Ok(Startup { config, cluster_id, sandboxes, launcher, clock: Arc::new(SystemClock), state })
}

/// An agent that may not raise them still works, and `bossctl doctor` names them.
fn raise_kernel_limits() {
    for limit in boss_base::kernel_limits::too_low() {
        let result = limit.raise();
        tracing::info!(limit.name, limit.needed, ?result, "raising a limit of the kernel");
    }
}

/// Takes the kubelet's `oom_score_adj`, unless the supervisor has set one. Monitors inherit it.
fn protect_from_oom_killer() {
    const FILE: &str = "/proc/self/oom_score_adj";
    if std::fs::read_to_string(FILE).is_ok_and(|score| score.trim() == "0") {
        // Without CAP_SYS_RESOURCE this fails, and pods still rank at or above the agent.
        let _ = std::fs::write(FILE, "-999");
    }
}

fn run(startup: Startup) -> Result<(), Box<dyn std::error::Error>> {
    let config = &startup.config;
    let _exporter =
        boss_trace::Exporter::start(config.tracing.as_ref(), "boss-node", config.name.as_str());
    boss_profiler::sample_heap_if_configured();
    // Two workers: one may block in a file system call while the other continues.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .max_blocking_threads(4)
        .thread_name("boss-node")
        .enable_all()
        .build()?;
    Ok(runtime.block_on(agent::run(startup))?)
}

fn fail_to_start(problems: &[String]) -> ExitCode {
    let problems = problems.iter().map(|problem| format!("  {problem}"));
    telemetry::log_fatal(iter::once("boss-node: cannot start:".to_owned()).chain(problems));
    ExitCode::from(EXIT_BAD_CONFIG)
}
