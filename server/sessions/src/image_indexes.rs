//! Writes ImageIndexes on behalf of nodes, and asks the nodes that store them for their blobs.

use std::{sync::Arc, time::Duration};

use boss_proto::{
    ids::Uid,
    object::Resource,
    v1::{self, image_content_call::Body, storage_call},
};
use boss_raft_state::{ApplyVersion, Outcome};
use boss_server_access::error::Error;
use boss_server_objects::{SYSTEM_NAMESPACE, image_indexes};
use boss_server_registry::{
    bucket::data_keys,
    leader::{Leader, Write},
};
use futures_util::future::join_all;

use super::Sessions;

/// How often the leader repeats an update after another write to the object.
const CONFLICTS_MAX: usize = 16;
/// A pod's start waits this long for a node that does not respond.
const GRANT_TIMEOUT: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(60);

impl Sessions {
    /// Has the leader apply an update, and returns the index as it is afterwards.
    pub(crate) async fn update_image_index(
        &self,
        update: v1::ImageIndexUpdate,
    ) -> Result<v1::ImageIndexSpec, Error> {
        if self.deps.handle.view().apply_version() < ApplyVersion::WITH_QUEUES {
            let message = "images cannot be indexed yet: finish the upgrade of the servers";
            return Err(Error::Precondition(message.to_owned()));
        }
        let leadership = *self.deps.handle.leadership().borrow();
        if leadership.is_self {
            return self.update_image_index_as_leader(&update).await;
        }
        let leader = leadership.leader.ok_or_else(no_leader)?;
        let mut peer = self.deps.peers.client(leader).map_err(|_| no_leader())?;
        Ok(peer.update_image_index(update).await.map_err(|_| no_leader())?.into_inner())
    }

    /// Applies an update. Fails unless this server is the leader.
    pub async fn update_image_index_as_leader(
        &self,
        update: &v1::ImageIndexUpdate,
    ) -> Result<v1::ImageIndexSpec, Error> {
        let term = self.leading_term().ok_or_else(no_leader)?;
        let leader = Leader::new(self.deps.handle.clone(), term, "image-indexes");
        let has_key = data_keys::ensure(&leader, self.storage(), SYSTEM_NAMESPACE).await;
        has_key.map_err(Error::Precondition)?;
        let image = update.request.as_ref().and_then(|request| request.image.clone());
        let image = image.unwrap_or_default();
        let key = image_indexes::key(&image);
        for _ in 0..CONFLICTS_MAX {
            let (view, now_ms) = (leader.view(), self.deps.clock.unix_millis());
            let before = image_indexes::current(&view, &image, now_ms);
            let mut spec = before.clone();
            image_indexes::apply(&mut spec, update, now_ms);
            if spec == before {
                return Ok(spec);
            }
            let object = |metadata| {
                let spec = Some(spec.clone());
                v1::ImageIndex { metadata: Some(metadata), spec, ..Default::default() }
                    .into_object()
            };
            let write = match view.get(&key) {
                Some(stored) => Write::update(stored, object(stored.metadata().clone())),
                None => Write::create(object(v1::ObjectMeta {
                    name: key.name.clone(),
                    uid: Uid::random().to_string(),
                    ..Default::default()
                })),
            };
            let outcomes = leader.write(vec![write]).await.map_err(|_| no_leader())?;
            if matches!(outcomes[..], [Outcome::Written { .. }]) {
                return Ok(spec);
            }
        }
        Err(no_leader())
    }

    /// Returns a grant from each of the nodes that responds and still has the image.
    pub(super) async fn peer_grants(
        self: &Arc<Self>,
        image: &v1::IndexedImage,
        nodes: &[String],
    ) -> Vec<v1::PeerGrant> {
        let ask = |node_name: String| async move {
            let call = self.image_content_call(&node_name, image, None);
            let response = tokio::time::timeout(GRANT_TIMEOUT, call).await.ok()?.ok()?;
            Some(v1::PeerGrant { node_name, ..response.grant? })
        };
        join_all(nodes.iter().cloned().map(ask)).await.into_iter().flatten().collect()
    }

    /// Asks a node about the content of an indexed image.
    pub async fn image_content_call(
        self: &Arc<Self>,
        node: &str,
        image: &v1::IndexedImage,
        body: Option<Body>,
    ) -> Result<v1::StorageAnswer, Error> {
        let call = v1::ImageContentCall { image: Some(image.clone()), body };
        let call = Box::pin(self.storage_call(node, "", storage_call::Body::ImageContent(call)));
        match tokio::time::timeout(READ_TIMEOUT, call).await {
            Ok(result) => result.map_err(|error| Error::Precondition(error.message)),
            Err(_) => Err(Error::Precondition(format!("node {node} did not respond"))),
        }
    }
}

fn no_leader() -> Error {
    Error::Unavailable("the leader did not update the image's index; try again".to_owned())
}
