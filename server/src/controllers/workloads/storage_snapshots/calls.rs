//! The operations that the controller runs on nodes and on the bucket.

use std::{collections::HashSet, sync::Arc};

use boss_bucket::Repository;
use boss_chunks::{BlobId, Index};
use boss_client::tunnel::frame_bytes;
use boss_proto::v1::{
    CaptureStorageCall, CapturedStorage, ReceiveChangesCall, SendChangesCall, StorageSnapshotName,
    StorageSource, storage_call::Body,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::io::AsyncWriteExt;

use super::jobs::{Finding, JobResult, Outcome};
use crate::{
    controllers::{data_keys, leader::Leader},
    sessions::{
        Sessions,
        storage_snapshots::{StorageError, storage_key},
    },
};

/// The number of blobs of one snapshot that are written to the bucket at once.
const CONCURRENT_PUTS: usize = 2;
/// The number of blobs whose existence is checked at once.
const CONCURRENT_HEADS: usize = 16;

/// A capture on the source's node.
pub(super) struct Capture {
    pub(super) sessions: Arc<Sessions>,
    pub(super) namespace: String,
    pub(super) uid: String,
    pub(super) node: String,
}

impl Capture {
    /// Captures a snapshot that is stored on peers or in the bucket. `call` has no key yet.
    pub(super) async fn run(self, leader: Leader, mut call: CaptureStorageCall) -> JobResult {
        let storage = self.sessions.storage();
        let bucket = call.to_bucket.then(|| storage.bucket()).transpose()?;
        let repository = bucket.map(|bucket| bucket.namespace(&self.namespace));
        let data_key = Box::pin(data_keys::ensure(&leader, storage, &self.namespace)).await;
        call.key = Some(storage_key(
            &data_key.map_err(|message| StorageError::new("NoDataKey", message))?,
        ));
        let Some(repository) = repository else {
            let response =
                self.sessions.storage_call(&self.node, &self.uid, Body::Capture(call)).await?;
            return self.checked(response.captured).map(Outcome::Captured);
        };
        loop {
            let (captured, uploaded) = Box::pin(self.upload(&repository, call.clone())).await?;
            match Box::pin(self.reference(&repository, &captured.digest, &uploaded)).await {
                // The parent has lost a blob, so this snapshot must not depend on it.
                Err(error) if error.is_data_loss() && !call.parent_digest.is_empty() => {
                    call.parent_digest.clear()
                }
                result => return Ok(result.map(|()| Outcome::Captured(captured))?),
            }
        }
    }

    /// Writes the blobs that the node sends to the bucket, and also returns their names.
    async fn upload(
        &self,
        repository: &Repository,
        call: CaptureStorageCall,
    ) -> Result<(CapturedStorage, HashSet<BlobId>), StorageError> {
        let source =
            self.sessions.open_storage_call(&self.node, &self.uid, Body::Capture(call)).await?;
        let responses = stream::try_unfold(Some(source), |source| async move {
            let Some(mut source) = source else { return Ok::<_, StorageError>(None) };
            let response = source.next().await?;
            let rest = (!response.data.is_empty()).then_some(source);
            Ok(Some((response, rest)))
        });
        let puts = responses.map_ok(|response| {
            let repository = repository.clone();
            async move {
                let id = BlobId::of(&response.data);
                if !response.data.is_empty() {
                    repository.put(&id.to_string(), response.data).await?;
                }
                Ok::<_, StorageError>((id, response.captured))
            }
        });
        let mut puts = puts.try_buffered(CONCURRENT_PUTS).boxed();
        let mut uploaded = HashSet::new();
        let mut captured = None;
        while let Some((id, result)) = puts.try_next().await? {
            uploaded.insert(id);
            captured = result;
        }
        Ok((self.checked(captured)?, uploaded))
    }

    /// Protects the snapshot's blobs from collection, and checks that the reused ones still exist.
    async fn reference(
        &self,
        repository: &Repository,
        digest: &str,
        uploaded: &HashSet<BlobId>,
    ) -> Result<(), boss_bucket::Error> {
        let index = read_index(repository, digest).await?;
        let names = index.blobs().map(|id| id.to_string()).chain([digest.to_owned()]);
        repository.put_references(&self.uid, &names.collect::<Vec<_>>()).await?;
        let reused: Vec<_> = index.blobs().filter(|id| !uploaded.contains(id)).collect();
        let heads = stream::iter(reused).map(|id| {
            let repository = repository.clone();
            async move { repository.size(&id.to_string()).await.map(drop) }
        });
        heads.buffer_unordered(CONCURRENT_HEADS).try_collect().await
    }

    /// Relays the changes of the source to the staging directory on `target`.
    pub(super) async fn transfer(
        self,
        source: StorageSource,
        target: String,
        revision: u64,
    ) -> JobResult {
        let receive = ReceiveChangesCall { source: Some(source.clone()), revision };
        let mut receiver = self
            .sessions
            .open_storage_call(&target, &self.uid, Body::ReceiveChanges(receive))
            .await?;
        let staged_uid = receiver.next().await?.uids.pop().unwrap_or_default();
        let send = SendChangesCall { source: Some(source), staged_uid };
        let mut sender =
            self.sessions.open_storage_call(&self.node, &self.uid, Body::SendChanges(send)).await?;
        loop {
            let response = tokio::select! {
                response = sender.next() => response?,
                // The receiver responds early only if it has failed.
                early = receiver.next() => {
                    return Err(early.err().unwrap_or_else(|| StorageError::unreachable(&target, "it has stopped reading")));
                }
            };
            let is_last = response.data.is_empty();
            let written = receiver.input.write_all(&frame_bytes(response.data)).await;
            written.map_err(|error| StorageError::unreachable(&target, error))?;
            if is_last {
                receiver.next().await?;
                return self.checked(response.captured).map(Outcome::Captured);
            }
        }
    }

    fn checked(&self, captured: Option<CapturedStorage>) -> Result<CapturedStorage, StorageError> {
        let is_valid = |captured: &CapturedStorage| {
            captured.digest.is_empty() || captured.digest.parse::<BlobId>().is_ok()
        };
        captured.filter(is_valid).ok_or_else(|| {
            StorageError::new(
                "NodeError",
                format!("node {} sent no result: see its log", self.node),
            )
        })
    }
}

/// Has a node fetch its copy of a snapshot.
pub(super) async fn store(
    sessions: Arc<Sessions>,
    node: String,
    uid: String,
    name: StorageSnapshotName,
) -> JobResult {
    sessions.storage_call(&node, &uid, Body::Store(name)).await.map(|_| Outcome::Stored)
}

/// Makes a call whose response lists intact snapshots, and compares it with `uids`.
pub(super) async fn check(
    sessions: Arc<Sessions>,
    node: String,
    uids: Vec<String>,
    body: Body,
) -> JobResult {
    let intact: HashSet<_> =
        sessions.storage_call(&node, "", body).await?.uids.into_iter().collect();
    let finding = |uid: String| {
        let damage = (!intact.contains(&uid)).then(|| StorageError::new("NoCopyLeft", ""));
        Finding { uid, node: Some(node.clone()), damage }
    };
    Ok(Outcome::Checked(uids.into_iter().map(finding).collect()))
}

/// Reads a blob from the bucket, and compares it with its name.
pub(super) async fn read_blob(
    repository: &Repository,
    name: &str,
) -> Result<bytes::Bytes, boss_bucket::Error> {
    let blob = repository.get(name).await?;
    if BlobId::of(&blob).to_string() == name {
        Ok(blob)
    } else {
        Err(boss_bucket::Error::Corrupt(name.to_owned()))
    }
}

pub(super) async fn read_index(
    repository: &Repository,
    digest: &str,
) -> Result<Index, boss_bucket::Error> {
    let blob = read_blob(repository, digest).await?;
    Index::decode(&blob).map_err(|error| boss_bucket::Error::Other(error.to_string()))
}
