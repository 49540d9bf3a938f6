//! Decides what to copy and remove, from both sides and their state at the last synchronization. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::discriminant,
};

use serde::{Deserialize, Serialize};

/// What one side has at a path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Entry {
    Directory,
    Symlink(String),
    File(Version),
}

/// The metadata that changes with a file. It is compared only within one side.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Version {
    pub(super) size: u64,
    /// Seconds and nanoseconds.
    pub(super) modified: (i64, u32),
    /// The permissions, without setuid, setgid and the sticky bit.
    pub(super) mode: u32,
    /// The inode and its ctime in nanoseconds. Nodes of release 0.5.0 do not report them.
    pub(super) inode: Option<(u64, i64)>,
    /// The hash of a file in the container, if it has been copied or read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) hash: Option<u64>,
}

/// Entries by their relative path. The root has the empty path, and no entry.
pub(super) type Tree = BTreeMap<String, Entry>;
/// The local and the remote entry of each path, when they were last known to be equal.
pub(super) type Base = BTreeMap<String, (Entry, Entry)>;
/// The modes of directories by their relative path, that of the root included.
pub(super) type Modes = BTreeMap<String, u32>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Both sides have made the same change.
    Record,
    Upload,
    Download,
    RemoveLocal,
    RemoveRemote,
    /// Both sides have changed, perhaps to the same content.
    Conflict,
}

impl Version {
    /// The part that a program can set, and that a move of the container keeps.
    pub(super) fn attributes(&self) -> (u64, (i64, u32), u32) {
        (self.size, self.modified, self.mode)
    }
}

impl Entry {
    pub(super) fn without_inode(self) -> Self {
        match self {
            Self::File(version) => Self::File(Version { inode: None, ..version }),
            other => other,
        }
    }

    pub(super) fn with_hash(self, hash: u64) -> Self {
        match self {
            Self::File(version) => Self::File(Version { hash: Some(hash), ..version }),
            other => other,
        }
    }

    /// Whether both are the same local file, perhaps with other content.
    pub(super) fn has_inode_of(&self, other: &Self) -> bool {
        let number = |entry: &Self| match entry {
            Self::File(version) => version.inode.map(|(number, _)| number),
            Self::Directory | Self::Symlink(_) => None,
        };
        number(self).is_some() && number(self) == number(other)
    }

    pub(super) fn bytes(&self) -> u64 {
        if let Self::File(version) = self { version.size } else { 0 }
    }
}

/// Converts a ctime to nanoseconds.
pub(super) fn change_time(seconds: i64, nanos: u32) -> i64 {
    seconds.saturating_mul(1_000_000_000).saturating_add(nanos.into())
}

/// Returns the directories above a path, innermost first, without the root.
pub(super) fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    path.rmatch_indices('/').map(|(at, _)| &path[..at])
}

/// Returns the paths of a map that are `top` or below it.
pub(super) fn below<'m, T>(
    map: &'m BTreeMap<String, T>,
    top: &str,
) -> impl Iterator<Item = &'m String> + use<'m, T> {
    let prefix = if top.is_empty() { String::new() } else { format!("{top}/") };
    let inner = map.range(prefix.clone()..).map(|(path, _)| path);
    let own = map.get_key_value(top).map(|(path, _)| path);
    own.into_iter().chain(inner.take_while(move |path| path.starts_with(&prefix)))
}

/// Returns the trees to scan for changes at these paths. None is within another, and each lies in a
/// directory that both sides had.
pub(super) fn scope(base: &Base, changed: &BTreeSet<String>) -> Vec<String> {
    if changed.contains("") {
        return vec![String::new()];
    }
    let is_unknown = |dir: &&str| !matches!(base.get(*dir), Some((Entry::Directory, _)));
    let tops: BTreeSet<&str> = changed
        .iter()
        .map(|path| ancestors(path).filter(is_unknown).last().unwrap_or(path))
        .collect();
    let is_outermost = |path: &&&str| ancestors(path).all(|dir| !tops.contains(dir));
    tops.iter().filter(is_outermost).map(|path| (*path).to_owned()).collect()
}

/// Plans the trees in `scope`. A change wins over a removal, and a read-only mount changes only in
/// the container. Where the types differ, the old entry is removed, and the next plan copies the new one.
pub(super) fn plan(
    base: &Base,
    scope: &[String],
    (local, remote): (&Tree, &Tree),
    read_only: bool,
) -> BTreeMap<String, Action> {
    let known = scope.iter().flat_map(|top| below(base, top));
    let paths: BTreeSet<&String> = known.chain(local.keys()).chain(remote.keys()).collect();
    // The directories that have a change of that side below them.
    let (mut used_locally, mut used_remotely) = (BTreeSet::new(), BTreeSet::new());
    let mut actions = BTreeMap::new();
    for path in paths.into_iter().rev() {
        let (here, there) = (local.get(path), remote.get(path));
        let (old_here, old_there) = base.get(path).map(|(here, there)| (here, there)).unzip();
        if (here, there) == (old_here, old_there) {
            continue;
        }
        let keeps_local = read_only || here != old_here || used_locally.contains(path.as_str());
        let keeps_remote =
            !read_only && (there != old_there || used_remotely.contains(path.as_str()));
        let action = match (here, there) {
            (None, None) => Action::Record,
            (Some(Entry::Directory | Entry::Symlink(_)), _) if here == there => Action::Record,
            (Some(_), None) if keeps_local => Action::Upload,
            (Some(_), None) => Action::RemoveLocal,
            (None, Some(_)) if keeps_remote => Action::Download,
            (None, Some(_)) => Action::RemoveRemote,
            _ if keeps_local && keeps_remote => Action::Conflict,
            _ => match (here.map(discriminant) == there.map(discriminant), keeps_local) {
                (true, true) => Action::Upload,
                (true, false) => Action::Download,
                (false, true) => Action::RemoveRemote,
                (false, false) => Action::RemoveLocal,
            },
        };
        if matches!(action, Action::Upload | Action::Conflict) {
            used_locally.extend(ancestors(path));
        }
        if matches!(action, Action::Download | Action::Conflict) {
            used_remotely.extend(ancestors(path));
        }
        if action == Action::Conflict {
            for inner in below(&actions, path).cloned().collect::<Vec<_>>() {
                actions.remove(&inner);
            }
        }
        actions.insert(path.clone(), action);
    }
    actions
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(size: u64) -> Entry {
        Entry::File(Version { size, modified: (0, 0), mode: 0o644, inode: None, hash: None })
    }

    /// Applies edits to a tree: 0 removes, 1 makes a directory, and other numbers write a file.
    fn edited(mut tree: Tree, edits: &[(String, u64)]) -> Tree {
        for (path, edit) in edits {
            for inner in below(&tree, path).cloned().collect::<Vec<_>>() {
                tree.remove(&inner);
            }
            if *edit > 0 {
                tree.extend(ancestors(path).map(|dir| (dir.to_owned(), Entry::Directory)));
                tree.insert(path.clone(), if *edit == 1 { Entry::Directory } else { file(*edit) });
            }
        }
        tree
    }

    /// Carries out plans until none has an action.
    fn synchronize(start: &Tree, local: &mut Tree, remote: &mut Tree, read_only: bool) {
        let both =
            |(path, entry): (&String, &Entry)| (path.clone(), (entry.clone(), entry.clone()));
        let mut base: Base = start.iter().map(both).collect();
        for _ in 0..4 {
            for (path, action) in plan(&base, &[String::new()], (local, remote), read_only) {
                match action {
                    Action::Upload => _ = remote.insert(path.clone(), local[&path].clone()),
                    Action::Download => _ = local.insert(path.clone(), remote[&path].clone()),
                    Action::RemoveLocal => _ = local.remove(&path),
                    Action::RemoveRemote => *remote = edited(remote.clone(), &[(path.clone(), 0)]),
                    Action::Conflict if local[&path] != remote[&path] => {
                        for inner in below(remote, &path).cloned().collect::<Vec<_>>() {
                            let entry = remote.remove(&inner).unwrap();
                            remote
                                .insert(format!("{path}.conflict{}", &inner[path.len()..]), entry);
                        }
                        base.retain(|known, _| !known.starts_with(&format!("{path}/")));
                    }
                    Action::Conflict | Action::Record => {}
                }
                match local.get(&path).filter(|entry| remote.get(&path) == Some(entry)) {
                    Some(entry) => base.extend([both((&path, entry))]),
                    None => _ = base.remove(&path),
                }
            }
        }
    }

    fn any_edits(files: std::ops::Range<u64>) -> impl Strategy<Value = Vec<(String, u64)>> {
        prop::collection::vec(("[ab](/[ab]){0,2}", prop_oneof![0..2u64, files]), 0..5)
    }

    proptest! {
        #[test]
        fn both_sides_end_equal_and_no_written_file_is_lost(
            start in any_edits(2..10), here in any_edits(10..99), there in any_edits(99..999),
            read_only: bool,
        ) {
            let start = edited(Tree::new(), &start);
            let before = (edited(start.clone(), &here), edited(start.clone(), &there));
            let (mut local, mut remote) = before.clone();
            synchronize(&start, &mut local, &mut remote, read_only);
            prop_assert_eq!(&local, &remote);
            if read_only {
                prop_assert_eq!(local, before.0);
                return Ok(());
            }
            for written in before.0.values().chain(before.1.values()).filter(|e| e.bytes() >= 10) {
                prop_assert!(local.values().any(|entry| entry == written), "{written:?} in {local:?}");
            }
        }
    }

    #[test]
    fn the_scope_has_no_nested_trees_and_starts_in_known_directories() {
        let base = Base::from([("src".to_owned(), (Entry::Directory, Entry::Directory))]);
        let changed = ["src/a", "src/a/b", "src/new/deep/c", "other/d"].map(str::to_owned);
        assert_eq!(scope(&base, &changed.into()), ["other", "src/a", "src/new"]);
    }
}
