//! The stored state of the layers that are loaded on demand.
//!
//! `lazy/layers/NAME` has the layer's `manifest`, its `source.json`, and copies of the small files
//! that are beside an unpacked layer. Names are derived from `lazy/secret`, so no image manifest can
//! refer to one. A layer that a replica needs is also unpacked, under the same name.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ffi::OsStr,
    fs, io,
    os::unix::{ffi::OsStrExt, fs::FileExt},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use boss_base::files::{PRIVATE, create_private_directory, write_atomic};
use boss_chunks::{BlobId, LAYER_ROOT, Manifest};
use boss_guest::root_dir::open_in_root;
use boss_imagefs::{Chunk, Device};
use boss_sandbox::container::lazy_layers::MOUNTS_PREFIX;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use super::{Archive, IMPLICIT, archives::ARCHIVE, list_dir, read_size, write_metadata};
use crate::{
    Digest, Error, digest,
    indexed::{Remote, Subject},
    lazy::{Readahead, lock},
    unpack::Unpacked,
};

const FORMAT: u32 = 1;
const MANIFEST: &str = "manifest";
const SOURCE: &str = "source.json";

/// The lazy layers of one store.
pub(crate) struct LazyLayers {
    pub(crate) dir: PathBuf,
    /// The parent of their mount points. Sandboxes record it, so it never changes.
    pub(crate) mounts: PathBuf,
    secret: String,
    by_name: Mutex<BTreeMap<Digest, Arc<LazyLayer>>>,
    by_archive: Mutex<BTreeMap<Digest, BTreeSet<Digest>>>,
}

/// One lazy layer.
pub(crate) struct LazyLayer {
    pub(crate) name: Digest,
    pub(crate) dir: PathBuf,
    pub(crate) mount_point: PathBuf,
    /// The image that it was first loaded for.
    pub(crate) subject: Subject,
    /// Whether it is mounted. Locked while that changes, and while it is merged with lower layers.
    pub(crate) is_mounted: Mutex<bool>,
    /// Locked while it is added or unpacked.
    pub(crate) writing: Arc<tokio::sync::Mutex<()>>,
    pub(crate) state: Mutex<State>,
}

/// The state of a layer that is or was recently mounted.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) device: Option<Arc<Device>>,
    /// The images in use through which content can be fetched, the newest last.
    pub(crate) remotes: Vec<(Digest, Arc<Remote>)>,
    pub(crate) readahead: Readahead,
    pub(crate) places: Option<Arc<Places>>,
    pub(crate) last_used_s: u64,
    /// Whether all content was requested for a pin, and none can have been evicted since.
    pub(crate) is_complete: bool,
}

/// The file and the offset of each chunk in the unpacked copy of a layer.
type Places = HashMap<Vec<u8>, (PathBuf, u64)>;

#[derive(Serialize, Deserialize)]
struct Source {
    format: u32,
    subject: Subject,
    /// The hash of the manifest, which is not synced before its first use.
    manifest: String,
}

impl LazyLayers {
    /// Loads the layers, and removes the incomplete ones.
    pub(super) fn open(store: &Path) -> Self {
        let dir = store.join("lazy");
        let secret = fs::read_to_string(dir.join("secret"))
            .unwrap_or_else(|_| format!("{:032x}", rand::random::<u128>()));
        let mounts = format!("{MOUNTS_PREFIX}{:.16}", digest::compute(secret.as_bytes()).hex());
        let layers = Self {
            dir,
            mounts: mounts.into(),
            secret,
            by_name: Mutex::default(),
            by_archive: Mutex::default(),
        };
        for name in list_dir(&layers.dir.join("layers")).unwrap_or_default() {
            let dir = layers.dir.join("layers").join(&name);
            let source = read_source(&dir).filter(|_| read_size(&dir).is_some());
            match digest::from_file_name(&name).zip(source) {
                Some((name, source)) => {
                    layers.entry(&name, &source.subject);
                    layers.record_archive(&name, &dir);
                }
                None => drop(fs::remove_dir_all(dir)),
            }
        }
        layers
    }

    /// Returns the secret, and stores it on first use.
    pub(crate) fn secret(&self) -> io::Result<&str> {
        if !self.dir.join("secret").exists() {
            create_private_directory(&self.dir)?;
            write_atomic(&self.dir.join("secret"), self.secret.as_bytes(), PRIVATE)?;
        }
        Ok(&self.secret)
    }

    /// The name of the layer with this index.
    pub(crate) fn name(&self, index: BlobId) -> Digest {
        digest::compute(format!("{} {index}", self.secret).as_bytes())
    }

    /// Returns a layer, which is incomplete if it is new.
    pub(crate) fn entry(&self, name: &Digest, subject: &Subject) -> Arc<LazyLayer> {
        let new = || LazyLayer {
            name: name.clone(),
            dir: self.dir.join("layers").join(digest::file_name(name)),
            mount_point: self.mounts.join(name.hex()),
            subject: subject.clone(),
            is_mounted: Mutex::default(),
            writing: Arc::default(),
            state: Mutex::default(),
        };
        Arc::clone(lock(&self.by_name).entry(name.clone()).or_insert_with(|| Arc::new(new())))
    }

    pub(crate) fn get(&self, name: &Digest) -> Option<Arc<LazyLayer>> {
        lock(&self.by_name).get(name).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<LazyLayer>> {
        lock(&self.by_name).values().cloned().collect()
    }

    /// Returns the layers, lazy or unpacked since, that were recorded with this archive.
    pub(crate) fn names_of(&self, archive: &Digest) -> BTreeSet<Digest> {
        lock(&self.by_archive).get(archive).cloned().unwrap_or_default()
    }

    /// Records the archive of the layer whose metadata is in `dir`.
    pub(crate) fn record_archive(&self, name: &Digest, dir: &Path) {
        if let Some(archive) = Archive::read(dir).filter(|archive| archive.digest != *name) {
            lock(&self.by_archive).entry(archive.digest).or_default().insert(name.clone());
        }
    }

    pub(crate) fn remove(&self, layer: &LazyLayer) {
        let _ = fs::remove_dir_all(&layer.dir);
        lock(&self.by_name).remove(&layer.name);
    }
}

impl std::fmt::Debug for LazyLayers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LazyLayers").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl LazyLayer {
    /// The directory of the manifest that is mounted.
    pub(crate) fn root(&self) -> &str {
        self.subject.root().split('/').next().unwrap_or_default()
    }

    /// The directory that overlayfs stacks.
    pub(super) fn fs_dir(&self) -> PathBuf {
        let mut dir = self.mount_point.clone();
        dir.extend(self.subject.root().split('/').skip(1));
        dir
    }

    pub(crate) fn device(&self) -> Option<Arc<Device>> {
        lock(&self.state).device.clone()
    }

    pub(crate) fn is_stored(&self) -> bool {
        read_size(&self.dir).is_some()
    }

    pub(crate) fn write_manifest(&self, manifest: &Manifest) -> io::Result<()> {
        let bytes = manifest.to_bytes();
        let manifest = BlobId::of(&bytes).to_string();
        let source = Source { format: FORMAT, subject: self.subject.clone(), manifest };
        create_private_directory(&self.dir)?;
        fs::write(self.dir.join(MANIFEST), bytes)?;
        fs::write(self.dir.join(SOURCE), serde_json::to_vec(&source)?)
    }

    /// Reads the manifest. If it is corrupt, the layer is no longer stored.
    pub(crate) fn read_manifest(&self) -> io::Result<Manifest> {
        let bytes = fs::read(self.dir.join(MANIFEST))?;
        if read_source(&self.dir)
            .is_none_or(|source| source.manifest != BlobId::of(&bytes).to_string())
        {
            fs::remove_dir_all(&self.dir)?;
            return Err(io::Error::other("the index is corrupt"));
        }
        Manifest::from_bytes(&bytes).map_err(io::Error::other)
    }

    /// Reads a chunk from the unpacked copy in `root`, without verifying it.
    pub(crate) fn read_unpacked(&self, root: &fs::File, chunk: &Chunk) -> Option<Vec<u8>> {
        let known = lock(&self.state).places.clone();
        let places = known.or_else(|| {
            let mut places = Places::new();
            for entry in self.read_manifest().ok()?.entries() {
                let Some(path) = entry.path.strip_prefix(self.subject.root().as_bytes()) else {
                    continue;
                };
                for extent in &entry.extents {
                    places
                        .insert(extent.id.clone(), (OsStr::from_bytes(path).into(), extent.offset));
                }
            }
            Some(Arc::clone(lock(&self.state).places.insert(Arc::new(places))))
        })?;
        let (path, offset) = places.get(&chunk.hash[..])?;
        let file = open_in_root(root, path, OFlags::NONBLOCK | OFlags::CLOEXEC).ok()?;
        let mut data = vec![0; chunk.len as usize];
        fs::File::from(file).read_exact_at(&mut data, *offset).ok().map(|()| data)
    }

    /// Copies the layer's metadata from its mount, which completes it.
    pub(crate) fn write_metadata(&self, size_bytes: u64) -> Result<(), Error> {
        if self.root() != LAYER_ROOT {
            return write_metadata(&self.dir, Unpacked { size_bytes, ..Unpacked::default() });
        }
        for name in [ARCHIVE, IMPLICIT, "layer.json"] {
            let path = self.mount_point.join(name);
            if path.symlink_metadata().is_ok_and(|file| file.is_file()) {
                fs::copy(path, self.dir.join(name)).map_err(Error::io("write", &self.dir))?;
            }
        }
        Ok(())
    }
}

fn read_source(dir: &Path) -> Option<Source> {
    let source: Source = serde_json::from_slice(&fs::read(dir.join(SOURCE)).ok()?).ok()?;
    (source.format == FORMAT).then_some(source)
}
