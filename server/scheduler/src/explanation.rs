//! Explains the placement of one pod from the registry: how well each node suits it, and what would
//! make it fit. The scheduler itself briefly knows more, namely the placements that it has just
//! assumed.

use std::sync::Arc;

use boss_proto::{ids::NodeName, kind::Kind};
use boss_raft_state::{Record, View, feasible::Rejected};

use super::{
    Cluster, Evaluator, Fit, NoFit, Preemption, ReadyEstimate, Score,
    inter_pod::InterPodConstraints,
    preempt::preempt,
    remedies::{allocatable_by_node, remedies},
};

/// How well all nodes suit a pod.
#[derive(Debug, Clone, Default)]
pub struct Explanation {
    /// A one-line summary.
    pub summary: String,
    /// The number of nodes.
    pub total: u32,
    /// The number of nodes on which the pod fits.
    pub fitting: u32,
    /// The verdict of each node: the best first, and those that do not fit last.
    pub verdicts: Vec<(NodeName, Verdict)>,
    /// Ways to make the pod fit, if it fits nowhere.
    pub remedies: Vec<String>,
    /// The preemption that would make the pod fit, if any.
    pub preemption: Option<Preemption>,
}

/// The result of evaluating one node for a pod.
#[derive(Debug, Clone, PartialEq)]
pub enum Verdict {
    /// The node can take the pod.
    Fits {
        /// The provider that would run the pod.
        provider: String,
        /// The node's score.
        score: Score,
        /// The components of the estimated time to ready.
        estimate: ReadyEstimate,
    },
    /// The node cannot take the pod, for these reasons.
    Rejected(Vec<Rejected>),
}

/// Returns a function that tells whether the next pod finds room while these nodes are cordoned, or
/// why it has no node to move to.
pub fn drain_planner(
    view: &View,
    cordoned: &[String],
) -> impl FnMut(&Arc<Record>) -> Result<bool, String> {
    let mut cluster = Cluster::from_view(view);
    move |pod| super::moves::plan_drain(&mut cluster, pod, cordoned)
}

/// Evaluates all nodes for a pod as if it were unbound.
#[must_use]
pub fn explain(view: &View, pod: &Arc<Record>) -> Explanation {
    let spec = pod.pod().and_then(|pod| pod.spec.as_ref());
    let gates: Vec<&str> =
        spec.into_iter().flat_map(|spec| &spec.scheduling_gates).map(|gate| &*gate.name).collect();
    if !gates.is_empty() {
        return Explanation {
            summary: format!("it has the scheduling gates {}", gates.join(", ")),
            remedies: vec!["wait for their controllers, or remove spec.schedulingGates".to_owned()],
            ..Explanation::default()
        };
    }
    if let Err(rejection) = boss_raft_state::quota::QuotaForecast::new(view).check(pod) {
        return Explanation {
            summary: format!("it waits in the queue: {rejection}"),
            remedies: vec!["wait for other pods to end, or raise the quota".to_owned()],
            ..Explanation::default()
        };
    }
    let mut cluster = Cluster::from_view(view);
    cluster.remove_pod(&pod.key);
    let mut verdicts = verdicts(&mut cluster, pod);
    let rejected: Vec<_> = verdicts
        .iter()
        .filter_map(|(name, verdict)| match verdict {
            Verdict::Fits { .. } => None,
            Verdict::Rejected(reasons) => Some((name.clone(), reasons.clone())),
        })
        .collect();
    let count = |nodes: usize| u32::try_from(nodes).unwrap_or(u32::MAX);
    let total = count(verdicts.len());
    let fitting = verdicts.len() - rejected.len();
    verdicts.sort_by_cached_key(|(name, verdict)| match verdict {
        Verdict::Fits { score, .. } => (0, Some(score.clone()), name.clone()),
        Verdict::Rejected(reasons) => (reasons.len(), None, name.clone()),
    });
    if fitting > 0 {
        let best = verdicts.first().map(|(name, _)| name.to_string()).unwrap_or_default();
        let summary = format!("{fitting}/{} nodes fit, {best} best", verdicts.len());
        return Explanation {
            summary,
            total,
            fitting: count(fitting),
            verdicts,
            ..Default::default()
        };
    }
    let no_fit = NoFit { rejected };
    let budgets: Vec<_> = view.list(Kind::PodDisruptionBudget, None).cloned().collect();
    Explanation {
        summary: no_fit.message(),
        total,
        fitting: 0,
        remedies: remedies(&no_fit, &allocatable_by_node(&cluster)),
        preemption: preempt(&mut cluster, pod, &no_fit, &budgets),
        verdicts,
    }
}

fn verdicts(cluster: &mut Cluster, pod: &Record) -> Vec<(NodeName, Verdict)> {
    let Some(spec) = pod.pod().and_then(|pod| pod.spec.as_ref()) else { return Vec::new() };
    let constraints = InterPodConstraints::for_pod(cluster, pod, spec);
    let evaluator = Evaluator::new(cluster, pod, spec, &constraints);
    let verdicts = evaluator.cluster.candidates().map(|(name, candidate)| {
        let verdict = match evaluator.evaluate(name, &candidate) {
            Err(reasons) => Verdict::Rejected(reasons),
            Ok(Fit { score, provider, estimate }) => {
                Verdict::Fits { provider: provider.to_owned(), score, estimate }
            }
        };
        (name.clone(), verdict)
    });
    verdicts.collect()
}

#[cfg(test)]
mod tests;
