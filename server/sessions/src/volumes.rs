//! The `boss.v1.Volumes` service: lists, restores and purges the volumes that no claim uses. It
//! authorizes the caller for the namespace that a volume came from, and leaves the files to the
//! node's agent.

use std::{sync::Arc, time::Duration};

use boss_client::tunnel::quota::StreamHolder;
use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    streams,
    v1::{
        self, NodeVolumesQuery, ReleasedVolume, VolumeList, volumes_answer::Body as ResponseBody,
        volumes_server::Volumes, volumes_start::Body as StartBody,
    },
};
use boss_raft_state::{View, rbac::Attributes};
use boss_server_access::{audit::Subject, auth::Identity, error::Error};
use boss_server_admission::authorize;
use boss_server_registry::reads::{Consistency, Reads};
use futures_util::{StreamExt, stream};
use tonic::{Request, Response, Status};

use super::Sessions;

/// The number of nodes that one list queries concurrently.
const LIST_CONCURRENCY: usize = 32;
/// A node that takes longer to list its volumes counts as unavailable.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// The `boss.v1.Volumes` gRPC service.
#[derive(Clone)]
pub struct VolumesService {
    sessions: Arc<Sessions>,
    reads: Reads,
}

/// The context of one request: the caller, and the view against which it is authorized.
struct RequestContext {
    identity: Arc<Identity>,
    view: View,
    sessions: Arc<Sessions>,
}

impl VolumesService {
    pub(super) fn new(sessions: Arc<Sessions>, reads: Reads) -> Self {
        Self { sessions, reads }
    }

    async fn context(&self, identity: Arc<Identity>) -> Result<RequestContext, Error> {
        let view = self.reads.at(Consistency::Linearizable).await?;
        Ok(RequestContext { identity, view, sessions: Arc::clone(&self.sessions) })
    }
}

impl RequestContext {
    /// Authorizes a verb on the claims of a namespace, or of the whole cluster if `namespace` is
    /// empty.
    fn authorize(&self, verb: &str, namespace: &str) -> Result<(), Error> {
        let attributes = Attributes::for_collection(verb, Kind::PersistentVolumeClaim, namespace);
        Ok(authorize(&self.view, &self.identity, &attributes)?)
    }

    /// Returns the namespace whose permissions apply to the volume. It is empty unless its claim's
    /// namespace still exists with the same uid.
    fn namespace_of<'v>(&self, volume: &'v ReleasedVolume) -> &'v str {
        let namespace = self.view.get(&Key::cluster(Kind::Namespace, &*volume.namespace));
        let is_same = namespace.is_some_and(|record| record.metadata().uid == volume.namespace_uid);
        if is_same { &volume.namespace } else { "" }
    }

    fn may_list(&self, volume: &ReleasedVolume) -> bool {
        self.authorize("list", self.namespace_of(volume)).is_ok()
    }

    /// Finds a released volume. One that the caller may not list is also reported as missing.
    async fn find(&self, node: &str, id: &str) -> Result<ReleasedVolume, Status> {
        if id.is_empty() {
            return Err(Error::invalid("id", "is missing", "see `bossctl volume ls`").into());
        }
        let query = NodeVolumesQuery { id: id.to_owned(), ..NodeVolumesQuery::default() };
        let volumes = match self.view.get(&Key::cluster(Kind::Node, node)) {
            Some(_) => self.call_agent(node, StartBody::List(query)).await?,
            None => Vec::new(),
        };
        let matching = volumes.into_iter().find(|volume| volume.id == id && self.may_list(volume));
        matching.ok_or_else(|| {
            Error::NotFound(format!("node {node} has no released volume {id}")).into()
        })
    }

    async fn call_agent(&self, node: &str, body: StartBody) -> Result<Vec<ReleasedVolume>, Status> {
        let holder =
            StreamHolder { caller_uid: self.identity.uid.clone(), ..StreamHolder::default() };
        let start = v1::VolumesStart { body: Some(body) };
        let name = NodeName::new(node);
        let input = stream::empty().boxed();
        let mut responses =
            self.sessions.stream::<streams::Volumes>(&name, holder, &start, input).await?;
        let mut volumes = Vec::new();
        while let Some(response) = responses.next().await {
            match response?.body {
                Some(ResponseBody::Volume(volume)) => {
                    volumes.push(ReleasedVolume { node_name: node.to_owned(), ..volume });
                }
                Some(ResponseBody::Refusal(message)) => {
                    return Err(Error::Precondition(message).into());
                }
                None => {}
            }
        }
        Ok(volumes)
    }

    async fn list_node(
        &self,
        node: String,
        namespace: &str,
    ) -> Result<Vec<ReleasedVolume>, String> {
        let query = NodeVolumesQuery { namespace: namespace.to_owned(), id: String::new() };
        let listed =
            tokio::time::timeout(LIST_TIMEOUT, self.call_agent(&node, StartBody::List(query)))
                .await;
        listed.ok().and_then(Result::ok).ok_or(node)
    }
}

#[boss_service::grpc_service]
impl Volumes for VolumesService {
    async fn list(
        &self,
        request: Request<v1::ListVolumesRequest>,
    ) -> Result<Response<VolumeList>, Status> {
        let context = self.context(Identity::from_request(&request).map_err(Error::from)?).await?;
        let namespace = request.into_inner().namespace;
        context.authorize("list", &namespace)?;
        let nodes = context.view.list(Kind::Node, None);
        let queries: Vec<_> =
            nodes.map(|node| context.list_node(node.key.name.clone(), &namespace)).collect();
        let mut results = stream::iter(queries).buffered(LIST_CONCURRENCY);
        let nodes = Attributes::for_collection("list", Kind::Node, "");
        let may_list_nodes = authorize(&context.view, &context.identity, &nodes).is_ok();
        let mut list = VolumeList::default();
        while let Some(result) = results.next().await {
            match result {
                Ok(volumes) => list
                    .volumes
                    .extend(volumes.into_iter().filter(|volume| context.may_list(volume))),
                Err(node) => {
                    list.unavailable_node_count += 1;
                    list.unavailable_nodes.extend(may_list_nodes.then_some(node));
                }
            }
        }
        Ok(Response::new(list))
    }

    async fn restore(
        &self,
        request: Request<v1::RestoreVolumeRequest>,
    ) -> Result<Response<ReleasedVolume>, Status> {
        let context = self.context(Identity::from_request(&request).map_err(Error::from)?).await?;
        let v1::RestoreVolumeRequest { node_name, id, namespace, claim_name } =
            request.get_ref().clone();
        let key = Key::new(Kind::PersistentVolumeClaim, &*namespace, claim_name);
        Subject::set(&request, |_| format!("volume {id} of node {node_name} into {key}"));
        context.authorize("create", &namespace)?;
        let volume = context.find(&node_name, &id).await?;
        if context.namespace_of(&volume) != namespace {
            context.authorize("create", "")?;
            context.authorize("delete", "")?;
        }
        let claim = context
            .view
            .get(&key)
            .ok_or_else(|| Error::NotFound(format!("{key} does not exist")))?;
        let restore = v1::NodeVolumeRestore { id, claim_uid: claim.metadata().uid.clone() };
        context.call_agent(&node_name, StartBody::Restore(restore)).await?;
        Ok(Response::new(volume))
    }

    async fn purge(
        &self,
        request: Request<v1::PurgeVolumeRequest>,
    ) -> Result<Response<ReleasedVolume>, Status> {
        let context = self.context(Identity::from_request(&request).map_err(Error::from)?).await?;
        let v1::PurgeVolumeRequest { node_name, id } = request.get_ref().clone();
        Subject::set(&request, |_| format!("volume {id} of node {node_name}"));
        let lookup = context.find(&node_name, &id).await;
        // Only a caller who may purge every volume learns that this one does not exist.
        context.authorize(
            "delete",
            lookup.as_ref().map_or("", |volume| context.namespace_of(volume)),
        )?;
        let volume = lookup?;
        context.call_agent(&node_name, StartBody::Purge(id)).await?;
        Ok(Response::new(volume))
    }
}
