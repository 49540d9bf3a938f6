//! Finds the container's changes that keep a file's size and time, by reading the suspicious files.

use std::collections::{BTreeMap, BTreeSet};

use boss_client::sandbox::Error;
use boss_proto::v1::file_event::Type;
use futures_util::{StreamExt, stream};

use super::{
    super::{
        Failure,
        hash::Hasher,
        plan::{Base, Entry, Tree, Version, below},
        remote::Remote,
    },
    Mirror,
};

const CONCURRENT_READS: usize = 32;
/// The extension of the file that lists the files that may be mapped.
const MAPPED: &str = "mapped";

/// What is known about the container's files besides their metadata.
#[derive(Default)]
pub(super) struct Evidence {
    /// The files that may have been written since they were last read.
    written: BTreeSet<String>,
    /// The files that were copied while the container ran. A write to a mapped page that is already
    /// dirty changes no time and has no event.
    maybe_mapped: BTreeSet<String>,
    is_changed: bool,
    /// The files whose local version is the container's output, and whether the node has reported
    /// their deletion.
    outputs: BTreeMap<String, bool>,
    has_exited: bool,
}

impl Evidence {
    pub(super) fn add_event(&mut self, path: &str, kind: Type) {
        match (kind, self.outputs.get_mut(path)) {
            // A write within one tick of the clock keeps the ctime.
            (Type::Write, _) => _ = self.written.insert(path.to_owned()),
            (Type::Remove, Some(is_deleted)) => *is_deleted = true,
            _ => {}
        }
    }

    pub(super) fn add_download(&mut self, path: String) {
        self.is_changed |= !self.has_exited && self.maybe_mapped.insert(path.clone());
        self.outputs.insert(path, false);
    }

    pub(super) fn forget(&mut self, path: &str) {
        self.outputs.remove(path);
    }

    /// Returns whether there is something to save.
    pub(super) fn set_exited(&mut self, has_exited: bool) -> bool {
        self.has_exited = has_exited;
        if has_exited {
            self.is_changed |= !self.maybe_mapped.is_empty();
            self.written.append(&mut self.maybe_mapped);
        }
        self.is_changed
    }

    /// Adds what an earlier task has saved. Returns whether there is something to save.
    pub(super) async fn load(&mut self, remote: &Remote) -> Result<bool, Error> {
        self.maybe_mapped.append(&mut remote.load_json(MAPPED).await?);
        Ok(self.set_exited(self.has_exited))
    }

    pub(super) async fn save(&mut self, remote: &Remote) -> Result<(), Error> {
        if self.is_changed {
            remote.save_json(MAPPED, &(&self.maybe_mapped | &self.written)).await?;
            self.is_changed = false;
        }
        Ok(())
    }

    pub(super) fn is_output(&self, path: &str) -> bool {
        self.outputs.contains_key(path)
    }

    pub(super) fn is_deleted_output(&self, path: &str) -> bool {
        self.outputs.get(path) == Some(&true)
    }
}

impl Mirror<'_> {
    /// Makes each file of `remote` equal to its entry in the base if, and only if, it is unchanged.
    /// A move changes every inode, so another inode or ctime is no proof of a change.
    pub(super) async fn compare_contents(
        &mut self,
        scope: &[String],
        local: &Tree,
        remote: &mut Tree,
    ) -> Result<(), Failure> {
        let suspects = self.find_suspects(scope, remote);
        let mirror = &*self;
        let read = |path: String| async move {
            let hashes = mirror.old_and_new_hash(&path, local).await;
            (path, hashes)
        };
        let results: Vec<_> =
            stream::iter(suspects).map(read).buffer_unordered(CONCURRENT_READS).collect().await;
        for (path, hashes) in results {
            let hashes = self.tolerate(&path, hashes)?;
            let (Some(now), Some((_, known))) = (remote.get_mut(&path), self.base.get_mut(&path))
            else {
                continue;
            };
            let Some((old, new)) = hashes else {
                now.clone_from(known);
                continue;
            };
            *now = now.clone().with_hash(new);
            if old.is_none_or(|old| old == new) && now != known {
                known.clone_from(now);
                self.is_saved = false;
            }
        }
        self.evidence.written.clear();
        // The list must not grow with each temporary file.
        for top in scope {
            for path in below(&self.base, top).filter(|path| !remote.contains_key(*path)) {
                self.evidence.maybe_mapped.remove(path);
            }
        }
        Ok(())
    }

    /// Returns the files whose size and time are unchanged, but perhaps not their contents.
    fn find_suspects(&self, scope: &[String], remote: &mut Tree) -> Vec<String> {
        // Without inode numbers, a file that seems deleted may have been renamed over another.
        let paths = scope.iter().flat_map(|top| below(&self.base, top));
        let missing = paths.filter(|path| !remote.contains_key(*path));
        let missing: BTreeSet<_> =
            missing.filter_map(|path| Some(remote_file(&self.base, path)?.attributes())).collect();
        let mut suspects = Vec::new();
        for (path, entry) in remote {
            if let (Entry::File(now), Some(known)) = (entry, remote_file(&self.base, path))
                && now.attributes() == known.attributes()
            {
                now.hash = known.hash;
                if now.inode != known.inode
                    || self.evidence.written.contains(path)
                    || (now.inode.is_none() && missing.contains(&now.attributes()))
                {
                    suspects.push(path.clone());
                }
            }
        }
        suspects
    }

    /// A base of release 0.5.0 has no hashes. The local file then has the old contents, unless it has changed.
    async fn old_and_new_hash(
        &self,
        path: &str,
        local: &Tree,
    ) -> Result<(Option<u64>, u64), Failure> {
        let mut old = remote_file(&self.base, path).and_then(|known| known.hash);
        if old.is_none() && local.get(path) == self.base.get(path).map(|(here, _)| here) {
            old = Some(self.local_hash(path).await?);
        }
        Ok((old, self.remote.read(path, &mut tokio::io::sink()).await?))
    }

    /// Returns each path with its hash, if both sides have the same contents. After an interrupted
    /// upload, these are all files that have arrived.
    pub(super) async fn common_hashes(
        &self,
        paths: Vec<String>,
        local: &Tree,
        remote: &Tree,
    ) -> Vec<(String, Result<Option<u64>, Failure>)> {
        let compare = |path: String| async move {
            let hash = match (&local[&path], &remote[&path]) {
                (Entry::File(here), Entry::File(there)) if here.size == there.size => {
                    self.common_hash(&path, there.size).await
                }
                _ => Ok(None),
            };
            (path, hash)
        };
        stream::iter(paths).map(compare).buffered(CONCURRENT_READS).collect().await
    }

    async fn common_hash(&self, path: &str, size: u64) -> Result<Option<u64>, Failure> {
        let hash = match size {
            0 => Hasher::new().finish(),
            _ => self.remote.read(path, &mut tokio::io::sink()).await?,
        };
        Ok((self.local_hash(path).await? == hash).then_some(hash))
    }

    async fn local_hash(&self, path: &str) -> Result<u64, Failure> {
        let path = path.to_owned();
        Ok(self.blocking(move |local| local.hash(&path)).await?)
    }

    /// Adds unpacked files to the base, with their inodes, so that no later round reads them back.
    pub(super) async fn record_upload(
        &mut self,
        uploaded: Base,
        scope: &[String],
    ) -> Result<(), Failure> {
        let paths: Vec<String> = uploaded.keys().cloned().collect();
        self.base.extend(uploaded);
        let (remote, modes) = self.scan_remote(scope).await?;
        for path in &paths {
            // A mode that the copy did not get is no change by the container.
            if let Some(((_, known), now)) = self.modes.get_mut(path).zip(modes.get(path)) {
                *known = *now;
            }
            if let (Some((_, Entry::File(known))), Some(Entry::File(now))) =
                (self.base.get_mut(path), remote.get(path))
                && now.attributes() == known.attributes()
            {
                known.inode = now.inode;
            }
        }
        Ok(())
    }
}

fn remote_file<'b>(base: &'b Base, path: &str) -> Option<&'b Version> {
    if let Some((_, Entry::File(version))) = base.get(path) { Some(version) } else { None }
}
