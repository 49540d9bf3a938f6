//! Reads the images in an archive, in OCI layout or the format of `docker save`. It unpacks no layers.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use super::{
    Digest, Error, digest,
    documents::{
        Configuration, DOCUMENT_BYTES_MAX, Descriptor, Document, Index, Manifest, SavedImage, parse,
    },
    platform::Platform,
};

/// The maximum nesting depth of indexes.
const NESTING_MAX: usize = 4;
/// The annotations that name an image: the full name from Docker and containerd, then OCI's, which
/// is often just a tag.
const NAME_ANNOTATIONS: [&str; 2] =
    ["io.containerd.image.name", "org.opencontainers.image.ref.name"];

/// A layout's files by their names in the archive. They are extracted under generated names, because
/// those in an archive are untrusted.
pub(super) struct Files(pub(super) BTreeMap<PathBuf, PathBuf>);

/// One image in a layout.
#[derive(Debug)]
pub(super) struct LayoutImage {
    /// The digest of the manifest, or of the image configuration for legacy Docker archives, which
    /// have no manifest.
    pub(super) digest: Digest,
    /// The digests of the indexes that lead to the image.
    pub(super) indexes: Vec<Digest>,
    /// The names, as written in the layout.
    pub(super) names: Vec<String>,
    pub(super) configuration: Configuration,
    /// The layer files, lowest first.
    pub(super) layers: Vec<PackedLayer>,
}

/// The file of one layer, and its compressed digest if the layout has one.
#[derive(Debug, Clone)]
pub(super) struct PackedLayer {
    pub(super) file: String,
    pub(super) digest: Option<Digest>,
}

impl Files {
    /// Returns all images for this machine.
    pub(super) fn images(&self, machine: &Platform) -> Result<Vec<LayoutImage>, Error> {
        if self.contains("index.json") {
            return self.oci_images(machine);
        }
        if self.contains("manifest.json") {
            return self.saved_images(machine);
        }
        let problem = "it has neither index.json (OCI layout) nor manifest.json (docker save)";
        Err(Error::malformed("the archive", problem))
    }

    /// Opens one file. A missing file means that the archive is malformed.
    pub(super) fn open(&self, name: &str) -> Result<File, Error> {
        let path = self.0.get(Path::new(name));
        let opened = path.ok_or(io::ErrorKind::NotFound.into()).and_then(File::open);
        opened.map_err(|error| Error::malformed("the archive", format!("its file {name}: {error}")))
    }

    fn contains(&self, name: &str) -> bool {
        self.0.get(Path::new(name)).is_some_and(|path| path.exists())
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        let mut file = self.open(name)?.take(DOCUMENT_BYTES_MAX as u64 + 1);
        let read = file.read_to_end(&mut bytes);
        read.map_err(|error| Error::malformed(name, error))?;
        if bytes.len() > DOCUMENT_BYTES_MAX {
            return Err(Error::malformed(
                name,
                format!("it is longer than {DOCUMENT_BYTES_MAX} bytes"),
            ));
        }
        Ok(bytes)
    }

    fn read_blob(&self, digest: &Digest) -> Result<Vec<u8>, Error> {
        let name = blob_path(digest);
        let bytes = self.read(&name)?;
        digest::check(&format!("the file {name}"), digest, &bytes)?;
        Ok(bytes)
    }

    fn oci_images(&self, machine: &Platform) -> Result<Vec<LayoutImage>, Error> {
        let index: Index = parse("index.json", &self.read("index.json")?)?;
        let mut images: Vec<LayoutImage> = Vec::new();
        let mut artifact = None;
        for entry in &index.manifests {
            if entry.is_attachment() || self.is_for_other_platform(entry, &index, machine) {
                continue;
            }
            let mut layout_image = match self.oci_image(entry, machine, 0) {
                Err(error @ Error::NotAnImage(_)) => {
                    artifact = Some(error);
                    continue;
                }
                result => result?,
            };
            layout_image.names = entry_name(entry).into_iter().collect();
            match images.iter_mut().find(|image| image.digest == layout_image.digest) {
                Some(existing) => {
                    existing.names.append(&mut layout_image.names);
                    existing.indexes.append(&mut layout_image.indexes);
                }
                None => images.push(layout_image),
            }
        }
        if images.is_empty() {
            // Fails with a list of the available platforms.
            index.choose(machine)?;
            return artifact.map_or(Ok(images), Err);
        }
        Ok(images)
    }

    /// Whether the entry does not run on `machine`, or another variant of the same name suits it better.
    fn is_for_other_platform(&self, entry: &Descriptor, index: &Index, machine: &Platform) -> bool {
        let fit = |entry: &Descriptor| entry.platform.as_ref()?.match_rank(machine);
        if entry.platform.is_none() || index.manifests.len() == 1 {
            return false;
        }
        let is_better = |other: &Descriptor| {
            fit(other) > fit(entry)
                && entry_name(other) == entry_name(entry)
                && self.has_blob(other)
        };
        fit(entry).is_none() || index.manifests.iter().any(is_better)
    }

    fn has_blob(&self, entry: &Descriptor) -> bool {
        self.contains(&blob_path(&entry.digest))
    }

    fn oci_image(
        &self,
        entry: &Descriptor,
        machine: &Platform,
        depth: usize,
    ) -> Result<LayoutImage, Error> {
        let name = blob_path(&entry.digest);
        match Document::parse(&name, &self.read_blob(&entry.digest)?)? {
            Document::Index(_) if depth == NESTING_MAX => {
                Err(Error::malformed(name, "its indexes are nested too deeply"))
            }
            Document::Index(index) => {
                // `docker save` writes the whole index, but only the variants that were pulled.
                let mut present = index.clone();
                present.manifests.retain(|entry| self.has_blob(entry));
                let variant = present.choose(machine).or_else(|_| index.choose(machine))?;
                let mut image = self.oci_image(variant, machine, depth + 1)?;
                image.indexes.push(entry.digest.clone());
                Ok(image)
            }
            Document::Manifest(manifest) => self
                .manifest(&entry.digest, &manifest, machine)
                .map_err(|error| manifest.not_an_image_error().unwrap_or(error)),
        }
    }

    fn manifest(
        &self,
        digest: &Digest,
        manifest: &Manifest,
        machine: &Platform,
    ) -> Result<LayoutImage, Error> {
        let config = &manifest.config.digest;
        let configuration =
            Configuration::parse_for(&blob_path(config), &self.read_blob(config)?, machine)?;
        let packed = |layer: &Descriptor| PackedLayer {
            file: blob_path(&layer.digest),
            digest: Some(layer.digest.clone()),
        };
        let layers = manifest.layers.iter().map(packed).collect();
        Ok(LayoutImage {
            digest: digest.clone(),
            indexes: Vec::new(),
            names: Vec::new(),
            configuration,
            layers,
        })
    }

    fn saved_images(&self, machine: &Platform) -> Result<Vec<LayoutImage>, Error> {
        let saved: Vec<SavedImage> = parse("manifest.json", &self.read("manifest.json")?)?;
        let image = |saved: SavedImage| {
            let bytes = self.read(&saved.config)?;
            let configuration = Configuration::parse_for(&saved.config, &bytes, machine)?;
            Ok(LayoutImage {
                digest: digest::compute(&bytes),
                indexes: Vec::new(),
                names: saved.repo_tags.unwrap_or_default(),
                configuration,
                layers: saved
                    .layers
                    .into_iter()
                    .map(|file| PackedLayer { file, digest: None })
                    .collect(),
            })
        };
        saved.into_iter().map(image).collect()
    }
}

fn blob_path(digest: &Digest) -> String {
    format!("blobs/{}/{}", digest.algorithm(), digest.hex())
}

fn entry_name(entry: &Descriptor) -> Option<String> {
    let annotations = entry.annotations.as_ref()?;
    NAME_ANNOTATIONS.iter().find_map(|key| annotations.get(*key)).cloned()
}
