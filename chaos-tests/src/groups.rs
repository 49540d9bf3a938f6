//! Control groups around processes: a small part of a processor, or none at all until they are let go. They are of version 1
//! where it can do that, else of version 2, which is all that newer systems have. Knows no server.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use nix::errno::Errno;
use tokio::time::{Instant, sleep};

/// Where systems have control groups.
const TOP: &str = "/sys/fs/cgroup";
/// Of every group: who is in it. Whoever writes a process there moves it.
const PROCESSES: &str = "cgroup.procs";
/// Of version 2: what groups below a group can have.
const CONTROLLERS: &str = "cgroup.controllers";
/// Of version 2: which of these they do have.
const ENABLED: &str = "cgroup.subtree_control";
/// The share is of this time, in microseconds. Long, so that a starved process stands still noticeably.
const PERIOD_US: u32 = 100_000;
/// The kernel takes no smaller quota, in microseconds.
const QUOTA_MIN_US: u32 = 1_000;
/// A process in a system call is frozen when that ends.
const FREEZING: std::time::Duration = std::time::Duration::from_secs(5);
const LOOK: std::time::Duration = std::time::Duration::from_millis(5);

/// What can be taken from processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Means {
    Processor,
    Everything,
}

impl Means {
    const ALL: [Self; 2] = [Self::Processor, Self::Everything];

    /// The folders of its controller in version 1, in the layouts that systems have.
    fn folders(self) -> &'static [&'static str] {
        match self {
            Self::Processor => &["cpu", "cpu,cpuacct"],
            Self::Everything => &["freezer"],
        }
    }
}

/// Below which folder groups are made, by the version of control groups.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Place {
    First(PathBuf),
    Second(PathBuf),
}

/// How one version's freezer is spoken to, in files of the group.
struct Freezer {
    order: &'static str,
    freeze: &'static str,
    thaw: &'static str,
    /// Where it says that all are frozen, in a line of its own, and how.
    news: &'static str,
    frozen: &'static str,
}

const FREEZERS: [Freezer; 2] = [
    Freezer {
        order: "freezer.state",
        freeze: "FROZEN",
        thaw: "THAWED",
        news: "freezer.state",
        frozen: "FROZEN",
    },
    Freezer {
        order: "cgroup.freeze",
        freeze: "1",
        thaw: "0",
        news: "cgroup.events",
        frozen: "frozen 1",
    },
];

/// Why processes cannot be starved here; none when they can.
pub(super) fn why_no_starving() -> Option<String> {
    place(Path::new(TOP), Means::Processor).err()
}

/// Why processes cannot be frozen here; none when they can.
pub(super) fn why_no_freezing() -> Option<String> {
    place(Path::new(TOP), Means::Everything).err()
}

/// Where groups can be made that take this away; or why there is no such place.
fn place(top: &Path, means: Means) -> Result<Place, String> {
    // On systems with both versions a controller belongs to one of them.
    let first = means
        .folders()
        .iter()
        .map(|folder| top.join(folder))
        .find(|path| path.join("tasks").exists());
    if let Some(path) = first {
        return Ok(Place::First(path));
    }
    let second = unified(top)
        .filter(|path| means != Means::Processor || has_word(&path.join(CONTROLLERS), "cpu"));
    let Some(path) = second else {
        return Err(match means {
            Means::Processor => "there are no control groups with processor time".to_owned(),
            Means::Everything => "there are no control groups with a freezer".to_owned(),
        });
    };
    check(&path)?;
    Ok(Place::Second(path))
}

/// Whether groups of version 2 can be made below this one, and processes put into them.
fn check(top: &Path) -> Result<(), String> {
    // Only at the top of the machine may there be processes beside groups that have some. That group is the one without a type.
    if top.join("cgroup.type").exists() {
        return Err("a container needs the control groups of its machine for it (--cgroupns=host)"
            .to_owned());
    }
    let opened = File::options().write(true).open(top.join(PROCESSES));
    opened.map(drop).map_err(|error| format!("the control groups cannot be changed: {error}"))
}

/// The groups of version 2: alone, or beside those of version 1.
fn unified(top: &Path) -> Option<PathBuf> {
    [top.to_owned(), top.join("unified")].into_iter().find(|path| path.join(CONTROLLERS).exists())
}

fn has_word(file: &Path, word: &str) -> bool {
    fs::read_to_string(file).unwrap_or_default().split_whitespace().any(|found| found == word)
}

/// A group of processes and their children. Dropped, they are free again.
pub(super) struct Group {
    path: PathBuf,
    parent: PathBuf,
    /// Where processes were before. Version 2 has one group for all that a process is held to, so they go back there.
    homes: BTreeMap<i32, PathBuf>,
}

impl Group {
    /// Gives a process no more than so many of a thousand parts of one processor.
    pub(super) fn starve(run: &Path, id: u64, pid: i32, share: u32) -> io::Result<Self> {
        let place = place(Path::new(TOP), Means::Processor).map_err(io::Error::other)?;
        Self::starve_in(place, &name(run, &format!("starved-{id}")), pid, share)
    }

    fn starve_in(place: Place, name: &str, pid: i32, share: u32) -> io::Result<Self> {
        let quota_us = quota_us(share);
        let settings = match &place {
            Place::First(_) => {
                vec![
                    ("cpu.cfs_period_us", PERIOD_US.to_string()),
                    ("cpu.cfs_quota_us", quota_us.to_string()),
                ]
            }
            Place::Second(top) => {
                // Asked for each time: whoever manages the system's groups may take it back when none of its units needs it.
                if !has_word(&top.join(ENABLED), "cpu") {
                    fs::write(top.join(ENABLED), "+cpu")?;
                }
                vec![("cpu.max", format!("{quota_us} {PERIOD_US}"))]
            }
        };
        let mut group = Self::create(&place, name)?;
        settings.iter().try_for_each(|(file, value)| fs::write(group.path.join(file), value))?;
        group.take(&place, &[pid])?;
        Ok(group)
    }

    /// Lets none of these processes run any further. A signal reaches them when they are let go.
    pub(super) async fn freeze(run: &Path, what: &str, pids: &[i32]) -> io::Result<Self> {
        let place = place(Path::new(TOP), Means::Everything).map_err(io::Error::other)?;
        Self::freeze_in(place, &name(run, what), pids).await
    }

    async fn freeze_in(place: Place, name: &str, pids: &[i32]) -> io::Result<Self> {
        let mut group = Self::create(&place, name)?;
        group.take(&place, pids)?;
        let freezer =
            freezer(&group.path).ok_or_else(|| io::Error::other("the group has no freezer"))?;
        let until = Instant::now() + FREEZING;
        loop {
            // Told again each time: a process that waits for a frozen child (vfork) was passed over before.
            fs::write(group.path.join(freezer.order), freezer.freeze)?;
            if fs::read_to_string(group.path.join(freezer.news))?
                .lines()
                .any(|line| line == freezer.frozen)
            {
                return Ok(group);
            }
            if Instant::now() > until {
                return Err(io::Error::other("some of them cannot be frozen"));
            }
            sleep(LOOK).await;
        }
    }

    fn create(place: &Place, name: &str) -> io::Result<Self> {
        let (Place::First(parent) | Place::Second(parent)) = place;
        let path = parent.join(name);
        fs::create_dir_all(&path)?;
        Ok(Self { path, parent: parent.clone(), homes: BTreeMap::new() })
    }

    fn take(&mut self, place: &Place, pids: &[i32]) -> io::Result<()> {
        for pid in pids {
            if let Place::Second(top) = place {
                let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
                self.homes.extend(home(&groups).map(|home| (*pid, top.join(home))));
            }
            match fs::write(self.path.join(PROCESSES), pid.to_string()) {
                // It has ended since it was found.
                Err(error) if error.raw_os_error() == Some(Errno::ESRCH as i32) => {}
                written => written?,
            }
        }
        Ok(())
    }

    /// Its children, who were nowhere before, go where others go.
    fn home_of(&self, pid: i32) -> &Path {
        self.homes.get(&pid).or_else(|| self.homes.values().next()).unwrap_or(&self.parent)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        thaw(&self.path);
        let inside = fs::read_to_string(self.path.join(PROCESSES)).unwrap_or_default();
        for pid in inside.lines().filter_map(|pid| pid.parse::<i32>().ok()) {
            let back = |group: &Path| fs::write(group.join(PROCESSES), pid.to_string());
            // Its group may be gone by now.
            back(self.home_of(pid)).or_else(|_| back(&self.parent)).ok();
        }
        fs::remove_dir(&self.path).ok();
    }
}

/// The group of version 2 in what the kernel says of a process' groups, below the top.
fn home(groups: &str) -> Option<&str> {
    groups.lines().find_map(|line| line.strip_prefix("0::/"))
}

fn freezer(group: &Path) -> Option<&'static Freezer> {
    FREEZERS.iter().find(|freezer| group.join(freezer.order).exists())
}

fn thaw(group: &Path) {
    if let Some(freezer) = freezer(group) {
        fs::write(group.join(freezer.order), freezer.thaw).ok();
    }
}

/// Lets go what a run that was killed has frozen: else it could not even be killed.
pub(crate) fn thaw_groups_of(run: &Path) {
    groups_of(run).iter().for_each(|group| thaw(group));
}

/// Removes what a run that was killed has left; only empty groups can be removed, so nothing else can be hit.
pub(crate) fn remove_groups_of(run: &Path) {
    for group in groups_of(run) {
        fs::remove_dir(group).ok();
    }
}

fn groups_of(run: &Path) -> Vec<PathBuf> {
    let top = Path::new(TOP);
    let prefix = prefix(run);
    let first = Means::ALL.into_iter().flat_map(Means::folders).map(|folder| top.join(folder));
    let all = first
        .chain(unified(top))
        .flat_map(|parent| fs::read_dir(parent).into_iter().flatten().flatten());
    let ours =
        all.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(prefix.as_bytes()));
    ours.map(|entry| entry.path()).collect()
}

fn prefix(run: &Path) -> String {
    let run = run.file_name().unwrap_or_default().to_string_lossy();
    format!("boss-chaos-{run}-")
}

fn name(run: &Path, what: &str) -> String {
    format!("{}{what}", prefix(run))
}

fn quota_us(share: u32) -> u32 {
    (PERIOD_US / 1_000 * share).max(QUOTA_MIN_US)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use tempfile::TempDir;

    use super::*;
    use crate::{proc::Stat, process::Process};

    /// A machine's control groups, as far as anybody looks at them.
    fn machine(files: &[(&str, &str)]) -> TempDir {
        let top = tempfile::tempdir().expect("a folder can be made");
        for (file, text) in files {
            let path = top.path().join(file);
            fs::create_dir_all(path.parent().expect("it is below the top"))
                .expect("the folder is ours");
            fs::write(path, text).expect("the folder is ours");
        }
        top
    }

    /// As Debian has it since version 11.
    const NEWER: [(&str, &str); 3] = [
        (CONTROLLERS, "cpuset cpu io memory hugetlb pids rdma misc\n"),
        (ENABLED, "memory pids\n"),
        (PROCESSES, ""),
    ];

    #[test]
    fn a_share_is_of_one_processor_and_never_nothing() {
        assert_eq!([0, 50, 1_000].map(quota_us), [1_000, 5_000, 100_000]);
    }

    #[test]
    fn each_layout_of_control_groups_has_its_place_or_a_reason_why_there_is_none() {
        let find = |files: &[(&str, &str)]| {
            let top = machine(files);
            let below = |place: Place| match place {
                Place::First(path) => {
                    format!("1 {}", path.strip_prefix(&top).expect("it is below").display())
                }
                Place::Second(path) => {
                    format!("2 {}", path.strip_prefix(&top).expect("it is below").display())
                }
            };
            Means::ALL.map(|means| place(top.path(), means).map_or_else(|why| why, below))
        };
        assert_eq!(find(&[("cpu/tasks", ""), ("freezer/tasks", "")]), ["1 cpu", "1 freezer"]);
        assert_eq!(find(&NEWER), ["2 ", "2 "]);
        let both = [
            ("cpu,cpuacct/tasks", ""),
            ("unified/cgroup.controllers", "hugetlb"),
            ("unified/cgroup.procs", ""),
        ];
        assert_eq!(find(&both), ["1 cpu,cpuacct", "2 unified"]);
        let [no_time, frozen] = find(&both[1..]);
        assert_eq!(
            (no_time.as_str(), frozen.as_str()),
            ("there are no control groups with processor time", "2 unified")
        );
        assert_eq!(find(&[])[1], "there are no control groups with a freezer");
        let in_a_container = [&NEWER[..], &[("cgroup.type", "domain\n")]].concat();
        assert!(find(&in_a_container).iter().all(|why| why.contains("--cgroupns=host")));
    }

    #[test]
    fn a_process_is_starved_by_the_files_of_either_version_and_goes_back_to_where_it_was() {
        let pid = std::process::id().cast_signed();
        let read = |top: &TempDir, file: &str| {
            fs::read_to_string(top.path().join(file)).expect("it was written")
        };
        let older = machine(&[("cpu/tasks", "")]);
        let group = Group::starve_in(Place::First(older.path().join("cpu")), "g", pid, 50)
            .expect("the folder is ours");
        assert_eq!(
            ["cpu/g/cpu.cfs_period_us", "cpu/g/cpu.cfs_quota_us"].map(|file| read(&older, file)),
            ["100000", "5000"]
        );
        drop(group);
        assert_eq!(read(&older, "cpu/cgroup.procs"), pid.to_string());

        let newer = machine(&NEWER);
        let place = Place::Second(newer.path().to_owned());
        let mut group = Group::starve_in(place, "g", pid, 50).expect("the folder is ours");
        assert_eq!(
            [ENABLED, "g/cpu.max", "g/cgroup.procs"].map(|file| read(&newer, file)),
            ["+cpu", "5000 100000", &pid.to_string()]
        );
        fs::create_dir_all(newer.path().join("some.scope")).expect("the folder is ours");
        group.homes.insert(pid, newer.path().join("some.scope"));
        drop(group);
        assert_eq!(read(&newer, "some.scope/cgroup.procs"), pid.to_string());
    }

    #[test]
    fn the_group_of_version_2_is_found_among_all_of_a_process() {
        assert_eq!(
            home("4:memory:/a\n1:name=systemd:/b\n0::/user.slice/session-1.scope\n"),
            Some("user.slice/session-1.scope")
        );
        assert_eq!([home("0::/\n"), home("4:memory:/a\n")], [Some(""), None]);
    }

    #[tokio::test]
    async fn a_frozen_process_uses_no_time_until_it_is_let_go() {
        if !nix::unistd::geteuid().is_root() {
            return boss_base::skip::missing("only root can freeze a cgroup");
        }
        // Machines with both versions have two freezers.
        let top = Path::new(TOP);
        let first = place(top, Means::Everything).ok();
        let second = unified(top).filter(|path| check(path).is_ok()).map(Place::Second);
        for place in first.into_iter().chain(second) {
            let run = tempfile::tempdir().expect("a folder can be made");
            let busy = Process::spawn(Command::new("sh").args(["-c", "while :; do :; done"]))
                .expect("it starts");
            let used = || Stat::read(busy.id().pid).expect("it runs").cpu_ticks;
            let works = async |from: u64| {
                while used() <= from {
                    sleep(LOOK).await;
                }
            };
            works(0).await;
            let group = Group::freeze_in(place, &name(run.path(), "one"), &[busy.id().pid]).await;
            let group = group.expect("root may do this");
            let before = used();
            // Longer than the clock that counts is coarse.
            sleep(10 * LOOK).await;
            assert_eq!(used(), before);
            drop(group);
            works(before).await;
            assert!(groups_of(run.path()).is_empty());
        }
    }
}
