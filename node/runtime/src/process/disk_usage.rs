//! Measures the disk usage of the files that a host process has created. They belong to the pod's
//! file group, which distinguishes them from others. The directories to scan come from the process's
//! command line, working directories and open files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::UNIX_EPOCH,
};

use boss_sandbox::{
    FileGroup, SandboxId, Spec, cgroup,
    disk_usage::{DiskUsage, belongs_to},
    files::Plan,
    mark::ProcessMark,
    proc_stat,
};

/// World-writable directories, which are always scanned.
const TEMP_DIRS: [&str; 2] = ["/tmp", "/var/tmp"];
/// The maximum number of directories that are scanned for one sandbox.
const SCAN_DIRS_MAX: usize = 64;
/// System directories and kernel file systems, which hold no user data and are never scanned.
const SYSTEM_DIRS: [&str; 9] =
    ["/bin", "/dev", "/lib", "/lib64", "/proc", "/sbin", "/sys", "/usr/bin", "/usr/lib"];
/// The characters that delimit a path in a shell script.
const PATH_DELIMITERS: &[char] =
    &[' ', '\t', '\n', '\'', '"', '=', '>', '<', ';', '|', '&', '(', ')', '$', '`'];

/// Tracks the directories in which each sandbox has been observed to write.
#[derive(Debug, Default)]
pub(super) struct DiskUsageTracker(Mutex<BTreeMap<SandboxId, BTreeSet<PathBuf>>>);

impl DiskUsageTracker {
    /// Returns the disk usage, in bytes, of all files that the pod's processes have created. `dir`
    /// is the sandbox's directory.
    pub(super) fn usage(&self, plan: &Plan, dir: &Path, group: FileGroup) -> u64 {
        let mut usage = DiskUsage::default();
        let observed = scan_processes(plan, group, &mut usage);
        let dirs = {
            let mut tracked = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let tracked_dirs =
                tracked.entry(plan.spec.id.clone()).or_insert_with(|| dirs_from_spec(&plan.spec));
            let free_slots = SCAN_DIRS_MAX.saturating_sub(tracked_dirs.len());
            let new_dirs: Vec<PathBuf> =
                observed.difference(&*tracked_dirs).take(free_slots).cloned().collect();
            tracked_dirs.extend(new_dirs);
            outermost(tracked_dirs)
        };
        usage.add_group(group, &dirs, first_start(dir));
        usage.bytes()
    }

    pub(super) fn forget(&self, id: &SandboxId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(id);
    }
}

/// Returns the creation time of the pod's directory, before which the pod cannot have run on this
/// node. In Unix seconds; 0 if the file system does not record it.
fn first_start(dir: &Path) -> i64 {
    let created = dir.parent().and_then(|pod_dir| fs::metadata(pod_dir).ok()?.created().ok());
    let since_epoch = created.and_then(|created| created.duration_since(UNIX_EPOCH).ok());
    since_epoch.map_or(0, |created| i64::try_from(created.as_secs()).unwrap_or_default())
}

/// Adds the open but deleted files to `usage`, and returns the working directories and the
/// directories of the other open files.
fn scan_processes(plan: &Plan, group: FileGroup, usage: &mut DiskUsage) -> BTreeSet<PathBuf> {
    let mut dirs = BTreeSet::new();
    for pid in members(plan) {
        dirs.extend(fs::read_link(format!("/proc/{pid}/cwd")));
        let open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        for link in open.map(|entry| entry.path()) {
            let Ok(file) = fs::metadata(&link) else { continue };
            if !file.is_file() || !belongs_to(&file, group) {
                continue;
            }
            if file.nlink() == 0 {
                usage.add(&file);
            } else if let Ok(path) = fs::read_link(&link) {
                dirs.extend(path.parent().map(Path::to_owned));
            }
        }
    }
    dirs.retain(|dir| is_scannable(dir));
    dirs
}

fn members(plan: &Plan) -> Vec<u32> {
    if let Some(group) = plan.cgroups.first() {
        return cgroup::members(&group.dir);
    }
    let mark = ProcessMark::for_sandbox(&plan.spec.id);
    let is_marked =
        |pid: &u32| ProcessMark::read(*pid).is_some_and(|other| other.sandbox() == mark);
    proc_stat::all_pids().unwrap_or_default().into_iter().filter(is_marked).collect()
}

/// Returns the temporary directories and those that the spec's arguments, environment and working
/// directory mention.
fn dirs_from_spec(spec: &Spec) -> BTreeSet<PathBuf> {
    let dirs = ["TMPDIR", "HOME"]
        .into_iter()
        .filter_map(|name| spec.env.iter().rfind(|(key, _)| key == name))
        .map(|(_, value)| value)
        .chain(&spec.working_dir)
        .map(PathBuf::from);
    let words = spec.args.iter().flat_map(|arg| arg.split(PATH_DELIMITERS));
    let paths = words.filter(|word| word.starts_with('/')).map(PathBuf::from).filter_map(|path| {
        if path.is_dir() { Some(path) } else { path.parent().map(Path::to_owned) }
    });
    let mentioned = dirs.chain(paths).filter(|dir| is_scannable(dir)).take(SCAN_DIRS_MAX / 2);
    TEMP_DIRS.map(PathBuf::from).into_iter().chain(mentioned).collect()
}

/// Whether a directory may hold user data. The root directory is excluded: it contains everything,
/// and files are not created directly in it.
fn is_scannable(dir: &Path) -> bool {
    dir.is_absolute()
        && dir != Path::new("/")
        && !SYSTEM_DIRS.iter().any(|system| dir.starts_with(system))
}

/// Drops directories that are nested in another one on the same file system, so that no file is
/// counted twice.
fn outermost(dirs: &BTreeSet<PathBuf>) -> Vec<PathBuf> {
    let device = |path: &Path| fs::symlink_metadata(path).map_or(0, |path| path.dev());
    let mut roots: Vec<(PathBuf, u64)> = Vec::new();
    // A directory sorts before its subdirectories.
    for dir in dirs {
        let dir_device = device(dir);
        if !roots.iter().any(|(outer, device)| dir.starts_with(outer) && *device == dir_device) {
            roots.push((dir.clone(), dir_device));
        }
    }
    roots.into_iter().map(|(dir, _)| dir).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_to_scan_are_taken_from_the_spec() {
        let dir = tempfile::tempdir().unwrap();
        let text = format!(
            "dd if=/dev/zero of={}/new; cat /usr/bin/x >/no/such/file",
            dir.path().display()
        );
        let spec = Spec {
            args: vec!["-c".to_owned(), text],
            working_dir: Some("/srv/job".to_owned()),
            env: vec![("TMPDIR".to_owned(), "/scratch".to_owned())],
            ..Spec::empty(SandboxId { uid: "u".to_owned(), attempt: 1 })
        };
        let expected = ["/tmp", "/var/tmp", "/no/such", "/scratch", "/srv/job"].map(PathBuf::from);
        let expected: BTreeSet<PathBuf> =
            expected.into_iter().chain([dir.path().to_owned()]).collect();
        assert_eq!(dirs_from_spec(&spec), expected);
    }

    #[test]
    fn nested_directories_are_scanned_once() {
        let dir = tempfile::tempdir().unwrap();
        let below = dir.path().join("a/b");
        fs::create_dir_all(&below).unwrap();
        let dirs = BTreeSet::from([dir.path().to_owned(), below, dir.path().join("a")]);
        assert_eq!(outermost(&dirs), [dir.path()]);
    }
}
