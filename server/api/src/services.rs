//! Assigns the gRPC services to the client and peer ports.

use std::sync::Arc;

use boss_base::clock::Clock;
use boss_proto::{
    FILE_DESCRIPTOR_SET,
    encoded::registry_server::RegistryServer,
    ids::{ClusterId, ServerId},
    limits::{
        CERTIFICATE_REQUEST_BYTES_MAX, MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX, TOKEN_BYTES_MAX,
    },
    peer::v1::forward_server::ForwardServer,
    raft::v1::peer_server::PeerServer,
    v1::{
        accounting_server::AccountingServer, audit_server::AuditServer, auth_server::AuthServer,
        blobs_server::BlobsServer, build_contexts_server::BuildContextsServer,
        builds_server::BuildsServer, certificates_server::CertificatesServer,
        cluster_server::ClusterServer, commands_server::CommandsServer,
        discovery_server::DiscoveryServer, files_server::FilesServer,
        history_server::HistoryServer, images_server::ImagesServer,
        lifecycle_events_server::LifecycleEventsServer, login_server::LoginServer,
        node_join_server::NodeJoinServer, node_sessions_server::NodeSessionsServer,
        pod_snapshots_server::PodSnapshotsServer, pods_server::PodsServer,
        pools_server::PoolsServer, profiles_server::ProfilesServer,
        sandboxes_server::SandboxesServer, server_join_server::ServerJoinServer,
        storage_blobs_server::StorageBlobsServer, tokens_server::TokensServer,
        volumes_server::VolumesServer,
    },
};
use boss_raft::{Handle, PeerId, PeerService};
use boss_server_access::{
    audit::Audit,
    auth::{AccessChanges, Authenticator, oidc::Provider},
    sealing::Sealer,
};
use boss_server_membership::{Members, pki::self_revocation::RevocationStatus};
use boss_server_registry::{
    lifecycle::LifecycleLog,
    reads::Reads,
    webhooks::Webhooks,
    writes::{Peers, Writes},
};
use boss_server_sessions::{
    NetworkRulesService, ProfilesService, Sessions,
    builds::BuildContextsService,
    snapshots::{BlobsService, PodSnapshotsService},
};
use tokio_util::sync::CancellationToken;
use tonic::{
    service::Routes,
    transport::{Server, server::Router},
};
use tonic_health::pb::health_server::HealthServer;
use tower::{
    Layer,
    layer::util::{Identity, Stack},
};

use crate::{
    AccountingService, AuditService, AuthService, BuildsService, CertificatesService,
    ClusterService, ForwardService, HealthService, JoinService, PoolsService, RegistryService,
    SandboxesService, TokensParts, TokensService,
    discovery::DiscoveryService,
    fast_path::{FastPath, FastPathLayer},
    history,
    lifecycle::LifecycleService,
    middleware::AuthorizeLayer,
};

/// The size limit of an unauthenticated join request: a certificate request, a name and two
/// addresses.
const JOIN_REQUEST_BYTES_MAX: usize = 2 * CERTIFICATE_REQUEST_BYTES_MAX;

/// The size limit of an unauthenticated login request: an ID token and a nonce.
const LOGIN_REQUEST_BYTES_MAX: usize = 2 * TOKEN_BYTES_MAX;

pub(crate) type Authorized = Stack<AuthorizeLayer, Identity>;

/// The client routes, with a fast path for the registry, which gets most requests.
type RegistryFirst = FastPath<RegistryServer<RegistryService>, Routes>;

/// The peer routes, with a fast path for consensus: most peer requests are leadership checks for
/// follower reads.
type ConsensusFirst = Stack<FastPathLayer<PeerServer<PeerService>>, Authorized>;

/// The dependencies of all services.
pub struct Services {
    /// This server's id.
    pub id: ServerId,
    /// The cluster's id.
    pub cluster_id: ClusterId,
    /// The write path.
    pub writes: Writes,
    /// Calls admission and conversion webhooks.
    pub webhooks: Webhooks,
    /// The read path.
    pub reads: Reads,
    /// Provides the membership, and serves the other servers.
    pub raft: Handle,
    /// The other servers.
    pub peers: Peers,
    /// Changes the membership and issues certificates.
    pub members: Members,
    /// The sessions of nodes.
    pub sessions: Arc<Sessions>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Opens Secrets and signing keys.
    pub sealer: Sealer,
    /// Verifies certificates and tokens.
    pub authenticator: Authenticator,
    /// Notifies streams when credentials or permissions change.
    pub access_changes: AccessChanges,
    /// The identity provider for logins.
    pub provider: Option<Provider>,
    /// The issuer in tokens for external services.
    pub token_issuer: Option<String>,
    /// The public URL of the sandbox proxy.
    pub proxy_url: Option<String>,
    /// The sandbox settings of the compatibility APIs.
    pub compat: boss_compat::Settings,
    /// The access tokens that the E2B API has issued on this server.
    pub access_tokens: Arc<boss_gateway::compat::AccessTokens>,
    /// The audit log.
    pub audit: Audit,
    /// The life cycle log.
    pub lifecycle: LifecycleLog,
    /// Whether this server may serve requests.
    pub revocation_status: RevocationStatus,
}

impl Services {
    /// Returns the catalog of kinds, which the Kubernetes API also uses.
    pub fn discovery(&self) -> DiscoveryService {
        DiscoveryService { reads: self.reads.clone(), webhooks: self.webhooks.clone() }
    }

    /// Adds the services of the client port to `routes`.
    pub fn for_clients(&self, routes: Routes, stopping: CancellationToken) -> RegistryFirst {
        let audit =
            AuditService::new(self.id, self.reads.clone(), self.audit.clone(), stopping.clone());
        let profiles = ProfilesService {
            sessions: self.sessions.clone(),
            reads: self.reads.clone(),
            stopping: stopping.clone(),
        };
        let registry = RegistryServer::new(RegistryService::new(
            self.writes.clone(),
            self.reads.clone(),
            self.audit.clone(),
            self.clock.clone(),
            stopping,
        ));
        let registry = registry
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let cluster = ClusterService::new(
            self.cluster_id.clone(),
            self.raft.clone(),
            self.peers.clone(),
            self.members.clone(),
        );
        let tokens = TokensService::new(TokensParts {
            reads: self.reads.clone(),
            writes: self.writes.clone(),
            members: self.members.clone(),
            authenticator: self.authenticator.clone(),
            sealer: self.sealer.clone(),
            clock: self.clock.clone(),
            external_issuer: self.token_issuer.clone(),
            proxy_url: self.proxy_url.clone(),
        });
        let certificates = CertificatesService::new(self.raft.clone(), self.members.clone());
        let pods = self.sessions.pods(
            self.reads.clone(),
            self.webhooks.clone(),
            self.access_changes.clone(),
            self.authenticator.clone(),
        );
        let routes = routes
            .add_service(ClusterServer::new(cluster).max_decoding_message_size(REQUEST_BYTES_MAX))
            .add_service(
                ServerJoinServer::new(JoinService::new(self.members.clone()))
                    .max_decoding_message_size(JOIN_REQUEST_BYTES_MAX),
            )
            .add_service(
                NodeJoinServer::new(certificates.clone())
                    .max_decoding_message_size(JOIN_REQUEST_BYTES_MAX),
            )
            .add_service(
                CertificatesServer::new(certificates).max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(
                AuthServer::new(AuthService::new(self.reads.clone()))
                    .max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(
                AccountingServer::new(AccountingService::new(
                    self.reads.clone(),
                    self.sessions.clone(),
                    self.clock.clone(),
                ))
                .max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(
                HistoryServer::new(history::HistoryService {
                    reads: self.reads.clone(),
                    sessions: self.sessions.clone(),
                    lifecycle: self.lifecycle.clone(),
                    clock: self.clock.clone(),
                })
                .max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(
                LoginServer::new(tokens.login(self.provider.clone()))
                    .max_decoding_message_size(LOGIN_REQUEST_BYTES_MAX),
            )
            .add_service(TokensServer::new(tokens).max_decoding_message_size(REQUEST_BYTES_MAX))
            .add_service(AuditServer::new(audit).max_decoding_message_size(REQUEST_BYTES_MAX))
            .add_service(ProfilesServer::new(profiles).max_decoding_message_size(REQUEST_BYTES_MAX))
            .add_service(NetworkRulesService::new(
                self.raft.clone(),
                self.reads.clone(),
                self.sessions.tasks().clone(),
            ))
            .add_service(
                PoolsServer::new(PoolsService::new(
                    self.writes.clone(),
                    self.reads.clone(),
                    self.sessions.clone(),
                ))
                .max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(
                BuildsServer::new(BuildsService::new(
                    self.raft.clone(),
                    self.writes.clone(),
                    self.reads.clone(),
                    self.sessions.clone(),
                ))
                .max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(
                SandboxesServer::new(SandboxesService::new(
                    self.raft.clone(),
                    self.writes.clone(),
                    self.reads.clone(),
                    self.sessions.clone(),
                ))
                .max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(LifecycleEventsServer::new(LifecycleService {
                reads: self.reads.clone(),
                log: self.lifecycle.clone(),
            }))
            .add_service(DiscoveryServer::new(self.discovery()))
            .add_service(NodeSessionsServer::new(self.sessions.node_sessions()))
            .add_service(
                CommandsServer::new(pods.clone()).max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(
                FilesServer::new(pods.clone()).max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(PodsServer::new(pods).max_decoding_message_size(REQUEST_BYTES_MAX))
            .add_service(
                ImagesServer::new(self.sessions.images(self.reads.clone()))
                    .max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(
                VolumesServer::new(self.sessions.volumes(self.reads.clone()))
                    .max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(
                PodSnapshotsServer::new(PodSnapshotsService::new(
                    self.sessions.clone(),
                    self.reads.clone(),
                ))
                .max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(
                BuildContextsServer::new(BuildContextsService::new(
                    self.sessions.clone(),
                    self.reads.clone(),
                ))
                .max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(
                BlobsServer::new(BlobsService::new(self.sessions.clone(), self.reads.clone()))
                    .max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(
                StorageBlobsServer::new(BlobsService::new(
                    self.sessions.clone(),
                    self.reads.clone(),
                ))
                .max_decoding_message_size(REQUEST_BYTES_MAX),
            )
            .add_service(HealthServer::new(HealthService::new(
                self.reads.clone(),
                self.revocation_status.clone(),
            )));
        let routes = match reflection_builder().build_v1() {
            Ok(reflection) => routes.add_service(reflection),
            Err(error) => {
                tracing::warn!(%error, "failed to load the descriptors; gRPC reflection is disabled");
                routes
            }
        };
        FastPathLayer(registry).layer(routes.prepare())
    }

    /// Adds the services of the peer port to `server`.
    pub fn for_servers(&self, server: Server<Authorized>) -> Router<ConsensusFirst> {
        let consensus = self.raft.peer_service(Arc::new(PeerId::from_connection)).into_server();
        let forward = ForwardService::new(crate::ForwardParts {
            writes: self.writes.clone(),
            raft: self.raft.clone(),
            sessions: self.sessions.clone(),
            members: self.members.clone(),
            sealer: self.sealer.clone(),
            access_tokens: self.access_tokens.clone(),
            lifecycle: self.lifecycle.clone(),
        });
        server.layer(FastPathLayer(consensus)).add_service(
            ForwardServer::new(forward)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX),
        )
    }
}

/// Configures reflection with the client services. Server-to-server services are not listed.
fn reflection_builder() -> tonic_reflection::server::Builder<'static> {
    let listed = [
        "boss.v1.Registry",
        "boss.v1.Cluster",
        "boss.v1.ServerJoin",
        "boss.v1.NodeJoin",
        "boss.v1.Certificates",
        "boss.v1.Auth",
        "boss.v1.Tokens",
        "boss.v1.Login",
        "boss.v1.Audit",
        "boss.v1.Profiles",
        "boss.v1.NodeSessions",
        "boss.v1.Pods",
        "boss.v1.Commands",
        "boss.v1.Files",
        "boss.v1.Builds",
        "boss.v1.Pools",
        "boss.v1.Sandboxes",
        "boss.v1.SandboxClasses",
        "boss.v1.Discovery",
        "boss.v1.Images",
        "boss.v1.Placement",
        "boss.v1.LifecycleEvents",
        "boss.v1.Accounting",
        "boss.v1.History",
        "boss.v1.PodSnapshots",
        "boss.v1.Volumes",
        "boss.v1.BuildContexts",
    ];
    let builder = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .with_service_name("grpc.health.v1.Health");
    listed.into_iter().fold(builder, tonic_reflection::server::Builder::with_service_name)
}
