//! Reports the status of pod disruption budgets. Evictions do not depend on it: the state
//! machine counts the pods itself.

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{kind::Kind, object::Resource, v1::PodDisruptionBudget};
use boss_raft_state::{Record, View, disruption::BudgetHealth};
use boss_server_controller::{
    Changes, Controller, Error, Leader, NextRun, Write,
    conditions::{self, DesiredCondition},
    was_written,
};
use boss_server_objects::scan::scan;

/// The minimum interval between passes. Each counts the pods of every budget, so a busy cluster
/// gets at most a few a second.
const PASS_INTERVAL: Duration = Duration::from_millis(250);
/// The extra interval for each pod counted, about ten times the cost of counting it.
const INTERVAL_PER_POD: Duration = Duration::from_micros(10);

/// Keeps the status of every budget current.
pub(crate) struct DisruptionBudgets {
    leader: Leader,
    clock: Arc<dyn Clock>,
    changes: Changes,
    has_budgets: bool,
    /// The number of pods that the last pass counted.
    pod_count: u32,
}

impl DisruptionBudgets {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(leader: Leader, clock: Arc<dyn Clock>) -> Self {
        let changes = leader.changes(&[Kind::PodDisruptionBudget]);
        Self { leader, clock, changes, has_budgets: false, pod_count: 0 }
    }
}

impl Controller for DisruptionBudgets {
    const NAME: &'static str = "disruption-budgets";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let budgets: Vec<_> = view.list(Kind::PodDisruptionBudget, None).collect();
        self.has_budgets = !budgets.is_empty();
        // Watch pods only if there are budgets, so that their changes otherwise cost nothing.
        let counted_kinds =
            Kind::ALL.into_iter().filter(|kind| *kind == Kind::Pod || kind.has_scale());
        let kinds: Vec<Kind> =
            counted_kinds.filter(|_| self.has_budgets).chain([Kind::PodDisruptionBudget]).collect();
        self.changes = self.leader.changes_after(&kinds, view.revision());

        let now_ms = self.clock.unix_millis();
        let mut pod_count = 0;
        let (keys, writes): (Vec<_>, Vec<_>) = scan(&view, || {
            let changed = budgets.into_iter().filter_map(|record| {
                let budget = with_current_status(&view, record, now_ms, &mut pod_count)?;
                Some((&record.key, Write::status(record, budget)))
            });
            changed.unzip()
        });
        self.pod_count = pod_count;
        for (outcome, key) in self.leader.write(writes).await?.iter().zip(keys) {
            was_written(outcome, key)?;
        }
        Ok(NextRun::OnChange)
    }

    async fn changed(&mut self) {
        if self.has_budgets {
            tokio::time::sleep(PASS_INTERVAL + INTERVAL_PER_POD * self.pod_count).await;
        }
        self.changes.next().await;
    }
}

/// Returns the budget with its current status; `None` if that is unchanged.
fn with_current_status(
    view: &View,
    record: &Record,
    now_ms: u64,
    pod_count: &mut u32,
) -> Option<PodDisruptionBudget> {
    let stored = PodDisruptionBudget::from_object(&record.object)?;
    let mut budget = stored.clone();
    let health = BudgetHealth::compute(
        view,
        &record.key.namespace,
        &budget.spec.clone().unwrap_or_default(),
    );
    *pod_count = pod_count.saturating_add(health.current.max(health.expected));
    let status = budget.status.get_or_insert_default();
    status.observed_generation = record.metadata().generation;
    status.disruptions_allowed = health.disruptions_allowed();
    status.current_healthy = health.current;
    status.desired_healthy = health.desired;
    status.expected_pods = health.expected;
    let (value, reason) = match &health.problem {
        Some(_) => ("False", "SyncFailed"),
        None if status.disruptions_allowed == 0 => ("False", "InsufficientPods"),
        None => ("True", "SufficientPods"),
    };
    let message = health.problem.as_deref().unwrap_or_default();
    let desired = DesiredCondition { r#type: "DisruptionAllowed", status: value, reason, message };
    conditions::set(&mut status.conditions, desired, record.metadata().generation, now_ms);
    (budget != *stored).then_some(budget)
}
