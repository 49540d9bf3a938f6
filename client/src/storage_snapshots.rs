//! Moves a claim to another node, and carries the agents' queries about StorageSnapshots.

use std::time::Duration;

use boss_proto::{
    claims::{MOVE_ERROR, MOVE_TO, pending_restore},
    v1::{self, PersistentVolumeClaim, storage_blobs_client::StorageBlobsClient},
};

use crate::{Client, Error, error::Detail};

/// How often a moving claim is read.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Client {
    /// Moves the files of a claim to the node `to`, or to any other, and returns the new node. The
    /// move completes once no pod uses the claim, and goes on if this call is cancelled.
    pub async fn move_claim(
        &self,
        namespace: &str,
        name: &str,
        to: Option<&str>,
    ) -> Result<String, Error> {
        let claims = self.api::<PersistentVolumeClaim>(namespace);
        let source = loop {
            let mut claim = claims.get(name).await?;
            let source = claim.status.clone().unwrap_or_default().node_name;
            if source.is_empty() {
                return Err(Error::Precondition(Detail::new(format!(
                    "claim {name} is on no node: its first pod decides"
                ))));
            }
            if to == Some(&source) {
                return Ok(source);
            }
            let annotations = &mut claim.metadata.get_or_insert_default().annotations;
            if to.is_none() && annotations.contains_key(MOVE_TO) {
                break source;
            }
            annotations.remove(MOVE_ERROR);
            annotations.insert(MOVE_TO.to_owned(), to.unwrap_or_default().to_owned());
            match claims.update(claim).await {
                Err(Error::Conflict { .. }) => {}
                updated => break updated.map(|_| source)?,
            }
        };
        loop {
            let claim = claims.get(name).await?;
            let node = claim.status.clone().unwrap_or_default().node_name;
            let annotations = claim.metadata.clone().unwrap_or_default().annotations;
            if !annotations.contains_key(MOVE_TO) {
                if node == source {
                    let cause = annotations
                        .get(MOVE_ERROR)
                        .map_or("the move was cancelled", String::as_str);
                    return Err(Error::Precondition(Detail::new(cause)));
                }
                if pending_restore(&claim).is_none() {
                    return Ok(node);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Describes a snapshot that is assigned to this node. For agents.
    #[doc(hidden)]
    pub async fn resolve_storage_snapshot(
        &self,
        name: v1::StorageSnapshotName,
    ) -> Result<v1::ResolvedStorageSnapshot, Error> {
        let send = |channel, request| async move {
            StorageBlobsClient::new(channel).resolve(request).await
        };
        self.unary(name, send).await
    }

    /// Reads or changes the index of an image. For agents.
    #[doc(hidden)]
    pub async fn image_index(
        &self,
        request: v1::ImageIndexRequest,
    ) -> Result<v1::ResolvedImageIndex, Error> {
        let send =
            |channel, request| async move { StorageBlobsClient::new(channel).index(request).await };
        self.unary(request, send).await
    }

    /// Returns which of these ImageIndexes the node no longer needs to store. For agents.
    #[doc(hidden)]
    pub async fn review_image_indexes(&self, names: Vec<String>) -> Result<Vec<String>, Error> {
        let send = |channel, request| async move {
            StorageBlobsClient::new(channel).review_indexes(request).await
        };
        Ok(self.unary(v1::SnapshotUids { uids: names }, send).await?.deleted)
    }

    /// Returns which of these snapshots the node no longer needs. For agents.
    #[doc(hidden)]
    pub async fn review_storage_snapshots(
        &self,
        uids: Vec<String>,
    ) -> Result<v1::SnapshotReview, Error> {
        let send = |channel, request| async move {
            StorageBlobsClient::new(channel).review(request).await
        };
        self.unary(v1::SnapshotUids { uids }, send).await
    }
}
