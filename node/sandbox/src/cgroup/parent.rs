//! The parent cgroup of all sandboxes of a node. They share CPU time by their weights within it,
//! and its memory limit keeps the rest of the machine's memory free for the system.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{
    Cgroup, Controller, JOIN_V1, JOIN_V2, Layout, Mount, parse_mounts, usage::working_set,
};

impl Layout {
    /// Limits the memory of all sandboxes together.
    #[must_use]
    pub fn with_memory_max(self, bytes: u64) -> Self {
        Self { memory_max: Some(bytes), ..self }
    }

    /// The limit of [`Layout::with_memory_max`].
    #[must_use]
    pub fn memory_max(&self) -> Option<u64> {
        self.memory_max
    }

    /// The working set of all sandboxes together, or `None` if there is no sandbox.
    #[must_use]
    pub fn memory_used(&self) -> Option<u64> {
        working_set(&self.memory_parent()?)
    }

    /// The cgroup that accounts for the memory of all sandboxes. It exists only while they do.
    #[must_use]
    pub fn memory_parent(&self) -> Option<Cgroup> {
        let is_v1 = self.v1.iter().any(|(controller, _)| *controller == Controller::Memory);
        let join = if is_v1 { JOIN_V1 } else { JOIN_V2 };
        let dir = self.parent_of(Controller::Memory)?;
        Some(Cgroup { dir, join: join.into(), ..Cgroup::default() })
    }
}

/// Sets the parent's memory limit. Runs for each new cgroup, because the parent is removed with its
/// last child.
pub(super) fn limit_memory(group: &Cgroup) {
    let (Some(bytes), Some(parent)) = (group.parent_memory_max, group.dir.parent()) else { return };
    let file = if group.is_unified() { "memory.max" } else { "memory.limit_in_bytes" };
    let path = parent.join(file);
    if group.is_unified() && usage_exceeds(parent, bytes) {
        return;
    }
    // Cgroup v1 rejects a limit below the current usage. The next sandbox tries again.
    let _ = fs::write(path, bytes.to_string());
}

/// Whether the sandboxes in a v2 cgroup use more than `bytes`, as they may after an upgrade or a
/// larger reservation. Cgroup v2 would enforce such a limit by killing them.
fn usage_exceeds(parent: &Path, bytes: u64) -> bool {
    let parent = Cgroup { dir: parent.to_owned(), join: JOIN_V2.into(), ..Cgroup::default() };
    working_set(&parent).is_some_and(|used| used > bytes)
}

/// The parent of `groups`, as the path that an OCI runtime or Docker takes. If its path differs
/// between the hierarchies of cgroup v1, the result is relative to the runtime's own cgroups.
#[must_use]
pub fn parent_for_runtime(groups: &[Cgroup]) -> Option<PathBuf> {
    let mounts = parse_mounts(&fs::read_to_string("/proc/self/mountinfo").ok()?);
    parent_below(&mounts, groups)
}

fn parent_below(mounts: &[Mount], groups: &[Cgroup]) -> Option<PathBuf> {
    let mut paths = groups.iter().filter_map(|group| {
        let parent = group.dir.parent()?;
        mounts.iter().find_map(|mount| parent.strip_prefix(&mount.point).ok())
    });
    let first = paths.next()?;
    if paths.all(|path| path == first) {
        Some(Path::new("/").join(first))
    } else {
        first.file_name().map(PathBuf::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cgroup::create, spec::Limits};

    #[test]
    fn the_parent_memory_limit_is_set_and_does_not_lower_the_capacity() {
        let root = tempfile::tempdir().unwrap();
        let parent = root.path().join("node");
        let v1 = Layout { v1: vec![(Controller::Memory, parent.clone())], ..Layout::default() };
        let v2 =
            Layout { v2: Some((parent.clone(), vec![Controller::Memory])), ..Layout::default() };
        for (layout, file) in [(v1, "memory.limit_in_bytes"), (v2, "memory.max")] {
            let layout = layout.with_memory_max(1 << 30);
            for plan in [Layout::plan, Layout::plan_delegated] {
                let group = plan(&layout, "s", &Limits::default()).remove(0);
                create(&group).unwrap();
                assert!(group.limits_memory());
                assert_eq!(fs::read_to_string(parent.join(file)).unwrap(), "1073741824");
                fs::write(parent.join("cgroup.procs"), "").unwrap();
                assert_eq!(layout.capacity().memory_bytes, None);
                fs::remove_dir_all(&parent).unwrap();
            }
        }
    }

    #[test]
    fn the_parent_gets_no_limit_that_would_kill_running_sandboxes() {
        let parent = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(parent.path().join(name), text).unwrap();
        let group = Cgroup {
            dir: parent.path().join("s"),
            join: JOIN_V2.into(),
            parent_memory_max: Some(1_000),
            ..Cgroup::default()
        };
        write("memory.max", "max");
        write("memory.current", "1500");
        for (stat, expected) in [("inactive_file 100\n", "max"), ("inactive_file 600\n", "1000")] {
            write("memory.stat", stat);
            limit_memory(&group);
            assert_eq!(fs::read_to_string(parent.path().join("memory.max")).unwrap(), expected);
        }
    }

    #[test]
    fn a_runtime_gets_an_absolute_parent_unless_the_hierarchies_differ() {
        let mounts = parse_mounts(
            "34 31 0:31 / /cg/memory rw - cgroup cgroup rw,memory\n\
             35 31 0:32 / /cg/cpu rw - cgroup cgroup rw,cpu\n",
        );
        let parent = |dirs: &[&str]| {
            let group = |dir: &&str| Cgroup { dir: dir.into(), ..Cgroup::default() };
            parent_below(&mounts, &dirs.iter().map(group).collect::<Vec<_>>())
        };
        assert_eq!(parent(&["/cg/cpu/a/node/s", "/cg/memory/a/node/s"]), Some("/a/node".into()));
        assert_eq!(parent(&["/cg/cpu/node/s", "/cg/memory/a/node/s"]), Some("node".into()));
        assert_eq!(parent(&[]), None);
    }
}
