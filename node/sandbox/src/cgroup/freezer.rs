//! Freezes and thaws the processes of a sandbox.
//!
//! On v2 the sandbox's own cgroup is frozen. Otherwise its processes are moved into a freezer
//! cgroup when they are first frozen, so that starts and commands do not pay for joining another
//! cgroup.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::{
    Cgroup, Layout, Mount, Version, create_with_parent, existing_base, members, own_path,
    remove_dir, subgroups, trial_name,
};

/// A cgroup in a hierarchy that supports freezing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freezer {
    dir: PathBuf,
    is_unified: bool,
}

impl Layout {
    /// Returns whether sandboxes have cgroups that can be frozen.
    #[must_use]
    pub fn can_freeze(&self) -> bool {
        self.freezer.is_some() && !self.plan("", &crate::spec::Limits::default()).is_empty()
    }

    /// Returns the freezer of a sandbox with these cgroups.
    #[must_use]
    pub fn freezer(&self, sandbox: &str, groups: &[Cgroup]) -> Option<Freezer> {
        let parent = self.freezer.as_ref().filter(|_| !groups.is_empty())?;
        let sandbox_cgroup = groups.iter().find(|group| group.is_unified() && parent.is_unified);
        let dir =
            sandbox_cgroup.map_or_else(|| parent.dir.join(sandbox), |group| group.dir.clone());
        Some(Freezer { dir, is_unified: parent.is_unified })
    }
}

impl Freezer {
    /// On a hybrid host, moves this process to the root of the v2 hierarchy, which only freezes there.
    ///
    /// The cgroup namespaces of its containers would otherwise begin at the agent's systemd unit, and
    /// not contain their freezer cgroups. CRIU cannot save a process outside its cgroup namespace.
    pub(crate) fn join_hybrid_root() -> io::Result<()> {
        let own_cgroups = fs::read_to_string("/proc/self/cgroup")?;
        let is_v1 =
            ["cpu", "memory", "pids"].iter().all(|name| own_path(&own_cgroups, name).is_some());
        if !is_v1 || own_path(&own_cgroups, "") == Some("/") {
            return Ok(());
        }
        let mounts = super::parse_mounts(&fs::read_to_string("/proc/self/mountinfo")?);
        let unified = mounts.iter().find(|mount| mount.version == Version::V2);
        unified.map_or(Ok(()), |mount| fs::write(mount.point.join("cgroup.procs"), "0"))
    }

    /// Finds the parent of all sandboxes' freezer cgroups. Prefers v2, where SIGKILL kills a frozen
    /// process.
    pub(super) fn probe(mounts: &[Mount], own_cgroups: &str, name: &str) -> Option<Self> {
        let unified = mounts.iter().filter(|mount| mount.version == Version::V2);
        let legacy = mounts
            .iter()
            .filter(|mount| mount.options.split(',').any(|option| option == "freezer"));
        let mut bases = unified.map(|mount| (mount.point.clone(), true)).chain(
            legacy.map(|mount| (existing_base(mount, own_path(own_cgroups, "freezer")), false)),
        );
        bases.find_map(|(base, is_unified)| {
            let trial = Self { dir: base.join(trial_name(name)), is_unified };
            let is_supported = fs::create_dir_all(&trial.dir).is_ok() && trial.control().exists();
            let _ = fs::remove_dir(&trial.dir);
            is_supported.then(|| Self { dir: base.join(name), is_unified })
        })
    }

    /// Returns the directory of the cgroup.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the processes in the cgroup.
    #[must_use]
    pub fn members(&self) -> BTreeSet<u32> {
        members_below(&self.dir)
    }

    /// Freezes all processes of `groups` and returns whether that is complete. Call it again until
    /// it is. May block.
    pub fn freeze(&self, groups: &[Cgroup]) -> io::Result<bool> {
        match self.freeze_once(groups) {
            // The sandbox has just exited. The next call finds no processes.
            Err(error) if is_removed(&error) => Ok(false),
            result => result,
        }
    }

    fn freeze_once(&self, groups: &[Cgroup]) -> io::Result<bool> {
        create_with_parent(&self.dir)?;
        for pid in self.unfrozen_pids(groups) {
            match fs::write(self.dir.join("cgroup.procs"), pid.to_string()) {
                Err(error)
                    if error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error()) => {}
                moved => moved?,
            }
        }
        self.set_state(if self.is_unified { "1" } else { "FROZEN" })?;
        // Check in this order: once frozen, no process can fork another.
        Ok(self.is_frozen() && self.unfrozen_pids(groups).is_empty())
    }

    /// Resumes the processes. A cgroup that does not exist counts as thawed.
    pub fn thaw(&self) -> io::Result<()> {
        match self.set_state(if self.is_unified { "0" } else { "THAWED" }) {
            Err(error) if is_removed(&error) => Ok(()),
            result => result,
        }
    }

    /// Unlike `fs::write`, this never tries to create the file, which would fail with another error.
    fn set_state(&self, state: &str) -> io::Result<()> {
        let mut control = fs::File::options().write(true).open(self.control())?;
        io::Write::write_all(&mut control, state.as_bytes())
    }

    /// Removes the cgroup once its processes have exited.
    pub fn remove(&self) -> io::Result<()> {
        remove_dir(&self.dir)
    }

    fn control(&self) -> PathBuf {
        self.dir.join(if self.is_unified { "cgroup.freeze" } else { "freezer.state" })
    }

    fn is_frozen(&self) -> bool {
        let (file, line) = if self.is_unified {
            ("cgroup.events", "frozen 1")
        } else {
            ("freezer.state", "FROZEN")
        };
        fs::read_to_string(self.dir.join(file))
            .is_ok_and(|text| text.lines().any(|text_line| text_line == line))
    }

    /// Returns the processes of `groups` that are not in the freezer cgroup.
    fn unfrozen_pids(&self, groups: &[Cgroup]) -> Vec<u32> {
        if groups.iter().any(|group| group.dir == self.dir) {
            return Vec::new();
        }
        // Read these first: a process forked in the meantime starts in its parent's freezer cgroup.
        let pids: BTreeSet<u32> =
            groups.iter().flat_map(|group| members_below(&group.dir)).collect();
        pids.difference(&members_below(&self.dir)).copied().collect()
    }
}

/// Whether the cgroup was removed during the call. `create_dir_all` then reports `AlreadyExists`.
fn is_removed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists)
        || error.raw_os_error() == Some(rustix::io::Errno::NODEV.raw_os_error())
}

pub(super) fn members_below(dir: &Path) -> BTreeSet<u32> {
    subgroups(dir).iter().flat_map(|child| members(child)).chain(members(dir)).collect()
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead, BufReader, Write},
        process::{Command, Stdio},
    };

    use super::*;
    use crate::{
        cgroup::{create, parse_mounts, remove},
        spec::Limits,
    };

    /// A monitor removes its cgroups before it records the exit, so a freeze cannot rule that out.
    fn assert_removal_is_tolerated(freezer: &Freezer, groups: &[Cgroup]) {
        std::thread::scope(|scope| {
            let freezing = scope.spawn(|| {
                (0..500).try_for_each(|_| freezer.freeze(groups).and_then(|_| freezer.thaw()))
            });
            while !freezing.is_finished() {
                let _ = fs::remove_dir(&freezer.dir);
            }
            freezing.join().unwrap().unwrap();
        });
    }

    #[test]
    fn a_process_is_frozen_and_thawed_by_each_freezer_of_this_machine() {
        let name = format!("boss-freezer-test-{}", std::process::id());
        let mut layout = Layout::probe(&name);
        if !layout.can_freeze() {
            return boss_base::skip::missing("needs root and a cgroup freezer");
        }
        let mounts = parse_mounts(&fs::read_to_string("/proc/self/mountinfo").unwrap());
        let own_cgroups = fs::read_to_string("/proc/self/cgroup").unwrap();
        for parent in
            mounts.chunks(1).filter_map(|mount| Freezer::probe(mount, &own_cgroups, &name))
        {
            layout.freezer = Some(parent);
            let groups = layout.plan("one", &Limits::default());
            let mut cat =
                Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            for group in &groups {
                create(group).unwrap();
                fs::write(group.dir.join("cgroup.procs"), cat.id().to_string()).unwrap();
            }
            let freezer = layout.freezer("one", &groups).unwrap();
            while !freezer.freeze(&groups).unwrap() {}
            assert_eq!(members(&freezer.dir), [cat.id()], "{freezer:?}");

            cat.stdin.take().unwrap().write_all(b"echo\n").unwrap();
            let output = cat.stdout.take().unwrap();
            assert_eq!(rustix::io::ioctl_fionread(&output), Ok(0), "{freezer:?}");
            freezer.thaw().unwrap();
            assert_eq!(BufReader::new(output).lines().next().unwrap().unwrap(), "echo");
            assert!(cat.wait().unwrap().success());
            assert_removal_is_tolerated(&freezer, &groups);
            freezer.remove().unwrap();
            freezer.thaw().unwrap();
            groups.iter().for_each(|group| remove(group).unwrap());
        }
    }
}
