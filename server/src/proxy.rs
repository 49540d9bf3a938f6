//! Serves the sandbox proxy: authorizes each HTTP request against this server's copy of the
//! registry, waits for its pod, and connects to it.

mod access;
mod audit;
mod backends;

use std::{
    net::{IpAddr, SocketAddr},
    ops::ControlFlow,
    sync::Arc,
    time::Duration,
};

use axum::body::Body;
use boss_base::{
    clock::Clock,
    net::{Network, Port},
    tasks::Tasks,
    tls::PeerInfo,
};
use boss_client::tunnel::Refusal;
use boss_gateway::compat;
use boss_proto::{ids::Revision, key::Key, kind::Kind};
use boss_proxy::{
    Certificate, Cluster, Endpoint, Failure, Limits, Proxy, Route, Scheme, Socket, Target,
    sandbox::{Domain, Request, requested_host},
};
use boss_raft::{Handle, WatchError};
use boss_raft_state::{View, WatchFilter};
use boss_server_access::{audit::Audit, auth::Authenticator, error};
use boss_server_api::middleware::trace_http;
use boss_server_membership::pki::self_revocation::RevocationStatus;
use boss_server_registry::{
    reads::{Consistency, Reads},
    tls_secrets::Certificates,
};
use boss_server_sessions::{
    Sessions, endpoints,
    tunnels::DialError,
    waking::{self, IfHibernated},
};
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use tokio::time::{Instant, sleep, timeout};

use self::{
    access::{Caller, Denied},
    audit::AccessAudit,
};
use crate::listeners::ListenError;

/// The interval at which a long-running request is authorized again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The initial backoff between attempts to connect to a starting pod. It doubles.
const REDIAL_BACKOFF_MIN: Duration = Duration::from_millis(5);
const REDIAL_BACKOFF_MAX: Duration = Duration::from_millis(200);

/// The `[proxy]` section of a server that has a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The listen addresses and their schemes.
    pub listeners: Vec<(SocketAddr, Scheme)>,
    /// The domain under which clients reach the proxy.
    pub domain: Domain,
    /// The Secret with the certificate for HTTPS.
    pub tls_secret: Option<Key>,
    /// How long a request waits for a pod that is not ready.
    pub wait: Duration,
    /// The limits of the proxy.
    pub limits: Limits,
}

/// The proxy's ports, bound but not yet accepting.
pub(crate) struct Listeners {
    settings: Settings,
    ports: Vec<(Port, Scheme)>,
}

/// The dependencies of the sandbox proxy.
pub(crate) struct ProxyDeps {
    pub(crate) raft: Handle,
    pub(crate) reads: Reads,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) authenticator: Authenticator,
    pub(crate) revocation_status: RevocationStatus,
    pub(crate) audit: Audit,
    /// Serves the ports of E2B's agent and code interpreter.
    pub(crate) compat: compat::Api,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Listeners {
    pub(crate) async fn bind(settings: Settings, network: &Network) -> Result<Self, ListenError> {
        let mut ports = Vec::new();
        for &(address, scheme) in &settings.listeners {
            let listen_error =
                |source| ListenError { address, purpose: "the sandbox proxy", source };
            ports.push((network.bind(address).await.map_err(listen_error)?, scheme));
        }
        Ok(Self { settings, ports })
    }

    /// Serves until the tasks stop.
    pub(crate) fn serve(self, deps: ProxyDeps, tasks: &Tasks) {
        let Self { settings, ports } = self;
        let limits = settings.limits;
        let audit = AccessAudit::new(deps.audit.clone(), deps.clock.clone());
        let certificates = Certificates::default();
        let sandboxes = SandboxRouter { deps: Arc::new(deps), settings, audit, certificates };
        let proxy = Proxy::new(Arc::new(sandboxes), limits, tasks.clone());
        ports.into_iter().for_each(|(port, scheme)| proxy.listen(port, scheme));
    }
}

impl ProxyDeps {
    /// Returns a view for authorization. A local view requires recent contact with the leader, so a
    /// partitioned server serves no requests.
    async fn view(&self, consistency: Consistency) -> Result<View, Failure> {
        if self.revocation_status.check().is_err() || self.audit.block_reason().is_some() {
            return Err(Failure::Unavailable);
        }
        self.reads.at(consistency).await.map_err(|_| Failure::Unavailable)
    }

    async fn local_view(&self) -> Result<View, Failure> {
        self.view(Consistency::Local(Revision::default())).await
    }

    /// Resolves when the request is no longer authorized.
    async fn until_revoked(self: Arc<Self>, request: Request, pods: Vec<Key>) {
        loop {
            sleep(RECHECK_INTERVAL).await;
            let Ok(view) = self.local_view().await else { return };
            let caller = access::authorize_request(&view, &self.authenticator, &request);
            if !caller.is_ok_and(|caller| pods.iter().all(|pod| caller.may_reach(&view, pod))) {
                return;
            }
        }
    }
}

struct SandboxRouter {
    deps: Arc<ProxyDeps>,
    settings: Settings,
    audit: AccessAudit,
    certificates: Certificates,
}

impl SandboxRouter {
    /// Authorizes the request and returns the result of `find`. A denial is final only on a
    /// linearizable view: the pod or the permission may just have been created through another
    /// server.
    async fn authorize<T>(
        &self,
        request: &Request,
        client: IpAddr,
        find: impl Fn(&View, &Caller) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let decide = |view: &View| {
            let caller = access::authorize_request(view, &self.deps.authenticator, request)?;
            self.audit.record_allowed(&caller, request, client);
            Ok::<_, Denied>(find(view, &caller)?)
        };
        if let Ok(result) = decide(&self.deps.local_view().await?) {
            return Ok(result);
        }
        let mut view = self.deps.view(Consistency::Linearizable).await?;
        let deadline = Instant::now() + self.settings.wait;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            match decide(&view) {
                Ok(result) => return Ok(result),
                Err(Denied { failure: Failure::NotReady, .. }) if !remaining.is_zero() => {}
                Err(denied) => {
                    self.audit.record_denied(&denied, request, client);
                    return Err(denied.failure);
                }
            }
            let key = &request.address.key;
            if let Some(sandbox_uid) = waking::unavailable_sandbox(&view, key) {
                drop(view);
                let waking =
                    self.deps.sessions.await_available(key, &sandbox_uid, IfHibernated::Wake);
                match timeout(remaining, waking).await {
                    Ok(Ok(())) | Err(_) => {}
                    Ok(Err(error::Error::Unavailable(_))) => {
                        return Err(Failure::Unavailable);
                    }
                    Ok(Err(_)) => return Err(Failure::NotRunning),
                }
                view = self.deps.local_view().await?;
                continue;
            }
            let Key { kind, namespace, name } = key.clone();
            let filter =
                WatchFilter { kind, namespace: Some(namespace), node: None, name: Some(name) };
            let mut changes = self.deps.raft.watch(filter, view.revision());
            drop(view);
            let changed = timeout(remaining.min(RECHECK_INTERVAL), changes.next()).await;
            if let Ok(Err(WatchError::Closed)) = changed {
                return Err(Failure::Unavailable);
            }
            view = self.deps.local_view().await?;
        }
    }

    /// Connects to an endpoint, retrying while the pod is starting. A Service endpoint is not
    /// retried, because others can be used instead.
    async fn connect(&self, endpoint: &Endpoint) -> Result<Box<dyn Socket>, Failure> {
        let ProxyDeps { sessions, raft, clock, .. } = &*self.deps;
        endpoints::await_network_policies(sessions, endpoint).await?;
        let dial = endpoints::dial_request(endpoint);
        let deadline = Instant::now() + self.settings.wait;
        let mut backoff = REDIAL_BACKOFF_MIN;
        loop {
            let error = match sessions.dial(&dial).await {
                Ok(connection) => return Ok(Box::new(connection)),
                Err(error) => error,
            };
            let pod = || backends::pod_of(&raft.view(), endpoint);
            let (failure, is_transient) = match error {
                DialError::Refused(Refusal::NotRunning) => {
                    pod()?;
                    (Failure::NotReady, true)
                }
                DialError::Refused(Refusal::PortClosed) => {
                    (Failure::PortClosed, backends::is_starting(&*pod()?, clock.unix_seconds()))
                }
                error => (endpoints::to_failure(&error), false),
            };
            if !is_transient || endpoint.address.is_some() || Instant::now() >= deadline {
                return Err(failure);
            }
            sleep(backoff).await;
            backoff = REDIAL_BACKOFF_MAX.min(2 * backoff);
        }
    }
}

impl Cluster for SandboxRouter {
    fn intercept(
        &self,
        request: http::Request<Incoming>,
        client: IpAddr,
    ) -> ControlFlow<BoxFuture<'static, http::Response<Body>>, http::Request<Incoming>> {
        let (mut head, body) = request.into_parts();
        if !compat::Api::is_sdk_request(&head) {
            return ControlFlow::Continue(http::Request::from_parts(head, body));
        }
        // Rate limits and the audit log use the source address.
        head.extensions.insert(PeerInfo::new((client, 0).into(), None));
        let request = http::Request::from_parts(head, Body::new(body));
        let compat = self.deps.compat.clone();
        ControlFlow::Break(trace_http(request, |request| compat.serve_sandbox(request)))
    }

    fn route<'a>(
        &'a self,
        target: &'a Target,
        head: &'a mut http::request::Parts,
        client: IpAddr,
    ) -> BoxFuture<'a, Result<Route, Failure>> {
        Box::pin(async move {
            let request = Request::take(&self.settings.domain, target, head)?;
            if request.opens_link {
                self.authorize(&request, client, |_, _| Ok(())).await?;
                return Ok(Route::Respond(Box::new(
                    request.redirect(&self.settings.domain, head)?,
                )));
            }
            let clock = &*self.deps.clock;
            let find = |view: &View, caller: &Caller| {
                let record = view.get(&request.address.key);
                let host = record
                    .and_then(|record| requested_host(record.metadata(), request.address.port));
                backends::find(view, &request, caller, clock).map(|endpoints| (endpoints, host))
            };
            let (endpoints, host) = self.authorize(&request, client, find).await?;
            if let Some(host) = host {
                head.headers.insert(http::header::HOST, host);
            }
            let behind_service =
                endpoints.iter().filter(|_| request.address.key.kind == Kind::Service);
            let pods = behind_service.map(backends::key_of).collect();
            let revoked = Arc::clone(&self.deps).until_revoked(request, pods);
            Ok(Route::Forward { endpoints, revoked: Some(Box::pin(revoked)) })
        })
    }

    fn certificate(&self, _server_name: &str) -> Option<Certificate> {
        let view = self.deps.raft.view();
        let secret = view.get(self.settings.tls_secret.as_ref()?)?;
        self.certificates.get(secret, self.deps.reads.sealer())
    }

    fn dial<'a>(
        &'a self,
        endpoint: &'a Endpoint,
    ) -> BoxFuture<'a, Result<Box<dyn Socket>, Failure>> {
        Box::pin(self.connect(endpoint))
    }
}
