//! An in-process test cluster and clients with various credentials.

use std::{
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use boss_base::{
    clock::{Clock, SystemClock},
    files,
    jwt::SigningKey,
    pki::{CertificateAuthority, IssuedCert, Subject},
    tasks::{OnExit, Tasks},
    telemetry::{self, Metrics},
    tls::{self, ExpectedPeer, connector},
};
use boss_proto::{
    SERVER_DNS_NAME,
    ids::{ClusterId, Revision, ServerId},
    manifest,
    v1::{
        CreateRequest, DeleteRequest, ErrorInfo, GetRequest, Object, ObjectKey, RequestId,
        UpdateRequest, WriteResponse, registry_client::RegistryClient,
    },
};
use boss_raft::{ElectionProfile, Member};
use boss_server::{
    app::{App, BuildError, Environment, RunError},
    config::{Config, Listen},
};
use boss_server_access::audit;
use prost::Message;
use serde_json::json;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};

/// The timeout of every wait. It is generous because the machine may be busy: only a hang should
/// reach it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) const CLUSTER: &str = "test-cluster";

/// Servers of one cluster; they stop when it is dropped.
pub(crate) struct Cluster {
    /// Removed when the cluster is dropped.
    _dir: tempfile::TempDir,
    pub(crate) ca: CertificateAuthority,
    pub(crate) signing_key: SigningKey,
    pub(crate) configs: Vec<Config>,
    pub(crate) running: Vec<RunningServer>,
    tasks: Tasks,
}

/// A running server.
pub(crate) struct RunningServer {
    pub(crate) shutdown: CancellationToken,
    pub(crate) exit: oneshot::Receiver<Result<(), RunError>>,
}

impl Cluster {
    /// Starts `count` servers and waits until the built-in objects exist.
    pub(crate) async fn start(count: u64) -> Self {
        Self::prepare(count).start_all().await
    }

    /// Prepares a cluster with long election timeouts, without starting it. All servers share the
    /// test's threads, which a debug build blocks for a while on a message of several MiB, or on
    /// an entry of a thousand writes.
    pub(crate) fn prepare_with_long_timeouts(count: u64) -> Self {
        let mut cluster = Self::prepare(count);
        cluster.configs.iter_mut().for_each(|config| config.profile = ElectionProfile::SlowDisk);
        cluster
    }

    /// Starts the prepared servers and waits until the built-in objects exist.
    pub(crate) async fn start_all(mut self) -> Self {
        for index in 0..self.configs.len() {
            let running = self.run(index).await.unwrap();
            self.running.push(running);
        }
        self.wait_until_usable().await;
        self
    }

    /// Writes the files and builds the configurations without starting any server.
    pub(crate) fn prepare(count: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::generate(CLUSTER).unwrap();
        let signing_key = SigningKey::generate().unwrap();
        std::fs::write(dir.path().join("ca.pem"), ca.cert_pem()).unwrap();
        std::fs::write(dir.path().join("token.pem"), signing_key.public_pem()).unwrap();
        let sealing_key = boss_base::sealing::new_key_line().unwrap();
        files::write_atomic(
            &dir.path().join("sealing.keys"),
            sealing_key.as_bytes(),
            files::PRIVATE,
        )
        .unwrap();
        let listens = free_ports(count);
        let members: Vec<Member> =
            listens.iter().zip(1..).map(|(listen, id)| member(listen, id)).collect();
        let configs = listens
            .iter()
            .zip(&members)
            .map(|(listen, server)| config(dir.path(), &ca, *listen, server, &members));
        let configs = configs.collect();
        Self { ca, signing_key, configs, running: Vec::new(), tasks: Tasks::new(), _dir: dir }
    }

    /// Builds and runs one of the servers.
    pub(crate) async fn run(&self, index: usize) -> Result<RunningServer, BuildError> {
        // Metrics are initialized once per process and shared by all its clusters.
        static METRICS: OnceLock<Option<Metrics>> = OnceLock::new();
        let metrics = METRICS.get_or_init(|| telemetry::init_metrics().ok()).clone();
        let environment = Environment::new(Arc::new(SystemClock), metrics);
        let app = App::build(self.configs[index].clone(), environment).await?;
        let shutdown = self.tasks.token().child_token();
        let (exit_sender, exit_receiver) = oneshot::channel();
        let token = shutdown.clone();
        self.tasks.spawn(format!("server {}", index + 1), OnExit::Log, async move {
            let _ = exit_sender.send(app.run(token).await);
        });
        Ok(RunningServer { shutdown, exit: exit_receiver })
    }

    async fn wait_until_usable(&self) {
        let mut registry = self.admin(0);
        let namespace = key("Namespace", "", "default");
        eventually("the built-in objects", || {
            let mut registry = registry.clone();
            let request = GetRequest { key: Some(namespace.clone()), ..Default::default() };
            async move { registry.get(request).await.is_ok() }
        })
        .await;
        // The namespace is created first, so also wait for one of the last built-in objects.
        let binding = if self
            .configs
            .iter()
            .all(|config| config.apply_version_max == boss_raft_state::ApplyVersion::NEWEST)
        {
            key("ConfigMap", "kube-system", "kube-root-ca.crt")
        } else {
            key("ClusterRoleBinding", "", "system:nodes")
        };
        eventually("the built-in bindings", || {
            let mut registry = registry.clone();
            let request = GetRequest { key: Some(binding.clone()), ..Default::default() };
            async move { registry.get(request).await.is_ok() }
        })
        .await;
        let _ = &mut registry;
    }

    /// The file of sealing keys that all servers share.
    pub(crate) fn sealing_keys(&self) -> PathBuf {
        self.configs[0].sealing_keys.clone().unwrap()
    }

    pub(crate) fn api(&self, index: usize) -> SocketAddr {
        self.configs[index].listen.api
    }

    /// Returns a client with an administrator's token.
    pub(crate) fn admin(&self, index: usize) -> Registry {
        let token = self.token("admin", &["system:admins"]);
        self.registry(index, Some(token))
    }

    /// Returns a client that authenticates with a token, or an anonymous client if there is none.
    pub(crate) fn registry(&self, index: usize, token: Option<String>) -> Registry {
        RegistryClient::with_interceptor(self.channel(index, None), Bearer::new(token))
            .max_decoding_message_size(16 << 20)
    }

    /// Returns a client that authenticates with a certificate.
    pub(crate) fn registry_by_certificate(
        &self,
        index: usize,
        role: &str,
        name: &str,
        groups: &[&str],
    ) -> Registry {
        let channel = self.channel(index, Some((&self.ca, role, name, groups)));
        RegistryClient::with_interceptor(channel, Bearer::new(None))
    }

    /// A connection to the API of a server.
    pub(crate) fn channel(
        &self,
        index: usize,
        certificate: Option<(&CertificateAuthority, &str, &str, &[&str])>,
    ) -> Channel {
        self.dial(self.api(index), certificate)
    }

    pub(crate) fn dial(
        &self,
        address: SocketAddr,
        certificate: Option<(&CertificateAuthority, &str, &str, &[&str])>,
    ) -> Channel {
        self.dial_as(
            address,
            certificate.map(|(ca, role, name, groups)| issue(ca, role, name, groups)),
        )
    }

    /// Returns a connection that presents the given certificate and key.
    pub(crate) fn dial_as(
        &self,
        address: SocketAddr,
        certificate_and_key: Option<(Vec<u8>, Vec<u8>)>,
    ) -> Channel {
        let identity = tls::Identity::from_pem(tls::Pem {
            own: certificate_and_key,
            ca: self.ca.cert_pem().as_bytes().to_vec(),
        })
        .unwrap();
        let expected = ExpectedPeer::name(SERVER_DNS_NAME).unwrap();
        Endpoint::from_shared(format!("http://{address}"))
            .unwrap()
            .timeout(TIMEOUT)
            .connect_with_connector_lazy(connector(identity, expected))
    }

    /// Returns a token for this cluster that is valid for one hour.
    pub(crate) fn token(&self, name: &str, groups: &[&str]) -> String {
        self.token_for(name, groups, Duration::from_secs(3_600))
    }

    pub(crate) fn token_for(&self, name: &str, groups: &[&str], lifetime: Duration) -> String {
        let now = SystemClock.unix_seconds();
        let claims = json!({
            "iss": "boss", "aud": CLUSTER, "sub": format!("user:{name}"), "jti": format!("{name}-{now}"),
            "iat": now, "nbf": now, "exp": now + lifetime.as_secs(), "name": name, "groups": groups,
        });
        self.signing_key.sign(&claims).unwrap()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

pub(crate) type Registry = RegistryClient<InterceptedService<Channel, Bearer>>;

/// Adds a bearer token to each request.
#[derive(Clone)]
pub(crate) struct Bearer(Option<MetadataValue<Ascii>>);

impl Bearer {
    pub(crate) fn new(token: Option<String>) -> Self {
        Self(token.map(|token| format!("Bearer {token}").parse().unwrap()))
    }
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

/// Issues the certificate and key of a server, node or user.
pub(crate) fn issue(
    ca: &CertificateAuthority,
    role: &str,
    name: &str,
    groups: &[&str],
) -> (Vec<u8>, Vec<u8>) {
    into_pem_pair(ca.issue(&subject(role, name, groups)).unwrap())
}

/// Issues an expired certificate and its key: issued two hours ago, valid for one hour.
pub(crate) fn issue_expired(
    ca: &CertificateAuthority,
    role: &str,
    name: &str,
    groups: &[&str],
) -> (Vec<u8>, Vec<u8>) {
    into_pem_pair(
        ca.issue_at(&subject(role, name, groups), SystemClock.unix_seconds() - 7_200).unwrap(),
    )
}

fn into_pem_pair(issued: IssuedCert) -> (Vec<u8>, Vec<u8>) {
    (issued.cert_pem.into_bytes(), issued.key_pem.into_bytes())
}

fn subject(role: &str, name: &str, groups: &[&str]) -> Subject {
    let is_server = role == "server";
    Subject {
        common_name: name.to_owned(),
        organizations: groups.iter().map(ToString::to_string).collect(),
        uris: vec![format!("boss://{CLUSTER}/{role}/{name}")],
        dns_names: if is_server {
            std::iter::once(SERVER_DNS_NAME)
                .chain(boss_proto::api_service::DNS_NAMES)
                .map(str::to_owned)
                .collect()
        } else {
            vec![]
        },
        server_auth: is_server,
        client_auth: true,
        lifetime: Duration::from_secs(3_600),
        ..Subject::default()
    }
}

/// Finds free ports. All listeners stay open until the last port is found, so that no port is
/// returned twice.
fn free_ports(servers: u64) -> Vec<Listen> {
    let listeners: Vec<_> = (0..servers * 3)
        .map(|_| TcpListener::bind((unique_loopback_address(), 0)).unwrap())
        .collect();
    let ports: Vec<SocketAddr> =
        listeners.iter().map(|listener| listener.local_addr().unwrap()).collect();
    ports.chunks(3).map(|ports| Listen { api: ports[0], peer: ports[1], http: ports[2] }).collect()
}

/// Returns a loopback address unique to this process, so that a port found free on it is not taken
/// by another process's outgoing connection.
fn unique_loopback_address() -> std::net::Ipv4Addr {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    std::net::Ipv4Addr::new(127, high + 1, middle, low)
}

fn member(listen: &Listen, id: u64) -> Member {
    Member {
        id: ServerId(id),
        name: format!("server-{id}"),
        peer: listen.peer.to_string(),
        api: listen.api.to_string(),
    }
}

fn config(
    dir: &Path,
    ca: &CertificateAuthority,
    listen: Listen,
    server: &Member,
    members: &[Member],
) -> Config {
    let server_dir = dir.join(&server.name);
    std::fs::create_dir_all(&server_dir).unwrap();
    let (certificate, key) = issue(ca, "server", &server.id.to_string(), &[]);
    let files = tls::Files {
        certificate: server_dir.join("server.crt"),
        key: server_dir.join("server.key"),
        ca: dir.join("ca.pem"),
    };
    std::fs::write(&files.certificate, certificate).unwrap();
    std::fs::write(&files.key, key).unwrap();
    Config {
        id: server.id,
        name: server.name.clone(),
        cluster_id: ClusterId::from(CLUSTER),
        data_dir: server_dir.join("data"),
        listen,
        tls: files,
        token_keys: vec![dir.join("token.pem")],
        ingress: None,
        proxy: None,
        compat: Default::default(),
        token_issuer: None,
        oidc: None,
        ca_key: None,
        lifetimes: Default::default(),
        sealing_keys: Some(dir.join("sealing.keys")),
        bucket: None,
        profile: ElectionProfile::Standard,
        reads: boss_raft::ReadMode::default(),
        apply_version_max: boss_raft_state::ApplyVersion::NEWEST,
        audit: audit::Settings::in_dir(server_dir.join("audit")),
        log: boss_server::config::LogLimits::default(),
        store: boss_raft::config::Store::default(),
        disk_reserve_bytes: boss_raft::config::DISK_RESERVE_BYTES,
        lifecycle: Default::default(),
        terminated_pods_max: 0,
        usage_interval: boss_server::config::USAGE_INTERVAL,
        members: members.to_vec(),
        initialize: server.id == ServerId(1),
        log_format: boss_base::telemetry::Format::Text,
        tracing: None,
    }
}

/// Waits until `condition` returns true.
pub(crate) async fn eventually<F: Future<Output = bool>>(
    description: &str,
    mut condition: impl FnMut() -> F,
) {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waiting)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for {description}"));
}

pub(crate) fn key(kind: &str, namespace: &str, name: &str) -> ObjectKey {
    ObjectKey { kind: kind.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() }
}

pub(crate) fn object(yaml: &str) -> Object {
    manifest::from_yaml(&format!("apiVersion: boss.dev/v1\n{yaml}")).unwrap().remove(0)
}

/// A small pod that no node can run, so it stays pending.
pub(crate) fn pod(name: &str, labels: &str) -> Object {
    object(&format!(
        "kind: Pod\nmetadata: {{name: {name}, labels: {{{labels}}}}}\nspec: {{containers: [{{command: [sleep]}}]}}"
    ))
}

pub(crate) async fn create(
    registry: &mut Registry,
    object: Object,
) -> Result<WriteResponse, Status> {
    let request = CreateRequest {
        object: Some(object),
        request_id: Some(RequestId::random(Revision(0))),
        ..Default::default()
    };
    registry.create(request).await.map(tonic::Response::into_inner)
}

pub(crate) async fn update(
    registry: &mut Registry,
    object: Object,
) -> Result<WriteResponse, Status> {
    let request = UpdateRequest {
        object: Some(object),
        request_id: Some(RequestId::random(Revision(0))),
        ..Default::default()
    };
    registry.update(request).await.map(tonic::Response::into_inner)
}

pub(crate) async fn get(registry: &mut Registry, key: ObjectKey) -> Result<Object, Status> {
    let response = registry.get(GetRequest { key: Some(key), ..Default::default() }).await?;
    Ok(response.into_inner().object.unwrap())
}

pub(crate) async fn delete(registry: &mut Registry, key: ObjectKey) -> Result<bool, Status> {
    let request = DeleteRequest {
        key: Some(key),
        request_id: Some(RequestId::random(Revision(0))),
        ..Default::default()
    };
    Ok(registry.delete(request).await?.into_inner().gone)
}

/// Decodes the error details that the server attaches to a status.
pub(crate) fn error_info(status: &Status) -> ErrorInfo {
    let value = status
        .metadata()
        .get_bin("boss-error-bin")
        .unwrap_or_else(|| panic!("no error info in {status:?}"));
    ErrorInfo::decode(value.to_bytes().unwrap()).unwrap()
}

#[track_caller]
pub(crate) fn check_reason<T: std::fmt::Debug>(
    result: Result<T, Status>,
    reason: &str,
) -> ErrorInfo {
    let status = result.expect_err("the request must be rejected");
    let info = error_info(&status);
    assert_eq!(info.reason, reason, "{status:?}");
    info
}

/// Returns the data directory of a server.
pub(crate) fn data_dir(cluster: &Cluster, index: usize) -> PathBuf {
    cluster.configs[index].data_dir.clone()
}
