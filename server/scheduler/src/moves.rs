//! Places pods that continue from a checkpoint, and chooses the targets of moves.

use std::sync::Arc;

use boss_proto::{
    features::Feature,
    hibernation::{self, MovePhase},
    ids::NodeName,
    intent::{RunState, SandboxClass},
    snapshots::{self, requirements},
    v1::{Node, Pod, PodSpec, Provider},
};
use boss_raft_state::{Record, feasible::Rejected};

use super::{Cluster, Evaluator, NoFit, inter_pod::InterPodConstraints, restore};

/// What a provider needs to restore a pod's memory.
pub(super) struct Checkpoint {
    /// The provider that has written it. Empty if that is not known yet.
    provider: String,
    feature: Option<Feature>,
    /// The properties of the node that has written it.
    requirements: Vec<String>,
}

impl Checkpoint {
    /// Returns the checkpoint from which an unbound pod continues.
    pub(super) fn of(cluster: &Cluster, record: &Record) -> Option<Self> {
        Self::of_successor(record).or_else(|| Self::of_image(cluster, record))
    }

    /// Returns the checkpoint of a pod that is woken from the bucket.
    pub(super) fn of_successor(record: &Record) -> Option<Self> {
        record.pod_summary().filter(|pod| pod.uses_hibernation)?;
        let pod = record.pod()?;
        hibernation::restored_from(pod)?;
        Some(Self::of_hibernation(pod, None)).filter(|checkpoint| !checkpoint.provider.is_empty())
    }

    /// `node` is the pod's own, if it has one.
    fn of_hibernation(pod: &Pod, node: Option<&Node>) -> Self {
        let provider = pod.status.as_ref().map(|status| status.provider.clone());
        Self {
            provider: provider.unwrap_or_default(),
            feature: Some(hibernation::required_feature(pod)),
            requirements: restore::of_pod(pod, node),
        }
    }

    fn of_image(cluster: &Cluster, record: &Record) -> Option<Self> {
        record.pod_summary().filter(|pod| pod.uses_snapshot)?;
        let spec = record.pod()?.spec.as_ref()?;
        let (container, memory) = spec.containers.iter().find_map(|container| {
            let name = snapshots::name_of(&container.image)?;
            Some((container, cluster.images().memory(&record.key.namespace, name)?))
        })?;
        let requirements = memory.requirements.clone();
        match SandboxClass::resolve(spec).ok()? {
            // Every provider of virtual machines restores memory.
            SandboxClass::Microvm if memory.provider == SandboxClass::Microvm.as_str() => {
                Some(Self { provider: String::new(), feature: None, requirements })
            }
            // The node explains that the pod has the wrong class for a VM's snapshot.
            SandboxClass::Container if memory.provider != SandboxClass::Microvm.as_str() => {
                let is_continued = memory.may_be_continued_by(container);
                Some(Self {
                    provider: memory.provider.clone(),
                    feature: Some(Feature::MemorySnapshots),
                    requirements: if is_continued { requirements } else { Vec::new() },
                })
            }
            _ => None,
        }
    }

    /// Removes the providers that cannot restore the checkpoint. Fails if none is left.
    pub(super) fn retain_able(&self, providers: &mut Vec<&Provider>) -> Result<(), Rejected> {
        if let Some(feature) = self.feature {
            providers.retain(|provider| {
                (self.provider.is_empty() || provider.name == self.provider)
                    && feature.is_offered_by(provider)
            });
            if providers.is_empty() {
                let field = format!("the memory that provider {} has saved", self.provider);
                return Err(Rejected::Feature { feature, field });
            }
        }
        let mut missing = String::new();
        providers.retain(|provider| {
            let lacking = requirements::explain_missing(&self.requirements, provider);
            lacking.map(|lacking| missing = lacking).is_none()
        });
        if providers.is_empty() { Err(Rejected::Checkpoint { missing }) } else { Ok(()) }
    }
}

/// Returns the best node other than its own for a bound pod with its claims, or checks the requested
/// one. The error explains why none fits.
pub(super) fn choose_target(
    cluster: &mut Cluster,
    record: &Arc<Record>,
) -> Result<NodeName, String> {
    let Some((pod, spec)) = record.pod().and_then(|pod| Some((pod, pod.spec.as_ref()?))) else {
        return Err("the pod has no spec".to_owned());
    };
    let spec =
        if stays_hibernated(pod) { hibernation::without_compute(spec) } else { spec.clone() };
    let requested = hibernation::last_move(pod).map_or("", |progress| &progress.target_node);
    let is_requested = |name: &str| requested.is_empty() || name == requested;
    best_target(cluster, record, pod, &spec, is_requested).map_err(|no_fit| {
        if !no_fit.rejected.is_empty() {
            no_fit.message()
        } else if requested.is_empty() {
            "the cluster has no other node: add one".to_owned()
        } else {
            format!("node {requested} does not exist: see `bossctl get nodes`")
        }
    })
}

/// Returns whether a node outside `cordoned` has room for the pod, and reserves that room. The error
/// explains why none could even store it while it waits.
pub(super) fn plan_drain(
    cluster: &mut Cluster,
    record: &Arc<Record>,
    cordoned: &[String],
) -> Result<bool, String> {
    let Some((pod, spec)) = record.pod().and_then(|pod| Some((pod, pod.spec.as_ref()?))) else {
        return Ok(true);
    };
    let is_eligible = |name: &str| cordoned.iter().all(|other| other != name);
    let is_running =
        matches!(hibernation::run_state(pod), Some(RunState::Running | RunState::Suspended));
    if is_running && let Ok(target) = best_target(cluster, record, pod, spec, is_eligible) {
        let provider = pod.status.as_ref().map(|status| status.provider.clone());
        cluster.reserve(record.clone(), target, provider.unwrap_or_default());
        return Ok(true);
    }
    match best_target(cluster, record, pod, &hibernation::without_compute(spec), is_eligible) {
        Ok(_) => Ok(!is_running),
        Err(no_fit) if no_fit.rejected.is_empty() => Err("no other node is left".to_owned()),
        Err(no_fit) => Err(no_fit.message()),
    }
}

/// Returns the best node for a pod that its own cannot restore, among those not tried yet.
pub(super) fn choose_fallback(cluster: &mut Cluster, record: &Record) -> Option<NodeName> {
    let pod = record.pod()?;
    let progress = hibernation::progress(pod);
    let is_untried = |name: &str| progress.tried_nodes.iter().all(|tried| tried != name);
    best_target(cluster, record, pod, pod.spec.as_ref()?, is_untried).ok()
}

fn best_target(
    cluster: &mut Cluster,
    record: &Record,
    pod: &Pod,
    spec: &PodSpec,
    is_eligible: impl Fn(&str) -> bool,
) -> Result<NodeName, NoFit> {
    // The pod's anti-affinity and spread constraints must not count the pod itself.
    let assigned = cluster.take_pod(&record.key);
    let constraints = InterPodConstraints::for_pod(cluster, record, spec);
    let own = cluster.candidate(&NodeName::new(spec.node_name.as_str()));
    let checkpoint = Checkpoint::of_hibernation(pod, own.map(|own| own.node));
    let checkpoint = if hibernation::run_state(pod) == Some(RunState::Stopped) {
        // An agent without the feature would take in the files of only one container.
        (spec.containers.len() > 1).then(|| Checkpoint { requirements: Vec::new(), ..checkpoint })
    } else {
        Some(checkpoint)
    };
    let evaluator = Evaluator {
        claims: cluster.claims.as_unbound(record),
        checkpoint,
        ..Evaluator::new(cluster, record, spec, &constraints)
    };
    let mut best = None;
    let mut rejected = Vec::new();
    for (name, candidate) in cluster.candidates() {
        if name.as_str() == spec.node_name || !is_eligible(name.as_str()) {
            continue;
        }
        match evaluator.evaluate(name, &candidate) {
            Ok(fit) => best = best.into_iter().chain([fit]).min(),
            Err(reasons) => rejected.push((name.clone(), reasons)),
        }
    }
    let target = best.map(|fit| fit.score.node).ok_or(NoFit { rejected });
    assigned.into_iter().for_each(|assigned| cluster.insert_pod(assigned));
    target
}

/// Returns the first of the targets to which a drain could move the pod, or on which its
/// replacement fits. The pod must have been taken off `source`, its node.
pub(super) fn first_target(
    cluster: &mut Cluster,
    record: &Record,
    source: Option<&Node>,
    targets: &[NodeName],
) -> Option<super::Placement> {
    let pod = record.pod()?;
    let spec = pod.spec.as_ref()?;
    let spec =
        if hibernation::is_requested(pod) { &hibernation::without_compute(spec) } else { spec };
    let has_memory = boss_proto::pod_restart::workload(pod).is_none()
        && hibernation::run_state(pod) != Some(RunState::Stopped);
    let constraints = InterPodConstraints::for_pod(cluster, record, spec);
    // A pod that cannot be saved is placed too: its successors will need the room.
    let checkpoint = Some(Checkpoint::of_hibernation(pod, source))
        .filter(|checkpoint| has_memory && !checkpoint.requirements.is_empty());
    let evaluator = Evaluator {
        claims: cluster.claims.as_unbound(record),
        checkpoint,
        ..Evaluator::new(cluster, record, spec, &constraints)
    };
    let super::Fit { score, provider, estimate } =
        targets.iter().find_map(|name| evaluator.evaluate(name, &cluster.candidate(name)?).ok())?;
    let node = score.node.clone();
    let provider = provider.to_owned();
    Some(super::Placement { node, provider, score, estimate, feasible_count: 1 })
}

/// Whether a moving pod will be hibernated on its target too, where it then needs only storage.
pub(super) fn stays_hibernated(pod: &Pod) -> bool {
    let state = hibernation::last_move(pod).and_then(|progress| progress.run_state.parse().ok());
    state.or_else(|| hibernation::run_state(pod)) == Some(RunState::Hibernated)
        || hibernation::active_move(pod).is_some_and(|(progress, _)| progress.queue_resume)
}

/// Returns the node whose resources a move holds, until the successor is bound to it.
pub(super) fn reserved_target(record: &Record) -> Option<NodeName> {
    record.pod_summary().filter(|pod| pod.uses_hibernation && !pod.is_terminating)?;
    record.inspect_pod(|pod| match hibernation::active_move(pod)? {
        (progress, MovePhase::Copying | MovePhase::Transferring) if !stays_hibernated(pod) => {
            Some(NodeName::new(progress.target_node.as_str()))
        }
        // The queue has chosen the target, and must not give its resources to the next pod.
        (progress, MovePhase::Pending) if boss_proto::queue::request(pod).is_some() => {
            Some(NodeName::new(progress.target_node.as_str()))
        }
        _ => None,
    })
}
