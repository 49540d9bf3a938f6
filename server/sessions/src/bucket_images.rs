//! Copies the blobs of pod snapshots and built images to and from the bucket. A blob is a series of
//! encrypted parts, which snapshots of the same namespace share.

use std::{collections::BTreeSet, sync::Arc};

use boss_bucket::{
    Bucket, Error, Repository,
    parts::{PART_BYTES, Parts, hex},
};
use boss_proto::{
    kind::Kind,
    object::Resource,
    snapshots,
    v1::{self, PodSnapshot, snapshot_call::Body},
};
use boss_raft_state::View;
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use ring::digest;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::Sessions;

/// The name under which agents are offered the bucket as a source. It is not a valid node name.
pub const SOURCE: &str = "(bucket)";
/// The time in which a node must send one part.
const PART_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(120);

/// A pod snapshot to copy to the bucket.
pub struct Upload {
    /// The snapshot's namespace.
    pub namespace: String,
    /// The snapshot's uid.
    pub uid: String,
    /// Lists the blobs to copy.
    pub content: v1::ImageContent,
    /// The Ready nodes that have it.
    pub nodes: Vec<String>,
}

impl Upload {
    /// Stores the blobs that the namespace lacks, and then the snapshot's references. `view` must
    /// be newer than the upload's registration, or it could name objects that are being collected.
    pub async fn run(
        &self,
        sessions: &Arc<Sessions>,
        bucket: &Bucket,
        view: View,
        data_key: &[u8; 32],
    ) -> Result<(), Error> {
        let repository = bucket.namespace(&self.namespace);
        let parts = repository.parts(data_key);
        let mut seen = BTreeSet::new();
        let mut blobs = Vec::new();
        for blob in blobs_of(&self.content) {
            if seen.insert(&blob.digest) {
                blobs.push((blob, find_holder(&view, &self.namespace, &blob.digest)));
            }
        }
        drop(view);
        let mut names = Vec::new();
        for (blob, holder) in blobs {
            let prefix = parts.prefix(&blob.digest);
            let shared = match holder {
                Some(holder) => intact_parts(&repository, &holder, &prefix).await?,
                None => Vec::new(),
            };
            if shared.is_empty() {
                names.extend(self.store_blob(sessions, &parts, &prefix, blob).await?);
            }
            names.extend(shared);
        }
        repository.put_references(&self.uid, &names).await
    }

    /// Copies a blob from the first node that delivers it.
    async fn store_blob(
        &self,
        sessions: &Arc<Sessions>,
        parts: &Parts,
        prefix: &str,
        blob: &v1::StoredBlob,
    ) -> Result<Vec<String>, Error> {
        let call = Body::Send(v1::SendBlobCall {
            snapshot_uid: self.uid.clone(),
            digest: blob.digest.clone(),
            ..v1::SendBlobCall::default()
        });
        let mut failure = Error::Other("no node that has a copy is Ready".to_owned());
        for node in &self.nodes {
            let result = match sessions.snapshot_rpc("system:bucket", node, call.clone()).await {
                Ok((_, frames)) => {
                    parts.write(prefix, verified_chunks(frames.into_remainder(), blob)).await
                }
                Err(error) => Err(Error::Other(format!("cannot read from node {node}: {error}"))),
            };
            match result {
                Err(error @ Error::Other(_)) => failure = error,
                result => return result,
            }
        }
        Err(failure)
    }
}

/// Streams a blob of a pod snapshot. Fails at once if its first part cannot be read.
pub async fn read_blob(
    repository: &Repository,
    data_key: &[u8; 32],
    snapshot_uid: &str,
    digest: &str,
) -> Result<BoxStream<'static, Result<Bytes, Error>>, Error> {
    let parts = repository.parts(data_key);
    let prefix = parts.prefix(digest);
    let mut names = repository.references(snapshot_uid).await?;
    names.retain(|name| name.starts_with(&prefix));
    let mut chunks = parts.read(names);
    let first = chunks.next().await.ok_or_else(|| Error::Missing(format!("for {digest}")))??;
    Ok(stream::iter([Ok(first)]).chain(chunks).boxed())
}

/// Returns the blobs of all layers and files.
pub fn blobs_of(content: &v1::ImageContent) -> impl Iterator<Item = &v1::StoredBlob> {
    content.layers.iter().chain(&content.files)
}

/// Returns the uid of a snapshot that has this blob in the bucket.
fn find_holder(view: &View, namespace: &str, digest: &str) -> Option<String> {
    view.list(Kind::PodSnapshot, Some(namespace)).find_map(|record| {
        let status = PodSnapshot::from_object(&record.object)?.status.as_ref()?;
        let has_blob = blobs_of(status.content.as_ref()?).any(|blob| blob.digest == digest);
        (status.in_bucket && has_blob).then(|| record.metadata().uid.clone())
    })
}

/// Returns the parts of a blob of another snapshot, or none if any is missing.
async fn intact_parts(
    repository: &Repository,
    snapshot_uid: &str,
    prefix: &str,
) -> Result<Vec<String>, Error> {
    let check = async {
        let mut names = repository.references(snapshot_uid).await?;
        names.retain(|name| name.starts_with(prefix));
        for name in &names {
            repository.size(name).await?;
        }
        Ok::<_, Error>(names)
    };
    match check.await {
        Err(error) if error.is_data_loss() => Ok(Vec::new()),
        result => result,
    }
}

/// Splits a blob into parts, and fails instead of yielding the last one if the digest differs.
fn verified_chunks(
    reader: impl AsyncRead + Send + Unpin + 'static,
    blob: &v1::StoredBlob,
) -> BoxStream<'static, Result<Vec<u8>, Error>> {
    let is_sha512 = blob.digest.starts_with("sha512:");
    let source = BlobSource {
        reader: Box::new(reader),
        hash: digest::Context::new(if is_sha512 { &digest::SHA512 } else { &digest::SHA256 }),
        remaining: Some(snapshots::blob_bytes(blob)),
        digest: blob.digest.clone(),
    };
    stream::try_unfold(source, BlobSource::next_chunk).boxed()
}

/// A blob that a node is sending.
struct BlobSource {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    hash: digest::Context,
    /// The bytes left to read; `None` after the last chunk.
    remaining: Option<u64>,
    digest: String,
}

impl BlobSource {
    async fn next_chunk(mut self) -> Result<Option<(Vec<u8>, Self)>, Error> {
        let Some(remaining) = self.remaining else { return Ok(None) };
        let length = remaining.min(PART_BYTES as u64);
        let mut chunk = vec![0; usize::try_from(length).unwrap_or(PART_BYTES)];
        let read = tokio::time::timeout(PART_TIMEOUT, self.reader.read_exact(&mut chunk)).await;
        self.hash.update(&chunk);
        self.remaining = Some(remaining - length).filter(|remaining| *remaining > 0);
        let is_intact = self.remaining.is_some()
            || self.digest.ends_with(&hex(self.hash.clone().finish().as_ref()));
        if !matches!(read, Ok(Ok(_))) || !is_intact {
            return Err(Error::Other(format!(
                "a node sent a damaged or incomplete copy of {}: see the log of its agent",
                self.digest
            )));
        }
        Ok(Some((chunk, self)))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt;

    use super::*;

    #[tokio::test]
    async fn a_blob_that_is_short_or_differs_from_its_digest_is_refused() {
        let content = vec![7; PART_BYTES + 1];
        let blob = v1::StoredBlob {
            digest: format!("sha256:{}", hex(digest::digest(&digest::SHA256, &content).as_ref())),
            size: content.len().to_string(),
            ..v1::StoredBlob::default()
        };
        let read = |sent: Vec<u8>| {
            verified_chunks(std::io::Cursor::new(sent), &blob).try_collect::<Vec<_>>()
        };
        assert_eq!(read(content.clone()).await.unwrap().concat(), content);
        assert!(read(content[1..].to_vec()).await.is_err());
        assert!(read(vec![8; content.len()]).await.is_err());
    }
}
