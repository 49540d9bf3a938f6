//! Finds CRIU on the node, and checks that it works.

use std::{
    env,
    fs::{self, DirBuilder},
    io,
    os::{fd::OwnedFd, unix::fs::DirBuilderExt},
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process, setsid};
use socket2::{Domain, Socket, Type};
use tokio::process::Command;

/// The CRIU of the packages and the archive, relative to the installation prefix.
const BUNDLED: &str = "libexec/boss/criu/criu";
/// Whether an earlier version works depends on the kernel and on its distribution's patches, and
/// `criu check` does not tell. For example, 4.1 cannot save sockets since Linux 6.16.
const VERSION_WITHOUT_TRIAL: (u32, u32) = (4, 2);
/// Includes the newest options that monitors pass.
const TRIAL_OPTIONS: [&str; 4] = [
    "--no-default-config",
    "--manage-cgroups=ignore",
    "--network-lock=skip",
    "--skip-file-rwx-check",
];
/// The first run after a boot probes the kernel, which is slow on a busy or emulated host.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// The node's CRIU.
pub(super) struct Criu {
    /// The value of `providers.container.criu`.
    configured: Option<PathBuf>,
    /// The program that was checked last, and whether it works.
    checked: Mutex<Option<(PathBuf, bool)>>,
}

impl Criu {
    pub(super) fn new(configured: Option<PathBuf>) -> Self {
        Self { configured, checked: Mutex::default() }
    }

    /// Returns the program, if there is one that works.
    pub(super) async fn program(&self) -> Option<PathBuf> {
        let program = self.find()?;
        if self.checked().is_none_or(|(checked, works)| checked != program || !works) {
            // A timeout is not recorded, so that the check is repeated.
            let Ok(result) = tokio::time::timeout(CHECK_TIMEOUT, check(&program)).await else {
                tracing::warn!(program = %program.display(), "the check of CRIU has timed out");
                return None;
            };
            if let Err(problem) = &result {
                tracing::warn!(program = %program.display(), %problem, "CRIU is unusable, so containers cannot hibernate");
            }
            let checked = Some((program.clone(), result.is_ok()));
            *self.checked.lock().unwrap_or_else(PoisonError::into_inner) = checked;
        }
        self.checked().filter(|(_, works)| *works).map(|(program, _)| program)
    }

    /// Whether there is a program that has not been checked yet.
    pub(super) fn is_new(&self) -> bool {
        self.checked().is_none() && self.find().is_some()
    }

    fn checked(&self) -> Option<(PathBuf, bool)> {
        self.checked.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn find(&self) -> Option<PathBuf> {
        let in_path = || {
            let path = env::var_os("PATH")?;
            env::split_paths(&path).map(|dir| dir.join("criu")).find(|program| program.is_file())
        };
        let bundled = || {
            let program = env::current_exe().ok()?.parent()?.parent()?.join(BUNDLED);
            program.is_file().then_some(program)
        };
        let program = self.configured.clone().or_else(bundled).or_else(in_path);
        program.filter(|_| rustix::process::geteuid().is_root())
    }
}

async fn check(program: &Path) -> io::Result<()> {
    let text = run(Command::new(program).arg("--version")).await?;
    run(Command::new(program).arg("check")).await?;
    if version(&text).is_none_or(|version| version < VERSION_WITHOUT_TRIAL) {
        let failed = |error| io::Error::other(format!("a trial checkpoint failed: {error}"));
        trial(program).await.map_err(failed)?;
    }
    Ok(())
}

/// Returns the command's standard output, or the beginning of its error messages.
async fn run(command: &mut Command) -> io::Result<String> {
    // CRIU stops a child. If the agent's process group were orphaned meanwhile, as when its parent
    // exits, the kernel would send SIGHUP to the whole group.
    command.process_group(0);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    Err(io::Error::other(text.lines().take(10).collect::<Vec<_>>().join("; ")))
}

/// A directory that is also removed if the trial times out.
struct TrialDir(PathBuf);

impl Drop for TrialDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Saves and restores a process that has a TCP socket.
#[expect(unsafe_code, reason = "pre_exec runs code between fork and exec")]
async fn trial(program: &Path) -> io::Result<()> {
    let path = env::temp_dir().join(format!("boss-criu-{:016x}", rand::random::<u64>()));
    DirBuilder::new().mode(0o700).create(&path)?;
    let dir = TrialDir(path);
    let mut sleep = Command::new("sleep");
    sleep.arg(CHECK_TIMEOUT.as_secs().to_string()).env_clear().current_dir("/").kill_on_drop(true);
    let socket = OwnedFd::from(Socket::new(Domain::IPV4, Type::STREAM, None)?);
    sleep.stdin(socket).stdout(Stdio::null()).stderr(Stdio::null());
    let new_session = || setsid().map(drop).map_err(io::Error::from);
    // SAFETY: setsid is async-signal-safe.
    unsafe { sleep.pre_exec(new_session) };
    let mut child = sleep.spawn()?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let pid = pid.ok_or(io::ErrorKind::NotFound)?;
    let criu = |action: &str| {
        let mut command = Command::new(program);
        command.arg(action).args(TRIAL_OPTIONS).arg("--images-dir").arg(&dir.0);
        command
    };
    run(criu("dump").arg(format!("--tree={}", pid.as_raw_nonzero()))).await?;
    // CRIU has killed the process, and needs its PID again.
    child.wait().await?;
    run(criu("restore").arg("--restore-detached")).await?;
    Ok(kill_process(pid, Signal::KILL)?)
}

fn version(output: &str) -> Option<(u32, u32)> {
    let mut numbers = output.strip_prefix("Version: ")?.lines().next()?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_read_with_and_without_a_patch_level() {
        assert_eq!(version("Version: 4.2.1\n"), Some((4, 2)));
        assert_eq!(version("Version: 3.19\nGitID: v3.19\n"), Some((3, 19)));
        assert_eq!(version("criu: not found\n"), None);
    }
}
