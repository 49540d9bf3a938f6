//! Commits the writes of workload controllers. A new pod that fits on a node is bound in the same
//! entry that creates it, as for pods created by users.

use boss_raft_state::{Outcome, View};
use boss_server_controller::{Error, Leader, Write};
use boss_server_registry::writes::Placer;

/// The number of pods placed before yielding to other tasks.
const PLACEMENT_BATCH_SIZE: usize = 32;
/// The entries of new pods that are in flight. With one, each would wait for the status reports of
/// the previous one. Other writes wait for at most this many.
const POD_ENTRIES_IN_FLIGHT: usize = 4;

/// Commits the writes, and returns one outcome for each, in order.
pub(super) async fn commit(
    leader: &Leader,
    placer: &Placer,
    view: &View,
    writes: Vec<Write>,
) -> Result<Vec<Outcome>, Error> {
    // A write may rely on an earlier one, unless that creates a pod.
    let is_independent = writes.iter().rev().skip(1).all(Write::creates_pod);
    let depth = if is_independent { POD_ENTRIES_IN_FLIGHT } else { 1 };
    let mut groups = Vec::with_capacity(writes.len());
    let mut placements = Vec::with_capacity(writes.len());
    for (index, write) in writes.into_iter().enumerate() {
        let operation = leader.operation(write);
        let placed = placer.place_one_of_many(view, &operation);
        let binding = placed.as_ref().map(|placed| placed.binding());
        groups.push([operation].into_iter().chain(binding).collect());
        placements.push(placed);
        if index % PLACEMENT_BATCH_SIZE == PLACEMENT_BATCH_SIZE - 1 {
            tokio::task::yield_now().await;
        }
    }
    let mut outcomes = leader.commit_pipelined(groups.into_iter(), depth).await?.into_iter();
    let write_outcomes = placements.into_iter().map_while(|placed| {
        let outcome = outcomes.next()?;
        if let Some(placed) = placed {
            placed.record_outcome(outcomes.next().as_ref());
        }
        Some(outcome)
    });
    Ok(write_outcomes.collect())
}
