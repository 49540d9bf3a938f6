//! Chooses a node and a provider for a pod, and explains the choice.
//!
//! Pure: no clock, network, storage or runtime. `boss-server-placement` runs it.

#![warn(missing_docs)]

mod affinity_index;
pub mod architectures;
mod blocked;
mod claims;
pub mod classes;
pub mod cluster;
mod explain;
pub mod explanation;
mod groups;
mod images;
mod inter_pod;
mod memory;
mod moves;
pub mod node_groups;
mod order;
mod preempt;
mod pulls;
mod queue;
mod rankings;
mod remedies;
pub mod restore;
mod score;
mod shares;
pub mod state;
mod unsatisfiable;
pub mod waiting;

use std::collections::BTreeSet;

use boss_proto::{
    features::{self, Needed},
    ids::NodeName,
    intent::Pressure,
    prefix::Prefix,
    scheduling::SchedulerProfile,
    v1::{NodeStatus, PodSpec, Provider},
};
use boss_raft_state::{
    Record,
    feasible::{
        HOSTNAME_LABEL, Rejected,
        claims::{self as files, Claim},
        providers_for,
    },
};
use boss_server_objects::pods;

use self::{
    architectures::Architectures,
    cluster::Candidate,
    inter_pod::InterPodConstraints,
    moves::Checkpoint,
    queue::depends_on_other_pods,
    rankings::{RankedNode, Ranking, Template},
    score::{ReadyEstimate, Score},
};
pub use self::{
    cluster::Cluster,
    node_groups::{Planner, ScalingPlan},
    preempt::{Cause, Preemption},
};

/// The minimum number of feasible nodes to score before choosing one. In a smaller cluster, all
/// nodes are evaluated.
const FEASIBLE_MIN: usize = 128;
/// The number of nodes that a placement evaluates even if the cached ranking has enough feasible
/// nodes. Each placement invalidates only one node, so the ranking eventually covers all nodes.
const EVALUATED_MIN: usize = 4;
/// A pod with inter-pod constraints has no cached ranking. Its search stops once
/// `1 / SAMPLE_DIVISOR` of all nodes, and at least `FEASIBLE_MIN`, are found to be feasible.
const SAMPLE_DIVISOR: usize = 10;

/// The node and provider chosen for a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    /// The chosen node.
    pub node: NodeName,
    /// The chosen provider on that node.
    pub provider: String,
    /// The winning score, which is the lowest of the compared nodes.
    pub(crate) score: Score,
    /// The components of the estimated time to ready.
    pub(crate) estimate: ReadyEstimate,
    /// The number of feasible nodes that were compared.
    pub(crate) feasible_count: usize,
}

impl Placement {
    /// Formats the decision on one line, for the pod's annotation and event.
    #[must_use]
    pub fn reason(&self) -> String {
        let Self { node, provider, score, estimate, feasible_count } = self;
        format!(
            "best of {feasible_count} that fit: node {node}, provider {provider} ({estimate}, {score})"
        )
    }
}

/// No node can take the pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NoFit {
    /// Every node with all reasons for its rejection, sorted by name.
    pub rejected: Vec<(NodeName, Vec<Rejected>)>,
}

/// Returns the best node for the pod, taking assumed placements into account, or the reasons why
/// each node was rejected.
pub fn place(cluster: &mut Cluster, pod: &Record) -> Result<Placement, NoFit> {
    let Some(spec) = pod.pod().and_then(|pod| pod.spec.as_ref()) else {
        return Err(NoFit::default());
    };
    if can_use_ranking(cluster, pod, spec)
        && let Some(placement) = place_by_ranking(cluster, pod, spec)
    {
        return Ok(placement);
    }
    place_by_scan(cluster, pod, spec)
}

/// Like `place`, but without reasons, so that many identical unschedulable pods do not each cost a
/// scan of all nodes.
fn find_placement(cluster: &mut Cluster, pod: &Record) -> Option<Placement> {
    let spec = pod.pod()?.spec.as_ref()?;
    if can_use_ranking(cluster, pod, spec) {
        place_by_ranking(cluster, pod, spec)
    } else {
        place_by_scan(cluster, pod, spec).ok()
    }
}

/// Places the pod on this node, if it fits there.
fn place_on(cluster: &mut Cluster, pod: &Record, node: NodeName) -> Option<Placement> {
    let spec = pod.pod()?.spec.as_ref()?;
    let constraints = InterPodConstraints::for_pod(cluster, pod, spec);
    let evaluator = Evaluator::new(cluster, pod, spec, &constraints);
    let Fit { score, provider, estimate } =
        evaluator.evaluate(&node, &cluster.candidate(&node)?).ok()?;
    Some(Placement { provider: provider.to_owned(), node, score, estimate, feasible_count: 1 })
}

/// Whether the pod's placement depends only on its template, so that a cached ranking applies.
fn can_use_ranking(cluster: &Cluster, pod: &Record, spec: &PodSpec) -> bool {
    !depends_on_other_pods(spec)
        && cluster.evaluates_like_template(pod)
        && Checkpoint::of_successor(pod).is_none()
}

/// Places the pod with its template's cached ranking. Returns `None` if it fits nowhere.
fn place_by_ranking(cluster: &mut Cluster, pod: &Record, spec: &PodSpec) -> Option<Placement> {
    let template = Template::new(&pod.key.namespace, spec, Architectures::of(cluster, pod));
    let mut ranking = cluster.rankings.take(&template);
    let constraints = InterPodConstraints::default();
    let last = Evaluator::new(cluster, pod, spec, &constraints).rank(&mut ranking);
    cluster.advance_cursor(last);
    let placement = ranking.best().map(|(best, feasible_count)| Placement {
        node: best.score.node.clone(),
        provider: best.provider.clone(),
        score: best.score.clone(),
        estimate: best.estimate,
        feasible_count,
    });
    cluster.rankings.put(template, ranking);
    placement
}

/// Places the pod by evaluating nodes round-robin until enough of them fit.
fn place_by_scan(cluster: &mut Cluster, pod: &Record, spec: &PodSpec) -> Result<Placement, NoFit> {
    let constraints = InterPodConstraints::for_pod(cluster, pod, spec);
    let evaluator = Evaluator::new(cluster, pod, spec, &constraints);
    let mut best: Option<Fit<'_>> = None;
    let mut feasible_count = 0;
    let mut rejected = Vec::new();
    let sample_size = FEASIBLE_MIN.max(cluster.node_count() / SAMPLE_DIVISOR);
    let mut last = None;
    for (name, candidate) in cluster.candidates_round_robin() {
        if feasible_count == sample_size {
            break;
        }
        last = Some(name);
        match evaluator.evaluate(name, &candidate) {
            Err(reasons) => rejected.push((name.clone(), reasons)),
            Ok(fit) => {
                feasible_count += 1;
                best = best.into_iter().chain([fit]).min();
            }
        }
    }
    let last = last.cloned();
    let result = match best {
        Some(Fit { score, provider, estimate }) => Ok(Placement {
            node: score.node.clone(),
            provider: provider.to_owned(),
            score,
            estimate,
            feasible_count,
        }),
        None => {
            rejected.sort_by(|(left, _), (other, _)| left.cmp(other));
            Err(NoFit { rejected })
        }
    };
    cluster.advance_cursor(last);
    result
}

/// A node's score with its best provider.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Fit<'a> {
    score: Score,
    provider: &'a str,
    estimate: ReadyEstimate,
}

/// Evaluates nodes for one pod.
struct Evaluator<'a> {
    cluster: &'a Cluster,
    pod: &'a Record,
    spec: &'a PodSpec,
    constraints: &'a InterPodConstraints,
    images: Vec<String>,
    architectures: Architectures,
    claims: Vec<Claim>,
    /// The checkpoint from which the pod continues, if any.
    checkpoint: Option<Checkpoint>,
}

impl<'a> Evaluator<'a> {
    fn new(
        cluster: &'a Cluster,
        pod: &'a Record,
        spec: &'a PodSpec,
        constraints: &'a InterPodConstraints,
    ) -> Self {
        let images = images::needed_by(&pod.key.namespace, spec);
        let checkpoint = Checkpoint::of(cluster, pod);
        let architectures = Architectures::of(cluster, pod);
        let claims = cluster.claims_of(pod);
        Self { cluster, pod, spec, constraints, images, architectures, claims, checkpoint }
    }

    /// Evaluates nodes until the ranking has enough of them. Returns the last node taken in
    /// round-robin order.
    fn rank(&self, ranking: &mut Ranking) -> Option<NodeName> {
        // A small sample would rarely include the node that the pod names or one that has its
        // image, so add those first.
        let selected_node =
            self.spec.node_selector.get(HOSTNAME_LABEL).map(|hostname| NodeName::new(&**hostname));
        let with_images =
            self.images.iter().flat_map(|name| self.cluster.images().sample_nodes(name));
        for name in selected_node.iter().chain(with_images) {
            if !ranking.is_current(name) {
                self.rank_one(name.clone(), ranking);
            }
        }
        let mut round_robin = self.cluster.candidates_round_robin().map(|(name, _)| name);
        let mut last = None;
        // A sample would miss the few nodes that bin packing is filling.
        let may_sample = SchedulerProfile::of(self.spec) != SchedulerProfile::MostAllocated;
        for evaluated in 0.. {
            // A node that the pod prefers to avoid is chosen only after all nodes have been
            // evaluated.
            let best = ranking.best().filter(|(best, _)| may_sample && best.score.penalty == 0);
            let needed = |feasible_count| {
                if feasible_count < FEASIBLE_MIN { FEASIBLE_MIN } else { EVALUATED_MIN }
            };
            if best.is_some_and(|(_, feasible_count)| evaluated >= needed(feasible_count)) {
                break;
            }
            let next = if ranking.evaluated_count() < self.cluster.node_count() {
                last = round_robin.find(|name| !ranking.was_evaluated(name));
                last.cloned()
            } else {
                ranking.next_stale()
            };
            let Some(name) = next else { break };
            self.rank_one(name, ranking);
        }
        last.cloned()
    }

    fn rank_one(&self, name: NodeName, ranking: &mut Ranking) {
        let Some(candidate) = self.cluster.candidate(&name) else { return };
        let ranked = self.evaluate(&name, &candidate).ok().map(|fit| RankedNode {
            score: fit.score,
            provider: fit.provider.to_owned(),
            estimate: fit.estimate,
        });
        ranking.set(name, ranked);
    }

    /// Returns the node's providers that can run the pod, at least one, or else every reason why
    /// none can.
    fn providers(
        &self,
        name: &NodeName,
        candidate: &Candidate<'a>,
    ) -> Result<Vec<&'a Provider>, Vec<Rejected>> {
        let node = candidate.node;
        let used = self.cluster.usage_for(self.pod, name, candidate.used);
        let mut fits = providers_for(self.spec, node, &used);
        if let Ok(providers) = &mut fits
            && let Some(Needed { feature, field }) = features::localhost_seccomp_of(self.spec)
        {
            providers.retain(|provider| feature.is_offered_by(provider));
            if providers.is_empty() {
                fits = Err(vec![Rejected::Feature { feature, field }]);
            }
        }
        if let (Ok(providers), Some(checkpoint)) = (&mut fits, &self.checkpoint)
            && let Err(rejected) = checkpoint.retain_able(providers)
        {
            fits = Err(vec![rejected]);
        }
        // If the machine has crashed or rebooted, a pod that is bound now fails as lost.
        if fits.is_ok()
            && self.spec.queue.is_some()
            && self.cluster.silent_nodes.contains(name.as_str())
        {
            fits = Err(vec![Rejected::NotReady]);
        }
        let files = files::check(&self.claims, self.spec, node, &used);
        let inter_pod = self.constraints.check(node);
        // Node pressure rejects new pods like any other reason, but it is transient: pods that are
        // already bound stay.
        let mut under_pressure: BTreeSet<Pressure> = pressures(node.status.as_ref()).collect();
        // Only a queued pod waits for a forecast. The clients of other pods would give up.
        if self.spec.queue.is_some() && self.cluster.memory.forecast(name, candidate).is_short {
            under_pressure.insert(Pressure::Memory);
        }
        let under_pressure =
            under_pressure.into_iter().map(|pressure| Rejected::Pressure { pressure });
        let needs_address = self.pod.pod_summary().is_some_and(|pod| pod.has_own_network);
        let no_address = needs_address.then(|| no_free_address(candidate)).flatten();
        let devices = pods::has_unsupported_host_devices(self.spec).then(|| {
            let problem = "spec.security.hostDevices needs the built-in container runtime";
            Rejected::InvalidSpec(problem.to_owned())
        });
        let reasons: Vec<Rejected> = files
            .into_iter()
            .chain(self.architectures.check(node))
            .chain(under_pressure)
            .chain(no_address)
            .chain(inter_pod)
            .chain(devices)
            .collect();
        match fits {
            Ok(fits) if reasons.is_empty() => Ok(fits),
            other => Err(reasons.into_iter().chain(other.err().unwrap_or_default()).collect()),
        }
    }

    /// Scores the node, or returns every reason why the pod does not fit.
    fn evaluate(
        &self,
        name: &NodeName,
        candidate: &Candidate<'a>,
    ) -> Result<Fit<'a>, Vec<Rejected>> {
        #[cfg(test)]
        tests::EVALUATED.set(tests::EVALUATED.get() + 1);
        let providers = self.providers(name, candidate)?;
        let penalty = self.constraints.penalty(candidate.node);
        let pull_bytes = self.cluster.pull_bytes(name, &self.images);
        let memory = self.cluster.memory.forecast(name, candidate);
        let fits = providers.into_iter().map(|provider| {
            let estimate = ReadyEstimate::new(self.spec, candidate, provider, pull_bytes);
            let score = Score::new(self.spec, name, candidate, &estimate, penalty, memory);
            Fit { score, provider: &provider.name, estimate }
        });
        fits.min_by_key(|fit| (fit.estimate.provider_us(), fit.provider)).ok_or_else(Vec::new)
    }
}

/// Rejects a node whose pod CIDR is exhausted. A node without a CIDR is assigned one for its first
/// pod.
fn no_free_address(candidate: &Candidate<'_>) -> Option<Rejected> {
    let node = candidate.node;
    let in_use = node.status.iter().flat_map(|status| &status.pod_cidrs);
    let assigned = node.spec.iter().flat_map(|spec| &spec.pod_cidrs);
    let range: Prefix = in_use.clone().chain(assigned).next()?.parse().ok()?;
    let additional = in_use.skip(1).filter_map(|text| text.parse().ok());
    let count: u64 = additional.chain([range]).map(Prefix::pod_capacity).sum();
    (u64::from(candidate.addresses) >= count).then_some(Rejected::Addresses { count })
}

/// Returns the resource pressures that a node reports.
fn pressures(status: Option<&NodeStatus>) -> impl Iterator<Item = Pressure> {
    status.into_iter().flat_map(|status| &status.conditions).filter_map(Pressure::told_by)
}

#[cfg(test)]
mod tests;
