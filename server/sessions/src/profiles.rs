//! The `boss.v1.Profiles` service, which profiles this server or the agent of a node.

use std::{sync::Arc, time::Duration};

use boss_client::tunnel::quota::StreamHolder;
use boss_profiler::{Error as ProfilerError, Recording, SECONDS_MAX};
use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    streams::{Profile, Purpose},
    v1::{CollectProfileRequest, ProfileChunk, profiles_server::Profiles},
};
use boss_raft_state::rbac::Attributes;
use boss_server_access::{
    audit::Subject,
    auth::Identity,
    error::{Error, read},
};
use boss_server_admission::authorize;
use boss_server_registry::reads::{Consistency, Reads};
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::Sessions;

/// How long to wait for the leader to confirm that this server is up to date.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) type Chunks = BoxStream<'static, Result<ProfileChunk, Status>>;

/// The `boss.v1.Profiles` gRPC service.
#[derive(Clone)]
pub struct ProfilesService {
    /// Reaches the agents.
    pub sessions: Arc<Sessions>,
    /// Authorizes the caller.
    pub reads: Reads,
    /// Cancelled at shutdown, which must not wait for a profile.
    pub stopping: CancellationToken,
}

impl ProfilesService {
    fn check(&self, identity: &Identity) -> Result<(), Error> {
        Ok(authorize(&self.reads.view(), identity, &Attributes::path("get", PROFILES_PATH))?)
    }

    async fn profile_agent(
        &self,
        identity: &Identity,
        request: &CollectProfileRequest,
    ) -> Result<Chunks, Status> {
        let name = request.node_name.as_str();
        if self.reads.view().get(&Key::cluster(Kind::Node, name)).is_none() {
            return Err(Error::NotFound(format!("node {name:.253} does not exist")).into());
        }
        let holder = StreamHolder { caller_uid: identity.uid.clone(), ..StreamHolder::default() };
        let node = NodeName::new(name);
        let admitted = self.sessions.request_stream(&node, &holder, Profile::NAME).await?;
        let admitted = admitted.ok_or_else(|| {
            Error::Precondition(format!("the agent of node {name} cannot be profiled; upgrade it"))
        })?;
        Ok(admitted.start::<Profile>(self.sessions.tasks(), request, stream::empty().boxed()))
    }

    /// Returns the next chunk, unless the caller has lost the permission in the meantime.
    async fn next_chunk(
        &self,
        identity: &Identity,
        chunks: &mut Chunks,
    ) -> Result<Option<ProfileChunk>, Status> {
        let chunk = self.stopping.run_until_cancelled(chunks.next()).await;
        self.check(identity)?;
        chunk.ok_or_else(|| Error::from(read::Error::ShuttingDown))?.transpose()
    }
}

#[boss_service::grpc_service]
impl Profiles for ProfilesService {
    type CollectStream = Chunks;

    async fn collect(
        &self,
        request: Request<CollectProfileRequest>,
    ) -> Result<Response<Chunks>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        Subject::set(&request, |request| match request.node_name.as_str() {
            "" => format!("{} profile of the server", request.kind),
            node => format!("{} profile of node {node}", request.kind),
        });
        // Continue without a leader, because a profile helps to diagnose that.
        let _ =
            tokio::time::timeout(CONFIRM_TIMEOUT, self.reads.at(Consistency::Linearizable)).await;
        self.check(&identity)?;
        let request = request.into_inner();
        let validated =
            boss_profiler::Request::new(&request.kind, request.seconds).map_err(to_status)?;
        let chunks = if request.node_name.is_empty() {
            local_chunks(validated.start().map_err(to_status)?)
        } else {
            self.profile_agent(&identity, &request).await?
        };
        let state = (self.clone(), identity, chunks);
        let checked = stream::try_unfold(state, |(service, identity, mut chunks)| async move {
            let chunk = service.next_chunk(&identity, &mut chunks).await?;
            Ok::<_, Status>(chunk.map(|chunk| (chunk, (service, identity, chunks))))
        });
        Ok(Response::new(checked.boxed()))
    }
}

fn local_chunks(recording: Recording) -> Chunks {
    let profile = stream::once(recording.finish())
        .map_err(to_status)
        .map_ok(|chunks| stream::iter(chunks).map(|data| Ok::<_, Status>(ProfileChunk { data })))
        .try_flatten();
    stream::iter([Ok(ProfileChunk::default())]).chain(profile).boxed()
}

fn to_status(error: ProfilerError) -> Status {
    Status::from(match error {
        ProfilerError::UnknownKind => Error::invalid("kind", "is unknown", "use cpu or heap"),
        ProfilerError::InvalidDuration => {
            Error::invalid("seconds", "is out of range", format!("use 1 to {SECONDS_MAX}"))
        }
        ProfilerError::Busy | ProfilerError::Io(_) => Error::Precondition(error.to_string()),
    })
}

/// The path on which `get` is required to profile any server or agent.
pub const PROFILES_PATH: &str = "/debug/pprof";
