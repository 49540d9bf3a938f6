//! The boss-server binary: loads the configuration, then builds, runs and stops the server.
//!
//! Exit codes: 0 after a clean stop, 1 on a failure, 2 for invalid configuration, 3 if the server
//! was removed from the cluster, and 4 if it must be restarted with a fetched state and could not
//! re-execute itself.

use std::{error::Error, process::ExitCode, sync::Arc};

use boss_base::{bugs, clock::SystemClock, open_files, signals, tasks::Tasks, telemetry};
use boss_profiler::Allocator;
use boss_proto::limits::CONNECTIONS_MAX;
use boss_server::{
    app::{App, Environment, RunError},
    config::{Args, Config},
};
use clap::Parser;
use tokio::runtime::{Builder, Handle};

/// The default log filter. openraft warns about an unreachable peer many times a second; the server
/// logs that once itself.
const LOG_FILTER: &str = "info,h2=warn,openraft=warn,openraft::replication=error,openraft::engine=error,\
                          openraft::core::heartbeat=error,openraft::core::raft_core=error";
/// A write allocates and frees hundreds of small objects, often on different threads, which
/// jemalloc handles well.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: Allocator<tikv_jemallocator::Jemalloc> = Allocator(tikv_jemallocator::Jemalloc);
#[cfg(not(feature = "jemalloc"))]
#[global_allocator]
static ALLOCATOR: Allocator<std::alloc::System> = Allocator(std::alloc::System);

const FAILED: u8 = 1;
const MISCONFIGURED: u8 = 2;
const REMOVED: u8 = 3;
const RESTART: u8 = 4;

fn main() -> ExitCode {
    boss_base::version::set_commit(option_env!("BOSS_COMMIT"));
    if let Err(bug_error) = bugs::check() {
        return exit_with([format!("boss-server: {bug_error}")], MISCONFIGURED);
    }
    let config = match Config::load(&Args::parse()) {
        Ok(config) => config,
        Err(problems) => {
            let lines = problems.iter().map(|problem| format!("boss-server: {problem}"));
            return exit_with(lines, MISCONFIGURED);
        }
    };
    protect_from_oom_killer();
    boss_profiler::sample_heap_if_configured();
    let runtime = |name| Builder::new_multi_thread().thread_name(name).enable_all().build();
    let runtimes = runtime("worker").and_then(|main| Ok((main, runtime("agents")?)));
    match (telemetry::init(config.log_format, LOG_FILTER), runtimes) {
        (Ok(()), Ok((main, agents))) => main.block_on(run(config, agents.handle().clone())),
        (Err(error), _) => exit_with([format!("boss-server: {}", error_chain(&error))], FAILED),
        (_, Err(error)) => exit_with([format!("boss-server: {}", error_chain(&error))], FAILED),
    }
}

/// Lowers `oom_score_adj` so that the OOM killer picks any pod on this machine before the server. A
/// score set by the supervisor is left unchanged.
fn protect_from_oom_killer() {
    const FILE: &str = "/proc/self/oom_score_adj";
    if std::fs::read_to_string(FILE).is_ok_and(|score| score.trim() == "0") {
        // This needs CAP_SYS_RESOURCE. The systemd unit sets the same value.
        let _ = std::fs::write(FILE, "-998");
    }
}

async fn run(config: Config, agents_runtime: Handle) -> ExitCode {
    boss_base::swap::protect_process();
    if let Some(files) = open_files::raise_limit().filter(|files| *files < CONNECTIONS_MAX as u64) {
        tracing::warn!(
            files,
            CONNECTIONS_MAX,
            "the open file limit is lower than the connection limit: raise it"
        );
    }
    let signals_tasks = Tasks::new();
    if let Err(error) = signals::shutdown(&signals_tasks) {
        return exit_with([format!("boss-server: {}", error_chain(&error))], FAILED);
    }
    let _exporter =
        boss_trace::Exporter::start(config.tracing.as_ref(), "boss-server", &config.name);
    let environment = Environment {
        agents_runtime: Some(agents_runtime),
        ..Environment::new(Arc::new(SystemClock), telemetry::init_metrics().ok())
    };
    let app = match App::build(config, environment).await {
        Ok(app) => app,
        Err(error) => {
            let code = if error.is_configuration() { MISCONFIGURED } else { FAILED };
            return exit_with([format!("boss-server: {}", error_chain(&error))], code);
        }
    };
    match app.run(signals_tasks.token()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(RunError::Restart(reason)) => re_exec(&reason),
        Err(error) => {
            let code = if matches!(error, RunError::Expelled(_)) { REMOVED } else { FAILED };
            exit_with([format!("boss-server: {}", error_chain(&error))], code)
        }
    }
}

/// Re-executes the binary after everything has stopped and is on disk. If that fails, a supervisor
/// must restart it.
fn re_exec(reason: &str) -> ExitCode {
    use std::os::unix::process::CommandExt;
    let exec_error = match std::env::current_exe() {
        Ok(binary) => std::process::Command::new(binary).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    };
    exit_with(
        [format!(
            "boss-server: {reason}; start it again, because it could not restart itself: {exec_error}"
        )],
        RESTART,
    )
}

fn exit_with(lines: impl IntoIterator<Item = String>, code: u8) -> ExitCode {
    telemetry::log_fatal(lines);
    ExitCode::from(code)
}

fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text = format!("{text}: {error}");
        source = error.source();
    }
    text
}
