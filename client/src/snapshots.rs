//! Pod snapshot RPCs outside the registry: pushes, verification, and the agents' blob queries.

use std::time::Duration;

use boss_proto::v1::{self, blobs_client::BlobsClient, pod_snapshots_client::PodSnapshotsClient};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};

use crate::{Client, Deadlines, Error};

/// The timeout of a push, which responds only when all layers are uploaded.
const PUSH_TIMEOUT: Duration = Duration::from_secs(3600);

impl Client {
    /// Makes a node push a snapshot to a registry as an OCI image, and returns the digest of its
    /// manifest.
    pub async fn push_snapshot(&self, request: v1::PushSnapshotRequest) -> Result<String, Error> {
        let send =
            |channel, request| async move { PodSnapshotsClient::new(channel).push(request).await };
        let deadlines =
            Deadlines { attempt: PUSH_TIMEOUT, overall: PUSH_TIMEOUT, ..self.deadlines() };
        Ok(self.with_deadlines(deadlines).unary(request, send).await?.digest)
    }

    /// Streams one layer of a snapshot as a tar archive. The caller must verify its digest.
    pub async fn read_snapshot_layer(
        &self,
        request: v1::ReadLayerRequest,
    ) -> Result<BoxStream<'static, Result<Bytes, Error>>, Error> {
        let send = |channel, request| async move {
            PodSnapshotsClient::new(channel).read_layer(request).await
        };
        let chunks: tonic::Streaming<v1::BlobChunk> = self.open_stream(request, send).await?;
        Ok(chunks.map_ok(|chunk| chunk.data).map_err(|status| Error::from_status(&status)).boxed())
    }

    /// Fails unless some node currently has all files of the snapshot.
    pub async fn verify_snapshot(&self, namespace: &str, name: &str) -> Result<(), Error> {
        let request =
            v1::VerifySnapshotRequest { namespace: namespace.to_owned(), name: name.to_owned() };
        let send = |channel, request| async move {
            PodSnapshotsClient::new(channel).verify(request).await
        };
        // The server waits for unresponsive nodes, so one attempt gets the whole deadline.
        let deadlines = Deadlines { attempt: self.deadlines().overall, ..self.deadlines() };
        self.with_deadlines(deadlines).unary(request, send).await.map(drop)
    }

    /// Returns the blobs of a snapshot or an imported image, and the nodes that have them. For
    /// agents.
    #[doc(hidden)]
    pub async fn resolve_image(
        &self,
        request: v1::ResolveImageRequest,
    ) -> Result<v1::ResolvedImage, Error> {
        let send =
            |channel, request| async move { BlobsClient::new(channel).resolve(request).await };
        self.unary(request, send).await
    }

    /// Lists the images that pods need although no container holds them. For agents.
    #[doc(hidden)]
    pub async fn image_uses(&self) -> Result<Vec<v1::ImageUse>, Error> {
        let send = |channel, request| async move {
            BlobsClient::new(channel).list_image_uses(request).await
        };
        Ok(self.unary(v1::ListImageUsesRequest::default(), send).await?.items)
    }

    /// Lists the ImageIndexes that only this node stores, and that pods elsewhere may read. For agents.
    #[doc(hidden)]
    pub async fn image_indexes_in_use(&self) -> Result<Vec<String>, Error> {
        let send = |channel, request| async move {
            BlobsClient::new(channel).list_image_uses(request).await
        };
        Ok(self.unary(v1::ListImageUsesRequest { indexes: true }, send).await?.indexes)
    }

    /// Returns which of these snapshots the node no longer needs to store. For agents.
    #[doc(hidden)]
    pub async fn review_snapshots(&self, uids: Vec<String>) -> Result<v1::SnapshotReview, Error> {
        let send =
            |channel, request| async move { BlobsClient::new(channel).review(request).await };
        self.unary(v1::SnapshotUids { uids }, send).await
    }
}
