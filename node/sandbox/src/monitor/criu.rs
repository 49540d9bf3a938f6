//! Runs CRIU and the other host programs of a checkpoint, and explains their failures.

pub(super) mod container_view;
pub(super) mod deleted_files;
pub(super) mod images;
pub(super) mod open_files;
mod protobuf;
pub(super) mod sessions;
pub(super) mod unix_sockets;

use std::{
    fs::{self, File},
    io::{self, Read, Seek},
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::process::CommandExt,
    },
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use nix::sys::{
    prctl,
    signal::{SigSet, Signal},
};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{MemfdFlags, memfd_create},
    io::{FdFlags, fcntl_setfd},
    process::{Pid, PidfdFlags, pidfd_open},
    thread::move_into_link_name_space,
};

use super::{control::Server, time};
use crate::checkpoint::Checkpoint;

/// CRIU runs `tar`, which must be GNU tar.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The time after which a program is killed.
const TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How often the monitor accepts connections while it waits.
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
/// The number of CRIU's errors that are shown. The later ones are consequences.
const ERRORS_SHOWN: usize = 2;
/// Part of an error that CRIU logs and ignores on a host where it cannot raise its limits.
const HARMLESS: &str = "RLIMIT_NOFILE for self";
const LOG_BYTES_MAX: u64 = 1 << 20;

/// Parts of CRIU's errors, with the next step.
const ADVICE: [(&str, &str); 11] = [
    ("No space left", "free disk space on the node"),
    ("capabilities do not match", "use a node whose CPU has the features of the source's"),
    ("xsave", "use a node with the source's CPU generation, or stop and start the pod"),
    ("io_uring", "end the process that uses io_uring; for Node.js, set UV_USE_IO_URING=0"),
    ("Can't get rlimit", "give the node's agent the capability SYS_RESOURCE"),
    ("Can't open file", "a file that a process had open is missing: put it back"),
    ("Unsupported proto 262", "start the program without Multipath TCP"),
    ("Can't link remap", "end the process, or make it leave or close the deleted path"),
    ("Can't dump that handle", "end the process, which watches a deleted file with inotify"),
    ("Unable too cut", "give the Unix socket the name that it was bound to, or close it"),
    ("Unable to find a tty driver", "end the process that has the device open"),
];

/// Returns the command for `criu dump` or `criu restore`, with the options that both take.
pub(super) fn command(criu: &Path, action: &str, checkpoint: &Checkpoint) -> Command {
    let mut command = host_command(criu);
    command.arg(action).arg("--images-dir").arg(checkpoint.dir());
    command.args(["--no-default-config", "--tcp-established", "--file-locks", "--ext-unix-sk"]);
    // The monitor creates the cgroups. No connection to another host is restored, so no packet
    // needs to be held back.
    command.args(["--manage-cgroups=ignore", "--network-lock=skip", "--cpu-cap=fpu,ins"]);
    command
}

/// Returns a command that runs a program of the host without the monitor's environment.
pub(super) fn host_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", PATH).stdin(Stdio::null()).stdout(Stdio::null());
    command
}

/// Lets CRIU use `descriptor` in place of the saved resource with this key. `descriptor` must stay
/// open until the command has run.
pub(super) fn inherit(command: &mut Command, key: &str, descriptor: &OwnedFd) -> io::Result<()> {
    command.arg("--inherit-fd").arg(format!("fd[{}]:{key}", descriptor.as_raw_fd()));
    Ok(fcntl_setfd(descriptor, FdFlags::empty())?)
}

/// Runs the command in the monitor's own PID namespace, after `prepare` has run in the child.
#[expect(unsafe_code, reason = "pre_exec runs code between fork and exec")]
pub(super) fn run(
    mut command: Command,
    server: &mut Server,
    mut prepare: impl FnMut() -> io::Result<()> + Send + Sync + 'static,
) -> io::Result<()> {
    // In memory, so that a full disk can be reported.
    let mut log = File::from(memfd_create("log", MemfdFlags::CLOEXEC)?);
    command.stderr(log.try_clone()?);
    let in_child = move || {
        SigSet::empty().thread_set_mask()?;
        prepare()?;
        Ok(prctl::set_pdeathsig(Signal::SIGKILL)?)
    };
    // SAFETY: the monitor is single-threaded, so its child may do anything that it could.
    unsafe { command.pre_exec(in_child) };
    let program = Path::new(command.get_program()).display().to_string();
    let mut child = in_own_pid_namespace(|| command.spawn())
        .map_err(|error| io::Error::new(error.kind(), format!("cannot run {program}: {error}")))?;
    let exit = pidfd_open(Pid::from_child(&child), PidfdFlags::empty())?;
    let deadline = time::boottime() + TIMEOUT;
    while !matches!(poll(&mut [PollFd::new(&exit, PollFlags::IN)], Some(&POLL_INTERVAL)), Ok(1..)) {
        server.report_busy();
        if time::boottime() > deadline {
            child.kill()?;
        }
    }
    let status = child.wait()?;
    if status.success() {
        return Ok(());
    }
    let mut bytes = Vec::new();
    log.rewind()?;
    log.take(LOG_BYTES_MAX).read_to_end(&mut bytes)?;
    let process_name = |pid: &str| fs::read_to_string(format!("/proc/{pid}/comm")).ok();
    let cause = explain(&String::from_utf8_lossy(&bytes), process_name);
    Err(io::Error::other(cause.unwrap_or_else(|| format!("{program} failed ({status})"))))
}

/// Runs `spawn` while new children start outside the container's PID namespace.
fn in_own_pid_namespace<T>(spawn: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let for_children = File::open("/proc/self/ns/pid_for_children")?;
    move_into_link_name_space(File::open("/proc/self/ns/pid")?.as_fd(), None)?;
    let spawned = spawn();
    move_into_link_name_space(for_children.as_fd(), None)?;
    spawned
}

/// Summarizes the log of CRIU or tar: the process, the first errors, and the next step.
fn explain(log: &str, process_name: impl Fn(&str) -> Option<String>) -> Option<String> {
    let error = |line| match str::split_once(line, "Error (") {
        Some((_, located)) => Some(located.split_once("): ")?.1),
        None => str::strip_prefix(line, "tar: "),
    };
    let errors: Vec<&str> =
        log.lines().filter_map(error).filter(|error| !error.contains(HARMLESS)).collect();
    let shown = errors.iter().take(ERRORS_SHOWN).copied().collect::<Vec<_>>().join("; ");
    let process = errors
        .iter()
        .find_map(|error| process_name(error.split_once("(pid: ")?.1.split(')').next()?))
        .map(|name| format!("process {:?}: ", name.trim_end()))
        .unwrap_or_default();
    let advice = ADVICE
        .iter()
        .find(|(part, _)| errors.iter().any(|error| error.contains(part)))
        .map(|(_, advice)| format!("; {advice}"))
        .unwrap_or_default();
    (!errors.is_empty()).then(|| format!("{process}{shown}{advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_names_the_process_the_cause_and_the_next_step() {
        let log = "Warn  (criu/kerndat.c:1290): Can't keep kdat cache on non-tempfs\n\
            Error (criu/proc_parse.c:494): Unknown shit 600 (anon_inode:[io_uring])\n\
            Error (criu/cr-dump.c:1570): Collect mappings (pid: 77) failed with -1\n\
            Error (criu/cr-dump.c:2128): Dumping FAILED.\n";
        let message = explain(log, |pid| (pid == "77").then(|| "node\n".to_owned())).unwrap();
        assert!(message.starts_with("process \"node\": Unknown"), "{message}");
        assert!(message.ends_with("UV_USE_IO_URING=0") && !message.contains("FAILED"), "{message}");
        assert_eq!(explain("Warn  (a.c:1): nothing\n", |_| None), None);
    }
}
