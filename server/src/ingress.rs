//! Serves Ingresses: provides the HTTP proxy with routes, certificates and connections from this
//! server's copy of the registry.

pub(crate) mod certificates;
pub(crate) mod endpoints;
pub(crate) mod tls_status;

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use arc_swap::ArcSwap;
use boss_base::{
    clock::Clock,
    net::{Network, Port},
    tasks::{OnExit, Tasks},
};
use boss_client::tunnel::{self, Refusal};
use boss_gateway::proxy::{
    Certificate, Cluster, Endpoint, Failure, Limits, Proxy, Route, Scheme, Socket, Target,
    ingress::{ANY_HOST, Routes},
    sandbox::Domain,
};
use boss_proto::{ids::NodeName, key::Key, kind::Kind, object::Resource, v1::Ingress};
use boss_raft::{Handle, WatchError, WatchFilter, state::View};
use futures_util::future::BoxFuture;

use self::certificates::Certificates;
use crate::{
    listeners::ListenError,
    sealing::Sealer,
    sessions::{
        Sessions,
        tunnels::{Dial, DialError},
    },
};

/// The legacy annotation that names an Ingress's class, superseded by `ingressClassName`.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// The `[ingress]` section of a server that has a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The listen addresses and their schemes.
    pub listeners: Vec<(SocketAddr, Scheme)>,
    /// The Ingress classes to serve. Ingresses without a class are always served.
    pub class_names: Vec<String>,
    /// The addresses published in the status of Ingresses. If empty, the servers' hosts are used.
    pub addresses: Vec<String>,
    /// The limits of the proxy.
    pub limits: Limits,
    /// The domain of the sandbox proxy. Its requests carry tokens, so they are never routed to an
    /// Ingress, even if they reach the wrong port.
    pub sandbox_domain: Option<Domain>,
}

impl Settings {
    /// Whether a host or wildcard host belongs to the sandbox proxy.
    #[must_use]
    pub fn is_reserved(&self, host: &str) -> bool {
        self.sandbox_domain.as_ref().is_some_and(|domain| domain.contains(host))
    }

    /// Whether this server serves the Ingress's class.
    #[must_use]
    pub fn serves(&self, ingress: &Ingress) -> bool {
        let field = ingress.spec.as_ref().map(|spec| &spec.ingress_class_name);
        let annotation = || ingress.metadata.as_ref()?.annotations.get(CLASS_ANNOTATION);
        let class = field.filter(|name| !name.is_empty()).or_else(annotation);
        class.is_none_or(|class| self.class_names.contains(class))
    }
}

/// The Ingress ports, bound but not yet accepting.
pub(crate) struct Listeners {
    settings: Settings,
    ports: Vec<(Port, Scheme)>,
}

/// The dependencies of the Ingress proxy.
pub(crate) struct IngressDeps {
    pub(crate) raft: Handle,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) sealer: Sealer,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Listeners {
    pub(crate) async fn bind(settings: Settings, network: &Network) -> Result<Self, ListenError> {
        let mut ports = Vec::new();
        for &(address, scheme) in &settings.listeners {
            let listen_error = |source| ListenError { address, purpose: "Ingress", source };
            ports.push((network.bind(address).await.map_err(listen_error)?, scheme));
        }
        Ok(Self { settings, ports })
    }

    /// Serves until the tasks stop.
    pub(crate) fn serve(self, deps: IngressDeps, tasks: &Tasks) {
        let Self { settings, ports } = self;
        let limits = settings.limits;
        let certificates = Certificates::default();
        let ingresses =
            Arc::new(Ingresses { deps, settings, routes: ArcSwap::default(), certificates });
        ingresses.load(&ingresses.deps.raft.view());
        let proxy = Proxy::new(ingresses.clone(), limits, tasks.clone());
        ports.into_iter().for_each(|(port, scheme)| proxy.listen(port, scheme));
        let stopping = tasks.token();
        tasks.spawn("ingress-routes", OnExit::StopProcess, async move {
            stopping.run_until_cancelled(ingresses.watch_routes()).await;
        });
    }
}

/// Returns all Ingresses in the registry.
pub(crate) fn list_ingresses(view: &View) -> Vec<&Ingress> {
    view.list(Kind::Ingress, None)
        .filter_map(|record| Ingress::from_object(&record.object))
        .collect()
}

/// Returns the warning for an Ingress whose hosts belong to other namespaces, if any do. It does
/// not reveal those namespaces.
pub(crate) fn describe_host_conflicts(hosts: &BTreeSet<String>) -> Option<String> {
    let first = match hosts.first()?.as_str() {
        ANY_HOST => "the default for all other hosts (a rule without a host, or defaultBackend)",
        host => host,
    };
    let suffix = match hosts.len() - 1 {
        0 => String::new(),
        count => format!(", as do {count} more hosts"),
    };
    Some(format!(
        "{first} belongs to another namespace{suffix}: this Ingress gets no requests for it"
    ))
}

struct Ingresses {
    deps: IngressDeps,
    settings: Settings,
    routes: ArcSwap<Routes>,
    certificates: Certificates,
}

impl Ingresses {
    /// Keeps the routes up to date. Services, pods and Secrets are looked up on demand.
    async fn watch_routes(&self) {
        let raft = &self.deps.raft;
        loop {
            let mut watcher = {
                let view = raft.view();
                self.load(&view);
                raft.watch(WatchFilter::in_kind(Kind::Ingress), view.revision())
            };
            if let Err(WatchError::Closed) = watcher.next().await {
                // The server is shutting down and will cancel this task.
                std::future::pending::<()>().await;
            }
        }
    }

    fn load(&self, view: &View) {
        let routes = Routes::new(&list_ingresses(view), |ingress| self.settings.serves(ingress));
        self.routes.store(Arc::new(routes));
        self.certificates.forget_stale(view);
    }
}

impl Cluster for Ingresses {
    fn route<'a>(
        &'a self,
        target: &'a Target,
        _head: &'a mut http::request::Parts,
        _client: IpAddr,
    ) -> BoxFuture<'a, Result<Route, Failure>> {
        let IngressDeps { raft, clock, .. } = &self.deps;
        let routes = self.routes.load();
        let backend = if self.settings.is_reserved(&target.host) {
            Err(Failure::NoRoute)
        } else {
            routes.backend(target)
        };
        let route = backend.map(|backend| {
            let caller = format!("ingresses of {}", backend.service.namespace);
            let endpoints = endpoints::choose(&raft.view(), backend, &caller, clock.random_u64());
            Route::Forward { endpoints, revoked: None }
        });
        Box::pin(std::future::ready(route))
    }

    fn certificate(&self, server_name: &str) -> Option<Certificate> {
        let secret = self.routes.load().secret(server_name)?;
        self.certificates.get(self.deps.raft.view().get(&secret)?, &self.deps.sealer)
    }

    fn dial<'a>(
        &'a self,
        endpoint: &'a Endpoint,
    ) -> BoxFuture<'a, Result<Box<dyn Socket>, Failure>> {
        let dial = dial_request(endpoint);
        Box::pin(async move {
            await_network_policies(&self.deps.sessions, endpoint).await?;
            match self.deps.sessions.dial(&dial).await {
                Ok(connection) => Ok(Box::new(connection) as Box<dyn Socket>),
                Err(error) => {
                    tracing::debug!(node = %dial.node, target = %dial.target, %error, "failed to connect to an Ingress backend");
                    Err(to_failure(&error))
                }
            }
        })
    }
}

/// Waits until the pod's network policies are enforced, as for an exec request, because an HTTP
/// request can make the pod run code.
pub(crate) async fn await_network_policies(
    sessions: &Arc<Sessions>,
    endpoint: &Endpoint,
) -> Result<(), Failure> {
    let pod = Key::new(Kind::Pod, &*endpoint.namespace, &*endpoint.pod_name);
    sessions
        .await_network_policies(&pod, &endpoint.caller)
        .await
        .map_err(|error| to_failure(&error))
}

pub(crate) fn dial_request(endpoint: &Endpoint) -> Dial {
    let Endpoint { caller, namespace, node, pod_uid, address, port, .. } = endpoint.clone();
    let target = tunnel::Target { pod_uid, address, port };
    Dial { caller, namespace, node: NodeName::new(node), target }
}

pub(crate) fn to_failure(error: &DialError) -> Failure {
    match error {
        DialError::Limit(_) | DialError::Refused(Refusal::TooMany | Refusal::Busy(_)) => {
            Failure::Overloaded
        }
        DialError::Refused(Refusal::PortClosed) => Failure::PortClosed,
        DialError::Refused(Refusal::TimedOut) => Failure::TimedOut,
        DialError::Unsupported(_)
        | DialError::Unreachable(_)
        | DialError::Refused(Refusal::NotRunning | Refusal::Failed(_)) => Failure::Unreachable,
    }
}
