//! Writes scheduled backups to the bucket, and collects its garbage after each backup, which is
//! when an older one stops protecting its snapshots.

mod collection;
mod interim;

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{key::Key, kind::Kind};
use boss_raft::Handle;
use boss_raft_state::View;
use boss_server_access::sealing;
use boss_server_controller::{
    Changes, Controller, ControllerContext, Error, NextRun,
    events::{EventType, NewEvent, Recorder, reference},
};
use boss_server_objects::SYSTEM_NAMESPACE;
use boss_server_registry::bucket::{BackupKind, Storage};

use self::{
    collection::Collector,
    interim::{Budget, Due},
};

/// The longest delay before a failed backup is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between collections if scheduled backups are rarer, or disabled.
const COLLECTION_INTERVAL: Duration = Duration::from_secs(3_600);
/// The polling interval of the schedule, and of collections that wait for a snapshot.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Maintains the bucket.
pub(crate) struct BucketMaintenance {
    storage: Storage,
    handle: Handle,
    clock: Arc<dyn Clock>,
    events: Recorder,
    changes: Changes,
    collector: Collector,
    interim_budget: Budget,
    /// The monotonic time until which a new cluster may lack what a backup needs.
    startup_deadline: Duration,
    /// The monotonic time before which no backup is attempted.
    retry_at: Duration,
    /// The monotonic time of the next collection.
    collect_at: Duration,
}

impl BucketMaintenance {
    /// Creates the controller for one term.
    pub(crate) fn new(context: ControllerContext) -> Self {
        let storage = context.sessions.storage().clone();
        storage.forget_backups();
        Self {
            events: context.events,
            changes: context.leader.changes(&[Kind::StorageSnapshot, Kind::PodSnapshot]),
            interim_budget: Budget::default(),
            collector: Collector::new(context.leader, storage.clone()),
            storage,
            handle: context.handle,
            startup_deadline: context.clock.monotonic() + STARTUP_TIMEOUT,
            clock: context.clock,
            retry_at: Duration::ZERO,
            collect_at: Duration::ZERO,
        }
    }

    /// Writes the backup that is due, and returns when to look again.
    async fn back_up_if_due(&mut self, interval: Duration) -> Duration {
        let started = self.clock.monotonic();
        if started < self.retry_at {
            return POLL_INTERVAL;
        }
        // If this fails, the backup fails too, and reports why.
        if self.storage.last_backup_ms().is_none() {
            self.read_last_backups().await.ok();
        }
        let age = |created_ms| Duration::from_millis(self.clock.unix_millis().abs_diff(created_ms));
        let kind = if self.storage.last_backup_ms().is_none_or(|last_ms| age(last_ms) >= interval) {
            BackupKind::Regular
        } else if !self.interim_budget.allows(started) {
            return POLL_INTERVAL;
        } else {
            match interim::due(&self.handle.view(), self.storage.backed_up_revision()) {
                Due::Now => BackupKind::Interim,
                Due::Soon => return POLL_INTERVAL / 20,
                Due::No => return POLL_INTERVAL,
            }
        };
        if let Err(error) = self.storage.back_up(kind, &self.handle, &*self.clock).await {
            tracing::warn!(%error, ?kind, "the scheduled backup failed");
            self.retry_at = self.clock.monotonic() + interval.min(RETRY_INTERVAL);
        } else if kind == BackupKind::Interim {
            self.interim_budget.spend(started, self.clock.monotonic());
        }
        POLL_INTERVAL
    }

    /// Finds the backups of earlier leaders.
    async fn read_last_backups(&self) -> Result<(), boss_bucket::Error> {
        let bucket = self.storage.bucket()?;
        for (index, name) in bucket.backups().await?.iter().rev().enumerate() {
            let backup = bucket.describe_backup(name).await?;
            if index == 0 {
                self.storage.set_backed_up_revision(backup.revision);
            }
            if backup.interim_of.is_none() {
                self.storage.set_last_backup(backup.created_ms);
                break;
            }
        }
        Ok(())
    }

    fn warn_about_later_backup(&self) {
        let view = self.handle.view();
        let system = view.get(&Key::cluster(Kind::Namespace, SYSTEM_NAMESPACE));
        if let Some((system, message)) = system.zip(self.storage.take_restore_warning()) {
            self.events.record(NewEvent {
                involved_object: reference(system),
                source: "recovery",
                reason: "NewerBackup",
                message,
                event_type: EventType::Warning,
            });
        }
    }
}

fn is_bootstrapped(view: &View) -> bool {
    sealing::active_key(view).is_some()
        && view.get(&Key::cluster(Kind::Namespace, SYSTEM_NAMESPACE)).is_some()
}

impl Controller for BucketMaintenance {
    const NAME: &'static str = "bucket";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let Some(settings) = self.storage.settings() else { return Ok(NextRun::OnChange) };
        let backup_interval = settings.backup_interval;
        if self.clock.monotonic() < self.startup_deadline && !is_bootstrapped(&self.handle.view()) {
            return Ok(NextRun::Within(POLL_INTERVAL / 4));
        }
        let delay = match backup_interval {
            Some(interval) => self.back_up_if_due(interval).await,
            None => POLL_INTERVAL,
        };
        let is_due = self.clock.monotonic() >= self.collect_at;
        if is_due {
            self.collect_at = self.clock.monotonic() + COLLECTION_INTERVAL;
        }
        if let Err(error) = self.collector.run(is_due).await {
            tracing::warn!(%error, "garbage collection of the bucket failed");
        }
        self.warn_about_later_backup();
        Ok(NextRun::Within(delay))
    }

    async fn changed(&mut self) {
        tokio::select! {
            biased;
            () = self.storage.backup_attempted() => self.collect_at = self.clock.monotonic(),
            () = self.changes.next(), if self.storage.settings().is_some() => {}
        }
    }
}
