//! Streams images as a `docker save` archive.

use std::collections::BTreeMap;

use axum::{body::Body, response::Response};
use boss_proto::{snapshots, v1};
use bytes::Bytes;
use futures_util::FutureExt;
use ring::digest::{Context, SHA256};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::{StreamExt, wrappers::ReceiverStream};

use super::{catalog::Image, config, emit};
use crate::{
    engine::Engine,
    error::{Error, Result},
    response,
};

const BLOCK_BYTES: u64 = 512;
const QUEUED_CHUNKS_MAX: usize = 16;

pub(super) async fn save(engine: &Engine, names: Vec<&str>) -> Result<Response> {
    let mut images: BTreeMap<String, Image> = BTreeMap::new();
    for name in names {
        for mut image in Image::select(engine, name).await? {
            let tags = std::mem::take(&mut image.tags);
            images.entry(image.id.clone()).or_insert(image).tags.extend(tags);
        }
    }
    let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let writer = Writer { engine: engine.clone(), sender };
    engine.spawn("docker-save", async move {
        if let Err(error) = writer.write_images(&images).await {
            let _ = writer.sender.send(Err(error)).await;
        }
    });
    let mut chunks = ReceiverStream::new(receiver);
    // Later errors can only break the connection.
    let first = chunks.next().await.transpose()?;
    let chunks = tokio_stream::iter(first.map(Ok)).chain(chunks);
    Ok(response::with_type("application/x-tar", Body::from_stream(chunks)))
}

struct Writer {
    engine: Engine,
    sender: mpsc::Sender<Result<Bytes>>,
}

impl Writer {
    async fn write_images(&self, images: &BTreeMap<String, Image>) -> Result<()> {
        let mut written = std::collections::BTreeSet::new();
        let mut manifest = Vec::new();
        for image in images.values() {
            let mut layers = Vec::new();
            for layer in &image.content.layers {
                layers.push(blob_path(&layer.digest));
                if written.insert(&layer.digest) {
                    self.write_layer(image, layer).await?;
                }
            }
            let path = blob_path(&image.id);
            self.write_file(&path, config::document(&image.content, &image.config)).await?;
            manifest
                .push(json!({ "Config": path, "RepoTags": image.repo_tags(), "Layers": layers }));
            emit(&self.engine, "save", &image.id, &image.id);
        }
        self.write_file("manifest.json", json!(manifest).to_string()).await?;
        self.write(vec![0; 2 * BLOCK_BYTES as usize].into()).await
    }

    async fn write_layer(&self, image: &Image, layer: &v1::StoredBlob) -> Result<()> {
        let request = v1::ReadLayerRequest {
            namespace: self.engine.namespace.clone(),
            name: image.metadata.name.clone(),
            digest: layer.digest.clone(),
        };
        let mut chunks = self.engine.client.read_snapshot_layer(request).boxed().await?;
        let size = snapshots::blob_bytes(layer);
        self.write(header(&blob_path(&layer.digest), size)?).await?;
        let mut hash = Context::new(&SHA256);
        while let Some(chunk) = chunks.try_next().await? {
            hash.update(&chunk);
            self.write(chunk).await?;
        }
        let hex: String = hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        if !layer.digest.ends_with(&hex) {
            return Err(Error::internal(format!("the layer {} arrived damaged", layer.digest)));
        }
        self.write(padding(size)).await
    }

    async fn write_file(&self, path: &str, text: String) -> Result<()> {
        let size = text.len() as u64;
        self.write([header(path, size)?, text.into(), padding(size)].concat().into()).await
    }

    async fn write(&self, bytes: Bytes) -> Result<()> {
        self.sender.send(Ok(bytes)).await.map_err(Error::internal)
    }
}

fn header(path: &str, size: u64) -> Result<Bytes> {
    let mut header = tar::Header::new_gnu();
    header.set_path(path).map_err(Error::internal)?;
    header.set_entry_type(tar::EntryType::Regular);
    header.set_size(size);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_cksum();
    Ok(Bytes::copy_from_slice(header.as_bytes()))
}

fn padding(size: u64) -> Bytes {
    vec![0; (size.next_multiple_of(BLOCK_BYTES) - size) as usize].into()
}

fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replace(':', "/"))
}
