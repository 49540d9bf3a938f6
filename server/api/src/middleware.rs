//! The middleware in front of every service. It looks up the access rule of the method,
//! authenticates the caller, applies limits and queueing, and attaches the caller's identity to the
//! request.

mod audit_calls;
mod authorize;
mod call_metrics;
mod credential_expiry;
mod incarnation;
mod message_size;
mod request_body;
mod stale_state;
mod stream_limits;
mod traces;
mod unauthenticated;
mod unread_responses;

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use boss_base::{cached, clock::Clock, metric_definitions::server as metric, tls::PeerInfo};
use boss_proto::{
    ids::{ClusterId, ServerId},
    limits::{POD_CONNECTIONS_PER_CALLER_MAX, STREAMS_PER_SUBJECT_MAX, WATCHES_PER_SUBJECT_MAX},
};
use boss_server_access::{
    audit::Audit,
    auth::{self, AccessChanges, Authenticator, Identity, Method, Principal, Role},
    error::Error,
    flow_control::{FlowControl, Limiter, Purpose},
};
use boss_server_membership::pki::self_revocation::RevocationStatus;
use http::{Extensions, HeaderMap, Request};

pub(super) use self::audit_calls::code_name;
use self::{
    call_metrics::CallMetrics,
    incarnation::IncarnationCheck,
    request_body::RequestBodies,
    stale_state::StaleState,
    stream_limits::{HEALTH, POD_STREAMS, StreamSlot, StreamSlots, is_client_streaming},
    unauthenticated::UnauthenticatedCalls,
    unread_responses::{ResponseBudget, UnreadResponses},
};
pub use self::{incarnation::CurrentIncarnation, stale_state::CatchUp, traces::trace_http};
use super::permissions::{self, Access, FlowClass};

/// The listener that requests arrive on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerKind {
    /// The listener for clients and nodes.
    Clients,
    /// The listener for the other servers.
    Servers,
}

/// The calling server on the peer listener, as identified by its certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CallingServer(pub(crate) ServerId);

/// Checks whether a server may send a request with these headers. Its certificate can still be
/// valid after it has been removed from the cluster.
pub type PeerCheck = Arc<dyn Fn(ServerId, &HeaderMap) -> Result<(), Error> + Send + Sync>;

/// A layer that passes on only requests from authenticated callers who may use the method.
#[derive(Clone)]
pub struct AuthorizeLayer {
    listener: ListenerKind,
    authenticator: Authenticator,
    clock: Arc<dyn Clock>,
    flow_control: FlowControl,
    watches: StreamSlots,
    streams: StreamSlots,
    /// The slots for streams to pods, separate from other streams. The limit is above
    /// `POD_CONNECTIONS_PER_CALLER_MAX`, so that callers get that limit's error first.
    pod_streams: StreamSlots,
    /// Health requests, which are unauthenticated and therefore counted by source address.
    health: StreamSlots,
    call_metrics: CallMetrics,
    request_bodies: RequestBodies,
    unread_responses: UnreadResponses,
    unauthenticated: UnauthenticatedCalls,
    peer_check: Option<PeerCheck>,
    access_changes: AccessChanges,
    stale_state: StaleState,
    revocation_status: RevocationStatus,
    incarnations: IncarnationCheck,
    audit: Audit,
}

/// An admitted request, with the limits that apply to it.
struct Admitted {
    method: &'static str,
    /// Buffers the body of a single-message request, which gets no slot until the body has arrived.
    request_bodies: Option<RequestBodies>,
    /// The queue that the request waits in, with its caller and purpose.
    queue: Option<(Limiter, Arc<Identity>, Purpose)>,
    /// The concurrency limit, if the caller is unauthenticated.
    unauthenticated: Option<UnauthenticatedCalls>,
    /// The budget for unsent response bytes, if the response can be large.
    unread: Option<ResponseBudget>,
    /// The slot held by a long-lived response.
    stream_slot: Option<StreamSlot>,
    /// The condition that ends a long-lived response.
    stream_end: Option<StreamEnd>,
}

/// The condition that ends a long-lived response.
enum StreamEnd {
    /// This server may no longer serve requests.
    Server,
    /// This server may no longer serve requests, or the caller's credential expires or is revoked.
    Credential(Arc<Identity>),
}

impl Admitted {
    fn unlimited(method: &'static str) -> Self {
        Self {
            method,
            request_bodies: None,
            queue: None,
            unauthenticated: None,
            unread: None,
            stream_slot: None,
            stream_end: None,
        }
    }
}

impl AuthorizeLayer {
    /// Creates the layer for one listener.
    #[must_use]
    pub fn new(
        listener: ListenerKind,
        authenticator: Authenticator,
        flow_control: FlowControl,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            listener,
            authenticator,
            clock,
            flow_control,
            watches: StreamSlots::new("watches", WATCHES_PER_SUBJECT_MAX),
            streams: StreamSlots::new("streams", STREAMS_PER_SUBJECT_MAX),
            pod_streams: StreamSlots::new("streams to pods", 4 * POD_CONNECTIONS_PER_CALLER_MAX),
            health: StreamSlots::with_limits("health checks", HEALTH),
            call_metrics: CallMetrics::new(),
            request_bodies: RequestBodies::new(),
            unread_responses: UnreadResponses::new(),
            unauthenticated: UnauthenticatedCalls::new(),
            peer_check: None,
            access_changes: AccessChanges::default(),
            stale_state: StaleState::disabled(),
            revocation_status: RevocationStatus::default(),
            incarnations: IncarnationCheck::default(),
            audit: Audit::default(),
        }
    }

    /// Ends streams when their credentials expire or are revoked.
    #[must_use]
    pub fn with_credential_expiry(self, access_changes: AccessChanges) -> Self {
        Self { access_changes, ..self }
    }

    /// Catches up with the cluster before rejecting a request that may have failed only because
    /// this server lags.
    #[must_use]
    pub fn with_catch_up(self, catch_up: CatchUp) -> Self {
        Self { stale_state: StaleState::from(catch_up), ..self }
    }

    /// Rejects all requests while this server may not act for the cluster.
    #[must_use]
    pub fn with_revocation_status(self, revocation_status: RevocationStatus) -> Self {
        Self { revocation_status, ..self }
    }

    /// Reports the cluster incarnation in responses, and rejects callers who have seen a newer one.
    #[must_use]
    pub fn with_incarnation(self, cluster_id: ClusterId, current: CurrentIncarnation) -> Self {
        Self { incarnations: IncarnationCheck::new(cluster_id, current), ..self }
    }

    /// Rejects requests from servers that fail the check.
    #[must_use]
    pub fn with_peer_check(self, peer_check: PeerCheck) -> Self {
        Self { peer_check: Some(peer_check), ..self }
    }

    /// Records rejected requests and reads in the audit log.
    #[must_use]
    pub fn with_audit(self, audit: Audit) -> Self {
        Self { audit, ..self }
    }

    /// Admits the request and adds the caller to its extensions, or returns the error.
    fn admit<B>(&self, request: &mut Request<B>) -> Result<Admitted, Error> {
        message_size::check_headers(request.headers())?;
        match self.listener {
            ListenerKind::Clients => self.admit_client(request),
            ListenerKind::Servers => self.admit_server(request),
        }
    }

    /// Rejects client requests while the audit log cannot be written, if it is configured to block.
    fn check_audit_log(&self) -> Result<(), Error> {
        match self.audit.block_reason() {
            Some(problem) if self.listener == ListenerKind::Clients => {
                Err(Error::Exhausted(problem))
            }
            _ => Ok(()),
        }
    }

    fn admit_client<B>(&self, request: &mut Request<B>) -> Result<Admitted, Error> {
        let access = permissions::required_access(request.uri().path());
        let request_bodies = Some(self.request_bodies.clone());
        if let Some((method, Access::Open)) = access {
            let stream_slot = Some(self.health.open(&source(request.extensions()).to_string())?);
            return Ok(Admitted { request_bodies, stream_slot, ..Admitted::unlimited(method) });
        }
        self.revocation_status.check()?;
        if let Some((method, Access::Secret)) = access {
            let unauthenticated = Some(self.unauthenticated.clone());
            return Ok(Admitted { request_bodies, unauthenticated, ..Admitted::unlimited(method) });
        }
        let identity = self
            .authenticator
            .identify(request.headers(), request.extensions().get::<PeerInfo>())?;
        // Attach the identity before any rejection, so that the audit log can name the caller.
        request.extensions_mut().insert(identity.clone());
        self.authenticator.check_not_revoked(&identity)?;
        self.incarnations.check(request.headers())?;
        if let Some(scope) = &identity.scope
            && (scope.port.is_some() || !permissions::accepts_sandbox_tokens(request.uri().path()))
        {
            return Err(Error::Forbidden(
                "a sandbox token allows only its pod's commands, files and ports, and a link only HTTP requests".to_owned(),
            ));
        }
        match access {
            None | Some((_, Access::Server)) => {
                return Err(Error::Unimplemented(format!(
                    "unknown method {}",
                    request.uri().path()
                )));
            }
            // Reject server certificates: they have the permissions of the control plane, and this
            // listener does not check whether the server is still a member.
            Some(_) if matches!(identity.role, Role::Server(_)) => {
                return Err(Error::Forbidden(
                    "a server may connect to other servers only, on their peer port".to_owned(),
                ));
            }
            Some((_, Access::Agent)) if identity.node().is_none() => {
                return Err(Error::Forbidden(
                    "only the agent of a node may call this method".to_owned(),
                ));
            }
            Some((_, Access::UserCertificate))
                if identity.role != Role::User || identity.method != Method::Certificate =>
            {
                return Err(Error::Forbidden(
                    "only a user with a client certificate may call this method".to_owned(),
                ));
            }
            Some((method, _)) => {
                auth::node_authorizer::check_call(&identity, method).map_err(Error::Forbidden)?
            }
        }
        let method = access.map_or("", |(method, _)| method);
        // An agent's session outlives its certificate if the node has a newer one. The session
        // checks that itself.
        let stream_end = permissions::is_stream(method).then(|| match access {
            Some((_, Access::Agent)) => StreamEnd::Server,
            _ => StreamEnd::Credential(identity.clone()),
        });
        let request_bodies = request_bodies.filter(|_| !is_client_streaming(method));
        let unread = self.unread_responses.budget_for(method, &identity.uid);
        Ok(Admitted {
            stream_end,
            request_bodies,
            unread,
            ..self.apply_flow_control(method, &identity)?
        })
    }

    fn apply_flow_control(
        &self,
        method: &'static str,
        identity: &Arc<Identity>,
    ) -> Result<Admitted, Error> {
        let queue_in =
            |limiter: &Limiter, purpose| Some((limiter.clone(), identity.clone(), purpose));
        let admitted = Admitted::unlimited(method);
        Ok(match permissions::flow_class(method) {
            FlowClass::Write => {
                Admitted { queue: queue_in(&self.flow_control.writes, Purpose::Other), ..admitted }
            }
            FlowClass::Delete => {
                Admitted { queue: queue_in(&self.flow_control.writes, Purpose::Delete), ..admitted }
            }
            FlowClass::Read => {
                Admitted { queue: queue_in(&self.flow_control.reads, Purpose::Other), ..admitted }
            }
            FlowClass::Watch => {
                Admitted { stream_slot: Some(self.open_watch(identity)?), ..admitted }
            }
            FlowClass::Exempt if POD_STREAMS.contains(&method) => {
                Admitted { stream_slot: Some(self.pod_streams.open(&identity.uid)?), ..admitted }
            }
            // Such a stream can stay open without sending any message.
            FlowClass::Exempt if is_client_streaming(method) => {
                Admitted { stream_slot: Some(self.streams.open(&identity.uid)?), ..admitted }
            }
            FlowClass::Exempt => admitted,
        })
    }

    fn open_watch(&self, identity: &Identity) -> Result<StreamSlot, Error> {
        let slot = self.watches.open(&identity.uid);
        if slot.is_err() {
            cached!(counter metric::WATCHES_REFUSED).increment(1);
        }
        slot
    }

    /// Resolves when the response must end.
    fn end_signal(&self, stream_end: StreamEnd) -> credential_expiry::EndSignal {
        let access_changes = self.access_changes.clone();
        let authenticator = self.authenticator.clone();
        let revocation_status = self.revocation_status.clone();
        Box::pin(async move {
            match stream_end {
                StreamEnd::Server => revocation_status.until_revoked().await,
                StreamEnd::Credential(identity) => tokio::select! {
                    error = access_changes.wait(&authenticator, &identity) => error.into(),
                    error = revocation_status.until_revoked() => error,
                },
            }
        })
    }

    fn admit_server<B>(&self, request: &mut Request<B>) -> Result<Admitted, Error> {
        let certificate =
            request.extensions().get::<PeerInfo>().and_then(|peer| peer.certificate.clone());
        let certificate = certificate.ok_or(auth::Error::Missing)?;
        let principal = Principal::from_certificate(&certificate, self.authenticator.cluster_id())
            .map_err(auth::Error::Certificate)?;
        let Role::Server(id) = principal.role else {
            return Err(Error::Forbidden(
                "only servers of the cluster may use this port".to_owned(),
            ));
        };
        let Some((method, Access::Server)) = permissions::required_access(request.uri().path())
        else {
            return Err(Error::Unimplemented(format!("unknown method {}", request.uri().path())));
        };
        self.authenticator.check_server(&certificate)?;
        // The consensus service rejects a removed server itself, with a response that makes it
        // exit.
        if !permissions::is_consensus(method)
            && let Some(peer_check) = &self.peer_check
        {
            peer_check(id, request.headers())?;
        }
        request.extensions_mut().insert(CallingServer(id));
        Ok(Admitted::unlimited(method))
    }
}

/// Returns the canonical source address of a request; the unspecified address if there is no
/// connection.
fn source(extensions: &Extensions) -> IpAddr {
    extensions
        .get::<PeerInfo>()
        .map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.remote.ip().to_canonical())
}
