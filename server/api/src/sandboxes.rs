//! The `boss.v1.Sandboxes` service. Each step of a call is a write with the caller's credential,
//! and one of them decides the outcome. All progress is in the registry, so any server can continue
//! a call that is retried.

mod fork;
mod hibernation;
mod membership;
mod network;
mod resize;
mod restore;
mod rollback;

use std::{sync::Arc, time::Duration};

use boss_proto::{
    ids::{Revision, Uid},
    key::Key,
    kind::Kind,
    lifetime,
    v1::{self, RequestId, sandboxes_server::Sandboxes},
};
use boss_raft::{Handle, WatchError};
use boss_raft_state::{
    Digest, Rejection, View, WatchFilter,
    rbac::Attributes,
    requests::{Effect, RequestKey, RequestLookup},
};
use boss_server_access::{
    audit::Subject,
    auth::Identity,
    error::{Error, Refusal, write},
};
use boss_server_admission::{DEFAULT_NAMESPACE, authorize};
use boss_server_registry::{
    reads::{Consistency, Reads},
    writes::{IncomingWrite, ReplyWithWarnings, Writes},
};
use boss_server_sessions::Sessions;
use tonic::{Request, Response, Status};

use super::registry::with_warnings;

/// The longest wait for a snapshot or for a pod to stop. The SDKs wait longer.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

/// Serves forks, snapshot restores, hibernation, moves, network updates and egress logs.
#[derive(Clone)]
pub(crate) struct SandboxesService {
    raft: Handle,
    writes: Writes,
    reads: Reads,
    sessions: Arc<Sessions>,
}

/// A call by a caller who may read the sandbox's pod.
struct SandboxCall<'a> {
    service: &'a SandboxesService,
    identity: Arc<Identity>,
    key: Key,
    /// The sandbox id or pod uid that the caller expects; may be empty.
    uid: String,
    request_id: RequestId,
}

impl SandboxesService {
    /// Creates the service.
    #[must_use]
    pub(crate) fn new(raft: Handle, writes: Writes, reads: Reads, sessions: Arc<Sessions>) -> Self {
        Self { raft, writes, reads, sessions }
    }

    /// Authorizes a call. Afterwards, the local view includes all earlier attempts that have ended.
    async fn begin<T: Sync>(
        &self,
        request: &Request<T>,
        sandbox: Option<&v1::SandboxReference>,
        request_id: Option<&RequestId>,
    ) -> Result<SandboxCall<'_>, Error> {
        let identity = Identity::from_request(request)?;
        let v1::SandboxReference { namespace, name, uid } = sandbox.cloned().unwrap_or_default();
        let namespace = if namespace.is_empty() { DEFAULT_NAMESPACE } else { &namespace };
        let key = Key::new(Kind::Pod, namespace, name);
        Subject::set(request, |_| key.to_string());
        let view = self.reads.at(Consistency::Linearizable).await?;
        authorize(&view, &identity, &Attributes::for_object("get", &key))?;
        let request_id = request_id.cloned().unwrap_or_else(|| new_request_id(&view));
        if request_id.nonce.len() != 16 {
            let problem = format!("has {} bytes", request_id.nonce.len());
            return Err(Error::invalid("requestId.nonce", problem, "send 16 random bytes"));
        }
        Ok(SandboxCall { service: self, identity, key, uid, request_id })
    }
}

#[boss_service::grpc_service]
impl Sandboxes for SandboxesService {
    async fn fork(
        &self,
        request: Request<v1::ForkRequest>,
    ) -> Result<Response<v1::ForkResponse>, Status> {
        let fork = request.get_ref();
        let call = self.begin(&request, fork.sandbox.as_ref(), fork.request_id.as_ref()).await?;
        let (response, warnings) = Box::pin(call.fork(fork)).await?;
        Ok(with_warnings(response, &warnings))
    }

    async fn restore(
        &self,
        request: Request<v1::RestoreSandboxRequest>,
    ) -> Result<Response<v1::RestoreSandboxResponse>, Status> {
        let restore = request.get_ref();
        let call =
            self.begin(&request, restore.sandbox.as_ref(), restore.request_id.as_ref()).await?;
        let (response, warnings) = call.restore(restore).await?;
        Ok(with_warnings(response, &warnings))
    }

    async fn hibernate(
        &self,
        request: Request<v1::HibernateRequest>,
    ) -> Result<Response<v1::SandboxResponse>, Status> {
        let hibernate = request.get_ref();
        let call =
            self.begin(&request, hibernate.sandbox.as_ref(), hibernate.request_id.as_ref()).await?;
        Ok(with_inode_warning(
            call.hibernate(hibernate).await?,
            hibernation::warning_after_hibernation,
        ))
    }

    async fn wake(
        &self,
        request: Request<v1::WakeRequest>,
    ) -> Result<Response<v1::SandboxResponse>, Status> {
        let wake = request.get_ref();
        let call = self.begin(&request, wake.sandbox.as_ref(), wake.request_id.as_ref()).await?;
        Ok(with_inode_warning(call.wake(wake).await?, hibernation::warning_after_wake))
    }

    async fn r#move(
        &self,
        request: Request<v1::MoveRequest>,
    ) -> Result<Response<v1::SandboxResponse>, Status> {
        let message = request.get_ref();
        let call =
            self.begin(&request, message.sandbox.as_ref(), message.request_id.as_ref()).await?;
        Ok(with_inode_warning(call.move_pod(message).await?, hibernation::warning_after_move))
    }

    async fn resize(
        &self,
        request: Request<v1::ResizeRequest>,
    ) -> Result<Response<v1::SandboxResponse>, Status> {
        let resize = request.get_ref();
        let call =
            self.begin(&request, resize.sandbox.as_ref(), resize.request_id.as_ref()).await?;
        let (response, warnings) = Box::pin(call.resize(resize)).await?;
        Ok(with_warnings(response, &warnings))
    }

    async fn update_network(
        &self,
        request: Request<v1::UpdateNetworkRequest>,
    ) -> Result<Response<v1::UpdateNetworkResponse>, Status> {
        let update = request.get_ref();
        let call = self.begin(&request, update.sandbox.as_ref(), None).await?;
        let (response, warnings) = call.update_network(update).await?;
        Ok(with_warnings(response, &warnings))
    }

    async fn confirm_membership(
        &self,
        request: Request<v1::ConfirmMembershipRequest>,
    ) -> Result<Response<v1::ConfirmMembershipResponse>, Status> {
        Ok(Response::new(membership::confirm(self, &request).await?))
    }

    async fn read_egress_log(
        &self,
        request: Request<v1::ReadEgressLogRequest>,
    ) -> Result<Response<v1::EgressLog>, Status> {
        let call = self.begin(&request, request.get_ref().sandbox.as_ref(), None).await?;
        Ok(Response::new(call.read_egress_log().await?))
    }
}

impl SandboxCall<'_> {
    fn view(&self) -> View {
        self.service.raft.view()
    }

    /// Returns the key of another object in the sandbox's namespace.
    fn key_of(&self, kind: Kind, name: &str) -> Key {
        Key::new(kind, &*self.key.namespace, name)
    }

    /// Returns the sandbox's current pod.
    fn pod(&self) -> Result<v1::Pod, Error> {
        let view = self.view();
        let pod = view.get(&self.key).filter(|record| !record.is_terminating());
        pod.and_then(|record| record.pod())
            .filter(|pod| self.uid.is_empty() || lifetime::has_uid(pod, &self.uid))
            .cloned()
            .ok_or_else(|| self.not_found())
    }

    /// Fails unless all servers support hibernation. Unlike admission's refusal, the error is not
    /// retried, so that callers can fall back at once.
    fn check_hibernation_support(&self, field: &str) -> Result<(), Error> {
        if self.view().apply_version() >= boss_raft_state::ApplyVersion::WITH_HIBERNATION {
            return Ok(());
        }
        Err(Error::invalid(field, "needs apply version 13", "upgrade every server"))
    }

    /// Whether all servers read a request for a move or a rollback from the pod's spec.
    fn has_request_fields(&self) -> bool {
        self.view().apply_version() >= boss_raft_state::ApplyVersion::WITH_REQUEST_FIELDS
    }

    fn not_found(&self) -> Error {
        Refusal::NotFound { key: self.key.clone() }.into()
    }

    /// Returns the effect of the deciding write, if an earlier attempt has committed it.
    fn previous_effect(&self, view: &View) -> Result<Option<Arc<Effect>>, Error> {
        let key = RequestKey::new(&self.identity.caller(), &self.request_id);
        match view.requests().lookup(key, Revision(self.request_id.seen_revision)) {
            RequestLookup::Done(effect) => Ok(Some(effect)),
            RequestLookup::New => Ok(None),
            RequestLookup::Expired => {
                let rejection = Rejection::RequestExpired { floor: view.requests().floor() };
                Err(write::Error::Rejected { key: None, rejection: Box::new(rejection) }.into())
            }
        }
    }

    async fn submit(&self, write: IncomingWrite) -> Result<ReplyWithWarnings, Error> {
        Ok(self.service.writes.submit_step(&self.identity, write).await?)
    }

    /// Calls `check` now and after each change of the object, until it returns a value. Returns
    /// `None` after the timeout.
    async fn wait_for<T>(
        &self,
        key: &Key,
        timeout: Duration,
        check: impl Fn(&View) -> Result<Option<T>, Error>,
    ) -> Result<Option<T>, Error> {
        let filter = WatchFilter {
            namespace: Some(key.namespace.clone()),
            name: Some(key.name.clone()),
            ..WatchFilter::in_kind(key.kind)
        };
        let wait = async {
            loop {
                let view = self.view();
                if let Some(value) = check(&view)? {
                    return Ok(Some(value));
                }
                let mut watcher = self.service.raft.watch(filter.clone(), view.revision());
                // A view retains the objects that have changed since.
                drop(view);
                if let Err(WatchError::Closed) = watcher.next().await {
                    return Err(Error::Unavailable("the server is stopping".to_owned()));
                }
            }
        };
        tokio::select! {
            result = tokio::time::timeout(timeout, wait) => result.unwrap_or(Ok(None)),
            error = self.service.reads.lost_contact() => Err(error.into()),
        }
    }
}

fn with_inode_warning(
    response: v1::SandboxResponse,
    warning: fn(&v1::Pod) -> Option<String>,
) -> Response<v1::SandboxResponse> {
    let warning = response.pod.as_ref().and_then(warning);
    with_warnings(response, warning.as_slice())
}

pub(super) fn new_request_id(view: &View) -> RequestId {
    let nonce = Digest::of(&[Uid::random().as_str().as_bytes()]).to_bytes().to_vec().into();
    RequestId { seen_revision: view.revision().0, nonce }
}

fn uid_of(pod: &v1::Pod) -> &str {
    pod.metadata.as_ref().map_or("", |metadata| &metadata.uid)
}

fn request_id_reused() -> Error {
    Error::invalid("requestId", "was used for another request", "use a new ID for each call")
}
