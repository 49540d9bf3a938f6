//! The `boss.v1.StorageBlobs` methods of the blob service, which give agents the StorageSnapshots
//! that they store or have to restore.

use std::time::Duration;

use boss_chunks::BlobId;
use boss_proto::{
    claims::pending_restore,
    ids::NodeName,
    key::Key,
    kind::Kind,
    object::Resource,
    storage_snapshots::{self, Location},
    v1::{
        self, StorageSnapshot, StorageSnapshotName, storage_blobs_server::StorageBlobs,
        storage_call::Body,
    },
};
use boss_raft_state::View;
use boss_server_access::{auth::Identity, error::Error};
use bytes::Bytes;
use futures_util::stream::BoxStream;
use tonic::{Request, Response, Status};

use super::{BlobsService, review};
use crate::{
    snapshots::{ready_first, split_blob},
    storage_snapshots::storage_key,
};

/// The time that a node has to send a blob, before the next one is asked.
const NODE_TIMEOUT: Duration = Duration::from_secs(60);

impl BlobsService {
    /// Fetches a blob. No error is `Unavailable`, which would hide the reason behind retries.
    async fn fetch(
        &self,
        view: &View,
        snapshot: &StorageSnapshot,
        id: BlobId,
    ) -> Result<Bytes, Error> {
        let metadata = snapshot.metadata.clone().unwrap_or_default();
        let _permit = self.permits.acquire().await;
        let mut cause = "no node has a copy".to_owned();
        if Location::of(snapshot) == Location::Bucket {
            let read = async {
                let repository = self.sessions.storage().bucket()?.namespace(&metadata.namespace);
                repository.get(&id.to_string()).await
            };
            match read.await {
                Ok(blob) if BlobId::of(&blob) == id => return Ok(blob),
                Ok(_) => {
                    cause = format!("blob {id} in the bucket is corrupt: restore another snapshot")
                }
                Err(error) => cause = error.to_string(),
            }
        }
        let nodes = snapshot.status.as_ref().map(|status| status.nodes.clone());
        for node in &ready_first(view, nodes.unwrap_or_default()) {
            let call = self.sessions.storage_call(node, &metadata.uid, Body::Read(id.to_string()));
            match tokio::time::timeout(NODE_TIMEOUT, Box::pin(call)).await {
                Ok(Ok(response)) if BlobId::of(&response.data) == id => return Ok(response.data),
                Ok(Err(error)) => {
                    cause = format!("{error}; restore a node that has a copy, or another snapshot")
                }
                Ok(Ok(_)) | Err(_) => {
                    cause = format!("node {node} did not send blob {id}: try again")
                }
            }
        }
        Err(Error::Precondition(format!("cannot read StorageSnapshot {}: {cause}", metadata.name)))
    }
}

#[boss_service::grpc_service]
impl StorageBlobs for BlobsService {
    type ReadStream = BoxStream<'static, Result<v1::BlobChunk, Status>>;
    type ReadRangesStream = Self::ReadStream;

    async fn index(
        &self,
        request: Request<v1::ImageIndexRequest>,
    ) -> Result<Response<v1::ResolvedImageIndex>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        Ok(Response::new(self.image_index(&identity, request.into_inner()).await?))
    }

    async fn read_ranges(
        &self,
        request: Request<v1::ReadRangesRequest>,
    ) -> Result<Response<Self::ReadRangesStream>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let data = self.relay_ranges(&identity, request.into_inner()).await?;
        Ok(Response::new(split_blob(data)))
    }

    async fn review_indexes(
        &self,
        request: Request<v1::SnapshotUids>,
    ) -> Result<Response<v1::SnapshotReview>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let (node, view) = self.calling_node(&identity).await?;
        Ok(Response::new(super::indexes::review(&view, &node, request.into_inner().uids)))
    }

    async fn resolve(
        &self,
        request: Request<StorageSnapshotName>,
    ) -> Result<Response<v1::ResolvedStorageSnapshot>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let name = request.into_inner();
        let (node, view) = self.calling_node(&identity).await?;
        let (snapshot, is_restored) = assigned_snapshot(&view, &node, &name)?;
        let needs_key = is_restored && storage_snapshots::target_node(snapshot).is_none();
        let data_key = needs_key.then(|| self.sessions.storage().data_key(&view, &name.namespace));
        let key = data_key.transpose().map_err(Error::Precondition)?.map(|key| storage_key(&key));
        let (server_id, server_address) = self.own_endpoint();
        Ok(Response::new(v1::ResolvedStorageSnapshot {
            snapshot: Some(snapshot.clone()),
            key,
            server_id,
            server_address,
        }))
    }

    async fn read(
        &self,
        request: Request<v1::ReadStorageBlobRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let v1::ReadStorageBlobRequest { snapshot, blob } = request.into_inner();
        let (node, view) = self.calling_node(&identity).await?;
        let (snapshot, _) = assigned_snapshot(&view, &node, &snapshot.unwrap_or_default())?;
        let id = blob.parse().map_err(|_| Error::invalid("blob", "is not a hash", ""))?;
        Ok(Response::new(split_blob(self.fetch(&view, snapshot, id).await?)))
    }

    async fn review(
        &self,
        request: Request<v1::SnapshotUids>,
    ) -> Result<Response<v1::SnapshotReview>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let (node, view) = self.calling_node(&identity).await?;
        Ok(Response::new(review(&view, &node, request.into_inner().uids)))
    }
}

/// Returns a snapshot that the node may read, and whether it has to restore it.
fn assigned_snapshot<'v>(
    view: &'v View,
    node: &NodeName,
    StorageSnapshotName { namespace, name }: &StorageSnapshotName,
) -> Result<(&'v StorageSnapshot, bool), Error> {
    let record = view.get(&Key::new(Kind::StorageSnapshot, &**namespace, &**name));
    let snapshot = record.and_then(|record| StorageSnapshot::from_object(&record.object));
    let mut pods = view.pods_on_node(node).filter(|pod| pod.key.namespace == *namespace);
    let mut claims = view.list(Kind::PersistentVolumeClaim, Some(namespace));
    let is_restored = !name.is_empty()
        && (pods.any(|record| {
            let status = record.pod().and_then(|pod| pod.status.as_ref());
            status.is_some_and(|status| status.restored_from == *name)
        }) || claims.any(|record| {
            record.assigned_node().as_ref() == Some(node)
                && record
                    .claim()
                    .and_then(pending_restore)
                    .is_some_and(|origin| origin.snapshot_name == *name)
        }));
    if !is_restored && !snapshot.is_some_and(|snapshot| is_stored_on(snapshot, node)) {
        return Err(Error::Forbidden(format!(
            "StorageSnapshot {name} is not assigned to node {node}"
        )));
    }
    let snapshot = snapshot.ok_or_else(|| {
        Error::NotFound(format!("StorageSnapshot {name} was deleted: restore another snapshot"))
    })?;
    match storage_snapshots::obstacle(snapshot) {
        Some(obstacle) if !is_stored_on(snapshot, node) => Err(Error::Precondition(obstacle)),
        Some(_) | None => Ok((snapshot, is_restored)),
    }
}

fn is_stored_on(snapshot: &StorageSnapshot, node: &NodeName) -> bool {
    let mut nodes =
        snapshot.status.iter().flat_map(|status| status.nodes.iter().chain(&status.pending_nodes));
    nodes.any(|other| other == node.as_str())
}

#[cfg(test)]
mod tests {
    use boss_proto::{
        manifest,
        raft::v1::{UpdateStatus, operation::Action},
    };
    use boss_server_fixtures::{registry_of, view_after};

    use super::*;

    const OBJECTS: [&str; 3] = [
        "kind: Namespace\nmetadata: {name: a}",
        "kind: StorageSnapshot\nmetadata: {name: s, namespace: a, uid: s}\n\
         status: {phase: Ready, nodes: [holds], pendingNodes: [copies]}",
        "kind: PersistentVolumeClaim\nmetadata: {name: c, namespace: a, uid: c}\n\
         status: {nodeName: restores, restoredFrom: {snapshotName: s, pending: true}}",
    ];

    #[test]
    fn a_node_reads_only_its_snapshots_and_gets_the_key_only_for_a_restore() {
        let object = |text: &str| {
            manifest::from_yaml(&format!("apiVersion: boss.dev/v1\n{text}")).unwrap().remove(0)
        };
        let objects = OBJECTS.map(object);
        let mut view = registry_of(objects.to_vec());
        for object in objects.into_iter().skip(1) {
            view = view_after(&view, Action::UpdateStatus(UpdateStatus { object: Some(object) }));
        }
        for (node, namespace, expected) in [
            ("holds", "a", Some(false)),
            ("copies", "a", Some(false)),
            ("restores", "a", Some(true)),
            ("restores", "b", None),
            ("other", "a", None),
        ] {
            let name =
                StorageSnapshotName { namespace: namespace.to_owned(), name: "s".to_owned() };
            let result = assigned_snapshot(&view, &NodeName::new(node), &name);
            assert!(matches!(result, Ok(_) | Err(Error::Forbidden(_))), "{node}");
            assert_eq!(result.ok().map(|(_, is_restored)| is_restored), expected, "{node}");
        }
        let reviewed =
            review(&view, &NodeName::new("other"), vec!["s".to_owned(), "gone".to_owned()]);
        assert_eq!([reviewed.deleted, reviewed.unassigned], [["gone"], ["s"]]);
    }
}
