//! Stores each unpacked layer once, named by the digest of its archive. A layer is either complete
//! or absent, whenever the agent or the machine stops.
//!
//! `layers/DIGEST/fs` is the directory that overlayfs stacks, and `layers/DIGEST/layer.json` holds
//! its size. A layer is built in `new/` and then renamed. Its files are not synced first, which
//! would cost more than everything else: `unsynced/DIGEST.RANDOM` holds the id of the boot in which
//! it was built, and after a reboot the layer is verified or removed. `layers/DIGEST/implicit`, if it exists,
//! lists the directories without an archive entry, separated by NUL.

mod archives;
mod lazy;
pub(super) mod module;

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, BufRead, BufReader, Read},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use boss_base::files::{PRIVATE, create_private_directory, write_atomic};
use boss_node_host::disk::{Ledger, Part};
use boss_sandbox::proc_stat::boot_id;
use serde::{Deserialize, Serialize};

pub(super) use self::{
    archives::{Archive, Staged},
    lazy::{LazyLayer, LazyLayers},
};
use super::{
    Digest, Error, Settings,
    decompress::{Bounded, Budget, decompress},
    digest::{self, Hashing},
    guarded::DiskGuardReader,
    unpack::{
        InheritedDirectories, LowerLink, Ownership, Split, StackedLayer, Unpacked, remove_tree,
        resolve_links, unpack,
    },
    uses::{UseGuard, Uses},
};

const IMPLICIT: &str = "implicit";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct LayerMetadata {
    size_bytes: u64,
    #[serde(default)]
    hole_bytes: u64,
    /// Hard links to files in lower layers. Older agents rejected such layers, and wrote none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    borrowed: Vec<LowerLink>,
}

/// The layers of one store.
#[derive(Debug)]
pub(super) struct Layers {
    pub(super) lazy: LazyLayers,
    dir: PathBuf,
    bytes_max: u64,
    ownership: Ownership,
    uses: Uses,
    ledger: Ledger,
    /// Held during a sync, so that concurrent ones do not repeat its work.
    sync_lock: std::sync::Mutex<()>,
}

impl Layers {
    /// Opens the layers, and removes those that are incomplete or may have been lost in a power
    /// cut.
    pub(super) fn open(settings: &Settings, uses: Uses) -> Result<Self, Error> {
        let (dir, bytes_max) = (&settings.dir, settings.options.unpacked_bytes_max);
        let is_root = rustix::process::geteuid().is_root();
        let ownership = if is_root { Ownership::Preserved } else { Ownership::Recorded };
        let layers = Self {
            lazy: LazyLayers::open(dir),
            dir: dir.to_owned(),
            bytes_max,
            ownership,
            uses,
            ledger: settings.ledger.clone(),
            sync_lock: Default::default(),
        };
        for subdir in [layers.layers_dir(), layers.unsynced_dir(), layers.staging_dir()] {
            create_private_directory(&subdir).map_err(Error::io("create", &subdir))?;
        }
        layers.recover().map_err(Error::io("clean up", dir))?;
        if layers.lazy.dir.exists() {
            layers
                .names()
                .iter()
                .for_each(|name| layers.lazy.record_archive(name, &layers.layer_dir(name)));
        }
        Ok(layers)
    }

    /// The directory that overlayfs stacks. A lazy layer stays in use after it is unpacked, so that
    /// its sandboxes keep their inode numbers.
    pub(super) fn fs_dir(&self, layer: &Digest) -> PathBuf {
        self.lazy.get(layer).map_or_else(|| self.layer_dir(layer).join("fs"), |lazy| lazy.fs_dir())
    }

    pub(super) fn is_unpacked(&self, layer: &Digest) -> bool {
        self.layer_dir(layer).exists()
    }

    /// Whether the layer depends on other machines.
    pub(super) fn is_lazy(&self, layer: &Digest) -> bool {
        self.only_lazy(layer).is_some()
    }

    fn only_lazy(&self, layer: &Digest) -> Option<std::sync::Arc<LazyLayer>> {
        self.lazy.get(layer).filter(|_| !self.is_unpacked(layer))
    }

    fn metadata_dir(&self, layer: &Digest) -> PathBuf {
        self.only_lazy(layer).map_or_else(|| self.layer_dir(layer), |lazy| lazy.dir.clone())
    }

    /// The unpacked size of a layer; `None` if it is absent.
    pub(super) fn size_bytes(&self, layer: &Digest) -> Option<u64> {
        read_size(&self.metadata_dir(layer))
    }

    /// Lists all layers and plain files.
    pub(super) fn names(&self) -> Vec<Digest> {
        let names = list_dir(&self.layers_dir()).unwrap_or_default();
        names.iter().filter_map(|name| digest::from_file_name(name)).collect()
    }

    /// Describes a layer or a plain file to the ledger.
    pub(super) fn part(&self, layer: &Digest) -> Part {
        if let Some(lazy) = self.only_lazy(layer) {
            return lazy.dir.clone().into();
        }
        let path = self.layers_dir().join(digest::file_name(layer));
        // A plain file may be sparse, and have hard links in sandboxes.
        let is_file = self.archive(layer).is_some_and(|archive| archive.is_file);
        Part { fixed_bytes: read_size(&path).filter(|_| !is_file), path }
    }

    /// The length of the holes in the layer's sparse files.
    pub(super) fn hole_bytes(&self, layer: &Digest) -> u64 {
        read_metadata(&self.metadata_dir(layer)).map_or(0, |metadata| metadata.hole_bytes)
    }

    /// Returns the layers of an image, lowest first, with derived layers added: one above each
    /// layer that has hard links to files below it, and one on top if implicit directories must
    /// inherit attributes. The returned guards protect the derived layers from removal.
    /// Blocks.
    pub(super) fn with_derived_layers(
        &self,
        layers: &[Digest],
    ) -> Result<(Vec<Digest>, Vec<UseGuard>), Error> {
        let mut stack = Vec::new();
        let mut derived = Vec::new();
        for layer in layers {
            stack.push(layer.clone());
            let metadata = read_metadata(&self.metadata_dir(layer));
            let borrowed = metadata.map(|metadata| metadata.borrowed).unwrap_or_default();
            if !borrowed.is_empty() {
                // The link targets depend on all layers below.
                let name = digest::compute(format!("links of the last of {stack:?}").as_bytes());
                derived.push(self.uses.acquire([name.clone()]));
                let below: Vec<PathBuf> = stack.iter().map(|layer| self.fs_dir(layer)).collect();
                self.derive(&name, |root| resolve_links(&below, &borrowed, root, self.ownership))?;
                stack.push(name);
            }
        }
        let stacked: Vec<_> = layers.iter().map(|layer| self.stacked_layer(layer)).collect();
        if let Some(inherited) = InheritedDirectories::find(&stacked, self.ownership) {
            let name = digest::compute(format!("directories of {layers:?}").as_bytes());
            derived.push(self.uses.acquire([name.clone()]));
            self.derive(&name, |root| inherited.write(root, self.ownership))?;
            stack.push(name);
        }
        Ok((stack, derived))
    }

    fn stacked_layer(&self, layer: &Digest) -> StackedLayer {
        let root = self.fs_dir(layer);
        let listed = fs::read(self.metadata_dir(layer).join(IMPLICIT)).unwrap_or_default();
        let paths = listed.split(|byte| *byte == 0).filter(|path| !path.is_empty());
        StackedLayer { root, implicit: paths.map(|path| OsStr::from_bytes(path).into()).collect() }
    }

    /// Creates a layer that has no archive, unless it exists.
    pub(super) fn derive(
        &self,
        name: &Digest,
        fill: impl FnOnce(&Path) -> io::Result<Unpacked>,
    ) -> Result<(), Error> {
        if self.size_bytes(name).is_some() {
            return Ok(());
        }
        let staging = self.staging_path();
        let fs_dir = staging.join("fs");
        let created = fs::create_dir_all(&fs_dir)
            .and_then(|()| fill(&fs_dir))
            .map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData => Error::malformed("a hard link of the image", error),
                _ => Error::io("create files in", &fs_dir)(error),
            })
            .and_then(|unpacked| write_metadata(&staging, unpacked))
            .and_then(|()| self.commit(name, &staging));
        if created.is_err() {
            self.discard(&staging);
        }
        created.map_err(|error| self.with_store_path(error))
    }

    /// Unpacks a layer, which may be compressed. Blocks. The archive must have the digest `layer`.
    pub(super) fn add(&self, layer: &Digest, packed: impl Read) -> Result<(), Error> {
        self.add_as(layer, layer, packed, Budget::new(self.bytes_max))
    }

    /// Unpacks a layer and stores it under `name` instead of its digest.
    pub(super) fn add_as(
        &self,
        name: &Digest,
        layer: &Digest,
        packed: impl Read,
        budget: Budget,
    ) -> Result<(), Error> {
        let staging = self.staging_path();
        let added =
            self.unpack(layer, packed, budget, &staging).and_then(|()| self.commit(name, &staging));
        if added.is_err() {
            self.discard(&staging);
        }
        added.map_err(|error| self.with_store_path(error))
    }

    /// Reports a full disk with the store's path. The staging directory has a new name each time,
    /// which would make every retry look like a new error.
    fn with_store_path(&self, error: Error) -> Error {
        match error {
            Error::DiskFull(_) => Error::DiskFull(self.dir.clone()),
            other => other,
        }
    }

    /// Makes all current layers durable. Blocks for as long as the disk needs.
    pub(super) fn sync(&self) -> io::Result<()> {
        let _syncing = self.sync_lock.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let unsynced = list_dir(&self.unsynced_dir())?;
        for name in &unsynced {
            let marker = self.unsynced_dir().join(name);
            let layer = self.layers_dir().join(name.split('.').next().unwrap_or_default());
            // A layer that is not in place yet keeps its marker.
            if layer.exists() && !name.starts_with('.') {
                boss_node_host::fsync::sync_tree(&layer)?;
                remove_if_exists(&marker)?;
            }
        }
        // After a power cut, a marker that is still on the disk would discard its layer.
        File::open(self.unsynced_dir())?.sync_all()
    }

    /// Moves aside those of the layers that are not in use. It is fast, and must run while no image
    /// can be added.
    pub(super) fn detach<'a>(
        &self,
        layers: impl Iterator<Item = &'a Digest>,
    ) -> io::Result<Vec<PathBuf>> {
        let mut detached = Vec::new();
        for layer in layers {
            let old = self.staging_path();
            match self.uses.unless_used(layer, || fs::rename(self.layer_dir(layer), &old)) {
                Some(Ok(())) => detached.push(old),
                Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Some(Err(_)) | None => {}
            }
        }
        Ok(detached)
    }

    /// Removes detached layers, and returns the number of bytes freed. Blocks.
    pub(super) fn remove(&self, detached: Vec<PathBuf>) -> io::Result<u64> {
        let mut freed = 0;
        for old in detached {
            freed += read_size(&old).unwrap_or_default();
            remove_tree(&old)?;
        }
        Ok(freed)
    }

    fn unpack(
        &self,
        layer: &Digest,
        packed: impl Read,
        budget: Budget,
        staging: &Path,
    ) -> Result<(), Error> {
        let fs_dir = staging.join("fs");
        fs::create_dir_all(&fs_dir).map_err(Error::io("create", &fs_dir))?;
        let subject = || format!("the layer {layer}");
        let source = decompress(packed).map_err(|error| Error::malformed(subject(), error))?;
        let mut source = BufReader::new(DiskGuardReader::new(source, &self.ledger, &self.dir));
        if source.fill_buf().is_ok_and(|start| start.starts_with(module::MAGIC)) {
            return write_metadata(
                staging,
                module::unpack(layer, Bounded { source, budget }, &fs_dir)?,
            );
        }
        let split =
            Split::create(&staging.join(archives::RECORD)).map_err(Error::io("write", staging))?;
        let mut archive =
            Hashing::new(split.tee(Bounded { source, budget: budget.clone() }), layer);
        let limit = |error| match error {
            Error::Io { source, .. } if source.kind() == io::ErrorKind::FileTooLarge => {
                Error::TooLarge { bytes_max: self.bytes_max }
            }
            error => error,
        };
        let unpacked =
            unpack(&mut archive, &budget, &fs_dir, self.ownership, &split).map_err(limit)?;
        // Read to the end: the compression checksum follows the last entry.
        let read_error = |error: io::Error| match error.kind() {
            io::ErrorKind::InvalidData
            | io::ErrorKind::InvalidInput
            | io::ErrorKind::UnexpectedEof
            | io::ErrorKind::Other => Error::malformed(subject(), error),
            _ => limit(Error::io("read", &fs_dir)(error)),
        };
        let actual = archive.finish(layer).map_err(read_error)?;
        if actual != *layer {
            return Err(Error::DigestMismatch {
                component: subject(),
                expected: layer.clone(),
                found: actual,
            });
        }
        if let Some(bytes) = split.finish().map_err(Error::io("write", staging))? {
            Archive { digest: actual, bytes, is_file: false }.write(staging)?;
        }
        write_metadata(staging, unpacked)
    }

    /// Moves an unpacked layer into place.
    fn commit(&self, layer: &Digest, staging: &Path) -> Result<(), Error> {
        let name = digest::file_name(layer);
        // Unique for each commit, so that a sync never removes the marker of a layer that was added
        // after the sync began.
        let marker = self.unsynced_dir().join(format!("{name}.{:016x}", rand::random::<u64>()));
        // The marker must be durable before the layer is visible, or an incomplete layer would pass
        // as complete after a power cut.
        write_atomic(&marker, boot_id().as_bytes(), PRIVATE)
            .map_err(Error::io("write", &marker))?;
        let target = self.layers_dir().join(name);
        match fs::rename(staging, &target) {
            // A concurrent unpack of the same layer finished first.
            Err(_) if target.exists() => {
                self.discard(staging);
                Ok(())
            }
            renamed => renamed.map_err(Error::io("create", &target)),
        }
    }

    fn discard(&self, staging: &Path) {
        if let Err(error) = remove_tree(staging) {
            tracing::warn!(dir = %staging.display(), %error, "cannot remove an incomplete layer; retrying at the next agent start");
        }
    }

    fn recover(&self) -> io::Result<()> {
        for name in list_dir(&self.staging_dir())? {
            remove_tree(&self.staging_dir().join(name))?;
        }
        let boot_id = boot_id();
        for name in list_dir(&self.unsynced_dir())? {
            let marker = self.unsynced_dir().join(&name);
            let marker_boot_id = match fs::read_to_string(&marker) {
                // A background sync of a previous store instance has just removed the marker.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                read => read?,
            };
            if marker_boot_id != boot_id {
                let layer = name.split('.').next().unwrap_or_default();
                // Remove the marker last: until then the layer counts as suspect.
                if let Some(Err(error)) =
                    digest::from_file_name(layer).map(|name| self.rebuild(&name))
                {
                    tracing::info!(layer, %error, "removing a layer that was not synced before the last reboot");
                    remove_tree(&self.layers_dir().join(layer))?;
                }
                remove_if_exists(&marker)?;
            }
        }
        Ok(())
    }

    fn layers_dir(&self) -> PathBuf {
        self.dir.join("layers")
    }

    fn unsynced_dir(&self) -> PathBuf {
        self.dir.join("unsynced")
    }

    /// The staging directory. Everything in it is incomplete or being removed.
    pub(super) fn staging_dir(&self) -> PathBuf {
        self.dir.join("new")
    }
}

/// Writes a layer's metadata beside its files.
fn write_metadata(
    layer: &Path,
    Unpacked { size_bytes, hole_bytes, lower_links: borrowed, implicit }: Unpacked,
) -> Result<(), Error> {
    if !implicit.is_empty() {
        let paths: Vec<_> = implicit.iter().map(|path| path.as_os_str().as_bytes()).collect();
        let file = layer.join(IMPLICIT);
        fs::write(&file, paths.join(&0)).map_err(Error::io("write", &file))?;
    }
    let metadata = serde_json::to_vec(&LayerMetadata { size_bytes, hole_bytes, borrowed });
    let metadata = metadata.map_err(|error| Error::malformed("a hard link of the layer", error))?;
    let file = layer.join("layer.json");
    fs::write(&file, metadata).map_err(Error::io("write", &file))
}

fn read_size(layer: &Path) -> Option<u64> {
    read_metadata(layer).map(|metadata| metadata.size_bytes)
}

fn read_metadata(layer: &Path) -> Option<LayerMetadata> {
    serde_json::from_slice(&fs::read(layer.join("layer.json")).ok()?).ok()
}

fn list_dir(dir: &Path) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(dir)?;
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
