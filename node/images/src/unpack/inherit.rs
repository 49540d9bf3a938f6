//! Gives implicit directories the attributes of the layers below. A layer may contain `tmp/file` without an entry for `tmp`,
//! and overlayfs shows the attributes of the highest layer. Since images share unpacked layers, the right attributes go into one
//! more layer on top of the image.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    path::{Path, PathBuf},
};

use rustix::fs::lgetxattr;

use super::{
    Ownership, Unpacked,
    lower_links::{OPAQUE_XATTRS, attributes},
    tree::{Attributes, Node, Tree},
};

/// One unpacked layer of an image.
pub(crate) struct StackedLayer {
    pub(crate) root: PathBuf,
    /// The layer's directories that have no archive entry.
    pub(crate) implicit: BTreeSet<PathBuf>,
}

/// The directories of the additional layer, parents first.
pub(crate) struct InheritedDirectories(BTreeMap<PathBuf, Attributes>);

impl InheritedDirectories {
    /// Computes the directories to add on top of these layers, given lowest first. Returns `None`
    /// if the attributes are already right, as they usually are.
    pub(crate) fn find(layers: &[StackedLayer], ownership: Ownership) -> Option<Self> {
        let read = |layer: &StackedLayer, path: &Path| {
            // A non-root agent may be unable to open a directory, whose attributes are then left
            // unchanged.
            let mut dir_attributes =
                attributes(&File::open(layer.root.join(path)).ok()?.into(), ownership).ok()?;
            dir_attributes
                .xattrs
                .retain(|(name, _)| OPAQUE_XATTRS.iter().all(|opaque| opaque.as_bytes() != name));
            Some(dir_attributes)
        };
        let visible_and_correct = |path: &Path| {
            let containing = layers_with_directory(layers, path);
            let explicit = containing.iter().find(|layer| !layer.implicit.contains(path));
            let highest = containing.first()?;
            Some((read(highest, path)?, read(explicit.unwrap_or(highest), path)?))
        };
        let is_wrong = |path: &&PathBuf| {
            visible_and_correct(path).is_some_and(|(visible, correct)| {
                (visible.mode, visible.uid, visible.gid, visible.xattrs)
                    != (correct.mode, correct.uid, correct.gid, correct.xattrs)
            })
        };
        let implicit: BTreeSet<_> =
            layers.iter().skip(1).flat_map(|layer| &layer.implicit).collect();
        let needed = implicit.into_iter().filter(is_wrong).flat_map(|path| path.ancestors());
        let needed: BTreeSet<_> = needed.filter(|path| path.parent().is_some()).collect();
        let correct_entry = |path: &Path| Some((path.to_owned(), visible_and_correct(path)?.1));
        let directories: BTreeMap<_, _> = needed.into_iter().filter_map(correct_entry).collect();
        (!directories.is_empty()).then_some(Self(directories))
    }

    /// Creates the layer in `root`, which exists and is empty.
    pub(crate) fn write(&self, root: &Path, ownership: Ownership) -> io::Result<Unpacked> {
        let mut tree = Tree::open(root, ownership)?;
        for (path, attributes) in &self.0 {
            tree.create(path, &Node::Directory, attributes)?;
        }
        tree.finish()?;
        Ok(Unpacked::default())
    }
}

/// The layers in which `path` is a directory that no higher layer deletes or replaces, highest first. Walks down one
/// component at a time, so that no symbolic link is followed.
fn layers_with_directory<'l>(layers: &'l [StackedLayer], path: &Path) -> Vec<&'l StackedLayer> {
    let mut merged: Vec<_> = layers.iter().rev().collect();
    let mut walked = PathBuf::new();
    for component in path {
        walked.push(component);
        for layer in std::mem::take(&mut merged) {
            let candidate = layer.root.join(&walked);
            match candidate.symlink_metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Ok(metadata) if metadata.is_dir() => merged.push(layer),
                _ => break,
            }
            // An opaque directory hides the contents of those below it, not their attributes.
            let has_xattr = |name: &&str| lgetxattr(&candidate, *name, &mut [0_u8; 8][..]).is_ok();
            if walked != path && OPAQUE_XATTRS.iter().any(has_xattr) {
                break;
            }
        }
    }
    merged
}
