//! Measures the items of the ledger, so that each byte counts for exactly one. Blocks.

use std::{
    collections::{HashMap, HashSet},
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use boss_sandbox::disk_usage::DiskUsage;

use super::{Item, Part};

/// The measured sizes of the directories that never change.
#[derive(Default)]
pub(super) struct Sizes(HashMap<PathBuf, u64>);

impl Sizes {
    /// Returns the items with the space that they take.
    pub(super) fn measure(&mut self, items: Vec<Item>) -> Vec<(Item, u64)> {
        let meter = Meter::new(&items);
        self.0.retain(|path, _| meter.parts.contains(path));
        meter.with_sizes(items, |meter, Part { path, fixed_bytes }| match fixed_bytes {
            Some(_) => *self.0.entry(path.clone()).or_insert_with(|| meter.add(path)),
            None => meter.add(path),
        })
    }
}

/// Like [`Sizes::measure`], without reading the directories whose size is roughly known.
pub(super) fn estimate(items: Vec<Item>) -> Vec<(Item, u64)> {
    let meter = Meter::new(&items);
    meter.with_sizes(items, |meter, part| part.fixed_bytes.unwrap_or_else(|| meter.add(&part.path)))
}

struct Meter {
    parts: HashSet<PathBuf>,
    usage: DiskUsage,
}

impl Meter {
    fn new(items: &[Item]) -> Self {
        let parts = items.iter().flat_map(|item| &item.parts).map(|part| part.path.clone());
        Self { parts: parts.collect(), usage: DiskUsage::default() }
    }

    fn with_sizes(
        mut self,
        items: Vec<Item>,
        mut size_of: impl FnMut(&mut Self, &Part) -> u64,
    ) -> Vec<(Item, u64)> {
        let with_size = |item: Item| {
            let before = self.usage.bytes();
            item.unlinked.iter().for_each(|file| self.usage.add(file));
            let unlinked = self.usage.bytes() - before;
            let parts: u64 = item.parts.iter().map(|part| size_of(&mut self, part)).sum();
            (item, unlinked + parts)
        };
        items.into_iter().map(with_size).collect()
    }

    /// Returns the size of a part, without other parts, other file systems, and counted files.
    fn add(&mut self, top: &Path) -> u64 {
        let before = self.usage.bytes();
        let Ok(device) = fs::symlink_metadata(top).map(|file| file.dev()) else { return 0 };
        let mut pending = vec![top.to_owned()];
        while let Some(path) = pending.pop() {
            let file = fs::symlink_metadata(&path).ok();
            let Some(file) = file.filter(|file| file.dev() == device) else { continue };
            self.usage.add(&file);
            if file.is_dir() {
                let entries = fs::read_dir(path).into_iter().flatten().flatten();
                let paths = entries.map(|entry| entry.path());
                pending.extend(paths.filter(|path| !self.parts.contains(path)));
            }
        }
        self.usage.bytes() - before
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use boss_proto::disk::DataKind;

    use super::*;
    use crate::disk::Owner;

    const MIB: u64 = 1 << 20;

    #[test]
    fn nested_items_and_hard_links_count_once() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        fs::create_dir_all(path("pod/checkpoint")).unwrap();
        for (name, mib) in [("cached", 1), ("pod/checkpoint/pages", 2), ("pod/file", 4)] {
            fs::write(path(name), vec![1; (mib * MIB) as usize]).unwrap();
        }
        fs::hard_link(path("cached"), path("pod/link")).unwrap();
        let items = ["cached", "pod", "pod/checkpoint", "missing", ""]
            .map(|name| Item::new(Owner::default(), DataKind::Agent, [path(name)]));
        let measured = Sizes::default().measure(items.into());
        let mib: Vec<u64> = measured.iter().map(|(_, bytes)| bytes / MIB).collect();
        assert_eq!(mib, [1, 4, 2, 0, 0]);
    }

    #[test]
    fn a_deleted_file_that_two_items_have_open_counts_once() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&vec![1; MIB as usize]).unwrap();
        let item = || Item {
            unlinked: vec![file.metadata().unwrap()],
            ..Item::new(Owner::default(), DataKind::PodFiles, Vec::<Part>::new())
        };
        let measured = Sizes::default().measure(vec![item(), item()]);
        let mib: Vec<u64> = measured.iter().map(|(_, bytes)| bytes / MIB).collect();
        assert_eq!(mib, [1, 0]);
    }
}
