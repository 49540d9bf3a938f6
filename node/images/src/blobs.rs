//! Finds and stores layers and plain files (modules, kernels, disks, memory) by the digests of their bytes.
//!
//! A pull skips a layer that is stored under its digest, so a tenant's own manifest could name any
//! such layer. The blobs of a snapshot are therefore stored under private names, derived from the
//! digest with the index's secret salt.

use std::{collections::BTreeSet, path::PathBuf};

use boss_proto::{quantity::Bytes, v1};
use tokio_util::sync::CancellationToken;

use super::{
    Digest, Error, Images, digest,
    layers::{Archive, Staged},
    uses::UseGuard,
};

/// The number of private names per digest. A corrupt copy keeps its name while containers use it,
/// so its replacement needs another one.
const PRIVATE_NAME_COUNT: u8 = 4;

/// A stored layer or file, which is kept while this value lives.
#[derive(Debug)]
pub(super) struct LocatedBlob {
    /// Its name in the store.
    pub(super) name: Digest,
    pub(super) archive: Archive,
    pub(super) _used: UseGuard,
}

impl LocatedBlob {
    pub(super) fn to_proto(&self, name: &str, base: bool) -> v1::StoredBlob {
        v1::StoredBlob {
            digest: self.archive.digest.to_string(),
            size: Bytes(self.archive.bytes).to_string(),
            name: name.to_owned(),
            base,
        }
    }
}

impl Images {
    /// Returns a path at which to create a file for the store. The next agent removes any leftovers.
    #[must_use]
    pub(crate) fn staging_path(&self) -> PathBuf {
        self.layers().staging_path()
    }

    /// Finds an intact copy under any name. Only for digests that come from the servers or from a
    /// record of this store.
    pub(super) fn locate(&self, digest: &Digest, is_file: bool) -> Option<LocatedBlob> {
        let names = [public_name(digest, is_file)].into_iter();
        let mut names = names.chain(self.private_names(digest, is_file));
        names
            .find_map(|name| self.find_named(name, digest, is_file))
            .or_else(|| self.locate_indexed(digest).filter(|_| !is_file))
    }

    /// Finds a layer that was loaded from an index, and mounts it unless it has been unpacked since.
    fn locate_indexed(&self, digest: &Digest) -> Option<LocatedBlob> {
        self.layers().lazy.names_of(digest).into_iter().find_map(|name| {
            let located = self.find_named(name, digest, false)?;
            let lazy = self.layers().lazy.get(&located.name);
            if !self.options().lazy && self.layers().is_lazy(&located.name) {
                return None;
            }
            lazy.is_none_or(|lazy| self.mount(&lazy, None).is_ok()).then_some(located)
        })
    }

    /// Reserves the first unused name for a new copy.
    pub(super) fn reserve_name(
        &self,
        digest: &Digest,
        is_file: bool,
        is_public: bool,
    ) -> Result<(Digest, UseGuard), Error> {
        let public = is_public.then(|| public_name(digest, is_file));
        let mut names = public.into_iter().chain(self.private_names(digest, is_file));
        let name =
            names.find(|name| self.layers().size_bytes(name).is_none()).ok_or_else(|| {
                let problem = "was corrupted on this node several times: check the node's disk";
                Error::Snapshot(format!("the blob {digest} {problem}"))
            })?;
        Ok((name.clone(), self.uses().acquire([name])))
    }

    /// Stores a snapshot's blob under a private name, unless an identical one exists. Blocks.
    pub(super) fn store_private(&self, staged: &Staged) -> Result<LocatedBlob, Error> {
        let archive = staged.seal()?;
        if let Some(existing) = self.locate(&archive.digest, archive.is_file) {
            return Ok(existing);
        }
        let (name, used) = self.reserve_name(&archive.digest, archive.is_file, false)?;
        self.layers().commit_staged(&name, staged)?;
        Ok(LocatedBlob { name, archive, _used: used })
    }

    /// Returns a layer in a form that other nodes can verify. A layer without an archive record is
    /// copied once. Blocks.
    pub(super) fn exportable_layer(&self, layer: &Digest) -> Result<LocatedBlob, Error> {
        let layers = self.layers();
        // Another index may have the same layer, but this image gives access only to its own.
        if let Some(own) = layers
            .archive(layer)
            .and_then(|archive| self.find_named(layer.clone(), &archive.digest, false))
        {
            return Ok(own);
        }
        let digest = layers.copy_of(layer);
        if let Some(located) = digest.and_then(|digest| self.locate(&digest, false)) {
            return Ok(located);
        }
        let bytes_max = self.options().unpacked_bytes_max;
        let staged = layers.stage_copy(
            &layers.fs_dir(layer),
            None,
            &BTreeSet::new(),
            bytes_max,
            CancellationToken::new(),
        )?;
        let copy = self.store_private(&staged)?;
        layers.record_copy(layer, &copy.archive.digest);
        Ok(copy)
    }

    fn find_named(&self, name: Digest, digest: &Digest, is_file: bool) -> Option<LocatedBlob> {
        // Mark it as in use before checking, so that no removal can intervene.
        let used = self.uses().acquire([name.clone()]);
        let archive = self.layers().archive(&name)?;
        let is_match = archive.digest == *digest && archive.is_file == is_file;
        is_match.then_some(LocatedBlob { name, archive, _used: used })
    }

    fn private_names(&self, digest: &Digest, is_file: bool) -> Vec<Digest> {
        let index = self.index();
        (0..PRIVATE_NAME_COUNT)
            .map(|copy| index.salted_digest(&format!("{is_file} {copy} {digest}")))
            .collect()
    }
}

fn public_name(digest: &Digest, is_file: bool) -> Digest {
    if is_file { digest::compute(format!("file {digest}").as_bytes()) } else { digest.clone() }
}
