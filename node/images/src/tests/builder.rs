//! Builds images for tests, entry by entry, including malicious ones.

use std::io::Write;

use serde_json::json;
use tar::{Builder, EntryType, Header};

use crate::{Digest, digest, platform::Platform};

/// An archive that becomes a layer.
pub(crate) struct Layer(Builder<Vec<u8>>);

impl Layer {
    pub(crate) fn new() -> Self {
        Self(Builder::new(Vec::new()))
    }

    /// Starts from the entries of an archive that another tool wrote.
    pub(crate) fn from_tar(archive: Vec<u8>) -> Self {
        Self(Builder::new(archive))
    }

    pub(crate) fn file(self, path: &str, contents: &[u8], mode: u32) -> Self {
        self.entry(EntryType::Regular, path, "", contents, mode)
    }

    pub(crate) fn directory(self, path: &str, mode: u32) -> Self {
        self.entry(EntryType::Directory, path, "", b"", mode)
    }

    pub(crate) fn link(self, path: &str, target: &str) -> Self {
        self.entry(EntryType::Symlink, path, target, b"", 0o777)
    }

    pub(crate) fn hard_link(self, path: &str, target: &str) -> Self {
        self.entry(EntryType::Link, path, target, b"", 0o644)
    }

    /// Adds an extended attribute for the next entry.
    pub(crate) fn xattr(self, name: &str, value: &[u8]) -> Self {
        self.pax(&[(&format!("SCHILY.xattr.{name}"), value)])
    }

    /// Adds PAX records for the next entry.
    pub(crate) fn pax(mut self, records: &[(&str, &[u8])]) -> Self {
        self.0.append_pax_extensions(records.iter().copied()).unwrap();
        self
    }

    /// Writes the names verbatim; the tar crate's own setters reject malicious ones.
    pub(crate) fn entry(
        mut self,
        kind: EntryType,
        path: &str,
        target: &str,
        contents: &[u8],
        mode: u32,
    ) -> Self {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_mtime(1_700_000_000);
        let owner = u64::from(rustix::process::geteuid().as_raw());
        header.set_uid(owner);
        header.set_gid(u64::from(rustix::process::getegid().as_raw()));
        header.set_size(contents.len() as u64);
        header.set_cksum();
        self.0.append(&header, contents).unwrap();
        self
    }

    pub(crate) fn tar(&self) -> Vec<u8> {
        [&self.0.get_ref()[..], &[0; 1024]].concat()
    }
}

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn configuration(layers: &[Layer]) -> Vec<u8> {
    let Platform { os, architecture, .. } = Platform::host();
    let diff_ids: Vec<_> = layers.iter().map(|layer| digest::compute(&layer.tar())).collect();
    let config = json!({
        "os": os, "architecture": architecture, "config": {"Cmd": ["/bin/app"], "Env": ["A=b"]},
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
    });
    config.to_string().into_bytes()
}

pub(crate) fn archive(files: &[(String, Vec<u8>)]) -> Vec<u8> {
    let layer =
        files.iter().fold(Layer::new(), |layer, (name, bytes)| layer.file(name, bytes, 0o644));
    layer.tar()
}

/// An archive in the format that `docker save` wrote before 2024.
pub(crate) fn docker_archive(name: &str, layers: &[Layer]) -> Vec<u8> {
    let mut files = vec![("config.json".to_owned(), configuration(layers))];
    let layer = |(number, layer): (usize, &Layer)| (format!("{number}/layer.tar"), layer.tar());
    files.extend(layers.iter().enumerate().map(layer));
    let names: Vec<_> = files[1..].iter().map(|(name, _)| name).collect();
    let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": names}]);
    files.push(("manifest.json".to_owned(), manifest.to_string().into_bytes()));
    archive(&files)
}

/// The blobs of an image with gzipped layers; the manifest comes last.
pub(crate) fn blobs(layers: &[Layer]) -> Vec<(Digest, Vec<u8>)> {
    let mut blobs: Vec<_> = layers.iter().map(|layer| gzip(&layer.tar())).collect();
    blobs.push(configuration(layers));
    let mut blobs: Vec<_> = blobs.into_iter().map(|blob| (digest::compute(&blob), blob)).collect();
    let describe = |(digest, blob): &(Digest, Vec<u8>)| {
        let kind = "application/vnd.oci.image.layer.v1.tar+gzip";
        json!({"mediaType": kind, "digest": digest, "size": blob.len()})
    };
    let mut descriptors: Vec<_> = blobs.iter().map(describe).collect();
    let mut config = descriptors.pop().unwrap();
    config["mediaType"] = json!("application/vnd.oci.image.config.v1+json");
    let manifest = json!({"schemaVersion": 2, "config": config, "layers": descriptors});
    let manifest = manifest.to_string().into_bytes();
    blobs.push((digest::compute(&manifest), manifest));
    blobs
}

/// A tar of an OCI layout.
pub(crate) fn oci_archive(name: &str, layers: &[Layer]) -> Vec<u8> {
    archive(&oci_files(name, layers))
}

/// The files of an OCI layout.
pub(crate) fn oci_files(name: &str, layers: &[Layer]) -> Vec<(String, Vec<u8>)> {
    let blobs = blobs(layers);
    let (digest, manifest) = blobs.last().unwrap();
    let annotations = json!({"org.opencontainers.image.ref.name": name});
    let entry = json!({
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "digest": digest, "size": manifest.len(), "annotations": annotations,
    });
    let index = json!({"schemaVersion": 2, "manifests": [entry]}).to_string().into_bytes();
    let version = json!({"imageLayoutVersion": "1.0.0"}).to_string().into_bytes();
    let mut files = vec![("index.json".to_owned(), index), ("oci-layout".to_owned(), version)];
    let file = |(digest, blob): (Digest, Vec<u8>)| (format!("blobs/sha256/{}", digest.hex()), blob);
    files.extend(blobs.into_iter().map(file));
    files
}
