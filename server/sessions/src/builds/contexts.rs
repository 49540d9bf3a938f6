//! The `boss.v1.BuildContexts` service, which relays the files of build contexts to nodes. Stores
//! nothing.

use std::{sync::Arc, time::Duration};

use boss_client::tunnel::write_message;
use boss_proto::{
    image::Digest,
    key::Key,
    kind::Kind,
    limits::EXEC_MESSAGE_BYTES_MAX,
    v1::{self, build_call::Body, build_contexts_server::BuildContexts},
};
use boss_raft_state::{View, rbac::Attributes};
use boss_server_access::{audit::Subject, auth::Identity, error::Error};
use boss_server_admission::authorize;
use boss_server_registry::reads::{Consistency, Reads};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tonic::{Request, Response, Status, Streaming};

use super::{choose_node, read_response};
use crate::Sessions;

const DIGESTS_MAX: usize = 10_000;
/// The timeout for the first message of an upload, which is read before the caller is authorized.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

type Chunks = Streaming<v1::UploadContextRequest>;

/// The `boss.v1.BuildContexts` gRPC service.
#[derive(Clone)]
pub struct BuildContextsService {
    sessions: Arc<Sessions>,
    reads: Reads,
}

impl BuildContextsService {
    /// Creates the service, which reads from `reads` and reaches agents through `sessions`.
    #[must_use]
    pub fn new(sessions: Arc<Sessions>, reads: Reads) -> Self {
        Self { sessions, reads }
    }

    async fn authorize(&self, identity: &Identity, namespace: &str) -> Result<View, Error> {
        let view = self.reads.at(Consistency::Linearizable).await?;
        authorize(&view, identity, &Attributes::for_collection("create", Kind::Build, namespace))?;
        if view.get(&Key::cluster(Kind::Namespace, namespace)).is_none() {
            return Err(Error::NotFound(format!("namespace {namespace:?} not found: create it")));
        }
        Ok(view)
    }

    async fn find(
        &self,
        identity: &Identity,
        request: v1::FindMissingFilesRequest,
    ) -> Result<v1::MissingFiles, Error> {
        let namespace = request.namespace.clone();
        let view = self.authorize(identity, &namespace).await?;
        let is_malformed = request.digests.iter().any(|digest| digest.parse::<Digest>().is_err());
        if is_malformed || request.digests.len() > DIGESTS_MAX {
            return Err(Error::invalid(
                "digests",
                "is invalid",
                "send at most 10,000, as sha256:HEX",
            ));
        }
        let chosen = match &*request.node_name {
            "" => choose_node(&view, &namespace, &request.affinity_key, &request.node_selector),
            name => Some(name.to_owned()),
        };
        let node_name = chosen.ok_or_else(|| {
            let hint = "check the node selector, and that `bossctl get nodes` shows an up-to-date node for containers";
            Error::Precondition(format!("no ready node can build images: {hint}"))
        })?;
        check_node(&view, &node_name)?;
        let call = Body::FindMissing(request);
        let (response, _) =
            self.sessions.build_rpc(&identity.uid, &node_name, &namespace, call).await?;
        Ok(v1::MissingFiles { node_name, digests: into_digests(response)? })
    }

    async fn relay(
        &self,
        identity: &Identity,
        first: v1::UploadContextRequest,
        chunks: Chunks,
    ) -> Result<Vec<String>, Error> {
        let (namespace, node) = (first.namespace.clone(), first.node_name.clone());
        check_node(&self.authorize(identity, &namespace).await?, &node)?;
        let call = Body::Upload(first);
        let connection =
            self.sessions.open_build_rpc(&identity.uid, &node, &namespace, call).await?;
        let (reader, writer) = tokio::io::split(connection);
        // The agent responds before the end of the upload if it fails.
        tokio::select! {
            Err(error) = forward(chunks, writer) => Err(error),
            response = read_response(reader, &node) => into_digests(response?.0),
        }
    }
}

#[boss_service::grpc_service]
impl BuildContexts for BuildContextsService {
    async fn find_missing(
        &self,
        request: Request<v1::FindMissingFilesRequest>,
    ) -> Result<Response<v1::MissingFiles>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        Ok(Response::new(self.find(&identity, request.into_inner()).await?))
    }

    async fn upload(
        &self,
        mut request: Request<Chunks>,
    ) -> Result<Response<v1::UploadedFiles>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let first = next_chunk(request.get_mut(), START_TIMEOUT).await?;
        let first = first.ok_or_else(|| {
            Error::invalid("namespace", "is missing", "send it in the first message")
        })?;
        Subject::set(&request, |_| format!("build context in namespace {}", first.namespace));
        let digests = self.relay(&identity, first, request.into_inner()).await?;
        Ok(Response::new(v1::UploadedFiles { digests }))
    }
}

/// Forwards the rest of an upload. A broken connection is reported by the reader of the response.
async fn forward(mut chunks: Chunks, mut writer: impl AsyncWrite + Unpin) -> Result<(), Error> {
    while let Some(chunk) = next_chunk(&mut chunks, STALL_TIMEOUT).await? {
        if write_message(&mut writer, &chunk).await.is_err() {
            break;
        }
    }
    let _ = writer.shutdown().await;
    Ok(())
}

async fn next_chunk(
    chunks: &mut Chunks,
    timeout: Duration,
) -> Result<Option<v1::UploadContextRequest>, Error> {
    match tokio::time::timeout(timeout, chunks.message()).await {
        Ok(Ok(Some(chunk))) if chunk.data.len() > EXEC_MESSAGE_BYTES_MAX => {
            Err(Error::invalid("data", "is too long", "send at most 64 KiB in a message"))
        }
        Ok(Ok(chunk)) => Ok(chunk),
        _ => Err(Error::Unavailable("the upload was interrupted: try again".to_owned())),
    }
}

fn check_node(view: &View, name: &str) -> Result<(), Error> {
    match view.get(&Key::cluster(Kind::Node, name)) {
        Some(_) => Ok(()),
        None => {
            Err(Error::invalid("nodeName", "names no node", "use the one that FindMissing returns"))
        }
    }
}

fn into_digests(response: v1::BuildAnswer) -> Result<Vec<String>, Error> {
    if response.reason.is_empty() {
        Ok(response.digests)
    } else {
        Err(Error::Precondition(response.message))
    }
}
