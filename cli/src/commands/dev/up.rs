//! `bossctl dev up`: starts the processes, waits until the cluster is ready, and supervises it
//! until Ctrl-C.

use std::{collections::HashMap, convert::Infallible, fs, path::Path, time::Duration};

use boss_base::clock::{Clock, SystemClock};
use bossctl_args as args;
use bossctl_bootstrap::{
    context::Contexts,
    dev::{self, Binaries, Local, shell_image},
    provision::{ADMIN_TOKEN_LIFETIME, Cluster},
};
use bossctl_runtime::{Exit, Failure, Global, Session, chain, contexts_path, terminal};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{CONTEXT, example, listeners, open_or_create, ready, stopped_text};

/// The delay before a dead process is restarted: long enough to observe that the others keep
/// working.
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// The number of restarts of one process before it is considered unable to run.
const RESTARTS_MAX: usize = 5;
/// The interval between checks for expired credentials, in the foreground.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The exit code of a server that has been removed from the cluster.
const EXIT_REMOVED: i32 = 3;

pub(super) async fn run(args: &args::Up, global: &Global) -> Result<Exit, Failure> {
    let started = SystemClock.monotonic();
    let binaries = Binaries::find()?;
    let (cluster, is_new, lock) = open_or_create(&args.options)?;
    cluster.renew_admin_token()?;
    let mut interrupts = Interrupts::listen()?;
    terminal::note(&format!(
        "starting cluster {} in {}",
        cluster.plan().cluster_id,
        cluster.directory().display()
    ));
    replace_expired_certificates(&cluster)?;
    if let Some(example) = &args.example {
        install_example_image(example, &cluster);
    }
    listeners::enable(&cluster, args.ingress)?;
    let mut local = Local::start(cluster, &binaries, is_new).await?;
    if let Some(names) = Some(local.adopted().join(", ")).filter(|names| !names.is_empty()) {
        terminal::note(&format!("{names} already running"));
    }
    let prepared = tokio::select! {
        () = interrupts.next() => Err(Failure::new(Exit::Interrupted, "the local cluster", "interrupted while starting")),
        prepared = prepare(&mut local, args, global, started) => prepared,
    };
    if let Err(failure) = prepared {
        terminal::note(&stop(local, &mut interrupts).await);
        return Err(failure);
    }
    drop(lock);
    if args.detach {
        let down = dev::command_line("down", local.cluster().directory());
        terminal::note(&format!("the cluster keeps running; stop it with: {down}"));
        return Ok(Exit::Ok);
    }
    run_in_foreground(local, interrupts, &binaries).await
}

fn replace_expired_certificates(cluster: &Cluster) -> Result<(), Failure> {
    for name in cluster.replace_expired_certificates()? {
        terminal::note(&format!("the certificate of {name} had expired, and was replaced"));
    }
    Ok(())
}

/// Replaces the credentials that expire while the machine is suspended, or while the cluster runs
/// for longer than the administrator's token lasts.
async fn keep_credentials_valid(cluster: &Cluster) -> Infallible {
    let mut token_issued_at = SystemClock.unix_seconds();
    let mut renew = || {
        let now = SystemClock.unix_seconds();
        if now.saturating_sub(token_issued_at) > ADMIN_TOKEN_LIFETIME.as_secs() / 2 {
            cluster.renew_admin_token()?;
            token_issued_at = now;
        }
        replace_expired_certificates(cluster)
    };
    loop {
        tokio::time::sleep(EXPIRY_CHECK_INTERVAL).await;
        if let Err(failure) = renew() {
            terminal::note(&failure.to_string());
        }
    }
}

/// Installs the shell image if the example uses it. The rest of the example works without it.
fn install_example_image(example: &Path, cluster: &Cluster) {
    let is_needed = fs::read_to_string(example).is_ok_and(|text| text.contains("localhost/shell"));
    if let Some(error) = is_needed.then(|| shell_image::preload(cluster).err()).flatten() {
        terminal::note(&format!("cannot build the example's image: {error}"));
    }
}

/// Waits until the started cluster is ready, installs its context, and runs the example.
async fn prepare(
    local: &mut Local,
    args: &args::Up,
    global: &Global,
    started: Duration,
) -> Result<(), Failure> {
    let session = Session::open(&Global {
        config: Some(local.cluster().context_path()),
        context: None,
        server: Vec::new(),
        ..global.clone()
    })?;
    ready::wait(local, &session, args.ready_timeout).await?;
    let elapsed = SystemClock.monotonic().saturating_sub(started);
    let plan = local.cluster().plan();
    terminal::note(&format!(
        "ready after {:.1} s: {} servers, {} nodes",
        elapsed.as_secs_f64(),
        plan.servers.len(),
        plan.nodes.len()
    ));
    merge_context(local.cluster(), args, global);
    match &args.example {
        Some(file) => example::run(file, local, &session, started).await,
        None => Ok(()),
    }
}

/// Adds the cluster's context to the user's file. The cluster works without it, so a failure only
/// prints a note.
fn merge_context(cluster: &Cluster, args: &args::Up, global: &Global) {
    let context_path = cluster.context_path();
    if args.no_context {
        terminal::note(&format!("use it with: bossctl --config {} ...", context_path.display()));
        return;
    }
    match try_merge(cluster, global) {
        Ok(()) => terminal::note(&format!("bossctl now uses context {CONTEXT}")),
        Err(failure) => {
            terminal::note(&format!(
                "{failure}\n  the cluster can be used with: bossctl --config {} ...",
                context_path.display()
            ));
        }
    }
}

fn try_merge(cluster: &Cluster, global: &Global) -> Result<(), Failure> {
    let path = contexts_path(global)?;
    let mut contexts = Contexts::load(&path)?.unwrap_or_default();
    let cluster_contexts = Contexts::load(&cluster.context_path())?.unwrap_or_default();
    let original = contexts.clone();
    contexts.contexts.extend(cluster_contexts.contexts);
    contexts.current = Some(CONTEXT.to_owned());
    if contexts != original {
        contexts.save(&path)?;
    }
    Ok(())
}

async fn run_in_foreground(
    mut local: Local,
    mut interrupts: Interrupts,
    binaries: &Binaries,
) -> Result<Exit, Failure> {
    terminal::note("running until Ctrl-C");
    let cluster = local.cluster().clone();
    let result = tokio::select! {
        () = interrupts.next() => Ok(Exit::Ok),
        never = keep_credentials_valid(&cluster) => match never {},
        result = supervise(&mut local, binaries) => result,
    };
    terminal::note("stopping");
    terminal::note(&stop(local, &mut interrupts).await);
    result
}

/// Restarts processes that die, until one of them exceeds the restart limit.
async fn supervise(local: &mut Local, binaries: &Binaries) -> Result<Exit, Failure> {
    let mut crashes = HashMap::<String, usize>::new();
    loop {
        let crash = local.wait_for_crash().await;
        terminal::note(&chain(&crash));
        let dev::Error::Died { name, status, .. } = crash else { return Ok(Exit::Failed) };
        let count = crashes.entry(name.clone()).or_default();
        *count += 1;
        match crash_action(status.and_then(|status| status.code()), *count) {
            CrashAction::Exclude => {
                terminal::note(&format!("continuing without {name}"));
                local.untrack(&name)?;
            }
            CrashAction::Restart => {
                let delay = RESTART_DELAY.as_secs();
                terminal::note(&format!("continuing; restarting {name} in {delay} s"));
                tokio::time::sleep(RESTART_DELAY).await;
                if dev::was_stopped(local.cluster()) {
                    terminal::note("the cluster was stopped by another process");
                    return Ok(Exit::Ok);
                }
                local.restart(&name, binaries)?;
                terminal::note(&format!("{name} was restarted"));
            }
            CrashAction::StopAll => {
                terminal::note(&format!("{name} has exited {count} times"));
                return Ok(Exit::Failed);
            }
        }
    }
}

/// The reaction to a process that exited unexpectedly.
#[derive(Debug, PartialEq, Eq)]
enum CrashAction {
    Restart,
    Exclude,
    StopAll,
}

/// Chooses the reaction to an exit. A cluster survives the loss of one process, which is the first
/// thing that users try. A process that keeps crashing stops the cluster, so that it does not
/// appear healthy.
fn crash_action(code: Option<i32>, crashes: usize) -> CrashAction {
    match (code, crashes) {
        (Some(EXIT_REMOVED), _) => CrashAction::Exclude,
        (_, 0..=RESTARTS_MAX) => CrashAction::Restart,
        _ => CrashAction::StopAll,
    }
}

/// Stops all processes in order. Another Ctrl-C kills them immediately.
async fn stop(local: Local, interrupts: &mut Interrupts) -> String {
    match local.stop(interrupts.next()).await {
        Ok(stopped) => stopped_text(&stopped),
        Err(error) => Failure::from(error).to_string(),
    }
}

/// Listeners for SIGINT (Ctrl-C), SIGTERM and SIGHUP.
struct Interrupts([Signal; 3]);

impl Interrupts {
    fn listen() -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind)
                .map_err(|error| Failure::new(Exit::Failed, "cannot listen for signals", error))
        };
        Ok(Self([
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
            listen(SignalKind::hangup())?,
        ]))
    }

    async fn next(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_process_is_restarted_up_to_a_limit_unless_it_was_removed() {
        assert_eq!(crash_action(None, 1), CrashAction::Restart);
        assert_eq!(crash_action(Some(1), RESTARTS_MAX), CrashAction::Restart);
        assert_eq!(crash_action(Some(1), RESTARTS_MAX + 1), CrashAction::StopAll);
        assert_eq!(crash_action(Some(EXIT_REMOVED), 1), CrashAction::Exclude);
    }
}
