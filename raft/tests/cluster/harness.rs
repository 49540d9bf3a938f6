//! A cluster of servers in one process, each on its own runtime, connected over real TLS on
//! loopback. Dropping a runtime simulates a crash: nothing is flushed and no peer is notified.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use boss_base::{
    pki::{CertificateAuthority, Subject},
    tasks::Tasks,
    telemetry,
    tls::{ClientAuth, Identity, Limits as ListenerLimits, Listener, Pem, server_acceptor},
};
use boss_proto::{
    SERVER_DNS_NAME,
    ids::{ClusterId, Revision, ServerId},
    object::Resource,
    raft::v1::{Caller, Create, Operation, operation::Action},
    v1,
};
use boss_raft::{
    Config, ElectionProfile, Handle, Leadership, Member, PeerDialer, ProposeError, ReadError,
    ReadMode, config::Limits, server_uri,
};
use boss_raft_state::{ApplyVersion, Outcome, View};
use futures_util::TryStreamExt;
use tempfile::TempDir;
use tokio::{runtime::Runtime, sync::watch};

use crate::{clocks::SkewedClock, partition::Partitions};

/// Far longer than anything here takes on a busy machine, so that only a hang reaches it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
const CLUSTER: &str = "test-cluster";

pub(crate) struct Cluster {
    dir: TempDir,
    pub(crate) id: ClusterId,
    ca: CertificateAuthority,
    pub(crate) members: Vec<Member>,
    servers: BTreeMap<ServerId, Server>,
    partitions: Partitions,
    pub(crate) limits: Limits,
    pub(crate) profile: ElectionProfile,
    pub(crate) reads: ReadMode,
    /// The servers that start without leases, regardless of the others' read mode.
    pub(crate) without_leases: BTreeSet<ServerId>,
    /// The servers that simulate an older build.
    pub(crate) older_builds: BTreeSet<ServerId>,
    clocks: BTreeMap<ServerId, SkewedClock>,
}

/// One running server.
struct Server {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl Drop for Server {
    fn drop(&mut self) {
        // A runtime cannot be dropped inside another one, so shut it down without waiting.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Cluster {
    /// Creates the cluster without starting any server.
    pub(crate) fn new(size: u64) -> Self {
        // `BOSS_LOG=debug` shows the servers' logs. Later clusters in the process find logging
        // already initialized.
        telemetry::init(telemetry::Format::Text, "off").ok();
        let members = (1..=size).map(|id| Member {
            id: ServerId(id),
            name: format!("server-{id}"),
            peer: free_address().to_string(),
            api: format!("127.0.0.1:{id}"),
        });
        Self {
            dir: TempDir::new().unwrap(),
            id: cluster_id(),
            ca: CertificateAuthority::generate(CLUSTER).unwrap(),
            members: members.collect(),
            servers: BTreeMap::new(),
            partitions: Partitions::default(),
            limits: Limits { segment_bytes: 256 * 1024, ..Limits::default() },
            // Not the fast profile: a busy machine can delay heartbeats beyond its timeout.
            profile: ElectionProfile::Standard,
            reads: ReadMode::default(),
            without_leases: BTreeSet::new(),
            older_builds: BTreeSet::new(),
            clocks: BTreeMap::new(),
        }
    }

    /// Starts all members and waits for a leader.
    pub(crate) async fn start_formed(size: u64) -> Self {
        let mut cluster = Self::new(size);
        cluster.form().await;
        cluster
    }

    pub(crate) async fn form(&mut self) {
        self.start_all().await;
        let members = self.members.clone();
        self.run_on(ServerId(1), async move |handle| handle.initialize(members).await.unwrap())
            .await;
        self.ready_leader().await;
    }

    pub(crate) async fn start_all(&mut self) {
        for id in self.ids() {
            self.start(id).await;
        }
    }

    /// Starts an additional server with the next id. It is not a member yet.
    pub(crate) async fn start_another(&mut self) -> Member {
        let id =
            ServerId(self.members.iter().map(|member| member.id.0).max().unwrap_or_default() + 1);
        let name = format!("server-{id}");
        let peer = free_address().to_string();
        let member = Member { id, name, peer, api: format!("127.0.0.1:{id}") };
        self.members.push(member.clone());
        self.start(id).await;
        member
    }

    pub(crate) fn ids(&self) -> Vec<ServerId> {
        self.members.iter().map(|member| member.id).collect()
    }

    pub(crate) fn data_dir(&self, id: ServerId) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    pub(crate) async fn start(&mut self, id: ServerId) {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let member = self.members.iter().find(|member| member.id == id).unwrap();
        let mut config = Config::new(id, self.id.clone(), self.data_dir(id));
        config.limits = self.limits.clone();
        config.profile = self.profile;
        config.reads =
            if self.without_leases.contains(&id) { ReadMode::Confirm } else { self.reads };
        if self.older_builds.contains(&id) {
            config.apply_version_max = ApplyVersion::FIRST;
        }
        let identity = self.identity(id, &server_uri(&self.id, id));
        let partitions = self.partitions.clone();
        let address = member.peer.parse().unwrap();
        let clock = self.clocks.entry(id).or_default().clone();
        let running = runtime.spawn(serve(config, identity, address, partitions, clock));
        let handle = tokio::time::timeout(TIMEOUT, running)
            .await
            .expect("the server did not start in time")
            .unwrap();
        self.servers.insert(id, Server { handle, runtime: Some(runtime) });
    }

    pub(crate) fn identity(&self, id: ServerId, uri: &str) -> Identity {
        let subject = Subject {
            common_name: format!("server-{id}"),
            uris: vec![uri.to_owned()],
            dns_names: vec![SERVER_DNS_NAME.to_owned()],
            server_auth: true,
            client_auth: true,
            lifetime: Duration::from_secs(3_600),
            ..Subject::default()
        };
        let issued = self.ca.issue(&subject).unwrap();
        let cert_and_key = Some((issued.cert_pem.into_bytes(), issued.key_pem.into_bytes()));
        Identity::from_pem(Pem { own: cert_and_key, ca: self.ca.cert_pem().as_bytes().to_vec() })
            .unwrap()
    }

    pub(crate) fn handle(&self, id: ServerId) -> Handle {
        self.servers[&id].handle.clone()
    }

    /// The wall clock of a server, which persists across its restarts.
    pub(crate) fn clock(&self, id: ServerId) -> &SkewedClock {
        &self.clocks[&id]
    }

    pub(crate) fn is_running(&self, id: ServerId) -> bool {
        self.servers.contains_key(&id)
    }

    /// Runs a future on the server's own runtime.
    pub(crate) async fn run_on<T, F>(&self, id: ServerId, work: impl FnOnce(Handle) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let server = &self.servers[&id];
        let work = work(server.handle.clone());
        let running = server.runtime.as_ref().unwrap().spawn(work);
        tokio::time::timeout(TIMEOUT, running)
            .await
            .expect("the call did not finish in time")
            .unwrap()
    }

    /// Stops the server abruptly, without a leadership transfer or a flush.
    pub(crate) fn crash(&mut self, id: ServerId) {
        drop(self.servers.remove(&id));
    }

    /// Stops the server gracefully.
    pub(crate) async fn stop(&mut self, id: ServerId) {
        self.run_on(id, async |handle| handle.shutdown().await).await;
        self.crash(id);
    }

    pub(crate) fn isolate(&self, id: ServerId) {
        self.partitions.isolate(id);
    }

    pub(crate) fn limit_connection_bytes(&self, id: ServerId, bytes: u64) {
        self.partitions.limit_connection_bytes(id, bytes);
    }

    pub(crate) fn heal(&self) {
        self.partitions.heal();
    }

    /// Waits for a server that reports itself as a ready leader.
    pub(crate) async fn ready_leader(&self) -> ServerId {
        self.ready_leader_except(None).await
    }

    pub(crate) async fn ready_leader_except(&self, except: Option<ServerId>) -> ServerId {
        let candidates = self.servers.iter().filter(|(id, _)| Some(**id) != except);
        let ready = candidates.map(|(id, server)| {
            let mut leadership = server.handle.leadership();
            Box::pin(async move {
                wait_until(&mut leadership, |leadership: &Leadership| leadership.ready).await;
                *id
            })
        });
        futures_util::future::select_all(ready).await.0
    }

    pub(crate) async fn leader_handle(&self) -> Handle {
        let id = self.ready_leader().await;
        self.handle(id)
    }

    /// Writes through the current leader, retrying until the write is acknowledged.
    pub(crate) async fn write(&self, name: &str) -> Revision {
        self.write_except(None, name).await
    }

    pub(crate) async fn write_except(&self, except: Option<ServerId>, name: &str) -> Revision {
        loop {
            let leader = self.ready_leader_except(except).await;
            let name = name.to_owned();
            match self.run_on(leader, async move |handle| create(&handle, &name).await).await {
                Ok(revision) => return revision,
                Err(
                    ProposeError::NotLeader { .. }
                    | ProposeError::Timeout
                    | ProposeError::ShuttingDown,
                ) => {}
                Err(error) => panic!("a write was refused: {error}"),
            }
        }
    }

    /// A linearizable read on one server. It retries after a leader change, as clients do.
    pub(crate) async fn read(&self, id: ServerId) -> View {
        loop {
            match self.run_on(id, async |handle| handle.linearizable_read().await).await {
                Ok(view) => return view,
                Err(ReadError::NoLeader | ReadError::Behind { .. }) => {
                    tokio::task::yield_now().await
                }
                Err(error) => panic!("a read was refused: {error}"),
            }
        }
    }

    /// Waits until the server has applied the revision.
    pub(crate) async fn wait_until_applied(&self, id: ServerId, revision: Revision) {
        wait_until(&mut self.handle(id).applied(), |applied| *applied >= revision).await;
    }
}

async fn serve(
    config: Config,
    identity: Identity,
    address: SocketAddr,
    partitions: Partitions,
    clock: SkewedClock,
) -> Handle {
    let tasks = Tasks::new();
    let local_id = config.server_id;
    let dialer = PeerDialer::tls(identity.clone(), config.cluster_id.clone());
    let handle = boss_raft::start(config, dialer, Arc::new(clock), tasks.clone()).await.unwrap();
    let acceptor = server_acceptor(identity, ClientAuth::Required);
    let limits = ListenerLimits {
        connections_max: 64,
        connections_per_source_max: 64,
        handshake_timeout: Duration::from_secs(5),
    };
    let listener = bind(address, acceptor, limits).await;
    let identity_filter = partitions.clone();
    let service = handle
        .peer_service(Arc::new(move |extensions| identity_filter.identify(local_id, extensions)));
    let incoming = listener.accept(&tasks).map_ok(move |stream| partitions.wrap(local_id, stream));
    let serving = tonic::transport::Server::builder()
        .add_service(service.into_server())
        .serve_with_incoming(incoming);
    tasks.spawn(
        "peer-listener",
        boss_base::tasks::OnExit::Log,
        async move { serving.await.unwrap() },
    );
    handle
}

/// Binds the listener, retrying because the sockets of a crashed server may take a moment to close.
async fn bind(
    address: SocketAddr,
    acceptor: boss_base::tls::Acceptor,
    limits: ListenerLimits,
) -> Listener {
    loop {
        match Listener::bind(address, acceptor.clone(), limits).await {
            Ok(listener) => return listener,
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
                tokio::task::yield_now().await
            }
            Err(error) => panic!("cannot listen on {address}: {error}"),
        }
    }
}

/// Returns each address only once, because the kernel may hand out a port again while nothing
/// listens on it yet.
fn free_address() -> SocketAddr {
    static ALLOCATED: Mutex<BTreeSet<SocketAddr>> = Mutex::new(BTreeSet::new());
    loop {
        let address =
            std::net::TcpListener::bind((own_address(), 0)).unwrap().local_addr().unwrap();
        if ALLOCATED.lock().unwrap().insert(address) {
            return address;
        }
    }
}

/// A loopback address that no other process uses, so that a free port on it is not taken by another
/// process's outgoing connection.
fn own_address() -> std::net::Ipv4Addr {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    std::net::Ipv4Addr::new(127, high + 1, middle, low)
}

/// Waits until a watched value satisfies the condition.
pub(crate) async fn wait_until<T>(
    receiver: &mut watch::Receiver<T>,
    condition: impl FnMut(&T) -> bool,
) {
    tokio::time::timeout(TIMEOUT, receiver.wait_for(condition))
        .await
        .expect("the condition did not hold in time")
        .unwrap();
}

/// Polls a condition for which there is no notification.
pub(crate) async fn eventually(description: &str, mut condition: impl FnMut() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, poll)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting until {description}"));
}

/// Creates a namespace with this name.
pub(crate) async fn create(handle: &Handle, name: &str) -> Result<Revision, ProposeError> {
    create_with(handle, name, None).await
}

/// Like `create`, with an optional annotation, for example a large incompressible one.
pub(crate) async fn create_with(
    handle: &Handle,
    name: &str,
    note: Option<String>,
) -> Result<Revision, ProposeError> {
    let annotations = note.into_iter().map(|note| ("note".to_owned(), note)).collect();
    let metadata = v1::ObjectMeta {
        name: name.to_owned(),
        uid: format!("uid-{name}"),
        annotations,
        ..Default::default()
    };
    let object = v1::Namespace { metadata: Some(metadata), ..Default::default() }.into_object();
    loop {
        let outcome = handle.propose(vec![operation(handle, object.clone())]).await?.remove(0);
        match outcome {
            Outcome::Written { revision, .. } => return Ok(revision),
            Outcome::Readmit => {}
            // An earlier attempt succeeded, but its response was lost.
            Outcome::Rejected(boss_raft_state::Rejection::AlreadyExists { current }) => {
                return Ok(current);
            }
            other => panic!("apply rejected {name}: {other:?}"),
        }
    }
}

pub(crate) fn operation(handle: &Handle, object: v1::Object) -> Operation {
    let caller = Caller {
        uid: "system:scheduler".to_owned(),
        username: "system:scheduler".to_owned(),
        groups: vec!["system:servers".to_owned()],
        ..Caller::default()
    };
    Operation {
        caller: Some(caller),
        admission_epoch: handle.view().admission_epoch(""),
        action: Some(Action::Create(Create { object: Some(object) })),
        ..Operation::default()
    }
}

pub(crate) fn namespace_names(view: &View) -> Vec<String> {
    view.list(boss_proto::kind::Kind::Namespace, None)
        .map(|record| record.key.name.clone())
        .collect()
}

pub(crate) fn cluster_id() -> ClusterId {
    CLUSTER.into()
}
