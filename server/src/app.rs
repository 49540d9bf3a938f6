//! Builds the server from its configuration, runs it and stops it. This is the only module that
//! depends on every component.

mod access_tokens;
mod build_error;
mod formation;
mod groups;
mod http1;
mod http_apis;
mod identity;
mod ports;

use std::{sync::Arc, time::Duration};

use ::http::HeaderMap;
use boss_base::{
    clock::Clock,
    metric_definitions::server as metric_definitions,
    net::Network,
    tasks::{OnExit, Tasks},
    telemetry::{Definition, Metrics},
    tls::{self, OpenConnections},
};
use boss_raft::{
    Handle, PeerDialer,
    config::{Limits, Media},
};
use boss_server_access::{
    audit::Audit,
    auth::{AccessChanges, Authenticator, oidc},
    flow_control::FlowControl,
    sealing::Sealer,
};
use boss_server_api::{AuthorizeLayer, ListenerKind, Services};
use boss_server_controller::ManagerDeps;
use boss_server_membership::{
    self as members, CertificateManager, Members,
    pki::self_revocation::{self, RevocationStatus},
};
use boss_server_placement::PlaceOnCreate;
use boss_server_registry::{
    bucket::Storage,
    lifecycle::{Dispatcher, LifecycleLog},
    reads::Reads,
    webhooks::{Webhooks, WebhooksDeps},
    writes::{self, Peers, Writes},
};
use boss_server_sessions::{self as sessions, Sessions};
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

pub use self::build_error::BuildError;
use self::{
    groups::Groups,
    ports::{catch_up, check_peer, current_incarnation, serve_clients, serve_peers},
};
use crate::{
    config::Config,
    controllers,
    gauges::Gauges,
    http::{self, Probes},
    ingress,
    listeners::BoundListeners,
    proxy,
};

/// How often the certificate files are checked for changes.
const TLS_RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// How often histograms are compacted, which limits their memory.
const METRICS_UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The external dependencies of a server.
#[derive(Clone)]
pub struct Environment {
    /// Time and randomness.
    pub clock: Arc<dyn Clock>,
    /// The metrics served at `/metrics`, if any.
    pub metrics: Option<Metrics>,
    /// The owner of all the server's tasks.
    pub tasks: Tasks,
    /// The network on which the server listens and connects.
    pub network: Network,
    /// The storage under the Raft log.
    pub media: Media,
    /// A separate runtime for the agents of a large cluster. Without it, they share the main
    /// runtime.
    pub agents_runtime: Option<tokio::runtime::Handle>,
}

impl Environment {
    /// Creates the environment of the real machine, with this clock and these metrics.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, metrics: Option<Metrics>) -> Self {
        Self {
            clock,
            metrics,
            tasks: Tasks::new(),
            network: Network::default(),
            media: Media::default(),
            agents_runtime: None,
        }
    }
}

/// A server, built and not yet running.
pub struct App {
    config: Config,
    environment: Environment,
    groups: Groups,
    listeners: BoundListeners,
    ingress: Option<ingress::Listeners>,
    proxy: Option<proxy::Listeners>,
    raft: Handle,
    authenticator: Authenticator,
    services: Services,
    sessions: Arc<Sessions>,
    flow_control: FlowControl,
    place_on_create: PlaceOnCreate,
    audit: Audit,
    identity: tls::Identity,
    certificate_manager: CertificateManager,
    revocation_watcher: self_revocation::RevocationWatcher,
}

/// The reason why a running server stopped by itself.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// An essential task exited.
    #[error("{0}")]
    Task(boss_base::tasks::Failure),
    /// Consensus failed.
    #[error("consensus has stopped: {0}")]
    Consensus(String),
    /// The server was removed from the cluster, so restarting it will not help.
    #[error("{0}")]
    Expelled(String),
    /// State fetched from another server will be installed at the next start.
    #[error("{0}")]
    Restart(String),
    /// The cluster could not be formed.
    #[error("failed to form the cluster")]
    Formation(#[source] boss_raft::InitializeError),
}

impl App {
    /// Binds the ports, opens the data directory and starts Raft, without serving requests yet. On
    /// failure, all tasks that it started are stopped.
    ///
    /// The future is boxed, because the crate that polls an `async fn` compiles it, with all it awaits.
    pub fn build(
        config: Config,
        environment: Environment,
    ) -> BoxFuture<'static, Result<Self, BuildError>> {
        Box::pin(async {
            let tasks = environment.tasks.clone();
            let result = Box::pin(Self::assemble(config, environment)).await;
            if result.is_err() {
                groups::stop_remaining(&tasks).await;
            }
            result
        })
    }

    async fn assemble(config: Config, environment: Environment) -> Result<Self, BuildError> {
        let groups = Groups::new(environment.tasks.clone());
        boss_base::metric_definitions::raft::ALL
            .iter()
            .chain(metric_definitions::ALL)
            .for_each(Definition::describe);
        let clock = environment.clock.clone();
        let identity = identity::load(&config, &*clock)?;
        let token_keys = identity::load_token_keys(&config)?;
        let signer = identity::load_signer(&config)?;
        let join_settings = identity::join_settings(&config)?;
        let sealer = Sealer::load(config.cluster_id.clone(), config.sealing_keys.clone())?;
        sealer.reload_on_change(&groups.all);
        let storage = Storage::new(sealer.clone(), config.bucket.clone(), &config.cluster_id)?;
        storage.start_probing(&groups.all, config.id);
        let provider = config.oidc.clone().map(oidc::Provider::load).transpose()?;
        if let Some(provider) = &provider {
            provider.reload_on_change(&groups.all);
        }
        let inbound = OpenConnections::default();
        let outbound = OpenConnections::default();
        let listeners =
            BoundListeners::bind(config.listen, &identity, &environment.network, &inbound).await?;
        let ingress = match config.ingress.clone() {
            Some(settings) => Some(ingress::Listeners::bind(settings, &environment.network).await?),
            None => None,
        };
        let proxy = match config.proxy.clone() {
            Some(settings) => Some(proxy::Listeners::bind(settings, &environment.network).await?),
            None => None,
        };
        identity.reload_on_change(&groups.all, TLS_RELOAD_INTERVAL);
        let network = environment.network.clone();
        let dialer = PeerDialer::tls_over(
            network,
            identity.clone(),
            config.cluster_id.clone(),
            outbound.clone(),
            config.members.clone(),
        );
        let audit = Audit::start(config.audit.clone(), clock.clone(), &groups.all)
            .map_err(|error| BuildError::Audit { path: config.audit.directory.clone(), error })?;
        let path = config.data_dir.join("lifecycle");
        let lifecycle =
            LifecycleLog::start(path.clone(), &config.lifecycle, clock.clone(), &groups.all)
                .map_err(|error| BuildError::Lifecycle { path, error })?;
        let raft = start_raft(&config, &environment, &audit, &lifecycle, dialer.clone()).await?;
        let registry = raft.clone();
        let authenticator = Authenticator::new(
            config.cluster_id.clone(),
            token_keys,
            identity.clone(),
            clock.clone(),
        )
        .with_registry(move || registry.view());
        let revocation_watcher = self_revocation::RevocationWatcher {
            revocation_status: RevocationStatus::default(),
            identity: identity.clone(),
            authenticator: authenticator.clone(),
            access_changes: AccessChanges::default(),
            raft: raft.clone(),
            inbound,
            outbound,
        };
        revocation_watcher.enable_revocation_checks();
        let peers = Peers::new(raft.clone(), dialer, config.members.clone());
        let sessions = Sessions::new(sessions::SessionsDeps {
            handle: raft.clone(),
            clock: clock.clone(),
            tasks: groups.serving.clone(),
            peers: peers.clone(),
            cluster_id: config.cluster_id.clone(),
            server_id: config.id,
            storage: storage.clone(),
        });
        let webhooks = Webhooks::start(WebhooksDeps {
            raft: raft.clone(),
            sessions: sessions.clone(),
            network: environment.network.clone(),
            clock: clock.clone(),
            tasks: groups.all.clone(),
        });
        let flow_control = FlowControl::new(&clock);
        let place_on_create = PlaceOnCreate::default();
        let members = Members::new(members::MembersDeps {
            raft: raft.clone(),
            peers: peers.clone(),
            authenticator: authenticator.clone(),
            clock: clock.clone(),
            signer,
            identity: identity.clone(),
            cluster_id: config.cluster_id.clone(),
            join_settings,
            storage,
            audit: audit.clone(),
        });
        let certificate_manager = CertificateManager {
            identity: identity.clone(),
            members: members.clone(),
            clock: clock.clone(),
            revocation_status: revocation_watcher.revocation_status.clone(),
            tasks: groups.all.clone(),
        };
        let services = Services {
            lifecycle,
            members,
            id: config.id,
            cluster_id: config.cluster_id.clone(),
            writes: Writes::new(writes::WritesDeps {
                id: config.id,
                raft: raft.clone(),
                authenticator: authenticator.clone(),
                peers: peers.clone(),
                flow_control: flow_control.clone(),
                sealer: sealer.clone(),
                clock: clock.clone(),
                tasks: groups.all.clone(),
                webhooks: webhooks.clone(),
                placer: place_on_create.placer(),
                sessions: sessions.clone(),
                ingress: config.ingress.clone(),
            }),
            reads: Reads::new(
                raft.clone(),
                authenticator.clone(),
                sealer.clone(),
                clock.clone(),
                &groups.serving,
            ),
            clock,
            sealer,
            provider,
            webhooks,
            token_issuer: config.token_issuer.clone(),
            compat: config.compat.clone(),
            access_tokens: access_tokens::new(raft.clone(), peers.clone()),
            proxy_url: config.proxy.as_ref().map(|proxy| proxy.domain.url().to_owned()),
            authenticator: authenticator.clone(),
            access_changes: revocation_watcher.access_changes.clone(),
            audit: audit.clone(),
            revocation_status: revocation_watcher.revocation_status.clone(),
            raft: raft.clone(),
            peers,
            sessions: sessions.clone(),
        };
        Ok(Self {
            config,
            environment,
            groups,
            listeners,
            ingress,
            proxy,
            raft,
            authenticator,
            services,
            sessions,
            flow_control,
            place_on_create,
            audit,
            identity,
            certificate_manager,
            revocation_watcher,
        })
    }

    /// Serves until `shutdown` is cancelled or an essential component fails, then shuts down in
    /// order.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), RunError>> {
        Box::pin(self.serve_until(shutdown))
    }

    async fn serve_until(self, shutdown: CancellationToken) -> Result<(), RunError> {
        let Self {
            config,
            environment,
            groups,
            listeners,
            ingress,
            proxy,
            raft,
            authenticator,
            services,
            sessions,
            flow_control,
            place_on_create,
            audit,
            identity,
            certificate_manager,
            revocation_watcher,
        } = self;
        certificate_manager.start();
        services.lifecycle.start_backfill(raft.clone(), services.peers.clone());
        let audit_head_loop = services.members.clone().run_audit_head_loop(groups.all.token());
        groups.all.spawn("audit-heads", OnExit::StopProcess, audit_head_loop);
        let authorize = |listener| {
            let authorize = AuthorizeLayer::new(
                listener,
                authenticator.clone(),
                flow_control.clone(),
                environment.clock.clone(),
            );
            authorize.with_audit(audit.clone())
        };
        let gauges = Gauges::new(
            raft.clone(),
            identity,
            [("api", listeners.api.slots()), ("peer", listeners.peer.slots())],
        );
        let members = raft.clone();
        let peer_check = move |id, headers: &HeaderMap| check_peer(&members, id, headers);
        let access_changes = revocation_watcher.access_changes.clone();
        let revocation_status = revocation_watcher.revocation_status.clone();
        groups.serving.spawn("credential-ends", OnExit::StopProcess, {
            let changes = access_changes.clone();
            let raft = raft.clone();
            let token = groups.serving.token();
            async move {
                token.run_until_cancelled(changes.follow(raft)).await;
            }
        });
        groups.serving.spawn("standing", OnExit::StopProcess, {
            let token = groups.serving.token();
            async move {
                token.run_until_cancelled(revocation_watcher.run()).await;
            }
        });
        let servers_authorize =
            authorize(ListenerKind::Servers).with_peer_check(Arc::new(peer_check));
        serve_peers(&groups.peering, listeners.peer, servers_authorize, &services);
        let clients_authorize = authorize(ListenerKind::Clients)
            .with_credential_expiry(access_changes)
            .with_revocation_status(revocation_status.clone())
            .with_catch_up(catch_up(&raft))
            .with_incarnation(config.cluster_id.clone(), current_incarnation(&raft));
        let (compat, client) = serve_clients(
            &groups.serving,
            listeners.api,
            clients_authorize,
            &services,
            environment.agents_runtime.clone(),
        );
        if let Some(listeners) = ingress {
            let parts = ingress::IngressDeps {
                raft: raft.clone(),
                sessions: sessions.clone(),
                sealer: services.sealer.clone(),
                clock: environment.clock.clone(),
            };
            listeners.serve(parts, &groups.serving);
        }
        if let Some(listeners) = proxy {
            let parts = proxy::ProxyDeps {
                compat,
                raft: raft.clone(),
                reads: services.reads.clone(),
                sessions: sessions.clone(),
                authenticator: authenticator.clone(),
                revocation_status: revocation_status.clone(),
                audit: audit.clone(),
                clock: environment.clock.clone(),
            };
            listeners.serve(parts, &groups.serving);
        }
        let probes = Probes::new(
            raft.clone(),
            environment.metrics.clone().map(|metrics| (metrics, gauges)),
            groups.serving.token(),
        )
        .with_token_keys(authenticator, config.token_issuer.clone())
        .with_revocation_status(revocation_status);
        groups.all.spawn(
            "http",
            OnExit::StopProcess,
            http::serve(listeners.http, probes, groups.all.token()),
        );
        if let Some(metrics) = environment.metrics {
            groups.all.spawn(
                "metrics-upkeep",
                OnExit::Log,
                run_metrics_upkeep(metrics, groups.all.token()),
            );
        }
        controllers::start(controllers::ControllerDeps {
            dispatcher: Some(Dispatcher::new(
                services.lifecycle.clone(),
                &config.lifecycle,
                raft.clone(),
                services.sealer.clone(),
                environment.network,
            )),
            shared: ManagerDeps {
                handle: raft.clone(),
                clock: environment.clock,
                tasks: groups.leading.clone(),
                sessions,
                sealer: services.sealer.clone(),
                peers: services.peers.clone(),
                webhooks: services.webhooks.clone(),
                placer: place_on_create.placer(),
            },
            place_on_create,
            terminated_pods_max: config.terminated_pods_max,
            usage_interval: config.usage_interval,
            authenticator: Some(services.authenticator.clone()),
            client: Some(client),
            ingress: config.ingress.clone(),
        });
        tracing::info!(
            id = %config.id, cluster = %config.cluster_id, api = %config.listen.api, peer = %config.listen.peer,
            http = %config.listen.http, version = env!("CARGO_PKG_VERSION"), "server started"
        );
        let result = tokio::select! {
            () = shutdown.cancelled() => Ok(()),
            failure = groups.all.failed() => Err(RunError::Task(failure)),
            reason = raft.failed() => Err(RunError::Consensus(reason)),
            reason = raft.expelled() => Err(RunError::Expelled(reason)),
            reason = raft.restart_requested() => Err(RunError::Restart(reason)),
            error = formation::form(&config, &raft) => Err(RunError::Formation(error)),
        };
        groups.stop(&raft).await;
        result
    }
}

async fn start_raft(
    config: &Config,
    environment: &Environment,
    audit: &Audit,
    lifecycle: &LifecycleLog,
    dialer: PeerDialer,
) -> Result<Handle, BuildError> {
    let mut exporters = Vec::from_iter(audit.exporter());
    exporters.push(Arc::new(lifecycle.clone()));
    let settings = boss_raft::Config {
        advertised: config.own_member().cloned(),
        profile: config.profile,
        reads: config.reads,
        apply_version_max: config.apply_version_max,
        exporters,
        store: config.store,
        media: environment.media.clone(),
        limits: Limits {
            disk_reserve_bytes: config.disk_reserve_bytes,
            snapshot_every_entries: config.log.snapshot_every_entries,
            keep_entries: config.log.keep_entries,
            ..Limits::default()
        },
        ..boss_raft::Config::new(config.id, config.cluster_id.clone(), config.data_dir.clone())
    };
    let clock = environment.clock.clone();
    let tasks = environment.tasks.clone();
    boss_raft::start(settings, dialer, clock, tasks).await.map_err(BuildError::Raft)
}

async fn run_metrics_upkeep(metrics: Metrics, shutdown: CancellationToken) {
    let mut ticks = tokio::time::interval(METRICS_UPKEEP_INTERVAL);
    let upkeep = async {
        loop {
            ticks.tick().await;
            metrics.run_upkeep();
        }
    };
    shutdown.run_until_cancelled(upkeep).await;
}
