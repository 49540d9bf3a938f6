//! Deletes the objects of terminating CustomResourceDefinitions, and then the definitions.

use std::{sync::Arc, time::Duration};

use boss_proto::kind::Kind;
use boss_raft_state::{Record, View};
use boss_server_controller::{Changes, Controller, Error, Leader, NextRun, Write, was_written};

/// The maximum number of deletes in a round, so that other writes can interleave.
const DELETES_MAX: usize = 256;
/// The debounce delay. Each round scans the objects that wait for their finalizers.
const BATCH_DELAY: Duration = Duration::from_millis(100);

/// Finishes the deletion of definitions.
pub(crate) struct Definitions {
    leader: Leader,
    changes: Changes,
}

impl Definitions {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(leader: Leader) -> Self {
        let changes = leader.changes(&[Kind::CRD]);
        Self { leader, changes }
    }
}

impl Controller for Definitions {
    const NAME: &'static str = "custom-resource-definitions";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        loop {
            let view = self.leader.view();
            let targets = targets(&view);
            if targets.is_empty() {
                let kinds: Vec<_> =
                    terminating(&view).map(|(_, kind)| kind).chain([Kind::CRD]).collect();
                self.changes = self.leader.changes_after(&kinds, view.revision());
                return Ok(NextRun::OnChange);
            }
            let writes = targets.iter().map(|record| Write::delete(record)).collect();
            for (outcome, record) in self.leader.write(writes).await?.iter().zip(&targets) {
                was_written(outcome, &record.key)?;
            }
        }
    }

    async fn changed(&mut self) {
        self.changes.next().await;
        tokio::time::sleep(BATCH_DELAY).await;
    }
}

/// Returns each terminating definition with the kind of its objects.
fn terminating(view: &View) -> impl Iterator<Item = (&Arc<Record>, Kind)> {
    let records = view.list(Kind::CRD, None).filter(|record| record.is_terminating());
    records.filter_map(|record| Some((record, view.catalog().get(&record.key.name)?.kind())))
}

fn targets(view: &View) -> Vec<&Arc<Record>> {
    let steps = terminating(view).flat_map(|(definition, kind)| {
        let is_done =
            view.list(kind, None).next().is_none() && definition.metadata().finalizers.is_empty();
        view.list(kind, None)
            .filter(|record| !record.is_terminating())
            .chain(is_done.then_some(definition))
    });
    steps.take(DELETES_MAX).collect()
}
