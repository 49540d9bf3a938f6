//! Copies snapshots and imported images between nodes, blob by blob. Both ends verify each blob.
//! The transport is behind a trait.

use std::{
    io::{self, Read, Write},
    sync::{Arc, Weak},
};

use boss_proto::{image::COPY_PREFIX, snapshots, v1};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::SyncIoBridge;

use super::{
    Digest, Error, ImageGuard, Images, Reference,
    blobs::LocatedBlob,
    decompress::Budget,
    digest::Hashing,
    guarded::DiskGuardReader,
    index::{Record, Source},
    indexed::Subject,
    platform::Platform,
    resolved_names,
};

const CHUNK_BYTES: usize = 128 * 1024;

/// The bytes of a blob as they arrive.
pub type Incoming = Box<dyn AsyncRead + Send + Unpin>;

/// The transport to other nodes.
pub trait Peers: Sync {
    /// Requests a blob from a node.
    fn open<'a>(&'a self, node: &'a str, digest: &'a str) -> BoxFuture<'a, io::Result<Incoming>>;
}

/// A blob that another node has requested.
pub struct OutgoingBlob {
    store: Images,
    blob: LocatedBlob,
}

impl OutgoingBlob {
    /// Sends the blob. One that no longer matches its digest is marked as damaged, so that the
    /// servers have it copied again.
    pub async fn send<W: AsyncWrite + Send + Unpin + 'static>(self, writer: W) -> Result<W, Error> {
        let store = self.store.clone();
        let mut bridge = SyncIoBridge::new(writer);
        let send = move || {
            self.store.write_verified(&self.blob, &mut bridge).map(|()| bridge.into_inner())
        };
        store.run_blocking("blob-send", send).await
    }
}

impl Images {
    /// Describes the contents of an imported image, or of any image if a copy is requested.
    pub async fn describe(&self, name: &str) -> Result<v1::ImageContent, Error> {
        if let Some(original) = name.strip_prefix(COPY_PREFIX) {
            return self.describe_for_copy(&original.parse()?).await;
        }
        let (record, guard) = self.find_imported(&name.parse()?)?;
        let store = self.clone();
        let describe = move || {
            let _guard = guard;
            store.image_content(&record, &mut Vec::new())
        };
        self.run_blocking("image-describe", describe).await
    }

    /// Opens a blob for sending. It must belong to the snapshot or imported image that the request
    /// names.
    pub async fn open_outgoing(&self, call: &v1::SendBlobCall) -> Result<OutgoingBlob, Error> {
        let content = if call.snapshot_uid.is_empty() {
            self.describe(&call.image).await?
        } else {
            let digest = super::snapshots::snapshot_digest(&call.snapshot_uid);
            let snapshot = self.index().get(&digest).and_then(|record| record.snapshot.clone());
            snapshot
                .ok_or_else(|| Error::Snapshot("the node has no copy of the snapshot".to_owned()))?
                .content
        };
        let mut matching = blobs_of(&content).filter(|(blob, _)| blob.digest == call.digest);
        let blob =
            matching.find_map(|(blob, is_file)| self.locate(&blob.digest.parse().ok()?, is_file));
        Ok(OutgoingBlob {
            store: self.clone(),
            blob: blob.ok_or_else(|| Error::damaged(&call.digest))?,
        })
    }

    /// Takes the lock that is held while a snapshot is captured or fetched.
    pub async fn lock_snapshot(&self, uid: &str) -> tokio::sync::OwnedMutexGuard<()> {
        self.transfer_lock(&super::snapshots::snapshot_digest(uid)).lock_owned().await
    }

    /// Returns the snapshot, fetching it from other nodes unless it is present.
    pub async fn fetch_snapshot(
        &self,
        resolved: &v1::ResolvedImage,
        peers: &dyn Peers,
    ) -> Result<ImageGuard, Error> {
        let uid = resolved.snapshot_uid.clone();
        let digest = super::snapshots::snapshot_digest(&uid);
        let present = || {
            let is_allowed =
                self.index().get(&digest).is_some_and(|record| self.is_allowed(record));
            self.snapshot(&uid).filter(|_| is_allowed)
        };
        if let Some((guard, _)) = present() {
            return Ok(guard);
        }
        let _guard = self.lock_snapshot(&uid).await;
        if let Some((guard, _)) = present() {
            return Ok(guard);
        }
        let _used = self.uses().acquire([digest.clone()]);
        let content = resolved.content.clone().unwrap_or_default();
        let blobs = self.fetch_blobs(&content, &resolved.nodes, peers).await?;
        let store = self.clone();
        let replaces_damaged = self.index().get(&digest).is_some();
        self.run_blocking("snapshot-put", move || store.put_snapshot(&uid, &content, &blobs))
            .await?;
        if replaces_damaged {
            self.remove_unused_layers().await;
        }
        self.hold(&digest).ok_or_else(|| Error::NotFound(digest.to_string()))
    }

    /// Copies an image that was imported on other nodes. It counts as imported on this node too.
    pub async fn fetch_imported(
        &self,
        name: &Reference,
        resolved: &v1::ResolvedImage,
        peers: &dyn Peers,
    ) -> Result<ImageGuard, Error> {
        let content = resolved.content.clone().unwrap_or_default();
        check_architecture(&content)?;
        let digest = parse_digest(&content.digest)?;
        let _guard = self.transfer_lock(&digest).lock_owned().await;
        let _used = self.uses().acquire([digest.clone()]);
        let existing = self.index().get(&digest).cloned();
        let is_replaced = |record: &Record| {
            matches!(record.lazy, Some(Subject::Imported { .. })) && !self.is_allowed(record)
        };
        let existing = existing.filter(|record| !is_replaced(record));
        let mut blobs = Vec::new();
        let record = match existing {
            Some(record) if record.is_imported() => record,
            // A manifest digest reported by another node cannot be verified, so it must not change
            // a local image or grant access to it.
            Some(_) => return Err(Error::NeverPulled(name.clone())),
            None => {
                let layers = v1::ImageContent { files: Vec::new(), ..content };
                blobs.extend(self.fetch_blobs(&layers, &resolved.nodes, peers).await?);
                self.new_record(digest.clone(), &layers, &blobs)?
            }
        };
        let names = resolved_names(name, &digest).into();
        self.put(Record { names, source: Source::Import, ..record }).await?;
        self.hold(&digest).ok_or_else(|| Error::NotFound(name.to_string()))
    }

    /// Writes the bytes of a blob, and fails afterwards if they do not match its digest. Blocks.
    pub(super) fn write_verified(
        &self,
        blob: &LocatedBlob,
        writer: &mut impl Write,
    ) -> Result<(), Error> {
        let digest = &blob.archive.digest;
        let damaged = || {
            tracing::warn!(%digest, "blob is corrupt; it will be fetched again if another node has a copy");
            self.layers().mark_damaged(&blob.name);
            Error::damaged(digest.as_str())
        };
        // A temporary lack of descriptors or memory does not mean that the blob is damaged.
        let read_error = |error: io::Error| match rustix::io::Errno::from_io_error(&error) {
            Some(
                rustix::io::Errno::MFILE | rustix::io::Errno::NFILE | rustix::io::Errno::NOMEM,
            ) => Error::io("read a blob in", &self.settings().dir)(error),
            _ => damaged(),
        };
        self.start_completion(&blob.name);
        let source = self.layers().read(&blob.name, blob.archive.is_file).map_err(read_error)?;
        let mut source = Hashing::new(source, digest);
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        while source
            .by_ref()
            .take(CHUNK_BYTES as u64)
            .read_to_end(&mut chunk)
            .map_err(read_error)?
            > 0
        {
            writer.write_all(&chunk).map_err(Error::io("copy a blob of", &self.settings().dir))?;
            chunk.clear();
        }
        if source.finish(digest).map_err(read_error)? == *digest { Ok(()) } else { Err(damaged()) }
    }

    pub(super) fn find_imported(&self, name: &Reference) -> Result<(Record, ImageGuard), Error> {
        let entry = self.find_any(name).filter(|(record, _)| record.is_imported());
        entry.ok_or_else(|| Error::NotFound(name.to_string()))
    }

    /// Returns the lock that lets pods waiting for the same image fetch it only once.
    pub(super) fn transfer_lock(&self, digest: &Digest) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.transfers.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(digest).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(digest.clone(), Arc::downgrade(&lock));
        lock
    }

    /// Fetches the layers and then the files, each from the first node that delivers it.
    pub(super) async fn fetch_blobs(
        &self,
        content: &v1::ImageContent,
        nodes: &[String],
        peers: &dyn Peers,
    ) -> Result<Vec<LocatedBlob>, Error> {
        let blobs: Vec<_> = blobs_of(content).collect();
        let mut fetched = Vec::new();
        for (blob, is_file) in blobs {
            let digest = parse_digest(&blob.digest)?;
            let is_public = blob.base && content.private_base.is_empty();
            let spec = BlobSpec { digest, bytes: snapshots::blob_bytes(blob), is_file, is_public };
            match self.fetch_blob(&spec, nodes, peers).await {
                Ok(located) => fetched.push(located),
                Err(error @ Error::DiskFull(_)) => {
                    drop(fetched);
                    self.remove_unused_layers().await;
                    return Err(error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(fetched)
    }

    async fn fetch_blob(
        &self,
        spec: &BlobSpec,
        nodes: &[String],
        peers: &dyn Peers,
    ) -> Result<LocatedBlob, Error> {
        let digest = &spec.digest;
        // Lock per blob, since snapshots of one pod share layers.
        let _guard = self
            .transfer_lock(&super::digest::compute(digest.as_str().as_bytes()))
            .lock_owned()
            .await;
        if let Some(located) = self.locate(digest, spec.is_file) {
            return Ok(located);
        }
        // Files are mostly holes, so they get their room as they are written.
        self.make_room(if spec.is_file { 0 } else { spec.bytes }).await?;
        let mut problems = Vec::new();
        for node in nodes {
            let problem = match peers.open(node, digest.as_str()).await {
                Ok(source) => match self.receive(spec.clone(), source).await {
                    Ok(located) => return Ok(located),
                    Err(Error::DigestMismatch { .. } | Error::Malformed { .. }) => {
                        "the received data is damaged or incomplete".to_owned()
                    }
                    Err(error @ Error::Io { .. }) => error.to_string(),
                    Err(error) => return Err(error),
                },
                Err(problem) => problem.to_string(),
            };
            problems.push(format!("node {node}: {problem}"));
        }
        if problems.is_empty() {
            problems.push("no other node has it".to_owned());
        }
        Err(Error::Snapshot(format!(
            "cannot fetch the blob {digest} ({}): restore a node that has an intact copy, or take a new snapshot",
            problems.join("; ")
        )))
    }

    async fn receive(&self, spec: BlobSpec, source: Incoming) -> Result<LocatedBlob, Error> {
        let _permit = self.unpacking().await?;
        let store = self.clone();
        let source = SyncIoBridge::new(source).take(spec.bytes);
        let receive = move || {
            let BlobSpec { digest, is_file, is_public, .. } = spec;
            let (name, _used) = store.reserve_name(&digest, is_file, is_public)?;
            let subject = || format!("the blob {digest}");
            if is_file {
                let source = DiskGuardReader::new(source, store.ledger(), &store.settings().dir);
                let staged = store.layers().stage_file()?;
                staged.write_file(source).map_err(Error::io("write", &store.settings().dir))?;
                let actual = staged.seal()?.digest;
                if actual != digest {
                    return Err(Error::DigestMismatch {
                        component: subject(),
                        expected: digest,
                        found: actual,
                    });
                }
                store.layers().commit_staged(&name, &staged)?;
            } else {
                let budget = Budget::without_holes(store.options().unpacked_bytes_max);
                store.layers().add_as(&name, &digest, source, budget)?;
            }
            let located = store.locate(&digest, is_file);
            located.ok_or_else(|| Error::malformed(subject(), "it cannot be read back"))
        };
        self.run_blocking("blob-receive", receive).await
    }
}

/// A blob to fetch.
#[derive(Clone)]
struct BlobSpec {
    digest: Digest,
    bytes: u64,
    is_file: bool,
    /// Whether pulls may find it.
    is_public: bool,
}

/// Returns this machine's architecture, as in OCI images.
pub fn host_architecture() -> String {
    Platform::host().architecture
}

/// Rejects content that was created for another CPU architecture.
pub fn check_architecture(content: &v1::ImageContent) -> Result<(), Error> {
    let source_arch = &content.architecture;
    let host = host_architecture();
    if *source_arch == host {
        return Ok(());
    }
    Err(Error::Snapshot(format!(
        "the image was created on {source_arch}, but this node is {host}: select a node of that architecture with nodeSelector"
    )))
}

/// Lists the layers and then the files, each with whether it is a file.
fn blobs_of(content: &v1::ImageContent) -> impl Iterator<Item = (&v1::StoredBlob, bool)> {
    content
        .layers
        .iter()
        .map(|layer| (layer, false))
        .chain(content.files.iter().map(|file| (file, true)))
}

fn parse_digest(digest: &str) -> Result<Digest, Error> {
    digest.parse().map_err(|error| Error::malformed("a digest of the image", error))
}
