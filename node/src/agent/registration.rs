//! Maintains the Node object: creates it, claims it for this agent, and updates its status when the
//! machine changes.

pub(crate) mod address_list;
pub(crate) mod claim;
pub(crate) mod images;
pub(crate) mod node_address;
pub(crate) mod own_node;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use boss_base::{backoff::Backoff, clock::Clock};
use boss_client::{Client, Error};
use boss_node_engine::Providers;
use boss_node_host::{
    machine,
    pressure::{self, Pressures},
};
use boss_node_images::Images;
use boss_node_network::Networks;
use boss_node_services::MemoryState;
use boss_proto::{
    features::Feature,
    ids::{Incarnation, NodeName, Uid},
    object::Resource,
    prefix::RANGES_PER_NODE_MAX,
    quantity::{Bytes, MilliCpu},
    v1,
};

use boss_sandbox::cgroup::{CgroupCapacity, Layout};
use tokio::sync::watch;

use crate::agent::registration::{
    address_list::AddressList,
    claim::{AgentIdentity, ClaimStatus},
    own_node::OwnNode,
};

/// The interval at which the Node object and the machine are checked when nothing triggers an
/// update.
pub(crate) const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// The interval between checks for resource pressure. A pod can fill a disk in seconds.
const PRESSURE_INTERVAL: Duration = Duration::from_secs(3);
/// Pods start in bursts, so changes of their addresses are batched for this long.
const ADDRESS_BATCH_DELAY: Duration = Duration::from_millis(500);
/// The batching delay in a large cluster, where one write per pod would double the cost of pods.
const ADDRESS_BATCH_DELAY_MAX: Duration = Duration::from_secs(10);
const BACKOFF_INITIAL: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The inputs and state from which the Node object is built.
pub(crate) struct Registration {
    /// The API client.
    pub(crate) client: Client,
    /// The name of this node.
    pub(crate) name: NodeName,
    /// The labels from the configuration.
    pub(crate) labels: BTreeMap<String, String>,
    /// The state directory. Its disk is reported as the node's.
    pub(crate) state_dir: PathBuf,
    /// The share of the machine that is available to pods.
    pub(crate) cgroup_capacity: CgroupCapacity,
    /// The ratio of allocatable CPU to the capacity.
    pub(crate) cpu_overcommit: u64,
    /// The cgroup layout for pods, including their combined memory limit.
    pub(crate) cgroups: Layout,
    /// The node's address.
    pub(crate) address: watch::Receiver<Option<IpAddr>>,
    /// The providers that run sandboxes.
    pub(crate) providers: Providers,
    /// The image store, whose contents are reported.
    pub(crate) images: Images,
    /// The pod networks, whose addresses are reported.
    pub(crate) networks: Networks,
    /// Limits how often those addresses are reported.
    pub(crate) address_list: AddressList,
    /// The clock, which also provides jitter.
    pub(crate) clock: Arc<dyn Clock>,
    /// The identity of this agent.
    pub(crate) identity: AgentIdentity,
    /// Whether a previous agent left running sandboxes in this state directory.
    pub(crate) has_sandboxes: bool,
    /// The number of this agent's claim on the node, and the incarnation of the cluster that has
    /// recorded it; `None` before it has one.
    pub(crate) claim: Option<(u64, Incarnation)>,
    /// Set at the first read of the Node object, for the engine. See
    /// [`claim::is_direct_successor`].
    pub(crate) is_state_intact: Arc<OnceLock<bool>>,
    /// The resource pressures at the last check.
    pub(crate) pressures: Pressures,
    /// The measured memory.
    pub(crate) memory: MemoryState,
}

/// Another agent has claimed the node and runs its pods.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "another agent with this node's certificate has taken over the node, on machine {machine}: stop one of them, or join it \
     as a separate node (bossctl node join)"
)]
pub struct Replaced {
    machine: String,
}

#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Replaced(Replaced),
    #[error(transparent)]
    Client(#[from] Error),
}

impl Registration {
    /// Creates the Node object if it is missing, claims it and updates it. Retries until a server
    /// is reachable and any other agent of this node is gone. Returns the Node's uid. Fails if
    /// another agent holds the claim while sandboxes are still running here.
    pub(crate) async fn register(&mut self) -> Result<Uid, Replaced> {
        let mut backoff = Backoff::new(BACKOFF_INITIAL, BACKOFF_MAX);
        loop {
            match self.write(&mut None).await {
                Ok(uid) => return Ok(uid),
                Err(WriteError::Replaced(replaced)) if self.has_sandboxes => return Err(replaced),
                Err(WriteError::Replaced(Replaced { machine })) => {
                    tracing::warn!(
                        machine,
                        "another agent has taken over this node; no pods run here until it stops"
                    );
                }
                Err(WriteError::Client(error)) => {
                    tracing::warn!(%error, "this node is not registered yet")
                }
            }
            tokio::time::sleep(backoff.next_delay(&*self.clock)).await;
        }
    }

    /// Keeps the Node object up to date, since it may be deleted and the machine may change.
    /// Returns when another agent has claimed the node.
    pub(crate) async fn maintain(self) -> Replaced {
        let providers = self.providers.clone();
        let checking = async {
            providers.run_checks(RESYNC_INTERVAL).await;
            std::future::pending().await
        };
        tokio::select! {
            replaced = Box::pin(self.sync_loop()) => replaced,
            never = checking => never,
        }
    }

    async fn sync_loop(mut self) -> Replaced {
        let mut own_node = OwnNode::new(&self.client, &self.name);
        let mut images = self.images.changes();
        let mut addresses = self.networks.changes();
        // Something may have changed since the first write.
        addresses.mark_changed();
        loop {
            tokio::select! {
                () = tokio::time::sleep(RESYNC_INTERVAL) => {}
                pressures = pressures_changed(&self.state_dir, &self.cgroups, &self.memory, &self.pressures) => {
                    self.pressures = pressures;
                    // A provider that failed for lack of disk or memory may work again.
                    self.providers.trigger_checks();
                }
                () = self.providers.changed() => {}
                () = own_node.changed() => {}
                // The image store outlives this loop, so the channel never closes.
                _ = images.changed() => {}
                () = addresses_changed(&mut addresses, &self.client) => {}
                Ok(()) = self.address.changed() => {}
            }
            match self.write(&mut own_node.cached).await {
                Ok(_) => {}
                Err(WriteError::Replaced(replaced)) => return replaced,
                Err(WriteError::Client(error)) => {
                    tracing::warn!(%error, "the Node object is not up to date")
                }
            }
        }
    }

    /// Updates the Node object, reading it first if `cached` is empty. A successful update fills
    /// `cached`.
    async fn write(&mut self, cached: &mut Option<v1::Node>) -> Result<Uid, WriteError> {
        // A cached object from before a restore says nothing about the restored one.
        let is_current =
            self.claim.is_none_or(|(_, recorded_in)| recorded_in == self.client.incarnation());
        let current = match cached.take().filter(|_| is_current) {
            Some(node) => node,
            None => get_or_create(&self.client, &self.name, self.object()).await?,
        };
        // Only the first read counts: a later one may find our own claim, whose response was lost.
        self.is_state_intact.get_or_init(|| claim::is_direct_successor(&current, &self.identity));
        let incarnation = self.client.incarnation();
        let held = self.claim.map(|(number, _)| number);
        let status = match self.claim {
            Some((number, recorded_in)) if recorded_in != incarnation => {
                claim::evaluate_after_restore(&current, &self.identity, number)
            }
            _ => claim::evaluate(&current, &self.identity, held),
        };
        let claim = match status {
            ClaimStatus::Held => held.unwrap_or_default(),
            ClaimStatus::Free(next) => next,
            ClaimStatus::Taken(machine) => return Err(WriteError::Replaced(Replaced { machine })),
        };
        // Each write is conditional on the version that was read, so it fails if another agent has
        // claimed the node meanwhile.
        let mut current = self.write_labels(current).await?;
        let uid =
            Uid::from(current.metadata().map(|metadata| metadata.uid.clone()).unwrap_or_default());
        let mut status = merge(self.status(claim), current.status.as_ref());
        let in_use = address_list::count(&status.pod_addresses);
        // If the write fails, the list stays due.
        let mut list = std::mem::take(&mut self.address_list);
        if let Some(stored) = &current.status
            && !address_list::has_changed_namespace(&stored.pod_addresses, &status.pod_addresses)
            && !list.is_due(&stored.pod_addresses, in_use, self.clock.monotonic())
        {
            status.pod_addresses.clone_from(&stored.pod_addresses);
        }
        let now_seconds = i64::try_from(self.clock.unix_millis() / 1_000).unwrap_or(i64::MAX);
        pressure::write_conditions(&mut status.conditions, &self.pressures, now_seconds);
        images::write_condition(
            &mut status.conditions,
            self.images.lazy_loading_problem(),
            now_seconds,
        );
        boss_node_network::write_conditions(
            &mut status.conditions,
            &self.networks.problems(),
            now_seconds,
        );
        if current.status.as_ref() != Some(&status) {
            current.status = Some(status);
            current = self.client.api::<v1::Node>("").update_status(current).await?;
        }
        self.address_list = list;
        *cached = Some(current);
        self.claim = Some((claim, incarnation));
        Ok(uid)
    }

    /// Writes this node's labels. They override existing values; other labels are kept.
    async fn write_labels(&self, mut current: v1::Node) -> Result<v1::Node, Error> {
        let metadata = current.metadata.get_or_insert_default();
        let is_set = |(key, value): (&String, &String)| metadata.labels.get(key) == Some(value);
        if self.labels().iter().all(is_set) {
            return Ok(current);
        }
        metadata.labels.extend(self.labels());
        match self.client.update(current.clone().into_object()).await {
            Ok(object) => Ok(v1::Node::try_from_object(object).unwrap_or(current)),
            Err(Error::Forbidden(detail)) => {
                tracing::warn!(%detail, "the labels in the configuration differ from the Node object's: an administrator must change them there");
                Ok(current)
            }
            Err(error) => Err(error),
        }
    }

    fn labels(&self) -> BTreeMap<String, String> {
        labels(&self.name, &self.labels)
    }

    fn object(&self) -> v1::Node {
        let metadata = v1::ObjectMeta {
            name: self.name.to_string(),
            labels: self.labels().into_iter().collect(),
            ..v1::ObjectMeta::default()
        };
        v1::Node {
            metadata: Some(metadata),
            spec: Some(v1::NodeSpec::default()),
            ..v1::Node::default()
        }
    }

    fn status(&self, claim: u64) -> v1::NodeStatus {
        let mut capacity = machine::capacity(&self.state_dir, &self.cgroup_capacity);
        capacity.network_bandwidth = boss_node_network::bandwidth::CAPACITY.to_string();
        let mut providers = self.providers.reports();
        if let Some(gpus) =
            providers.iter().map(|provider| provider.devices.len()).max().filter(|count| *count > 0)
        {
            capacity.gpu = gpus.to_string();
            for provider in providers.iter_mut().filter(|provider| provider.devices.is_empty()) {
                provider.unsupported.push(Feature::Devices.to_string());
            }
        }
        let cache_mounts = self.images.cache_mount_sizes().into_iter();
        let AgentIdentity { state_id, boot_id } = self.identity.clone();
        let mut allocatable = machine::allocatable(&capacity, &self.cgroups);
        if let Ok(MilliCpu(millis)) = allocatable.cpu.parse() {
            allocatable.cpu = MilliCpu(millis.saturating_mul(self.cpu_overcommit)).to_string();
        }
        v1::NodeStatus {
            allocatable: Some(allocatable),
            capacity: Some(capacity),
            runtime_capabilities: Some(v1::RuntimeCapabilities { providers }),
            conditions: Vec::new(),
            node_info: Some(v1::NodeInfo { state_id, boot_id, claim, ..machine::info() }),
            addresses: self.address.borrow().iter().map(ToString::to_string).collect(),
            images: images::select_reported(&self.images.list()),
            cache_mounts: cache_mounts
                .map(|(name, bytes)| (name, Bytes(bytes).to_string()))
                .collect(),
            pod_cidrs: self
                .networks
                .pod_cidr()
                .into_iter()
                .flat_map(boss_node_network::Range::prefixes)
                .map(|prefix| prefix.to_string())
                .collect(),
            pod_ranges_max: RANGES_PER_NODE_MAX as u32,
            pod_addresses: self.networks.addresses_in_use(),
            wireguard_public_key: self.networks.wireguard_public_key().into(),
            drain: None,
        }
    }
}

/// Returns the Node of this name, creating `object` if there is none.
pub(crate) async fn get_or_create(
    client: &Client,
    name: &NodeName,
    object: v1::Node,
) -> Result<v1::Node, Error> {
    let api = client.api::<v1::Node>("");
    match api.get(name.as_str()).await {
        Err(Error::NotFound(_)) => match api.create(object).await {
            Err(Error::AlreadyExists(_)) => api.get(name.as_str()).await,
            created => created.inspect(|_| tracing::info!(node = %name, "registered this node")),
        },
        result => result,
    }
}

/// The well-known labels of a node, and those of its configuration.
pub(crate) fn labels(
    name: &NodeName,
    configured: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let info = machine::info();
    // Manifests for Kubernetes select by these.
    let architecture = match info.architecture.as_str() {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let well_known = [
        ("kubernetes.io/arch", architecture.to_owned()),
        ("kubernetes.io/hostname", name.to_string()),
        ("kubernetes.io/os", "linux".to_owned()),
        ("node.boss.dev/arch", info.architecture),
        ("node.boss.dev/os", "linux".to_owned()),
    ];
    let well_known = well_known.into_iter().map(|(key, value)| (key.to_owned(), value));
    well_known.chain(configured.clone()).collect()
}

/// Resolves when the set of resource pressures changes.
async fn pressures_changed(
    state_dir: &Path,
    cgroups: &Layout,
    memory: &MemoryState,
    previous: &Pressures,
) -> Pressures {
    loop {
        tokio::time::sleep(PRESSURE_INTERVAL).await;
        let current = pressure::measure(state_dir, cgroups, memory.swappable_bytes(), previous);
        if !current.keys().eq(previous.keys()) {
            let pressures = current.values().map(String::as_str).collect::<Vec<_>>().join("; ");
            if pressures.is_empty() {
                tracing::info!("this node is no longer under resource pressure")
            } else {
                tracing::warn!(
                    pressures,
                    "this node is under resource pressure; new pods go to other nodes"
                )
            }
            return current;
        }
    }
}

/// How long changes of pod addresses are batched for one write.
pub(crate) fn address_batch_delay(client: &Client) -> Duration {
    (ADDRESS_BATCH_DELAY * client.poll_factor().pow(2)).min(ADDRESS_BATCH_DELAY_MAX)
}

/// Resolves when pods have gained or lost addresses, after the batching delay.
async fn addresses_changed(changes: &mut watch::Receiver<()>, client: &Client) {
    // The networks outlive this call, so the channel never closes.
    let _ = changes.changed().await;
    tokio::time::sleep(address_batch_delay(client)).await;
    changes.mark_unchanged();
}

/// Merges the new status with the stored one. Conditions are kept: Ready belongs to the server, and
/// the others are written separately. A start latency within a factor of two of the stored one
/// counts as unchanged.
fn merge(mut status: v1::NodeStatus, stored: Option<&v1::NodeStatus>) -> v1::NodeStatus {
    let Some(stored) = stored else { return status };
    status.conditions = stored.conditions.clone();
    status.drain = stored.drain.clone();
    boss_proto::extended_resources::keep_advertised(stored, &mut status);
    let stored_providers = stored
        .runtime_capabilities
        .as_ref()
        .map(|capabilities| &*capabilities.providers)
        .unwrap_or_default();
    for provider in
        status.runtime_capabilities.iter_mut().flat_map(|capabilities| &mut capabilities.providers)
    {
        let stored_latency = stored_providers
            .iter()
            .find(|stored| stored.name == provider.name)
            .map_or(0, |stored| stored.start_latency_us);
        let low = stored_latency / 2;
        let high = stored_latency.saturating_mul(2);
        if stored_latency > 0 && (low..=high).contains(&provider.start_latency_us) {
            provider.start_latency_us = stored_latency;
        }
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(latency: u32) -> v1::NodeStatus {
        let provider =
            v1::Provider { name: "p".into(), start_latency_us: latency, ..v1::Provider::default() };
        let providers = vec![provider];
        v1::NodeStatus {
            runtime_capabilities: Some(v1::RuntimeCapabilities { providers }),
            ..v1::NodeStatus::default()
        }
    }

    #[test]
    fn a_similar_latency_is_not_a_change_but_a_different_one_is() {
        let stored = status(1_000);
        assert_eq!(merge(status(1_900), Some(&stored)), stored);
        assert_eq!(merge(status(501), Some(&stored)), stored);
        assert_eq!(merge(status(5_000), Some(&stored)), status(5_000));
    }

    #[test]
    fn conditions_are_left_to_the_server() {
        let ready = v1::Condition {
            r#type: "Ready".into(),
            status: "True".into(),
            ..v1::Condition::default()
        };
        let stored = v1::NodeStatus { conditions: vec![ready], ..status(1) };
        assert_eq!(merge(status(1), Some(&stored)), stored);
    }
}
