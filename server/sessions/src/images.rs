//! The `boss.v1.Images` service, which manages the images on nodes. It authorizes access to the
//! node and passes the request to its agent.

use std::{future, sync::Arc, time::Duration};

use boss_client::tunnel::quota::StreamHolder;
use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    limits::EXEC_MESSAGE_BYTES_MAX,
    object::Resource,
    streams,
    v1::{
        self, ImageList, ImportImagesRequest, PodSpec, PullImageResponse, RemovedImages, Secret,
        ServiceAccount, images_answer::Body as ResponseBody, images_refusal::Kind as RefusalKind,
        images_server::Images, images_start::Body as StartBody,
        import_images_request::Body as ImportBody,
    },
};
use boss_raft_state::{View, rbac::Attributes};
use boss_server_access::{audit::Subject, auth::Identity, error::Error, sealing::Sealer};
use boss_server_admission::authorize;
use boss_server_objects::builds::DOCKER_CONFIG_KEY;
use boss_server_registry::reads::{Consistency, Reads};
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use tonic::{Request, Response, Status, Streaming};

use super::Sessions;

/// How long to wait for the first message of an import, which names the node.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The subresource that roles grant: `nodes/images`.
const SUBRESOURCE: &str = "images";

type AgentResponses = BoxStream<'static, Result<v1::ImagesAnswer, Status>>;

/// The `boss.v1.Images` gRPC service.
#[derive(Clone)]
pub struct ImagesService {
    sessions: Arc<Sessions>,
    reads: Reads,
}

impl ImagesService {
    pub(super) fn new(sessions: Arc<Sessions>, reads: Reads) -> Self {
        Self { sessions, reads }
    }

    /// Authorizes the caller and sends the request to the node's agent.
    async fn call_agent(
        &self,
        identity: &Identity,
        verb: &'static str,
        node_name: &str,
        body: StartBody,
        input: BoxStream<'static, ImportImagesRequest>,
    ) -> Result<AgentResponses, Status> {
        let view = self.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
        let key = Key::new(Kind::Node, "", node_name);
        authorize(
            &view,
            identity,
            &Attributes::for_object(verb, &key).with_subresource(SUBRESOURCE),
        )
        .map_err(Error::from)?;
        if view.get(&key).is_none() {
            return Err(Error::NotFound(format!("{key} does not exist")).into());
        }
        let holder = StreamHolder { caller_uid: identity.uid.clone(), ..StreamHolder::default() };
        let start = v1::ImagesStart { body: Some(body) };
        let node = NodeName::new(node_name);
        self.sessions.stream::<streams::Images>(&node, holder, &start, input).await
    }

    async fn call_for_list(
        &self,
        identity: &Identity,
        verb: &'static str,
        node_name: &str,
        body: StartBody,
        input: BoxStream<'static, ImportImagesRequest>,
    ) -> Result<Response<ImageList>, Status> {
        match single_response(self.call_agent(identity, verb, node_name, body, input).await?)
            .await?
        {
            ResponseBody::Images(images) => Ok(Response::new(images)),
            _ => Err(unexpected_response()),
        }
    }

    async fn call_for_removal(
        &self,
        identity: &Identity,
        node_name: &str,
        body: StartBody,
    ) -> Result<Response<RemovedImages>, Status> {
        let responses = self.call_agent(identity, "delete", node_name, body, no_input()).await?;
        match single_response(responses).await? {
            ResponseBody::Removed(removed) => Ok(Response::new(removed)),
            _ => Err(unexpected_response()),
        }
    }
}

#[boss_service::grpc_service]
impl Images for ImagesService {
    type PullStream = BoxStream<'static, Result<PullImageResponse, Status>>;

    async fn list(
        &self,
        request: Request<v1::ListImagesRequest>,
    ) -> Result<Response<ImageList>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let message = request.into_inner();
        let node = message.node_name.clone();
        self.call_for_list(&identity, "get", &node, StartBody::List(message), no_input()).await
    }

    async fn import(
        &self,
        mut request: Request<Streaming<ImportImagesRequest>>,
    ) -> Result<Response<ImageList>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let start = read_start(request.get_mut()).await?;
        Subject::set(&request, |_| format!("images of node {}", start.node_name));
        let archive = archive_stream(request.into_inner());
        let node = start.node_name.clone();
        self.call_for_list(&identity, "create", &node, StartBody::Import(start), archive).await
    }

    async fn pull(
        &self,
        request: Request<v1::PullImageRequest>,
    ) -> Result<Response<Self::PullStream>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let message = request.into_inner();
        let node = message.node_name.clone();
        let responses = self
            .call_agent(&identity, "create", &node, StartBody::Pull(message), no_input())
            .await?;
        let progress = responses.map(|response| match into_body(response?)? {
            ResponseBody::Pull(pull) => Ok(pull),
            _ => Err(unexpected_response()),
        });
        Ok(Response::new(progress.boxed()))
    }

    async fn prepare(
        &self,
        request: Request<v1::PrepareImageRequest>,
    ) -> Result<Response<v1::PreparedImage>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let image = request.get_ref().image.clone();
        Subject::set(&request, |_| format!("image {image}"));
        let view = self.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
        Ok(Response::new(self.sessions.prepare_image(&identity, view, request.into_inner()).await?))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveImageRequest>,
    ) -> Result<Response<RemovedImages>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let message = request.into_inner();
        let node = message.node_name.clone();
        self.call_for_removal(&identity, &node, StartBody::Remove(message)).await
    }

    async fn prune(
        &self,
        request: Request<v1::PruneImagesRequest>,
    ) -> Result<Response<RemovedImages>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let message = request.into_inner();
        let node = message.node_name.clone();
        self.call_for_removal(&identity, &node, StartBody::Prune(message)).await
    }
}

impl Sessions {
    /// Makes a node pull an image without credentials, on behalf of a pool in the namespace.
    pub async fn pull_image(
        self: &Arc<Self>,
        node: &NodeName,
        namespace: &str,
        image: &str,
    ) -> Result<(), Status> {
        let pull = v1::PullImageRequest {
            node_name: node.to_string(),
            image: image.to_owned(),
            ..Default::default()
        };
        let start = v1::ImagesStart { body: Some(StartBody::Pull(pull)) };
        let caller_uid = format!("pools/{namespace}");
        let namespace = namespace.to_owned();
        let holder = StreamHolder { caller_uid, namespace, ..StreamHolder::default() };
        let mut responses =
            self.stream::<streams::Images>(node, holder, &start, no_input()).await?;
        while let Some(response) = responses.next().await {
            into_body(response?)?;
        }
        Ok(())
    }
}

fn no_input() -> BoxStream<'static, ImportImagesRequest> {
    stream::empty().boxed()
}

/// Reads the first message of an import, which names the node.
async fn read_start(
    input: &mut Streaming<ImportImagesRequest>,
) -> Result<v1::ImportImagesStart, Error> {
    let missing =
        || Error::invalid("start", "is missing", "send a start message with the node's name first");
    let message =
        tokio::time::timeout(START_TIMEOUT, input.message()).await.map_err(|_| missing())?;
    match message.ok().flatten().and_then(|request| request.body) {
        Some(ImportBody::Start(start)) => Ok(start),
        _ => Err(missing()),
    }
}

/// Returns the rest of an import. It ends at the first invalid message, which the agent treats as a
/// truncated archive.
fn archive_stream(
    input: Streaming<ImportImagesRequest>,
) -> BoxStream<'static, ImportImagesRequest> {
    let is_archive = |request: &ImportImagesRequest| match &request.body {
        Some(ImportBody::Archive(bytes)) => bytes.len() <= EXEC_MESSAGE_BYTES_MAX,
        Some(ImportBody::End(_)) => true,
        Some(ImportBody::Start(_)) | None => false,
    };
    input.scan((), move |(), message| future::ready(message.ok().filter(is_archive))).boxed()
}

async fn single_response(mut responses: AgentResponses) -> Result<ResponseBody, Status> {
    into_body(responses.next().await.ok_or_else(unexpected_response)??)
}

/// Returns the body of an agent's response, or its rejection as an error.
fn into_body(response: v1::ImagesAnswer) -> Result<ResponseBody, Status> {
    let body = response.body.ok_or_else(unexpected_response)?;
    let ResponseBody::Refusal(refusal) = body else { return Ok(body) };
    let message = refusal.message.clone();
    Err(match refusal.kind() {
        RefusalKind::NotFound => Error::NotFound(message),
        RefusalKind::Invalid => Error::invalid("image", message, ""),
        RefusalKind::Failed => Error::Precondition(message),
    }
    .into())
}

fn unexpected_response() -> Status {
    Error::NodeRefused("the node sent an unknown response".to_owned()).into()
}

/// Returns the contents of the image pull secrets of a pod and of its service account.
pub fn docker_configs(view: &View, sealer: &Sealer, namespace: &str, pod: &PodSpec) -> Vec<Bytes> {
    let account = view.get(&Key::new(Kind::ServiceAccount, namespace, &*pod.service_account_name));
    let account = account.and_then(|record| ServiceAccount::from_object(&record.object));
    let inherited = account.into_iter().flat_map(|account| &account.image_pull_secrets);
    let configs = pod.image_pull_secrets.iter().chain(inherited).filter_map(|reference| {
        let record = view.get(&Key::new(Kind::Secret, namespace, &*reference.name))?;
        sealer.open(Secret::from_object(&record.object)?).ok()?.data.remove(DOCKER_CONFIG_KEY)
    });
    configs.collect()
}
