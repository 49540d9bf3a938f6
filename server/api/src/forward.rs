//! The server-to-server RPCs other than consensus. They are served only on the peer listener.

use std::{future, pin::Pin, sync::Arc};

use boss_base::tls::PeerInfo;
use boss_gateway::compat::AccessTokens;
use boss_proto::{
    ids::{NodeName, ServerId},
    key::Key,
    kind::Kind,
    peer::v1::{
        DescribeRequest, FindAccessTokenResponse, ForwardedOutcome, ForwardedOutcomes,
        ForwardedStream, ForwardedStreamWrites, ForwardedWrite, ForwardedWrites, HeartbeatBatch,
        HeartbeatConfirmation, LifecycleBatch, LocateRequest, LocateResponse,
        ProveSealingKeyRequest, ProveSealingKeyResponse, RenewServerRequest, RenewServerResponse,
        RevisionRange, SignNodeRequest, SignNodeResponse, SignServerRequest, SignServerResponse,
        SignUserRequest, SignUserResponse, SignedLink, TakeSnapshotRequest, TakeSnapshotResponse,
        WakePodRequest, WakePodResponse, forward_server::Forward, forwarded_stream,
        forwarded_stream_writes::Body,
    },
    v1::{
        ImageIndexSpec, ImageIndexUpdate, ServerStatus, StreamFrame, WriteStreamResponse,
        stream_frame,
    },
};
use boss_raft::Handle;
use boss_server_access::{
    auth,
    error::{Error, status::to_status, write},
    sealing::Sealer,
};
use boss_server_membership::{Members, sign_user_response};
use boss_server_registry::{lifecycle::LifecycleLog, writes::Writes};
use boss_server_sessions::Sessions;
use futures_util::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::{cluster::describe, middleware::CallingServer};

/// Serves the other servers.
#[derive(Clone)]
pub(crate) struct ForwardService(ForwardParts);

/// The dependencies of the service.
#[derive(Clone)]
pub(crate) struct ForwardParts {
    /// Handles forwarded client writes.
    pub(crate) writes: Writes,
    /// The handle to this server's Raft node.
    pub(crate) raft: Handle,
    /// The sessions of node agents.
    pub(crate) sessions: Arc<Sessions>,
    /// Manages cluster membership and certificates.
    pub(crate) members: Members,
    /// Proves which sealing keys this server holds.
    pub(crate) sealer: Sealer,
    /// The access tokens that the E2B API has issued on this server.
    pub(crate) access_tokens: Arc<AccessTokens>,
    /// Serves the events that another server lacks.
    pub(crate) lifecycle: LifecycleLog,
}

impl ForwardService {
    /// Creates the service.
    #[must_use]
    pub(crate) fn new(parts: ForwardParts) -> Self {
        Self(parts)
    }
}

fn calling_server<T>(request: &Request<T>) -> Result<CallingServer, Error> {
    request.extensions().get::<CallingServer>().copied().ok_or_else(|| auth::Error::Missing.into())
}

fn check_sender(claimed: u64, caller: ServerId) -> Result<(), Error> {
    if claimed == caller.0 {
        return Ok(());
    }
    Err(Error::invalid(
        "fromServer",
        format!("is {claimed}, but the connection is from server {caller}"),
        "",
    ))
}

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[boss_service::grpc_service]
impl Forward for ForwardService {
    type HeartbeatsStream = ResponseStream<HeartbeatConfirmation>;
    type OpenStreamStream = ResponseStream<StreamFrame>;
    type WriteStreamStream = ResponseStream<WriteStreamResponse>;
    type WritesStream = ResponseStream<ForwardedOutcomes>;

    async fn writes(
        &self,
        request: Request<Streaming<ForwardedWrites>>,
    ) -> Result<Response<Self::WritesStream>, Status> {
        let CallingServer(caller) = calling_server(&request)?;
        let writes = request.into_inner().map(move |message| match message {
            Ok(writes) if writes.from_server == caller.0 => Ok(writes),
            Ok(_) => Err(write::Error::BadMessage(
                "the sender of the writes does not match the connection".to_owned(),
            )),
            Err(status) => Err(write::Error::BadMessage(format!(
                "the stream was interrupted: {}",
                status.message()
            ))),
        });
        let responses = self.0.writes.handle_forwarded_many(writes);
        Ok(Response::new(Box::pin(
            responses.map(|response| response.map_err(|error| to_status(&error.into()))),
        )))
    }

    async fn write_stream(
        &self,
        request: Request<Streaming<ForwardedStreamWrites>>,
    ) -> Result<Response<Self::WriteStreamStream>, Status> {
        let CallingServer(caller) = calling_server(&request)?;
        let mut input = request.into_inner();
        let Some(ForwardedStreamWrites { body: Some(Body::Opening(opening)) }) =
            input.message().await?
        else {
            return Err(Error::invalid("opening", "is missing", "").into());
        };
        check_sender(opening.from_server, caller)?;
        let writes = input.map(|message| match message {
            Ok(ForwardedStreamWrites { body: Some(Body::Writes(writes)) }) => Ok(writes),
            Ok(_) => Err(write::Error::BadMessage(
                "a write stream must have exactly one opening message".to_owned(),
            )),
            Err(status) => Err(write::Error::BadMessage(format!(
                "the stream was interrupted: {}",
                status.message()
            ))),
        });
        let responses =
            self.0.writes.handle_forwarded_stream(opening, writes).map_err(Error::from)?;
        Ok(Response::new(Box::pin(
            responses.map(|response| response.map_err(|error| to_status(&error.into()))),
        )))
    }

    async fn write(
        &self,
        request: Request<ForwardedWrite>,
    ) -> Result<Response<ForwardedOutcome>, Status> {
        let CallingServer(caller) = calling_server(&request)?;
        let forwarded = request.into_inner();
        check_sender(forwarded.from_server, caller)?;
        Ok(Response::new(self.0.writes.handle_forwarded(forwarded).await))
    }

    async fn heartbeats(
        &self,
        request: Request<Streaming<HeartbeatBatch>>,
    ) -> Result<Response<Self::HeartbeatsStream>, Status> {
        let CallingServer(caller) = calling_server(&request)?;
        Ok(Response::new(Box::pin(self.0.sessions.heartbeats(caller, request.into_inner())?)))
    }

    async fn locate(
        &self,
        request: Request<LocateRequest>,
    ) -> Result<Response<LocateResponse>, Status> {
        calling_server(&request)?;
        let node = NodeName::from(request.into_inner().node_name);
        let server = self.0.sessions.locate(&node)?;
        Ok(Response::new(LocateResponse { server_id: server.unwrap_or_default().0 }))
    }

    async fn update_image_index(
        &self,
        request: Request<ImageIndexUpdate>,
    ) -> Result<Response<ImageIndexSpec>, Status> {
        calling_server(&request)?;
        let update = self.0.sessions.update_image_index_as_leader(request.get_ref());
        Ok(Response::new(update.await?))
    }

    async fn wake_pod(
        &self,
        request: Request<WakePodRequest>,
    ) -> Result<Response<WakePodResponse>, Status> {
        calling_server(&request)?;
        let WakePodRequest { namespace, name, sandbox_uid } = request.into_inner();
        let key = Key::new(Kind::Pod, namespace, name);
        let problem = self.0.sessions.wake_as_leader(&key, &sandbox_uid).await?;
        Ok(Response::new(WakePodResponse { problem: problem.unwrap_or_default() }))
    }

    async fn open_stream(
        &self,
        request: Request<Streaming<ForwardedStream>>,
    ) -> Result<Response<Self::OpenStreamStream>, Status> {
        calling_server(&request)?;
        let mut input = request.into_inner();
        let Some(ForwardedStream { body: Some(forwarded_stream::Body::Opening(opening)) }) =
            input.message().await?
        else {
            return Err(Error::invalid("opening", "is missing", "").into());
        };
        let input = input.scan((), |(), message| {
            future::ready(match message {
                Ok(ForwardedStream { body: Some(forwarded_stream::Body::Message(message)) }) => {
                    Some(message)
                }
                _ => None,
            })
        });
        let output = self.0.sessions.forwarded_stream(opening, input.boxed()).await?;
        let frame = |message| StreamFrame { body: Some(stream_frame::Body::Message(message)) };
        Ok(Response::new(Box::pin(output.map(move |message| message.map(frame)))))
    }

    async fn describe(
        &self,
        request: Request<DescribeRequest>,
    ) -> Result<Response<ServerStatus>, Status> {
        calling_server(&request)?;
        Ok(Response::new(describe(&self.0.raft, &self.0.members)))
    }

    async fn cluster(
        &self,
        request: Request<ForwardedWrite>,
    ) -> Result<Response<ForwardedOutcome>, Status> {
        let CallingServer(caller) = calling_server(&request)?;
        let forwarded = request.into_inner();
        check_sender(forwarded.from_server, caller)?;
        Ok(Response::new(self.0.members.handle_forwarded(forwarded).await))
    }

    async fn sign_server(
        &self,
        request: Request<SignServerRequest>,
    ) -> Result<Response<SignServerResponse>, Status> {
        calling_server(&request)?;
        let certificate_pem = self.0.members.sign_joined(request.get_ref()).await?;
        Ok(Response::new(SignServerResponse { certificate_pem }))
    }

    async fn sign_node(
        &self,
        request: Request<SignNodeRequest>,
    ) -> Result<Response<SignNodeResponse>, Status> {
        calling_server(&request)?;
        let certificate_pem = self.0.members.sign_node(request.get_ref()).await?;
        Ok(Response::new(SignNodeResponse { certificate_pem }))
    }

    async fn sign_user(
        &self,
        request: Request<SignUserRequest>,
    ) -> Result<Response<SignUserResponse>, Status> {
        calling_server(&request)?;
        let signed = self.0.members.sign_user(request.get_ref()).await;
        Ok(Response::new(sign_user_response(signed)?))
    }

    async fn renew_server(
        &self,
        request: Request<RenewServerRequest>,
    ) -> Result<Response<RenewServerResponse>, Status> {
        let CallingServer(caller) = calling_server(&request)?;
        let presented =
            request.extensions().get::<PeerInfo>().and_then(|peer| peer.certificate.clone());
        let presented = presented.ok_or(auth::Error::Missing)?;
        let certificate_request = &request.get_ref().certificate_request;
        let certificate_pem =
            self.0.members.sign_renewal(caller, &presented, certificate_request).await?;
        Ok(Response::new(RenewServerResponse { certificate_pem }))
    }

    async fn prove_sealing_key(
        &self,
        request: Request<ProveSealingKeyRequest>,
    ) -> Result<Response<ProveSealingKeyResponse>, Status> {
        calling_server(&request)?;
        Ok(Response::new(self.0.sealer.prove(self.0.raft.server_id(), request.get_ref())))
    }

    async fn find_access_token(
        &self,
        request: Request<SignedLink>,
    ) -> Result<Response<FindAccessTokenResponse>, Status> {
        calling_server(&request)?;
        let access_token = self.0.access_tokens.find_local(request.get_ref()).unwrap_or_default();
        Ok(Response::new(FindAccessTokenResponse { access_token }))
    }

    async fn read_lifecycle_log(
        &self,
        request: Request<RevisionRange>,
    ) -> Result<Response<LifecycleBatch>, Status> {
        calling_server(&request)?;
        Ok(Response::new(self.0.lifecycle.export(request.into_inner()).await?))
    }

    async fn take_snapshot(
        &self,
        request: Request<TakeSnapshotRequest>,
    ) -> Result<Response<TakeSnapshotResponse>, Status> {
        calling_server(&request)?;
        self.0.raft.take_snapshot().await.map_err(|error| Error::Unavailable(error.to_string()))?;
        Ok(Response::new(TakeSnapshotResponse {}))
    }
}
