//! Forwards the Kubernetes API's requests for `pods/proxy`, `services/proxy` and APIServices
//! through the tunnels. Each is authorized, audited, and ended when its permission is revoked.

mod access;
mod api_services;
mod ports;

use std::{sync::Arc, time::Duration};

use axum::body::Body;
use boss_base::{
    clock::Clock,
    tasks::Tasks,
    tls::{self, PeerInfo},
};
use boss_gateway::kubernetes::proxy::{Forwarder, Target, remove_credentials};
use boss_proto::{ids::Revision, v1::WhoAmIResponse};
use boss_proxy::{
    Endpoint, Socket,
    upstream::{self, Trust},
};
use boss_raft_state::View;
use boss_server_access::{
    audit::{Audit, Call, truncate},
    auth::Authenticator,
};
use boss_server_membership::pki::self_revocation::RevocationStatus;
use boss_server_registry::{
    reads::{Consistency, Reads},
    webhooks::Webhooks,
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response, StatusCode, header::HOST, request::Parts};

use self::access::Access;

/// The interval at which a running request is authorized again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The size limit of a path in the audit log.
const AUDITED_PATH_BYTES_MAX: usize = 512;

/// The status and the message of a request that was not forwarded.
type Failure = (StatusCode, String);

/// The forwarder of one server.
#[derive(Clone)]
pub(crate) struct ApiProxy {
    pub(crate) reads: Reads,
    pub(crate) webhooks: Webhooks,
    pub(crate) authenticator: Authenticator,
    pub(crate) revocation_status: RevocationStatus,
    pub(crate) audit: Audit,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) tasks: Tasks,
}

/// Where and how a request is sent.
#[derive(Default)]
struct Destination {
    pods: Vec<Endpoint>,
    host: String,
    path: String,
    is_tls: bool,
    /// `None` accepts any certificate.
    ca_bundle: Option<Bytes>,
    client_certificate: Option<tls::Identity>,
    headers: HeaderMap,
}

impl Forwarder for ApiProxy {
    fn is_delegated(&self, group: &str, version: &str) -> bool {
        api_services::find(&self.reads.view(), &format!("{version}.{group}"))
            .is_some_and(|spec| spec.group == group)
    }

    fn available_versions(&self) -> Vec<(String, String)> {
        api_services::available_versions(&self.reads.view())
    }

    fn forward(
        &self,
        target: Target,
        impersonated: Option<WhoAmIResponse>,
        request: Request<Body>,
    ) -> BoxFuture<'_, Result<Response<Body>, Failure>> {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let view = self.view(Consistency::Linearizable).await?;
            let caller =
                self.authenticator.identify(&head.headers, head.extensions.get::<PeerInfo>());
            let caller = caller.map_err(|error| (StatusCode::UNAUTHORIZED, error.to_string()))?;
            let access = Access::new(caller, impersonated, target);
            let decision = access.admit(&view, &self.webhooks).await;
            self.record(&access, &head, decision.as_ref().err());
            decision.map_err(|reason| (StatusCode::FORBIDDEN, reason))?;
            let destination = match &access.target {
                Target::Port(port) => {
                    ports::destination(&view, port, &access.caller.uid, self.clock.random_u64())?
                }
                Target::Aggregated(request) => Destination {
                    path: head.uri.path().to_owned(),
                    ..self
                        .api_destination(&view, &request.api_service, &access)
                        .map_err(unavailable)?
                },
            };
            drop(view);
            self.send(destination, access, head, body).await
        })
    }
}

impl ApiProxy {
    async fn view(&self, consistency: Consistency) -> Result<View, Failure> {
        if self.revocation_status.check().is_err() || self.audit.block_reason().is_some() {
            return Err(unavailable("this server cannot check permissions now"));
        }
        self.reads.at(consistency).await.map_err(unavailable)
    }

    async fn send(
        &self,
        destination: Destination,
        access: Access,
        mut head: Parts,
        body: Body,
    ) -> Result<Response<Body>, Failure> {
        let connect = tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(self.connect(&destination)));
        let socket = connect.await.map_err(unavailable)??;
        let Destination { host, path, mut headers, .. } = destination;
        let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        head.uri = format!("{path}{query}").parse::<http::Uri>().map_err(unavailable)?;
        headers.insert(HOST, http::HeaderValue::from_str(&host).map_err(unavailable)?);
        remove_credentials(&mut head.headers);
        let revoked = Box::pin(self.clone().until_revoked(access));
        let request = Request::from_parts(head, body);
        upstream::forward(socket, request, headers, revoked, &self.tasks).await.map_err(unavailable)
    }

    async fn connect(&self, destination: &Destination) -> Result<Box<dyn Socket>, Failure> {
        let socket = self.webhooks.dial(&destination.pods).await.map_err(unavailable)?;
        if !destination.is_tls {
            return Ok(socket);
        }
        let trust = destination.ca_bundle.as_deref().map_or(Trust::Any, Trust::Bundle);
        let certificate = destination.client_certificate.as_ref();
        upstream::connect_tls(socket, &destination.host, trust, certificate)
            .await
            .map_err(unavailable)
    }

    async fn until_revoked(self, access: Access) {
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            let Ok(view) = self.view(Consistency::Local(Revision::default())).await else { return };
            if access.check(&view).is_err()
                || self.authenticator.check_not_expired(&access.caller).is_err()
            {
                return;
            }
        }
    }

    fn record(&self, access: &Access, head: &Parts, denial: Option<&String>) {
        let peer = head.extensions.get::<PeerInfo>();
        let path = truncate(head.uri.path().to_owned(), AUDITED_PATH_BYTES_MAX);
        self.audit.record_call(Call {
            time_ms: self.clock.unix_millis(),
            user: access.caller.username.clone(),
            uid: access.caller.uid.clone(),
            groups: access.caller.groups.clone(),
            from: peer.map(|peer| peer.remote.ip().to_canonical().to_string()).unwrap_or_default(),
            method: "proxy".to_owned(),
            object: format!("{} {path} as {}", head.method, access.user.username),
            code: if denial.is_some() { "PERMISSION_DENIED" } else { "OK" },
            message: denial.cloned().unwrap_or_default(),
        });
    }
}

fn unavailable(problem: impl std::fmt::Display) -> Failure {
    (StatusCode::SERVICE_UNAVAILABLE, format!("error trying to reach service: {problem}"))
}
