//! The scheduling queue: pods that are ready to be tried, and pods that are parked until a relevant
//! change. Pods with the same shape (the scheduling-relevant part of the spec) are parked together,
//! so that a full cluster costs one evaluation per shape, not per pod.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use boss_proto::{
    features::{features_of, operations_of},
    key::Key,
    snapshots,
    v1::{NodeAffinity, PodSpec},
    wire::Wire,
};
use boss_raft_state::Record;

use super::{
    architectures::Architectures,
    order::{Operation, Rank},
    shares::Shares,
};

/// The number of pods of one shape that are retried at once. The next batch is retried only if this
/// batch is scheduled, and parked pods keep their recorded reason. Otherwise each pod that exits in
/// a full cluster would cause an evaluation and a write for every pending pod.
const WAKE_BATCH_MAX: usize = 128;

/// The inputs that decide where a pod fits. Equal for pods of one template.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Signature {
    namespace: String,
    /// For a pod with `spec.queue`: its operation, and the names of its snapshots and its group.
    request: Option<(Operation, Vec<String>)>,
    /// The encoded scheduling-relevant part of the spec.
    shape: Vec<u8>,
    scope: Scope,
    /// Set when the pod is planned, because it depends on the cluster.
    pub(super) architectures: Architectures,
}

/// The pods of a shape to which a verdict applies.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Scope {
    /// All pods of the shape.
    All,
    /// The pods with this namespace and these labels, because inter-pod constraints apply.
    Labelled(String, BTreeMap<String, String>),
    /// Only this pod.
    One(Key),
}

impl Signature {
    /// Returns a pod's signature, which depends on what it needs and not on what it runs.
    #[must_use]
    pub(crate) fn for_pod(pod: &Record) -> Self {
        let namespace = pod.key.namespace.clone();
        let architectures = Architectures::Any;
        let Some(spec) = pod.pod().and_then(|pod| pod.spec.as_ref()) else {
            let shape = Vec::new();
            return Self { namespace, request: None, shape, scope: Scope::All, architectures };
        };
        let group = pod.metadata().labels.get(boss_proto::queue::GROUP).cloned();
        let request = Operation::of(pod).map(|operation| {
            (operation, snapshots::used_by(spec).map(str::to_owned).chain(group).collect())
        });
        let scope = if depends_on_other_pods(spec) { Scope::labelled(pod) } else { Scope::All };
        Self { namespace, request, shape: shape_of(spec), scope, architectures }
    }

    /// Narrows the signature to pods with the same namespace and labels.
    #[must_use]
    pub(crate) fn labelled(self, pod: &Record) -> Self {
        Self { scope: Scope::labelled(pod), ..self }
    }

    /// Narrows the signature to this pod.
    #[must_use]
    pub(crate) fn for_single_pod(self, pod: &Record) -> Self {
        Self { scope: Scope::One(pod.key.clone()), ..self }
    }

    /// Whether this signature still applies to the pod, whose current plain signature is `current`.
    fn applies_to(&self, current: &Self, pod: &Record) -> bool {
        let is_same = match &self.scope {
            Scope::All | Scope::One(_) => true,
            labelled => *labelled == Scope::labelled(pod),
        };
        self.shape == current.shape && self.request == current.request && is_same
    }
}

impl Scope {
    fn labelled(pod: &Record) -> Self {
        Self::Labelled(pod.key.namespace.clone(), pod.metadata().labels.clone())
    }
}

/// Encodes the spec without the fields that cannot affect placement.
pub(super) fn shape_of(spec: &PodSpec) -> Vec<u8> {
    let mut shape = spec.clone();
    shape.restart_policy.clear();
    shape.exec_env.clear();
    shape.hostname.clear();
    shape.expiry = None;
    // Only queued pods wait for measured memory.
    shape.queue = shape.queue.map(|_| Default::default());
    shape.termination_grace_period_seconds = None;
    for container in &mut shape.containers {
        let resources = container.resources.take();
        let mut ports = std::mem::take(&mut container.ports);
        ports.retain(|port| port.host_port > 0);
        *container = boss_proto::v1::Container { resources, ports, ..Default::default() };
    }
    let mut shape = shape.to_vec();
    // The features that the containers need also matter, because not every provider has all of
    // them.
    for needed in features_of(spec).into_iter().chain(operations_of(spec)) {
        shape.extend_from_slice(needed.feature.as_str().as_bytes());
    }
    shape
}

/// Whether the pod's placement depends on where other pods are.
pub(super) fn depends_on_other_pods(spec: &PodSpec) -> bool {
    let has_pod_terms = |affinity: &NodeAffinity| {
        affinity.pod_affinity.is_some() || affinity.pod_anti_affinity.is_some()
    };
    let has_claims = spec.volumes.iter().any(|volume| volume.persistent_volume_claim.is_some());
    has_claims
        || !spec.topology_spread_constraints.is_empty()
        || spec.affinity.as_ref().is_some_and(has_pod_terms)
}

/// Pods of one shape that fit nowhere.
#[derive(Debug)]
struct UnschedulablePods {
    message: Arc<str>,
    /// Undecoded copies of the pods.
    pods: BTreeMap<Rank, Arc<Record>>,
}

/// A pod that is ready to be tried.
#[derive(Debug)]
struct ReadyPod {
    record: Arc<Record>,
    /// The shape from which it was unparked, whose next pod follows it.
    unparked_from: Option<Signature>,
}

/// The queue of waiting pods. Each is either ready or parked.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// The order of the ready pods of each namespace.
    ready: BTreeMap<String, BTreeMap<Rank, Key>>,
    waiting: HashMap<Key, ReadyPod>,
    parked: BTreeMap<Signature, UnschedulablePods>,
    parked_signatures: HashMap<Key, (Signature, Rank)>,
    /// Parked shapes whose verdict may be out of date.
    woken: BTreeSet<Signature>,
}

/// A pod that has been taken from the queue to be placed.
#[derive(Debug, Clone)]
pub struct QueuedPod {
    /// The pod's latest record.
    pub record: Arc<Record>,
    /// The pod's signature.
    pub(crate) signature: Signature,
}

impl Queue {
    /// Adds or updates a waiting pod.
    pub(crate) fn push(&mut self, record: Arc<Record>) {
        // A change to the status or to irrelevant labels cannot make the pod fit.
        if let Some((signature, rank)) = self.parked_signatures.get(&record.key)
            && *rank == Rank::of(&record)
            && signature.applies_to(&Signature::for_pod(&record), &record)
            && let Some(parked) = self.parked.get_mut(signature)
        {
            parked.pods.insert(rank.clone(), Arc::new(Record::clone(&record)));
            return;
        }
        self.remove(&record.key);
        self.make_ready(record, None);
    }

    fn make_ready(&mut self, record: Arc<Record>, unparked_from: Option<Signature>) {
        let key = record.key.clone();
        self.ready.entry(key.namespace.clone()).or_default().insert(Rank::of(&record), key.clone());
        self.waiting.insert(key, ReadyPod { record, unparked_from });
    }

    fn take_ready(&mut self, key: &Key) -> Option<Arc<Record>> {
        let ReadyPod { record, unparked_from } = self.waiting.remove(key)?;
        let ready = self.ready.get_mut(&key.namespace)?;
        ready.remove(&Rank::of(&record));
        if ready.is_empty() {
            self.ready.remove(&key.namespace);
        }
        if let Some(signature) = unparked_from.filter(|signature| self.woken.contains(signature)) {
            self.unpark(&signature, 1);
        }
        Some(record)
    }

    /// Removes a pod that is bound, terminal or deleted.
    pub(crate) fn remove(&mut self, key: &Key) {
        self.take_ready(key);
        if let Some((signature, rank)) = self.parked_signatures.remove(key)
            && let Some(parked) = self.parked.get_mut(&signature)
        {
            parked.pods.remove(&rank);
            if parked.pods.is_empty() {
                self.parked.remove(&signature);
                self.woken.remove(&signature);
            }
        }
    }

    /// Removes and returns the next pod to place.
    pub(super) fn pop(&mut self, shares: &Shares) -> Option<QueuedPod> {
        let heads = self.ready.values().filter_map(BTreeMap::first_key_value);
        let (_, key) = heads.min_by_key(|&(rank, key)| rank.in_cluster(&key.namespace, shares))?;
        let record = self.take_ready(&key.clone())?;
        Some(QueuedPod { signature: Signature::for_pod(&record), record })
    }

    /// Returns why pods of this shape fit nowhere, if that is known and still valid.
    #[must_use]
    pub(crate) fn verdict(&self, signature: &Signature) -> Option<Arc<str>> {
        self.parked
            .get(signature)
            .filter(|_| !self.woken.contains(signature))
            .map(|parked| parked.message.clone())
    }

    /// Parks a pod that fits nowhere, with the reason in `message`.
    pub(crate) fn park(&mut self, pod: QueuedPod, message: Arc<str>) {
        let QueuedPod { record, signature } = pod;
        let parked = self.parked.entry(signature.clone()).or_insert_with(|| UnschedulablePods {
            message: message.clone(),
            pods: BTreeMap::new(),
        });
        parked.message = message;
        self.woken.remove(&signature);
        let rank = Rank::of(&record);
        self.parked_signatures.insert(record.key.clone(), (signature, rank.clone()));
        parked.pods.insert(rank, Arc::new(Record::clone(&record)));
    }

    /// Wakes the parked shapes for which the predicate returns true. It is called with one pod of
    /// each.
    pub(crate) fn wake(&mut self, may_fit: impl Fn(&Record) -> bool) {
        self.wake_if(|_, pod| may_fit(pod));
    }

    /// Like `wake`, but only for shapes that depend on other pods.
    pub(crate) fn wake_related(&mut self, may_fit: impl Fn(&Record) -> bool) {
        self.wake_if(|signature, pod| signature.scope != Scope::All && may_fit(pod));
    }

    /// Wakes the shapes of the pods that have `spec.queue`.
    pub(super) fn wake_queued(&mut self) {
        self.wake_if(|signature, _| signature.request.is_some());
    }

    /// Wakes the shapes that wait for this image's lookup, or that its result may have restricted.
    pub(super) fn wake_for_image(&mut self, namespace: &str, image: &str) {
        self.wake_if(|signature, _| match &signature.architectures {
            _ if signature.namespace != namespace => false,
            Architectures::Any => false,
            Architectures::Only(_) => true,
            Architectures::Unresolved(name) => name == image,
        });
    }

    fn wake_if(&mut self, may_fit: impl Fn(&Signature, &Record) -> bool) {
        let is_woken = |(signature, parked): &(&Signature, &UnschedulablePods)| {
            !self.woken.contains(*signature)
                && parked.pods.values().next().is_some_and(|pod| may_fit(signature, pod))
        };
        let woken: Vec<_> =
            self.parked.iter().filter(is_woken).map(|(signature, _)| signature.clone()).collect();
        for signature in woken {
            // Pods with `spec.queue` have no reason in their status that a batch would update.
            let count = if signature.request.is_some() { 1 } else { WAKE_BATCH_MAX };
            self.woken.insert(signature.clone());
            self.unpark(&signature, count);
        }
    }

    /// Makes the first pods of a woken shape ready.
    fn unpark(&mut self, signature: &Signature, count: usize) {
        let Some(parked) = self.parked.get_mut(signature) else { return };
        let first: Vec<_> = std::iter::from_fn(|| parked.pods.pop_first()).take(count).collect();
        if parked.pods.is_empty() {
            self.parked.remove(signature);
            self.woken.remove(signature);
        }
        for (_, record) in first {
            self.parked_signatures.remove(&record.key);
            self.make_ready(record, Some(signature.clone()));
        }
    }

    /// Whether the pod is ready or parked.
    pub(super) fn contains(&self, key: &Key) -> bool {
        self.waiting.contains_key(key) || self.parked_signatures.contains_key(key)
    }

    /// Whether no pod is ready.
    #[must_use]
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the numbers of ready and of parked pods.
    #[must_use]
    pub(crate) fn len(&self) -> (usize, usize) {
        (self.waiting.len(), self.parked_signatures.len())
    }
}

#[cfg(test)]
mod tests {
    use boss_server_fixtures::{pod, spec};

    use super::*;

    fn key(name: &str) -> Key {
        Key::new(boss_proto::kind::Kind::Pod, "default", name)
    }

    fn park_next(queue: &mut Queue) {
        let queued = queue.pop(&Shares::default()).expect("a pod is ready");
        queue.park(queued, Arc::from("full"));
    }

    #[test]
    fn pods_of_one_shape_share_a_verdict() {
        let mut queue = Queue::default();
        queue.push(pod("a", spec("cpu=4"), "", ""));
        queue.push(pod("b", spec("cpu=4"), "", ""));
        queue.push(pod("c", spec("cpu=1"), "", ""));
        park_next(&mut queue);
        let second = queue.pop(&Shares::default()).expect("b waits");
        assert!(queue.verdict(&second.signature).is_some());
        let third = queue.pop(&Shares::default()).expect("c waits");
        assert!(queue.verdict(&third.signature).is_none());
    }

    #[test]
    fn parked_pods_wake_only_on_a_relevant_change() {
        let mut queue = Queue::default();
        queue.push(pod("a", spec("cpu=4"), "", ""));
        queue.push(pod("b", spec("cpu=1"), "", ""));
        park_next(&mut queue);
        park_next(&mut queue);
        queue.wake(|woken| woken.key == key("b"));
        assert_eq!(queue.pop(&Shares::default()).expect("b was woken").record.key, key("b"));
        assert!(queue.pop(&Shares::default()).is_none());
        assert_eq!(queue.len(), (0, 1));
    }

    #[test]
    fn a_long_backlog_is_woken_only_as_far_as_it_finds_room() {
        let mut queue = Queue::default();
        for number in 0..1_000 {
            queue.push(pod(&format!("p{number}"), spec("cpu=4"), "", ""));
            park_next(&mut queue);
        }
        let mut retry = |room: usize| {
            queue.wake(|_| true);
            let mut count = 0;
            while let Some(waiting) = queue.pop(&Shares::default()) {
                count += 1;
                assert_eq!(queue.verdict(&waiting.signature).is_some(), count > room + 1);
                if count > room {
                    queue.park(waiting, Arc::from("full"));
                }
            }
            (count, queue.len().1)
        };
        assert_eq!(retry(1), (WAKE_BATCH_MAX + 2, 999));
        assert_eq!(retry(500), (WAKE_BATCH_MAX + 501, 499));
        assert_eq!(retry(500), (499, 0));
    }

    #[test]
    fn a_status_written_to_a_parked_pod_does_not_wake_it() {
        let mut queue = Queue::default();
        queue.push(pod("a", spec("cpu=4"), "", ""));
        park_next(&mut queue);
        queue.push(pod("a", spec("cpu=4"), "", "Pending"));
        assert!(queue.pop(&Shares::default()).is_none());
        queue.push(pod("a", spec("cpu=2"), "", "Pending"));
        assert!(queue.pop(&Shares::default()).is_some(), "a changed shape is retried");
    }

    #[test]
    fn pods_are_ordered_by_priority_and_then_by_arrival() {
        let mut queue = Queue::default();
        for (name, priority) in [("a", None), ("b", Some(5)), ("c", Some(-1)), ("d", Some(5))] {
            queue.push(pod(name, PodSpec { priority, ..spec("cpu=1") }, "", ""));
        }
        let names =
            std::iter::from_fn(|| Some(queue.pop(&Shares::default())?.record.key.name.clone()));
        assert_eq!(names.collect::<Vec<_>>(), ["b", "d", "a", "c"]);
    }

    #[test]
    fn a_verdict_for_one_pod_does_not_apply_to_its_shape() {
        let mut queue = Queue::default();
        queue.push(pod("a", spec("cpu=4"), "", ""));
        let QueuedPod { record, signature } = queue.pop(&Shares::default()).unwrap();
        let single_pod = signature.clone().for_single_pod(&record);
        queue.park(QueuedPod { record: record.clone(), signature: single_pod }, Arc::from("full"));
        assert!(queue.verdict(&signature).is_none());
        queue.push(record);
        assert!(queue.pop(&Shares::default()).is_none(), "the pod has not changed");
    }

    #[test]
    fn a_removed_pod_leaves_nothing_behind() {
        let mut queue = Queue::default();
        queue.push(pod("a", spec("cpu=4"), "", ""));
        park_next(&mut queue);
        queue.remove(&key("a"));
        queue.push(pod("b", spec("cpu=4"), "", ""));
        queue.remove(&key("b"));
        assert!(queue.pop(&Shares::default()).is_none());
        assert_eq!(queue.len(), (0, 0));
    }
}
