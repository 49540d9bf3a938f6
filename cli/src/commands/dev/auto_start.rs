//! Starts the development cluster for a command that needs it, if `BOSS_AUTO_START` is set.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    process::{self, Stdio},
};

use boss_client::AccountFolder;
use bossctl_args::{Cli, Command, DevDirectory};
use bossctl_bootstrap::{
    context::Contexts,
    dev,
    provision::{self, Cluster},
};
use bossctl_runtime::{Exit, Failure, contexts_path};

use super::{CONTEXT, cluster_dir};

const VARIABLE: &str = "BOSS_AUTO_START";
const ACTION: &str = "cannot start the development cluster";

/// Creates the cluster if the user has no configuration file, and starts it if it is stopped and its
/// context is selected. Blocks until it is ready.
pub(crate) fn run(cli: &Cli) -> Result<(), Failure> {
    let is_wanted = uses_sandboxes(&cli.command) && is_enabled()?;
    if !is_wanted || !cli.global.server.is_empty() || AccountFolder::of_this_pod().is_some() {
        return Ok(());
    }
    let dir = std::env::var_os("BOSS_DEV_DIR").filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let directory = cluster_dir(&DevDirectory { dir })?;
    let config = contexts_path(&cli.global)?;
    if !is_selected(&directory, &config, cli.global.context.as_deref())? {
        return Ok(());
    }
    let failed = |error: io::Error| {
        Failure::new(Exit::Failed, ACTION, format!("{}: {error}", directory.display()))
    };
    let _lock = lock(&directory).map_err(failed)?;
    if is_running(&directory)? || start(&directory, &config).map_err(failed)?.success() {
        return Ok(());
    }
    let failure = Failure::new(Exit::Failed, ACTION, "bossctl dev up failed");
    Err(failure.with_hint(format!("fix the error above, or unset {VARIABLE}")))
}

fn is_enabled() -> Result<bool, Failure> {
    match std::env::var(VARIABLE).unwrap_or_default().as_str() {
        "1" | "true" => Ok(true),
        "" | "0" | "false" => Ok(false),
        _ => Err(Failure::bad_input(format!("cannot use {VARIABLE}"), "it must be 1 or 0")),
    }
}

/// Commands that administer or diagnose a cluster must see that it is stopped.
fn uses_sandboxes(command: &Command) -> bool {
    matches!(
        command,
        Command::Run(_)
            | Command::Ps(_)
            | Command::Start(_)
            | Command::Stop(_)
            | Command::Rm(_)
            | Command::Gc(_)
            | Command::Exec(_)
            | Command::Attach(_)
            | Command::Logs(_)
            | Command::Cp(_)
            | Command::Apply(_)
            | Command::Create(_)
            | Command::Get(_)
            | Command::Build(_)
            | Command::Image(_)
            | Command::Images(_)
            | Command::Pull(_)
            | Command::Serve(_)
            | Command::Ui(_)
            | Command::Mcp(_)
    )
}

/// Whether the command is meant for the cluster in this directory. Contexts are compared by their
/// CA, because another cluster's context can have the same name.
fn is_selected(directory: &Path, config: &Path, name: Option<&str>) -> Result<bool, Failure> {
    let Some(contexts) = Contexts::load(config)? else {
        return Ok(name.is_none_or(|name| name == CONTEXT));
    };
    if !provision::exists(directory) {
        return Ok(false);
    }
    let (_, selected) = contexts.choose(name)?;
    let own = Contexts::load(&Cluster::open(directory)?.context_path())?.unwrap_or_default();
    Ok(own.contexts.values().any(|context| context.ca == selected.ca))
}

/// Makes concurrent commands wait for the first one. `dev up` takes [`dev::Lock`] itself, so this
/// lock is on the directory.
fn lock(directory: &Path) -> io::Result<File> {
    boss_base::files::create_private_directory(directory)?;
    let file = File::open(directory)?;
    file.lock()?;
    Ok(file)
}

fn is_running(directory: &Path) -> Result<bool, Failure> {
    Ok(provision::exists(directory)
        && dev::members(&Cluster::open(directory)?)?.iter().any(|member| member.pid.is_some()))
}

/// Runs `dev up` in a child process, because the signal handlers that it installs cannot be removed.
fn start(directory: &Path, config: &Path) -> io::Result<process::ExitStatus> {
    let mut up = process::Command::new(std::env::current_exe()?);
    up.args(["dev", "up", "--detach", "--dir"]).arg(directory).arg("--config").arg(config);
    if !provision::exists(directory) {
        up.arg("--servers=1");
    }
    if config.exists() {
        up.arg("--no-context");
    }
    up.stdin(Stdio::null()).stdout(io::stderr()).status()
}
