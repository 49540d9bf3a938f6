//! Who has which network, in memory and in the folder below /run from which the next agent learns it. Makes no network.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use boss_base::proc_stat;
use boss_proto::{
    ids::Uid,
    v1::{NamespaceAddresses, Service},
};
use boss_sandbox::container::Port;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::sync::watch;

use super::{
    Network, Peers, Policy, Range, Servers, Settings, Wish,
    conntrack::{self, Targets},
    directory::Directory,
    host, hosts, loopback,
    netlink::{self, Netlink},
    overlay,
    pool::Pool,
    rules, services, space,
};

/// The files of namespaces, in the folder.
pub(super) const SPACES: &str = "spaces";
/// Which pod has which.
pub(super) const PODS: &str = "pods";
/// What was chosen for all of them.
pub(super) const CHOICE: &str = "choice.json";
/// Where pods may not connect to: known before a server has told.
pub(super) const SERVERS: &str = "servers.json";
/// The cluster's other nodes: known before a server has told.
const OTHERS: &str = "others.json";
/// The ways to other nodes that were made.
const WAYS: &str = "ways.json";

/// Policies that are kept in the rules without a pod that has them.
const POLICIES_MAX: usize = 64;

/// What all parts share.
pub(super) struct Shared {
    pub(super) settings: Settings,
    pub(super) folder: PathBuf,
    state: Mutex<State>,
    enforcing: Mutex<InForce>,
    /// Taken by who waits for the next one that is ready.
    pub(super) pool: tokio::sync::Mutex<Option<Pool>>,
    /// The addresses that the servers have given this node for its pods.
    pub(super) given: watch::Sender<Option<Range>>,
    /// The pods to which new connections of services go, as far as this node decides.
    pub(super) answering: watch::Sender<BTreeSet<Ipv4Addr>>,
    /// Told whenever a pod gets or loses its address.
    pub(super) addresses: watch::Sender<()>,
}

/// What the kernel was told last: it is not told again.
#[derive(Default)]
struct InForce {
    rules: String,
    services: String,
    udp_of_ports: Targets,
    udp_of_services: Targets,
}

/// What changes.
#[derive(Default)]
pub(super) struct State {
    /// Why this node has no networks for pods; none when it has.
    pub(super) obstacle: Option<String>,
    pub(super) held: BTreeMap<Uid, Held>,
    /// Who had each number last: what a pod was kept from may be read after its end.
    pub(super) released: BTreeMap<u32, Uid>,
    /// Hosts that pods may connect to, of which nobody has asked yet whether they exist.
    pub(super) unchecked: Vec<(Uid, String)>,
    /// What links of each group may do. Those that no pod has now stay for the next one like the last.
    pub(super) policies: BTreeMap<u32, Policy>,
    pub(super) choice: Option<Choice>,
    pub(super) servers: Servers,
    /// The cluster's other nodes.
    pub(super) others: Peers,
    /// A change of rules or routes has failed, and is to be tried again.
    pub(super) is_behind: bool,
    /// Those to which ways were made.
    ways: BTreeSet<overlay::Way>,
    /// None before a server has told them.
    pub(super) services: Option<Vec<Arc<Service>>>,
}

/// The network that a pod has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Held {
    pub(super) number: u32,
    /// Of its link, which those of pods with the same policy share.
    pub(super) group: u32,
    pub(super) wish: Wish,
}

/// What was decided when the first network was made, and holds until the machine starts again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Choice {
    pub(super) boot_id: String,
    pub(super) range: Range,
    /// Where names are answered.
    pub(super) names: u16,
    /// What the process can do that answers them.
    #[serde(default)]
    pub(super) names_version: u32,
}

impl Shared {
    /// Finds what an earlier agent has left, and takes away what no pod uses.
    pub(super) fn open(settings: Settings) -> io::Result<Self> {
        let folder = settings.run.join(format!("boss-net-{}", settings.id));
        let shared = Self {
            settings,
            folder,
            state: Mutex::default(),
            enforcing: Mutex::default(),
            pool: tokio::sync::Mutex::default(),
            given: watch::Sender::default(),
            answering: watch::Sender::default(),
            addresses: watch::Sender::default(),
        };
        let choice: Option<Choice> = read(&shared.folder.join(CHOICE))?;
        let choice = choice.filter(|choice| choice.boot_id == proc_stat::boot_id());
        if choice.is_none() {
            shared.clear()?;
        }
        let servers = read(&shared.folder.join(SERVERS))?.unwrap_or_default();
        let ways = read(&shared.folder.join(WAYS))?.unwrap_or_default();
        let others = read(&shared.folder.join(OTHERS))?.unwrap_or_default();
        let held = shared.find_held()?;
        for (number, path) in files(&shared.folder.join(SPACES))? {
            if !held.values().any(|held| held.number.to_string() == number) {
                space::remove(&path)?;
            }
        }
        let policies = held.values().map(|held| (held.group, held.wish.policy.clone())).collect();
        *shared.lock() =
            State { choice, servers, held, policies, others, ways, ..State::default() };
        Ok(shared)
    }

    fn find_held(&self) -> io::Result<BTreeMap<Uid, Held>> {
        let mut found = BTreeMap::new();
        for (uid, path) in files(&self.folder.join(PODS))? {
            match read(&path)? {
                Some(held) if self.settings.sandboxes.join(&uid).exists() => {
                    found.insert(Uid::from(&*uid), held);
                }
                _ => fs::remove_file(path)?,
            }
        }
        Ok(found)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Of links and rules; short, because names of links are.
    pub(super) fn name(&self) -> String {
        format!("boss{}", self.settings.id.get(..4).unwrap_or_default())
    }

    pub(super) fn space(&self, number: u32) -> PathBuf {
        self.folder.join(SPACES).join(number.to_string())
    }

    pub(super) fn find(&self, uid: &Uid) -> Option<Network> {
        let state = self.lock();
        let number = state.held.get(uid)?.number;
        let range = state.choice.as_ref()?.range;
        Some(Network {
            namespace: self.space(number),
            addresses: range.pod(number),
            resolver: range.gateway().v4,
        })
    }

    /// The addresses from which pods have theirs. None when nobody has any: then others can be chosen.
    pub(super) fn range_in_use(&self) -> Option<Range> {
        let state = self.lock();
        state.choice.as_ref().filter(|_| !state.held.is_empty()).map(|choice| choice.range)
    }

    pub(super) fn pod_at(&self, address: IpAddr) -> Option<Uid> {
        let state = self.lock();
        let range = state.choice.as_ref()?.range;
        let has_address = |number: u32| {
            let pod = range.pod(number);
            address == IpAddr::from(pod.v4) || address == IpAddr::from(pod.v6)
        };
        let held = state.held.iter().map(|(uid, held)| (&held.number, uid));
        let mut all = held.chain(&state.released);
        all.find(|(number, _)| has_address(**number)).map(|(_, uid)| uid.clone())
    }

    fn link(&self, number: u32) -> String {
        format!("{}-{number}", self.name())
    }

    /// Another program of the host, or another pod, may have one of them.
    pub(super) fn check_ports(&self, uid: &Uid, ports: &[Port]) -> io::Result<()> {
        let state = self.lock();
        for port in ports {
            let mut others = state.held.iter().filter(|(other, _)| *other != uid);
            if others.any(|(_, held)| held.wish.ports.iter().any(|taken| taken.meets(port))) {
                return Err(io::Error::other(format!(
                    "port {port} of the node leads to another pod: this one starts when that is gone"
                )));
            }
            host::check_free(port)?;
        }
        Ok(())
    }

    /// The group of links with this policy, and whether it is the first of them.
    pub(super) fn group_of(&self, policy: &Policy) -> (u32, bool) {
        let state = &mut *self.lock();
        if let Some((group, _)) = state.policies.iter().find(|(_, known)| *known == policy) {
            return (*group, false);
        }
        if state.policies.len() >= POLICIES_MAX {
            let used: BTreeSet<u32> = state.held.values().map(|held| held.group).collect();
            state.policies.retain(|group, _| used.contains(group));
        }
        let free = (1..).find(|group| !state.policies.contains_key(group));
        let group = free.expect("there are fewer pods than numbers");
        state.policies.insert(group, policy.clone());
        (group, true)
    }

    /// Writes down what a pod has, for the next agent.
    pub(super) fn keep(&self, uid: &Uid, held: Held) -> io::Result<()> {
        let write = |folder: &str, name: &str, bytes: Vec<u8>| {
            let path = self.folder.join(folder).join(name);
            // Not synced, which would be most of a start where /run is on a disk: it counts for this boot only.
            let new = self.folder.join(format!("{name}.new"));
            fs::write(&new, bytes).and_then(|()| fs::rename(new, path))
        };
        write(PODS, uid.as_str(), serde_json::to_vec(&held)?)?;
        let hosts = hosts::Hosts::of(&held.wish.policy);
        self.lock().held.insert(uid.clone(), held);
        self.addresses.send_replace(());
        if let (Some(hosts), Some(network)) = (hosts, self.find(uid)) {
            let hosts = hosts.for_pod(network.addresses);
            write(hosts::FOLDER, &network.addresses.v4.to_string(), serde_json::to_vec(&hosts)?)?;
        }
        Ok(())
    }

    pub(super) fn remove(&self, uid: &Uid, held: &Held) -> io::Result<()> {
        if !held.wish.ports.is_empty()
            && let Err(error) = self.enforce()
        {
            tracing::warn!(%error, "ports still lead to a pod that is gone");
            self.lock().is_behind = true;
        }
        space::remove(&self.space(held.number))?;
        if let Some(choice) = &self.lock().choice {
            let name = choice.range.pod(held.number).v4.to_string();
            // Few have one.
            let _ = fs::remove_file(self.folder.join(hosts::FOLDER).join(name));
        }
        // A pod that was restarted meanwhile has a new network under the same uid.
        if self.lock().held.contains_key(uid) {
            return Ok(());
        }
        fs::remove_file(self.folder.join(PODS).join(uid.as_str()))
    }

    /// All files, with what is kept in them.
    pub(super) fn clear(&self) -> io::Result<()> {
        self.lock().ways.clear();
        for (_, path) in files(&self.folder.join(SPACES))? {
            space::remove(&path)?;
        }
        match fs::remove_dir_all(&self.folder) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Puts the rules for pods in place, if there are networks. What the kernel was told already it is not told again.
    pub(super) fn enforce(&self) -> io::Result<()> {
        // One after the other: the last has seen what all others have.
        let mut in_force = self.in_force();
        let Some(rules) = self.rules() else { return Ok(()) };
        let text = rules.text();
        if text != in_force.rules {
            host::enforce(&text)?;
            in_force.rules = text;
            redirect_flows(&mut in_force.udp_of_ports, rules.udp_targets());
            let servers = serde_json::to_vec(&Servers { api: rules.api, peers: rules.peers })?;
            fs::write(self.folder.join(SERVERS), servers)?;
            fs::write(self.folder.join(OTHERS), serde_json::to_vec(&rules.others)?)?;
        }
        let mut forwards = loopback::Forward::all(&rules.ports);
        let services = self.lock().services.clone().unwrap_or_default();
        forwards.extend(
            services::node_ports(&services)
                .into_iter()
                .map(|(is_udp, port, to)| loopback::Forward { is_udp, port, to: to.into() }),
        );
        loopback::write(&self.folder, &forwards)
    }

    /// The same for services, once a server has told them.
    pub(super) fn translate(&self) -> io::Result<()> {
        let mut in_force = self.in_force();
        let Some((translation, services)) = self.translation() else { return Ok(()) };
        Directory::of(&services).write(&self.folder)?;
        let text = translation.text();
        if text != in_force.services {
            host::enforce(&text)?;
            in_force.services = text;
            redirect_flows(&mut in_force.udp_of_services, translation.udp_targets());
        }
        self.answering.send_replace(services::answering(&services));
        Ok(())
    }

    /// Both, also what the kernel was told before: somebody may have taken it away.
    pub(super) fn begin_anew(&self) -> io::Result<()> {
        *self.in_force() = InForce::default();
        self.enforce()?;
        self.translate()
    }

    /// All that the kernel has not been told yet.
    pub(super) fn catch_up(&self) -> io::Result<()> {
        self.enforce()?;
        self.translate()?;
        self.connect()
    }

    /// Gives a pod's link the rules of its group.
    pub(super) fn admit(&self, held: &Held) -> io::Result<()> {
        Netlink::new()?.apply([netlink::set_group(&self.link(held.number), held.group)])
    }

    /// Makes the ways to the pods of other nodes.
    pub(super) fn connect(&self) -> io::Result<()> {
        let _turn = self.in_force();
        let (range, ways, before) = {
            let state = self.lock();
            let Some(choice) = &state.choice else { return Ok(()) };
            let ways: BTreeSet<overlay::Way> = state.others.elsewhere().collect();
            (choice.range, ways, state.ways.clone())
        };
        if ways == before && (ways.is_empty() || overlay::is_there(&self.name())) {
            return Ok(());
        }
        overlay::follow(&self.name(), range, &ways, &before)?;
        fs::write(self.folder.join(WAYS), serde_json::to_vec(&ways)?)?;
        self.lock().ways = ways;
        Ok(())
    }

    fn in_force(&self) -> MutexGuard<'_, InForce> {
        self.enforcing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn translation(&self) -> Option<(services::Translation, Vec<Arc<Service>>)> {
        let state = self.lock();
        let services = state.services.clone()?;
        let translation = services::Translation {
            name: self.name(),
            node: self.settings.node.clone(),
            range: state.choice.as_ref()?.range,
            others: state.others.prefixes().collect(),
            services: services.clone(),
        };
        Some((translation, services))
    }

    /// Which addresses the pods of each namespace have.
    pub(super) fn addresses_in_use(&self) -> Vec<NamespaceAddresses> {
        let state = self.lock();
        let Some(choice) = &state.choice else { return Vec::new() };
        let mut found = BTreeMap::<&str, Vec<String>>::new();
        for held in state.held.values() {
            let address = choice.range.pod(held.number).v4.to_string();
            found.entry(&held.wish.policy.namespace).or_default().push(address);
        }
        let namespace = |(namespace, mut ips): (&str, Vec<String>)| {
            ips.sort();
            NamespaceAddresses { namespace: namespace.to_owned(), ips }
        };
        found.into_iter().map(namespace).collect()
    }

    fn rules(&self) -> Option<rules::Rules> {
        let state = self.lock();
        let choice = state.choice.as_ref()?;
        let ports = state.held.values().flat_map(|held| {
            let pod = choice.range.pod(held.number);
            held.wish.ports.iter().map(move |port| (port.clone(), pod))
        });
        Some(rules::Rules {
            name: self.name(),
            range: choice.range,
            names: choice.names,
            api: state.servers.api.clone(),
            peers: state.servers.peers.clone(),
            policies: state.policies.clone(),
            ports: ports.collect(),
            others: state.others.clone(),
        })
    }
}

/// UDP flows follow rules that have changed. New clients are served all the same if that fails.
fn redirect_flows(in_force: &mut Targets, now: Targets) {
    if let Err(error) = conntrack::remove_stale(in_force, &now) {
        tracing::warn!(%error, "UDP clients may go on sending to pods that are gone");
    }
    *in_force = now;
}

/// The files of a folder with their names; none when there is no folder.
fn files(folder: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let named = |entry: io::Result<fs::DirEntry>| {
        let entry = entry?;
        Ok((entry.file_name().to_string_lossy().into_owned(), entry.path()))
    };
    entries.map(named).collect()
}

/// None when it is not there, or was cut off while it was written.
fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
