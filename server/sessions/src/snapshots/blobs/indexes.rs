//! The methods of the blob service for content that nodes load on demand.

use boss_base::constant_time;
use boss_chunks::{BLOB_BYTES_MAX, BlobId, PREFETCH_LABEL};
use boss_proto::{
    ids::NodeName,
    image::Digest,
    image_indexes::{Origin, PREFETCH_LIST_BYTES_MAX, RANGES_MAX},
    key::Key,
    kind::Kind,
    object::Resource,
    storage_snapshots::{self, Location},
    v1::{self, image_content_call::Body, image_index_request::Action},
};
use boss_raft_state::View;
use boss_server_access::{auth::Identity, error::Error};
use boss_server_objects::{
    SYSTEM_NAMESPACE,
    image_indexes::{self, access, object_name},
};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use ring::hmac;

use super::BlobsService;
use crate::storage_snapshots::storage_key;

/// The concurrent requests to the bucket for one read.
const BUCKET_READS: usize = 16;
/// overlayfs stacks no more.
const LAYERS_MAX: usize = 500;

impl BlobsService {
    pub(super) async fn image_index(
        &self,
        identity: &Identity,
        request: v1::ImageIndexRequest,
    ) -> Result<v1::ResolvedImageIndex, Error> {
        let (node, mut view) = self.calling_node(identity).await?;
        let image = request.image.clone().unwrap_or_default();
        let action = request.action();
        validate(&request)?;
        if action == Action::StorePrefetchList {
            self.store_prefetch_list(&view, &image, request).await?;
            return Ok(v1::ResolvedImageIndex::default());
        }
        if action == Action::ListUsers {
            let users = access::started_users(&view, &node, &image);
            return Ok(v1::ResolvedImageIndex { users, ..Default::default() });
        }
        let mut spec =
            self.authorized_index(&view, &node, &image, action, &request.access_token)?;
        let user = access::user(&view, &node, &image);
        let pod = user.as_ref().filter(|key| key.kind == Kind::Pod);
        let resolved = v1::ResolvedImageIndex {
            pod_name: pod.map(|key| key.name.clone()).unwrap_or_default(),
            pod_namespace: user.as_ref().map(|key| key.namespace.clone()).unwrap_or_default(),
            ..Default::default()
        };
        if spec.image.is_none() && action == Action::Lookup {
            return Ok(resolved);
        }
        let is_volume = Origin::of(&image) == Some(Origin::StorageSnapshot);
        let mut peers = Vec::new();
        if action == Action::Lookup {
            peers =
                self.sessions.peer_grants(spec.image.as_ref().unwrap_or(&image), &spec.nodes).await;
        } else if !is_volume {
            let scope = user.as_ref().and_then(|key| access::scope(&view, &image, &key.namespace));
            let update = v1::ImageIndexUpdate {
                request: Some(request),
                node_name: node.to_string(),
                scope: scope.unwrap_or(spec.scope),
                prepared: false,
            };
            spec = self.sessions.update_image_index(update).await?;
            // The first update creates the data key.
            (_, view) = self.calling_node(identity).await?;
        }
        let namespace = if is_volume { &image.namespace } else { SYSTEM_NAMESPACE };
        let data_key = self.sessions.storage().data_key(&view, namespace);
        let data_key = data_key.map_err(Error::Precondition)?;
        let (key, access_token) = if is_volume {
            (storage_key(&data_key), Bytes::new())
        } else {
            (scope_key(&data_key, &spec.scope), access_token(&data_key, &node, &image))
        };
        let (server_id, server_address) = self.own_endpoint();
        Ok(v1::ResolvedImageIndex {
            is_indexer: spec.indexer == node.as_str(),
            spec: Some(spec),
            key: Some(key),
            peers,
            server_id,
            server_address,
            access_token,
            ..resolved
        })
    }

    pub(super) async fn relay_ranges(
        &self,
        identity: &Identity,
        request: v1::ReadRangesRequest,
    ) -> Result<Bytes, Error> {
        let (node, view) = self.calling_node(identity).await?;
        let (image, ranges) =
            (request.image.unwrap_or_default(), request.ranges.unwrap_or_default());
        let spec =
            self.authorized_index(&view, &node, &image, Action::Lookup, &request.access_token)?;
        drop(view);
        let length = |range: &v1::BlobRange| match range.length {
            0 => BLOB_BYTES_MAX,
            length => length as usize,
        };
        if ranges.ranges.len() > RANGES_MAX
            || ranges.ranges.iter().map(length).sum::<usize>() > BLOB_BYTES_MAX
            || ranges.ranges.iter().any(|range| range.blob.parse::<BlobId>().is_err())
        {
            return Err(Error::invalid("ranges", "are invalid or too large", "read less at once"));
        }
        let _permit = self.permits.acquire().await;
        if spec.nodes.contains(&request.node_name) {
            let read = Some(Body::Read(ranges));
            return Ok(self
                .sessions
                .image_content_call(&request.node_name, &image, read)
                .await?
                .data);
        }
        if !spec.in_bucket {
            return Err(Error::NotFound(format!("the source no longer has {}", image.name)));
        }
        let bucket = self.sessions.storage().bucket()?;
        let is_volume = Origin::of(&image) == Some(Origin::StorageSnapshot);
        let repository =
            &if is_volume { bucket.namespace(&image.namespace) } else { bucket.images() };
        let read = |v1::BlobRange { blob, offset, length }| {
            let name = if is_volume { blob } else { object_name(&spec, blob) };
            let range = u64::from(offset)..u64::from(offset) + u64::from(length);
            async move {
                match length {
                    0 => repository.get(&name).await,
                    _ => repository.get_range(&name, range).await,
                }
            }
        };
        let parts: Vec<Bytes> =
            stream::iter(ranges.ranges).map(read).buffered(BUCKET_READS).try_collect().await?;
        Ok(parts.concat().into())
    }

    /// Returns the index of an image on which the node may take this action.
    fn authorized_index(
        &self,
        view: &View,
        node: &NodeName,
        image: &v1::IndexedImage,
        action: Action,
        token: &[u8],
    ) -> Result<v1::ImageIndexSpec, Error> {
        let spec = image_indexes::current(view, image, self.sessions.deps.clock.unix_millis());
        let has_token = || {
            let data_key = self.sessions.storage().data_key(view, SYSTEM_NAMESPACE);
            data_key.is_ok_and(|key| constant_time::equal(token, &access_token(&key, node, image)))
        };
        let is_allowed = (action == Action::Lookup && (access::is_public(image) || has_token()))
            || is_assigned(&spec, node)
            || access::user(view, node, image).is_some();
        if !is_allowed {
            return Err(Error::Forbidden(format!("no pod of node {node} uses {}", image.name)));
        }
        match Origin::of(image) {
            Some(Origin::StorageSnapshot) => volume_index(view, image),
            _ => Ok(spec),
        }
    }

    /// The pod may be gone by now, so the node proves its access with the key that seals the list.
    async fn store_prefetch_list(
        &self,
        view: &View,
        image: &v1::IndexedImage,
        request: v1::ImageIndexRequest,
    ) -> Result<(), Error> {
        let record = view.get(&image_indexes::key(image));
        let Some(spec) = record.and_then(|record| image_indexes::spec(record)) else {
            return Ok(());
        };
        let data_key = self.sessions.storage().data_key(view, SYSTEM_NAMESPACE);
        let key = scope_key(&data_key.map_err(Error::Precondition)?, &spec.scope);
        let blob = &request.prefetch_list;
        if boss_chunks::Key::for_images(&key.secret).open(PREFETCH_LABEL, blob.to_vec()).is_none() {
            return Err(Error::Forbidden(format!(
                "the node does not have the key of {}",
                image.name
            )));
        }
        if spec.in_bucket {
            let name = object_name(spec, BlobId::of(blob));
            self.sessions.storage().bucket()?.images().put(&name, blob.clone()).await?;
        }
        for node in &spec.nodes {
            let body = Some(Body::StorePrefetchList(blob.clone()));
            self.sessions.image_content_call(node, image, body).await?;
        }
        let update = v1::ImageIndexUpdate { request: Some(request), ..Default::default() };
        self.sessions.update_image_index(update).await.map(drop)
    }
}

/// Returns the names of the ImageIndexes that the node need not store.
pub(super) fn review(view: &View, node: &NodeName, mut names: Vec<String>) -> v1::SnapshotReview {
    names.retain(|name| {
        let record = view.get(&Key::cluster(Kind::ImageIndex, &**name));
        !record
            .and_then(|record| image_indexes::spec(record))
            .is_some_and(|spec| is_assigned(spec, node))
    });
    v1::SnapshotReview { deleted: names, ..Default::default() }
}

fn is_assigned(spec: &v1::ImageIndexSpec, node: &NodeName) -> bool {
    spec.nodes.iter().chain([&spec.indexer]).any(|other| other == node.as_str())
}

/// Describes a StorageSnapshot as an image with one layer. Without an id, any uid matches.
fn volume_index(view: &View, image: &v1::IndexedImage) -> Result<v1::ImageIndexSpec, Error> {
    let key = Key::new(Kind::StorageSnapshot, &*image.namespace, &*image.name);
    let not_found =
        || Error::NotFound(format!("{key} does not exist: see `bossctl get storagesnapshots`"));
    let record = view.get(&key).filter(|record| image.id.is_empty() || record.has_uid(&image.id));
    let record = record.ok_or_else(not_found)?;
    let snapshot = v1::StorageSnapshot::from_object(&record.object).ok_or_else(not_found)?;
    if !storage_snapshots::source(snapshot).is_claim
        || storage_snapshots::target_node(snapshot).is_some()
    {
        let message = format!("{key} cannot be mounted: use the snapshot of a claim");
        return Err(Error::Precondition(message));
    }
    if let Some(obstacle) = storage_snapshots::obstacle(snapshot) {
        return Err(Error::Precondition(obstacle));
    }
    let v1::StorageSnapshotStatus { digest, size, nodes, .. } =
        snapshot.status.clone().unwrap_or_default();
    Ok(v1::ImageIndexSpec {
        image: Some(v1::IndexedImage { id: record.metadata().uid.clone(), ..image.clone() }),
        layers: vec![v1::IndexedLayer { digest: format!("sha256:{digest}"), index: digest, size }],
        nodes,
        in_bucket: Location::of(snapshot) == Location::Bucket,
        ..Default::default()
    })
}

fn validate(request: &v1::ImageIndexRequest) -> Result<(), Error> {
    let is_valid = |layer: &v1::IndexedLayer| {
        layer.digest.parse::<Digest>().is_ok() && layer.index.parse::<BlobId>().is_ok()
    };
    if request.layers.len() > LAYERS_MAX || !request.layers.iter().all(is_valid) {
        return Err(Error::invalid("layers", "are invalid or too many", ""));
    }
    if request.prefetch_list.len() > PREFETCH_LIST_BYTES_MAX {
        return Err(Error::invalid("prefetchList", "is too long", ""));
    }
    Ok(())
}

fn scope_key(data_key: &[u8], scope: &str) -> v1::StorageKey {
    v1::StorageKey { secret: derive(data_key, &format!("boss image indexes {scope}")) }
}

/// The token does not expire: the node could have copied the whole image when it got the token.
fn access_token(data_key: &[u8], node: &NodeName, image: &v1::IndexedImage) -> Bytes {
    derive(data_key, &format!("boss image access {} {node}", image_indexes::key(image).name))
}

fn derive(data_key: &[u8], label: &str) -> Bytes {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, data_key), label.as_bytes());
    tag.as_ref().to_vec().into()
}
