//! Measures the files that a host process has created. Each has the group of its pod, so that no other file is counted; its
//! command, working directories and open files say where to look.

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
    disk_usage::{DiskUsage, is_of},
    files::Plan,
    mark::Mark,
    proc_stat,
};

/// Where everybody may write.
const COMMON: [&str; 2] = ["/tmp", "/var/tmp"];
/// Directories of one sandbox that are looked into.
const PLACES_MAX: usize = 64;
/// No files of people, and the kernel's are none at all.
const SYSTEM: [&str; 9] =
    ["/bin", "/dev", "/lib", "/lib64", "/proc", "/sbin", "/sys", "/usr/bin", "/usr/lib"];
/// What ends a path in a script.
const ENDS: &[char] =
    &[' ', '\t', '\n', '\'', '"', '=', '>', '<', ';', '|', '&', '(', ')', '$', '`'];

/// Where each sandbox was seen to write.
#[derive(Debug, Default)]
pub(super) struct OwnFiles(Mutex<BTreeMap<SandboxId, BTreeSet<PathBuf>>>);

impl OwnFiles {
    /// Bytes on the disk of all that the pod's processes have made. The sandbox's directory is `dir`.
    pub(super) fn usage(&self, plan: &Plan, dir: &Path, group: FileGroup) -> u64 {
        let mut usage = DiskUsage::default();
        let seen = look_at_processes(plan, group, &mut usage);
        let places = {
            let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let known = known.entry(plan.spec.id.clone()).or_insert_with(|| named(&plan.spec));
            let room = PLACES_MAX.saturating_sub(known.len());
            let new: Vec<PathBuf> = seen.difference(&*known).take(room).cloned().collect();
            known.extend(new);
            outermost(known)
        };
        usage.add_group(group, &places, first_start(dir));
        usage.bytes()
    }

    pub(super) fn forget(&self, id: &SandboxId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(id);
    }
}

/// Before the pod had its directory on this node, nothing of it ran here. In seconds; 0 where the file system does not say.
fn first_start(dir: &Path) -> i64 {
    let made = dir.parent().and_then(|of_pod| fs::metadata(of_pod).ok()?.created().ok());
    let since_epoch = made.and_then(|made| made.duration_since(UNIX_EPOCH).ok());
    since_epoch.map_or(0, |made| i64::try_from(made.as_secs()).unwrap_or_default())
}

/// Counts the files that have no name any more, and says in which directories the others are.
fn look_at_processes(plan: &Plan, group: FileGroup, usage: &mut DiskUsage) -> BTreeSet<PathBuf> {
    let mut places = BTreeSet::new();
    for pid in members(plan) {
        places.extend(fs::read_link(format!("/proc/{pid}/cwd")));
        let open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        for link in open.map(|entry| entry.path()) {
            let Ok(file) = fs::metadata(&link) else { continue };
            if !file.is_file() || !is_of(&file, group) {
                continue;
            }
            if file.nlink() == 0 {
                usage.add(&file);
            } else if let Ok(path) = fs::read_link(&link) {
                places.extend(path.parent().map(Path::to_owned));
            }
        }
    }
    places.retain(|place| is_for_people(place));
    places
}

fn members(plan: &Plan) -> Vec<u32> {
    if let Some(group) = plan.cgroups.first() {
        return cgroup::members(&group.dir);
    }
    let mark = Mark::of(&plan.spec.id);
    let is_marked = |pid: &u32| Mark::read(*pid).is_some_and(|found| found.sandbox() == mark);
    proc_stat::all_pids().unwrap_or_default().into_iter().filter(is_marked).collect()
}

/// Directories that its command and settings speak of.
fn named(spec: &Spec) -> BTreeSet<PathBuf> {
    let folders = ["TMPDIR", "HOME"]
        .into_iter()
        .filter_map(|name| spec.env.iter().rfind(|(found, _)| found == name))
        .map(|(_, value)| value)
        .chain(&spec.working_dir)
        .map(PathBuf::from);
    let words = spec.args.iter().flat_map(|arg| arg.split(ENDS));
    let paths = words.filter(|word| word.starts_with('/')).map(PathBuf::from).filter_map(|path| {
        if path.is_dir() { Some(path) } else { path.parent().map(Path::to_owned) }
    });
    let named = folders.chain(paths).filter(|place| is_for_people(place)).take(PLACES_MAX / 2);
    COMMON.map(PathBuf::from).into_iter().chain(named).collect()
}

/// The top directory is everything, and nothing is made right there.
fn is_for_people(place: &Path) -> bool {
    place.is_absolute()
        && place != Path::new("/")
        && !SYSTEM.iter().any(|system| place.starts_with(system))
}

/// Without those that are in another one, so that no file is met twice. Below a mount there are others.
fn outermost(places: &BTreeSet<PathBuf>) -> Vec<PathBuf> {
    let device = |place: &Path| fs::symlink_metadata(place).map_or(0, |place| place.dev());
    let mut found: Vec<(PathBuf, u64)> = Vec::new();
    // A directory comes before what is in it.
    for place in places {
        let own = device(place);
        if !found.iter().any(|(outer, device)| place.starts_with(outer) && *device == own) {
            found.push((place.clone(), own));
        }
    }
    found.into_iter().map(|(place, _)| place).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_says_where_it_writes() {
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
        let wanted = ["/tmp", "/var/tmp", "/no/such", "/scratch", "/srv/job"].map(PathBuf::from);
        let wanted: BTreeSet<PathBuf> = wanted.into_iter().chain([dir.path().to_owned()]).collect();
        assert_eq!(named(&spec), wanted);
    }

    #[test]
    fn no_folder_is_looked_into_twice() {
        let dir = tempfile::tempdir().unwrap();
        let below = dir.path().join("a/b");
        fs::create_dir_all(&below).unwrap();
        let places = BTreeSet::from([dir.path().to_owned(), below, dir.path().join("a")]);
        assert_eq!(outermost(&places), [dir.path()]);
    }
}
