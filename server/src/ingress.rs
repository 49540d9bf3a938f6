//! Serves Ingresses: provides the HTTP proxy with routes, certificates and connections from this
//! server's copy of the registry.

use std::{net::IpAddr, sync::Arc};

use arc_swap::ArcSwap;
use boss_base::{
    clock::Clock,
    net::{Network, Port},
    tasks::{OnExit, Tasks},
};
use boss_proto::kind::Kind;
use boss_proxy::{
    Certificate, Cluster, Endpoint, Failure, Proxy, Route, Scheme, Socket, Target, ingress::Routes,
};
use boss_raft::{Handle, WatchError};
use boss_raft_state::{View, WatchFilter};
use boss_server_access::sealing::Sealer;
use boss_server_objects::ingress::{Settings, endpoints::choose, list_ingresses};
use boss_server_registry::{nodes::Nodes, tls_secrets::Certificates};
use boss_server_sessions::Sessions;
use futures_util::future::BoxFuture;

use crate::listeners::ListenError;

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
            let endpoints = choose(&raft.view(), backend, &caller, clock.random_u64());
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
        self.deps.sessions.clone().connect(endpoint)
    }
}
