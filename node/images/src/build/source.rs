//! Existing images as the sources of builds: uploaded layers, and the origin of pulled images.

use std::{fs::File, path::Path};

use boss_proto::{snapshots::LAYERS_MAX, v1};
use tokio_util::sync::CancellationToken;

use super::{Area, architecture, build_error, context};
use crate::{
    Error, Image, ImageConfig, Images, Reference, blobs::LocatedBlob, capture::config_json,
    decompress::decompress, index::Access, snapshots::snapshot_digest,
};

impl Images {
    /// Stores a namespace's uploaded layers as a snapshot. Dropping the future cancels it.
    pub async fn load_layers(
        &self,
        namespace: &str,
        call: v1::LoadLayersCall,
    ) -> Result<v1::ImageContent, Error> {
        let _permit = self.unpacking().await?;
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let store = self.clone();
        let dir = self.build_dir(Area::Contexts, namespace);
        let load = move || {
            let layers = store.unpack_uploads(&dir, &call, &cancelled)?;
            store.put_loaded(&call.snapshot_uid, &layers)
        };
        let loaded = self.run_blocking("build-load", load).await;
        if loaded.is_err() {
            self.remove_unused_layers().await;
        }
        loaded
    }

    /// Whether the image of this name came from an archive.
    pub fn has_imported(&self, name: &Reference) -> bool {
        self.find_any(name).is_some_and(|(_, image)| image.is_imported)
    }

    /// Describes how an image was pulled under this name.
    pub fn describe_pull(&self, name: &Reference, image: &Image) -> v1::PulledImage {
        // Registries and signatures know a multi-platform image by the digest of its index.
        let index = image.names.iter().find_map(|other| {
            let other: Reference = other.parse().ok()?;
            let digest = other.digest()?.clone();
            (digest != image.digest && name.at(digest.clone()) == other).then_some(digest)
        });
        let needs_no_login =
            self.index().get(&image.digest).is_some_and(|record| record.access == Access::Public);
        v1::PulledImage {
            digest: name.digest().or(index.as_ref()).unwrap_or(&image.digest).to_string(),
            public: needs_no_login && !image.is_imported,
        }
    }

    /// Every archive is unpacked and hashed, so a digest alone gives no access to a stored layer.
    fn unpack_uploads(
        &self,
        dir: &Path,
        call: &v1::LoadLayersCall,
        cancelled: &CancellationToken,
    ) -> Result<Vec<LocatedBlob>, Error> {
        let mut remaining = call.bytes_max.min(self.options().unpacked_bytes_max);
        let mut layers = Vec::new();
        for digest in &call.layers {
            let path = context::file_path(dir, digest).map_err(build_error)?;
            let file = File::open(path).map_err(|_| build_error(context::expired()))?;
            let archive = decompress(file).map_err(build_error)?;
            let staged = self.layers().stage_archive(archive, remaining, cancelled.clone())?;
            let layer = self.store_private(&staged)?;
            remaining = remaining.saturating_sub(layer.archive.bytes);
            layers.push(layer);
        }
        Ok(layers)
    }

    fn put_loaded(&self, uid: &str, layers: &[LocatedBlob]) -> Result<v1::ImageContent, Error> {
        let names: Vec<_> = layers.iter().map(|layer| layer.name.clone()).collect();
        let (names, _derived) = self.layers().with_derived_layers(&names)?;
        if names.len() > LAYERS_MAX {
            let message = format!("the image has more than {LAYERS_MAX} layers: flatten it");
            return Err(Error::Snapshot(message));
        }
        let blobs = names.iter().map(|name| self.exportable_layer(name));
        let blobs = blobs.collect::<Result<Vec<_>, _>>()?;
        let content = v1::ImageContent {
            layers: blobs.iter().map(|layer| layer.to_proto("", false)).collect(),
            config: config_json(&ImageConfig::default())?,
            architecture: architecture(),
            digest: snapshot_digest(uid).to_string(),
            ..Default::default()
        };
        self.put_build_step(uid, &content, &blobs)?;
        Ok(content)
    }
}
