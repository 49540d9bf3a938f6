//! The directory of one test run, with the configuration, data and logs of its processes. Also
//! cleans up after runs that were killed.

mod networks;

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use nix::sys::signal::Signal;

use crate::{
    binaries, cgroups,
    proc::{self, ProcessId},
    process::{Process, kill_process},
};

/// The variable that moves the run directories elsewhere, such as to another disk.
const DIR_VARIABLE: &str = "BOSS_CHAOS_DIR";
/// The variable that keeps the directories of successful runs too.
const KEEP_VARIABLE: &str = "BOSS_CHAOS_KEEP";
/// The age at which later runs remove the directory of a failed run.
const RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

/// The file that names the run's owning process, until the run has been cleaned up.
const OWNER: &str = "owner";
/// The name of that file after the cleanup.
const FORMER_OWNER: &str = "former-owner";

/// A run directory, which is removed on drop unless it is kept.
#[derive(Debug)]
pub struct RunDir {
    path: PathBuf,
    keep: bool,
    _janitor: Option<Process>,
}

impl RunDir {
    /// Creates a new run directory, and cleans up after earlier runs that were killed.
    pub fn create() -> io::Result<Self> {
        let root = root();
        fs::create_dir_all(&root)?;
        remove_stale(&root);
        // Short names: the path of a Unix socket has at most 107 bytes.
        let path = tempfile::Builder::new().prefix("r").rand_bytes(5).tempdir_in(&root)?.keep();
        let owner = ProcessId::from_pid(own_pid())
            .ok_or_else(|| io::Error::other("this process is not in /proc"))?;
        fs::write(path.join(OWNER), format!("{} {}", owner.pid, owner.start_ticks))?;
        fs::create_dir(path.join("logs"))?;
        let janitor = start_janitor(&path)?;
        Ok(Self { path, keep: env::var_os(KEEP_VARIABLE).is_some(), _janitor: janitor })
    }

    /// The directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The path of the log of the process called `name`.
    #[must_use]
    pub fn log(&self, name: &str) -> PathBuf {
        self.path.join("logs").join(format!("{name}.log"))
    }

    /// Keeps the directory after drop, for debugging.
    pub fn keep(&mut self) {
        self.keep = true;
    }

    /// The last lines of every log.
    #[must_use]
    pub fn log_tails(&self, lines: usize) -> String {
        let mut logs: Vec<PathBuf> = fs::read_dir(self.path.join("logs"))
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .collect();
        logs.sort();
        logs.iter()
            .map(|log| {
                format!("---- {} (last {lines} lines)\n{}\n", log.display(), tail(log, lines))
            })
            .collect()
    }
}

impl Drop for RunDir {
    fn drop(&mut self) {
        clean_up(&self.path);
        if !self.keep {
            fs::remove_dir_all(&self.path).ok();
        }
    }
}

/// Kills all processes of a run and removes their cgroups, networks and mounts. The directory stays.
pub fn clean_up(run: &Path) {
    cgroups::thaw_groups_of(run);
    kill_processes_of(run);
    remove_sandbox_cgroups(run);
    cgroups::remove_groups_of(run);
    remove_host_state_of(run);
}

/// Starts the janitor, which cleans up if this process is killed; it notices when a pipe from us
/// closes. If its binary is not built, the next run cleans up instead.
fn start_janitor(run: &Path) -> io::Result<Option<Process>> {
    let Ok(program) = binaries::find("boss-janitor") else { return Ok(None) };
    Process::spawn(Command::new(program).arg(run).stdin(Stdio::piped()).stdout(Stdio::null()))
        .map(Some)
}

/// The directory that all runs on this machine share for their directories and port locks.
#[must_use]
pub fn root() -> PathBuf {
    env::var_os(DIR_VARIABLE).map_or_else(
        || env::temp_dir().join(format!("boss-chaos-{}", nix::unistd::getuid())),
        PathBuf::from,
    )
}

fn own_pid() -> i32 {
    std::process::id().cast_signed()
}

fn tail(log: &Path, lines: usize) -> String {
    let text = String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned();
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// Cleans up after dead runs, and removes their directories once they are old. Each is cleaned up
/// only once, because that can be slow and every later test calls this.
fn remove_stale(root: &Path) {
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        let path = entry.path();
        match owner_of(&path) {
            Some(owner) if owner.is_alive() => continue,
            Some(_) => {
                clean_up(&path);
                fs::rename(path.join(OWNER), path.join(FORMER_OWNER)).ok();
            }
            None if path.join(FORMER_OWNER).exists() => {}
            None => continue,
        }
        let age = entry
            .metadata()
            .and_then(|meta| meta.modified())
            .ok()
            .and_then(|time| time.elapsed().ok());
        if age.is_none_or(|age| age > RETENTION) {
            fs::remove_dir_all(&path).ok();
        }
    }
}

fn owner_of(run: &Path) -> Option<ProcessId> {
    let text = fs::read_to_string(run.join(OWNER)).ok()?;
    let (pid, start_ticks) = text.split_once(' ')?;
    Some(ProcessId { pid: pid.parse().ok()?, start_ticks: start_ticks.parse().ok()? })
}

/// Removes the cgroups of a run's sandboxes, as listed in their `spec.json` files.
pub(crate) fn remove_sandbox_cgroups(run: &Path) {
    for spec in find_files("spec.json", run) {
        let spec: serde_json::Value = fs::read(spec)
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default();
        let groups = spec["cgroups"].as_array().into_iter().flatten();
        for dir in groups.filter_map(|group| group["dir"].as_str().map(Path::new)) {
            // Also remove the parent, which the agent creates in cgroup v2. Only empty cgroups can
            // be removed, so nothing else is affected.
            [Some(dir), dir.parent()]
                .into_iter()
                .flatten()
                .for_each(|group| drop(fs::remove_dir(group)));
        }
    }
}

fn find_files(name: &str, dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => paths.extend(find_files(name, &entry.path())),
            Ok(_) if entry.file_name() == name => paths.push(entry.path()),
            _ => {}
        }
    }
    paths
}

/// Removes what a run's agents keep outside their state directories: pod networks, in-memory and
/// image volumes, and the mounts of lazily loaded images.
pub(crate) fn remove_host_state_of(run: &Path) {
    for owner in find_files("node.json", run) {
        let owner: serde_json::Value = fs::read(owner)
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default();
        if let Some(id) = owner["id"].as_str() {
            networks::remove(id);
            let parents = ["/run", "/dev/shm"].map(PathBuf::from).into_iter();
            for parent in parents.chain(env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from)) {
                remove_with_mounts(&parent.join(format!("boss-volumes-{id}")));
            }
        }
    }
    for mounts in find_files("image-mounts", run).iter().flat_map(fs::read_link) {
        unmount(&mounts);
        let _ = fs::remove_dir(mounts);
    }
}

/// Unmounts everything below a directory, and removes it unless a mount is left.
fn remove_with_mounts(dir: &Path) {
    let mount_points = || -> Vec<PathBuf> {
        let table = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let paths = table.lines().rev().filter_map(|line| line.split(' ').nth(1));
        paths.map(PathBuf::from).filter(|path| path.starts_with(dir)).collect()
    };
    if dir.exists() {
        mount_points().iter().for_each(|path| unmount(path));
        if mount_points().is_empty() {
            fs::remove_dir_all(dir).ok();
        }
    }
}

fn unmount(path: &Path) {
    let _ = networks::run_quietly(Command::new("umount").arg("--lazy").arg(path));
}

/// Kills every process of a run and their descendants. Does so twice, because a process may fork
/// between the listing and the signal.
fn kill_processes_of(run: &Path) {
    for _ in 0..2 {
        let processes: Vec<_> =
            proc::run_processes(run).into_iter().filter(|stat| stat.id.pid != own_pid()).collect();
        let roots: Vec<i32> = processes.iter().map(|stat| stat.id.pid).collect();
        for stat in processes.iter().chain(&proc::descendants(&roots)) {
            kill_process(stat.id, Signal::SIGKILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::Exit;

    #[tokio::test]
    async fn a_dead_run_is_cleaned_up_once_and_its_directory_removed_when_old() {
        let root = tempfile::tempdir().expect("failed to create a temporary directory");
        let run = root.path().join("r1");
        fs::create_dir(&run).expect("failed to create the directory");
        // No process has this pid and start time.
        fs::write(run.join(OWNER), format!("{} 0", i32::MAX)).expect("failed to write the file");
        let start = || {
            Process::spawn(Command::new("sleep").arg("60").env(proc::RUN_VARIABLE, &run))
                .expect("failed to start sleep")
        };
        let leftover = start();
        remove_stale(root.path());
        assert_eq!(leftover.wait(Duration::from_secs(10)).await, Ok(Exit::Signal(Signal::SIGKILL)));
        assert_eq!((run.join(OWNER).exists(), run.join(FORMER_OWNER).exists()), (false, true));
        let later = start();
        remove_stale(root.path());
        assert!(later.id().is_alive(), "a run is cleaned up only once");
        drop(later);
        assert!(run.exists(), "the directory is kept for debugging");
        let old = fs::metadata(&run)
            .and_then(|metadata| metadata.modified())
            .expect("the directory exists")
            - RETENTION * 2;
        fs::File::open(&run).and_then(|dir| dir.set_modified(old)).expect("failed to set the time");
        remove_stale(root.path());
        assert!(!run.exists());
    }

    #[test]
    fn only_sandbox_cgroups_and_their_parent_are_removed() {
        let root = tempfile::tempdir().expect("failed to create a temporary directory");
        let [run, groups] = ["run", "groups"].map(|name| root.path().join(name));
        for sandbox in ["a", "b"] {
            let group = groups.join("node").join(sandbox);
            fs::create_dir_all(&group).expect("failed to create the directory");
            let dir = run.join(sandbox);
            fs::create_dir_all(&dir).expect("failed to create the directory");
            let spec = serde_json::json!({ "cgroups": [{ "dir": group }] });
            fs::write(dir.join("spec.json"), spec.to_string()).expect("failed to write the file");
        }
        remove_sandbox_cgroups(&run);
        assert_eq!((groups.exists(), groups.join("node").exists()), (true, false));
    }

    #[tokio::test]
    async fn dropping_the_run_directory_kills_its_processes() {
        let run_dir = RunDir::create().expect("failed to create the run directory");
        let mut command = Command::new("sleep");
        command.arg("60").env(proc::RUN_VARIABLE, run_dir.path());
        let process = Process::spawn(&mut command).expect("sleep starts");
        let path = run_dir.path().to_owned();
        drop(run_dir);
        assert_eq!(process.wait(Duration::from_secs(10)).await, Ok(Exit::Signal(Signal::SIGKILL)));
        assert!(!path.exists());
    }
}
