//! Finds the preemption victims that would violate a PodDisruptionBudget. Pure.

use std::{collections::HashSet, sync::Arc};

use boss_proto::{key::Key, object::Resource, v1::PodDisruptionBudget};
use boss_raft_state::{Record, disruption};

/// Returns the pods that would exceed a budget's allowed disruptions if they were deleted in this
/// order.
pub(super) fn violating<'p>(
    budgets: &[Arc<Record>],
    pods: impl Iterator<Item = &'p Record> + Clone,
) -> HashSet<Key> {
    let mut violating = HashSet::new();
    for record in budgets {
        let mut in_namespace =
            pods.clone().filter(|pod| pod.key.namespace == record.key.namespace).peekable();
        let budget =
            in_namespace.peek().and_then(|_| PodDisruptionBudget::from_object(&record.object));
        let Some(budget) = budget else { continue };
        let Some(labels) = budget.spec.as_ref().and_then(disruption::selector_of) else { continue };
        let selected = in_namespace.filter(|pod| pod.matches_label_selector(&labels));
        let allowed = budget.status.as_ref().map_or(0, |status| status.disruptions_allowed);
        let allowed = usize::try_from(allowed).unwrap_or(usize::MAX);
        violating.extend(selected.skip(allowed).map(|pod| pod.key.clone()));
    }
    violating
}
