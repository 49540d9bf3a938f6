//! Pushes a snapshot to a registry as an OCI image. Uses the caller's credentials only, never the node's.

use std::{
    fs::File,
    io::{self, Seek},
};

use boss_proto::v1;
use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};

use super::{
    Credentials, Digest, Error, ImageConfig, Images, Progress, PullPolicy, Reference,
    digest::{self, Hashing},
    documents::MANIFEST_TYPES,
    registry::Upload,
};

const MANIFEST_TYPE: &str = MANIFEST_TYPES[1];
const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

impl Images {
    /// Pushes a snapshot, and returns the digest of its manifest.
    pub async fn push_snapshot(
        &self,
        uid: &str,
        destination: &Reference,
        credentials: &[Credentials],
    ) -> Result<Digest, Error> {
        let missing = || {
            Error::Snapshot(
                "the node has no intact copy of the snapshot: take a new snapshot".to_owned(),
            )
        };
        let (image, content) = self.snapshot(uid).ok_or_else(missing)?;
        if !content.files.is_empty() {
            return Err(Error::Snapshot(format!(
                "the snapshot has files of provider {}, such as memory, that an OCI image cannot store: \
                 use it with `bossctl run --from`",
                content.provider
            )));
        }
        self.check_base(&content, credentials).await?;
        let login = credentials.iter().find_map(|config| config.find(destination)).cloned();
        let mut repository = self.clients().open(
            &self.options().registries,
            destination.registry(),
            destination,
            login,
        );
        repository.patience = boss_base::retry::TRANSFER_PATIENCE;
        let mut layers = Vec::new();
        for layer in &content.layers {
            let upload = self.compress(&layer.digest).await?;
            repository.put_blob(&upload).await?;
            layers.push(descriptor(LAYER_TYPE, &upload));
        }
        let config = Upload::from_text(configuration(&image.config, &content).to_string());
        repository.put_blob(&config).await?;
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": descriptor(CONFIG_TYPE, &config),
            "layers": layers,
        })
        .to_string();
        let digest = digest::compute(manifest.as_bytes());
        repository.put_manifest(MANIFEST_TYPE, &Upload::from_text(manifest)).await?;
        Ok(digest)
    }

    /// Checks that the credentials can pull the snapshot's base image.
    pub async fn check_base(
        &self,
        content: &v1::ImageContent,
        credentials: &[Credentials],
    ) -> Result<(), Error> {
        if content.private_base.is_empty() {
            return Ok(());
        }
        let base: Reference = content.private_base.parse()?;
        let progress = Progress::default();
        let ensured = self.ensure(&base, PullPolicy::IfNotPresent, credentials, &progress).await;
        ensured.map(drop).map_err(|error| {
            Error::Snapshot(format!("the snapshot's base image needs credentials: {error}"))
        })
    }

    /// Compresses a layer into a temporary file, since a registry needs the digest and length up
    /// front.
    async fn compress(&self, layer: &str) -> Result<Upload, Error> {
        let located = layer.parse().ok().and_then(|digest| self.locate(&digest, false));
        let located = located.ok_or_else(|| Error::damaged(layer))?;
        let store = self.clone();
        let compress = move || {
            let path = store.staging_path();
            let write_error = || Error::io("write", &store.settings().dir);
            let file = File::options().read(true).write(true).create_new(true).open(&path);
            let file = file.map_err(write_error())?;
            std::fs::remove_file(&path).map_err(write_error())?;
            let mut packed = GzEncoder::new(file, Compression::new(3));
            store.write_verified(&located, &mut packed)?;
            packed.finish().and_then(hash_for_upload).map_err(write_error())
        };
        self.run_blocking("snapshot-compress", compress).await
    }
}

fn hash_for_upload(mut file: File) -> io::Result<Upload> {
    file.rewind()?;
    let mut hashing = Hashing::sha256(&file);
    let bytes = hashing.drain()?;
    let digest = hashing.into_sha256();
    Ok(Upload::from_file(file, digest, bytes))
}

fn descriptor(media_type: &str, upload: &Upload) -> Value {
    json!({ "mediaType": media_type, "digest": upload.digest, "size": upload.bytes })
}

fn configuration(config: &ImageConfig, content: &v1::ImageContent) -> Value {
    let diff_ids: Vec<_> = content.layers.iter().map(|layer| &layer.digest).collect();
    json!({
        "architecture": content.architecture,
        "os": "linux",
        "config": boss_dockerfile::ImageConfig::from(config.clone()),
        "rootfs": { "type": "layers", "diff_ids": diff_ids },
    })
}
