//! Builds a directory tree from the entries of indexes, and validates them. Pure.

use std::{
    collections::{BTreeMap, HashMap},
    io,
};

use boss_chunks::Entry;
use rustix::fs::FileType;

use crate::invalid;

pub(crate) const OPAQUE: &[u8] = b"trusted.overlay.opaque";
const NAME_BYTES_MAX: usize = 255;

/// A directory tree. The first inode is its root.
#[derive(Default)]
pub struct Tree<'a> {
    pub(crate) inodes: Vec<Inode<'a>>,
    /// Whether whiteouts and opaque directories are applied, instead of kept for overlayfs.
    pub(crate) is_merged: bool,
}

pub(crate) struct Inode<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) parent: usize,
    /// The link count in its own layer, which overlayfs reports although higher layers hide links.
    pub(crate) layer_links: u32,
    pub(crate) children: BTreeMap<&'a [u8], usize>,
}

impl Inode<'_> {
    pub(crate) fn file_type(&self) -> FileType {
        FileType::from_raw_mode(self.entry.mode)
    }
}

impl<'a> Tree<'a> {
    /// Returns the directory `root` of one index.
    pub fn new(entries: &'a [Entry], root: &str) -> io::Result<Self> {
        let mut tree = Self::default();
        tree.add(entries, root.as_bytes())?;
        Ok(tree)
    }

    /// Returns what overlayfs would show of the directory `root` of each layer, lowest first.
    pub fn merged(layers: &[&'a [Entry]], root: &str) -> io::Result<Self> {
        let mut tree = Self { is_merged: true, ..Self::default() };
        layers.iter().try_for_each(|entries| tree.add(entries, root.as_bytes()))?;
        if layers.is_empty() { Err(invalid("it has no layers")) } else { Ok(tree) }
    }

    fn add(&mut self, entries: &'a [Entry], root: &[u8]) -> io::Result<()> {
        let is_root = |entry: &&Entry| entry.path == root && is_directory(entry);
        let top = entries.iter().find(is_root).ok_or_else(|| invalid("it has no root"))?;
        if self.inodes.is_empty() {
            self.push(top, 0);
        }
        self.inodes[0].entry = top;
        let mut by_path = HashMap::with_capacity(entries.len());
        by_path.insert(root, 0);
        let prefix = [root, b"/"].concat();
        for entry in entries.iter().filter(|entry| entry.path.starts_with(&prefix)) {
            let slash = entry.path.iter().rposition(|byte| *byte == b'/').unwrap_or_default();
            let name = &entry.path[slash + 1..];
            if matches!(name, b"" | b"." | b"..")
                || name.len() > NAME_BYTES_MAX
                || name.contains(&0)
            {
                return Err(invalid("a file name is not allowed"));
            }
            let find = |path: &[u8], directory: bool| {
                let found: Option<usize> = by_path.get(path).copied();
                let found = found.filter(|at| is_directory(self.inodes[*at].entry) == directory);
                found.ok_or_else(|| invalid("a parent or the target of a hard link is missing"))
            };
            let parent = find(&entry.path[..slash], true)?;
            let inode = match self.inodes[parent].children.get(name).copied() {
                _ if !entry.hard_link.is_empty() => find(&entry.hard_link, false)?,
                Some(lower)
                    if is_directory(entry)
                        && is_directory(self.inodes[lower].entry)
                        && !entry.xattrs.iter().any(|xattr| xattr.name == OPAQUE) =>
                {
                    self.inodes[lower].entry = entry;
                    lower
                }
                _ => self.push(validated(entry)?, parent),
            };
            by_path.insert(&entry.path, inode);
            self.inodes[inode].layer_links += 1;
            let added = &self.inodes[inode];
            let is_whiteout =
                added.file_type() == FileType::CharacterDevice && added.entry.device == 0;
            if self.is_merged && is_whiteout {
                self.inodes[parent].children.remove(name);
            } else {
                self.inodes[parent].children.insert(name, inode);
            }
        }
        Ok(())
    }

    fn push(&mut self, entry: &'a Entry, parent: usize) -> usize {
        self.inodes.push(Inode { entry, parent, layer_links: 0, children: BTreeMap::new() });
        self.inodes.len() - 1
    }

    /// Returns the reachable inodes in depth-first order, and the link count of every inode.
    pub(crate) fn walk(&self) -> (Vec<usize>, Vec<u32>) {
        let mut order = Vec::new();
        let mut links = vec![0; self.inodes.len()];
        let mut pending = vec![0];
        while let Some(at) = pending.pop() {
            let inode = &self.inodes[at];
            if links[at] == 0 {
                order.push(at);
            }
            links[at] += 1;
            if is_directory(inode.entry) {
                links[at] += 1;
                links[inode.parent] += u32::from(at != 0);
                pending.extend(inode.children.values().rev());
            }
        }
        (order, links)
    }
}

fn is_directory(entry: &Entry) -> bool {
    FileType::from_raw_mode(entry.mode) == FileType::Directory
}

fn validated(entry: &Entry) -> io::Result<&Entry> {
    let mut end = 0;
    for extent in &entry.extents {
        if extent.offset < end || extent.len == 0 || extent.id.len() != blake3::OUT_LEN {
            return Err(invalid("the chunks of a file overlap or have no hash"));
        }
        end = extent.offset.saturating_add(extent.len.into());
    }
    if end > entry.size || FileType::from_raw_mode(entry.mode) == FileType::Unknown {
        return Err(invalid("a file has a wrong size or type"));
    }
    Ok(entry)
}
