//! Runs a worker for each LifecycleWebhook, and stores its progress in the webhook's status, from
//! which the next leader continues.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{
    ids::Uid,
    key::Key,
    kind::Kind,
    limits::LIFECYCLE_WEBHOOKS_MAX,
    object::Resource,
    v1::{LifecycleWebhook, LifecycleWebhookStatus},
};
use boss_raft_state::{Record, View};
use boss_server_controller::{Changes, Controller, Error, Leader, NextRun, Write, was_written};
use boss_server_registry::lifecycle::Dispatcher;
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

/// The shortest time between two writes of a webhook's status.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// How often the cursor of a webhook without events is stored, so that it stays within the log.
const IDLE_STATUS_INTERVAL: Duration = Duration::from_secs(300);

/// Delivers life cycle events.
pub(crate) struct LifecycleWebhooks {
    leader: Leader,
    clock: Arc<dyn Clock>,
    changes: Changes,
    dispatcher: Arc<Dispatcher>,
    workers: BTreeMap<Uid, RunningWorker>,
}

struct RunningWorker {
    /// The webhook as it was when the worker started.
    record: Arc<Record>,
    progress: watch::Receiver<LifecycleWebhookStatus>,
    stored_at: Duration,
    _stop: DropGuard,
}

impl LifecycleWebhooks {
    /// Creates the controller for one term.
    pub(crate) fn new(leader: Leader, clock: Arc<dyn Clock>, dispatcher: Arc<Dispatcher>) -> Self {
        let changes = leader.changes(&[Kind::LifecycleWebhook]);
        Self { leader, clock, changes, dispatcher, workers: BTreeMap::new() }
    }

    /// Keeps the webhook's worker running. Returns its status if that is due to be stored.
    fn run(
        &mut self,
        view: &View,
        record: &Arc<Record>,
        previous: Option<RunningWorker>,
    ) -> Option<LifecycleWebhookStatus> {
        let webhook = LifecycleWebhook::from_object(&record.object)?;
        let stored = webhook.status.clone().unwrap_or_default();
        let now = self.clock.monotonic();
        let mut status =
            previous.as_ref().map_or(stored.clone(), |worker| worker.progress.borrow().clone());
        if status.delivered_revision == 0 {
            status.delivered_revision = record.revision.0;
        }
        let unchanged = previous.filter(|worker| {
            let started = LifecycleWebhook::from_object(&worker.record.object);
            started.is_some_and(|started| started.spec == webhook.spec)
                && worker.record.metadata().labels == record.metadata().labels
        });
        let mut worker = unchanged.or_else(|| {
            let namespace = view.get(&Key::cluster(Kind::Namespace, &*record.key.namespace))?;
            let (progress, stop) =
                self.dispatcher.start(webhook.clone(), namespace.uid().to_string(), status.clone());
            Some(RunningWorker { record: record.clone(), progress, stored_at: now, _stop: stop })
        })?;
        let delivered_revision = stored.delivered_revision;
        let is_idle = stored == LifecycleWebhookStatus { delivered_revision, ..status.clone() };
        let interval = if is_idle { IDLE_STATUS_INTERVAL } else { STATUS_INTERVAL };
        let is_due = delivered_revision == 0 || now >= worker.stored_at + interval;
        if is_due {
            worker.stored_at = now;
        }
        self.workers.insert(record.uid(), worker);
        is_due.then_some(status)
    }
}

impl Controller for LifecycleWebhooks {
    const NAME: &'static str = "lifecycle-webhooks";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        self.changes = self.leader.changes_after(&[Kind::LifecycleWebhook], view.revision());
        let mut previous = std::mem::take(&mut self.workers);
        let mut counts = BTreeMap::<&str, usize>::new();
        let mut keys = Vec::new();
        let mut writes = Vec::new();
        for record in view.list(Kind::LifecycleWebhook, None) {
            let Some(webhook) = LifecycleWebhook::from_object(&record.object) else { continue };
            let stored = webhook.status.clone().unwrap_or_default();
            let count = counts.entry(&record.key.namespace).or_default();
            *count += 1;
            let status = if webhook.spec.as_ref().is_none_or(|spec| spec.disabled) {
                Some(LifecycleWebhookStatus::default())
            } else if *count > LIFECYCLE_WEBHOOKS_MAX {
                // Concurrent creates can pass admission's limit.
                let message = "the namespace has too many webhooks: delete some".to_owned();
                Some(LifecycleWebhookStatus { message, ..stored.clone() })
            } else {
                self.run(&view, record, previous.remove(&record.uid()))
            };
            if status.as_ref().is_some_and(|status| *status != stored) {
                keys.push(record.key.clone());
                writes.push(Write::status(record, LifecycleWebhook { status, ..webhook.clone() }));
            }
        }
        drop(previous);
        for (outcome, key) in self.leader.write(writes).await?.iter().zip(&keys) {
            was_written(outcome, key)?;
        }
        Ok(if self.workers.is_empty() {
            NextRun::OnChange
        } else {
            NextRun::Within(STATUS_INTERVAL)
        })
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}
