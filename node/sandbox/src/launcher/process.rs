//! The launcher process: a single-threaded loop without an async runtime. Each monitor is a fork of
//! it, which shares its memory and needs no `exec`. The launcher therefore never reads a sandbox's
//! secret values, which later monitors would inherit.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    process::ExitCode,
};

use nix::{
    sys::{
        prctl,
        signal::{SigSet, Signal},
        signalfd::{SfdFlags, SignalFd},
    },
    unistd::{ForkResult, dup2_stderr, dup2_stdin, dup2_stdout, fork},
};
use rustix::{
    event::{PollFd, PollFlags, poll},
    process::{WaitOptions, chdir, setsid, wait},
};

use crate::{
    control::short_socket_path,
    descriptors, files,
    launcher::message::{LaunchRequest, LaunchResponse},
    monitor, title, wire,
};

/// Serves the agent on stdin until it disconnects. In each fork, this function goes on to run the
/// monitor.
pub fn run() -> ExitCode {
    match serve() {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(forked)) => match forked.become_monitor() {
            Ok(dir) => monitor::run(&dir),
            Err(_) => ExitCode::FAILURE,
        },
        Err(error) => {
            // The launcher has no log of its own, so use the agent's stderr.
            let _ = writeln!(io::stderr(), "boss-node launcher: {error}");
            ExitCode::FAILURE
        }
    }
}

/// The state that a fork needs to become a monitor.
struct Forked {
    dir: PathBuf,
    /// Bound before the fork, so that the agent can connect immediately and either reaches the
    /// monitor or sees it exit.
    listener: UnixListener,
    /// The sandbox's start-time values, in a memfd that the monitor closes after reading it.
    values: Option<OwnedFd>,
}

/// Serves launch requests. Also returns in each fork, which thereby closes the launcher's
/// descriptors.
fn serve() -> io::Result<Option<Forked>> {
    // Start a new session, so that Ctrl-C reaches only the agent, which then disconnects.
    let _ = setsid();
    prctl::set_name(c"boss-launcher")?;
    // This fails without root, which checkpoints need anyway.
    let _ = crate::cgroup::Freezer::join_hybrid_root();
    title::set(&["boss-node", "launcher"].map(AsRef::as_ref))?;
    let signals = block_signals()?;
    let mut agent = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut decoder = wire::Decoder::default();
    let mut fds = VecDeque::new();
    let mut chunk = [0; 4096];
    loop {
        let mut poll_fds =
            [PollFd::new(&agent, PollFlags::IN), PollFd::new(&signals, PollFlags::IN)];
        retry_interrupted(|| poll(&mut poll_fds, None))?;
        let has_request = !poll_fds[0].revents().is_empty();
        let signalled = !poll_fds[1].revents().is_empty();
        if signalled {
            while let Ok(Some(_)) = signals.read_signal() {}
            reap();
        }
        if !has_request {
            continue;
        }
        match descriptors::receive(&agent, &mut chunk, &mut fds) {
            Ok(0) => return Ok(None),
            Ok(length) => decoder.push(&chunk[..length]),
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Ok(None),
            Err(error) => return Err(error),
        }
        while let Some(LaunchRequest { id, dir, has_values }) = decoder.decode()? {
            let values = if has_values { fds.pop_front() } else { None };
            let result = match listen(&dir).and_then(|listener| Ok((listener, fork_monitor()?))) {
                Ok((listener, None)) => return Ok(Some(Forked { dir, listener, values })),
                Ok((_, Some(pid))) => Ok(pid),
                Err(error) => Err(error.to_string()),
            };
            agent.write_all(&wire::encode(&LaunchResponse { id, result })?)?;
        }
    }
}

fn listen(dir: &Path) -> io::Result<UnixListener> {
    let directory = File::open(dir)?;
    match std::fs::remove_file(dir.join(files::SOCKET)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    UnixListener::bind(short_socket_path(&directory))
}

/// Forks. Returns the child's PID in the parent, and `None` in the child.
#[expect(unsafe_code, reason = "there is no safe way to fork")]
fn fork_monitor() -> io::Result<Option<u32>> {
    crate::container::check_single_threaded()?;
    // SAFETY: the launcher is single-threaded, so no lock is held in the fork.
    Ok(match unsafe { fork() }? {
        ForkResult::Parent { child } => Some(child.as_raw().unsigned_abs()),
        ForkResult::Child => None,
    })
}

impl Forked {
    /// Turns this fork into a monitor process, and returns the sandbox's directory.
    fn become_monitor(self) -> io::Result<PathBuf> {
        // Agents find monitors by this command line. Set it first, because replacing stdout
        // releases the lock that keeps the next agent from starting.
        title::set(&[
            "boss-node".as_ref(),
            "monitor".as_ref(),
            "--dir".as_ref(),
            self.dir.as_os_str(),
        ])?;
        let null = File::options().write(true).open("/dev/null")?;
        dup2_stdin(&self.listener)?;
        dup2_stdout(self.values.as_ref().map_or(null.as_fd(), AsFd::as_fd))?;
        dup2_stderr(&null)?;
        chdir("/")?;
        Ok(self.dir)
    }
}

fn block_signals() -> io::Result<SignalFd> {
    let mut set = SigSet::empty();
    for signal in [Signal::SIGCHLD, Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        set.add(signal);
    }
    set.thread_block()?;
    Ok(SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?)
}

fn reap() {
    while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
}

fn retry_interrupted<T>(mut call: impl FnMut() -> rustix::io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(rustix::io::Errno::INTR) => {}
            other => return Ok(other?),
        }
    }
}
