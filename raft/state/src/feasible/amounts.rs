//! Resource quantities as integers: a pod's requests, a node's capacity and its usage.

use std::{borrow::Cow, collections::BTreeMap};

use boss_proto::{
    extended_resources, hibernation,
    intent::{PodPhase, RunState},
    lifetime::{self, Suspension},
    quantity::{BitsPerSecond, Bytes, Devices, MilliCpu},
    resize,
    v1::{Node, Pod, PodSpec, ResourceList, Resources},
};

use super::{Rejected, ports::Ports};
use crate::version::{ApplyVersion, STOP_FREES_PORTS};

/// Resource quantities as plain numbers, for summing over many pods.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ResourceAmounts {
    /// CPU in millicores.
    pub cpu_millis: u64,
    /// Memory in bytes.
    pub memory: u64,
    /// Disk space in bytes.
    pub disk: u64,
    /// Ephemeral storage in bytes.
    pub ephemeral_storage: u64,
    /// The number of GPUs.
    pub gpu: u64,
    /// Network bandwidth in bits per second.
    pub network_bandwidth: u64,
}

impl ResourceAmounts {
    /// Parses a resource list. Admission rejects invalid quantities; here they count as zero.
    #[must_use]
    pub fn from_list(list: &ResourceList) -> Self {
        Self {
            cpu_millis: list.cpu.parse().map_or(0, |MilliCpu(amount)| amount),
            memory: list.memory.parse().map_or(0, |Bytes(amount)| amount),
            disk: list.disk.parse().map_or(0, |Bytes(amount)| amount),
            ephemeral_storage: list.ephemeral_storage.parse().map_or(0, |Bytes(amount)| amount),
            gpu: list.gpu.parse().map_or(0, |Devices(amount)| amount),
            network_bandwidth: list
                .network_bandwidth
                .parse()
                .map_or(0, |BitsPerSecond(amount)| amount),
        }
    }

    /// The total requests of a pod: its own and its containers', with limits as defaults for
    /// missing requests, plus its overhead.
    #[must_use]
    pub fn requested(pod: &PodSpec) -> Self {
        let overhead = pod.overhead.as_ref().map(Self::from_list).unwrap_or_default();
        overhead.plus(Self::total(pod, |resources| {
            let requests = resources.requests.as_ref().map(Self::from_list).unwrap_or_default();
            let limits = Self::limits_of(resources);
            requests.zip(limits, |request, limit| if request == 0 { limit } else { request })
        }))
    }

    /// The total of the limits that the pod and its containers set.
    #[must_use]
    pub fn total_limits(pod: &PodSpec) -> Self {
        Self::total(pod, Self::limits_of)
    }

    fn limits_of(resources: &Resources) -> Self {
        resources.limits.as_ref().map(Self::from_list).unwrap_or_default()
    }

    /// The most that the pod needs at once. As in Kubernetes, an init container runs beside only
    /// the sidecars that precede it.
    fn total(pod: &PodSpec, read: fn(&Resources) -> Self) -> Self {
        let amounts = |resources: Option<&Resources>| resources.map(read).unwrap_or_default();
        let mut running = amounts(pod.resources.as_ref());
        let mut peak = Self::default();
        for container in pod.init_containers.iter().filter(|_| pod.counts_init_containers) {
            let Self { cpu_millis, memory, .. } = amounts(container.resources.as_ref());
            let with_container = running.plus(Self { cpu_millis, memory, ..Self::default() });
            peak = peak.zip(with_container, u64::max);
            if resize::is_sidecar(container) {
                running = with_container;
            }
        }
        let main = pod.containers.iter().map(|container| amounts(container.resources.as_ref()));
        main.fold(running, Self::plus).zip(peak, u64::max)
    }

    /// The saturating sum.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.zip(other, u64::saturating_add)
    }

    /// The saturating difference.
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        self.zip(other, u64::saturating_sub)
    }

    /// The storage amounts, which a stopped pod keeps.
    fn storage_only(self) -> Self {
        let Self { disk, ephemeral_storage, .. } = self;
        Self { disk, ephemeral_storage, ..Self::default() }
    }

    fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            cpu_millis: combine(self.cpu_millis, other.cpu_millis),
            memory: combine(self.memory, other.memory),
            disk: combine(self.disk, other.disk),
            ephemeral_storage: combine(self.ephemeral_storage, other.ephemeral_storage),
            gpu: combine(self.gpu, other.gpu),
            network_bandwidth: combine(self.network_bandwidth, other.network_bandwidth),
        }
    }

    /// The amounts with their resource names.
    #[must_use]
    pub fn by_name(self) -> [(&'static str, u64); 6] {
        [
            ("cpu", self.cpu_millis),
            ("memory", self.memory),
            ("disk", self.disk),
            ("ephemeralStorage", self.ephemeral_storage),
            ("gpu", self.gpu),
            ("networkBandwidth", self.network_bandwidth),
        ]
    }
}

/// The resources that a node's non-terminated pods use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeUsage {
    /// The total requests.
    pub amounts: ResourceAmounts,
    /// The total requests of extended resources. No amount is zero.
    pub extended: BTreeMap<String, u64>,
    /// The number of pods.
    pub pods: u32,
    /// The number of sandboxes per provider.
    pub sandboxes: BTreeMap<String, u32>,
    /// The host ports in use.
    pub ports: Ports,
    /// The host ports that stopped pods request.
    pub stopped_ports: Ports,
}

impl NodeUsage {
    /// Accounts for a pod of the node according to its current run state.
    pub fn reserve(&mut self, pod: &Pod, provider: &str) {
        match (is_halted(pod), &pod.spec) {
            (true, Some(spec)) => {
                let files = ResourceAmounts::requested(spec).storage_only();
                self.amounts = self.amounts.zip(files, u64::wrapping_add);
                self.stopped_ports.add(spec);
            }
            (false, Some(spec)) => {
                self.add(spec, provider);
                self.amounts.cpu_millis =
                    self.amounts.cpu_millis.wrapping_sub(freed_cpu(pod, spec));
            }
            (_, None) => {}
        }
    }

    /// Reverses [`NodeUsage::reserve`] for the same pod.
    pub fn release(&mut self, pod: &Pod, provider: &str) {
        match (is_halted(pod), &pod.spec) {
            (true, Some(spec)) => {
                let files = ResourceAmounts::requested(spec).storage_only();
                self.amounts = self.amounts.zip(files, u64::wrapping_sub);
                self.stopped_ports.remove(spec);
            }
            (false, Some(spec)) => {
                self.amounts.cpu_millis =
                    self.amounts.cpu_millis.wrapping_add(freed_cpu(pod, spec));
                self.remove(spec, provider);
            }
            (_, None) => {}
        }
    }

    /// The usage as this apply version sees it: before version 8, stopped pods keep their host
    /// ports.
    #[must_use]
    pub fn at_version(&self, version: ApplyVersion) -> Cow<'_, Self> {
        let mut used = Cow::Borrowed(self);
        if version < STOP_FREES_PORTS && self.stopped_ports != Ports::default() {
            used.to_mut().ports.merge(&self.stopped_ports);
        }
        used
    }

    /// Accounts for a volume, which occupies disk space whether or not a pod uses it.
    pub fn add_volume(&mut self, bytes: u64) {
        self.amounts.disk = self.amounts.disk.wrapping_add(bytes);
    }

    /// Reverses [`NodeUsage::add_volume`].
    pub fn remove_volume(&mut self, bytes: u64) {
        self.amounts.disk = self.amounts.disk.wrapping_sub(bytes);
    }

    /// Adds a pod that `provider` runs.
    pub fn add(&mut self, pod: &PodSpec, provider: &str) {
        self.add_requests(ResourceAmounts::requested(pod), provider);
        self.ports.add(pod);
        self.count_extended(pod, u64::wrapping_add);
    }

    /// Adds a pod without host ports or extended resources, given its requests.
    pub fn add_requests(&mut self, requests: ResourceAmounts, provider: &str) {
        // Wrapping arithmetic makes removal an exact inverse, so that incremental counts agree with
        // those rebuilt after a restart. Amounts that fit a node cannot overflow.
        self.amounts = self.amounts.zip(requests, u64::wrapping_add);
        self.pods += 1;
        *self.sandboxes.entry(provider.to_owned()).or_default() += 1;
    }

    /// Removes a pod that was added earlier.
    pub fn remove(&mut self, pod: &PodSpec, provider: &str) {
        self.remove_requests(ResourceAmounts::requested(pod), provider);
        self.ports.remove(pod);
        self.count_extended(pod, u64::wrapping_sub);
    }

    fn count_extended(&mut self, pod: &PodSpec, combine: fn(u64, u64) -> u64) {
        for (name, requested) in extended_resources::requested(pod) {
            let total = combine(self.extended.remove(name).unwrap_or_default(), requested);
            if total > 0 {
                self.extended.insert(name.to_owned(), total);
            }
        }
    }

    /// Reverses [`NodeUsage::add_requests`].
    pub fn remove_requests(&mut self, requests: ResourceAmounts, provider: &str) {
        self.amounts = self.amounts.zip(requests, u64::wrapping_sub);
        self.pods = self.pods.saturating_sub(1);
        if let Some(count) = self.sandboxes.get_mut(provider) {
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.sandboxes.remove(provider);
            }
        }
    }
}

/// Whether a pod that was created as stopped keeps its reservation. Otherwise pods that are created
/// together would all be bound to one node, and not fit when they start. Pods from before apply
/// version 11 must be counted as before, and never have `keepFilesOnRestart`.
fn awaits_first_start(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.keep_files_on_restart)
        && pod.status.as_ref().is_none_or(|status| status.attempt == 0)
}

/// Whether the pod is stopped or hibernated, and holds only its storage. A pod that still has
/// processes counts as running.
#[must_use]
pub fn is_halted(pod: &Pod) -> bool {
    match pod.spec.as_ref().map(RunState::of) {
        Some(Ok(RunState::Stopped)) => {
            PodPhase::of(pod) != PodPhase::Running && !awaits_first_start(pod)
        }
        Some(Ok(RunState::Hibernated)) => hibernation::frees_resources(pod),
        // In an unknown run state the pod keeps all its resources.
        Some(Ok(RunState::Running | RunState::Suspended) | Err(_)) | None => false,
    }
}

/// Whether the pod is suspended and its CPU request is free for others. A resume reserves it
/// again immediately. Waking an idle pod is never rejected, and may overcommit the node.
#[must_use]
pub fn frees_cpu(pod: &Pod) -> bool {
    match lifetime::suspension(pod) {
        Some(Suspension::Idle) => true,
        Some(Suspension::Requested) => {
            pod.spec.as_ref().map(RunState::of) == Some(Ok(RunState::Suspended))
        }
        None => false,
    }
}

fn freed_cpu(pod: &Pod, spec: &PodSpec) -> u64 {
    if frees_cpu(pod) { ResourceAmounts::requested(spec).cpu_millis } else { 0 }
}

fn allocatable(node: &Node) -> Option<&ResourceList> {
    let status = node.status.as_ref()?;
    status.allocatable.as_ref().or(status.capacity.as_ref())
}

/// The unreserved resources of the node.
pub(crate) fn free(node: &Node, used: &NodeUsage) -> ResourceAmounts {
    allocatable(node).map(ResourceAmounts::from_list).unwrap_or_default().minus(used.amounts)
}

pub(super) fn check(pod: &PodSpec, node: &Node, used: &NodeUsage, rejected: &mut Vec<Rejected>) {
    let free = free(node, used);
    for ((resource, requested), (_, free)) in
        ResourceAmounts::requested(pod).by_name().into_iter().zip(free.by_name())
    {
        if requested > free {
            rejected.push(Rejected::Resources { resource, requested, free });
        }
    }
    for (name, requested) in extended_resources::requested(pod) {
        let total = allocatable(node).and_then(|list| list.extended.get(name));
        let total = total.and_then(|text| extended_resources::parse(text).ok()).unwrap_or(0);
        let free = total.saturating_sub(used.extended.get(name).copied().unwrap_or(0));
        if requested > free {
            rejected.push(Rejected::ExtendedResource { name: name.to_owned(), requested, free });
        }
    }
}
