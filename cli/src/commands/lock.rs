//! `bossctl lock`: runs a local program only while bossctl holds a lease.

pub(super) mod guard;

use std::{process::ExitStatus, time::Duration};

use boss_base::{
    process_tree::{self, KILL_INTERVAL},
    tasks::Tasks,
};
use boss_client::{HeldLease, LeaseOptions};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, holder_identity, terminal};
use rustix::process::Signal;
use tokio::{
    process::Child,
    signal::unix::{SignalKind, signal},
};

pub(super) async fn run(args: args::Lock, session: &Session) -> Result<Exit, Failure> {
    let action = format!("cannot hold leases/{}", args.lease);
    let options = LeaseOptions {
        namespace: session.namespace.clone(),
        name: args.lease,
        holder: if args.holder.is_empty() { holder_identity() } else { args.holder },
        duration: args.duration,
    };
    let tasks = Tasks::new();
    let lease = tokio::select! {
        lease = terminal::with_spinner("waiting for the lease", session.client.hold(&options, &tasks)) => lease,
        _ = tokio::signal::ctrl_c() => return Ok(Exit::Interrupted),
    };
    let lease = lease.map_err(|error| Failure::from_client(action.clone(), &error))?;
    let failed = |error| Failure::bad_input(format!("cannot run {}", args.command[0]), error);
    // Become a subreaper, so that the program is reparented to this process if the guard is killed.
    process_tree::adopt_orphans().map_err(failed)?;
    let mut program = guard::start(&args.command, lease.grace()).map_err(failed)?;
    let exit_status = tokio::select! {
        status = wait(&mut program) => status,
        () = lease.lost() => {
            terminate(&mut program, &lease).await;
            let reason = "the lease was not renewed in time and may have another holder, so the program was terminated";
            return Err(Failure::new(Exit::Unavailable, format!("lost leases/{}", options.name), reason));
        }
    };
    kill_remaining().await;
    if let Err(error) = lease.release().await {
        // The lease expires by itself, and the program's exit code matters more.
        terminal::note(&format!(
            "leases/{} was not released, so others must wait until it expires: {error}",
            options.name
        ));
    }
    // The guard exits with the status of its program.
    exit_status.map(guard::exit_of).map_err(failed)
}

/// Waits for the program, and forwards SIGTERM and SIGHUP to it, so that the lease is released only
/// after it exits. Ctrl-C in a terminal reaches it directly.
async fn wait(program: &mut Child) -> std::io::Result<ExitStatus> {
    let mut sigterm = signal(SignalKind::terminate())?;
    let mut sighup = signal(SignalKind::hangup())?;
    loop {
        tokio::select! {
            status = program.wait() => return status,
            _ = sigterm.recv() => guard::send(program, Signal::TERM),
            _ = sighup.recv() => guard::send(program, Signal::HUP),
            _ = tokio::signal::ctrl_c() => {}
        }
    }
}

/// Terminates the program and its descendants before another holder can acquire the lease.
async fn terminate(program: &mut Child, lease: &HeldLease) {
    let grace = lease.grace();
    guard::send(program, if grace.is_zero() { guard::KILL } else { guard::TERMINATE });
    if tokio::time::timeout(grace, program.wait()).await.is_err() {
        guard::send(program, guard::KILL);
        let _ = tokio::time::timeout(KILL_TIMEOUT, program.wait()).await;
    }
    kill_remaining().await;
}

/// The time that the guard gets to kill everything. After that, this process takes over.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// Kills the remaining descendants. There are none unless the guard was killed.
async fn kill_remaining() {
    process_tree::reap_orphans(None);
    while !process_tree::descendants().is_empty() {
        process_tree::kill_all();
        tokio::time::sleep(KILL_INTERVAL).await;
        process_tree::reap_orphans(None);
    }
}
