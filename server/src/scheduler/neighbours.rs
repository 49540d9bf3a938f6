//! Where pods are that others want to be near to, away from, or spread with. What was asked is counted along from then on, so
//! that a thousand equal pods cost one count. Knows no node's room and no score.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use boss_proto::{
    ids::NodeName,
    v1::{LabelSelector, PodAffinityTerm},
};
use boss_raft::state::{
    Record,
    feasible::{Neighbour, kept_apart, means, selects},
};
use prost::Message;

type Labels = BTreeMap<String, String>;

/// Questions that are counted along at once. Each costs a look at every pod that comes and goes; above this, all are forgotten
/// and asked anew.
const COUNTED_MAX: usize = 512;

/// Which pods are asked for: a term, and the namespace of the pod that says it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Question(Vec<u8>);

impl Question {
    fn new(term: &PodAffinityTerm, namespace: &str) -> Self {
        let mut text = term.encode_to_vec();
        text.extend_from_slice(namespace.as_bytes());
        Self(text)
    }
}

/// How many pods each node has that a question is about.
#[derive(Debug, Clone, Default)]
pub(super) struct Counts(pub(super) HashMap<NodeName, Count>);

/// Of one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Count {
    /// All that are there.
    pub(super) all: u32,
    /// Without those that are about to go.
    pub(super) staying: u32,
}

#[derive(Debug)]
struct Counted {
    term: PodAffinityTerm,
    namespace: String,
    counts: Counts,
}

/// Pods that keep others away, by their words.
#[derive(Debug)]
pub(super) struct Loners {
    /// Whom they keep away, and from where.
    pub(super) term: PodAffinityTerm,
    namespace: String,
    /// How many of them each node has.
    pub(super) nodes: HashMap<NodeName, u32>,
}

/// What is known of pods' neighbours.
#[derive(Debug, Default)]
pub(super) struct Neighbours {
    counted: HashMap<Question, Counted>,
    loners: BTreeMap<Question, Loners>,
    /// Those whose labels terms ask for.
    namespaces: HashMap<String, Arc<Record>>,
}

impl Neighbours {
    /// A namespace is new, has changed, or is gone.
    pub(super) fn set_namespace(&mut self, name: &str, now: Option<Arc<Record>>) {
        let labels = |record: &Arc<Record>| record.metadata().labels.clone();
        let before = match now.clone() {
            Some(record) => self.namespaces.insert(name.to_owned(), record),
            None => self.namespaces.remove(name),
        };
        if before.as_ref().map(labels) != now.as_ref().map(labels) {
            self.counted.retain(|_, counted| counted.term.namespace_selector.is_none());
        }
    }

    /// A pod takes part of a node.
    pub(super) fn add(&mut self, pod: &Record, node: &NodeName) {
        self.change(pod, node, |count, by| *count += by);
    }

    /// The same for the terms by which it keeps others away.
    pub(super) fn add_loner(&mut self, pod: &Record, node: &NodeName) {
        for term in terms(pod) {
            let question = Question::new(term, &pod.key.namespace);
            let loners = self.loners.entry(question).or_insert_with(|| Loners {
                term: term.clone(),
                namespace: pod.key.namespace.clone(),
                nodes: HashMap::new(),
            });
            *loners.nodes.entry(node.clone()).or_default() += 1;
        }
    }

    /// Takes back what [`Self::add`] did for the same record.
    pub(super) fn remove(&mut self, pod: &Record, node: &NodeName) {
        self.change(pod, node, |count, by| *count = count.saturating_sub(by));
    }

    /// Takes back what [`Self::add_loner`] did for the same record.
    pub(super) fn remove_loner(&mut self, pod: &Record, node: &NodeName) {
        for term in terms(pod) {
            let question = Question::new(term, &pod.key.namespace);
            let Some(loners) = self.loners.get_mut(&question) else { continue };
            if let Some(count) = loners.nodes.get_mut(node) {
                *count = count.saturating_sub(1);
                if *count == 0 {
                    loners.nodes.remove(node);
                }
            }
            if loners.nodes.is_empty() {
                self.loners.remove(&question);
            }
        }
    }

    fn change(&mut self, pod: &Record, node: &NodeName, change: impl Fn(&mut u32, u32)) {
        if self.counted.is_empty() {
            return;
        }
        let staying = u32::from(!pod.is_terminating());
        for counted in self.counted.values_mut() {
            if means_pod(&self.namespaces, &counted.term, &counted.namespace, pod) {
                let count = counted.counts.0.entry(node.clone()).or_default();
                change(&mut count.all, 1);
                change(&mut count.staying, staying);
                if count.all == 0 {
                    counted.counts.0.remove(node);
                }
            }
        }
    }

    /// How many pods there are that the term means, by node. `pods` are all that take part of a node.
    pub(super) fn count<'a>(
        &mut self,
        term: &PodAffinityTerm,
        namespace: &str,
        pods: impl Iterator<Item = (&'a Record, &'a NodeName)>,
    ) -> &Counts {
        // The same pods are asked for, whatever the place.
        let term = PodAffinityTerm { topology_key: String::new(), ..term.clone() };
        let question = Question::new(&term, namespace);
        if !self.counted.contains_key(&question) {
            if self.counted.len() >= COUNTED_MAX {
                self.counted.clear();
            }
            let mut counts = Counts::default();
            for (pod, node) in pods {
                if means_pod(&self.namespaces, &term, namespace, pod) {
                    let count = counts.0.entry(node.clone()).or_default();
                    count.all += 1;
                    count.staying += u32::from(!pod.is_terminating());
                }
            }
            let counted = Counted { term, namespace: namespace.to_owned(), counts };
            self.counted.insert(question.clone(), counted);
        }
        &self.counted[&question].counts
    }

    /// Whether a term of a pod in `namespace` means this pod.
    pub(super) fn means(&self, term: &PodAffinityTerm, namespace: &str, pod: &Record) -> bool {
        means_pod(&self.namespaces, term, namespace, pod)
    }

    /// Whether it may matter to a pod that waits that the other one has come or gone.
    pub(super) fn concern(&self, pod: &Record, other: &Record) -> bool {
        let spec = pod.pod().and_then(|pod| pod.spec.as_ref());
        let affinity = spec.and_then(|spec| spec.affinity.as_ref());
        let near = affinity.and_then(|affinity| affinity.pod_affinity.as_ref());
        let near = near.map_or(&[][..], |affinity| &affinity.required);
        let spread = spec.map_or(&[][..], |spec| &spec.topology_spread_constraints);
        near.iter().chain(terms(pod)).any(|term| self.means(term, &pod.key.namespace, other))
            || spread.iter().any(|it| {
                let labels = &other.metadata().labels;
                pod.key.namespace == other.key.namespace
                    && selects(it.label_selector.as_ref(), labels)
            })
            || terms(other).iter().any(|term| self.means(term, &other.key.namespace, pod))
    }

    /// Those that keep this pod away.
    pub(super) fn keeping_away(&self, pod: &Record) -> impl Iterator<Item = &Loners> {
        self.loners.values().filter(|loners| self.means(&loners.term, &loners.namespace, pod))
    }

    /// Whether any pod keeps others away.
    pub(super) fn has_loners(&self) -> bool {
        !self.loners.is_empty()
    }
}

/// Whether a term of a pod in namespace `own` means the other pod, which is not decoded for that.
fn means_pod(
    namespaces: &HashMap<String, Arc<Record>>,
    term: &PodAffinityTerm,
    own: &str,
    other: &Record,
) -> bool {
    let (Some(pod), Some(selector)) = (other.pod_summary(), &term.label_selector) else {
        return false;
    };
    if !pod.labels.include(&selector.match_labels) {
        return false;
    }
    let labels: Labels =
        pod.labels.iter().map(|(key, it)| (key.to_owned(), it.to_owned())).collect();
    let other = Neighbour { namespace: &other.key.namespace, labels: &labels };
    means(term, own, other, &|name: &str| labels_of(namespaces, name))
}

fn terms(pod: &Record) -> &[PodAffinityTerm] {
    kept_apart(pod.pod().and_then(|pod| pod.spec.as_ref()))
}

fn labels_of<'a>(namespaces: &'a HashMap<String, Arc<Record>>, name: &str) -> Option<&'a Labels> {
    Some(&namespaces.get(name)?.metadata().labels)
}

/// Labels as a message names them.
pub(super) fn told(selector: Option<&LabelSelector>) -> String {
    let selector = boss_proto::selector::of_workload(selector);
    selector.map_or_else(|| "any labels".to_owned(), |selector| selector.to_string())
}
