//! The `bossctl` entry point: parses the command line, runs the command and reports failures.

use std::{path::PathBuf, process::ExitCode};

use bossctl::commands;
use bossctl_args::{Cli, Command};
use bossctl_bootstrap::context;
use bossctl_runtime::{Exit, Failure, NOT_RUN, terminal};
use tokio::runtime::Builder;

fn main() -> ExitCode {
    boss_base::version::set_commit(option_env!("BOSS_COMMIT"));
    let cli = match Cli::parse_line(std::env::args_os().collect()) {
        Ok(cli) => cli,
        Err(error) => return report_usage(&error),
    };
    // A single-threaded runtime is enough for a client and starts faster. Benchmarks need more
    // threads.
    let streams_output = cli.command.streams_output();
    let mut builder = if streams_output || matches!(cli.command, Command::Bench(_)) {
        Builder::new_multi_thread()
    } else {
        Builder::new_current_thread()
    };
    if streams_output {
        // The worker handles signals and keepalives while the main thread is blocked on standard output.
        builder.worker_threads(1);
    }
    let runtime = builder.enable_all().build();
    let result = runtime
        .map_err(|error| Failure::new(Exit::Failed, "cannot start", error))
        .and_then(|runtime| runtime.block_on(commands::run(cli)));
    let exit = result.unwrap_or_else(|failure| {
        terminal::note(&failure.to_string());
        failure.exit
    });
    ExitCode::from(u8::from(exit))
}

/// Prints a usage error or the requested help. `run` exits with 125 on errors, because all other
/// codes belong to its program.
fn report_usage(error: &clap::Error) -> ExitCode {
    let _ = error.print();
    if std::env::args_os().len() == 1
        && let Some(advice) = first_steps()
    {
        terminal::note(&format!("\nNo cluster is configured yet.\n  try: {advice}"));
    }
    let is_run = std::env::args().nth(1).is_some_and(|command| command == "run");
    match error.exit_code() {
        0 => ExitCode::SUCCESS,
        _ if is_run => ExitCode::from(NOT_RUN),
        code => ExitCode::from(u8::try_from(code).unwrap_or(1)),
    }
}

/// Returns advice for a user who has no context yet.
fn first_steps() -> Option<String> {
    let configured = std::env::var_os("BOSS_CONFIG").map(PathBuf::from);
    let path = configured.or_else(|| context::default_path().ok()).filter(|path| !path.exists())?;
    Failure::from(context::Error::NoContext { path }).hint
}
