//! Indexes the pods that affinity, anti-affinity and topology spread terms select. Once a term has
//! been counted, its counts are maintained incrementally, so that a thousand identical pods cost
//! one scan.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use boss_proto::{
    ids::NodeName,
    v1::{LabelSelector, PodAffinityTerm},
};
use boss_raft_state::{
    Record,
    feasible::{AffinityTarget, matches_pod, required_anti_affinity, selects},
};
use prost::Message;

type Labels = BTreeMap<String, String>;

/// The maximum number of terms with maintained counts. Each is checked against every added or
/// removed pod. Above this limit the cache is cleared.
const COUNTED_TERMS_MAX: usize = 512;

/// The cache key of a term: its encoding and the namespace of its pod.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct TermKey(Vec<u8>);

impl TermKey {
    fn new(term: &PodAffinityTerm, namespace: &str) -> Self {
        let mut text = term.encode_to_vec();
        text.extend_from_slice(namespace.as_bytes());
        Self(text)
    }
}

/// The number of matching pods on each node.
#[derive(Debug, Clone, Default)]
pub(super) struct Counts(pub(super) HashMap<NodeName, Count>);

/// The number of matching pods on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Count {
    /// All matching pods.
    pub(super) all: u32,
    /// The matching pods that are not terminating.
    pub(super) active: u32,
}

#[derive(Debug)]
struct CountedTerm {
    term: PodAffinityTerm,
    namespace: String,
    counts: Counts,
}

/// The pods that share one required anti-affinity term.
#[derive(Debug)]
pub(super) struct AntiAffinityGroup {
    /// The anti-affinity term.
    pub(super) term: PodAffinityTerm,
    namespace: String,
    /// The number of these pods on each node.
    pub(super) nodes: HashMap<NodeName, u32>,
}

/// The index for inter-pod affinity, anti-affinity and topology spread.
#[derive(Debug, Default)]
pub(super) struct AffinityIndex {
    counted: HashMap<TermKey, CountedTerm>,
    anti_affinity: BTreeMap<TermKey, AntiAffinityGroup>,
    /// The namespaces, for terms with a namespace selector.
    namespaces: HashMap<String, Arc<Record>>,
}

impl AffinityIndex {
    /// Adds, updates or removes a namespace.
    pub(super) fn set_namespace(&mut self, name: &str, current: Option<Arc<Record>>) {
        let labels = |record: &Arc<Record>| record.metadata().labels.clone();
        let before = match current.clone() {
            Some(record) => self.namespaces.insert(name.to_owned(), record),
            None => self.namespaces.remove(name),
        };
        if before.as_ref().map(labels) != current.as_ref().map(labels) {
            self.counted.retain(|_, counted| counted.term.namespace_selector.is_none());
        }
    }

    /// Counts a pod that is bound or assumed on a node.
    pub(super) fn add(&mut self, pod: &Record, node: &NodeName) {
        self.update_counts(pod, node, |count, delta| *count += delta);
    }

    /// Indexes the pod's required anti-affinity terms.
    pub(super) fn add_anti_affinity(&mut self, pod: &Record, node: &NodeName) {
        for term in anti_affinity_terms(pod) {
            let key = TermKey::new(term, &pod.key.namespace);
            let group = self.anti_affinity.entry(key).or_insert_with(|| AntiAffinityGroup {
                term: term.clone(),
                namespace: pod.key.namespace.clone(),
                nodes: HashMap::new(),
            });
            *group.nodes.entry(node.clone()).or_default() += 1;
        }
    }

    /// Undoes [`Self::add`] for the same record.
    pub(super) fn remove(&mut self, pod: &Record, node: &NodeName) {
        self.update_counts(pod, node, |count, delta| *count = count.saturating_sub(delta));
    }

    /// Undoes [`Self::add_anti_affinity`] for the same record.
    pub(super) fn remove_anti_affinity(&mut self, pod: &Record, node: &NodeName) {
        for term in anti_affinity_terms(pod) {
            let key = TermKey::new(term, &pod.key.namespace);
            let Some(group) = self.anti_affinity.get_mut(&key) else { continue };
            if let Some(count) = group.nodes.get_mut(node) {
                *count = count.saturating_sub(1);
                if *count == 0 {
                    group.nodes.remove(node);
                }
            }
            if group.nodes.is_empty() {
                self.anti_affinity.remove(&key);
            }
        }
    }

    fn update_counts(&mut self, pod: &Record, node: &NodeName, change: impl Fn(&mut u32, u32)) {
        if self.counted.is_empty() {
            return;
        }
        let active = u32::from(!pod.is_terminating());
        for counted in self.counted.values_mut() {
            if term_matches_pod(&self.namespaces, &counted.term, &counted.namespace, pod) {
                let count = counted.counts.0.entry(node.clone()).or_default();
                change(&mut count.all, 1);
                change(&mut count.active, active);
                if count.all == 0 {
                    counted.counts.0.remove(node);
                }
            }
        }
    }

    /// Returns the number of pods that match the term, by node. `pods` must be all bound and
    /// assumed pods.
    pub(super) fn count<'a>(
        &mut self,
        term: &PodAffinityTerm,
        namespace: &str,
        pods: impl Iterator<Item = (&'a Record, &'a NodeName)>,
    ) -> &Counts {
        // The topology key does not affect which pods match.
        let term = PodAffinityTerm { topology_key: String::new(), ..term.clone() };
        let key = TermKey::new(&term, namespace);
        if !self.counted.contains_key(&key) {
            if self.counted.len() >= COUNTED_TERMS_MAX {
                self.counted.clear();
            }
            let mut counts = Counts::default();
            for (pod, node) in pods {
                if term_matches_pod(&self.namespaces, &term, namespace, pod) {
                    let count = counts.0.entry(node.clone()).or_default();
                    count.all += 1;
                    count.active += u32::from(!pod.is_terminating());
                }
            }
            let counted = CountedTerm { term, namespace: namespace.to_owned(), counts };
            self.counted.insert(key.clone(), counted);
        }
        &self.counted[&key].counts
    }

    /// Whether a term of a pod in `namespace` matches `pod`.
    pub(super) fn matches(&self, term: &PodAffinityTerm, namespace: &str, pod: &Record) -> bool {
        term_matches_pod(&self.namespaces, term, namespace, pod)
    }

    /// Whether adding or removing `other` may affect the pending `pod`.
    pub(super) fn affects(&self, pod: &Record, other: &Record) -> bool {
        let spec = pod.pod().and_then(|pod| pod.spec.as_ref());
        let affinity = spec.and_then(|spec| spec.affinity.as_ref());
        let pod_affinity = affinity.and_then(|affinity| affinity.pod_affinity.as_ref());
        let affinity_terms = pod_affinity.map_or(&[][..], |affinity| &affinity.required);
        let spread = spec.map_or(&[][..], |spec| &spec.topology_spread_constraints);
        affinity_terms
            .iter()
            .chain(anti_affinity_terms(pod))
            .any(|term| self.matches(term, &pod.key.namespace, other))
            || spread.iter().any(|constraint| {
                let labels = &other.metadata().labels;
                pod.key.namespace == other.key.namespace
                    && selects(constraint.label_selector.as_ref(), labels)
            })
            || anti_affinity_terms(other)
                .iter()
                .any(|term| self.matches(term, &other.key.namespace, pod))
    }

    /// Returns the anti-affinity groups whose term matches this pod.
    pub(super) fn matching_anti_affinity(
        &self,
        pod: &Record,
    ) -> impl Iterator<Item = &AntiAffinityGroup> {
        self.anti_affinity.values().filter(|group| self.matches(&group.term, &group.namespace, pod))
    }

    /// Whether any pod has a required anti-affinity term.
    pub(super) fn has_anti_affinity(&self) -> bool {
        !self.anti_affinity.is_empty()
    }
}

/// Whether a term of a pod in the given namespace matches the other pod. Does not decode that pod.
fn term_matches_pod(
    namespaces: &HashMap<String, Arc<Record>>,
    term: &PodAffinityTerm,
    term_namespace: &str,
    other: &Record,
) -> bool {
    let (Some(pod), Some(selector)) = (other.pod_summary(), &term.label_selector) else {
        return false;
    };
    if !pod.labels.includes_all(&selector.match_labels) {
        return false;
    }
    let labels: Labels =
        pod.labels.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let other = AffinityTarget { namespace: &other.key.namespace, labels: &labels };
    matches_pod(term, term_namespace, other, &|name: &str| labels_of(namespaces, name))
}

fn anti_affinity_terms(pod: &Record) -> &[PodAffinityTerm] {
    required_anti_affinity(pod.pod().and_then(|pod| pod.spec.as_ref()))
}

fn labels_of<'a>(namespaces: &'a HashMap<String, Arc<Record>>, name: &str) -> Option<&'a Labels> {
    Some(&namespaces.get(name)?.metadata().labels)
}

/// Formats a label selector for a message.
pub(super) fn describe_selector(selector: Option<&LabelSelector>) -> String {
    let selector = boss_proto::selector::of_workload(selector);
    selector.map_or_else(|| "any labels".to_owned(), |selector| selector.to_string())
}
