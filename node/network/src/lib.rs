//! Pod networks. Each pod that requests one gets its own network namespace and address, and reaches
//! the outside through this machine. Networks are created ahead of time and used once.
//!
//! All state that a restarted agent needs is in one directory below /run, which a reboot clears
//! together with the namespaces.
//!
//! The agent passes the cluster's state in: this crate must not know the servers' API, providers or
//! images. Only the engine and the agent depend on it, so that a change here rebuilds little.

#![warn(missing_docs)]

mod addresses;
mod aliases;
mod api_service;
mod attempts;
pub mod bandwidth;
mod conntrack;
mod directory;
mod dns_answers;
pub mod dns_server;
mod egress_log;
mod encryption;
mod enforcement;
mod firewall;
mod health;
mod host;
mod hosts;
mod loopback;
mod manager;
mod netlink;
mod netns;
mod nftables;
mod overlay;
mod peers;
mod pod_cidr;
mod policies;
mod pool;
pub mod proxy;
mod raw_netlink;
mod reconciler;
mod request;
mod reservations;
mod resolv_conf;
mod resolved;
mod rules;
mod service_links;
mod services;
mod sharing;
mod snapshot;
mod tcp_probe;
mod updates;
mod upstream;
mod verdict;
mod warnings;
mod wireguard;

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_node_host::pod_network::{Addresses, Network};
use boss_proto::{
    ids::Uid,
    v1::{NamespaceAddresses, Node, Service},
};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

use manager::{Assignment, NetworkManager};
use peers::Peers;
use pool::Pool;
use request::Policy;

pub use addresses::Range;
pub use health::{Problem, Problems, write_conditions};
pub use host::{MTUS, uplink_address};
pub use request::NetworkRequest;
pub use resolv_conf::ResolvConf;
pub use resolved::ResolvedName;
pub use warnings::Warning;

/// How long a stopping pod waits for the servers to remove it from its services, allowing for a
/// leader election. After that it stops anyway.
const ENDPOINT_REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The extra delay for other nodes, which get the update at the same time but may have to finish an
/// earlier change of their rules first.
const PEER_PROPAGATION_DELAY: Duration = Duration::from_millis(500);

/// The network options from the node configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Whether pods can have networks of their own.
    pub nat: bool,
    /// The pod CIDR; chosen by the agent if unset.
    pub range: Option<Range>,
    /// The MTU of pod links; that of the host's default route if unset.
    pub mtu: Option<u32>,
    /// The address at which other nodes reach this one; detected by the agent if unset.
    pub node_ip: Option<IpAddr>,
}

impl Default for Options {
    fn default() -> Self {
        Self { nat: true, range: None, mtu: None, node_ip: None }
    }
}

/// The settings of the pod networks.
#[derive(Clone)]
pub struct Settings {
    /// The id of the agent's state directory, which is unique on this machine.
    pub id: String,
    /// The node's name.
    pub node: String,
    /// The parent of the state directory for networks: /run, except in tests.
    pub run_dir: PathBuf,
    /// The path of the boss-node binary.
    pub binary: PathBuf,
    /// The directory that has a subdirectory, named by uid, for each pod with sandboxes.
    pub sandboxes: PathBuf,
    /// The options from the node configuration.
    pub options: Options,
    /// Owns the threads that create networks.
    pub tasks: Tasks,
}

/// The pod networks of this node. Clones share the state.
#[derive(Clone)]
pub struct Networks(Arc<NetworkManager>);

/// The addresses on which the cluster's servers listen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Servers {
    /// The API addresses.
    pub api: BTreeSet<SocketAddr>,
    /// The Raft peer addresses.
    pub peers: BTreeSet<SocketAddr>,
}

impl Networks {
    /// Recovers the state of a previous agent, and removes the networks that no pod uses. Blocks.
    pub fn open(settings: Settings) -> io::Result<Self> {
        Ok(Self(Arc::new(NetworkManager::open(settings)?)))
    }

    /// Tests whether this node can create pod networks, by doing so in a private namespace. The
    /// host's network is left alone until a pod requests a network.
    pub async fn probe(&self) {
        let shared = Arc::clone(&self.0);
        let (finish, finished) = oneshot::channel();
        let work = move || drop(finish.send(pool::self_test(&shared)));
        let spawned = self.0.settings.tasks.spawn_thread("network trial", OnExit::Log, work);
        let result = match spawned {
            Ok(()) => finished
                .await
                .unwrap_or_else(|_| Err(io::Error::other("the network self-test was aborted"))),
            Err(error) => Err(error),
        };
        self.0.lock().unavailable_reason = result.err().map(|error| error.to_string());
    }

    /// Resumes creating networks ahead of time, if pods have used any before.
    pub async fn resume(&self) -> io::Result<()> {
        let has_setup = self.0.lock().setup.is_some();
        let mut pool = self.0.pool.lock().await;
        if has_setup && pool.is_none() {
            *pool = Some(Pool::start(&self.0)?);
        }
        Ok(())
    }

    /// The reason why this node cannot create pod networks, if any.
    #[must_use]
    pub fn unavailable_reason(&self) -> Option<String> {
        self.0.lock().unavailable_reason.clone()
    }

    /// Returns the pod's existing network, or configures the next ready one as requested.
    pub fn claim<'a>(
        &'a self,
        uid: &'a Uid,
        mut request: NetworkRequest,
    ) -> BoxFuture<'a, io::Result<Network>> {
        Box::pin(async move {
            self.0.lock().check_available()?;
            let assignment = self.0.lock().assignments.get(uid).cloned();
            let existing = self.0.find(uid).filter(|found| netns::exists(&found.namespace));
            if let (Some(assignment), Some(network)) = (assignment, existing) {
                // The agent that assigned the network may have died before these steps.
                self.isolate(uid, &assignment).await?;
                self.0.limit_bandwidth(&assignment)?;
                self.0.set_link_group(uid)?;
                return Ok(network);
            }
            let is_isolated = !request.only_for_dns && self.wait_for_rules(uid).await?;
            let mut guard = self.0.pool.lock().await;
            self.0.check_ports(uid, &request.ports)?;
            let pool = match &mut *guard {
                Some(pool) => pool,
                empty => empty.insert(Pool::start(&self.0)?),
            };
            let created = pool.take(&self.0, uid).await?;
            self.0.set_desired_rules(uid, &mut request);
            let (group, is_new) = self.0.link_group_for(&request.policy);
            let needs_rules = is_new || !request.ports.is_empty();
            let names = hosts::Hosts::from_policy(&request.policy)
                .map(|hosts| hosts.names())
                .unwrap_or_default();
            let assignment = Assignment {
                number: created.number,
                group,
                request,
                is_isolated,
                is_changing: false,
            };
            let assign = async {
                self.0.assign(uid, &assignment, created)?;
                let torn_down =
                    || io::Error::other("the pod networks were torn down during the claim");
                let network = self.0.find(uid).ok_or_else(torn_down)?;
                let pod_with_hosts = (!names.is_empty()).then_some(network.addresses);
                if needs_rules || pod_with_hosts.is_some() {
                    let enforced = self.run_blocking(move |shared| {
                        shared.enforce()?;
                        pod_with_hosts.map_or(Ok(()), |pod| hosts::revoke(&shared.name(), pod))
                    });
                    enforced.await?;
                }
                Ok::<_, io::Error>(network)
            };
            let network = assign.await.inspect_err(|_| {
                if is_new {
                    self.0.lock().policies.remove(&group);
                }
                self.release(uid);
            })?;
            // Pods that start together share one write of the policies.
            drop(guard);
            self.isolate(uid, &assignment).await.inspect_err(|_| self.release(uid))?;
            self.0.limit_bandwidth(&assignment)?;
            self.0.set_link_group(uid)?;
            self.0.lock().unchecked_hosts.extend(names.into_iter().map(|name| (uid.clone(), name)));
            Ok(network)
        })
    }

    /// The addresses of a pod that runs in a network of its own.
    #[must_use]
    pub fn addresses(&self, uid: &Uid) -> Option<Addresses> {
        let is_used = !self.0.lock().assignments.get(uid)?.request.only_for_dns;
        self.0.find(uid).filter(|_| is_used).map(|network| network.addresses)
    }

    /// The name of the host end of the link of a pod that has its own network.
    #[must_use]
    pub fn link(&self, uid: &Uid) -> Option<String> {
        let number = self
            .0
            .lock()
            .assignments
            .get(uid)
            .filter(|assignment| !assignment.request.only_for_dns)?
            .number;
        Some(netns::link_name(&self.0.name(), number))
    }

    /// Releases the pod's network. It is removed in the background.
    pub fn release(&self, uid: &Uid) {
        let Some((assignment, was_shared)) = self.0.unassign(uid) else { return };
        let shared = Arc::clone(&self.0);
        let tasks = &self.0.settings.tasks;
        let work = tasks.clone();
        tasks.spawn("network removal", OnExit::Log, async move {
            let removed = work
                .run_blocking("network removal", move || shared.remove(&assignment, was_shared));
            if let Ok(Err(error)) = removed.await {
                tracing::warn!(%error, "cannot remove the network of a pod");
            }
        });
    }

    /// Sets the servers' addresses, to which only pods with a service account may connect.
    pub async fn set_servers(&self, servers: Servers) {
        {
            let mut state = self.0.lock();
            if state.servers == servers {
                return;
            }
            state.servers = servers;
        }
        self.apply("the rules for pods' networks", NetworkManager::enforce).await;
    }

    /// Sets the server to which the service `kubernetes.default` routes.
    pub async fn set_api_server(&self, server: std::net::SocketAddrV4) {
        if self.0.lock().api_server.replace(server) != Some(server) {
            self.apply("the rules for services", NetworkManager::apply_services).await;
        }
    }

    /// Marks the services as unknown: until [`Self::set_services`] is called, any pod of a previous
    /// agent may be an endpoint.
    pub fn mark_services_unknown(&self) {
        if self.0.lock().setup.is_some() {
            self.0.ready_endpoints.send_replace(None);
        }
    }

    /// Sets all services of the cluster, so that pods and this machine can reach them and resolve
    /// their names.
    pub async fn set_services(&self, services: Vec<Arc<Service>>) {
        let has_pods = !services::ready_endpoints(&services).is_empty();
        self.0.lock().services = Some(services);
        if has_pods && self.unavailable_reason().is_none() {
            let mut pool = self.0.pool.lock().await;
            if pool.is_none() {
                // Starting the pool also installs the rules.
                match Pool::start(&self.0) {
                    Ok(started) => *pool = Some(started),
                    Err(error) => tracing::warn!(%error, "cannot route to services on this node"),
                }
                return;
            }
        }
        self.apply("the rules for services", |shared| {
            shared.apply_services()?;
            shared.enforce()
        })
        .await;
    }

    /// The environment variables for the services of a namespace; `None` until the services have
    /// been received.
    #[must_use]
    pub fn service_links(&self, namespace: &str) -> Option<Vec<(String, String)>> {
        let state = self.0.lock();
        let is_in_namespace = |service: &&Arc<Service>| {
            service.metadata.as_ref().is_some_and(|metadata| metadata.namespace == namespace)
        };
        let services = state.services.as_ref()?.iter().filter(is_in_namespace);
        Some(services.flat_map(|service| service_links::variables(service)).collect())
    }

    /// Sets all nodes of the cluster, so that pods can reach pods on other nodes.
    pub async fn set_nodes(&self, nodes: &[Arc<Node>]) {
        let node_name = &self.0.settings.node;
        let is_this_node = |node: &&Arc<Node>| {
            node.metadata.as_ref().is_some_and(|metadata| metadata.name == *node_name)
        };
        let node = nodes.iter().find(is_this_node);
        let assigned = node.and_then(|node| peers::assigned_cidr(node));
        let assigned = assigned.filter(|range| Range::from_prefix(range.prefix()).is_some());
        let peers =
            Peers::from_nodes(nodes.iter().map(|node| &**node), node_name, is_local_address);
        let unreachable = node.and_then(|node| peers.unreachable_reason(node));
        let has_changed = {
            let mut state = self.0.lock();
            self.0
                .assigned_cidr
                .send_if_modified(|current| std::mem::replace(current, assigned) != assigned);
            state.has_nodes = true;
            let has_changed = state.others != peers;
            state.others = peers;
            has_changed
        };
        self.0.check_pod_cidr();
        self.0.report(Problem::LoopbackAddress, unreachable);
        if has_changed {
            // Pods that join a network group may be waiting for these addresses.
            self.0.policy_source.send_modify(|_| {});
            self.apply("the routes to pods of other nodes", NetworkManager::apply_pending).await;
        }
    }

    /// Applies a change. A failure is retried by the next reconciliation.
    async fn apply(
        &self,
        subject: &str,
        change: impl FnOnce(&NetworkManager) -> io::Result<()> + Send + 'static,
    ) {
        if let Err(error) = self.run_blocking(change).await {
            tracing::warn!(%error, "cannot update {subject}");
            self.0.lock().needs_retry = true;
        }
    }

    /// Runs a change on a blocking thread.
    async fn run_blocking(
        &self,
        change: impl FnOnce(&NetworkManager) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let shared = Arc::clone(&self.0);
        let changed = self.0.settings.tasks.run_blocking("network rules", move || change(&shared));
        changed.await.map_err(io::Error::other)?
    }

    /// Resolves when no service routes to the pod any more, so that it can stop without dropping
    /// requests, or after a short timeout.
    pub async fn leave_services(&self, uid: &Uid) {
        let Some(address) = self.addresses(uid).map(|addresses| addresses.v4) else { return };
        let mut endpoints = self.0.ready_endpoints.subscribe();
        let has_left = |ready: &Option<BTreeSet<Ipv4Addr>>| {
            ready.as_ref().is_some_and(|ready_addresses| !ready_addresses.contains(&address))
        };
        if has_left(&endpoints.borrow()) {
            return;
        }
        let removed = endpoints.wait_for(has_left);
        if tokio::time::timeout(ENDPOINT_REMOVAL_TIMEOUT, removed).await.is_ok() {
            tokio::time::sleep(PEER_PROPAGATION_DELAY).await;
        }
    }

    /// The pod CIDR of this node, once it is chosen.
    #[must_use]
    pub fn pod_cidr(&self) -> Option<Range> {
        self.0.lock().setup.as_ref().map(|setup| setup.range)
    }

    /// The addresses of the pods in each namespace.
    #[must_use]
    pub fn addresses_in_use(&self) -> Vec<NamespaceAddresses> {
        self.0.addresses_in_use()
    }

    /// The current problems of the node's network.
    #[must_use]
    pub fn problems(&self) -> Problems {
        self.0.lock().problems.clone()
    }

    /// Returns a receiver that is notified when the pod CIDR, the addresses in use or the problems
    /// change.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.status_changed.subscribe()
    }

    /// Whether no pod has a network.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.0.lock().assignments.is_empty()
    }

    /// Removes all networks and the host's setup for them. No pod may be running. Blocks.
    pub fn tear_down(&self) -> io::Result<()> {
        if self.0.lock().setup.take().is_none() {
            return Ok(());
        }
        self.0.lock().assignments.clear();
        self.0.clear()?;
        host::Host::tear_down(&self.0.name())
    }
}

/// Whether the address is one of this machine's.
pub fn is_local_address(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}
