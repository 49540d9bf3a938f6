//! The monitor: one small process for each sandbox, which outlives the agent. It starts the
//! sandbox, owns its output and exit status, and stops it. It is single-threaded and uses poll(2)
//! without an async runtime.

mod child_stdio;
mod control;
mod criu;
mod environment;
mod event_loop;
mod inherited;
mod interpreter;
mod memory;
mod pid_one;
mod pod_checkpoint;
mod processes;
mod program_file;
mod programs;
mod restore;
mod rlimits;
mod save;
mod screen;
mod shim;
mod spawn;
mod time;
mod tree;
pub(crate) mod vfork;
mod volume_archives;

use std::{
    ffi::CStr,
    fs::File,
    io,
    os::fd::AsFd,
    path::{Path, PathBuf},
    process::ExitCode,
};

use boss_proto::intent::Reason;
use nix::{
    sys::{
        prctl,
        signal::{SigSet, Signal},
        signalfd::{SfdFlags, SignalFd},
    },
    unistd::{dup2_stdin, dup2_stdout},
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, setsid};

use crate::{
    Values, Workload, cgroup,
    control::{Greeting, Report},
    files::{self, Exit, ExitKind, ExitRecord, FORMAT, Plan, State},
    logs::writer::LogWriter,
    proc_stat,
};
use control::Server;
use environment::Environment;
use event_loop::EventLoop;
use processes::Processes;
use spawn::StartError;

/// The process name by which monitors are recognized.
pub(crate) const PROCESS_NAME: &CStr = c"boss-monitor";

/// Runs the sandbox in `dir` until all its processes have exited. Stdin is the control socket,
/// which is already bound.
pub(crate) fn run(dir: &Path) -> ExitCode {
    match monitor(dir) {
        Ok(()) => ExitCode::SUCCESS,
        // Nothing reads the monitor's stderr. The agent sees that there is no exit file and reports
        // the sandbox as lost.
        Err(_) => ExitCode::FAILURE,
    }
}

fn monitor(dir: &Path) -> io::Result<()> {
    let signals = detach()?;
    // Each process and each client takes several descriptors. Children get their own limit.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let mut server = Server::from_stdin()?;
    let plan: Plan = files::read(dir, files::PLAN)?.ok_or(io::ErrorKind::NotFound)?;
    let outcome = start_and_wait(dir, &plan, &mut server, &signals);
    let (exit, processes) = match outcome {
        Ok((exit, processes)) => (exit, Some(processes)),
        Err(StartError { reason, message, program }) => {
            let kind = ExitKind::NotStarted { reason: reason.to_string(), message };
            (Exit { program, ..Exit::new(kind, 0, time::unix_micros()) }, None)
        }
    };
    for group in &plan.cgroups {
        // A cgroup that cannot be removed is empty and harmless. The agent removes it with the
        // directory.
        let _ = cgroup::remove(group);
    }
    let record = ExitRecord { format: FORMAT, fence: plan.spec.fence(), exit: exit.clone() };
    if !dir.join(files::DELETING).exists()
        || files::write_without_sync(dir, files::EXIT, &record).is_err()
    {
        files::write_reserved(dir, files::EXIT, &record)?;
    }
    server.broadcast(Report::Ended(exit.clone()));
    if let Some(processes) = processes {
        // Close the control socket first, so that the agent does not have to wait for slow readers.
        drop(server);
        dup2_stdin(File::open("/dev/null")?)?;
        processes.drain(exit);
    }
    Ok(())
}

fn start_and_wait(
    dir: &Path,
    plan: &Plan,
    server: &mut Server,
    signals: &SignalFd,
) -> Result<(Exit, Processes), StartError> {
    let start_error = |operation: &str, error: io::Error| {
        StartError::new(Reason::CreateFailed, format!("{operation} in {}: {error}", dir.display()))
    };
    let expected = plan.expected_format();
    if plan.format != expected {
        let message =
            format!("the plan has format {}, but this monitor supports {expected}", plan.format);
        return Err(StartError::new(Reason::CreateFailed, message));
    }
    processes::inherit(dir, plan);
    let mut log = LogWriter::create(PathBuf::from(dir), plan.spec.id.attempt, plan.log)
        .map_err(|error| start_error("cannot create the log", error))?;
    // Without the reservation, the exit file is written like any other file.
    let _ = files::reserve(dir, files::EXIT);
    let values = take_values(plan)
        .map_err(|error| start_error("cannot read the sandbox's start-time values", error))?;
    let environment = Environment::new(plan, &values);
    drop(values);
    let own_checkpoint = plan.restore.as_ref().filter(|restore| !restore.is_copy);
    if let Some(restore) = own_checkpoint {
        // The processes matter more than their earlier log.
        let _ = log.continue_from(restore.checkpoint.dir());
    }
    let (child, reports, restored) = match &plan.shim {
        Some(shim) => {
            let (child, reports) = shim::start(dir, plan, shim, environment)?;
            (child, Some(reports), None)
        }
        None => match restore::restore(dir, plan, &environment, server)? {
            Some((child, restored)) => (child, None, Some(restored)),
            None => (spawn::spawn(dir, plan, environment)?, None, None),
        },
    };
    if restored.is_some() || own_checkpoint.is_some() {
        let _ = File::create(dir.join(files::RESUMED));
    }
    let running = child.running.clone();
    let state = State {
        format: FORMAT,
        fence: plan.spec.fence(),
        boot_id: proc_stat::boot_id(),
        running: running.clone(),
        identity: child.namespaces.as_ref().map(|namespaces| namespaces.identity.clone()),
    };
    // Ignore write errors: the agent needs the state file only if the control socket is unavailable
    // too.
    let write_state = || drop(files::write_without_sync(dir, files::STATE, &state));
    // In a multi-container pod, write the state file first: the next container starts after the
    // `Running` report and needs the file.
    let has_siblings = matches!(&plan.spec.workload, Workload::Container(container) if container.has_sibling_containers);
    if has_siblings {
        write_state();
    }
    // In a single-container pod, report before writing the file, since the agent can get the state
    // from the running monitor.
    if !reports.as_ref().is_some_and(shim::Reports::has_failed) {
        server.broadcast(Report::Running(Greeting::new(running)));
    }
    if !has_siblings {
        write_state();
    }
    let mut event_loop = EventLoop::new(dir, plan, child, log, server, signals);
    if let Some(restored) = restored {
        event_loop.continue_restored(restored);
    }
    let (mut exit, processes) =
        event_loop.run(dir).map_err(|error| start_error("the monitor failed", error))?;
    if let Some(mut reports) = reports {
        reports.override_exit(&mut exit);
    }
    exit.kind = interpreter::exit_kind(plan, exit.kind);
    Ok((exit, processes))
}

/// Reads the start-time values if the plan has any. Afterwards no other process can read them from
/// the monitor.
fn take_values(plan: &Plan) -> io::Result<Values> {
    if plan.spec.start_time_variables.is_empty() {
        return Ok(Values::default());
    }
    let values = Values::from_file(&File::from(io::stdout().as_fd().try_clone_to_owned()?))?;
    dup2_stdout(File::options().write(true).open("/dev/null")?)?;
    if values.names().ne(&plan.spec.start_time_variables) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the variable names do not match the plan",
        ));
    }
    Ok(values)
}

/// Starts a new session, becomes the subreaper of all descendants, and turns signals into events.
fn detach() -> io::Result<SignalFd> {
    let _ = setsid();
    prctl::set_name(PROCESS_NAME)?;
    prctl::set_child_subreaper(true)?;
    let mut set = SigSet::empty();
    for signal in [Signal::SIGCHLD, Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        set.add(signal);
    }
    set.thread_set_mask()?;
    Ok(SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?)
}
