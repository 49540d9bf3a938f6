//! Places pods that continue from a checkpoint, and chooses the targets of moves.

use std::sync::Arc;

use boss_proto::{
    features::Feature,
    hibernation::{self, MovePhase},
    ids::NodeName,
    intent::{RunState, SandboxClass},
    snapshots,
    v1::{Pod, PodSpec, Provider},
};
use boss_raft::state::{Record, feasible::Rejected};

use super::{Cluster, Evaluator, NoFit, inter_pod::InterPodConstraints};

/// What a provider needs to restore a pod's memory.
pub(super) struct Checkpoint {
    /// The provider that has written it. Empty if that is not known yet.
    provider: String,
    feature: Feature,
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
        Some(Self::of_hibernation(pod)).filter(|checkpoint| !checkpoint.provider.is_empty())
    }

    fn of_hibernation(pod: &Pod) -> Self {
        let provider = pod.status.as_ref().map(|status| status.provider.clone());
        Self { provider: provider.unwrap_or_default(), feature: hibernation::required_feature(pod) }
    }

    /// Every provider of virtual machines restores memory, so this concerns containers only.
    fn of_image(cluster: &Cluster, record: &Record) -> Option<Self> {
        record.pod_summary().filter(|pod| pod.uses_snapshot)?;
        let spec = record.pod()?.spec.as_ref()?;
        let provider = snapshots::used_by(spec)
            .filter(|_| SandboxClass::resolve(spec) == Ok(SandboxClass::Container))
            .find_map(|name| cluster.images().memory_provider(&record.key.namespace, name))?;
        Some(Self { provider: provider.to_owned(), feature: Feature::MemorySnapshots })
    }

    pub(super) fn can_be_restored_by(&self, provider: &Provider) -> bool {
        (self.provider.is_empty() || provider.name == self.provider)
            && self.feature.is_offered_by(provider)
    }

    pub(super) fn rejection(&self) -> Rejected {
        let field = format!("the memory that provider {} has saved", self.provider);
        Rejected::Feature { feature: self.feature, field }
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
    // The pod's anti-affinity and spread constraints must not count the pod itself.
    let assigned = cluster.take_pod(&record.key);
    let target = best_target(cluster, record, pod, &spec);
    assigned.into_iter().for_each(|assigned| cluster.insert_pod(assigned));
    target
}

fn best_target(
    cluster: &mut Cluster,
    record: &Record,
    pod: &Pod,
    spec: &PodSpec,
) -> Result<NodeName, String> {
    let requested = hibernation::last_move(pod).map_or("", |progress| &progress.target_node);
    let constraints = InterPodConstraints::for_pod(cluster, record, spec);
    let evaluator = Evaluator {
        claims: cluster.claims.as_unbound(record),
        checkpoint: (hibernation::run_state(pod) != Some(RunState::Stopped))
            .then(|| Checkpoint::of_hibernation(pod)),
        ..Evaluator::new(cluster, record, spec, &constraints)
    };
    let mut best = None;
    let mut rejected = Vec::new();
    for (name, candidate) in cluster.candidates() {
        if name.as_str() == spec.node_name || !(requested.is_empty() || name.as_str() == requested)
        {
            continue;
        }
        match evaluator.evaluate(name, &candidate) {
            Ok(fit) => best = best.into_iter().chain([fit]).min(),
            Err(reasons) => rejected.push((name.clone(), reasons)),
        }
    }
    match best {
        Some(fit) => Ok(fit.score.node),
        None if !rejected.is_empty() => Err(NoFit { rejected }.message()),
        None if requested.is_empty() => Err("the cluster has no other node: add one".to_owned()),
        None => Err(format!("node {requested} does not exist: see `bossctl get nodes`")),
    }
}

/// Whether a moving pod will be hibernated on its target too, where it then needs only storage.
pub(super) fn stays_hibernated(pod: &Pod) -> bool {
    let state = hibernation::last_move(pod).and_then(|progress| progress.run_state.parse().ok());
    state.or_else(|| hibernation::run_state(pod)) == Some(RunState::Hibernated)
}

/// Returns the node whose resources a move holds, until the successor is bound to it.
pub(super) fn reserved_target(record: &Record) -> Option<NodeName> {
    record.pod_summary().filter(|pod| pod.uses_hibernation && !pod.is_terminating)?;
    record.inspect_pod(|pod| match hibernation::active_move(pod)? {
        (progress, MovePhase::Copying | MovePhase::Transferring) if !stays_hibernated(pod) => {
            Some(NodeName::new(progress.target_node.as_str()))
        }
        _ => None,
    })
}
