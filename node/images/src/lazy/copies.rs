//! Derives other forms from lazy layers: unpacked layers for replicas, and merged ones for sandboxes.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_chunks::Manifest;
use boss_imagefs::{Device, Tree};

use super::lock;
use crate::{
    Digest, Error, Image, ImageGuard, Images, digest, guarded::DiskGuardReader, index::Record,
    layers::LazyLayer,
};

impl Images {
    /// Unpacks the lazy layers of an image, so that this node's copy depends on no other machine.
    pub async fn unpack_replica(&self, snapshot: &ImageGuard) -> Result<(), Error> {
        self.unpack_lazy_layers(&snapshot.lazy_layers).await?;
        let record = self.index().get(&snapshot.digest).cloned();
        if let Some(mut record) = record.filter(|record| record.lazy.is_some()) {
            record.lazy = None;
            self.put(record).await?;
        }
        Ok(())
    }

    /// Unpacks those of these layers that are lazy. They must be mounted.
    pub(crate) async fn unpack_lazy_layers(&self, names: &[Digest]) -> Result<(), Error> {
        for layer in self.lazy_layers(names) {
            let writing = Arc::clone(&layer.writing).lock_owned().await;
            if self.layers().is_unpacked(&layer.name) {
                continue;
            }
            self.complete_layer(&layer).await?;
            let used = self.uses().acquire([layer.name.clone()]);
            let store = self.clone();
            let unpack = move || {
                let _guards = (writing, used);
                store.layers().unpack_lazy(&layer.name)
            };
            self.run_blocking("image-unpack", unpack).await?;
        }
        Ok(())
    }

    /// Returns the image, with its lowest lazy layers replaced by one whose files redirect to the
    /// cache. overlayfs follows no redirects of higher layers. Blocks.
    pub(super) fn with_merged_layers(&self, record: &Record) -> Result<Image, Error> {
        let mut image = self.image(record);
        let layers: Vec<_> =
            record.layers.iter().map_while(|name| self.layers().lazy.get(name)).collect();
        let session = lock(&self.lazy().session).clone().filter(|session| session.has_redirects());
        let Some((session, top)) = session.zip(layers.last()) else { return Ok(image) };
        let name = merged_name(&layers, "layer");
        let mount_point = self.layers().lazy.mounts.join(&name);
        let _merging = lock(&top.is_mounted);
        if !session.is_mounted(&name) {
            let mounted = self
                .merge(&name, &layers, true)
                .and_then(|device| session.mount(&name, &device, true));
            mounted.map_err(Error::io("mount", &mount_point))?;
        }
        let higher = record.rootfs_layers().iter().skip(layers.len());
        let higher: Vec<_> = higher.map(|name| self.layers().fs_dir(name)).collect();
        image.layers.retain(|dir| higher.contains(dir));
        image.layers.insert(0, mount_point);
        Ok(image)
    }

    fn merge(&self, name: &str, layers: &[Arc<LazyLayer>], redirects: bool) -> io::Result<Device> {
        let manifests: Vec<Manifest> =
            layers.iter().map(|layer| layer.read_manifest()).collect::<io::Result<_>>()?;
        let entries: Vec<_> = manifests.iter().map(Manifest::entries).collect();
        let names: Vec<_> = layers.iter().map(|layer| layer.name.hex()).collect();
        let tree = Tree::merged(&entries, layers.first().map_or("", |layer| layer.subject.root()))?;
        self.session()?.add_merged(name, &names, &tree, redirects)
    }

    /// Returns one EROFS image of all layers, which is valid while the image is held. Returns `None`
    /// if a layer is not lazy, and then fetches the others, because the caller will read them all.
    pub async fn merged_disk(&self, image: &Digest) -> Result<Option<PathBuf>, Error> {
        let Some(image) = self.hold(image) else { return Ok(None) };
        let layers = self.lazy_layers(&image.lazy_layers);
        let is_lazy = image.layers.iter().all(|dir| dir.starts_with(&self.layers().lazy.mounts));
        let Some(top) = layers.last().filter(|_| is_lazy).cloned() else {
            return self.complete_image(&image).await.map(|()| None);
        };
        let store = self.clone();
        let merge = move || {
            let _held = image;
            let name = merged_name(&layers, "disk");
            let session = store.session()?;
            let disk = session.disk(&name);
            let _merging = lock(&top.is_mounted);
            if !disk.exists() {
                let device = store.merge(&name, &layers, false)?;
                std::os::unix::fs::symlink(session.path(&device), &disk)?;
            }
            io::Result::Ok(Some(disk))
        };
        let dir = self.settings().dir.clone();
        self.run_blocking("image-merge", move || {
            merge().map_err(Error::io("merge the layers in", &dir))
        })
        .await
    }

    /// Replaces a symbolic link to a [`Self::merged_disk`] by a hard link to a complete copy, which
    /// all microVMs of the image share. Any other file is left as it is.
    pub async fn copy_merged_disk(&self, link: &Path) -> Result<(), Error> {
        let Ok(disk) = fs::read_link(link) else { return Ok(()) };
        let (store, link, staged) = (self.clone(), link.to_owned(), self.staging_path());
        let copy = move || {
            let _copying = disk.is_symlink().then(|| lock(&store.lazy().copying));
            let replace = || {
                if disk.is_symlink() {
                    let mut source =
                        DiskGuardReader::new(File::open(&disk)?, store.ledger(), &staged);
                    let mut target = io::BufWriter::with_capacity(1 << 20, File::create(&staged)?);
                    io::copy(&mut source, &mut target)?;
                    target.into_inner()?.sync_all()?;
                    fs::rename(&staged, &disk)?;
                }
                fs::hard_link(&disk, &staged).and_then(|()| fs::rename(&staged, &link))
            };
            let replaced = replace();
            let _ = fs::remove_file(&staged);
            replaced.map_err(Error::io("write", &link))
        };
        self.run_blocking("image-copy", copy).await
    }
}

fn merged_name(layers: &[Arc<LazyLayer>], purpose: &str) -> String {
    let names: String = layers.iter().map(|layer| layer.name.hex()).collect();
    format!("{purpose}-{}", digest::compute(names.as_bytes()).hex())
}
