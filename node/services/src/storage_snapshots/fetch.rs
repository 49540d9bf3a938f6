//! Fetches the blobs of a snapshot through a server: to store a copy, or to restore its files.

use std::{fs, path::Path, time::Duration};

use boss_base::files::{create_private_directory, sync_directory};
use boss_chunks::{BLOB_BYTES_MAX, BlobId, Index, Key};
use boss_client::Session;
use boss_node_host::volumes::snapshots::{Scratch, SnapshotStore};
use boss_proto::{
    ids::ServerId,
    quantity::Bytes,
    storage_snapshots,
    v1::{self, StorageSnapshotName, storage_blobs_client::StorageBlobsClient},
};
use futures_util::{StreamExt, TryStreamExt, future::BoxFuture, stream};
use tokio::{sync::OnceCell, time::timeout};
use tonic::transport::Channel;

use super::{Error, Locked, SCRATCH_DIR, StorageSnapshots};

/// The number of blobs that are fetched at once.
const CONCURRENT_READS: usize = 3;
/// The timeout for one blob. The server may have to try several nodes, or wait for the bucket.
const READ_TIMEOUT: Duration = Duration::from_secs(300);

/// A snapshot that a server provides.
struct Remote {
    name: StorageSnapshotName,
    resolved: v1::ResolvedStorageSnapshot,
    snapshot: v1::StorageSnapshot,
    session: Session,
    /// A dedicated connection, so that blobs delay neither heartbeats nor watches.
    channel: OnceCell<Channel>,
}

impl Remote {
    fn uid(&self) -> &str {
        self.snapshot.metadata.as_ref().map_or("", |metadata| &metadata.uid)
    }

    fn digest(&self) -> Result<BlobId, Error> {
        Ok(self.snapshot.status.as_ref().map_or("", |status| &status.digest).parse()?)
    }

    async fn read(&self, id: BlobId) -> Result<Vec<u8>, Error> {
        let address = self.resolved.server_address.parse().ok();
        let dial = || self.session.dial(ServerId(self.resolved.server_id), address.as_ref());
        let channel = self.channel.get_or_try_init(dial).await;
        let channel = channel.map_err(|error| Error::unavailable(error.to_string()))?.clone();
        let request = self.session.request(v1::ReadStorageBlobRequest {
            snapshot: Some(self.name.clone()),
            blob: id.to_string(),
        });
        let failed = |status: tonic::Status| Error::unavailable(status.message());
        let opened = StorageBlobsClient::new(channel).read(request).await;
        let mut chunks = opened.map_err(failed)?.into_inner();
        let mut blob = Vec::new();
        while blob.len() <= BLOB_BYTES_MAX
            && let Some(chunk) = chunks.message().await.map_err(failed)?
        {
            blob.extend_from_slice(&chunk.data);
        }
        Ok(blob)
    }
}

impl StorageSnapshots {
    /// Creates `dir` with the files of a snapshot, atomically and durably: one subdirectory for
    /// each of its roots. Does nothing if `dir` exists.
    pub fn restore<'a>(
        &'a self,
        namespace: &'a str,
        name: &'a str,
        dir: &'a Path,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.restore_if(namespace, name, None, dir))
    }

    /// Like [`Self::restore`], but fails unless the snapshot has the given uid.
    pub(crate) async fn restore_if(
        &self,
        namespace: &str,
        name: &str,
        uid: Option<&str>,
        dir: &Path,
    ) -> Result<(), Error> {
        if dir.exists() {
            return Ok(());
        }
        let name = StorageSnapshotName { namespace: namespace.to_owned(), name: name.to_owned() };
        let remote = self.resolve(name, uid).await?;
        if storage_snapshots::target_node(&remote.snapshot).is_some() {
            let source = storage_snapshots::source(&remote.snapshot);
            return self.take_staged(remote.uid().to_owned(), &source, dir).await;
        }
        let locked = self.open(remote.uid()).await?;
        let mut discarded = Vec::new();
        loop {
            match self.restore_stored(&locked, &remote, dir).await {
                // The local copy of a blob was corrupt. Another node, or the bucket, may have it.
                Err(Error::Files(boss_chunks::Error::Damaged(id))) if !discarded.contains(&id) => {
                    self.run_blocking(move |store| Ok(store.discard(id)?)).await?;
                    discarded.push(id);
                }
                result => return result,
            }
        }
    }

    async fn restore_stored(
        &self,
        locked: &Locked,
        remote: &Remote,
        destination: &Path,
    ) -> Result<(), Error> {
        let key = remote.resolved.key.as_ref().map(|key| Key::new(&key.secret));
        let key =
            key.ok_or_else(|| Error::unavailable("nothing on this node uses the snapshot"))?;
        let digest = remote.digest()?;
        // The manifest stays, so that the next snapshot of the restored files can be incremental.
        let index = self.fetch_manifest(locked, remote).await?;
        // The packs stay after an interrupted download, so that the next attempt resumes it.
        let scratch = locked.dir.join(SCRATCH_DIR);
        let prepare = move |store: &SnapshotStore, dir: &Path| {
            let scratch = dir.join(SCRATCH_DIR);
            create_private_directory(&scratch)?;
            let mut missing = [index.packs, index.manifest, vec![digest]].concat();
            missing.retain(|id| !store.link(&scratch, *id));
            Ok(missing)
        };
        let missing = self.run_locked(locked, prepare).await?;
        self.download(locked, remote, missing, Some(&scratch)).await?;
        let size = remote.snapshot.status.as_ref().map_or("", |status| &status.size);
        let Bytes(bytes) = size.parse().unwrap_or_default();
        self.store().ledger().ensure(destination, bytes).await?;
        let destination = destination.to_owned();
        self.run_locked(locked, move |store, _| {
            let scratch = Scratch(scratch);
            if destination.exists() {
                return Ok(());
            }
            create_atomically(&destination, |partial| {
                boss_chunks::restore(
                    &scratch.0,
                    &key,
                    digest,
                    partial,
                    store.ledger().room_in(partial),
                )
            })
        })
        .await
    }

    /// Fetches the blobs that the node lacks, and returns once its copy would survive a power cut.
    pub(super) async fn fetch_copy(
        &self,
        uid: &str,
        name: StorageSnapshotName,
    ) -> Result<(), Error> {
        let locked = self.open(uid).await?;
        if self.run_locked(&locked, |store, dir| Ok(store.state(dir)?.is_complete)).await? {
            return Ok(());
        }
        let remote = self.resolve(name, Some(uid)).await?;
        let digest = remote.digest()?;
        let index = self.fetch_manifest(&locked, &remote).await?;
        self.fetch_blobs(&locked, &remote, index.packs.clone()).await?;
        self.run_locked(&locked, move |store, dir| Ok(store.complete(dir, digest, &index)?)).await
    }

    async fn resolve(&self, name: StorageSnapshotName, uid: Option<&str>) -> Result<Remote, Error> {
        let mut resolved = self.client.resolve_storage_snapshot(name.clone()).await?;
        let snapshot = resolved.snapshot.take().unwrap_or_default();
        let session = self.client.session();
        let remote = Remote { name, resolved, snapshot, session, channel: OnceCell::new() };
        if uid.is_some_and(|uid| uid != remote.uid()) {
            let name = &remote.name.name;
            return Err(Error::unavailable(format!(
                "StorageSnapshot {name} was deleted, and another has its name: restore that into a new claim"
            )));
        }
        Ok(remote)
    }

    async fn fetch_manifest(&self, locked: &Locked, remote: &Remote) -> Result<Index, Error> {
        let digest = remote.digest()?;
        self.fetch_blobs(locked, remote, vec![digest]).await?;
        let index = self
            .run_locked(locked, move |store, dir| {
                let blob = store.read(dir, digest)?.ok_or(boss_chunks::Error::Damaged(digest))?;
                Ok(Index::decode(&blob)?)
            })
            .await?;
        self.fetch_blobs(locked, remote, index.manifest.clone()).await?;
        Ok(index)
    }

    /// Adds the blobs to the snapshot's directory.
    async fn fetch_blobs(
        &self,
        locked: &Locked,
        remote: &Remote,
        mut ids: Vec<BlobId>,
    ) -> Result<(), Error> {
        let find_missing = move |store: &SnapshotStore, dir: &Path| {
            ids.retain(|id| !store.link(dir, *id));
            Ok(ids)
        };
        let missing = self.run_locked(locked, find_missing).await?;
        self.download(locked, remote, missing, None).await
    }

    /// Downloads blobs into `scratch`, or else into the snapshot's directory.
    async fn download(
        &self,
        locked: &Locked,
        remote: &Remote,
        ids: Vec<BlobId>,
        scratch: Option<&Path>,
    ) -> Result<(), Error> {
        let download = |id: BlobId| async move {
            let read = timeout(READ_TIMEOUT, Box::pin(remote.read(id))).await;
            let blob =
                read.map_err(|_| Error::unavailable("the transfer of a blob has stalled"))??;
            let scratch = scratch.map(Path::to_owned);
            self.run_locked(locked, move |store, dir| {
                if BlobId::of(&blob) != id {
                    return Err(Error::unavailable(format!(
                        "blob {id} has arrived corrupt: try again"
                    )));
                }
                Ok(scratch.map_or_else(
                    || store.put(dir, id, &blob),
                    |scratch| store.put_temporary(&scratch, id, &blob),
                )?)
            })
            .await
        };
        stream::iter(ids).map(download).buffer_unordered(CONCURRENT_READS).try_collect().await
    }
}

/// Creates `destination` from a directory that `fill` writes and syncs.
pub(super) fn create_atomically(
    destination: &Path,
    fill: impl FnOnce(&Path) -> Result<(), boss_chunks::Error>,
) -> Result<(), Error> {
    let partial = Scratch::create(destination.with_added_extension("partial"))?;
    fill(&partial.0)?;
    fs::rename(&partial.0, destination)?;
    Ok(destination.parent().map_or(Ok(()), sync_directory)?)
}
