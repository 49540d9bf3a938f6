//! Finds CRIU on the node, and checks that it works.

use std::{
    env,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::process::Command;

/// The oldest version that is used. Earlier ones cannot save sockets on current kernels.
const VERSION_MIN: (u32, u32) = (4, 2);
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
                tracing::warn!(program = %program.display(), problem, "CRIU is unusable, so containers cannot hibernate");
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
        self.configured.clone().or_else(in_path).filter(|_| rustix::process::geteuid().is_root())
    }
}

async fn check(program: &Path) -> Result<(), String> {
    let run = async |argument| {
        let mut command = Command::new(program);
        command.arg(argument).stdin(Stdio::null()).kill_on_drop(true);
        let output = command.output().await.map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text.trim().to_owned()) }
    };
    let text = run("--version").await?;
    if version(&text).is_none_or(|version| version < VERSION_MIN) {
        let (major, minor) = VERSION_MIN;
        return Err(format!("{major}.{minor} or later is needed, and it has {}", text.trim()));
    }
    run("check").await.map(drop)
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
