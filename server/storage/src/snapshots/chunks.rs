//! The format of StorageSnapshots, which is packs of chunks: how they are captured on a node, into
//! the bucket or for a move, and how they are read back.

use std::{collections::HashSet, sync::Arc};

use boss_bucket::{Outage, Repository};
use boss_chunks::{BlobId, Index};
use boss_client::tunnel::frame_bytes;
use boss_proto::{
    claims::pending_restore,
    lifetime::timestamp,
    object::Resource,
    quantity::Bytes,
    storage_snapshots::{self, Location, Phase},
    v1::{
        CaptureStorageCall, CapturedStorage, ReceiveChangesCall, SendChangesCall, StorageSnapshot,
        StorageSnapshotStatus, StorageSource, storage_call::Body,
    },
};
use boss_raft_state::Record;
use boss_server_controller::Leader;
use boss_server_objects::snapshots::lookup::Snapshot;
use boss_server_registry::bucket::data_keys;
use boss_server_sessions::{
    Sessions,
    storage_snapshots::{StorageError, storage_key},
};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::io::AsyncWriteExt;

use super::{
    Round,
    capture::charge,
    jobs::{Captured, JobResult, Outcome},
};

/// The number of blobs of one snapshot that are written to the bucket at once.
const CONCURRENT_PUTS: usize = 2;
/// The number of blobs whose existence is checked at once.
const CONCURRENT_HEADS: usize = 16;

/// Returns the uid of a StorageSnapshot's source.
pub(super) fn source_uid(record: &Record) -> Option<&str> {
    Some(&StorageSnapshot::from_object(&record.object)?.spec.as_ref()?.source_uid)
}

/// Returns the node on which the snapshot can be captured now.
pub(super) fn source_node(
    round: &Round<'_>,
    snapshot: &Snapshot<'_>,
) -> Result<String, StorageError> {
    let key = snapshot.source_key();
    let source = round.view.get(&key).filter(|source| !source.is_terminating());
    let Some(source) =
        source.filter(|source| source_uid(snapshot.record) == Some(&source.metadata().uid))
    else {
        return Err(StorageError::new(
            "SourceGone",
            format!("{key} was deleted before it was captured"),
        ));
    };
    let Some(node) = source.assigned_node().map(|node| node.to_string()) else {
        return Err(StorageError::new(
            "SourceUnavailable",
            format!("{key} is on no node: start a pod first"),
        ));
    };
    if source.claim().and_then(pending_restore).is_some() {
        let message = format!("{key} is still being restored: see `bossctl describe pvc`");
        return Err(StorageError::transient(StorageError::UNREACHABLE, message));
    }
    for needed in [&*node].into_iter().chain(storage_snapshots::target_node(snapshot.object)) {
        if !round.is_ready(needed) {
            return Err(StorageError::unreachable(needed, "it is not Ready"));
        }
    }
    Ok(node)
}

/// Returns the call that captures a stored snapshot, without its key, and the uid of its parent.
pub(super) fn capture_call(
    round: &Round<'_>,
    snapshot: &Snapshot<'_>,
    bytes_max: Option<u64>,
) -> (CaptureStorageCall, String) {
    let mut earlier = round.snapshots.iter().rev().filter_map(|(record, _)| Snapshot::new(record));
    let parent =
        earlier.find(|other| other.phase() == Phase::Ready && other.may_share_chunks(snapshot));
    let parent_status = parent.and_then(|parent| parent.object.status.as_ref());
    let call = CaptureStorageCall {
        source: Some(storage_snapshots::source(snapshot.object)),
        key: None,
        parent_digest: parent_status.map(|status| status.digest.clone()).unwrap_or_default(),
        to_bucket: snapshot.is_in_bucket(),
        bytes_max,
        files_only: storage_snapshots::is_scheduled(snapshot.object),
    };
    (call, parent.map_or("", |parent| parent.uid()).to_owned())
}

/// Records the result of the capture on `node`.
pub(super) fn record_capture(
    snapshot: &mut StorageSnapshot,
    node: &str,
    captured: &CapturedStorage,
    parent_uid: &str,
    quota_left: &mut Option<u64>,
) -> Result<(), StorageError> {
    let target = storage_snapshots::target_node(snapshot);
    if target.is_none() {
        let own_bytes = if parent_uid.is_empty() { captured.bytes } else { captured.new_bytes };
        charge(quota_left, own_bytes.min(captured.bytes))?;
    }
    let (phase, node) = match (target, Location::of(snapshot)) {
        (Some(target), _) => (Phase::Ready, Some(target)),
        (None, Location::Bucket) => (Phase::Ready, None),
        (None, Location::Peers) => (Phase::Pending, Some(node)),
    };
    snapshot.status = Some(StorageSnapshotStatus {
        phase: phase.to_string(),
        captured_at: Some(timestamp(captured.captured_at_ms)),
        size: Bytes(captured.bytes).to_string(),
        uploaded: Bytes(captured.new_bytes).to_string(),
        memory: captured.memory,
        nodes: node.into_iter().map(str::to_owned).collect(),
        digest: captured.digest.clone(),
        parent_uid: parent_uid.to_owned(),
        ..StorageSnapshotStatus::default()
    });
    Ok(())
}

/// A capture on the source's node.
pub(super) struct Capture {
    pub(super) sessions: Arc<Sessions>,
    pub(super) namespace: String,
    pub(super) uid: String,
    pub(super) node: String,
    pub(super) outage: Outage,
}

impl Capture {
    /// Captures a snapshot that is stored on peers or in the bucket. `call` has no key yet.
    pub(super) async fn run(
        self,
        leader: Leader,
        mut call: CaptureStorageCall,
        mut parent_uid: String,
    ) -> JobResult {
        let storage = self.sessions.storage();
        let bucket = call.to_bucket.then(|| storage.bucket()).transpose()?;
        let repository =
            bucket.map(|bucket| bucket.waiting_out(&self.outage).namespace(&self.namespace));
        let data_key = data_keys::ensure(&leader, storage, &self.namespace).await;
        call.key = Some(storage_key(
            &data_key.map_err(|message| StorageError::new("NoDataKey", message))?,
        ));
        let Some(repository) = repository else {
            let response =
                self.sessions.storage_call(&self.node, &self.uid, Body::Capture(call)).await?;
            return Ok(Outcome::Captured(Captured::Chunks(
                self.checked(response.captured)?,
                parent_uid,
            )));
        };
        loop {
            let (captured, uploaded) = self.upload(&repository, call.clone()).await?;
            match self.reference(&repository, &captured.digest, &uploaded).await {
                // The parent has lost a blob, so this snapshot must not depend on it.
                Err(error) if error.is_data_loss() && !call.parent_digest.is_empty() => {
                    call.parent_digest.clear();
                    parent_uid.clear();
                }
                result => {
                    return Ok(result
                        .map(|()| Outcome::Captured(Captured::Chunks(captured, parent_uid)))?);
                }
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
                return Ok(Outcome::Captured(Captured::Chunks(
                    self.checked(response.captured)?,
                    String::new(),
                )));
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

/// Reads the blobs of a snapshot from the bucket, except those in `intact`, and adds them to it.
pub(super) async fn read_back(
    repository: &Repository,
    snapshot: &StorageSnapshot,
    intact: &mut HashSet<String>,
) -> Result<(), boss_bucket::Error> {
    let index =
        read_index(repository, snapshot.status.as_ref().map_or("", |status| &status.digest))
            .await?;
    for name in
        [index.manifest, index.packs].concat().iter().map(BlobId::to_string).collect::<Vec<_>>()
    {
        if !intact.contains(&name) {
            read_blob(repository, &name).await?;
            intact.insert(name);
        }
    }
    Ok(())
}

/// Reads a blob from the bucket, and compares it with its name.
async fn read_blob(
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

async fn read_index(repository: &Repository, digest: &str) -> Result<Index, boss_bucket::Error> {
    let blob = read_blob(repository, digest).await?;
    Index::decode(&blob).map_err(|error| boss_bucket::Error::Other(error.to_string()))
}
