//! The blob service, which relays snapshots of both kinds and imported images between nodes, and
//! from the bucket. A node may fetch the snapshots assigned to it and the images that its pods name,
//! but nothing by digest alone. Stores nothing.

mod copies;
mod indexes;
mod storage;

use std::{collections::HashSet, sync::Arc};

use boss_proto::{
    ids::NodeName,
    image::{COPY_PREFIX, Reference},
    image_indexes::Origin,
    key::Key,
    kind::Kind,
    object::Resource,
    snapshots::{self, Phase},
    v1::{self, blobs_server::Blobs, snapshot_call::Body},
};
use boss_raft_state::View;
use boss_server_access::{auth::Identity, error::Error};
use boss_server_objects::{
    builds::{self, may_run_build},
    image_indexes,
    nodes::is_ready,
    scan,
    snapshots::Placement,
    uses,
};
use boss_server_registry::reads::{Consistency, Reads};
use futures_util::stream::BoxStream;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::{blob_chunks, ready_first, usable_snapshot};
use crate::{Sessions, bucket_images};

/// The maximum number of source nodes tried for an imported image.
const SOURCES_MAX: usize = 3;

/// The maximum number of blobs of StorageSnapshots that a server fetches at once. Each is held in
/// memory.
const READS_MAX: usize = 16;

/// The gRPC services `boss.v1.Blobs` and `boss.v1.StorageBlobs`.
#[derive(Clone)]
pub struct BlobsService {
    sessions: Arc<Sessions>,
    reads: Reads,
    permits: Arc<Semaphore>,
}

impl BlobsService {
    /// Creates the service, which reads from `reads` and reaches agents through `sessions`.
    #[must_use]
    pub fn new(sessions: Arc<Sessions>, reads: Reads) -> Self {
        Self { sessions, reads, permits: Arc::new(Semaphore::new(READS_MAX)) }
    }

    /// The id and the address at which an agent opens a connection to this server.
    fn own_endpoint(&self) -> (u64, String) {
        let id = self.sessions.deps.server_id;
        let own = self.sessions.deps.handle.members().into_iter().find(|member| member.id == id);
        (id.0, own.map(|member| member.api).unwrap_or_default())
    }

    async fn calling_node(&self, identity: &Identity) -> Result<(NodeName, View), Error> {
        let forbidden = || Error::Forbidden("only node agents may copy blobs".to_owned());
        let node = identity.node().ok_or_else(forbidden)?.clone();
        Ok((node, self.reads.at(Consistency::Linearizable).await?))
    }
}

#[boss_service::grpc_service]
impl Blobs for BlobsService {
    type ReadStream = BoxStream<'static, Result<v1::BlobChunk, Status>>;

    async fn resolve(
        &self,
        request: Request<v1::ResolveImageRequest>,
    ) -> Result<Response<v1::ResolvedImage>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let v1::ResolveImageRequest { namespace, image } = request.into_inner();
        let (node, view) = self.calling_node(&identity).await?;
        let mut resolved = resolve_image(&view, &node, &namespace, &image)?;
        drop(view);
        while let (None, Some(source)) = (&resolved.content, resolved.nodes.first()) {
            let call = Body::Describe(image.clone());
            match self.sessions.snapshot_rpc(&identity.uid, source, call).await {
                Ok((response, _)) => resolved.content = Some(response.content.unwrap_or_default()),
                Err(_) if resolved.nodes.len() > 1 => drop(resolved.nodes.remove(0)),
                Err(error) => return Err(Error::Precondition(error.to_string()).into()),
            }
        }
        (resolved.server_id, resolved.server_address) = self.own_endpoint();
        Ok(Response::new(resolved))
    }

    async fn read(
        &self,
        request: Request<v1::ReadBlobRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let v1::ReadBlobRequest { namespace, image, node_name, digest } = request.into_inner();
        let (node, view) = self.calling_node(&identity).await?;
        let v1::ResolvedImage { snapshot_uid, nodes, .. } =
            resolve_image(&view, &node, &namespace, &image)?;
        if !nodes.contains(&node_name) {
            return Err(Error::NotFound(format!("the source node no longer has {image}")).into());
        }
        if node_name == bucket_images::SOURCE {
            let chunks = self.sessions.bucket_chunks(&view, &namespace, &snapshot_uid, &digest);
            return Ok(Response::new(chunks.await?));
        }
        let call = Body::Send(v1::SendBlobCall { snapshot_uid, image, digest });
        let result = self.sessions.snapshot_rpc(&identity.uid, &node_name, call).await;
        let (_, frames) = result.map_err(Error::from)?;
        Ok(Response::new(blob_chunks(frames)))
    }

    async fn review(
        &self,
        request: Request<v1::SnapshotUids>,
    ) -> Result<Response<v1::SnapshotReview>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let (node, view) = self.calling_node(&identity).await?;
        Ok(Response::new(review(&view, &node, request.into_inner().uids)))
    }

    async fn list_image_uses(
        &self,
        request: Request<v1::ListImageUsesRequest>,
    ) -> Result<Response<v1::ImageUseList>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let (node, view) = self.calling_node(&identity).await?;
        let mut list = v1::ImageUseList::default();
        if request.get_ref().indexes {
            list.indexes = scan::scan(&view, || uses::image_indexes(&view, &node));
        } else {
            list.items = scan::scan(&view, || uses::images(&view, &node));
        }
        Ok(Response::new(list))
    }
}

/// Resolves an image name for this node, and finds the other nodes that have it. For an imported
/// image the content is left empty.
fn resolve_image(
    view: &View,
    node: &NodeName,
    namespace: &str,
    image: &str,
) -> Result<v1::ResolvedImage, Error> {
    if let Some(original) = image.strip_prefix(COPY_PREFIX) {
        return copies::resolve(view, node, namespace, original);
    }
    let forbidden = || Error::Forbidden(format!("{image} is not assigned to node {node}"));
    let Some(name) = snapshots::name_of(image) else {
        let reference = image.parse::<Reference>().map_err(|_| forbidden())?;
        if !has_pod(view, node, namespace, |name| {
            name.parse::<Reference>().is_ok_and(|other| other == reference)
        }) && !may_run_build(view, node.as_str(), namespace)
        {
            return Err(forbidden());
        }
        let nodes = nodes_with_imported_image(view, node, &reference);
        if nodes.is_empty() {
            return Err(Error::NotFound(format!("{image} was imported on no node")));
        }
        return Ok(v1::ResolvedImage { nodes, ..v1::ResolvedImage::default() });
    };
    let key = Key::new(Kind::PodSnapshot, namespace, name);
    let snapshot = view.get(&key).and_then(|record| v1::PodSnapshot::from_object(&record.object));
    let is_assigned = snapshot.is_some_and(|snapshot| is_assigned(snapshot, node));
    if !is_assigned
        && !has_pod(view, node, namespace, |name| name == image)
        && !builds::is_step_input(view, node.as_str(), namespace, image)
    {
        return Err(forbidden());
    }
    if let Some(entry) = view.get(&Key::new(Kind::BuildCacheEntry, namespace, name))
        && let Some(spec) = builds::entry_spec(entry).filter(|spec| spec.content.is_some())
    {
        return Ok(v1::ResolvedImage {
            snapshot_uid: entry.metadata().uid.clone(),
            content: spec.content.clone(),
            nodes: Vec::from_iter(
                (spec.node_name != node.as_str()).then(|| spec.node_name.clone()),
            ),
            ..v1::ResolvedImage::default()
        });
    }
    let (snapshot_uid, status) = usable_snapshot(view, &key)?;
    let others = status.nodes.iter().filter(|other| *other != node.as_str()).cloned().collect();
    let content = status.content.clone();
    let mut nodes = ready_first(view, others);
    if status.in_bucket {
        // The bucket responds sooner than a node that is down.
        nodes.retain(|name| {
            let node = view.get(&Key::cluster(Kind::Node, &**name));
            node.and_then(|record| record.node()).is_some_and(is_ready)
        });
        nodes.push(bucket_images::SOURCE.to_owned());
    }
    let spec = view
        .get(&key)
        .and_then(|record| v1::PodSnapshot::from_object(&record.object)?.spec.as_ref());
    let image_keys = spec.map(|spec| spec.image_keys.clone()).unwrap_or_default();
    let indexed = v1::IndexedImage {
        origin: Origin::PodSnapshot.to_string(),
        name: name.to_owned(),
        id: snapshot_uid.clone(),
        namespace: namespace.to_owned(),
        private: false,
    };
    // Most snapshots of pods are used once, so only built images are indexed without a request.
    let is_built = spec.is_some_and(|spec| spec.pod_name.is_empty());
    Ok(v1::ResolvedImage {
        is_indexable: is_built || view.get(&image_indexes::key(&indexed)).is_some(),
        snapshot_uid,
        content,
        nodes,
        image_keys,
        ..v1::ResolvedImage::default()
    })
}

fn is_assigned(snapshot: &v1::PodSnapshot, node: &NodeName) -> bool {
    let mut nodes =
        snapshot.status.iter().flat_map(|status| status.nodes.iter().chain(&status.pending_nodes));
    nodes.any(|other| other == node.as_str())
}

/// Whether a pod bound to the node uses a matching image.
fn has_pod(view: &View, node: &NodeName, namespace: &str, is_match: impl Fn(&str) -> bool) -> bool {
    let pods = view.pods_on_node(node).filter(|record| record.key.namespace == namespace);
    let specs = pods.filter_map(|record| record.pod()?.spec.as_ref());
    specs.flat_map(boss_proto::references::images).any(is_match)
}

/// Returns the other Ready nodes that report an imported image of this name. If their digests
/// differ, the first node's wins.
pub(super) fn nodes_with_imported_image(
    view: &View,
    requester: &NodeName,
    name: &Reference,
) -> Vec<String> {
    let full = name.digest().map_or_else(|| name.clone(), |digest| name.at(digest.clone()));
    let full = full.to_string();
    let others = view.list(Kind::Node, None).filter(|record| record.key.name != requester.as_str());
    let holders = others.filter_map(|record| {
        let images = &record.node().filter(|node| is_ready(node))?.status.as_ref()?.images;
        let image = images.iter().find(|image| image.imported && image.names.contains(&full))?;
        Some((&record.key.name, &image.digest))
    });
    let holders: Vec<_> = holders.collect();
    let matching = holders.iter().filter(|(_, digest)| *digest == holders[0].1);
    matching.map(|(node, _)| (*node).clone()).take(SOURCES_MAX).collect()
}

fn review(view: &View, node: &NodeName, uids: Vec<String>) -> v1::SnapshotReview {
    let mut deleted: HashSet<String> = uids.into_iter().collect();
    let mut review = v1::SnapshotReview::default();
    let kinds = [Kind::PodSnapshot, Kind::StorageSnapshot, Kind::BuildCacheEntry];
    for record in kinds.into_iter().flat_map(|kind| view.list(kind, None)) {
        let Some(uid) = deleted.take(&record.metadata().uid) else { continue };
        review.namespaces.insert(uid.clone(), record.key.namespace.clone());
        if let Some(entry) = builds::entry_spec(record) {
            match entry.node_name == node.as_str() {
                _ if builds::is_pending(entry) => {}
                true => review.build_steps.push(uid),
                false => review.unassigned.push(uid),
            }
            continue;
        }
        let placement = Placement::of(&record.object);
        // Keep unassigned copies while the snapshot is under-replicated. Such a copy may be the
        // only one left, for example if a status restored from a backup lists nodes that no longer
        // exist.
        let is_surplus = placement.reason.is_empty() && !placement.lists(node.as_str());
        match placement.phase() {
            Phase::Failed => drop(deleted.insert(uid)),
            Phase::Ready if is_surplus => review.unassigned.push(uid),
            Phase::Pending | Phase::Captured | Phase::Ready | Phase::Lost => {}
        }
    }
    v1::SnapshotReview { deleted: deleted.into_iter().collect(), ..review }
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
        "kind: PodSnapshot\nmetadata: {name: s, namespace: a, uid: s}\n\
         status: {phase: Ready, nodes: [holds], pendingNodes: [copies]}",
        "kind: Node\nmetadata: {name: holds, uid: holds}\nstatus: {conditions: [{type: Ready, status: 'True'}], \
         images: [{names: ['docker.io/library/app:1'], imported: true}, {names: ['docker.io/library/pulled:1']}]}",
    ];

    #[test]
    fn a_node_without_pods_gets_only_the_snapshots_that_are_assigned_to_it() {
        let object = |text: &str| {
            manifest::from_yaml(&format!("apiVersion: boss.dev/v1\n{text}")).unwrap().remove(0)
        };
        let objects = OBJECTS.map(object);
        let mut view = registry_of(objects.to_vec());
        for object in objects.into_iter().skip(1) {
            view = view_after(&view, Action::UpdateStatus(UpdateStatus { object: Some(object) }));
        }
        let [holder_node, pending_node, other] = ["holds", "copies", "other"].map(NodeName::new);
        assert_eq!(
            resolve_image(&view, &pending_node, "a", "snapshot.boss.dev/s").unwrap().nodes,
            ["holds"]
        );
        for (node, namespace, image) in [
            (&other, "a", "snapshot.boss.dev/s"),
            (&pending_node, "b", "snapshot.boss.dev/s"),
            (&pending_node, "a", "app:1"),
        ] {
            assert!(
                matches!(resolve_image(&view, node, namespace, image), Err(Error::Forbidden(_))),
                "{image}"
            );
        }
        assert_eq!(nodes_with_imported_image(&view, &other, &"app:1".parse().unwrap()), ["holds"]);
        assert!(nodes_with_imported_image(&view, &other, &"pulled:1".parse().unwrap()).is_empty());

        let reviewed = review(&view, &other, vec!["s".to_owned(), "gone".to_owned()]);
        assert_eq!([reviewed.deleted, reviewed.unassigned], [["gone"], ["s"]]);
        let namespaces = [("s".to_owned(), "a".to_owned())].into();
        assert_eq!(
            review(&view, &holder_node, vec!["s".to_owned()]),
            v1::SnapshotReview { namespaces, ..v1::SnapshotReview::default() }
        );
    }
}
