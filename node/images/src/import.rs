//! Imports images from archives and directories into the store. `layout` parses their contents.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::future::try_join_all;
use tokio::io::AsyncRead;
use tokio_util::io::SyncIoBridge;

use super::{
    Error, Image, Images, Reference,
    decompress::{Bounded, Budget, decompress},
    index::{Access, Record, Source},
    layout::{Files, LayoutImage, PackedLayer},
    platform::Platform,
    unpack::remove_tree,
};

/// The maximum length of a chain of links. In legacy archives, links point directly to a layer.
const LINKS_MAX: usize = 4;

impl Images {
    /// Imports all images for this machine from an archive (`docker save`, or a tar of an OCI
    /// layout; compressed or not), with the names that it gives them. `names` replace those of an
    /// archive with a single image.
    pub async fn import(
        &self,
        source: impl AsyncRead + Send + Unpin + 'static,
        names: &[Reference],
    ) -> Result<Vec<Image>, Error> {
        let source = SyncIoBridge::new(source);
        let staging =
            StagingDir(self.layers().staging_dir().join(format!("{:016x}", rand::random::<u64>())));
        let bytes_max = self.options().unpacked_bytes_max;
        let ledger = self.ledger().clone();
        let extract = move || Ok((extract_files(source, &staging.0, bytes_max, &ledger)?, staging));
        let (files, staging) = self.run_blocking("image-import", extract).await?;
        let imported = self.import_files(files, names).await;
        let remove = move || {
            drop(staging);
            Ok(())
        };
        self.run_blocking("image-import-end", remove).await?;
        imported
    }

    async fn import_files(&self, files: Files, names: &[Reference]) -> Result<Vec<Image>, Error> {
        let files = Arc::new(files);
        let source = files.clone();
        let layout_images =
            self.run_blocking("image-read", move || source.images(&Platform::host())).await?;
        if !names.is_empty() && layout_images.len() != 1 {
            let problem =
                format!("it holds {} images, so a name cannot be assigned", layout_images.len());
            return Err(Error::malformed("the archive", problem));
        }
        let mut images = Vec::new();
        for image in layout_images {
            images.push(self.import_image(&files, image, names).await?);
        }
        Ok(images)
    }

    async fn import_image(
        &self,
        files: &Arc<Files>,
        image: LayoutImage,
        names: &[Reference],
    ) -> Result<Image, Error> {
        let names = match names {
            [] => image.names.iter().map(|name| name.parse()).collect::<Result<Vec<_>, _>>()?,
            names => names.to_vec(),
        };
        let subject = format!("the image {}", image.digest);
        let layers = image.configuration.diff_ids(&subject, image.layers.len())?.to_vec();
        let _used = self.uses().acquire(layers.iter().cloned());
        let added = layers.iter().zip(image.layers).map(|(layer, PackedLayer { file, digest })| {
            let files = files.clone();
            self.add_layer(layer.clone(), digest, move || files.open(&file))
        });
        try_join_all(added).await?;
        let (layers, _derived) = self.with_derived_layers(layers).await?;
        // Pod manifests usually pin the digest of the index, which is what a registry reports.
        let digests = || image.indexes.iter().chain([&image.digest]);
        let names = names
            .iter()
            .flat_map(|name| digests().flat_map(move |digest| super::resolved_names(name, digest)));
        let record = Record {
            names: names.collect(),
            digest: image.digest,
            config: image.configuration.into_image_config(),
            size_bytes: layers.iter().filter_map(|layer| self.layers().size_bytes(layer)).sum(),
            layers,
            last_used_s: self.now_s(),
            access: Access::Public,
            source: Source::Import,
            verified: Default::default(),
            snapshot: None,
            lazy: None,
        };
        self.put(record).await
    }
}

/// The directory of an archive's extracted files. It is removed on drop.
struct StagingDir(PathBuf);

impl Drop for StagingDir {
    fn drop(&mut self) {
        if let Err(error) = remove_tree(&self.0) {
            tracing::warn!(dir = %self.0.display(), %error, "cannot remove an imported archive; retrying at the next agent start");
        }
    }
}

/// Extracts the files of an archive under generated names, since its index may come last.
fn extract_files(
    source: impl Read,
    dir: &Path,
    bytes_max: u64,
    ledger: &boss_node_host::disk::Ledger,
) -> Result<Files, Error> {
    fs::create_dir_all(dir).map_err(Error::io("create", dir))?;
    let mut files = BTreeMap::new();
    let mut links = BTreeMap::new();
    let extract = || -> io::Result<()> {
        let source = super::guarded::DiskGuardReader::new(decompress(source)?, ledger, dir);
        let mut archive = tar::Archive::new(Bounded { source, budget: Budget::new(bytes_max) });
        for entry in archive.entries()? {
            let mut entry = entry?;
            let name = normalize(&entry.path_bytes());
            let kind = entry.header().entry_type();
            if kind.is_file() {
                let path = dir.join(files.len().to_string());
                io::copy(&mut entry, &mut File::create_new(&path)?)?;
                files.insert(name, path);
            } else if (kind.is_symlink() || kind.is_hard_link())
                && let Some(target) = entry.link_name_bytes()
            {
                let target = Path::new(std::ffi::OsStr::from_bytes(&target)).to_owned();
                let base = if kind.is_symlink() { name.parent() } else { None };
                let target = base.unwrap_or(Path::new("")).join(target);
                links.insert(name, normalize(target.as_os_str().as_bytes()));
            }
        }
        Ok(())
    };
    extract().map_err(|error| match error.kind() {
        io::ErrorKind::FileTooLarge => Error::TooLarge { bytes_max },
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Error::io("write", dir)(error),
        // The library's message would quote the raw bytes of the invalid header.
        _ if error.to_string().contains("cksum") => {
            Error::malformed("the archive", "it is not a tar file")
        }
        _ => Error::malformed("the archive", error),
    })?;
    for (name, target) in &links {
        if let Some(path) = resolve_link(target, &files, &links) {
            files.insert(name.clone(), path);
        }
    }
    Ok(Files(files))
}

/// Resolves a link. Legacy Docker archives store a layer that two images share as a link.
fn resolve_link(
    target: &Path,
    files: &BTreeMap<PathBuf, PathBuf>,
    links: &BTreeMap<PathBuf, PathBuf>,
) -> Option<PathBuf> {
    let mut target = target;
    for _ in 0..LINKS_MAX {
        match files.get(target) {
            Some(path) => return Some(path.clone()),
            None => target = links.get(target)?,
        }
    }
    None
}

/// Normalizes an entry's name. The result is only a lookup key, never a path to open.
fn normalize(name: &[u8]) -> PathBuf {
    let mut path = PathBuf::new();
    for part in Path::new(std::ffi::OsStr::from_bytes(name)).components() {
        match part {
            std::path::Component::Normal(part) => path.push(part),
            std::path::Component::ParentDir => drop(path.pop()),
            _ => {}
        }
    }
    path
}
