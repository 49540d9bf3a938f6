//! The sessions that agents hold with this server: node liveness, requests to nodes, and the services
//! that relay them. The control plane never dials a node.
//!
//! It must not depend on the controllers or the scheduler.

#![warn(missing_docs)]

mod access;
pub mod bucket_images;
pub mod builds;
mod calls;
mod claims;
mod confirm;
pub mod endpoints;
mod exec_session;
mod forward;
mod image_indexes;
pub mod images;
mod inventory;
pub mod liveness;
mod network_rules;
mod pod_calls;
mod pods;
mod profiles;
mod records;
mod relay;
mod session;
pub mod snapshots;
pub mod storage_snapshots;
mod streams;
mod table;
pub mod tunnels;
mod usage;
mod volumes;
pub mod waking;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_proto::{
    ids::{ClusterId, NodeName, ServerId},
    kind::Kind,
};
use boss_raft::Handle;
use boss_raft_state::View;
use boss_server_access::auth::{AccessChanges, Authenticator};
use boss_server_registry::{bucket::Storage, reads::Reads, webhooks::Webhooks, writes::Peers};
use tokio::sync::{Notify, mpsc};

use self::{
    images::ImagesService,
    liveness::{Liveness, Timing, Verdict},
    pods::PodsService,
    relay::Signal,
    session::NodeSessionsService,
    table::SessionTable,
    tunnels::Tunnels,
    volumes::VolumesService,
};
pub use self::{
    network_rules::NetworkRulesService,
    profiles::{PROFILES_PATH, ProfilesService},
};

/// How long the list of unresponsive nodes is cached, per hundred nodes. Every claim from a pool
/// needs the list, and computing it scans all nodes.
const SILENT_CACHE_TTL: Duration = Duration::from_millis(5);
/// The capacity of the relay's heartbeat queue. A heartbeat that finds it full is dropped; the
/// agent sends another a second later.
const SIGNALS_MAX: usize = 16 * 1024;

/// The dependencies of the sessions.
pub struct SessionsDeps {
    /// The Raft handle, which provides the registry and the leadership state.
    pub handle: Handle,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The owner of every session's task.
    pub tasks: Tasks,
    /// The other servers.
    pub peers: Peers,
    /// The cluster id, which is sent to agents.
    pub cluster_id: ClusterId,
    /// This server's id.
    pub server_id: ServerId,
    /// The bucket and the data keys.
    pub storage: Storage,
}

/// Every session of this server and, on the leader, the liveness of every node.
pub struct Sessions {
    deps: SessionsDeps,
    table: SessionTable,
    tunnels: Tunnels,
    liveness: Mutex<Liveness>,
    /// The measurements that the scheduler has not received yet.
    memory_reports: Mutex<BTreeMap<NodeName, boss_proto::v1::NodeMemory>>,
    /// The number of registered nodes, as last counted by the relay.
    nodes: AtomicUsize,
    /// The cached list of silent nodes, with its expiry.
    silent: Mutex<(Duration, Arc<BTreeSet<String>>)>,
    /// Notified when a node appears or comes back.
    node_returned_notify: Notify,
    signals: mpsc::Sender<Signal>,
    /// Numbers the heartbeat streams of other servers, so that the end of an old one does not
    /// disconnect the new one.
    relays: Mutex<HashMap<ServerId, u64>>,
    next_relay: AtomicU64,
}

boss_proto::declare_send_sync!(Sessions {
    deps,
    table,
    tunnels,
    liveness,
    memory_reports,
    nodes,
    silent,
    node_returned_notify,
    signals,
    relays,
    next_relay
});

impl Sessions {
    /// Creates the sessions and starts the heartbeat relay.
    #[must_use]
    pub fn new(deps: SessionsDeps) -> Arc<Self> {
        let (signals, received) = mpsc::channel(SIGNALS_MAX);
        let tasks = deps.tasks.clone();
        let sessions = Arc::new(Self {
            deps,
            table: SessionTable::default(),
            tunnels: Tunnels::default(),
            liveness: Mutex::default(),
            memory_reports: Mutex::default(),
            nodes: AtomicUsize::new(0),
            silent: Mutex::default(),
            node_returned_notify: Notify::new(),
            signals,
            relays: Mutex::default(),
            next_relay: AtomicU64::new(1),
        });
        let relay = relay::Relay::new(Arc::clone(&sessions), received);
        tasks.spawn("heartbeat-relay", OnExit::StopProcess, relay.run(tasks.token()));
        sessions
    }

    /// Returns the gRPC service for agents.
    #[must_use]
    pub fn node_sessions(self: &Arc<Self>) -> NodeSessionsService {
        NodeSessionsService::new(Arc::clone(self))
    }

    /// Returns the gRPC service for users' logs and commands, whose streams end when the caller
    /// loses its permission.
    #[must_use]
    pub fn pods(
        self: &Arc<Self>,
        reads: Reads,
        webhooks: Webhooks,
        access_changes: AccessChanges,
        authenticator: Authenticator,
    ) -> PodsService {
        PodsService::new(Arc::clone(self), reads, webhooks, access_changes, authenticator)
    }

    /// Returns the bucket and the data keys.
    pub fn storage(&self) -> &Storage {
        &self.deps.storage
    }

    /// Returns the owner of the sessions' tasks.
    pub fn tasks(&self) -> &Tasks {
        &self.deps.tasks
    }

    /// Returns the gRPC service for the images on nodes.
    #[must_use]
    pub fn images(self: &Arc<Self>, reads: Reads) -> ImagesService {
        ImagesService::new(Arc::clone(self), reads)
    }

    /// Returns the `boss.v1.Volumes` gRPC service.
    #[must_use]
    pub fn volumes(self: &Arc<Self>, reads: Reads) -> VolumesService {
        VolumesService::new(Arc::clone(self), reads)
    }

    /// Returns the leader's current verdict on each registered node, and whether the node is
    /// reporting.
    pub fn verdicts(&self, nodes: &[NodeName]) -> Vec<(Verdict, bool)> {
        let now = self.deps.clock.monotonic();
        let mut liveness = self.liveness();
        liveness.tick(now, Timing::for_cluster_size(nodes.len()));
        let evaluate = |node| (liveness.verdict(node, now), liveness.is_reporting(node, now));
        nodes.iter().map(evaluate).collect()
    }

    /// Returns the registered nodes that have no session or have missed several heartbeats. This
    /// happens long before they count as lost.
    pub fn silent_nodes(&self, view: &View) -> Arc<BTreeSet<String>> {
        let now = self.now();
        let mut cached = self.silent.lock().unwrap_or_else(PoisonError::into_inner);
        let hundreds = u32::try_from(self.nodes.load(Ordering::Relaxed) / 100).unwrap_or(0);
        if hundreds == 0 || cached.0 <= now {
            let liveness = self.liveness();
            let names = view.list(Kind::Node, None).map(|node| &node.key.name);
            let silent = names.filter(|name| !liveness.is_reporting(&NodeName::new(&***name), now));
            *cached = (now + SILENT_CACHE_TTL * hundreds, Arc::new(silent.cloned().collect()));
        }
        Arc::clone(&cached.1)
    }

    fn timing(&self) -> Timing {
        Timing::for_cluster_size(self.nodes.load(Ordering::Relaxed))
    }

    fn count_nodes(&self) {
        let nodes = self.deps.handle.view().list(Kind::Node, None).count();
        self.nodes.store(nodes, Ordering::Relaxed);
    }

    /// Forgets silent nodes that are no longer registered.
    pub fn retain_nodes(&self, registered: impl Fn(&NodeName) -> bool) {
        self.liveness().retain(registered, self.now());
    }

    /// Resolves when a node has appeared or come back since the last call.
    pub async fn node_returned(&self) {
        self.node_returned_notify.notified().await;
    }

    /// Returns the monotonic time on which verdicts are based.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.deps.clock.monotonic()
    }

    fn relays(&self) -> MutexGuard<'_, HashMap<ServerId, u64>> {
        self.relays.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn liveness(&self) -> MutexGuard<'_, Liveness> {
        self.liveness.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
