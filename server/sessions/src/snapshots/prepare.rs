//! Has a node index an image, for `Images.Prepare`, or take over the index of a cordoned node.

use std::{sync::Arc, time::Duration};

use boss_proto::{
    builds,
    ids::NodeName,
    image::Reference,
    image_indexes::{BEING_INDEXED, Origin, UNSUITABLE_NODE, name},
    key::Key,
    kind::Kind,
    object::Resource,
    snapshots,
    v1::{self, image_index_request::Action, snapshot_call::Body},
};
use boss_raft_state::{View, rbac::Attributes};
use boss_server_access::{auth::Identity, error::Error};
use boss_server_admission::authorize;
use boss_server_objects::{image_indexes::access, nodes::is_ready};

use super::{CallError, blobs::nodes_with_imported_image, ready_first, usable_snapshot};
use crate::Sessions;

/// How often a request checks whether another node has finished indexing its image.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Sessions {
    pub(crate) async fn prepare_image(
        self: &Arc<Self>,
        identity: &Identity,
        view: View,
        request: v1::PrepareImageRequest,
    ) -> Result<v1::PreparedImage, Error> {
        let node = Key::cluster(Kind::Node, &*request.node_name);
        let attributes = Attributes::for_object("create", &node).with_subresource("images");
        authorize(&view, identity, &attributes)?;
        let (image, mut nodes) = locate(&view, identity, &request)?;
        if !node.name.is_empty() {
            view.get(&node).ok_or_else(|| Error::NotFound(format!("{node} does not exist")))?;
            nodes = vec![node.name.clone()];
        }
        drop(view);
        let call = v1::PrepareCall { image: Some(image), request: Some(request), is_move: false };
        let mut problem = "no node is Ready: see `bossctl get nodes`".to_owned();
        // In a fixed order, since images share content only on the same node.
        for node in nodes {
            match self.prepare_on(&identity.uid, &node, call.clone()).await {
                Err(Error::NodeRefused(message)) => problem = format!("node {node}: {message}"),
                result => return result,
            }
        }
        Err(Error::Precondition(problem))
    }

    /// Fails with `NodeRefused` if another node should be tried.
    async fn prepare_on(
        self: &Arc<Self>,
        caller: &str,
        node: &str,
        call: v1::PrepareCall,
    ) -> Result<v1::PreparedImage, Error> {
        let mut image = call.image.clone().unwrap_or_default();
        if image.id.is_empty() {
            let response = self.prepare_call(caller, node, call.clone()).await?;
            image = response.image.unwrap_or_default();
        }
        let namespace = call.request.as_ref().map_or("", |request| &request.namespace);
        let scope = access::scope(&self.deps.handle.view(), &image, namespace)
            .ok_or_else(|| Error::NotFound(format!("namespace {namespace} does not exist")))?;
        let update = |action, layers| {
            let update = update_for(node, &image, action, layers);
            let scope = scope.clone();
            self.update_image_index(v1::ImageIndexUpdate { scope, prepared: true, ..update })
        };
        loop {
            let spec = update(Action::Lookup, Vec::new()).await?;
            if spec.in_bucket || !self.peer_grants(&image, &spec.nodes).await.is_empty() {
                return Ok(v1::PreparedImage {
                    name: name(&image),
                    size: spec.size,
                    unchanged: true,
                });
            }
            if spec.indexer.is_empty()
                && update(Action::Acquire, spec.layers).await?.indexer == node
            {
                let call = v1::PrepareCall { image: Some(image.clone()), ..call.clone() };
                let result = self.prepare_call(caller, node, call).await;
                // The lease belongs to the node, so concurrent requests share it.
                if !result.as_ref().is_ok_and(|response| response.reason == BEING_INDEXED) {
                    let spec = update(Action::Release, Vec::new()).await;
                    result?;
                    let size = spec?.size;
                    return Ok(v1::PreparedImage { name: name(&image), size, unchanged: false });
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Has the node copy an index from its current node, and replace it as the source. Does nothing
    /// if the index has changed, or is being replaced.
    pub async fn move_image_index(
        self: &Arc<Self>,
        spec: &v1::ImageIndexSpec,
        node: &str,
    ) -> Result<(), Error> {
        let image = spec.image.clone().unwrap_or_default();
        let update = |action| {
            let update = update_for(node, &image, action, spec.layers.clone());
            self.update_image_index(v1::ImageIndexUpdate { scope: spec.scope.clone(), ..update })
        };
        if update(Action::Acquire).await?.indexer != node {
            return Ok(());
        }
        let call = v1::PrepareCall { image: Some(image.clone()), request: None, is_move: true };
        let result = self.prepare_call("", node, call).await;
        if !result.as_ref().is_ok_and(|response| response.reason == BEING_INDEXED) {
            update(Action::Release).await?;
        }
        result.map(drop)
    }

    async fn prepare_call(
        self: &Arc<Self>,
        caller: &str,
        node: &str,
        call: v1::PrepareCall,
    ) -> Result<v1::SnapshotAnswer, Error> {
        let exchange = self.exchange(caller, node, Body::Prepare(call)).await;
        let (response, _) = exchange.map_err(|error| {
            let view = self.deps.handle.view();
            let stored = view.get(&Key::cluster(Kind::Node, node)).and_then(|record| record.node());
            match error {
                // The client retries while the agent reconnects. Another node would store the
                // common files again.
                CallError::Unreachable(message) if stored.is_some_and(is_ready) => {
                    Error::Unavailable(message)
                }
                error => Error::NodeRefused(error.to_string()),
            }
        })?;
        match &*response.reason {
            "" | BEING_INDEXED => Ok(response),
            // An agent that does not know the call responds with NodeError.
            UNSUITABLE_NODE | "NodeError" => Err(Error::NodeRefused(response.message)),
            _ => Err(Error::Precondition(response.message)),
        }
    }
}

/// Returns an update on behalf of a node.
fn update_for(
    node: &str,
    image: &v1::IndexedImage,
    action: Action,
    layers: Vec<v1::IndexedLayer>,
) -> v1::ImageIndexUpdate {
    let (action, image) = (action.into(), Some(image.clone()));
    let request = Some(v1::ImageIndexRequest { action, image, layers, ..Default::default() });
    v1::ImageIndexUpdate { request, node_name: node.to_owned(), ..Default::default() }
}

/// Returns what the name means to a pod of the namespace, and the nodes that can index it.
fn locate(
    view: &View,
    identity: &Identity,
    request: &v1::PrepareImageRequest,
) -> Result<(v1::IndexedImage, Vec<String>), Error> {
    let v1::PrepareImageRequest { image, namespace, .. } = request;
    let named = |origin: Origin, name: String| v1::IndexedImage {
        origin: origin.to_string(),
        name,
        ..Default::default()
    };
    let tag = builds::tag_name(image).and_then(|name| {
        let record = view.get(&Key::new(Kind::ImageTag, &**namespace, name))?;
        Some(v1::ImageTag::from_object(&record.object)?.spec.as_ref()?.snapshot_name.as_str())
    });
    if let Some(name) = tag.or_else(|| snapshots::name_of(image)) {
        let key = Key::new(Kind::PodSnapshot, &**namespace, name);
        authorize(view, identity, &Attributes::for_object("get", &key))?;
        let (id, status) = usable_snapshot(view, &key)?;
        if status.content.iter().any(|content| !content.files.is_empty()) {
            return Err(Error::invalid("image", "is a snapshot with memory", "use one without"));
        }
        let image = named(Origin::PodSnapshot, name.to_owned());
        let image = v1::IndexedImage { id, namespace: namespace.clone(), ..image };
        return Ok((image, ready_first(view, status.nodes.clone())));
    }
    let name = image.parse::<Reference>();
    let name = name.map_err(|problem| Error::invalid("image", problem.to_string(), ""))?;
    let importers = nodes_with_imported_image(view, &NodeName::new(""), &name);
    if !importers.is_empty() {
        return Ok((named(Origin::Import, name.to_string()), importers));
    }
    let nodes = view.list(Kind::Node, None).filter_map(|record| {
        let node = record.node().filter(|node| is_ready(node))?;
        Some((node.spec.as_ref().is_some_and(|spec| spec.unschedulable), record.key.name.clone()))
    });
    let mut nodes: Vec<_> = nodes.collect();
    nodes.sort();
    Ok((named(Origin::Registry, name.to_string()), nodes.into_iter().map(|node| node.1).collect()))
}
