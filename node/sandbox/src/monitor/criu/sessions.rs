//! Checks the sessions and process groups of a checkpoint. CRIU saves any process tree, but rebuilds
//! it with `fork`, `setsid` and `setpgid`, which cannot produce all of them. The field numbers are
//! those of its `images/*.proto`.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use super::protobuf::{Message, edit_image, read_image};

const IMAGE: &str = "pstree.img";
/// The fields of `pstree_entry`.
const PID: u32 = 1;
const PARENT: u32 = 2;
const GROUP: u32 = 3;
const SESSION: u32 = 4;
/// The fields that lead from `core_entry` to the name of the process.
const TASK: u32 = 3;
const NAME: u32 = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Process {
    /// 0 for the container's PID 1.
    parent: u64,
    group: u64,
    session: u64,
    is_zombie: bool,
}

/// The processes, by their PIDs in the container.
#[derive(Debug, PartialEq, Eq)]
struct Tree(BTreeMap<u64, Process>);

/// Repairs the images in `dir`. It can be repeated.
pub(super) fn repair(dir: &Path) -> io::Result<()> {
    edit_image(&dir.join(IMAGE), |entries| {
        let tree = Tree::read(dir, entries).repaired();
        for entry in entries {
            let Some(process) = tree.0.get(&entry.number(PID)) else { continue };
            if process.session != entry.number(SESSION) {
                entry.set_numbers(SESSION, &[process.session]);
                entry.set_numbers(GROUP, &[process.group]);
            }
        }
        Ok(())
    })
}

/// Fails if the images in `dir` could not be restored, even after [`repair`].
pub(in crate::monitor) fn check(dir: &Path) -> io::Result<()> {
    let tree = Tree::read(dir, &read_image(&dir.join(IMAGE))?).repaired();
    let Some((pid, problem)) = tree.obstacle() else { return Ok(()) };
    let core = read_image(&dir.join(format!("core-{pid}.img")))?.pop().unwrap_or_default();
    let task = Message::decode(core.text(TASK))?;
    let name = String::from_utf8_lossy(task.text(NAME));
    Err(io::Error::other(format!("process {name:?} (PID {pid}) {problem}")))
}

impl Tree {
    fn read(dir: &Path, entries: &[Message]) -> Self {
        let process = |entry: &Message| Process {
            parent: entry.number(PARENT),
            group: entry.number(GROUP),
            session: entry.number(SESSION),
            // Only a zombie has no memory map.
            is_zombie: !dir.join(format!("mm-{}.img", entry.number(PID))).exists(),
        };
        Self(entries.iter().map(|entry| (entry.number(PID), process(entry))).collect())
    }

    /// Returns the parent of a process that neither leads a session nor is in that of its parent.
    fn parent_in_other_session(&self, pid: u64) -> Option<Process> {
        let process = self.0.get(&pid).filter(|process| process.session != pid)?;
        self.0.get(&process.parent).copied().filter(|parent| parent.session != process.session)
    }

    /// Moves adopted zombies into the session of their parent, which still gets their exit status.
    /// CRIU waits forever for one whose session leader is a zombie too.
    fn repaired(mut self) -> Self {
        let mut adopted = Vec::new();
        let mut groups_in_use = BTreeSet::new();
        for (&pid, process) in &self.0 {
            match self.parent_in_other_session(pid).filter(|_| process.is_zombie) {
                Some(Process { group, session, .. }) => {
                    adopted.push((pid, Process { group, session, ..*process }));
                }
                None => _ = groups_in_use.insert(process.group),
            }
        }
        self.0.extend(adopted.into_iter().filter(|(pid, _)| !groups_in_use.contains(pid)));
        self
    }

    /// Returns a process that CRIU cannot restore, with the problem and the next step.
    fn obstacle(&self) -> Option<(u64, &'static str)> {
        let mut former_sessions = BTreeMap::new();
        self.0.iter().find_map(|(&pid, process)| {
            if self.0.get(&process.group).is_some_and(|leader| leader.group != process.group) {
                return Some((pid, "is in a process group that its leader has left: end it"));
            }
            if self.parent_in_other_session(pid)?.parent != 0 {
                let problem = "is in a session that it cannot inherit from its parent, as after its \
                    adoption by a subreaper: end it, or run without the subreaper, such as `tini -s`";
                return (!self.can_inherit_session(process, &mut former_sessions))
                    .then_some((pid, problem));
            }
            let leader = self.0.get(&process.session)?;
            let problem = "and its session leader are zombies that PID 1 has not reaped: try again, \
                or set init: true in the container";
            (process.is_zombie && leader.is_zombie).then_some((pid, problem))
        })
    }

    /// Whether the ancestors can pass on the session before they call `setsid`. Each can do that for
    /// only one session, which `former_sessions` records.
    fn can_inherit_session(
        &self,
        process: &Process,
        former_sessions: &mut BTreeMap<u64, u64>,
    ) -> bool {
        let mut pid = process.parent;
        while let Some(ancestor) = self.0.get(&pid) {
            if ancestor.session == process.session {
                return true;
            }
            let former = *former_sessions.entry(pid).or_insert(process.session);
            if ancestor.session != pid || former != process.session {
                break;
            }
            pid = ancestor.parent;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses the processes besides PID 1, each as `PID PARENT GROUP SESSION`, and `Z` for a zombie.
    fn tree(text: &str) -> Tree {
        let process = |line: &str| {
            let numbers: Vec<u64> = line.split(' ').flat_map(str::parse).collect();
            let [pid, parent, group, session] = numbers.try_into().unwrap();
            (pid, Process { parent, group, session, is_zombie: line.ends_with('Z') })
        };
        Tree(text.split(", ").chain(["1 0 1 1"]).map(process).collect())
    }

    #[test]
    fn an_adopted_zombie_joins_its_parents_session_unless_its_group_is_in_use() {
        assert_eq!(tree("2 1 2 2 Z, 3 1 2 2 Z").repaired(), tree("2 1 2 2 Z, 3 1 1 1 Z"));
        for unchanged in ["3 1 3 2 Z, 4 1 3 2", "2 1 2 2, 3 2 3 2 Z", "3 1 2 2"] {
            assert_eq!(tree(unchanged).repaired(), tree(unchanged));
        }
    }

    #[test]
    fn only_trees_that_criu_cannot_rebuild_are_refused() {
        for (processes, refused) in [
            ("3 1 2 2, 4 3 2 2", None),
            ("2 1 2 2, 3 2 3 3, 4 3 2 2", None),
            ("2 1 2 2, 4 2 3 3 Z", None),
            ("2 1 2 2, 4 2 3 3", Some(4)),
            ("2 1 1 1, 3 2 3 3, 5 2 3 3", Some(5)),
            ("2 1 1 1, 3 2 2 1", Some(3)),
            ("2 1 2 2 Z, 3 1 3 2 Z, 4 1 3 2", Some(3)),
        ] {
            let obstacle = tree(processes).repaired().obstacle();
            assert_eq!(obstacle.map(|(pid, _)| pid), refused, "{processes}");
        }
    }
}
