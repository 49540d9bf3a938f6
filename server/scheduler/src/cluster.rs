//! The scheduler's model of the cluster: the nodes and the resources that pods use on them. It is
//! built from events and from placements that are assumed but not yet committed.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    ops::Bound,
    sync::Arc,
};

use boss_proto::{
    ids::NodeName,
    intent::PodPhase,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Node, NodeImage, PodAffinityTerm, PodSnapshot, PodSpec},
};
use boss_raft_state::{
    ApplyVersion, Record, View,
    feasible::{
        NodeUsage, ResourceAmounts,
        claims::{Claim, requested_bytes},
        frees_cpu, is_halted, topology_domain,
    },
};

use super::{
    Placement,
    affinity_index::AffinityIndex,
    architectures::ArchitectureIndex,
    claims::Claims,
    images::{Images, needed_by},
    memory::MeasuredMemory,
    pulls::Pulls,
    rankings::Rankings,
    shares::Shares,
};

/// The nodes and their resource usage.
#[derive(Debug, Default)]
pub struct Cluster {
    /// The apply version under which bindings are checked.
    version: ApplyVersion,
    nodes: BTreeMap<NodeName, Arc<Record>>,
    /// Usage by node name, whether or not the node exists: a pod's event may arrive before its
    /// node's.
    usage: HashMap<NodeName, Usage>,
    pods: HashMap<Key, AssignedPod>,
    images: Images,
    pulls: Pulls,
    pub(super) architectures: ArchitectureIndex,
    pub(super) memory: MeasuredMemory,
    /// The nodes whose heartbeats are missing. They stay Ready until their lease expires.
    pub(super) silent_nodes: Arc<BTreeSet<String>>,
    /// The pods that a policy keeps from being deleted, and so from being preempted.
    pub(super) protected: HashSet<Key>,
    pub(super) claims: Claims,
    pub(super) affinity: AffinityIndex,
    pub(super) shares: Shares,
    /// Invalidated for a node whenever it or its usage changes.
    pub(super) rankings: Rankings,
    /// The next search starts after this node, so that searches that stop early spread over all
    /// nodes.
    cursor: Option<NodeName>,
    /// The number of bound or assumed pods at each priority.
    priorities: BTreeMap<i32, usize>,
    /// Pods that wait for a preemption, a restore or a move. Their resources are withheld from pods of equal
    /// or lower priority.
    reserved: BTreeMap<Key, Reservation>,
    /// Preemption victims whose deletion has been requested, but whose events may not have arrived
    /// yet.
    preempted: HashSet<Key>,
}

/// Resources reserved on a node for a pod that is not bound yet.
#[derive(Debug)]
struct Reservation {
    pod: Arc<Record>,
    node: NodeName,
    provider: String,
}

/// The resources that the pods of one node use.
#[derive(Debug, Default)]
struct Usage {
    used: NodeUsage,
    starting: u32,
    addresses: u32,
}

/// A pod that is bound or assumed on a node.
#[derive(Debug)]
pub(super) struct AssignedPod {
    /// An undecoded copy. The decoded form would be most of the memory per pod.
    record: Arc<Record>,
    node: NodeName,
    provider: String,
    starting: bool,
    /// False for a stopped pod, which has released its address.
    has_address: bool,
}

/// A node with its usage, as a placement evaluates it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate<'a> {
    /// The Node object.
    pub(crate) node: &'a Node,
    /// The resources in use.
    pub(crate) used: &'a NodeUsage,
    /// The number of bound pods that are not running yet.
    pub(crate) starting: u32,
    /// The number of addresses in use from the node's pod CIDR.
    pub(crate) addresses: u32,
}

static NO_USAGE: std::sync::LazyLock<NodeUsage> = std::sync::LazyLock::new(NodeUsage::default);

impl<'a> Candidate<'a> {
    /// Returns a node without pods.
    pub(super) fn empty(node: &'a Node) -> Self {
        Self { node, used: &NO_USAGE, starting: 0, addresses: 0 }
    }
}

impl Cluster {
    /// Builds the model from a view of the registry.
    #[must_use]
    pub fn from_view(view: &View) -> Self {
        let mut cluster = Self::without_pods(view);
        view.list(Kind::Pod, None).for_each(|pod| drop(cluster.set_pod(pod.clone())));
        cluster
    }

    /// Builds the model from a view of the registry, without the pods.
    pub(super) fn without_pods(view: &View) -> Self {
        let mut cluster = Self { version: view.apply_version(), ..Self::default() };
        view.list(Kind::Node, None).for_each(|node| cluster.set_node(node.clone()));
        for claim in view.list(Kind::PersistentVolumeClaim, None) {
            cluster.set_claim(&claim.key, Some(claim.clone()));
        }
        for snapshot in view.list(Kind::PodSnapshot, None) {
            cluster.set_snapshot(&snapshot.key, Some(&**snapshot));
        }
        for namespace in view.list(Kind::Namespace, None) {
            cluster.shares.set_namespace(&namespace.key.name, Some(namespace));
            cluster.affinity.set_namespace(&namespace.key.name, Some(namespace.clone()));
        }
        cluster
    }

    /// Returns all nodes with their usage, sorted by name.
    pub(super) fn candidates(&self) -> impl Iterator<Item = (&NodeName, Candidate<'_>)> {
        self.nodes
            .iter()
            .filter_map(|(name, record)| Some((name, self.to_candidate(name, record)?)))
    }

    /// Returns all Node objects, sorted by name.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter_map(|record| record.node())
    }

    /// Returns one node with its usage.
    #[must_use]
    pub(crate) fn candidate(&self, name: &NodeName) -> Option<Candidate<'_>> {
        self.to_candidate(name, self.nodes.get(name)?)
    }

    /// Returns all nodes, starting where the last search ended.
    pub(super) fn candidates_round_robin(
        &self,
    ) -> impl Iterator<Item = (&NodeName, Candidate<'_>)> {
        let start = self.cursor.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let later = self.nodes.range::<NodeName, _>((start, Bound::Unbounded));
        let earlier = self.nodes.iter().take_while(|(name, _)| Some(*name) <= self.cursor.as_ref());
        later
            .chain(earlier)
            .filter_map(|(name, record)| Some((name, self.to_candidate(name, record)?)))
    }

    /// Moves the round-robin cursor to the last node that a search visited, if any.
    pub(super) fn advance_cursor(&mut self, last: Option<NodeName>) {
        self.cursor = last.or(self.cursor.take());
    }

    /// Whether the pod is evaluated like every pod of its template: no other pod's anti-affinity
    /// matches it, and nothing is reserved.
    pub(super) fn evaluates_like_template(&self, pod: &Record) -> bool {
        self.reserved.is_empty() && self.affinity.matching_anti_affinity(pod).next().is_none()
    }

    /// Returns the number of nodes.
    #[must_use]
    pub(crate) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    fn to_candidate<'a>(&'a self, name: &NodeName, record: &'a Record) -> Option<Candidate<'a>> {
        let usage = self.usage.get(name);
        Some(Candidate {
            node: record.node()?,
            used: usage.map_or(&*NO_USAGE, |usage| &usage.used),
            starting: usage.map_or(0, |usage| usage.starting),
            addresses: usage.map_or(0, |usage| usage.addresses),
        })
    }

    /// Adds or updates a node.
    pub(crate) fn set_node(&mut self, record: Arc<Record>) {
        let name = NodeName::new(&*record.key.name);
        let before = self.nodes.get(&name).map(|record| images(record)).unwrap_or_default();
        if before != images(&record) && self.images.set(&name, images(&record)) {
            // Image sizes come from the nodes that have the image, so the scores of other nodes
            // change too.
            self.rankings.clear();
        }
        self.rankings.invalidate(&name);
        let before = self.nodes.get(&name).map(|before| &**before);
        self.shares.replace_node(before, Some(&record));
        self.architectures.replace_node(before, Some(&record));
        self.nodes.insert(name, record);
    }

    /// Removes a node. Its pods' usage is kept, because they are still bound to its name.
    pub(crate) fn remove_node(&mut self, name: &NodeName) {
        let before = self.nodes.remove(name);
        self.shares.replace_node(before.as_deref(), None);
        self.architectures.replace_node(before.as_deref(), None);
        self.images.remove(name);
        self.rankings.clear();
    }

    /// Returns the index of images on nodes.
    pub(super) fn images(&self) -> &Images {
        &self.images
    }

    /// Adds, updates or removes a snapshot.
    pub(super) fn set_snapshot(&mut self, key: &Key, current: Option<&Record>) {
        let snapshot = current.and_then(|record| PodSnapshot::from_object(&record.object));
        if self.images.set_snapshot(key, snapshot) {
            self.rankings.clear();
        }
    }

    /// Returns the bytes that the node must pull before it has these images.
    pub(super) fn pull_bytes(&self, node: &NodeName, names: &[String]) -> u64 {
        self.pulls.bytes_until_present(&self.images, node, names)
    }

    fn reserve_pulls(&mut self, record: &Record, node: &NodeName) {
        let namespace = &record.key.namespace;
        let names = record.inspect_pod(|pod| Some(needed_by(namespace, pod.spec.as_ref()?)));
        let mut names = names.unwrap_or_default();
        names.retain(|name| self.images.missing_bytes(node, name) > 0);
        self.pulls.reserve(&record.key, node, names);
    }

    fn release_pulls(&mut self, record: &Record) {
        if let Some((node, names)) = self.pulls.release(&record.key)
            && record.is_pod_matching(|pod| pod.phase == PodPhase::Running)
        {
            self.images.add_cached_snapshots(&node, &names);
        }
    }

    /// Adds or updates a pod. Returns the node on which this freed resources, if any.
    pub(crate) fn set_pod(&mut self, record: Arc<Record>) -> Option<NodeName> {
        let before =
            self.pods.get(&record.key).map(AssignedPod::released_resources).unwrap_or_default();
        let freed = self.release(&record.key);
        let assigned = AssignedPod::from_record(&record);
        match assigned.as_ref().filter(|assigned| assigned.starting) {
            Some(assigned) if freed.as_ref() == Some(&assigned.node) => {}
            Some(assigned) => self.reserve_pulls(&record, &assigned.node),
            None => self.release_pulls(&record),
        }
        if let Some(assigned) = assigned {
            let frees_more = assigned.released_resources() > before;
            let frees_nothing = freed.as_ref() == Some(&assigned.node) && !frees_more;
            self.insert_pod(assigned);
            return freed.filter(|_| !frees_nothing);
        }
        freed
    }

    /// Removes a pod. Returns the node on which this freed resources, if any.
    pub(crate) fn remove_pod(&mut self, key: &Key) -> Option<NodeName> {
        self.pulls.release(key);
        self.release(key)
    }

    /// Accounts for a placement before it is committed. The event of the commit replaces the
    /// assumption.
    pub(crate) fn assume(&mut self, pod: Arc<Record>, placement: &Placement) {
        self.release(&pod.key);
        self.reserve_pulls(&pod, &placement.node);
        self.memory.count_start(&placement.node);
        let node = placement.node.clone();
        let provider = placement.provider.clone();
        let has_address = pod.pod_summary().is_some_and(|pod| pod.has_own_network);
        let record = Arc::new(Record::clone(&pod));
        self.insert_pod(AssignedPod { record, node, provider, starting: true, has_address });
    }

    /// Returns the node on which the pod is bound or assumed.
    #[must_use]
    pub(crate) fn node_of(&self, key: &Key) -> Option<&NodeName> {
        self.pods.get(key).map(|assigned| &assigned.node)
    }

    /// Adds, updates or removes a claim. Its volume counts against its node's storage.
    pub(crate) fn set_claim(&mut self, key: &Key, current: Option<Arc<Record>>) {
        let storage =
            |record: &Record| Some((record.assigned_node()?, requested_bytes(record.claim()?)));
        if let Some((node, bytes)) = current.as_deref().and_then(storage) {
            self.rankings.invalidate(&node);
            self.usage.entry(node).or_default().used.add_volume(bytes);
        }
        let before = self.claims.set(key, current);
        if let Some((node, bytes)) = before.as_deref().and_then(storage) {
            self.rankings.invalidate(&node);
            self.usage.entry(node).or_default().used.remove_volume(bytes);
        }
    }

    /// Returns the claims that the pod uses, with their state from this pod's point of view.
    pub(super) fn claims_of(&self, pod: &Record) -> Vec<Claim> {
        self.claims.for_pod(pod, |node| self.nodes.contains_key(node))
    }

    /// Adds a pod's usage to its node, such as to restore one that was taken out.
    pub(super) fn insert_pod(&mut self, assigned: AssignedPod) {
        self.rankings.invalidate(&assigned.node);
        let usage = self.usage.entry(assigned.node.clone()).or_default();
        if let Some(requests) = assigned.plain_requests() {
            usage.used.add_requests(requests, &assigned.provider);
        } else {
            // Decode a temporary copy, so that the stored record stays undecoded.
            let pod = Record::clone(&assigned.record);
            pod.pod().into_iter().for_each(|pod| usage.used.reserve(pod, &assigned.provider));
            self.claims.assign(&pod, &assigned.node);
            self.affinity.add_anti_affinity(&pod, &assigned.node);
        }
        usage.starting += u32::from(assigned.starting);
        usage.addresses += u32::from(assigned.has_address);
        *self.priorities.entry(assigned.priority()).or_default() += 1;
        self.shares.add(&assigned.record);
        self.affinity.add(&assigned.record, &assigned.node);
        self.pods.insert(assigned.record.key.clone(), assigned);
    }

    fn release(&mut self, key: &Key) -> Option<NodeName> {
        self.take_pod(key).map(|assigned| assigned.node)
    }

    /// Removes a pod's usage from its node, and returns the pod.
    pub(super) fn take_pod(&mut self, key: &Key) -> Option<AssignedPod> {
        let assigned = self.pods.remove(key)?;
        self.rankings.invalidate(&assigned.node);
        let usage = self.usage.entry(assigned.node.clone()).or_default();
        if let Some(requests) = assigned.plain_requests() {
            usage.used.remove_requests(requests, &assigned.provider);
        } else {
            let pod = Record::clone(&assigned.record);
            pod.pod().into_iter().for_each(|pod| usage.used.release(pod, &assigned.provider));
            self.claims.release(&pod);
            self.affinity.remove_anti_affinity(&pod, &assigned.node);
        }
        usage.starting = usage.starting.saturating_sub(u32::from(assigned.starting));
        usage.addresses = usage.addresses.saturating_sub(u32::from(assigned.has_address));
        if usage.used == *NO_USAGE {
            self.usage.remove(&assigned.node);
        }
        if let Some(count) = self.priorities.get_mut(&assigned.priority()) {
            *count -= 1;
            if *count == 0 {
                self.priorities.remove(&assigned.priority());
            }
        }
        self.shares.remove(&assigned.record);
        self.affinity.remove(&assigned.record, &assigned.node);
        Some(assigned)
    }

    /// Returns the bound and assumed pods, each with its node.
    pub(super) fn pods(&self) -> impl Iterator<Item = (&Arc<Record>, &NodeName)> {
        self.pods.values().map(|assigned| (&assigned.record, &assigned.node))
    }

    /// Counts the pods that match a term of a pod in `namespace`, by topology domain. If
    /// `active_only` is set, terminating pods are left out.
    pub(super) fn count_by_domain(
        &mut self,
        term: &PodAffinityTerm,
        namespace: &str,
        active_only: bool,
    ) -> HashMap<String, u32> {
        let pods = self.pods.values().map(|assigned| (&*assigned.record, &assigned.node));
        let counts = self.affinity.count(term, namespace, pods);
        let mut domains = HashMap::new();
        for (name, count) in &counts.0 {
            let node = self.nodes.get(name).and_then(|record| record.node());
            let Some(domain) = node.and_then(|node| topology_domain(node, &term.topology_key))
            else {
                continue;
            };
            let count = if active_only { count.active } else { count.all };
            match domains.get_mut(domain) {
                Some(sum) => *sum += count,
                None => drop(domains.insert(domain.to_owned(), count)),
            }
        }
        domains.retain(|_, count| *count > 0);
        domains
    }

    /// Whether any bound or assumed pod has a lower priority.
    pub(super) fn has_lower_priority(&self, priority: i32) -> bool {
        self.priorities.range(..priority).next().is_some()
    }

    /// Reserves resources on a node for a pod that waits for a preemption or a restore.
    pub(super) fn reserve(&mut self, pod: Arc<Record>, node: NodeName, provider: String) {
        self.reserved.insert(pod.key.clone(), Reservation { pod, node, provider });
    }

    /// Returns the pods that have a reservation.
    pub(super) fn reserved_pods(&self) -> impl Iterator<Item = &Record> {
        self.reserved.values().map(|reserved| &*reserved.pod)
    }

    /// Removes the pod's reservation and returns its node, if it had one.
    pub(super) fn unreserve(&mut self, key: &Key) -> Option<NodeName> {
        self.reserved.remove(key).map(|reserved| reserved.node)
    }

    /// Returns the node on which the pod is bound, assumed or has a reservation.
    pub(super) fn node_for(&self, key: &Key) -> Option<&NodeName> {
        let reserved = self.reserved.get(key).map(|reserved| &reserved.node);
        self.node_of(key).or(reserved)
    }

    /// Returns a node's usage for this pod, including the reservations of other pods with at least
    /// its priority.
    pub(super) fn usage_for<'a>(
        &self,
        pod: &Record,
        node: &NodeName,
        used: &'a NodeUsage,
    ) -> Cow<'a, NodeUsage> {
        let mut sum = used.at_version(self.version);
        for (key, reserved) in &self.reserved {
            let applies = *key != pod.key && priority_of(&reserved.pod) >= priority_of(pod);
            if let Some(spec) = spec_of(&reserved.pod).filter(|_| applies && reserved.node == *node)
            {
                sum.to_mut().add(spec, &reserved.provider);
            }
        }
        sum
    }

    /// Records that the pod's deletion has been requested for a preemption.
    pub(super) fn mark_preempted(&mut self, key: Key) {
        self.preempted.insert(key);
    }

    /// Clears the preemption mark, because the deletion or hibernation has failed or finished.
    /// Returns whether the pod had it.
    pub(super) fn unmark_preempted(&mut self, key: &Key) -> bool {
        self.preempted.remove(key)
    }

    /// Whether the pod is terminating or has been preempted.
    pub(super) fn is_terminating_or_preempted(&self, pod: &Record) -> bool {
        pod.is_terminating() || self.preempted.contains(&pod.key)
    }
}

/// Returns the pod's priority, which defaults to 0.
#[must_use]
pub fn priority_of(pod: &Record) -> i32 {
    pod.pod_summary().map_or(0, |pod| pod.priority)
}

fn spec_of(pod: &Record) -> Option<&PodSpec> {
    pod.pod()?.spec.as_ref()
}

fn images(node: &Record) -> &[NodeImage] {
    let status = node.node().and_then(|node| node.status.as_ref());
    status.map(|status| &*status.images).unwrap_or_default()
}

impl AssignedPod {
    /// Returns the assignment of a committed pod, or `None` if it is unbound or terminal.
    fn from_record(record: &Arc<Record>) -> Option<Self> {
        let pod = record.pod_summary().filter(|pod| !pod.phase.is_terminal())?;
        let node = pod.node.clone()?;
        let provider = pod.provider.to_string();
        let is_active = pod.resource_only_requests.is_some()
            || record.inspect_pod(|pod| Some(is_halted(pod))) == Some(false);
        let starting = pod.phase == PodPhase::Pending && is_active;
        let has_address = pod.has_own_network && is_active;
        Some(Self {
            node,
            provider,
            starting,
            has_address,
            record: Arc::new(Record::clone(record)),
        })
    }

    /// Returns the pod's record.
    pub(super) fn record(&self) -> &Arc<Record> {
        &self.record
    }

    fn priority(&self) -> i32 {
        priority_of(&self.record)
    }

    fn plain_requests(&self) -> Option<ResourceAmounts> {
        self.record.pod_summary()?.resource_only_requests
    }

    /// Returns whether the pod has released all resources except its storage, and whether it has
    /// released its CPU.
    fn released_resources(&self) -> (bool, bool) {
        if self.plain_requests().is_some() {
            return (false, false);
        }
        self.record.inspect_pod(|pod| Some((is_halted(pod), frees_cpu(pod)))).unwrap_or_default()
    }
}
