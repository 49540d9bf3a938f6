//! Snapshot RPCs to agents through their tunnels, and the `boss.v1.PodSnapshots` service.

mod blobs;
mod prepare;

use std::{sync::Arc, time::Duration};

use boss_client::tunnel::{Frames, Refusal, Socket as PodConnection, frame_message};
use boss_proto::{
    ids::NodeName,
    image::Reference,
    key::Key,
    kind::Kind,
    limits::EXEC_MESSAGE_BYTES_MAX,
    object::Resource,
    snapshots::{self, TUNNEL_PATH},
    v1::{self, pod_snapshots_server::PodSnapshots, snapshot_call::Body},
};
use boss_raft_state::{View, rbac::Attributes};
use boss_server_access::{audit::Subject, auth::Identity, error::Error};
use boss_server_admission::authorize;
use boss_server_objects::nodes::is_ready;
use boss_server_registry::reads::{Consistency, Reads};
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{BoxStream, FuturesUnordered},
};
use tokio_util::io::ReaderStream;
use tonic::{Request, Response, Status};

pub use self::blobs::BlobsService;
use super::{
    Sessions,
    tunnels::{DialError, OpenPath},
};

/// The pseudo-namespace whose connection budget snapshot traffic uses, to keep it separate from
/// tenants' connections. It is not a valid namespace name.
const BUDGET: &str = "/snapshots";
/// The timeout for a node to list its snapshots.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(8);

/// The reason why a snapshot RPC failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    /// The agent did not respond. The RPC may be retried.
    #[error("{0}")]
    Unreachable(String),
    /// The agent responded with an error.
    #[error("{0}")]
    Failed(String),
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unreachable(message) => Self::Unavailable(message),
            CallError::Failed(message) => Self::Precondition(message),
        }
    }
}

impl Sessions {
    /// Sends a snapshot RPC to an agent. Any data after the response can be read from the returned
    /// connection, which counts against `caller`'s budget.
    pub async fn snapshot_rpc(
        self: &Arc<Self>,
        caller: &str,
        node: &str,
        call: Body,
    ) -> Result<(v1::SnapshotAnswer, Frames<PodConnection>), CallError> {
        let (response, frames) = self.exchange(caller, node, call).await?;
        if response.reason.is_empty() {
            Ok((response, frames))
        } else {
            Err(CallError::Failed(response.message))
        }
    }

    /// Like [`Self::snapshot_rpc`], but also returns a response that reports a failure.
    async fn exchange(
        self: &Arc<Self>,
        caller: &str,
        node: &str,
        call: Body,
    ) -> Result<(v1::SnapshotAnswer, Frames<PodConnection>), CallError> {
        let open = OpenPath {
            caller: caller.to_owned(),
            namespace: BUDGET.to_owned(),
            pod_uid: format!("{BUDGET}/{node}"),
            node: NodeName::new(node),
            path: TUNNEL_PATH.to_owned(),
            head: frame_message(&v1::SnapshotCall { body: Some(call) }),
        };
        let connection = self.open_path(&open).await.map_err(|error| match error {
            DialError::Unsupported(_) | DialError::Refused(Refusal::Failed(_)) => {
                CallError::Failed(format!(
                    "the agent of node {node} does not support snapshots: upgrade it"
                ))
            }
            error => CallError::Unreachable(error.to_string()),
        })?;
        let mut frames = Frames::new(connection, snapshots::MESSAGE_BYTES_MAX);
        let response = frames.next::<v1::SnapshotAnswer>().await;
        let response = response.map_err(|error| {
            CallError::Unreachable(format!("the connection to node {node} broke: {error}"))
        })?;
        Ok((response, frames))
    }
}

/// The `boss.v1.PodSnapshots` gRPC service.
#[derive(Clone)]
pub struct PodSnapshotsService {
    sessions: Arc<Sessions>,
    reads: Reads,
}

impl PodSnapshotsService {
    /// Creates the service, which reads from `reads` and reaches agents through `sessions`.
    #[must_use]
    pub fn new(sessions: Arc<Sessions>, reads: Reads) -> Self {
        Self { sessions, reads }
    }
}

#[boss_service::grpc_service]
impl PodSnapshots for PodSnapshotsService {
    type ReadLayerStream = BoxStream<'static, Result<v1::BlobChunk, Status>>;

    async fn read_layer(
        &self,
        request: Request<v1::ReadLayerRequest>,
    ) -> Result<Response<Self::ReadLayerStream>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let v1::ReadLayerRequest { namespace, name, digest } = request.get_ref().clone();
        let key = Key::new(Kind::PodSnapshot, namespace, name);
        Subject::set(&request, |_| key.to_string());
        let view = self.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
        authorize(&view, &identity, &Attributes::for_object("get", &key)).map_err(Error::from)?;
        let (snapshot_uid, status) = usable_snapshot(&view, &key)?;
        check_layer(&key, status, &digest)?;
        let call = Body::Send(v1::SendBlobCall {
            snapshot_uid: snapshot_uid.clone(),
            digest: digest.clone(),
            ..Default::default()
        });
        let mut failure = Error::Precondition(format!("no node has a copy of {key}"));
        for node in ready_first(&view, status.nodes.clone()) {
            match self.sessions.snapshot_rpc(&identity.uid, &node, call.clone()).await {
                Ok((_, frames)) => return Ok(Response::new(blob_chunks(frames))),
                Err(error) => failure = error.into(),
            }
        }
        if status.in_bucket {
            let chunks = self.sessions.bucket_chunks(&view, &key.namespace, &snapshot_uid, &digest);
            return Ok(Response::new(chunks.await?));
        }
        Err(failure.into())
    }

    async fn push(
        &self,
        request: Request<v1::PushSnapshotRequest>,
    ) -> Result<Response<v1::PushSnapshotResponse>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let key =
            Key::new(Kind::PodSnapshot, &*request.get_ref().namespace, &*request.get_ref().name);
        Subject::set(&request, |request| format!("{key} to {}", request.image));
        let request = request.into_inner();
        let view = self.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
        authorize(&view, &identity, &Attributes::for_object("get", &key)).map_err(Error::from)?;
        check_target(&request.image)?;
        let (snapshot_uid, status) = usable_snapshot(&view, &key)?;
        let Some(node) = ready_first(&view, status.nodes.clone()).into_iter().next() else {
            return Err(Error::Precondition(format!("no node has a copy of {key}")).into());
        };
        let call = Body::Push(v1::PushCall { snapshot_uid, request: Some(request) });
        let result = self.sessions.snapshot_rpc(&identity.uid, &node, call).await;
        // Avoid `Unavailable`, which a client would retry for as long as a push may take.
        let (response, _) = result.map_err(|error| Error::Precondition(error.to_string()))?;
        Ok(Response::new(v1::PushSnapshotResponse { digest: response.digest }))
    }

    async fn verify(
        &self,
        request: Request<v1::VerifySnapshotRequest>,
    ) -> Result<Response<v1::VerifySnapshotResponse>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let v1::VerifySnapshotRequest { namespace, name } = request.into_inner();
        let key = Key::new(Kind::PodSnapshot, namespace, name);
        let view = self.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
        self.sessions.verify_snapshot(&view, &identity, &key).await?;
        Ok(Response::new(v1::VerifySnapshotResponse {}))
    }
}

impl Sessions {
    /// Streams a blob of a snapshot from the bucket.
    async fn bucket_chunks(
        &self,
        view: &View,
        namespace: &str,
        snapshot_uid: &str,
        digest: &str,
    ) -> Result<BoxStream<'static, Result<v1::BlobChunk, Status>>, Error> {
        // Avoid `Unavailable`, which a client would retry instead of reporting the reason.
        let refuse = |error: boss_bucket::Error| Error::Precondition(error.to_string());
        let repository = self.storage().bucket().map_err(refuse)?.namespace(namespace);
        let data_key = self.storage().data_key(view, namespace).map_err(Error::Precondition)?;
        let read = crate::bucket_images::read_blob(&repository, &data_key, snapshot_uid, digest);
        let parts = read.await.map_err(refuse)?;
        let chunks = parts.map_err(move |error| Status::from(refuse(error))).map_ok(split_blob);
        Ok(chunks.try_flatten().boxed())
    }

    /// Fails unless the caller may use the snapshot, and a node or the bucket has all of its files
    /// now.
    pub async fn verify_snapshot(
        self: &Arc<Self>,
        view: &View,
        identity: &Identity,
        key: &Key,
    ) -> Result<(), Error> {
        authorize(view, identity, &Attributes::for_object("get", key))?;
        let (uid, status) = usable_snapshot(view, key)?;
        let mut responses = FuturesUnordered::new();
        for node in &status.nodes {
            let list = Body::List(v1::SnapshotUids::default());
            let response = self.snapshot_rpc(&identity.uid, node, list);
            responses.push(tokio::time::timeout(VERIFY_TIMEOUT, response));
        }
        while let Some(response) = responses.next().await {
            if matches!(response, Ok(Ok((listed, _))) if listed.uids.contains(&uid)) {
                return Ok(());
            }
        }
        if status.in_bucket {
            let repository = self.storage().bucket()?.namespace(&key.namespace);
            for name in repository.references(&uid).await? {
                repository.size(&name).await?;
            }
            return Ok(());
        }
        let message = format!(
            "no reachable node has an intact copy of {key}: restore a node that has one, or take a new snapshot"
        );
        Err(Error::Precondition(message))
    }
}

/// Splits data into messages.
fn split_blob(data: bytes::Bytes) -> BoxStream<'static, Result<v1::BlobChunk, Status>> {
    let chunks = (0..data.len()).step_by(EXEC_MESSAGE_BYTES_MAX).map(move |start| v1::BlobChunk {
        data: data.slice(start..data.len().min(start + EXEC_MESSAGE_BYTES_MAX)),
    });
    futures_util::stream::iter(chunks).map(Ok).boxed()
}

/// Streams the blob that follows an agent's response.
fn blob_chunks(frames: Frames<PodConnection>) -> BoxStream<'static, Result<v1::BlobChunk, Status>> {
    let chunks = ReaderStream::with_capacity(frames.into_remainder(), EXEC_MESSAGE_BYTES_MAX);
    let chunks = chunks.map(|read| match read {
        Ok(data) => Ok(v1::BlobChunk { data }),
        Err(error) => Err(Status::from(Error::Unavailable(error.to_string()))),
    });
    chunks.boxed()
}

fn check_layer(key: &Key, status: &v1::PodSnapshotStatus, digest: &str) -> Result<(), Error> {
    let mut layers = status.content.iter().flat_map(|content| &content.layers);
    if !layers.any(|layer| layer.digest == digest) {
        return Err(Error::NotFound(format!("{key} has no such layer: see its status.content")));
    }
    if status.content.iter().any(|content| !content.private_base.is_empty()) {
        let message = format!("the base image of {key} needs credentials: push it instead");
        return Err(Error::Precondition(message));
    }
    Ok(())
}

fn check_target(image: &str) -> Result<(), Error> {
    let hint = "use REGISTRY/NAME:TAG";
    match image.parse::<Reference>() {
        Err(problem) => Err(Error::invalid("image", problem.to_string(), hint)),
        Ok(reference) if reference.digest().is_some() => {
            Err(Error::invalid("image", "has a digest", hint))
        }
        Ok(_) if snapshots::name_of(image).is_some() => {
            Err(Error::invalid("image", "names a snapshot, not a registry", hint))
        }
        Ok(_) => Ok(()),
    }
}

/// Returns the uid and status of a snapshot, provided that pods can start from it.
fn usable_snapshot<'v>(
    view: &'v View,
    key: &Key,
) -> Result<(String, &'v v1::PodSnapshotStatus), Error> {
    let missing = || {
        Error::NotFound(format!(
            "snapshot {:?} not found in namespace {}: see `bossctl get snapshots`",
            key.name, key.namespace
        ))
    };
    let record = view.get(key).ok_or_else(missing)?;
    let snapshot = v1::PodSnapshot::from_object(&record.object).ok_or_else(missing)?;
    if let Some(reason) = snapshots::obstacle(snapshot) {
        return Err(Error::Precondition(reason));
    }
    Ok((record.metadata().uid.clone(), snapshot.status.as_ref().ok_or_else(missing)?))
}

/// Sorts Ready nodes first. The others are kept, because they may just have come back.
fn ready_first(view: &View, mut nodes: Vec<String>) -> Vec<String> {
    nodes.sort_by_key(|name| {
        let node = view.get(&Key::cluster(Kind::Node, &**name)).and_then(|record| record.node());
        !node.is_some_and(is_ready)
    });
    nodes
}
