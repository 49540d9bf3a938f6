//! The scheduler's model of the cluster: nodes and what pods take of them, kept from events and from placements that
//! are assumed but not committed yet. Knows no score.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap, HashSet},
    ops::Bound,
    sync::Arc,
};

use boss_proto::{
    ids::NodeName,
    intent::PodPhase,
    key::Key,
    kind::Kind,
    v1::{Node, NodeImage, PodAffinityTerm, PodSpec},
};
use boss_raft::state::{
    ApplyVersion, Record, View,
    feasible::{
        Amounts, Used,
        claims::{Claim, bytes_of},
        frees_cpu, is_halted, place_of,
    },
};

use super::{
    Placement, claims::Claims, images::Images, neighbours::Neighbours, rankings::Rankings,
};

/// Nodes and what is taken of them.
#[derive(Debug, Default)]
pub struct Cluster {
    /// By whose rules apply checks a binding.
    version: ApplyVersion,
    nodes: BTreeMap<NodeName, Arc<Record>>,
    /// By node name, whether the node exists or not: a pod may be heard of before its node.
    usage: HashMap<NodeName, Usage>,
    held: HashMap<Key, Held>,
    images: Images,
    claims: Claims,
    pub(super) neighbours: Neighbours,
    /// Touched whenever a node, or what is taken of it, changes.
    pub(super) rankings: Rankings,
    /// The next search for a node begins after this one, so that searches that end early share the nodes.
    turn: Option<NodeName>,
    /// How many pods of each priority take part of a node.
    priorities: BTreeMap<i32, usize>,
    /// Pods whose room is being made: what they will take is kept from those that count less.
    reserved: BTreeMap<Key, Reserved>,
    /// Pods that were told to go; their events may not have come yet.
    leaving: HashSet<Key>,
}

/// Room on a node for a pod that is not there yet.
#[derive(Debug)]
struct Reserved {
    pod: Arc<Record>,
    node: NodeName,
    provider: String,
}

/// What the pods of one node take.
#[derive(Debug, Default)]
struct Usage {
    used: Used,
    starting: u32,
    addresses: u32,
}

/// One pod that takes part of a node.
#[derive(Debug)]
pub(super) struct Held {
    /// A copy that is not decoded: decoded, it would be most of the memory that a pod takes.
    record: Arc<Record>,
    node: NodeName,
    provider: String,
    starting: bool,
    /// A stopped pod has given its address back.
    has_address: bool,
}

/// A node as a placement sees it.
#[derive(Debug, Clone, Copy)]
pub struct Candidate<'a> {
    /// The object.
    pub node: &'a Node,
    /// What is taken.
    pub used: &'a Used,
    /// Pods bound to it that do not run yet.
    pub starting: u32,
    /// Addresses of its pod CIDR that are taken.
    pub addresses: u32,
}

static NOTHING_USED: std::sync::LazyLock<Used> = std::sync::LazyLock::new(Used::default);

impl Cluster {
    /// As the registry has it now.
    #[must_use]
    pub fn read(view: &View) -> Self {
        let mut cluster = Self::without_pods(view);
        view.list(Kind::Pod, None).for_each(|pod| drop(cluster.set_pod(pod.clone())));
        cluster
    }

    /// The same without the pods.
    pub(super) fn without_pods(view: &View) -> Self {
        let mut cluster = Self { version: view.apply_version(), ..Self::default() };
        view.list(Kind::Node, None).for_each(|node| cluster.set_node(node.clone()));
        for claim in view.list(Kind::PersistentVolumeClaim, None) {
            cluster.set_claim(&claim.key, Some(claim.clone()));
        }
        for namespace in view.list(Kind::Namespace, None) {
            cluster.neighbours.set_namespace(&namespace.key.name, Some(namespace.clone()));
        }
        cluster
    }

    /// Every node, by name.
    pub(super) fn candidates(&self) -> impl Iterator<Item = (&NodeName, Candidate<'_>)> {
        self.nodes.iter().filter_map(|(name, record)| Some((name, self.view(name, record)?)))
    }

    /// Every node's object, by name.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter_map(|record| record.node())
    }

    /// One node.
    #[must_use]
    pub fn candidate(&self, name: &NodeName) -> Option<Candidate<'_>> {
        self.view(name, self.nodes.get(name)?)
    }

    /// Every node, beginning where the last search ended.
    pub(super) fn candidates_in_turn(&self) -> impl Iterator<Item = (&NodeName, Candidate<'_>)> {
        let start = self.turn.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let later = self.nodes.range::<NodeName, _>((start, Bound::Unbounded));
        let earlier = self.nodes.iter().take_while(|(name, _)| Some(*name) <= self.turn.as_ref());
        later.chain(earlier).filter_map(|(name, record)| Some((name, self.view(name, record)?)))
    }

    /// The last node that a search has taken in turn, if any.
    pub(super) fn end_turn_at(&mut self, last: Option<NodeName>) {
        self.turn = last.or(self.turn.take());
    }

    /// Whether the pod is judged like all of its template now: no pod keeps it away, and no room is kept for any.
    pub(super) fn judges_alike(&self, pod: &Record) -> bool {
        self.reserved.is_empty() && self.neighbours.keeping_away(pod).next().is_none()
    }

    /// How many nodes there are.
    #[must_use]
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    fn view<'a>(&'a self, name: &NodeName, record: &'a Record) -> Option<Candidate<'a>> {
        let usage = self.usage.get(name);
        Some(Candidate {
            node: record.node()?,
            used: usage.map_or(&*NOTHING_USED, |usage| &usage.used),
            starting: usage.map_or(0, |usage| usage.starting),
            addresses: usage.map_or(0, |usage| usage.addresses),
        })
    }

    /// A node is new or has changed.
    pub fn set_node(&mut self, record: Arc<Record>) {
        let name = NodeName::new(&*record.key.name);
        let before = self.nodes.get(&name).map(|record| images(record)).unwrap_or_default();
        if before != images(&record) && self.images.set(&name, images(&record)) {
            // How much is missing elsewhere is known by those who have it.
            self.rankings.clear();
        }
        self.rankings.touch(&name);
        self.nodes.insert(name, record);
    }

    /// A node is gone. What its pods take is kept: they are still bound to the name.
    pub fn remove_node(&mut self, name: &NodeName) {
        self.nodes.remove(name);
        self.images.remove(name);
        self.rankings.clear();
    }

    /// Which nodes have which images.
    pub(super) fn images(&self) -> &Images {
        &self.images
    }

    /// A pod is new or has changed. Says which node has more room than before, if one has.
    pub fn set_pod(&mut self, record: Arc<Record>) -> Option<NodeName> {
        let before = self.held.get(&record.key).map(Held::frees).unwrap_or_default();
        let freed = self.release(&record.key);
        if let Some(held) = Held::of(&record) {
            let frees_more = held.frees() > before;
            let still = freed.as_ref() == Some(&held.node) && !frees_more;
            self.hold(held);
            return freed.filter(|_| !still);
        }
        freed
    }

    /// A pod is gone. Says which node has more room than before, if one has.
    pub fn remove_pod(&mut self, key: &Key) -> Option<NodeName> {
        self.release(key)
    }

    /// Counts a placement before it is committed; the event of its commit replaces it.
    pub fn assume(&mut self, pod: Arc<Record>, placement: &Placement) {
        self.release(&pod.key);
        let node = placement.node.clone();
        let provider = placement.provider.clone();
        let has_address = pod.pod_summary().is_some_and(|pod| pod.has_own_network);
        let record = Arc::new(Record::clone(&pod));
        self.hold(Held { record, node, provider, starting: true, has_address });
    }

    /// The node that the pod is on, as committed or assumed.
    #[must_use]
    pub fn node_of(&self, key: &Key) -> Option<&NodeName> {
        self.held.get(key).map(|held| &held.node)
    }

    /// A claim is new, has changed or is gone. Its files take part of their node.
    pub fn set_claim(&mut self, key: &Key, now: Option<Arc<Record>>) {
        let part = |record: &Record| Some((record.place()?, bytes_of(record.claim()?)));
        if let Some((node, bytes)) = now.as_deref().and_then(part) {
            self.rankings.touch(&node);
            self.usage.entry(node).or_default().used.keep_files(bytes);
        }
        let before = self.claims.set(key, now);
        if let Some((node, bytes)) = before.as_deref().and_then(part) {
            self.rankings.touch(&node);
            self.usage.entry(node).or_default().used.give_files_back(bytes);
        }
    }

    /// The claims that the pod names, as they stand towards it.
    pub(super) fn claims_of(&self, pod: &Record) -> Vec<Claim> {
        self.claims.of(pod, |node| self.nodes.contains_key(node))
    }

    /// Puts a pod back that was taken away.
    pub(super) fn hold(&mut self, held: Held) {
        self.rankings.touch(&held.node);
        let usage = self.usage.entry(held.node.clone()).or_default();
        if let Some(requests) = held.plain_requests() {
            usage.used.add_requests(requests, &held.provider);
        } else {
            // The copy is decoded, and dropped.
            let pod = Record::clone(&held.record);
            pod.pod().into_iter().for_each(|pod| usage.used.hold(pod, &held.provider));
            self.claims.hold(&pod, &held.node);
            self.neighbours.add_loner(&pod, &held.node);
        }
        usage.starting += u32::from(held.starting);
        usage.addresses += u32::from(held.has_address);
        *self.priorities.entry(held.priority()).or_default() += 1;
        self.neighbours.add(&held.record, &held.node);
        self.held.insert(held.record.key.clone(), held);
    }

    fn release(&mut self, key: &Key) -> Option<NodeName> {
        self.take_away(key).map(|held| held.node)
    }

    /// As if the pod were not there.
    pub(super) fn take_away(&mut self, key: &Key) -> Option<Held> {
        let held = self.held.remove(key)?;
        self.rankings.touch(&held.node);
        let usage = self.usage.entry(held.node.clone()).or_default();
        if let Some(requests) = held.plain_requests() {
            usage.used.remove_requests(requests, &held.provider);
        } else {
            let pod = Record::clone(&held.record);
            pod.pod().into_iter().for_each(|pod| usage.used.release(pod, &held.provider));
            self.claims.release(&pod);
            self.neighbours.remove_loner(&pod, &held.node);
        }
        usage.starting = usage.starting.saturating_sub(u32::from(held.starting));
        usage.addresses = usage.addresses.saturating_sub(u32::from(held.has_address));
        if usage.used == *NOTHING_USED {
            self.usage.remove(&held.node);
        }
        if let Some(count) = self.priorities.get_mut(&held.priority()) {
            *count -= 1;
            if *count == 0 {
                self.priorities.remove(&held.priority());
            }
        }
        self.neighbours.remove(&held.record, &held.node);
        Some(held)
    }

    /// The pods that take part of a node, with it.
    pub(super) fn pods(&self) -> impl Iterator<Item = (&Arc<Record>, &NodeName)> {
        self.held.values().map(|held| (&held.record, &held.node))
    }

    /// How many pods there are that a term of a pod in `namespace` means, by the places that its label names. Without those
    /// that are about to go, if `staying` says so.
    pub(super) fn by_place(
        &mut self,
        term: &PodAffinityTerm,
        namespace: &str,
        staying: bool,
    ) -> HashMap<String, u32> {
        let pods = self.held.values().map(|held| (&*held.record, &held.node));
        let counts = self.neighbours.count(term, namespace, pods);
        let mut places = HashMap::new();
        for (name, count) in &counts.0 {
            let node = self.nodes.get(name).and_then(|record| record.node());
            let Some(place) = node.and_then(|node| place_of(node, &term.topology_key)) else {
                continue;
            };
            let count = if staying { count.staying } else { count.all };
            match places.get_mut(place) {
                Some(sum) => *sum += count,
                None => drop(places.insert(place.to_owned(), count)),
            }
        }
        places.retain(|_, count| *count > 0);
        places
    }

    /// Whether any pod that takes part of a node counts less.
    pub(super) fn has_below(&self, priority: i32) -> bool {
        self.priorities.range(..priority).next().is_some()
    }

    /// Keeps room for a pod on a node, once those in its way are gone.
    pub(super) fn reserve(&mut self, pod: Arc<Record>, node: NodeName, provider: String) {
        self.reserved.insert(pod.key.clone(), Reserved { pod, node, provider });
    }

    /// The pod needs none any more. Says where it was, if there was some.
    pub(super) fn unreserve(&mut self, key: &Key) -> Option<NodeName> {
        self.reserved.remove(key).map(|reserved| reserved.node)
    }

    /// The node that the pod is on or that has room kept for it.
    pub(super) fn node_for(&self, key: &Key) -> Option<&NodeName> {
        let reserved = self.reserved.get(key).map(|reserved| &reserved.node);
        self.node_of(key).or(reserved)
    }

    /// What is taken of a node for this pod: also what was promised to others that count as much.
    pub(super) fn used_for<'a>(
        &self,
        pod: &Record,
        node: &NodeName,
        used: &'a Used,
    ) -> Cow<'a, Used> {
        let mut sum = used.at_version(self.version);
        for (key, reserved) in &self.reserved {
            let counts = *key != pod.key && priority_of(&reserved.pod) >= priority_of(pod);
            if let Some(spec) = spec_of(&reserved.pod).filter(|_| counts && reserved.node == *node)
            {
                sum.to_mut().add(spec, &reserved.provider);
            }
        }
        sum
    }

    /// The pod was told to go.
    pub(super) fn expect_to_go(&mut self, key: Key) {
        self.leaving.insert(key);
    }

    /// It stays after all, or is gone.
    pub(super) fn forget_going(&mut self, key: &Key) {
        self.leaving.remove(key);
    }

    /// Whether the pod is about to go.
    pub(super) fn is_going(&self, pod: &Record) -> bool {
        pod.is_terminating() || self.leaving.contains(&pod.key)
    }
}

/// How much the pod counts; those that do not say count nothing.
#[must_use]
pub(crate) fn priority_of(pod: &Record) -> i32 {
    pod.pod_summary().map_or(0, |pod| pod.priority)
}

fn spec_of(pod: &Record) -> Option<&PodSpec> {
    pod.pod()?.spec.as_ref()
}

fn images(node: &Record) -> &[NodeImage] {
    let status = node.node().and_then(|node| node.status.as_ref());
    status.map(|status| &*status.images).unwrap_or_default()
}

impl Held {
    /// What a committed pod takes: nothing before it is bound and after it has ended.
    fn of(record: &Arc<Record>) -> Option<Self> {
        let pod = record.pod_summary().filter(|pod| !pod.phase.is_terminal())?;
        let (node, provider) = (pod.node.clone()?, pod.provider.to_string());
        let is_active = pod.plain_requests.is_some()
            || record.look_at_pod(|it| Some(is_halted(it))) == Some(false);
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

    /// The pod.
    pub(super) fn record(&self) -> &Arc<Record> {
        &self.record
    }

    fn priority(&self) -> i32 {
        priority_of(&self.record)
    }

    fn plain_requests(&self) -> Option<Amounts> {
        self.record.pod_summary()?.plain_requests
    }

    /// Whether it leaves all but its files to others, and whether its CPU.
    fn frees(&self) -> (bool, bool) {
        if self.plain_requests().is_some() {
            return (false, false);
        }
        self.record.look_at_pod(|pod| Some((is_halted(pod), frees_cpu(pod)))).unwrap_or_default()
    }
}
