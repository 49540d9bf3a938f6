//! Tracks which pod has which network, in memory and in the directory below /run from which the
//! next agent recovers it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use boss_base::proc_stat;
use boss_node_host::pod_network::Network;
use boss_proto::{
    ids::Uid,
    v1::{NamespaceAddresses, Pod, Service},
};
use boss_sandbox::container::Port;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::sync::{Notify, watch};

use super::{
    NetworkRequest, Peers, Policy, Problem, Problems, Range, Servers, Settings, egress_log,
    encryption::{self, Encryption},
    enforcement::Applied,
    host, hosts,
    netlink::{self, Netlink},
    netns, overlay,
    pod_cidr::CidrSources,
    policies::{self, PolicyState, Source},
    pool::{Pool, ReadyNetwork},
};

/// The subdirectory with the network namespace files.
pub(super) const NETNS_DIR: &str = "spaces";
/// The subdirectory with the namespaces that other pods have joined, by the uid of their owner.
pub(super) const SHARED_DIR: &str = "shared";
/// The network namespace file of the self-test. An agent that exits during it leaves the mount.
pub(super) const SELF_TEST_FILE: &str = "trial";
/// The subdirectory with each pod's assignment.
pub(super) const PODS_DIR: &str = "pods";
/// The file with the host's setup, which applies to all networks.
pub(super) const SETUP_FILE: &str = "choice.json";
/// The file with the servers' addresses, so that they are blocked before a server is reached.
pub(super) const SERVERS_FILE: &str = "servers.json";
/// The file with the cluster's other nodes, so that they are known before a server is reached.
pub(super) const PEERS_FILE: &str = "others.json";
/// The file with the routes to other nodes that have been created.
pub(super) const ROUTES_FILE: &str = "ways.json";

/// The number of policies above which unused ones are dropped from the rules.
const POLICIES_MAX: usize = 64;

/// The state that all parts of the pod network share.
pub(super) struct NetworkManager {
    pub(super) settings: Settings,
    pub(super) dir: PathBuf,
    state: Mutex<State>,
    pub(super) applied: Mutex<Applied>,
    /// Locked by the caller that waits for the next ready network.
    pub(super) pool: tokio::sync::Mutex<Option<Pool>>,
    /// The pod CIDR that the servers have assigned to this node.
    pub(super) assigned_cidr: watch::Sender<Option<Range>>,
    /// The pods to which this node routes new service connections. `None` while a restarted agent
    /// has not received the Services yet.
    pub(super) ready_endpoints: watch::Sender<Option<BTreeSet<Ipv4Addr>>>,
    /// Notified whenever a pod gains or loses its address, or a problem begins or ends.
    pub(super) status_changed: watch::Sender<()>,
    /// Notified when a network has been removed.
    pub(super) removed: watch::Sender<()>,
    /// Triggers an immediate reconciliation.
    pub(super) wake: Notify,
    /// Notified in each round while pods must release their networks, so that the node can move to
    /// another range.
    pub(super) range_change: Notify,
    /// Notified on each update of the network policies.
    pub(super) policy_source: watch::Sender<Source>,
    /// Notified when the table of network policies may be out of date.
    pub(super) policies_changed: Notify,
    /// Held while a pod's file for the DNS process is written.
    hosts_file_lock: Mutex<()>,
    /// Held while a link's group is set, so that an older group never replaces a newer one.
    link_group_lock: Mutex<()>,
    /// The pods that are bound to this node.
    pub(super) desired: watch::Sender<BTreeMap<Uid, Arc<Pod>>>,
    /// Notified when the egress rules of a pod may be out of date.
    pub(super) rules_changed: Notify,
    /// Held while a pod moves to another link group, and while link groups are repaired.
    pub(super) regrouping: Mutex<()>,
    /// The time up to which connections are in the egress logs, in Unix milliseconds.
    pub(super) logged_until: Mutex<u64>,
}

/// The mutable state of the pod networks.
#[derive(Default)]
pub(super) struct State {
    /// The reason why this node cannot create pod networks, if any.
    pub(super) unavailable_reason: Option<String>,
    /// Whether the kernel accepted the rules for the proxy in the self-test.
    pub(super) has_tproxy: bool,
    pub(super) assignments: BTreeMap<Uid, Assignment>,
    /// The last pod that had each number. A pod's blocked connections may be read after it has
    /// exited.
    pub(super) released: BTreeMap<u32, Uid>,
    /// The egress host names that have not been checked for existence yet.
    pub(super) unchecked_hosts: Vec<(Uid, String)>,
    /// The policy of each link group. Unused ones are kept for the next pod with the same policy.
    pub(super) policies: BTreeMap<u32, Policy>,
    pub(super) setup: Option<HostSetup>,
    pub(super) servers: Servers,
    /// The server to which `kubernetes.default` routes.
    pub(super) api_server: Option<std::net::SocketAddrV4>,
    /// The cluster's other nodes.
    pub(super) others: Peers,
    pub(super) encryption: Encryption,
    /// A change of rules or routes has failed and must be retried.
    pub(super) needs_retry: bool,
    /// The routes to other nodes that have been created.
    pub(super) routes: BTreeSet<overlay::NodeRoute>,
    /// Whether a server has sent the nodes to this agent.
    pub(super) has_nodes: bool,
    /// The number of times that the node has moved to another range. Networks of an earlier epoch
    /// no longer exist.
    pub(super) epoch: u32,
    /// The numbers of the networks that are being removed.
    pub(super) removals: BTreeSet<u32>,
    pub(super) problems: Problems,
    /// The services; `None` until they have been received.
    pub(super) services: Option<Vec<Arc<Service>>>,
    pub(super) network_policies: PolicyState,
    /// The pods claimed from a pool whose network policies for their new labels are in force.
    pub(super) enforced_claims: BTreeSet<Uid>,
}

impl State {
    /// Fails while no pod may get a network.
    pub(super) fn check_available(&self) -> io::Result<()> {
        let fatal = self.problems.iter().find(|(problem, _)| problem.is_fatal());
        fatal.map_or(Ok(()), |(_, message)| Err(io::Error::other(message.clone())))
    }
}

/// The network that is assigned to a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Assignment {
    pub(super) number: u32,
    /// The link group, which pods with the same policy share.
    pub(super) group: u32,
    #[serde(rename = "wish")]
    pub(super) request: NetworkRequest,
    /// A network policy selected the pod when it got this network.
    #[serde(default)]
    pub(super) is_isolated: bool,
    /// A change of the request has begun, and is not fully enforced yet.
    #[serde(default)]
    pub(super) is_changing: bool,
}

/// The settings chosen when the first network was created. They hold until the next reboot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HostSetup {
    pub(super) boot_id: String,
    pub(super) range: Range,
    /// The port of the DNS server.
    #[serde(rename = "names")]
    pub(super) dns_port: u16,
    /// The version of the DNS process.
    #[serde(default, rename = "names_version")]
    pub(super) dns_version: u32,
}

impl NetworkManager {
    /// Recovers the state of a previous agent, and removes the networks that no pod uses.
    pub(super) fn open(settings: Settings) -> io::Result<Self> {
        let dir = settings.run_dir.join(format!("boss-net-{}", settings.id));
        let shared = Self {
            settings,
            dir,
            state: Mutex::default(),
            applied: Mutex::default(),
            pool: tokio::sync::Mutex::default(),
            assigned_cidr: watch::Sender::default(),
            ready_endpoints: watch::Sender::new(Some(BTreeSet::new())),
            status_changed: watch::Sender::default(),
            removed: watch::Sender::default(),
            wake: Notify::new(),
            range_change: Notify::new(),
            policy_source: watch::Sender::default(),
            policies_changed: Notify::new(),
            hosts_file_lock: Mutex::default(),
            link_group_lock: Mutex::default(),
            desired: watch::Sender::default(),
            rules_changed: Notify::new(),
            regrouping: Mutex::default(),
            logged_until: Mutex::default(),
        };
        let setup: Option<HostSetup> = read_json(&shared.dir.join(SETUP_FILE))?;
        let setup = setup.filter(|stored| stored.boot_id == proc_stat::boot_id());
        if setup.is_none() {
            shared.clear()?;
        }
        let servers = read_json(&shared.dir.join(SERVERS_FILE))?.unwrap_or_default();
        let routes = read_json(&shared.dir.join(ROUTES_FILE))?.unwrap_or_default();
        let others = read_json(&shared.dir.join(PEERS_FILE))?.unwrap_or_default();
        let encryption = read_json(&shared.dir.join(encryption::FILE))?.unwrap_or_default();
        let assignments = shared.load_assignments()?;
        for (number, path) in list_files(&shared.dir.join(NETNS_DIR))? {
            if !assignments.values().any(|assignment| assignment.number.to_string() == number) {
                netns::remove(&path)?;
            }
        }
        let policies = assignments
            .values()
            .map(|assignment| (assignment.group, assignment.request.policy.clone()))
            .collect();
        let network_policies = read_json(&shared.dir.join(policies::FILE))?.unwrap_or_default();
        *shared.lock() = State {
            setup,
            servers,
            assignments,
            policies,
            others,
            routes,
            encryption,
            network_policies,
            ..State::default()
        };
        shared.remove_unused_proxy_files();
        Ok(shared)
    }

    fn load_assignments(&self) -> io::Result<BTreeMap<Uid, Assignment>> {
        let mut assignments = BTreeMap::new();
        for (uid, path) in list_files(&self.dir.join(PODS_DIR))? {
            match read_json(&path)? {
                Some(assignment) if self.settings.sandboxes.join(&uid).exists() => {
                    assignments.insert(Uid::from(&*uid), assignment);
                }
                Some(Assignment { number, .. }) => {
                    self.stop_sharing(&uid, number);
                    fs::remove_file(path)?;
                }
                None => fs::remove_file(path)?,
            }
        }
        Ok(assignments)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The prefix of link and table names. It is short because link names are limited.
    pub(super) fn name(&self) -> String {
        format!("boss{}", self.settings.id.get(..4).unwrap_or_default())
    }

    pub(super) fn netns_path(&self, number: u32) -> PathBuf {
        self.dir.join(NETNS_DIR).join(number.to_string())
    }

    pub(super) fn find(&self, uid: &Uid) -> Option<Network> {
        let state = self.lock();
        let number = state.assignments.get(uid)?.number;
        let range = state.setup.as_ref()?.range;
        Some(Network {
            namespace: self.netns_path(number),
            addresses: range.pod(number),
            resolver: range.gateway().v4,
        })
    }

    /// The current pod CIDR; `None` if no pod has a network, in which case another can be chosen.
    pub(super) fn range_in_use(&self) -> Option<Range> {
        let state = self.lock();
        state.setup.as_ref().filter(|_| !state.assignments.is_empty()).map(|setup| setup.range)
    }

    pub(super) fn pod_at(&self, address: IpAddr) -> Option<Uid> {
        let state = self.lock();
        let range = state.setup.as_ref()?.range;
        let has_address = |number: u32| {
            let pod = range.pod(number);
            address == IpAddr::from(pod.v4) || address == IpAddr::from(pod.v6)
        };
        let assignment = state.assignments.iter().map(|(uid, assigned)| (&assigned.number, uid));
        let mut networks = assignment.chain(&state.released);
        networks.find(|(number, _)| has_address(**number)).map(|(_, uid)| uid.clone())
    }

    /// The numbers of all network namespaces, both assigned and ready.
    pub(super) fn netns_numbers(&self) -> io::Result<Vec<u32>> {
        let entries = list_files(&self.dir.join(NETNS_DIR))?.into_iter();
        Ok(entries.filter_map(|(name, _)| name.parse().ok()).collect())
    }

    /// Whether a service or a network policy still lists this network's address because the status
    /// of its last pod is out of date.
    pub(super) fn is_listed(&self, number: u32) -> bool {
        let address = self.lock().setup.as_ref().map(|setup| setup.range.pod(number).v4);
        address.is_some_and(|address| {
            let is_endpoint = self
                .ready_endpoints
                .borrow()
                .as_ref()
                .is_some_and(|endpoints| endpoints.contains(&address));
            is_endpoint || self.lock().network_policies.is_assigned(address)
        })
    }

    /// Checks that neither another pod nor a program on the host uses one of the ports.
    pub(super) fn check_ports(&self, uid: &Uid, ports: &[Port]) -> io::Result<()> {
        let state = self.lock();
        for port in ports {
            let mut others = state.assignments.iter().filter(|(other, _)| *other != uid);
            if others.any(|(_, assignment)| {
                assignment.request.ports.iter().any(|taken| taken.conflicts_with(port))
            }) {
                return Err(io::Error::other(format!(
                    "port {port} of the node is in use by another pod: this pod starts when the port is free"
                )));
            }
            host::check_port_free(port)?;
        }
        Ok(())
    }

    /// The link group for this policy, and whether the group is new.
    pub(super) fn link_group_for(&self, policy: &Policy) -> (u32, bool) {
        let state = &mut *self.lock();
        if let Some((group, _)) = state.policies.iter().find(|(_, existing)| *existing == policy) {
            return (*group, false);
        }
        if state.policies.len() >= POLICIES_MAX {
            let used: BTreeSet<u32> =
                state.assignments.values().map(|assignment| assignment.group).collect();
            state.policies.retain(|group, _| used.contains(group));
        }
        let free = (1..).find(|group| !state.policies.contains_key(group));
        let group = free.expect("there are fewer pods than link group numbers");
        state.policies.insert(group, policy.clone());
        (group, true)
    }

    /// Assigns a ready network to a pod, and records that for the next agent.
    pub(super) fn assign(
        &self,
        uid: &Uid,
        assignment: &Assignment,
        network: ReadyNetwork,
    ) -> io::Result<()> {
        {
            let mut state = self.lock();
            state.check_available()?;
            if state.epoch != network.epoch {
                return Err(io::Error::other("the node has just moved to another pod range"));
            }
            state.assignments.insert(uid.clone(), assignment.clone());
        }
        self.status_changed.send_replace(());
        self.write(PODS_DIR, uid.as_str(), &serde_json::to_vec(assignment)?)?;
        self.write_hosts(uid)
    }

    /// Replaces the assignment of a pod, unless it has released its network.
    pub(super) fn reassign(&self, uid: &Uid, assignment: &Assignment) -> io::Result<()> {
        let mut state = self.lock();
        let Some(current) = state.assignments.get_mut(uid) else { return Ok(()) };
        self.write(PODS_DIR, uid.as_str(), &serde_json::to_vec(assignment)?)?;
        current.clone_from(assignment);
        Ok(())
    }

    /// Writes the file that tells the DNS process which names the pod may resolve and connect to.
    pub(super) fn write_hosts(&self, uid: &Uid) -> io::Result<()> {
        let _guard = self.hosts_file_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(assignment) = self.lock().assignments.get(uid).cloned() else { return Ok(()) };
        let range = self.lock().setup.as_ref().map(|setup| setup.range);
        let Some(pod) = range.map(|range| range.pod(assignment.number)) else { return Ok(()) };
        let name = pod.v4.to_string();
        let hosts = if self.lock().network_policies.forwards_dns(uid.as_str()) {
            hosts::Hosts::from_policy(&assignment.request.policy)
        } else {
            Some(hosts::Hosts::NONE)
        };
        let path = self.dir.join(hosts::DIRECTORY).join(&name);
        let previous = fs::File::open(&path);
        match hosts {
            Some(hosts) => {
                self.write(
                    hosts::DIRECTORY,
                    &name,
                    &serde_json::to_vec(&hosts.for_pod(uid, pod))?,
                )?;
            }
            // Remove any file left by an earlier pod with this address.
            None => remove_file(&path)?,
        }
        // Wait until the DNS process has finished allowing addresses by the previous file.
        previous.iter().try_for_each(fs::File::lock)?;
        egress_log::assign(&self.dir, uid, pod)
    }

    fn write(&self, directory: &str, name: &str, bytes: &[u8]) -> io::Result<()> {
        // Not synced, which would dominate a pod's start where /run is on a disk. The file is only
        // valid for this boot.
        let temporary = self.dir.join(format!("{name}.new"));
        fs::write(&temporary, bytes)
            .and_then(|()| fs::rename(temporary, self.dir.join(directory).join(name)))
    }

    /// Unassigns a pod's network, so that the pod can get another immediately.
    /// [`NetworkManager::remove`] must follow. Also returns whether other pods have joined the network.
    pub(super) fn unassign(&self, uid: &Uid) -> Option<(Assignment, bool)> {
        let mut state = self.lock();
        let assignment = state.assignments.remove(uid)?;
        let was_shared = self.stop_sharing(uid.as_str(), assignment.number);
        state.released.insert(assignment.number, uid.clone());
        state.enforced_claims.remove(uid);
        state.removals.insert(assignment.number);
        self.policies_changed.notify_one();
        if let Err(error) = remove_file(&self.dir.join(PODS_DIR).join(uid.as_str())) {
            tracing::warn!(%error, "cannot remove the record of a pod's network");
        }
        self.status_changed.send_replace(());
        Some((assignment, was_shared))
    }

    pub(super) fn remove(&self, assignment: &Assignment, was_shared: bool) -> io::Result<()> {
        if !assignment.request.ports.is_empty()
            && let Err(error) = self.enforce()
        {
            tracing::warn!(%error, "cannot remove the host port rules of a deleted pod");
            self.lock().needs_retry = true;
        }
        self.remove_unused_proxy_files();
        // A repair may have recreated the link, and must not do so again.
        let _repairs = was_shared.then(|| self.regrouping.lock());
        if was_shared {
            self.remove_link(assignment.number);
        }
        // The pod's hosts file stays until the next pod replaces it, so that a lingering process
        // keeps its restrictions.
        let removed = netns::remove(&self.netns_path(assignment.number));
        self.lock().removals.remove(&assignment.number);
        self.removed.send_replace(());
        removed
    }

    /// Removes all network namespaces and the state directory.
    pub(super) fn clear(&self) -> io::Result<()> {
        self.lock().routes.clear();
        for dir in [NETNS_DIR, SHARED_DIR] {
            for (_, path) in list_files(&self.dir.join(dir))? {
                netns::remove(&path)?;
            }
        }
        netns::remove(&self.dir.join(SELF_TEST_FILE))?;
        self.unmount_proxy_files();
        match fs::remove_dir_all(&self.dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Removes a network's link, which otherwise stays as long as any process or socket uses it.
    pub(super) fn remove_link(&self, number: u32) {
        let link = netns::link_name(&self.name(), number);
        let removed = Netlink::new().and_then(|socket| socket.apply([netlink::remove_link(&link)]));
        if let Err(error) = removed {
            tracing::debug!(%error, link, "cannot remove a link, which may be gone already");
        }
    }

    /// Puts a pod's link into its group, which activates its rules.
    pub(super) fn set_link_group(&self, uid: &Uid) -> io::Result<()> {
        let _guard = self.link_group_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(assignment) = self.lock().assignments.get(uid).cloned() else { return Ok(()) };
        let link = netns::link_name(&self.name(), assignment.number);
        Netlink::new()?.apply([netlink::set_group(&link, assignment.group)])
    }

    /// Records that a problem has begun, changed or ended, for the log and the Node object.
    pub(super) fn report(&self, problem: Problem, message: Option<String>) {
        let problems = &mut self.lock().problems;
        if problems.get(&problem) == message.as_ref() {
            return;
        }
        if let Some(message) = message {
            tracing::warn!(?problem, "{message}");
            problems.insert(problem, message);
        } else {
            tracing::info!(?problem, "node network problem resolved");
            problems.remove(&problem);
        }
        self.status_changed.send_replace(());
    }

    pub(super) fn cidr_sources(&self, state: &State) -> CidrSources {
        let others = state.others.prefixes().collect();
        CidrSources {
            configured: self.settings.options.range,
            assigned: *self.assigned_cidr.borrow(),
            others,
        }
    }

    /// Compares the range in use with those of the cluster's nodes.
    pub(super) fn check_pod_cidr(&self) {
        let conflict = {
            let state = self.lock();
            // A previous agent's list of nodes may be out of date.
            let used = state.setup.as_ref().filter(|_| state.has_nodes);
            used.and_then(|setup| self.cidr_sources(&state).conflict(setup.range))
        };
        let is_conflict = conflict.is_some();
        self.report(Problem::PodCidrConflict, conflict);
        if is_conflict {
            self.wake.notify_one();
        }
    }

    /// The addresses of the pods in each namespace.
    pub(super) fn addresses_in_use(&self) -> Vec<NamespaceAddresses> {
        let state = self.lock();
        let Some(setup) = &state.setup else { return Vec::new() };
        let mut by_namespace = BTreeMap::<&str, Vec<String>>::new();
        for assignment in state.assignments.values() {
            let address = setup.range.pod(assignment.number).v4.to_string();
            by_namespace.entry(&assignment.request.policy.namespace).or_default().push(address);
        }
        let namespace = |(namespace, mut ips): (&str, Vec<String>)| {
            ips.sort();
            NamespaceAddresses { namespace: namespace.to_owned(), ips }
        };
        by_namespace.into_iter().map(namespace).collect()
    }
}

pub(super) fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Lists a directory's files with their names; empty if the directory does not exist.
fn list_files(dir: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let with_name = |entry: io::Result<fs::DirEntry>| {
        let entry = entry?;
        Ok((entry.file_name().to_string_lossy().into_owned(), entry.path()))
    };
    entries.map(with_name).collect()
}

/// Reads a JSON file; `None` if it is missing or was only partly written.
fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
